//! Words the error of a move that the peer cannot receive, with the operator's next steps.
//!
//! An [`Objection`] names a requirement on the peer that is unmet, or about which the peer has not answered. The
//! details come from the peer's status (`PeerView`), and from the answers that `Destination` has collected: that of the
//! peer's hook `pre-promote`, and its assessment of whether it could run the guest.

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, GuestObstacle, GuestStatus};

use super::Destination;
use crate::commands::guest::readiness::{refusal_for, step_to_move_regardless};
use crate::peer::view::PeerView;
use twinblk_host::config::GuestConfig;
use twinblk_host::rpc::RpcError;
use twinblk_policy::reception::{Load, Objection, Reason, Requirement};

/// The error for `objection`. `load` says what was to move: only the volume, a workload that restarts, or a live guest.
pub(super) fn report(
    destination: &Destination<'_>,
    objection: Objection,
    load: Load,
    view: &PeerView,
) -> ErrorReport {
    use Objection::{Unknown, Unmet};

    let (daemon, name) = (&destination.mover.daemon, &destination.resource.name);
    let (here, there) = (daemon.name(), daemon.peer_name());
    let stays = format!("{name} stays on {here}");
    let override_step = step_to_move_regardless(daemon, name);
    let no_answer_error = |id: Code, why: String, error: Option<&RpcError>| {
        let cause = error.map_or_else(String::new, |error| format!(" ({error})"));
        id.error(&stays, why + &cause)
            .next(format!("check {there}, then run the command again"))
    };
    let standby_error = |how: &str| {
        Code::NotDrained
            .error(&stays, format!("{there} {how}"))
            .next(format!(
                "unless it is rebooting: twinadm node resume {there}"
            ))
            .next(format!(
                "or move it there anyway: twinadm move {name} {there}"
            ))
    };
    let hook_error = destination
        .hook
        .as_ref()
        .and_then(|hook| hook.as_ref().err());
    if let (Unmet(Requirement::HookAgrees), Some(veto)) = (objection, hook_error) {
        return veto.report().clone();
    }
    match (objection, &destination.resource.guest) {
        (Unknown(Requirement::Answers), _) => {
            let why = format!("{there} does not answer");
            no_answer_error(Code::PeerCannotFollow, why, view.status().err())
        }
        (Unknown(Requirement::HookAgrees), _) => {
            let why = format!("it is not known whether the hook pre-promote on {there} agrees");
            no_answer_error(Code::PeerCannotFollow, why, hook_error)
        }
        (Unknown(Requirement::CanStart | Requirement::Ready), Some(guest)) => {
            let id = match load {
                Load::Live => Code::GuestNotMigrated,
                Load::Restart | Load::Volume => Code::PeerCannotRunGuest,
            };
            let why = format!("it is not known whether {there} can run {}", guest.domain);
            let answer = destination.readiness.as_ref();
            let error = answer.and_then(|answer| answer.as_ref().err());
            // If libvirt has failed on the peer, pass on the peer's own advice first: it does not require restarting a
            // guest.
            let theirs = error.filter(|error| error.is(Code::LibvirtFailed));
            let remedies = theirs.iter().flat_map(|error| &error.report().next);
            no_answer_error(id, why, error)
                .steps(remedies)
                .next(override_step)
        }
        (Unmet(Requirement::NotDrainedMeanwhile), _) => {
            standby_error("was drained while this command was waiting")
        }
        (Unmet(Requirement::InService), _)
            if matches!(destination.reason, Reason::Drain | Reason::Evacuation) =>
        {
            standby_error("is in standby, or shuts down, too")
        }
        (Unmet(requirement @ (Requirement::Configured | Requirement::CanStart)), Some(guest)) => {
            let theirs = view
                .guest(name)
                .filter(|_| requirement == Requirement::CanStart);
            cannot_start(name, guest, theirs, [here, there])
        }
        (Unmet(Requirement::Ready), Some(guest)) => {
            let (noun, domain) = (guest.noun(), &guest.domain);
            let what = format!("{stays}: its {noun} {domain} could not be started on {there}");
            let obstacles = destination.assessment().map(|report| &report.obstacles[..]);
            refusal_for(
                Code::PeerCannotRunGuest,
                what,
                obstacles.unwrap_or_default(),
            )
            .next(override_step)
        }
        (Unmet(Requirement::CanMigrate), Some(GuestConfig { domain, .. })) => {
            let blockers = destination.migration_blockers();
            refusal_for(Code::GuestNotMigrated, stays, &blockers).next(format!(
                "or shut {domain} down, and start it there: twinadm move {name} {there} --restart"
            ))
        }
        // An automatic move begins only when the other requirements are met.
        _ => {
            let why = format!("the situation on {there} changed while the move was being prepared");
            Code::Busy.error(stays, why)
        }
    }
}

/// The error for a workload that the peer cannot start. `theirs` is the peer's status of that workload, or `None` if
/// the peer's configuration lacks it. `here` and `there` are the node names.
fn cannot_start(
    name: &str,
    guest: &GuestConfig,
    theirs: Option<&GuestStatus>,
    [here, there]: [&str; 2],
) -> ErrorReport {
    let (noun, domain) = (guest.noun(), &guest.domain);
    let subject = match guest.service {
        Some(_) => noun.to_owned(),
        None => format!("{noun} {domain}"),
    };
    let what = format!("{name} stays on {here}: its {subject} could not be started on {there}");
    let report = |why: &str| Code::GuestStays.error(&what, why);
    let Some(theirs) = theirs else {
        let next = format!("upgrade twinblk on {there} if it is older, then: twinadm apply");
        return report(&format!("{there} has no [resource.{name}.{noun}] in force")).next(next);
    };
    let why = theirs.why.as_deref();
    if guest.service.is_some() {
        return report(why.unwrap_or("its log says why")).next(format!("fix that on {there}"));
    }
    let why = why.unwrap_or("libvirt there does not know it, or does not answer");
    // `step_to_free_memory` is the advice for a peer that lacks only free memory.
    let report = if let Some(step) = theirs.step_to_free_memory(there) {
        report(why).next(step)
    } else if let Some(qemu) = &guest.qemu {
        let program = qemu.program.display();
        report(&format!(
            "{program} is not there, or its QEMU does not answer"
        ))
        .next(format!("on {there}, provide {program} as on {here}"))
    } else if matches!(
        theirs.obstacle,
        Some(GuestObstacle::NewerDataElsewhere | GuestObstacle::NewerDataPlaceLost)
    ) {
        // The peer's status is stale: the guest no longer writes to a file outside the volume.
        return report(why).next(format!(
            "{domain} writes to the volume again: {there} knows that within a few seconds, so run the command again"
        ));
    } else {
        let domain = quoted(domain);
        report(why)
            .next(format!("on {there}: virsh domstate {domain}"))
            .next(format!(
                "to define it there, on {here}: twinadm guest protect {domain}"
            ))
    };
    report.next(format!("or move it while it is off: twinadm stop {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::pair;

    #[test]
    fn a_guest_without_libvirt_needs_its_program() {
        let web = pair().0.daemon().resources().named("web").unwrap();
        let (guest, theirs) = (web.guest.as_ref().unwrap(), GuestStatus::default());
        let report = cannot_start("web", guest, Some(&theirs), ["kvm-a", "kvm-b"]);
        assert_eq!(
            report.next[0],
            "on kvm-b, provide /nonexistent/qemu as on kvm-a"
        );
    }
}
