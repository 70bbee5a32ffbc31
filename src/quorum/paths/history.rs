//! Grades one network path to another node by the results of its recent *probes*: UDP datagrams that the other node
//! echoes. The meter (`meter.rs`) reports each probe as echoed or lost. Replication leaves a path that has a defect,
//! and avoids it for [`HOLD_DOWN`].
//!
//! Consecutive losses form a *gap*, and a long gap is an *outage*. Gaps are counted rather than packets, so a switch
//! that reboots once is no defect. A full queue drops packets too, but it also delays those that pass. So a gap next to
//! a delayed echo is attributed to congestion, unless far more is lost than TCP causes by saturating a link. If both
//! hosts are *quiet* (have little traffic), they cannot have filled a queue. Then a delay excuses no loss, and is
//! itself a defect if it is long and persists.

use core::time::Duration;
use std::collections::VecDeque;

use replicator::types::Instant;

use super::{Count, Defect, Grade, Quality};

/// Losses count for this long, and a defect is shown for this long after its last sign.
pub const WINDOW: Duration = Duration::from_secs(60);
/// A bad path must work for this long before replication returns to it.
pub const HOLD_DOWN: Duration = Duration::from_secs(180);
/// A defect needs this many gaps, spread over [`SPREAD_MIN`], so that a single disturbance is none.
const GAPS_MIN: usize = 5;
const SPREAD_MIN: Duration = Duration::from_secs(5);
/// A gap of this length is an outage.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// This many outages within [`HOLD_DOWN`] are flapping. A switch may drop its links twice while it boots.
const OUTAGES_MIN: usize = 3;
/// After an outage of this length a path is reported as down.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// The delay that shows a full queue. On a long path it must also double the round-trip time.
const QUEUED: Duration = Duration::from_millis(2);
/// A path is slow if each echo of [`SLOW_FOR`] has this delay, and takes [`SLOW_FACTOR`] times as long as usual.
const SLOW_DELAY: Duration = Duration::from_millis(20);
const SLOW_FACTOR: u32 = 10;
const SLOW_FOR: Duration = Duration::from_secs(20);
/// An outage after an echo with this delay is the overflow of a queue, such as the socket of a stalled daemon.
const BACKLOGGED: Duration = Duration::from_millis(250);
/// More loss than this, in percent, is a defect even in congestion.
const CONGESTION_PERCENT_MAX: u32 = 15;
/// A path is probed faster for this long after a loss.
const SUSPECT_FOR: Duration = Duration::from_secs(20);
/// The least round-trip time is measured anew after this time, since the route may have changed.
const BASELINE_LIFE: Duration = Duration::from_secs(6 * 3600);

/// The recent probes of one path. Times are those at which probes were sent.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The loss, in percent, from which the path is defective.
    loss_percent_min: u32,
    /// The probes of the last [`WINDOW`], apart from outages.
    samples: VecDeque<Sample>,
    /// When the outages of the last [`HOLD_DOWN`] were noticed.
    outages: VecDeque<Instant>,
    gap: Gap,
    /// The least round-trip time of small and of large probes, and when it was measured.
    baselines: [Option<(Duration, Instant)>; 2],
    newest_echo: Option<Echo>,
    /// Since when all echoes have been slow.
    slow_since: Option<Instant>,
    /// Until when the path is probed faster, because of a loss.
    suspect_until: Instant,
    /// The newest defect, and its last sign.
    defect: Option<(Defect, Instant)>,
    /// End of the hold-down after a defect.
    avoided_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    sent: Instant,
    is_large: bool,
    outcome: ProbeOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeOutcome {
    Echoed,
    Lost,
    LostInCongestion,
}

#[derive(Clone, Copy, Debug)]
struct Echo {
    round_trip: Duration,
    /// The part of it that was spent in queues.
    delay: Duration,
    /// It has met a full queue, which this host may have filled.
    is_congested: bool,
}

/// The losses since the newest echo.
#[derive(Debug, Default)]
enum Gap {
    #[default]
    None,
    Short(Vec<Sample>),
    Outage {
        since: Instant,
        until: Instant,
    },
}

impl History {
    pub(super) fn new(loss_percent_min: u32) -> Self {
        Self {
            loss_percent_min,
            ..Self::default()
        }
    }

    /// Ignores all losses between the newest echo and the next one.
    pub(super) fn restart(&mut self) {
        (self.gap, self.newest_echo, self.slow_since) = (Gap::None, None, None);
    }

    /// Records a lost probe. It is classified when the next echo ends its gap. Losses before the first echo are
    /// ignored.
    pub(super) fn note_loss(&mut self, sent: Instant, is_large: bool) {
        let Some(before) = self.newest_echo else {
            return;
        };
        let sample = Sample {
            sent,
            is_large,
            outcome: ProbeOutcome::Lost,
        };
        match &mut self.gap {
            Gap::None => self.gap = Gap::Short(vec![sample]),
            Gap::Short(lost) if sent.since(lost[0].sent) < OUTAGE_MIN => lost.push(sample),
            Gap::Short(lost) => {
                self.gap = Gap::Outage {
                    since: lost[0].sent,
                    until: sent,
                };
                if before.delay < BACKLOGGED {
                    self.note_outage(sent);
                }
            }
            Gap::Outage { until, .. } => {
                *until = sent;
                if sent < self.avoided_until {
                    self.avoided_until = sent.plus(HOLD_DOWN);
                }
            }
        }
    }

    /// Records an echoed probe, which ends the current gap, and checks the path for delay and loss. `is_quiet` tells
    /// whether both hosts have little traffic; it is called only for a delayed echo.
    pub(super) fn note_echo(
        &mut self,
        sent: Instant,
        is_large: bool,
        round_trip: Duration,
        is_quiet: impl FnOnce() -> bool,
    ) {
        // The baseline is the least round-trip time seen for this size of probe. A faster echo, or old age, replaces
        // it.
        let baseline = &mut self.baselines[usize::from(is_large)];
        baseline.take_if(|(least, at)| round_trip <= *least || sent.since(*at) >= BASELINE_LIFE);
        let (usual, _) = *baseline.get_or_insert((round_trip, sent));
        let delay = round_trip.saturating_sub(usual);
        let echo = Echo {
            round_trip,
            delay,
            is_congested: delay >= QUEUED.max(round_trip / 2) && !is_quiet(),
        };
        // The slow period counts from the arrival of the first slow echo. Otherwise the echoes that a stalled node
        // sends all at once would look like a lasting delay.
        if delay < SLOW_DELAY || round_trip < SLOW_FACTOR * usual {
            self.slow_since = None;
        } else if !echo.is_congested
            && sent.since(*self.slow_since.get_or_insert(sent.plus(round_trip))) >= SLOW_FOR
        {
            self.record_defect(Defect::Slow { round_trip, usual }, sent);
        }
        let before = self.newest_echo.replace(echo);
        let expired = self
            .samples
            .partition_point(|sample| sent.since(sample.sent) >= WINDOW);
        self.samples.drain(..expired);
        if let Gap::Short(lost) = core::mem::take(&mut self.gap) {
            let outcome = match echo.is_congested || before.is_some_and(|echo| echo.is_congested) {
                true => ProbeOutcome::LostInCongestion,
                false => ProbeOutcome::Lost,
            };
            self.samples
                .extend(lost.into_iter().map(|sample| Sample { outcome, ..sample }));
            self.suspect_until = sent.plus(SUSPECT_FOR);
            let is_lossy = self.exceeds(self.loss_percent_min, GAPS_MIN, |outcome| {
                outcome == ProbeOutcome::Lost
            }) || self.exceeds(CONGESTION_PERCENT_MAX, 4 * GAPS_MIN, |outcome| {
                outcome != ProbeOutcome::Echoed
            });
            if is_lossy {
                self.record_defect(self.loss(), sent);
            }
        }
        self.samples.push_back(Sample {
            sent,
            is_large,
            outcome: ProbeOutcome::Echoed,
        });
    }

    /// Whether a recent loss calls for faster probing.
    pub(super) fn is_suspect(&self, now: Instant) -> bool {
        now < self.suspect_until
    }

    pub(super) fn grade(&self, now: Instant) -> Grade {
        match self.defect(now) {
            Some(_) => Grade::Bad,
            None if now < self.avoided_until => Grade::Recovering,
            None => Grade::Good,
        }
    }

    pub(super) fn quality(&self, now: Instant) -> Quality {
        Quality {
            grade: self.grade(now),
            defect: self.defect(now),
            is_down: matches!(self.gap, Gap::Outage { since, until } if until.since(since) >= DOWN_AFTER),
            count: count(
                self.samples
                    .iter()
                    .filter(|sample| now.since(sample.sent) < WINDOW),
            ),
            round_trip: self.newest_echo.map(|echo| echo.round_trip),
            least_round_trip: self.baselines[0].map(|(least, _)| least),
        }
    }

    fn defect(&self, now: Instant) -> Option<Defect> {
        let (defect, at) = self.defect?;
        (now.since(at) < WINDOW).then_some(defect)
    }

    /// Records an outage. Several within [`HOLD_DOWN`] are a defect: the path is flapping.
    fn note_outage(&mut self, now: Instant) {
        self.outages.retain(|at| now.since(*at) < HOLD_DOWN);
        self.outages.push_back(now);
        self.suspect_until = now.plus(SUSPECT_FOR);
        if self.outages.len() >= OUTAGES_MIN {
            self.record_defect(Defect::Flapping(self.outages.len()), now);
        }
    }

    fn record_defect(&mut self, defect: Defect, now: Instant) {
        self.defect = Some((defect, now));
        self.avoided_until = now.plus(HOLD_DOWN);
    }

    /// Whether the losses that `is_counted` selects reach `percent` of the probes, in at least `gaps_min` gaps.
    fn exceeds(
        &self,
        percent: u32,
        gaps_min: usize,
        is_counted: impl Fn(ProbeOutcome) -> bool,
    ) -> bool {
        let (mut gaps, mut lost, mut is_in_gap) = (Vec::new(), 0, false);
        for sample in &self.samples {
            let is_lost = is_counted(sample.outcome);
            gaps.extend((is_lost && !is_in_gap).then_some(sample.sent));
            (lost, is_in_gap) = (lost + u32::from(is_lost), is_lost);
        }
        gaps.len() >= gaps_min
            && gaps[gaps.len() - 1].since(gaps[0]) >= SPREAD_MIN
            && lost * 100 >= percent * count(self.samples.iter()).sent
    }

    /// Describes the loss as a defect. Counts from the first lost probe on, since earlier probes would make a new
    /// defect look harmless.
    fn loss(&self) -> Defect {
        let samples = || {
            self.samples
                .iter()
                .skip_while(|sample| sample.outcome == ProbeOutcome::Echoed)
        };
        let (all, large) = (
            count(samples()),
            count(samples().filter(|sample| sample.is_large)),
        );
        // Bit errors also hit large packets first, but only a wrong MTU stops most of them.
        match large.lost == all.lost && 2 * large.lost >= large.sent {
            true => Defect::LargeLoss(large),
            false => Defect::Loss(all),
        }
    }
}

fn count<'a>(samples: impl Iterator<Item = &'a Sample>) -> Count {
    samples.fold(Count::default(), |count, sample| Count {
        sent: count.sent + 1,
        lost: count.lost + u32::from(sample.outcome != ProbeOutcome::Echoed),
    })
}
