//! Evaluates whether the preferred node wants its resource back.
//!
//! Invariant: exactly one answer means yes, and everything that is not understood means no. The asker does not wait
//! for long, since nobody is there to interrupt it.

use replicator::admin::PlacementStatus;

use twinblk_control::controller::placement::Away;

/// The parts of the preferred node's status that matter.
pub(super) struct Said<'a> {
    pub(super) standby: bool,
    pub(super) maintenance: bool,
    /// The node that its own file prefers.
    pub(super) prefer: Option<&'a str>,
    pub(super) place: Option<&'a PlacementStatus>,
    /// It does not reach all addresses that this node reaches, or not for long enough yet.
    pub(super) reaches_less: bool,
}

/// Why the preferred node `target` does not want the resource; `None` if it does. `failback` is what the file here
/// says, in the form of [`wish_text`].
pub(super) fn away(said: &Said<'_>, target: &str, failback: &str) -> Option<Away> {
    let word = said.place.map(|it| it.word.as_str());
    let same_failback = said.place.and_then(|it| it.failback.as_deref()) == Some(failback);
    match word {
        _ if said.standby => Some(Away::Standby),
        _ if said.maintenance => Some(Away::Maintenance),
        Some("by-hand") => Some(Away::ByHand),
        _ if said.prefer != Some(target) => Some(Away::OtherWish),
        Some("guest") => Some(Away::Guest),
        Some("flap-limit") => Some(Away::LeftOften),
        Some("not-here") if same_failback && said.reaches_less => Some(Away::Network),
        Some("not-here") if same_failback => None,
        Some("not-here") => Some(Away::OtherWish),
        // It believes that it serves, or it is of an older version.
        _ => Some(Away::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(word: &str, failback: &str) -> PlacementStatus {
        PlacementStatus {
            word: word.to_owned(),
            text: String::new(),
            left_seconds: None,
            failback: Some(failback.to_owned()),
        }
    }

    fn answer(prefer: Option<&str>, place: Option<&PlacementStatus>) -> Option<Away> {
        let said = Said {
            standby: false,
            maintenance: false,
            prefer,
            place,
            reaches_less: false,
        };
        away(&said, "kvm-a", "when-synced")
    }

    #[test]
    fn both_nodes_must_want_it_and_only_one_word_is_a_yes() {
        let yes = place("not-here", "when-synced");
        assert_eq!(answer(Some("kvm-a"), Some(&yes)), None);
        for prefer in [None, Some("kvm-b")] {
            assert_eq!(answer(prefer, Some(&yes)), Some(Away::OtherWish));
        }
        for failback in ["never", "manual", "Sat 02:00", ""] {
            let other = place("not-here", failback);
            let said = answer(Some("kvm-a"), Some(&other));
            assert_eq!(said, Some(Away::OtherWish), "{failback}");
        }
        for (word, wanted) in [
            ("by-hand", Away::ByHand),
            ("guest", Away::Guest),
            ("flap-limit", Away::LeftOften),
            ("home", Away::Unknown),
            ("due", Away::Unknown),
            ("something new", Away::Unknown),
        ] {
            let said = answer(Some("kvm-a"), Some(&place(word, "when-synced")));
            assert_eq!(said, Some(wanted), "{word}");
        }
        // An older version.
        assert_eq!(answer(Some("kvm-a"), None), Some(Away::Unknown));
    }

    #[test]
    fn standby_and_maintenance_are_believed_whatever_else_is_said() {
        let yes = place("not-here", "when-synced");
        let said = Said {
            standby: true,
            maintenance: false,
            prefer: Some("kvm-a"),
            place: Some(&yes),
            reaches_less: false,
        };
        assert_eq!(away(&said, "kvm-a", "when-synced"), Some(Away::Standby));
        let said = Said {
            standby: false,
            maintenance: true,
            ..said
        };
        assert_eq!(away(&said, "kvm-a", "when-synced"), Some(Away::Maintenance));
        let said = Said {
            maintenance: false,
            reaches_less: true,
            ..said
        };
        assert_eq!(away(&said, "kvm-a", "when-synced"), Some(Away::Network));
    }
}
