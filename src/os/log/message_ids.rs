//! The kinds of events in the journal. Each has a `MESSAGE_ID` of its own, which is never reused for another kind.
//!
//! `tools/packaging/systemd/twinblk.catalog` explains them to `journalctl -x`. An event that has one is a complete
//! sentence; its other fields are only for searching.
//!
//! The *voters* are the two hosts and the arbitrator, and a *view* is their agreed record of the Primary and the
//! in-sync replicas. The *lease* is the peer's promise not to take over for a short time. The *voter store* keeps a
//! node's votes on disk.

/// The daemon has started.
pub const RUNS: &str = "44f7a42d841546cdac3055d8ccef9b7c";
/// This node is Primary.
pub const PRIMARY: &str = "ea2f9d87b0f64a8c9c6137ad9fb7d082";
/// This node is no longer Primary.
pub const SECONDARY: &str = "20e5b56f729a4bd186afcc3fb2549d34";
/// The voters agreed on another view.
pub const VIEW: &str = "3038a30f212f4276b5e8a1db9071303a";
/// The lease ended or came back.
pub const LEASE: &str = "589ecc711b684c3e8a12a20a0804fbd7";
/// This node takes over.
pub const TAKEOVER: &str = "15283efe92dd4cd3b9a2ea72bf6b24be";
/// A change of the view was not made.
pub const REFUSED: &str = "411f2c6634d34cce82dd2602c0d964a9";
/// The voter store failed or works again.
pub const STORE: &str = "49a8803a4b72445b856c1b0055990540";
/// Something happened that must never happen.
pub const ALARM: &str = "3e3231631efe420ba0d3c2db9b38f60c";
/// Another node fell silent, or is heard again.
pub const NODE: &str = "6c3c7037d00d4ad1aebe46cbafaec0a7";
/// The state of the replica here changed.
pub const DISK: &str = "c6a300b3790b4b61bcf32b75ef57ee0e";
/// The connection for the data changed.
pub const CONNECTION: &str = "9f0ca6dc6cdb4b50822c32179d784258";
/// A resync began, waits or ended.
pub const REPLICATION: &str = "f21ff3cd6fd34aaaa9a328d6f178a474";
/// The state of the peer's replica changed.
pub const PEER_DISK: &str = "5799c4f4be1c45009fe3acec4ac85d19";
/// A problem that `status` shows has lasted for a while, or is over.
pub const PROBLEM: &str = "d8a307cdcd9747348f569358e30b98dd";
/// A guest changed its state.
pub const GUEST: &str = "e3cb9812f4f640efb7b7c1266da12afa";
/// A guest got a signal.
pub const GUEST_SIGNAL: &str = "71f5fb147f944b7ebacce2db30e87335";
/// A resource moves to another node automatically.
pub const PLACEMENT: &str = "7fff5149c0c447b7998bf3ebc7dcb11a";

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// Each identifier is 32 hexadecimal digits, and the catalogue explains exactly these.
    #[test]
    fn the_catalogue_explains_each_kind_and_no_other() {
        let ids = |text: &str, before: &str| -> Vec<String> {
            let after = text.lines().filter_map(|line| line.split_once(before));
            let ids = after.map(|(_, id)| id.chars().take_while(char::is_ascii_hexdigit).collect());
            ids.filter(|id: &String| id.len() == 32).collect()
        };
        let own = ids(include_str!("message_ids.rs"), "&str = \"");
        let catalogue = include_str!("../../../tools/packaging/systemd/twinblk.catalog");
        let explained = ids(catalogue, "-- ");
        assert_eq!(own.len(), own.iter().collect::<BTreeSet<_>>().len());
        assert!(own.len() >= 17, "{own:?}");
        assert_eq!(
            own.iter().collect::<BTreeSet<_>>(),
            explained.iter().collect::<BTreeSet<_>>()
        );
    }
}
