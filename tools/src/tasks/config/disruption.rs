//! Detects whether a daemon restart (`twinadm reexec`) has caused a failover or killed a guest, by comparing the node's
//! status before and after it.
//!
//! A restart promises that every resource keeps its Primary and every guest keeps its process. The daemon announces the
//! restart, so that the peer postpones its takeover. The promise is broken if the restart takes longer than the peer
//! waits.

use replicator::types::GuestPhase;
use twinblk_api::text::brief_list;
use twinblk_api::{Code, ErrorReport, GuestObstacle, GuestStatus, Problem, ResourceStatus, Status};

use crate::tasks::resource::served_on;

/// The names of the resources that a restart has disturbed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Disruption {
    /// Resources that the peer has taken over.
    moved: Vec<String>,
    /// Resources whose guest or service has lost its process.
    lost_guests: Vec<String>,
}

impl Disruption {
    /// Compares the status of the restarted node. A resource without an up-to-date disk there is expected to move.
    pub(super) fn of(before: &Status, after: &Status) -> Self {
        let moved = served_on(before).filter(|was| {
            was.in_sync.contains(&before.node)
                && after
                    .resource(&was.name)
                    .is_some_and(|now| !now.is_primary())
        });
        let mut disruption = Self {
            moved: moved.map(|was| was.name.clone()).collect(),
            ..Self::default()
        };
        disruption.add_guests(before, after);
        disruption
    }

    /// Adds the guests that have lost their process on a node that still serves their resources. A guest that was shut
    /// down meanwhile does not count, since the restart did not cause that.
    pub(super) fn add_guests(&mut self, before: &Status, after: &Status) {
        let is_stopped = |name: &str| {
            let mut workloads = after.workloads.iter();
            workloads.any(|workload| workload.resource == name && workload.stopped)
        };
        let is_lost = |(was, is): &(&ResourceStatus, &ResourceStatus)| {
            is.guest.as_ref().is_some_and(|guest| {
                let has_ended = guest.pid != process(was) || guest.phase() == GuestPhase::Killing;
                has_ended
                    && !guest.is_unknown()
                    && guest.obstacle != Some(GuestObstacle::SwitchedOff)
                    && !is_stopped(&is.name)
            })
        };
        let lost = kept_guests(before, after).filter(is_lost);
        self.lost_guests
            .extend(lost.map(|(was, _)| was.name.clone()));
    }

    /// The error of the restart of `node`, which took `seconds`; `None` if nothing was disturbed.
    pub(super) fn report(&self, node: &str, peer: &str, seconds: f64) -> Option<ErrorReport> {
        let first = self.moved.first().or(self.lost_guests.first())?;
        let mut harms = Vec::new();
        if !self.moved.is_empty() {
            harms.push(format!("{peer} took over {}", brief_list(&self.moved)));
        }
        if !self.lost_guests.is_empty() {
            let names = brief_list(&self.lost_guests);
            harms.push(format!("the guest or service of {names} did not survive"));
        }
        let what = format!("{node} runs again, but {}", harms.join(", and "));
        let why = format!(
            "the restart took {seconds:.1} s; guests that were killed lose their memory, and boot again"
        );
        let mut report = Code::RestartDisrupted
            .error(what, why)
            .next(format!("twinadm history {first}"));
        if !self.moved.is_empty() {
            report = report.next(format!("to move it back: twinadm move {first} {node}"));
        }
        Some(report)
    }
}

/// Whether the restarted daemon has found out what became of each guest, and has thawed and resumed it.
pub(super) fn are_guests_known(before: &Status, after: &Status) -> bool {
    let mut guests = kept_guests(before, after).filter_map(|(_, is)| is.guest.as_ref());
    guests.all(|guest| !guest.is_unknown() && !is_in_transit(guest))
        && still_paused(before, after).is_none_or(Problem::is_alarm)
}

/// The problem that names a guest which this restart has paused and not yet resumed. The daemon reports it as a note at
/// first, and as an alarm once the resume is overdue.
pub(super) fn still_paused<'a>(before: &Status, after: &'a Status) -> Option<&'a Problem> {
    let is_old = |new: &Problem| {
        (before.cluster.self_check.iter())
            .any(|old| old.is_alarm() && (&old.id, &old.resource) == (&new.id, &new.resource))
    };
    (after.cluster.self_check.iter())
        .find(|problem| problem.is(Code::GuestAwaitsDisks) && !is_old(problem))
}

/// Whether the guest's fate is still open: it is frozen, or it has no process and seems about to start. A guest whose
/// process has ended looks like the latter until the hypervisor has said how it ended.
fn is_in_transit(guest: &GuestStatus) -> bool {
    use GuestPhase::{Frozen, Starting, WaitingForDisk, WaitingForFence};
    match guest.phase() {
        Starting | WaitingForDisk | WaitingForFence => guest.pid.is_none(),
        phase => phase == Frozen,
    }
}

/// The resources that had a guest process before the restart, and that the node still serves. Each pair has the
/// resource's status before and after the restart.
fn kept_guests<'a>(
    before: &'a Status,
    after: &'a Status,
) -> impl Iterator<Item = (&'a ResourceStatus, &'a ResourceStatus)> {
    served_on(before)
        .filter_map(|was| Some((was, after.resource(&was.name)?)))
        .filter(|(was, now)| process(was).is_some() && now.is_primary())
}

/// The process id of the resource's guest, if the guest runs or is paused. `None` in any other phase, such as a
/// shutdown or a migration, in which the process may end without any restart.
fn process(resource: &ResourceStatus) -> Option<i32> {
    use GuestPhase::{Paused, PausedIo, Running, Unguarded, Unmirrored};
    let guest = resource.guest.as_ref()?;
    let stays = matches!(
        guest.phase(),
        // `Unguarded` and `Unmirrored` guests run too, although they lack a part of their protection.
        Running | Unguarded | Unmirrored | Paused | PausedIo
    );
    guest.pid.filter(|_| stays)
}

#[cfg(test)]
mod tests {
    use twinblk_api::{GuestObstacle, exit};

    use super::*;
    use crate::render::samples::healthy;
    use replicator::types::Role;

    /// The status of kvm-a, which serves vm-web and runs its guest as process 7.
    fn with_web(change: impl FnOnce(&mut ResourceStatus)) -> Status {
        let mut status = healthy();
        let web = status.resources.iter_mut().find(|it| it.name == "vm-web");
        let web = web.unwrap();
        web.guest.as_mut().unwrap().pid = Some(7);
        change(web);
        status
    }

    fn with_guest(state: &str, pid: Option<i32>) -> Status {
        with_web(|web| {
            let guest = web.guest.as_mut().unwrap();
            (guest.state, guest.pid) = (state.to_owned(), pid);
        })
    }

    fn harm(before: &Status, after: &Status) -> Option<String> {
        let report = Disruption::of(before, after).report("kvm-a", "kvm-b", 1.0)?;
        assert_eq!(report.exit, exit::FAILED);
        Some(report.what)
    }

    #[test]
    fn a_move_is_an_error_unless_only_the_peer_had_the_data() {
        let (before, moved) = (
            with_web(|_| ()),
            with_web(|web| web.role = Some(Role::Secondary)),
        );
        assert_eq!(harm(&before, &before), None);
        let took_over = "kvm-a runs again, but kvm-b took over vm-web";
        assert_eq!(harm(&before, &moved).unwrap(), took_over);
        let diskless = with_web(|web| web.in_sync = vec!["kvm-b".to_owned()]);
        assert_eq!(harm(&diskless, &moved), None);
    }

    #[test]
    fn a_guest_must_keep_its_process_and_is_judged_only_once_it_is_known() {
        let before = with_web(|_| ());
        for (state, pid, is_known, is_lost) in [
            ("unknown", None, false, false),
            ("frozen", Some(7), false, false),
            ("paused-io", Some(7), true, false),
            ("killing", Some(7), true, true),
            ("off", None, true, true),
            ("waiting-for-fence", None, false, true),
            ("starting", None, false, true),
            ("starting", Some(8), true, true),
            ("running", Some(8), true, true),
        ] {
            let after = with_guest(state, pid);
            assert_eq!(are_guests_known(&before, &after), is_known, "{state}");
            assert_eq!(harm(&before, &after).is_some(), is_lost, "{state}");
        }
        let (stopping, off) = (with_guest("stopping", Some(7)), with_guest("off", None));
        assert_eq!(harm(&stopping, &off), None);
    }

    #[test]
    fn a_guest_that_shuts_down_during_the_restart_is_no_loss() {
        let after = with_web(|web| {
            let guest = web.guest.as_mut().unwrap();
            (guest.state, guest.pid) = ("off".to_owned(), None);
            guest.obstacle = Some(GuestObstacle::SwitchedOff);
        });
        let before = with_web(|_| ());
        assert!(are_guests_known(&before, &after));
        assert_eq!(harm(&before, &after), None);
    }

    #[test]
    fn a_guest_that_is_meant_to_stay_off_is_no_loss() {
        let (before, mut after) = (with_web(|_| ()), with_guest("off", None));
        assert!(harm(&before, &after).is_some());
        after.workloads.push(twinblk_api::WorkloadStatus {
            resource: "vm-web".to_owned(),
            stopped: true,
            ..Default::default()
        });
        assert_eq!(harm(&before, &after), None);
    }
}
