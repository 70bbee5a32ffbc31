//! Other options of the metadata than the usual ones, which operators may change before any attach.

use replicator::meta::{Granularity, MetaOptions};
use serde::{Deserialize, Serialize};

use super::{Fault, FaultWhat, Options, Restored};
use crate::rng::{Rng, Stream};

/// From this seed on, replicas may have no activity log, a coarse bitmap or an integrity map.
pub const OPTIONS_FROM: u64 = 22_000_000_000_000;
/// Key of the draws.
const METADATA: u64 = 1 << 29;

/// What differs from the usual metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Choice {
    /// There is no activity log.
    pub no_log: bool,
    /// A bit on the disk stands for two to the power of this many blocks.
    pub granularity: u8,
    /// There is an integrity map.
    pub integrity: bool,
}

impl Options {
    /// The options of the metadata at the `turn`th occasion on which they may change.
    #[must_use]
    pub fn meta_options(&self, turn: usize) -> MetaOptions {
        let choice = self.metadata.iter().cycle().nth(turn);
        let choice = choice.copied().unwrap_or_default();
        MetaOptions {
            al_slots: if choice.no_log { 0 } else { self.al_slots },
            granularity: Granularity::from_shift(choice.granularity).unwrap_or(Granularity::MAX),
            integrity: choice.integrity,
        }
    }
}

/// In half of the runs there are choices; in a third of these several, which the attaches take in turn.
pub(super) fn draw_metadata(seed: u64, faults: &[Fault]) -> Vec<Choice> {
    let mut rng = Rng::keyed(seed, Stream::Options, METADATA);
    if !(OPTIONS_FROM..super::LOAD_FROM).contains(&seed) || rng.chance(500) {
        return Vec::new();
    }
    // With a map these end in errors, which the checkers of such faults do not expect.
    let is_honest = !faults.iter().any(|it| changes_data_silently(&it.what));
    let count = if rng.chance(333) {
        rng.between(2, 3)
    } else {
        1
    };
    let choice = |_| Choice {
        no_log: rng.chance(250),
        granularity: rng.pick(&[0, 0, 1, 4, 8]),
        integrity: rng.chance(600) && is_honest,
    };
    (0..count).map(choice).collect()
}

fn changes_data_silently(what: &FaultWhat) -> bool {
    match what {
        FaultWhat::Rot { .. } | FaultWhat::LoseWrite { .. } | FaultWhat::Beyond(_) => true,
        FaultWhat::Restore(what) => *what != Restored::Arbitrator,
        _ => false,
    }
}
