//! The commands that ask whether a host could run a guest: the check before a `move`, and the steps of `twinadm guest
//! protect`, which puts a guest under twinblk's control.
//!
//! A guest may have *ties* to its host: writable disks or directories that twinblk does not replicate. A move is
//! refused if it would leave these behind. [`answer_readiness`] dispatches the requests by which the hosts describe a
//! guest to each other, assess it, and copy the files that it needs.

use twinblk_api::{Code, ErrorReport, Problem, ReadinessReport, ReadinessStep, Reply};

use super::libvirt_hook::libvirt_domain;
use super::migrate::is_alive;
use crate::commands::checks::{arbitrator_refusal, find_resource};
use crate::commands::done;
use crate::commands::guest::probe::probe;
use crate::commands::local::Local;
use crate::peer::relay::PeerClient;
use crate::readiness::{HostCheck, assess_now, copy, libvirt_failed, prepare};
use crate::report::progress::Progress;
use crate::report::readiness::Subject;
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::host_check::fingerprint;
use twinblk_host::{disk_encryption, disk_guard};
use twinblk_net::request::Answers;
use twinblk_policy::reception::Reason;

/// Refuses a move that would leave a disk or a directory of the guest behind.
pub(crate) fn check_nothing_stays_behind(
    local: Local<'_>,
    reason: Reason,
) -> Result<(), ErrorReport> {
    let (Some(guest), Some(shown)) = (&local.resource.guest, local.guest_shown()) else {
        return Ok(());
    };
    // Only a libvirt guest that has run here can have local data: it is here, has just shut down for an earlier move,
    // or was switched off by hand. One that fails to start here must be able to go back to the host with its data.
    if guest.qemu.is_some()
        || guest.service.is_some()
        || !(shown.here || shown.has_shut_down_late || shown.off_by_hand)
    {
        return Ok(());
    }
    let (name, here, domain) = (local.name(), local.node_name(), &guest.domain);
    let report = match assess_now(local.daemon, None, local.resource) {
        Ok(own) if own.ties.is_empty() => return Ok(()),
        Ok(own) => {
            let what = format!("{name} stays on {here}: data of {domain} would stay behind");
            // Do not suggest moving it regardless: the peer would not start the guest. The last step of a tie says
            // how to allow the move.
            let to_allow = own.ties.iter().filter_map(|tie| tie.next.last()).take(1);
            return Err(refusal_for(Code::PeerCannotRunGuest, what, &own.ties).steps(to_allow));
        }
        // libvirt has not answered, which is normal while a process exits. Allow the move if the host is shutting down
        // anyway, or the guest no longer runs.
        Err(_)
            if reason == Reason::Evacuation || !shown.runs || !shown.pid.is_some_and(is_alive) =>
        {
            return Ok(());
        }
        Err(_) => {
            let what = format!("{name} stays on {here}: its guest {domain} runs there");
            let why = "its disks were not checked, because libvirt has failed or not answered";
            Code::GuestStays.error(what, why).next(format!(
                "on {here}, check the load and libvirt's daemon; then run the command again"
            ))
        }
    };
    Err(report.next(step_to_move_regardless(local.daemon, name)))
}

/// Advice on how to move the resource without the checks of `move`.
pub(crate) fn step_to_move_regardless(daemon: &Daemon, name: &str) -> String {
    let (here, there) = (daemon.name(), daemon.peer_name());
    format!(
        "or move it regardless, on {here}: twinadm secondary {name} && twinadm primary {name} --node {there}"
    )
}

/// An error that names each of `problems`, and its first step.
pub(crate) fn refusal_for(id: Code, what: String, problems: &[Problem]) -> ErrorReport {
    let why = Vec::from_iter(problems.iter().map(|problem| problem.what.as_str()));
    let mut steps = Vec::from_iter(problems.iter().filter_map(|problem| problem.next.first()));
    steps.dedup();
    let report = id.error(what, why.join("; "));
    report.steps(steps)
}

/// Carries out one step of the request `readiness`.
pub(crate) fn answer_readiness(
    daemon: &Daemon,
    peers: &PeerClient,
    step: &ReadinessStep,
    answers: &mut dyn Answers,
) -> Result<Reply, ErrorReport> {
    if !daemon.node().is_data() {
        return Err(arbitrator_refusal(daemon));
    }
    match step {
        ReadinessStep::Assess { resource } => {
            let resource = find_resource(daemon, resource)?;
            let local = Local::new(daemon, &resource);
            // The asking node reads from the status next whether the guest could start. A domain counts as missing
            // there only when two probes have missed it.
            for _ in 0..2 {
                probe(local, &mut Progress::new(answers));
            }
            // A plain QEMU guest has no libvirt definition to assess, so its report lists no obstacle.
            if resource.guest.iter().any(|guest| guest.qemu.is_some()) {
                return Ok(Reply::Readiness(ReadinessReport::default()));
            }
            let assessment = assess_now(daemon, Some(peers), &resource);
            let assessment = assessment.map_err(|fault| libvirt_failed(daemon, &fault))?;
            Ok(Reply::Readiness(assessment.report))
        }
        ReadinessStep::Prepare {
            domain,
            home,
            agreed,
        } => {
            // The step checks this host for `domain` as the node `home` defines it, after applying the remedies to
            // which the operator has `agreed`. `Subject` has the names that the findings mention.
            let subject = Subject {
                domain,
                node: daemon.name(),
                home,
                offers_copy: false,
            };
            prepare::prepare(daemon, peers, &subject, agreed, &mut Progress::new(answers))
                .map(Reply::Readiness)
        }
        ReadinessStep::Fingerprints { paths } => Ok(Reply::Fingerprints {
            files: paths.iter().map(|it| fingerprint(it)).collect(),
        }),
        // Refuses if anything but the domain `own` uses one of these files or devices.
        ReadinessStep::CheckUnused { paths, own } => {
            let disks = Vec::from_iter(paths.iter().map(Into::into));
            let (libvirt, what) = (daemon.libvirt(), "a disk may be in use");
            disk_guard::check_unused(&libvirt, &disks, own.as_deref(), what)?;
            done(false, "nobody uses them")
        }
        ReadinessStep::Encryption { path } => Ok(Reply::PlaceEncryption {
            is_encrypted: disk_encryption::of_place(path.as_ref()),
        }),
        ReadinessStep::Describe { domain } => {
            prepare::describe(daemon, domain).map(Reply::GuestDescription)
        }
        ReadinessStep::SendFile { domain, path, len } => {
            copy::send(&prepare::describe(daemon, domain)?, path, *len, answers)
        }
        // Describes these guests, so that the peer can check whether they could migrate to it.
        ReadinessStep::MigrationSource { domains } => {
            let mut domains: Vec<_> = domains.iter().map(String::as_str).collect();
            // Skip guests that twinblk has frozen or whose I/O it holds: their QEMU would delay the whole answer.
            for resource in daemon.resources().all() {
                if Local::new(daemon, &resource).is_guest_halted() {
                    domains.retain(|domain| Some(*domain) != libvirt_domain(&resource));
                }
            }
            // `patient` allows libvirt a long time. The caller's deadline limits the wait.
            let source = HostCheck::patient(daemon).describe(&domains);
            let source = source.map_err(|fault| libvirt_failed(daemon, &fault))?;
            Ok(Reply::MigrationSource(Box::new(source)))
        }
    }
}
