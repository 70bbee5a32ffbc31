//! What a campaign of fuzzing gives to each target.

/// What it gives to one.
pub(super) struct Share {
    name: &'static str,
    /// Its time in a campaign of `--minutes 17`, in which two targets run at once.
    pub(super) seconds: u64,
    /// Longest input in bytes: longer ones cost time and show nothing new.
    pub(super) len_max: u32,
    /// Most inputs that the tree keeps for it: each run of the tests repeats them.
    pub(super) kept_max: usize,
}

/// The share of targets that are not in [`SHARES`].
const USUAL: Share = Share {
    name: "",
    seconds: 20,
    len_max: 1024,
    kept_max: 100,
};

/// The shares of single targets. Small decoders get the time that the goal of executions needs, and soon find nothing
/// new. The rest goes to targets with a state, where the order of the inputs matters.
const SHARES: &[Share] = &[
    // The three quickest make the executions.
    Share {
        name: "voter_record",
        seconds: 240,
        len_max: 512,
        ..USUAL
    },
    Share {
        name: "drbd_superblock",
        seconds: 180,
        len_max: 1200,
        ..USUAL
    },
    Share {
        name: "sealed_datagram",
        seconds: 180,
        len_max: 128,
        ..USUAL
    },
    Share {
        name: "peer_frame",
        seconds: 60,
        ..USUAL
    },
    // These have a state: a live engine, a voter, an NBD session.
    Share {
        name: "peer_messages",
        seconds: 180,
        ..USUAL
    },
    // A write of one block, and some frames beside it.
    Share {
        name: "peer_session",
        seconds: 180,
        len_max: 5000,
        ..USUAL
    },
    Share {
        name: "voter_datagrams",
        seconds: 180,
        len_max: 2500,
        ..USUAL
    },
    Share {
        name: "nbd_transmission",
        seconds: 120,
        ..USUAL
    },
    Share {
        name: "nbd_differential",
        seconds: 120,
        ..USUAL
    },
    Share {
        name: "nbd_handshake",
        seconds: 120,
        ..USUAL
    },
    // Each execution is a whole run of the simulator.
    Share {
        name: "sim_plan",
        seconds: 120,
        len_max: 256,
        kept_max: 5,
    },
    // Each execution sets up a socket and shared memory. These gain more from a campaign of their own.
    Share {
        name: "vhost_chains",
        seconds: 10,
        len_max: 512,
        ..USUAL
    },
    Share {
        name: "vhost_messages",
        seconds: 10,
        len_max: 512,
        ..USUAL
    },
    Share {
        name: "nbd_client",
        len_max: 512,
        ..USUAL
    },
    Share {
        name: "control_line",
        len_max: 512,
        ..USUAL
    },
    Share {
        name: "join_token",
        len_max: 512,
        ..USUAL
    },
    // A status of one resource fits.
    Share {
        name: "control_answer",
        len_max: 3000,
        ..USUAL
    },
    // The example in the documentation fits.
    Share {
        name: "config",
        len_max: 3000,
        ..USUAL
    },
];

/// The share of the target with this name.
pub(super) fn share(name: &str) -> &'static Share {
    let own = SHARES.iter().find(|share| share.name == name);
    own.unwrap_or(&USUAL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run;

    #[test]
    fn every_share_is_that_of_a_target() {
        for share in SHARES {
            let file = format!("tests/fuzz/fuzz_targets/{}.rs", share.name);
            assert!(run::root().join(&file).exists(), "{file}");
        }
    }
}
