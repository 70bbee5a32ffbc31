//! Assesses this host for guests and services. The monitor, `move` and `guest protect` all get their answer here.

mod copy;
mod prepare;

use std::time::Duration;

use replicator::admin::{
    Command, ErrorId, ErrorReport, Problem, ReadinessReport, ReadinessStep, Reply,
};

use crate::config::{GuestConfig, ResourceConfig};
use crate::daemon::commands::checks::{find_resource, holds_no_data};
use crate::daemon::commands::guest::stop::had_guest;
use crate::daemon::commands::progress::Voice;
use crate::daemon::net::request::{Answers, Asker};
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::report::errors::guest_fault;
use crate::daemon::report::readiness::{Subject, problem};
use crate::daemon::state::board::Board;
use crate::daemon::state::guest_state::{is_heard, primary_of};
use crate::daemon::state::settings::Settings;
pub(crate) use crate::daemon::workloads::hypervisor::host_check::HostCheck;
use crate::daemon::workloads::hypervisor::host_check::fingerprint;
use crate::daemon::workloads::service;
use crate::guests::Fault;
use crate::guests::definition::needs::Need;
use crate::policy::readiness::guest::{Fact, Finding, Guest, Host, Lack, Supply, assess};

/// How long a move waits for the peer's assessment. Without one it goes on.
const ASSESS_TIMEOUT: Duration = Duration::from_secs(15);

const COMPARE_TIMEOUT: Duration = Duration::from_secs(6);

/// Most paths in one request, which has 16 KiB.
const PATHS_MAX: usize = 16;

/// The readiness of this host for one resource's guest or service.
#[derive(Default)]
pub(crate) struct Assessment {
    pub(crate) report: ReadinessReport,
    /// Why the guest must not leave this host.
    ties: Vec<Problem>,
}

impl Assessment {
    fn of(findings: &[Finding], subject: &Subject<'_>, resource: Option<&str>) -> Self {
        let mut assessment = Self::default();
        for finding in findings {
            let problem = Problem {
                resource: resource.map(str::to_owned),
                ..problem(finding, subject)
            };
            assessment
                .ties
                .extend(finding.prevents_departure().then(|| problem.clone()));
            match finding.prevents_start() {
                true => assessment.report.obstacles.push(problem),
                false => assessment.report.warnings.push(problem),
            }
        }
        assessment
    }
}

fn libvirt_guest(resource: &ResourceConfig) -> Option<&GuestConfig> {
    (resource.guest.as_ref()).filter(|it| it.qemu.is_none() && it.service.is_none())
}

/// Assesses this host for all of `resources` at once. `None` for a guest about which libvirt does not answer.
/// With `peers`, read-only files are compared with those of the Primary.
pub(crate) fn assess_all(
    settings: &Settings,
    board: &Board,
    peers: Option<&PeerClient>,
    check: &mut HostCheck,
    resources: &[&ResourceConfig],
) -> Vec<Option<Assessment>> {
    let home_of = |resource: &ResourceConfig| {
        let primary = board.read(|board| primary_of(board, resource.id()));
        primary.map_or(settings.name(), |(_, node)| settings.node_name(node))
    };
    let (owners, domains): (Vec<&ResourceConfig>, Vec<_>) = resources
        .iter()
        .filter_map(|it| Some((*it, libvirt_guest(it)?.domain.as_str())))
        .unzip();
    let surveyed = check.guests(&domains).and_then(|guests| {
        // A domain that is not defined is a problem of its own.
        let guests = guests.into_iter().zip(&owners).map(|(guest, owner)| Guest {
            resource: Some(owner.name.clone()),
            ..guest.unwrap_or_default()
        });
        let guests: Vec<_> = guests.collect();
        let mut host = check.survey(settings, &guests)?;
        if let Some(peers) = peers.filter(|_| board.read(|board| is_heard(board, settings.peer())))
        {
            let theirs = guests
                .iter()
                .zip(&owners)
                .filter(|(_, owner)| home_of(owner) != settings.name());
            let needs: Vec<_> = theirs
                .flat_map(|(it, _)| it.defined.needs.clone())
                .collect();
            compare_files(peers, &needs, &mut host);
        }
        Ok((host, guests))
    });
    let assess_one = |resource: &&ResourceConfig| {
        let name = resource.name.as_str();
        if let Some(config) = resource.guest.as_ref().and_then(|it| it.service.as_ref()) {
            let report =
                service::readiness::report(settings.run_dir(), settings.name(), name, config);
            return Some(Assessment {
                report,
                ..Assessment::default()
            });
        }
        let Some(GuestConfig { domain, .. }) = libvirt_guest(resource) else {
            return Some(Assessment::default());
        };
        let (host, guests) = surveyed.as_ref().ok()?;
        let guest = &guests[domains.iter().position(|it| it == domain)?];
        let home = home_of(resource);
        let subject = Subject {
            domain,
            node: settings.name(),
            home,
            offers_copy: home != settings.name(),
        };
        Some(Assessment::of(
            &assess(guest, guests, host),
            &subject,
            Some(name),
        ))
    };
    resources.iter().map(assess_one).collect()
}

/// Marks the files behind `needs` that have other content on the peer.
fn compare_files(peers: &PeerClient, needs: &[Need], host: &mut Host) {
    let path_of = |fact: &Fact| match (&fact.need, &fact.supply) {
        (Need::File { path, .. }, Supply::Present) => Some(path.clone()),
        _ => None,
    };
    let all: Vec<_> = host
        .facts_behind(needs)
        .into_iter()
        .filter_map(path_of)
        .collect();
    for paths in all.chunks(PATHS_MAX) {
        let step = ReadinessStep::Fingerprints {
            paths: paths.to_vec(),
        };
        let Ok(Reply::Fingerprints { files }) =
            peers.ask_peer(Command::Readiness(step), COMPARE_TIMEOUT)
        else {
            return;
        };
        for (path, theirs) in paths.iter().zip(files) {
            if theirs
                .zip(fingerprint(path))
                .is_some_and(|(theirs, own)| theirs != own)
            {
                let facts = host
                    .facts
                    .iter_mut()
                    .filter(|it| path_of(it).as_ref() == Some(path));
                facts.for_each(|it| it.supply = Supply::Lacking(Lack::Differs));
            }
        }
    }
}

fn assess_now(settings: &Settings, board: &Board, resource: &ResourceConfig) -> Option<Assessment> {
    assess_all(
        settings,
        board,
        None,
        &mut HostCheck::new(settings),
        &[resource],
    )
    .pop()?
}

/// Refuses a move that would leave a disk of the guest behind, or stop a guest or service that the peer cannot start.
pub(crate) fn check_ready_to_move(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    resource: &ResourceConfig,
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
        && let Some(own) = assess_now(settings, board, resource)
    {
        refuse(&own.ties, format!("a disk of {domain} would stay behind"))?;
    }
    if !runs {
        return Ok(());
    }
    voice.remind_after(Duration::from_secs(1), || {
        format!("checking that {there} can run {domain}")
    });
    let step = ReadinessStep::Assess {
        resource: name.clone(),
    };
    match peers.ask_peer(Command::Readiness(step), ASSESS_TIMEOUT) {
        Ok(Reply::Readiness(report)) => refuse(
            &report.obstacles,
            format!("its {noun} {domain} could not be started on {there}"),
        ),
        _ => Ok(()),
    }
}

/// Answers [`Command::Readiness`].
pub(crate) fn answer_readiness(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    step: &ReadinessStep,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<Reply, ErrorReport> {
    if !settings.node().is_data() {
        return Err(holds_no_data(settings));
    }
    let unknown = |why| {
        ErrorReport::new(
            ErrorId::BadRequest,
            format!("{} does not check a guest", settings.name()),
            why,
        )
    };
    if asker.relayed_by.is_some_and(|it| !it.is_data()) {
        return Err(unknown("the arbitrator has nothing to do with guests"));
    }
    match step {
        ReadinessStep::Assess { resource } => {
            let assessment = assess_now(settings, board, &*find_resource(settings, resource)?);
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
        _ => Err(unknown("the request is not known")),
    }
}

pub(crate) fn libvirt_failed(settings: &Settings, fault: &Fault) -> ErrorReport {
    let what = format!("the libvirt of {} cannot be used", settings.name());
    ErrorReport::new(ErrorId::LibvirtFailed, what, guest_fault(fault))
        .next(format!("install and start libvirt on {}", settings.name()))
}
