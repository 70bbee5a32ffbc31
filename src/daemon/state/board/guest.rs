//! The state of one resource's guest or service on the *board*, the in-memory state that the daemon's threads share.
//!
//! Commands write what they want here, the workload supervisor writes what it sees ([`GuestShown`]), and
//! `status` and the monitors read both.
//!
//! An *activation* is one period in which this node is Primary. It begins with a *view*, a numbered decision of the
//! voters. If the peer was Primary before it, or acknowledged writes may be missing (it is *lossy*), a guest process
//! from an earlier activation has stale memory and must not continue.

use replicator::types::{GuestPhase, ViewNumber};
use twinblk_api::GuestObstacle;

use crate::state::exits::ExitBoard;
use crate::state::guest_disks::Unconnected;
use crate::state::guest_rules::RulesBoard;
use crate::state::guest_state::StateCopy;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::Build;
use twinblk_policy::guests::{Arrival, Fault, Fence, PrimaryChange, Shortage, Stop, Trial};

/// What is known and wanted of a resource's guest.
#[derive(Debug, Default)]
pub(crate) struct GuestBoard {
    /// This node's newest activation.
    pub(crate) activation: Option<ActivationBoard>,
    /// How this node knows, in that activation, that the guest no longer runs on the other host.
    pub(crate) fence: Fence,
    /// What the running commands want: whether and how the guest must stop.
    pub(crate) stop: Stop,
    /// Number of running commands that want the guest stopped.
    pub(crate) stop_request_count: usize,
    /// Serial number of the stop request. It grows whenever `stop` changes from none to some.
    pub(crate) stop_request_id: u64,
    /// The guest was on this node, or about to start here, when one of these commands began.
    pub(crate) ran: bool,
    /// State of the guest on this node; `None` without a guest, and before the first look.
    pub(crate) shown: Option<GuestShown>,
    /// What this node remembers of earlier attempts to run the guest; `None` before the first look.
    pub(crate) trial: Option<Trial>,
    /// Set if the guest does not start here: whether the resource goes back to the peer for that reason.
    pub(crate) way_back: Option<MoveBackStatus>,
    /// Number of commands that moved the resource away and wait until its guest runs there.
    pub(crate) awaited: usize,
    /// The live migration to this node, while there is one.
    pub(crate) incoming: Option<Incoming>,
    /// The newest live migration to this node. It outlasts `incoming`, for a source that asks late how it has ended.
    pub(crate) received: Option<Received>,
    /// The guest's condition on this node; `None` before the first probe, and while it starts or migrates.
    pub(crate) condition: Option<Condition>,
    /// It is paused because its requests get no answer. The hypervisor does not report that yet.
    pub(crate) is_paused_for_io: bool,
    /// How it has ended on this node.
    pub(crate) exits: ExitBoard,
    /// It could not be started here, because libvirt does not answer.
    pub(crate) is_libvirt_silent: bool,
    /// The failure in [`GuestShown::stop_failed`] is libvirt's: it did not pass the request on to the guest.
    pub(crate) has_libvirt_failed_stop: bool,
    /// The volumes whose missing connection is harmless: the guest does not use them, or connects to them without an
    /// error.
    pub(crate) harmless_unconnected: Option<Unconnected>,
    /// Whether both hosts have its definition, UEFI variables and TPM state.
    pub(crate) state_copy: StateCopy,
    /// The state of its start order and anti-affinity rules, and why it has left this host.
    pub(crate) rules: RulesBoard,
    /// Whether this host could run it.
    pub(crate) readiness: twinblk_api::ReadinessReport,
    /// Whether `readiness` is the result of a check.
    pub(crate) is_assessed: bool,
}

/// A live migration of a guest to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Incoming {
    /// The id that the source node has given this migration.
    pub(crate) ticket: u64,
    /// Number of this node's newest activation when it began.
    pub(crate) after: u64,
    /// How far it is.
    pub(crate) arrival: Arrival,
}

/// The guest of a live migration to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    /// See [`Incoming::ticket`].
    pub(crate) ticket: u64,
    /// The process that receives its memory, once that was found.
    pub(crate) pid: Option<i32>,
    /// Somebody had paused it on the other host.
    pub(crate) stays_paused: bool,
}

/// What happens to a resource whose guest this node has given up starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MoveBackStatus {
    /// The resource goes back to the peer, now or later, without a command.
    pub(crate) goes: bool,
    /// Why the resource goes back to the peer, or what prevents that.
    pub(crate) text: String,
}

/// One activation of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ActivationBoard {
    /// Grows with each activation.
    pub(crate) number: u64,
    /// The view with which it began.
    pub(crate) view: ViewNumber,
    /// Number of the newest activation that followed the peer's, or was lossy; 0 if there was none. A guest process
    /// from before it has stale memory.
    pub(crate) taken: u64,
    /// Acknowledged writes may have been lost before it.
    pub(crate) lossy: bool,
    /// How the Primary changed with it.
    pub(crate) change: PrimaryChange,
}

impl GuestShown {
    /// Whether the guest writes to a local overlay file instead of the replicated volume, as after an external
    /// snapshot.
    pub(crate) fn writes_to_overlay(&self) -> bool {
        matches!(self.astray, Some(Fault::BypassesReplication { .. }))
    }

    pub(crate) fn phase(&self) -> GuestPhase {
        GuestPhase::of_word(self.word)
    }
}

/// A guest as `status` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GuestShown {
    /// Its state in a word.
    pub(crate) word: &'static str,
    /// Why it is in this state, if that needs an explanation.
    pub(crate) why: Option<String>,
    pub(crate) obstacle: Option<GuestObstacle>,
    /// A process of the guest exists on this node, whether it runs or not.
    pub(crate) here: bool,
    /// Process id of the guest.
    pub(crate) pid: Option<i32>,
    /// How that process is frozen, in a word.
    pub(crate) freezer: Option<&'static str>,
    /// Somebody switched the guest off by hand, so it stays off.
    pub(crate) off_by_hand: bool,
    /// The guest was switched off by hand, but that is not recorded yet, so the other host would start it.
    pub(crate) is_switched_off: bool,
    /// libvirt would restore saved memory at its next start.
    pub(crate) has_saved_memory: bool,
    /// The saved memory may be older than the volumes, so the guest cannot start.
    pub(crate) is_saved_memory_stale: bool,
    /// The [`GuestBoard::stop_request_id`] after which it was seen that the guest neither runs here nor is about to;
    /// `None`: it may run.
    pub(crate) stopped: Option<u64>,
    /// The request to stop that the guest did not follow: its [`GuestBoard::stop_request_id`], and what was wanted.
    /// This says nothing about a later or a stronger request.
    pub(crate) stop_failed: Option<(u64, Stop)>,
    /// The guest runs here.
    pub(crate) runs: bool,
    /// A QEMU process that appears is treated as the target of an incoming migration, even after a restart of the
    /// daemon.
    pub(crate) awaits_incoming: bool,
    /// It would be started if the other host were known to be off.
    pub(crate) awaits_fence: bool,
    /// libvirt is starting it, and has its disks open.
    pub(crate) is_being_created: bool,
    /// The guest shut down as a command had asked, but only after the command had given up, and is about to be started
    /// again.
    pub(crate) has_shut_down_late: bool,
    /// Its memory, processors and network cards.
    pub(crate) build: Build,
    /// The guest could be started here.
    pub(crate) can_start: bool,
    /// Set if lack of host memory is the only reason why the guest could not be started here.
    pub(crate) shortage: Option<Shortage>,
    /// Set if it does not fit here, alone or beside the peer's guests that come first: the `guest-memory` with which
    /// all guests would.
    pub(crate) needed_limit_bytes: Option<u64>,
    /// Set if the guest's disk is not this resource's volume, or would not be if it were started.
    pub(crate) astray: Option<Fault>,
    /// The hypervisor was asked about the guest at least once since the daemon started.
    pub(crate) looked: bool,
    /// Number of the activation that this state belongs to.
    pub(crate) activation: u64,
    /// Why the guest is no longer started in this activation.
    pub(crate) given_up: Option<String>,
}

impl GuestBoard {
    /// Why the volume lacks what the guest wrote last on this node, as when it wrote to the overlay file of an external
    /// snapshot; `None` if the volume has everything.
    pub(crate) fn left_out(&self) -> Option<&Fault> {
        let shown = self.shown.as_ref()?;
        // The overlay of a guest that is off may be older than the volume, unless the guest has run here since the
        // resource came to this node.
        let ran = self.trial.as_ref().is_some_and(|trial| trial.ran);
        let wrote = shown.here || shown.has_shut_down_late || shown.writes_to_overlay() && ran;
        shown.astray.as_ref().filter(|_| wrote)
    }

    /// Whether the guest is on this node or about to start here, as after a command that stopped it and was refused.
    pub(crate) fn is_wanted(&self) -> bool {
        let starts = [
            GuestPhase::Starting,
            GuestPhase::WaitingForFence,
            GuestPhase::WaitingForDisk,
        ];
        let shown = self.shown.as_ref();
        shown.is_some_and(|shown| {
            shown.here || shown.has_shut_down_late || starts.contains(&shown.phase())
        })
    }

    /// Records that this node was activated.
    #[cfg(test)]
    pub(crate) fn begin_activation(
        &mut self,
        view: ViewNumber,
        change: PrimaryChange,
        follows_another: bool,
        lossy: bool,
    ) {
        if self.record_activation(view, change, follows_another, lossy) {
            self.forget_run();
        }
    }

    /// Records a new activation. `follows_another`: the peer was Primary before it. Returns whether the peer may have
    /// run the guest since the last activation, or writes may be lost.
    pub(super) fn record_activation(
        &mut self,
        view: ViewNumber,
        change: PrimaryChange,
        follows_another: bool,
        lossy: bool,
    ) -> bool {
        let old = self.activation;
        let number = old.map_or(0, |old| old.number) + 1;
        let taken = match follows_another || lossy {
            true => number,
            false => old.map_or(0, |old| old.taken),
        };
        self.activation = Some(ActivationBoard {
            number,
            view,
            taken,
            lossy,
            change,
        });
        taken == number
    }

    /// Forgets that the guest has run here, because the peer may have run it since. An overlay file that it wrote here
    /// is then stale, and must not be merged into the volume.
    pub(super) fn forget_run(&mut self) {
        if let Some(trial) = &mut self.trial {
            trial.ran = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::workload_handle::Stops;
    use twinblk_policy::guests::{Fault, State};

    /// Story: a guest has a snapshot's file for its disk, and is off. If the other host has run it since, that file is
    /// old, and the guest may go there. Otherwise it would boot there without what is in the file.
    #[test]
    fn the_file_of_a_guest_that_ran_here_last_has_what_the_volume_lacks() {
        for (here, ran, past_mirror, lacks) in [
            (true, false, true, true),
            (false, true, true, true),
            (false, false, true, false),
            // One of its disks is not on this host.
            (false, true, false, false),
        ] {
            let shown = GuestShown {
                here,
                astray: Some(match past_mirror {
                    true => Fault::BypassesReplication {
                        target: "vda".to_owned(),
                        file: "/images/web.b".to_owned(),
                    },
                    false => Fault::OtherDisk,
                }),
                ..GuestShown::default()
            };
            let trial = Trial {
                ran,
                ..Trial::default()
            };
            let mut guest = GuestBoard {
                shown: Some(shown),
                trial: Some(trial),
                ..GuestBoard::default()
            };
            assert_eq!(guest.left_out().is_some(), lacks, "{guest:?}");
            // Nothing else may have looked at the guest since the takeover.
            guest.begin_activation(ViewNumber(3), PrimaryChange::Unplanned, true, false);
            assert_eq!(guest.left_out().is_some(), here, "{guest:?}");
        }
    }

    /// Story: several guests were asked to shut down at the same time, and their volumes moved one after the other.
    /// Those that were off by then must not count as switched off by people: this node would not take them back.
    #[test]
    fn a_guest_that_was_asked_before_its_turn_still_counts_as_running_until_then() {
        let shown = |here| {
            Some(GuestShown {
                here,
                ..GuestShown::default()
            })
        };
        let mut guest = GuestBoard {
            shown: shown(true),
            ..GuestBoard::default()
        };
        let mut stops = Stops::default();
        let early = stops.begin(Stop::Asked, &mut guest);
        guest.shown = shown(false);
        assert_eq!(
            stops.begin(Stop::Asked, &mut guest),
            early,
            "not asked again"
        );
        stops.end(&mut guest);
        assert!(guest.ran && guest.stop == Stop::Asked);
        stops.end(&mut guest);
        assert_eq!(guest.stop, Stop::No);
        assert!(stops.begin(Stop::KeptOff, &mut guest) > early && !guest.ran);
        // Somebody starts it all the same, and another order stops it.
        guest.shown = shown(true);
        stops.begin(Stop::Asked, &mut guest);
        assert!(guest.ran);
    }

    /// Story: a `move` shut the guest down and was refused. It was repeated while libvirt started the guest again. The
    /// other host could not start it, and this one did not take it back, as if somebody had switched it off.
    #[test]
    fn a_guest_that_is_about_to_start_is_not_one_that_was_off() {
        for (state, counts) in [
            (State::Starting, true),
            (State::WaitingForDisk, true),
            (State::Off, false),
            (State::OffByHand, false),
        ] {
            let shown = GuestShown {
                word: state.word(),
                ..GuestShown::default()
            };
            let mut guest = GuestBoard {
                shown: Some(shown),
                ..GuestBoard::default()
            };
            let mut stops = Stops::default();
            stops.begin(Stop::Asked, &mut guest);
            assert_eq!(guest.ran, counts, "{state:?}");
        }
    }
}
