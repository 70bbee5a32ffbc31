//! Decides whether the preferred node wants its resource back (failback). The Primary calls this with the placement
//! that the peer shows in its own status, before it moves the resource there.
//!
//! The placement word says why the resource is not on that node: `by-hand` (an operator moved it), `guest` (the guest
//! cannot start there), `flap-limit` (it has left that node too often), or `not-here` (nothing on that node objects).
//!
//! Invariant: only `not-here`, with the same policy on both nodes, means yes. Everything that is not understood means
//! no.

use twinblk_api::PlacementStatus;

use twinblk_quorum::controller::placement::Away;

/// Why the peer does not want the resource; `None` if it does. `is_preferred`: the peer's own configuration names it as
/// the preferred node. `failback`: the failback policy in this node's configuration.
pub(super) fn away(
    is_preferred: bool,
    place: Option<&PlacementStatus>,
    failback: &str,
) -> Option<Away> {
    let same_failback = place.and_then(|place| place.failback.as_deref()) == Some(failback);
    match place.map(|place| place.word.as_str()) {
        Some("by-hand") => Some(Away::ByHand),
        _ if !is_preferred => Some(Away::OtherPolicy),
        Some("guest") => Some(Away::Guest),
        Some("flap-limit") => Some(Away::LeftOften),
        Some("not-here") if same_failback => None,
        Some("not-here") => Some(Away::OtherPolicy),
        // Any other word is one of a node that believes that it serves the resource, or one that this version does not
        // know.
        _ => Some(Away::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(is_preferred: bool, word: &str, failback: &str) -> Option<Away> {
        let place = PlacementStatus {
            word: word.to_owned(),
            text: String::new(),
            left_seconds: None,
            failback: Some(failback.to_owned()),
        };
        away(is_preferred, Some(&place), "when-synced")
    }

    #[test]
    fn both_nodes_must_want_it_and_only_one_word_is_a_yes() {
        assert_eq!(answer(true, "not-here", "when-synced"), None);
        assert_eq!(
            answer(false, "not-here", "when-synced"),
            Some(Away::OtherPolicy)
        );
        for failback in ["never", "manual", "Sat 02:00", ""] {
            assert_eq!(answer(true, "not-here", failback), Some(Away::OtherPolicy));
        }
        for (word, wanted) in [
            ("by-hand", Away::ByHand),
            ("guest", Away::Guest),
            ("flap-limit", Away::LeftOften),
            ("home", Away::Unknown),
            ("due", Away::Unknown),
            ("something new", Away::Unknown),
        ] {
            assert_eq!(answer(true, word, "when-synced"), Some(wanted), "{word}");
        }
        // An older version.
        assert_eq!(away(true, None, "when-synced"), Some(Away::Unknown));
    }
}
