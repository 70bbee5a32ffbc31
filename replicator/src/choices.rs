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
        /// Random keys of the run and of the moment; `None`: nothing unusual happens.
        static KEYS: Cell<Option<[u64; 2]>> = const { Cell::new(None) };
        static CHOSEN: Cell<Vec<&'static str>> = const { Cell::new(Vec::new()) };
    }

    /// Lets this thread take unusual ways until [`end`]. The first key decides which ones, the second one when.
    pub fn begin(keys: Option<[u64; 2]>) {
        KEYS.set(keys);
        // A run that ended in a panic has left some.
        CHOSEN.set(Vec::new());
    }

    /// Ends what [`begin`] began, and returns the names of the ways that were taken.
    pub fn end() -> Vec<&'static str> {
        KEYS.set(None);
        CHOSEN.take()
    }

    /// Whether to take the way `name` now: each is taken in half of the runs, and there one time in eight.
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

    /// FNV-1a: if the key is random, so is the result.
    fn mixed(key: u64, name: &str) -> u64 {
        let mix = |sum: u64, byte: u8| (sum ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        name.bytes().fold(key, mix)
    }
}

#[cfg(feature = "choices")]
pub use choosing::{begin, chooses, end};

/// Whether to take the unusual way that has this name. The code beside it says why the rules allow that.
#[cfg(feature = "choices")]
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        $crate::choices::chooses($name)
    };
}

/// Only the simulator takes unusual ways; without the feature `choices` this is `false`.
#[cfg(not(feature = "choices"))]
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        false
    };
}
