//! Fault injection for the simulator, in the style of FoundationDB's `BUGGIFY`.
//!
//! `buggify!("name")` guards a code path that is correct but unusual, such as ending a write epoch early. In a
//! simulated run it is sometimes true, so that the replication engine and the quorum controller reach states that are
//! rare in practice. The choices follow from two random keys, so a run can be repeated.
//!
//! Only the simulator enables the feature `choices`. Without the feature, `buggify!` is the constant `false`.

#[cfg(feature = "choices")]
mod choosing {
    use std::cell::Cell;

    std::thread_local! {
        /// Two random keys. The first is fixed for a simulated run, and selects the `buggify!` sites that are enabled
        /// in it. The second changes with each call, and selects when an enabled site fires. `None`: no site fires.
        static KEYS: Cell<Option<[u64; 2]>> = const { Cell::new(None) };
        /// The names of the sites that have fired since [`begin`].
        static CHOSEN: Cell<Vec<&'static str>> = const { Cell::new(Vec::new()) };
    }

    /// Lets `buggify!` sites fire on this thread until [`end`]. The first key decides which sites are enabled, and the
    /// second when they fire. With `None`, no site fires.
    pub fn begin(keys: Option<[u64; 2]>) {
        KEYS.set(keys);
        // A run that panicked never called `end`, and may have left names here.
        CHOSEN.set(Vec::new());
    }

    /// Stops the fault injection, and returns the names of the sites that have fired since [`begin`].
    pub fn end() -> Vec<&'static str> {
        KEYS.set(None);
        CHOSEN.take()
    }

    /// Whether the site `name` fires now. Each site is enabled in half of the runs (one bit of a hash is zero), and
    /// then fires one time in eight (three bits of another hash are zero).
    pub fn chooses(name: &'static str) -> bool {
        let Some([run, moment]) = KEYS.get() else {
            return false;
        };
        let moment = mixed(moment, name);
        KEYS.set(Some([run, moment]));
        let chosen = mixed(run, name) >> 63 == 0 && moment >> 61 == 0;
        if chosen {
            let mut names = CHOSEN.take();
            names.push(name);
            CHOSEN.set(names);
        }
        chosen
    }

    /// Hashes `name` with FNV-1a, seeded by `key`. If the key is random, so is the result.
    fn mixed(key: u64, name: &str) -> u64 {
        let mix = |sum: u64, byte: u8| (sum ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        name.bytes().fold(key, mix)
    }
}

#[cfg(feature = "choices")]
pub use choosing::{begin, chooses, end};

/// Whether to take the unusual code path that has this name. A comment at each use says why that path is correct.
#[cfg(feature = "choices")]
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        $crate::choices::chooses($name)
    };
}

/// Only the simulator takes unusual code paths; without the feature `choices` this is `false`.
#[cfg(not(feature = "choices"))]
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        false
    };
}
