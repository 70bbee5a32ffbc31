//! Commands that end before the voters have decided.

use serde_json::Value;

use crate::support::cluster::{A, B, RES, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, wait_for};

/// Offset of the kind of a datagram's first part in a UDP packet, in bits (docs/dev/protocol.md).
const FIRST_PART: usize = 8 * (8 + 65);
const ACCEPT: u8 = 6;

/// Story: the network fails between the two phases of the round that `primary` has begun, and works again after the
/// command has timed out.
#[test]
fn a_promotion_that_times_out_is_undecided_and_is_withdrawn_when_the_voters_are_back() {
    require!(am_root() && have(&["ip", "nft"]));
    let cluster = Setup::default().firewalled().serving();
    cluster.adm(A, &["secondary", RES]).ok();
    // Otherwise a round of B, which only wants to read the view, may finish the promotion.
    cluster.adm(B, &["down", RES]).ok();
    cluster.nft(&format!(
        "add table inet votes; \
         add chain inet votes wall {{ type filter hook input priority 0; }}; \
         add rule inet votes wall meta l4proto udp @th,{FIRST_PART},8 {ACCEPT} drop"
    ));
    let promote = ["-o", "json", "primary", RES, "--timeout", "2s"];
    let ran = cluster.adm(A, &promote).exits(5);
    let last: Value = serde_json::from_str(ran.lines().last().unwrap()).unwrap();
    assert_eq!(last["error"]["id"], "E0610", "{last}");
    assert_eq!(last["error"]["undecided"], true, "{last}");

    cluster.nft("delete table inet votes");
    let history = wait_for("the promotion is withdrawn", TIMEOUT, || {
        let history = cluster.adm(A, &["history", RES]).ok();
        history.contains("Recover cancelled").then_some(history)
    });
    assert_contains!(
        history,
        "primary undecided, E0610: it may still take effect"
    );
    assert_eq!(cluster.status(A).unwrap()["role"], "Secondary");
    cluster.adm(A, &["primary", RES]).ok();
}
