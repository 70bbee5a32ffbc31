//! Counts events of a resource for as long as this process lives, whether the resource is up or not. Pure.
//!
//! `status` and the metrics show these figures; most come from the data path. A *view* is the voters' decision on who
//! is Primary. It is *held* if an operator has demoted the resource, so that no node serves it.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::engine::GuestError;
use replicator::types::{
    CompressionState, Instant, LatencyCounts, NodeId, Savings, View, ViewCause,
};
use twinblk_datapath::snapshot::{DiskProbes, FlushReasons};

use twinblk_quorum::controller::Evidence;

/// Counters of one resource since this process started.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// How often the replication connection was made again, not counting reconnects that follow a change of the view's
    /// Primary or of its `held` flag.
    pub(crate) reconnects: u64,
    /// The view's Primary and `held` flag when the connection was last made. The outer `None` means that there was no
    /// connection yet, and the inner one that there was no view then.
    connected_for: Option<Option<(NodeId, bool)>>,
    /// How often the disk stopped answering.
    pub(crate) disk_hangs: u64,
    /// Takeovers by reason, with the times during which no node served.
    pub(crate) failovers: BTreeMap<&'static str, LatencyCounts>,
    /// Whether its link compresses if it is configured to.
    pub(crate) compression: CompressionState,
    /// The last I/O error that a client has got.
    pub(crate) client_error: Option<(Instant, GuestError)>,
    /// When a client last got an I/O error from an earlier daemon process of this boot.
    pub(crate) earlier_client_error: Option<Instant>,
    /// The bytes that compression has saved on its replication links.
    pub(crate) saved: Savings,
    /// For each disk that was attached last: why it uses flushes instead of FUA, if it does.
    pub(crate) flush_reasons: FlushReasons,
    /// The handles by which the health of those disks is probed.
    pub(crate) disk_probes: DiskProbes,
    /// The reason of the takeover under way, and the time since which no node has served, as far as this node knows.
    begun: Option<(&'static str, Instant)>,
}

impl Tally {
    /// Records that a takeover has begun. `evidence` is why the peer counts as gone, and `silent` is how long ago it
    /// was last heard. The outage is counted from that last message, except after a handover, when the peer served
    /// until now.
    pub(crate) fn begin_takeover(
        &mut self,
        evidence: Evidence,
        silent: Option<Duration>,
        now: Instant,
    ) {
        let reason = match evidence {
            Evidence::Silence => "silence",
            Evidence::Fenced => "fenced",
            Evidence::HandedOver => "handed-over",
        };
        let silent = silent.filter(|_| evidence != Evidence::HandedOver);
        let silent = u64::try_from(silent.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
        self.begun = Some((reason, Instant(now.0.saturating_sub(silent))));
    }

    /// Records that this node has become Primary in `view`. Only a takeover or a forced promotion counts as a failover.
    pub(crate) fn note_activated(&mut self, view: &View, now: Instant) {
        let begun = self.begun.take();
        let reason = match view.cause {
            ViewCause::Forced => Some("forced"),
            ViewCause::TookOver => begun.map(|(reason, _)| reason),
            _ => None,
        };
        if let Some(reason) = reason {
            let since = begun.map_or(now, |(_, since)| since);
            let took = self.failovers.entry(reason).or_default();
            took.note(now.since(since));
        }
    }

    /// Records that the peer has connected; `view` is the newest one. Every change of roles ends the connection,
    /// and does not count as trouble with the link.
    pub(crate) fn note_connected(&mut self, view: Option<&View>) {
        let now = view.map(|view| (view.primary, view.held));
        let before = self.connected_for.replace(now);
        self.reconnects += u64::from(before == Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status;

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    fn view(cause: ViewCause) -> View {
        View {
            cause,
            ..status::tests::view()
        }
    }

    fn seen(tally: &Tally) -> Vec<(&'static str, u128)> {
        let all = tally.failovers.iter();
        all.map(|(reason, took)| (*reason, took.sum().as_millis()))
            .collect()
    }

    #[test]
    fn a_takeover_is_as_long_as_guests_waited() {
        let mut tally = Tally::default();
        let silent = Some(Duration::from_millis(2500));
        tally.begin_takeover(Evidence::Silence, silent, at(10_000));
        // That attempt was given up because a voter was missing, and another one begins.
        let silent = Some(Duration::from_millis(3500));
        tally.begin_takeover(Evidence::Silence, silent, at(11_000));
        tally.note_activated(&view(ViewCause::TookOver), at(11_200));
        assert_eq!(seen(&tally), [("silence", 3700)]);
        tally.begin_takeover(Evidence::HandedOver, silent, at(20_000));
        tally.note_activated(&view(ViewCause::TookOver), at(20_030));
        assert_eq!(seen(&tally), [("handed-over", 30), ("silence", 3700)]);
    }

    #[test]
    fn a_connection_that_a_role_change_ended_is_not_flapping() {
        let mut tally = Tally::default();
        let (a, mut held, mut b) = (
            view(ViewCause::Founded),
            view(ViewCause::Held),
            view(ViewCause::TookOver),
        );
        (held.held, b.primary) = (true, NodeId::B);
        for view in [None, Some(&a), Some(&held), Some(&b), Some(&a)] {
            tally.note_connected(view);
        }
        assert_eq!(tally.reconnects, 0);
        tally.note_connected(Some(&a));
        tally.note_connected(Some(&view(ViewCause::Added)));
        assert_eq!(tally.reconnects, 2);
    }

    #[test]
    fn who_serves_again_by_itself_took_nothing_over() {
        let mut tally = Tally::default();
        for cause in [ViewCause::Founded, ViewCause::Recovered, ViewCause::Removed] {
            tally.note_activated(&view(cause), at(5));
        }
        tally.begin_takeover(Evidence::Silence, None, at(10));
        tally.note_activated(&view(ViewCause::Recovered), at(900));
        assert_eq!(seen(&tally), []);
        tally.note_activated(&view(ViewCause::Forced), at(1000));
        assert_eq!(seen(&tally), [("forced", 0)]);
    }
}
