//! Decides when a guest's libvirt definition, UEFI variables and TPM state are copied to the other host, and whether
//! they replace the local ones.
//!
//! These files are not on the replicated disk, but must match it. For example, a guest that unlocks its disk with a TPM
//! cannot boot after a failover if the other host has a stale TPM state. So the files flow like the disk's data: only
//! from the Primary of the newest *view*, the voters' numbered record of who is Primary. A local version is backed up
//! before it is replaced, unless it is an unchanged copy of an earlier transfer, and of the same
//! [generation](super::guest_generation).
//!
//! [`Schedule`] says when a transfer is due, [`may_install`] whether its sender is still the right source, and [`Plan`]
//! what to do with each part.

use core::time::Duration;

use replicator::types::{Instant, NodeId, ViewNumber};
use serde::{Deserialize, Serialize};
use twinblk_api::StatePart;

/// Pause after a failed transfer. It doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// The parts of a guest's state: their contents or their digests. A missing part is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts {
    /// The libvirt domain XML.
    pub definition: Option<String>,
    /// The UEFI variables.
    pub nvram: Option<String>,
    /// The state of the emulated TPM.
    pub tpm: Option<String>,
}

impl Parts {
    /// One of the two files.
    pub fn file_mut(&mut self, part: StatePart) -> &mut Option<String> {
        match part {
            StatePart::Nvram => &mut self.nvram,
            StatePart::Tpm => &mut self.tpm,
        }
    }

    /// Whether the UEFI variables and the TPM state equal those of `other`. The definition is ignored.
    pub fn has_files_of(&self, other: &Self) -> bool {
        self.nvram == other.nvram && self.tpm == other.tpm
    }
}

/// The state of the receiving host at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receiver {
    /// Number and Primary of its newest view.
    pub view: Option<(ViewNumber, NodeId)>,
    /// How often it has begun to serve the resource as Primary.
    pub activations: u64,
    /// The guest is being migrated to it, which brings newer files.
    pub awaits_guest: bool,
}

/// Whether state that `sender` has read in `view` may be installed. `before` describes the receiver when it requested
/// the state, and `now` when the state has arrived.
pub fn may_install(sender: NodeId, view: ViewNumber, before: Receiver, now: Receiver) -> bool {
    let is_primary =
        |receiver: Receiver| receiver.view.is_some_and(|(_, primary)| primary == sender);
    let is_recent = before.view.is_some_and(|(number, _)| number <= view);
    // The resource may have moved here and back while the reply was in flight.
    let has_served = now.activations != before.activations;
    is_primary(before) && is_primary(now) && is_recent && !has_served && !now.awaits_guest
}

/// What to do with received state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// For the libvirt definition.
    pub definition: Step,
    /// For the UEFI variables.
    pub nvram: Step,
    /// For the TPM state.
    pub tpm: Step,
}

/// What to do with one part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Step {
    /// Keep the local version.
    #[default]
    Keep,
    /// Install the incoming version. The local one is missing, or is an unchanged copy.
    Install,
    /// Back the local version up first: it was changed since it was received, or never was received.
    BackUpAndInstall,
}

/// Digests of the states that an installation concerns.
#[derive(Clone, Copy, Debug)]
pub struct Versions<'a> {
    /// The state that this host has now.
    pub local: &'a Parts,
    /// The state that has just arrived.
    pub incoming: &'a Parts,
    /// The state that arrived in the previous transfer.
    pub received: &'a Parts,
    /// The state that this host had right after the previous transfer. It may differ from `received`, since this host's
    /// libvirt may format a definition differently.
    pub installed: &'a Parts,
    /// The sender's files are still those that it received from this host. After a failover to a host where the guest
    /// has not started, the local files are the newer ones.
    pub is_unused: bool,
}

impl Plan {
    /// Compares the versions of each part.
    pub fn of(versions: Versions<'_>) -> Self {
        let step = |part: fn(&Parts) -> &Option<String>, is_local_newer: bool| {
            let (local, incoming) = (part(versions.local), part(versions.incoming));
            let is_unchanged_copy = local == part(versions.installed);
            match local {
                // A sender that lacks a part deletes nothing.
                _ if incoming.is_none() || incoming == local => Step::Keep,
                None => Step::Install,
                // Keep local files that are newer, and an unchanged copy of the version that has arrived again.
                Some(_)
                    if is_local_newer
                        || is_unchanged_copy && incoming == part(versions.received) =>
                {
                    Step::Keep
                }
                Some(_) if is_unchanged_copy => Step::Install,
                Some(_) => Step::BackUpAndInstall,
            }
        };
        Self {
            definition: step(|parts| &parts.definition, false),
            nvram: step(|parts| &parts.nvram, versions.is_unused),
            tpm: step(|parts| &parts.tpm, versions.is_unused),
        }
    }

    /// Whether any part needs a backup.
    pub fn backs_up(self) -> bool {
        [self.definition, self.nvram, self.tpm].contains(&Step::BackUpAndInstall)
    }
}

/// When to transfer the state of one guest. `T` is a fingerprint of the files that changes whenever they may have.
#[derive(Clone, Debug, Default)]
pub struct Schedule<T> {
    /// The view of the last attempt. A host that returns or changes its role causes a new view, and so a new transfer.
    view: Option<ViewNumber>,
    /// The files before the last attempt, if that succeeded.
    transferred: Option<T>,
    /// After a failure: when to try again, and the pause until then.
    retry: Option<(Instant, Duration)>,
}

impl<T: PartialEq> Schedule<T> {
    /// Whether to transfer now: the view is new, or `files` are not transferred yet and any backoff has passed.
    pub fn is_due(&self, now: Instant, view: ViewNumber, files: &T) -> bool {
        let may_retry = self.retry.is_none_or(|(at, _)| now >= at);
        self.view != Some(view) || may_retry && self.transferred.as_ref() != Some(files)
    }

    /// Records a successful transfer. `files` is `None` if a later change might not alter the fingerprint.
    pub fn succeeded(&mut self, view: ViewNumber, files: Option<T>) {
        (self.view, self.transferred, self.retry) = (Some(view), files, None);
    }

    /// Records a failed transfer, and schedules a retry with exponential backoff.
    pub fn failed(&mut self, now: Instant, view: ViewNumber) {
        let last = self.retry.filter(|_| self.view == Some(view));
        let pause = last.map_or(RETRY_MIN, |(_, pause)| RETRY_MAX.min(pause * 2));
        (self.view, self.transferred, self.retry) =
            (Some(view), None, Some((now.plus(pause), pause)));
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{BackUpAndInstall, Install, Keep};
    use super::*;

    #[test]
    fn state_comes_only_from_the_primary_of_the_newest_view() {
        let knows = |number, primary| Receiver {
            view: Some((ViewNumber(number), primary)),
            activations: 1,
            awaits_guest: false,
        };
        let (follows, serves) = (knows(5, NodeId::A), knows(6, NodeId::B));
        let served_meanwhile = Receiver {
            activations: 2,
            ..knows(7, NodeId::A)
        };
        let awaits = Receiver {
            awaits_guest: true,
            ..follows
        };
        let knows_nothing = Receiver {
            view: None,
            ..follows
        };
        for (view, before, now, wanted) in [
            (5, follows, follows, true),
            (6, follows, knows(6, NodeId::A), true),
            (4, follows, follows, false),
            // The old Primary returns, and has not heard of the failover.
            (5, serves, serves, false),
            (5, follows, serves, false),
            (5, follows, served_meanwhile, false),
            (5, follows, awaits, false),
            (5, knows_nothing, follows, false),
        ] {
            let may = may_install(NodeId::A, ViewNumber(view), before, now);
            assert_eq!(may, wanted, "{view} {before:?} {now:?}");
        }
    }

    #[test]
    fn what_only_this_host_has_is_never_lost() {
        let parts = |digest: char| {
            let part = (digest != '-').then(|| digest.to_string());
            Parts {
                definition: part.clone(),
                nvram: part.clone(),
                tpm: part,
            }
        };
        // Local, incoming, received, installed.
        for (digests, is_unused, definition, files) in [
            ("-a--", false, Install, Install),
            ("aa--", false, Keep, Keep),
            ("abaa", false, Install, Install),
            ("a-aa", false, Keep, Keep),
            // Made by hand, changed here, or written by the guest just before a failover.
            ("xa--", false, BackUpAndInstall, BackUpAndInstall),
            ("xaaa", false, BackUpAndInstall, BackUpAndInstall),
            ("xbaa", false, BackUpAndInstall, BackUpAndInstall),
            // This libvirt prints `a` as `A`.
            ("AaaA", false, Keep, Keep),
            ("AbaA", false, Install, Install),
            // The guest has not run on the new Primary.
            ("xa--", true, BackUpAndInstall, Keep),
            ("-a--", true, Install, Install),
        ] {
            let all: Vec<_> = digests.chars().map(parts).collect();
            let plan = Plan::of(Versions {
                local: &all[0],
                incoming: &all[1],
                received: &all[2],
                installed: &all[3],
                is_unused,
            });
            let steps = (plan.definition, plan.nvram, plan.tpm);
            assert_eq!(steps, (definition, files, files), "{digests} {is_unused}");
        }
    }

    #[test]
    fn an_idle_guest_costs_no_transfer_and_failures_back_off() {
        let at = |seconds| Instant::ZERO.plus(Duration::from_secs(seconds));
        let (view, next) = (ViewNumber(1), ViewNumber(2));
        let mut schedule = Schedule::default();
        assert!(schedule.is_due(at(0), view, &1));
        schedule.succeeded(view, Some(1));
        assert!(!schedule.is_due(at(9999), view, &1));
        assert!(schedule.is_due(at(0), view, &2) && schedule.is_due(at(0), next, &1));
        for pause in [1, 2, 4, 8, 16, 16] {
            schedule.failed(at(100), view);
            assert!(!schedule.is_due(at(99 + pause), view, &1));
            assert!(schedule.is_due(at(100 + pause), view, &1));
        }
        assert!(schedule.is_due(at(100), next, &1));
        schedule.succeeded(view, None);
        assert!(schedule.is_due(at(100), view, &1));
    }
}
