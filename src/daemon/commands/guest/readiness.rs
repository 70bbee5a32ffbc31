//! The commands that ask whether a host could run a guest: the check before a `move`, and the steps of `guest protect`.

use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport, Problem, ReadinessStep, Reply};

use super::stop::had_guest;
use crate::daemon::commands::checks::{find_resource, holds_no_data};
use crate::daemon::net::request::Answers;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::readiness::{HostCheck, assess_now, copy, libvirt_failed, prepare};
use crate::daemon::report::progress::Voice;
use crate::daemon::report::readiness::Subject;
use crate::daemon::state::board::Board;
use crate::daemon::state::readiness::migration_blockers;
use crate::daemon::state::settings::Settings;
use crate::daemon::workloads::hypervisor::host_check::fingerprint;
use twinblk_control::guests::{Fault, Stop};
use twinblk_host::config::ResourceConfig;
use twinblk_host::rpc;

/// Refuses a move that would leave a disk of the guest behind, or stop a guest or service that the peer cannot start,
/// or migrate a guest that would not arrive, or not survive it.
pub(crate) fn check_ready_to_move(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    resource: &ResourceConfig,
    stop: Stop,
    voice: &mut Voice<'_>,
) -> Result<(), ErrorReport> {
    let (runs, is_off_by_hand) = board.read(|board| {
        let shown = board
            .resources
            .get(&resource.id())
            .and_then(|it| it.guest.shown.as_ref());
        (
            had_guest(board, resource.id()),
            shown.is_some_and(|it| it.off_by_hand),
        )
    });
    // A guest that fails to start here goes back to the host that has its data.
    let Some(guest) = resource
        .guest
        .as_ref()
        .filter(|it| it.qemu.is_none() && (runs || is_off_by_hand))
    else {
        return Ok(());
    };
    let (name, here, there) = (&resource.name, settings.name(), settings.peer_name());
    let refuse = |problems: &[Problem], because: String| {
        if problems.is_empty() {
            return Ok(());
        }
        let why: Vec<_> = problems.iter().map(|it| it.what.as_str()).collect();
        let report = ErrorReport::new(
            ErrorId::PeerCannotRunGuest,
            format!("{name} stays on {here}: {because}"),
            why.join("; "),
        );
        let mut steps: Vec<_> = problems.iter().filter_map(|it| it.next.first()).collect();
        steps.dedup();
        Err(steps.into_iter().fold(report, ErrorReport::next).next(format!(
            "or move it regardless, on {here}: twinadm secondary {name} && twinadm primary {name} --node {there}"
        )))
    };
    let (noun, domain) = (guest.noun(), &guest.domain);
    if guest.service.is_none()
        && let Some(own) = assess_now(settings, board, None, resource)
    {
        refuse(&own.ties, format!("a disk of {domain} would stay behind"))?;
    }
    if !runs {
        return Ok(());
    }
    voice.remind_after(Duration::from_secs(1), || {
        format!("checking that {there} can run {domain}")
    });
    let report = peers.ask(rpc::assess(name)).unwrap_or_default();
    refuse(
        &report.obstacles,
        format!("its {noun} {domain} could not be started on {there}"),
    )?;
    let blockers = report.migration_blockers;
    let blockers = blockers.unwrap_or_else(|| migration_blockers(board, name));
    match stop == Stop::Migrates && !blockers.is_empty() {
        true => Err(cannot_migrate(settings, name, domain, &blockers)),
        false => Ok(()),
    }
}

fn cannot_migrate(
    settings: &Settings,
    resource: &str,
    domain: &str,
    blockers: &[Problem],
) -> ErrorReport {
    let (here, there) = (settings.name(), settings.peer_name());
    let why: Vec<_> = blockers.iter().map(|it| it.what.as_str()).collect();
    let report = ErrorReport::new(
        ErrorId::GuestNotMigrated,
        format!("{resource} stays on {here}"),
        why.join("; "),
    );
    let mut steps: Vec<_> = blockers.iter().filter_map(|it| it.next.first()).collect();
    steps.dedup();
    steps
        .into_iter()
        .fold(report, ErrorReport::next)
        .next(format!(
            "or shut {domain} down, and start it there: twinadm move {resource} {there} --restart"
        ))
}

/// Answers [`Command::Readiness`].
pub(crate) fn answer_readiness(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    step: &ReadinessStep,
    answers: &mut dyn Answers,
) -> Result<Reply, ErrorReport> {
    if !settings.node().is_data() {
        return Err(holds_no_data(settings));
    }
    match step {
        ReadinessStep::Assess { resource } => {
            let resource = find_resource(settings, resource)?;
            let assessment = assess_now(settings, board, Some(peers), &resource);
            Ok(Reply::Readiness(
                assessment
                    .ok_or_else(|| libvirt_failed(settings, &Fault::TimedOut))?
                    .report,
            ))
        }
        ReadinessStep::Prepare {
            domain,
            home,
            agreed,
        } => {
            let subject = Subject {
                domain,
                node: settings.name(),
                home,
                offers_copy: false,
            };
            prepare::prepare(settings, peers, &subject, agreed, &mut Voice::new(answers))
                .map(Reply::Readiness)
        }
        ReadinessStep::Fingerprints { paths } => Ok(Reply::Fingerprints {
            files: paths.iter().map(|it| fingerprint(it)).collect(),
        }),
        ReadinessStep::Describe { domain } => {
            prepare::describe(settings, domain).map(Reply::GuestDescription)
        }
        ReadinessStep::SendFile { domain, path, len } => {
            copy::send(&prepare::describe(settings, domain)?, path, *len, answers)
                .map(Reply::Response)
        }
        ReadinessStep::MigrationSource { domains } => {
            let domains: Vec<_> = domains.iter().map(String::as_str).collect();
            let source = HostCheck::new(settings).describe(&domains);
            let source = source.map_err(|fault| libvirt_failed(settings, &fault))?;
            Ok(Reply::MigrationSource(Box::new(source)))
        }
        _ => {
            let what = format!("{} does not check a guest", settings.name());
            let why = "the request is not known";
            Err(ErrorReport::new(ErrorId::BadRequest, what, why))
        }
    }
}
