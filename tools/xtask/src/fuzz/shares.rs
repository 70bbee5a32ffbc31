//! What a campaign of fuzzing gives to each target.

/// The shares of single targets. Small decoders get the time that the goal of executions needs, and soon find nothing
/// new. The rest goes to targets with a state, where the order of the inputs matters.
///
/// A row has the name; the seconds in a campaign of `--minutes 17`, in which two targets run at once; and the longest input
/// in bytes, since longer ones cost time and show nothing new.
const SHARES: &[(&str, u64, u32)] = &[
    // The three quickest make the executions.
    ("voter_record", 240, 512),
    ("drbd_superblock", 180, 1200),
    ("sealed_datagram", 180, 128),
    ("peer_frame", 60, 1024),
    // These have a state: a live engine, a voter, an NBD session.
    ("peer_messages", 180, 1024),
    // A write of one block, and some frames beside it.
    ("peer_session", 180, 5000),
    ("voter_datagrams", 180, 2500),
    ("nbd_transmission", 120, 1024),
    ("nbd_differential", 120, 1024),
    ("nbd_handshake", 120, 1024),
    ("sim_plan", 120, 256),
    // Each execution sets up a socket and shared memory. These gain more from a campaign of their own.
    ("vhost_chains", 10, 512),
    ("vhost_messages", 10, 512),
    ("nbd_client", 20, 512),
    ("control_line", 20, 512),
    ("join_token", 20, 512),
    // A status of one resource fits.
    ("control_answer", 20, 3000),
    // The example in the documentation fits.
    ("config", 20, 3000),
];

pub(super) struct Share {
    pub(super) seconds: u64,
    pub(super) len_max: u32,
    /// Most inputs that the tree keeps for the target: each run of the tests repeats them.
    pub(super) kept_max: usize,
}

/// The share of the target with this name.
pub(super) fn share(name: &str) -> Share {
    let own = SHARES.iter().find(|share| share.0 == name);
    let &(_, seconds, len_max) = own.unwrap_or(&("", 20, 1024));
    Share {
        seconds,
        len_max,
        // Each of its inputs is a whole run of the simulator.
        kept_max: if name == "sim_plan" { 5 } else { 100 },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run;

    #[test]
    fn every_share_is_that_of_a_target() {
        for share in SHARES {
            let file = format!("tests/fuzz/fuzz_targets/{}.rs", share.0);
            assert!(run::root().join(&file).exists(), "{file}");
        }
    }
}
