//! A network that loses packets.

use std::time::Duration;

use testkit::nbd::{Nbd, NbdError};

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, hold_for, wait_for};

/// How long the guest waits for an answer before it asks the other node.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// A guest that uses whichever node answers. It writes numbers to one block, each higher than all before it.
#[derive(Default)]
struct Guest {
    connections: [Option<Nbd>; 2],
    sent: u64,
    /// The highest number that was acknowledged or read: from then on no node may answer with an older one.
    known: u64,
    acknowledged: usize,
}

impl Guest {
    /// Asks both nodes. One that does not serve refuses, or is silent.
    fn turn(&mut self, cluster: &Cluster) {
        for node in [A, B] {
            let asked = self.ask(cluster, node);
            let is_error = matches!(&asked, Err(NbdError::Failed(_)));
            assert!(!is_error, "{asked:?} by {}", NAMES[node]);
        }
    }

    /// Reads the block from this node, and writes the next number there.
    fn ask(&mut self, cluster: &Cluster, node: usize) -> Result<(), NbdError> {
        // It is used again only if it has answered everything.
        let mut nbd = match self.connections[node].take() {
            Some(nbd) => nbd,
            None => Nbd::attach(&cluster.nbd_socket(node), RES, ANSWERS_WITHIN)?,
        };
        let block = nbd.read(0, 4096)?;
        let found = u64::from_le_bytes(block[..8].try_into().unwrap());
        let allowed = self.known..=self.sent;
        assert!(
            allowed.contains(&found),
            "{} answers with write {found}, and {allowed:?} are possible\n{}",
            NAMES[node],
            cluster.logs()
        );
        self.known = found;
        self.sent += 1;
        nbd.write(0, &self.sent.to_le_bytes().repeat(512))?;
        self.known = self.sent;
        self.acknowledged += 1;
        self.connections[node] = Some(nbd);
        Ok(())
    }
}

/// Story: a cable has a loose contact. Beacons and votes are lost, and the data connection stops again and again until
/// TCP has sent the same bytes once more. Whatever the nodes decide then, no answer is older than an earlier one, and
/// both copies are equal in the end.
#[test]
fn nodes_that_lose_30_percent_of_all_packets_decide_nothing_wrong() {
    require!(am_root() && have(&["ip", "nft"]));
    let mut cluster = Setup::default().firewalled().serving();
    cluster.nft(
        "add table inet loss; \
         add chain inet loss wall { type filter hook input priority 0; }; \
         add rule inet loss wall numgen random mod 100 < 30 drop",
    );
    let mut guest = Guest::default();
    hold_for(Duration::from_secs(5), || guest.turn(&cluster));
    let is_served = |guest: &mut Guest, times: usize| {
        let wanted = guest.acknowledged + times;
        wait_for("the guest is served", TIMEOUT, || {
            guest.turn(&cluster);
            (guest.acknowledged >= wanted).then_some(())
        });
    };
    is_served(&mut guest, 5);
    cluster.nft("flush ruleset");
    let primary = cluster.wait_any_primary();
    cluster.wait_both_up_to_date(primary);
    is_served(&mut guest, 1);
    cluster.kill_and_compare_disks();
}
