//! Decides when a guest's definition, UEFI variables and TPM state replace those on the other host.
//!
//! They belong with the disk, so they flow as its data do: from the Primary of the newest view. What is replaced is
//! kept, unless it is a mere copy.

use core::time::Duration;

use replicator::types::{Instant, NodeId, ViewNumber};
use serde::{Deserialize, Serialize};

/// Pause after a failed transfer. It doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// The parts of a guest's state: their contents or their digests. A missing part is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts {
    pub definition: Option<String>,
    pub nvram: Option<String>,
    pub tpm: Option<String>,
}

impl Parts {
    pub fn has_files_of(&self, other: &Self) -> bool {
        self.nvram == other.nvram && self.tpm == other.tpm
    }
}

/// The receiver's own knowledge at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receiver {
    /// Number and Primary of its newest view.
    pub(crate) view: Option<(ViewNumber, NodeId)>,
    /// How often it has been activated.
    pub(crate) activations: u64,
    /// The guest is being migrated to it, which brings newer files.
    pub(crate) awaits_guest: bool,
}

/// Whether state that `sender` has read in `view` may be installed. `before`: when it was asked for.
pub fn may_install(sender: NodeId, view: ViewNumber, before: Receiver, now: Receiver) -> bool {
    let is_primary = |it: Receiver| it.view.is_some_and(|(_, primary)| primary == sender);
    let is_recent = before.view.is_some_and(|(number, _)| number <= view);
    // The resource may have come here and gone back while the answer was under way.
    let has_served = now.activations != before.activations;
    is_primary(before) && is_primary(now) && is_recent && !has_served && !now.awaits_guest
}

/// What to do with received state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub definition: Step,
    pub nvram: Step,
    pub tpm: Step,
}

/// What to do with one part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Step {
    #[default]
    Keep,
    Install,
    /// The part here was changed since it was received, or never was received.
    BackUpAndInstall,
}

/// Digests of the states that an installation concerns.
#[derive(Clone, Copy, Debug)]
pub struct Versions<'a> {
    pub(crate) local: &'a Parts,
    pub(crate) incoming: &'a Parts,
    /// What came last time, and what this host had right after that. Its libvirt may print a definition differently.
    pub(crate) received: &'a Parts,
    pub(crate) installed: &'a Parts,
    /// The sender's files are still those that it got from here. After a failover to a host where the guest does not
    /// start, the ones here are newer.
    pub(crate) is_unused: bool,
}

impl Plan {
    pub fn of(versions: Versions<'_>) -> Self {
        let step = |part: fn(&Parts) -> &Option<String>, yields: bool| {
            let (local, incoming) = (part(versions.local), part(versions.incoming));
            let is_copy = local == part(versions.installed);
            match local {
                // A sender that lacks a part deletes nothing.
                _ if incoming.is_none() || incoming == local => Step::Keep,
                None => Step::Install,
                Some(_) if yields || is_copy && incoming == part(versions.received) => Step::Keep,
                Some(_) if is_copy => Step::Install,
                Some(_) => Step::BackUpAndInstall,
            }
        };
        Self {
            definition: step(|it| &it.definition, false),
            nvram: step(|it| &it.nvram, versions.is_unused),
            tpm: step(|it| &it.tpm, versions.is_unused),
        }
    }

    pub fn backs_up(self) -> bool {
        [self.definition, self.nvram, self.tpm].contains(&Step::BackUpAndInstall)
    }
}

/// When to transfer the state of one guest. `T` changes whenever the files may have.
#[derive(Clone, Debug, Default)]
pub struct Schedule<T> {
    /// The view of the last attempt: a host that returns, or changes its role, comes with a new one.
    view: Option<ViewNumber>,
    /// The files before the last attempt, if that succeeded.
    done: Option<T>,
    /// After a failure: when to try again, and the pause until then.
    retry: Option<(Instant, Duration)>,
}

impl<T: PartialEq> Schedule<T> {
    pub fn is_due(&self, now: Instant, view: ViewNumber, files: &T) -> bool {
        let may_retry = self.retry.is_none_or(|(at, _)| now >= at);
        self.view != Some(view) || may_retry && self.done.as_ref() != Some(files)
    }

    /// `files`: `None` if a later change might not show in them.
    pub fn succeeded(&mut self, view: ViewNumber, files: Option<T>) {
        (self.view, self.done, self.retry) = (Some(view), files, None);
    }

    pub fn failed(&mut self, now: Instant, view: ViewNumber) {
        let last = self.retry.filter(|_| self.view == Some(view));
        let pause = last.map_or(RETRY_MIN, |(_, pause)| RETRY_MAX.min(pause * 2));
        (self.view, self.done, self.retry) = (Some(view), None, Some((now.plus(pause), pause)));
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
