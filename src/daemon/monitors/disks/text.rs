//! Words the latency figures and the warnings about dead or slow disks, as `status` shows them.
//!
//! The disk monitor passes in each disk that it watches, with the verdict of its health check. A disk's *backing* is
//! the physical hardware below it, and its *twin* is the disk with the same content on the peer. The *service time* is
//! the latency divided by the work that the disk has completed meanwhile, so it does not depend on the queue depth.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::errno::Errno;
use replicator::types::disk_meter::RequestKind;
use replicator::types::{Ailment, ResourceId};
use twinblk_api::{Cause, Code, DiskSpeed, Problem};
use twinblk_host::disk_load::Backing;
use twinblk_policy::disk_health::{DiskDiagnosis, Slowness};

use super::{Part, Watched};
use crate::state::daemon::Daemon;
use crate::state::disks::DiskReport;

/// The figures of all `disks`, the resources that have a dead one, and the problems for `status`.
pub(super) fn report(daemon: &Daemon, disks: &[Watched]) -> DiskReport {
    let (mut report, mut reported) = (DiskReport::default(), BTreeSet::new());
    for disk in disks {
        report.speeds.extend(
            RequestKind::ALL
                .into_iter()
                .filter_map(|kind| speed(disk, kind)),
        );
        let ailment = match disk.health.verdict() {
            Some(DiskDiagnosis::Fails(_)) => Some(Ailment::Fails),
            Some(DiskDiagnosis::Hangs(_)) => Some(Ailment::Hangs),
            Some(DiskDiagnosis::Slow(_)) | None => None,
        };
        // The first of a part's `labels` is the name of its resource, which the system disk lacks.
        report
            .dead
            .extend(disk.part.labels().0.map(ResourceId::of_name).zip(ailment));
        if disk.health.is_silent() {
            report.silent = Some(disk.path.clone());
        }
        // Report only one problem for the disks of a resource on the same hardware, since they have one cause and one
        // remedy.
        if let Some(verdict) = disk.health.verdict()
            && reported.insert((
                disk.part.labels().0,
                &disk.backing,
                matches!(verdict, DiskDiagnosis::Slow(_)),
            ))
        {
            report.problems.push(problem(daemon, disk, verdict));
        }
    }
    report
}

fn speed(disk: &Watched, kind: RequestKind) -> Option<DiskSpeed> {
    let (recent, (resource, label)) = (disk.health.recent(kind)?, disk.part.labels());
    let usual = disk.health.past.usual(kind).unwrap_or_default();
    Some(DiskSpeed {
        resource: resource.map(str::to_owned),
        disk: label,
        op: kind.word().to_owned(),
        latency_seconds: recent.latency.as_secs_f64(),
        service_seconds: recent.service.as_secs_f64(),
        usual_seconds: usual.as_secs_f64(),
    })
}

fn problem(daemon: &Daemon, disk: &Watched, verdict: DiskDiagnosis) -> Problem {
    // An arbitrator shows the same text to all its clusters, and each may know it by another name.
    let is_host = daemon.node().is_data();
    let node = match is_host {
        true => daemon.name(),
        false => "the arbitrator",
    };
    let path = disk.path.display();
    let subject = match &disk.part {
        Part::Volume(name, volume) => {
            format!("{name}: the disk of volume {} on {node} ({path})", volume.0)
        }
        Part::Metadata(name) => format!("{name}: the metadata disk on {node} ({path})"),
        Part::System => format!("the system disk of {node}"),
    };
    let (code, state) = match verdict {
        DiskDiagnosis::Fails(errno) => (
            Code::DiskDead,
            format!(
                "fails repeated test reads: {}",
                Errno::from_raw(errno).desc()
            ),
        ),
        DiskDiagnosis::Hangs(time) => (
            Code::DiskDead,
            format!("has not answered a test read for {} s", time.as_secs()),
        ),
        DiskDiagnosis::Slow(slowness) => (Code::DiskSlow, figures(daemon, slowness)),
    };
    let mut problem = Problem::new(code, format!("{subject} {state}"));
    let hardware = match &disk.backing {
        Backing::Disks(names) => names.join(", "),
        Backing::Among(_) | Backing::Remote(_) => "that storage".to_owned(),
    };
    let check = format!(
        "check {hardware} on {node} (kernel log, SMART data, cables); this warning ends once it works well"
    );
    let Some(name) = disk.part.labels().0 else {
        let drain = is_host.then(|| {
            format!("before you shut {node} down for a repair: twinadm node drain {node}")
        });
        return problem
            .why("it holds the voter store, so votes may be late or fail, and with them a failover")
            .steps([check].into_iter().chain(drain));
    };
    if matches!(disk.backing, Backing::Disks(_)) {
        let (node, device) = (node.to_owned(), hardware);
        problem.cause = Some(match verdict {
            DiskDiagnosis::Slow(_) => Cause::SlowDisk { node, device },
            _ => Cause::DeadDisk { node, device },
        });
    }
    let if_peer = format!("if {} is UpToDate", daemon.peer_name());
    let replace =
        format!("for a new disk, {if_peer}, on {node}: twinadm replace-disk {name} --pool PLACE");
    let detach =
        format!("to run with one copy until then, {if_peer}, on {node}: twinadm detach {name}");
    match verdict {
        DiskDiagnosis::Slow(_) => problem
            .why("the replica stays in use, so guests may wait for it")
            .steps([check, replace, detach]),
        _ => problem
            .why("this replica could not serve, so there is at most one working copy")
            .steps([check, replace]),
    }
    .about(name)
}

/// Describes a slow disk: its latency and service time, beside the usual value and the twin's.
fn figures(daemon: &Daemon, slowness: Slowness) -> String {
    let Slowness {
        speed, usual, twin, ..
    } = slowness;
    let request = match slowness.kind {
        RequestKind::Probe => "test read",
        kind => kind.word(),
    };
    let usual = usual.map(|usual| format!(", usually {}", millis(usual)));
    let twin = twin.map(|twin| format!(", {} on {}", millis(twin), daemon.peer_name()));
    format!(
        "is slow: a {request} takes {} (service time {}{}{})",
        millis(speed.latency),
        millis(speed.service),
        usual.unwrap_or_default(),
        twin.unwrap_or_default()
    )
}

fn millis(time: Duration) -> String {
    let millis = time.as_secs_f64() * 1000.0;
    let digits = usize::from(millis < 10.0) + usize::from(millis < 1.0);
    format!("{millis:.digits$} ms")
}
