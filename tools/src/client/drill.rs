//! The minimum duration of a failover *drill*, in which a node is cut off from the others on purpose to test that its
//! peer takes over. Used by `twinadm drill isolate` and `twinadm qualify`.

use std::time::Duration;

/// The shortest drill, in whole seconds, in which a takeover that is due after `takeover` can complete.
pub(crate) fn shortest_drill(takeover: Duration) -> Duration {
    // The takeover only begins after that delay. Its vote, and the voters' fsyncs, need a margin.
    let needed = takeover.saturating_add(takeover / 4 + Duration::from_secs(1));
    let rounded = u64::from(needed.subsec_nanos() > 0);
    Duration::from_secs(needed.as_secs().saturating_add(rounded))
}

#[cfg(test)]
mod tests {
    use twinblk_quorum::controller::Timing;

    use super::*;

    /// The help of `--for` names these times.
    #[test]
    fn a_drill_outlasts_the_grant() {
        let all = [Timing::FAST, Timing::DEFAULT, Timing::RELAXED];
        assert_eq!(all.map(|it| shortest_drill(it.grant).as_secs()), [2, 5, 14]);
    }
}
