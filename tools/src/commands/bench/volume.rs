//! `bench volume`: measures the same requests on the disk alone, on the volume without its peer, and on the
//! replicated volume.
//!
//! The contents of the volume do not change: its beginning is read and written again as it was, while the
//! daemon lets no other client attach. If this process dies, the volume still holds the same, and the daemon
//! connects to the peer again (docs/dev/design.md#administration).
//!
//! Each of the three setups is a [`Leg`], and a *case* is one I/O pattern measured on one leg.

use std::io;
use std::path::Path;
use std::time::Duration;

use replicator::types::Role;
use twinblk_api::{Code, ErrorReport, ResourceStatus, VolumeStatus, exit};

use super::report::{Case, Machine, Report};
use super::{put, unusable};
use crate::cli::selector::VolumeName;
use crate::client::bench::export::{Export, REGION_LEN};
use crate::client::bench::load::{Job, Kind, Measured, Target};
use crate::client::bench::{bottleneck, export_of, reserve};
use crate::client::orders::{missing, only_resource, put_plan, snapshot};
use crate::context::{Context, Failure};
use crate::{cli, client};
use twinblk_api::text::size;
use twinblk_host::rpc;
use twinblk_host::wait::{Timeout, Wait};

/// The cases measured on each [`Leg`], at the same places in the same order.
const JOBS: [Job; 7] = [
    Job::new("4k-write-flush-1", Kind::WriteFlush, 4096, 1),
    Job::new("4k-write-1", Kind::Write, 4096, 1),
    Job::new("4k-write-32", Kind::Write, 4096, 32),
    Job::new("1m-write-4", Kind::Write, 1 << 20, 4),
    Job::new("4k-write-flush-32", Kind::WriteFlush, 4096, 32),
    Job::new("4k-read-1", Kind::Read, 4096, 1),
    Job::new("4k-read-32", Kind::Read, 4096, 32),
];

/// What the writes go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leg {
    /// A new file beside the volume's backing file: what the disk achieves without twinblk.
    Disk,
    /// The volume while it is disconnected from its peer.
    Alone,
    /// The volume as guests use it, with its peer.
    Replicated,
}

impl Leg {
    const ALL: [Self; 3] = [Self::Disk, Self::Alone, Self::Replicated];

    /// The first part of the names of its cases.
    fn word(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Alone => "alone",
            Self::Replicated => "replicated",
        }
    }

    /// The name of the case that measures `job` on this leg.
    fn case(self, job: &str) -> String {
        format!("{}/{job}", self.word())
    }
}

/// How long the link to the peer is measured.
const LINK_TIME: Duration = Duration::from_secs(2);

/// `bench volume`.
///
/// # Errors
/// If the volume is in use or its peer is not in sync, `--yes` is missing, or a measurement fails.
pub(crate) fn volume(context: &Context, arguments: &cli::BenchVolume) -> Result<u8, Failure> {
    let named = VolumeName::parse(&arguments.resource)?;
    let (name, label) = (named.resource, named.export());
    let status = snapshot(context, Some(name))?;
    let resource = only_resource(&status)?;
    let selected =
        &resource.volumes[named.index_in(resource.volumes.iter().map(|volume| volume.volume))?];
    let peer = check(resource, &status.node)?;
    if context.dry_run {
        return put_plan(context, &plan(&label, &peer));
    }
    if !context.yes {
        let what = format!("{name} is not measured until you confirm it");
        return Err(Code::NeedsYes
            .error(what, plan(&label, &peer).join("; "))
            .next(format!("twinadm bench volume {label} --yes"))
            .into());
    }
    let (socket, export) =
        export_of(selected).ok_or_else(|| missing("the export of the volume"))?;
    let (mut cases, saved_before) = (Vec::new(), saved_bytes(context, name));
    for leg in [Leg::Alone, Leg::Replicated] {
        // The daemon keeps the volume reserved until this is dropped.
        let reserved = reserve(context, name, leg == Leg::Alone)?;
        let mut volume = Export::open(Path::new(&socket), &export, REGION_LEN)
            .map_err(|error| failed(name, &error))?;
        for job in &JOBS {
            context.tell(&format!("{name}, {}: {job}", leg.word()));
            let measured = volume.run(job, arguments.time);
            let measured = measured.map_err(|error| failed(name, &error))?;
            cases.push(case(leg, job, &measured));
        }
        drop(volume);
        drop(reserved);
        if leg == Leg::Alone {
            context.tell(&format!(
                "{name}: waiting until {peer} has what was written meanwhile"
            ));
            await_peer(context, name)?;
        }
    }
    if let Some(target) = scratch_file_beside(context, selected) {
        for job in &JOBS {
            context.tell(&format!("the disk: {job}"));
            let measured = target.run(job, arguments.time);
            let measured = measured.map_err(|error| failed(name, &error))?;
            cases.push(case(Leg::Disk, job, &measured));
        }
    }
    let link = link_of(context, &peer);
    let saved = saved_bytes(context, name).saturating_sub(saved_before);
    let verdict = match were_writes_compressed(&cases, saved) {
        true => compressed_verdict(link),
        false => verdict(&cases, link),
    };
    let target = format!(
        "{label} on {}, protocol {}, peer {peer}",
        status.node,
        resource.protocol.word()
    );
    let report = Report::new("volume", target, Some(Machine::here()), cases, verdict);
    put(context, &report, &text(&report), &arguments.export)?;
    Ok(exit::OK)
}

/// The name of the peer, if the volume can be measured from `node` now.
fn check(resource: &ResourceStatus, node: &str) -> Result<String, ErrorReport> {
    let name = &resource.name;
    let refusing =
        |id: Code, why: String| id.error(format!("{name} cannot be measured from {node}"), why);
    if !resource.up {
        let report = refusing(Code::NotUp, "it is not up here".to_owned());
        return Err(report.next(format!("twinadm up {name}")));
    }
    if resource.role != Some(Role::Primary) {
        let report = refusing(Code::NoPrimary, format!("{node} is not Primary"));
        return Err(report.next("run the command on the node that is Primary"));
    }
    if let Some(guest) = &resource.guest {
        let why = format!("the guest {} is bound to it", guest.domain);
        let report = refusing(Code::ClientsAttached, why);
        return Err(report.next("measure a volume that no guest is bound to"));
    }
    let clients = resource.nbd_clients();
    if clients > 0 {
        let why = format!("{clients} NBD clients are attached");
        return Err(refusing(Code::ClientsAttached, why).next("stop them first"));
    }
    // The reason "user" means `twinadm suspend-io`, which lasts until `resume-io`.
    if resource.suspended.as_deref() == Some("user") {
        let report = refusing(Code::IoSuspended, "its writes are suspended".to_owned());
        return Err(report.next(format!("twinadm resume-io {name}")));
    }
    let in_sync = |peer: &&twinblk_api::PeerStatus| {
        peer.is_connected() && resource.in_sync.contains(&peer.node)
    };
    let peer = resource.peers.iter().find(in_sync);
    peer.map(|peer| peer.node.clone()).ok_or_else(|| {
        let why = "its peer is not connected and in sync".to_owned();
        refusing(Code::PeerCannotFollow, why).next(format!("twinadm wait-sync {name}"))
    })
}

fn plan(name: &str, peer: &str) -> Vec<String> {
    let region = size(REGION_LEN);
    vec![
        format!("{name}: let no other NBD client attach until the end"),
        format!("{name}: read its first {region} and write them back unchanged, many times"),
        format!(
            "{name}: disconnect from {peer} for a part of the time, then resync what was written"
        ),
    ]
}

/// A new file on the filesystem of the volume's backing file. `None` if the volume is on a device, where
/// nothing else may be written, or if the file cannot be made.
fn scratch_file_beside(context: &Context, volume: &VolumeStatus) -> Option<Target> {
    let disk = Path::new(volume.disk_path.as_deref()?);
    let report_skipped = |why: &str| {
        context.tell(&format!(
            "the disk alone is not measured: {why}; to measure a scratch volume: twinadm bench disk PATH"
        ));
    };
    if !disk.is_file() {
        report_skipped("the volume is on a device, where nothing else may be written");
        return None;
    }
    let scratch = disk.with_extension(format!("bench-{}", std::process::id()));
    let target = Target::open(&scratch, REGION_LEN);
    target
        .map_err(|error| report_skipped(&error.to_string()))
        .ok()
}

fn case(leg: Leg, job: &Job, measured: &Measured) -> Case {
    Case::of(&leg.case(job.name), job.block_len, job.depth, measured)
}

/// Waits until the peer is connected and in sync again after the leg without it.
fn await_peer(context: &Context, name: &str) -> Result<(), ErrorReport> {
    let mut wait = Wait::new(Timeout::Change);
    loop {
        let status = snapshot(context, Some(name))?;
        let resource = only_resource(&status)?;
        match check(resource, &status.node) {
            Ok(_) => return Ok(()),
            Err(report) if wait.pause().is_err() => return Err(report),
            Err(_) => {}
        }
    }
}

/// Throughput to the peer in bytes a second; `None` if the daemons could not measure it.
fn link_of(context: &Context, peer: &str) -> Option<f64> {
    context.tell(&format!("the link to {peer}"));
    let pending = client::begin(context, None, rpc::bench_net(peer, LINK_TIME)).ok()?;
    Some(pending.finish(|_| {}).ok()?.throughput.bytes_per_second())
}

/// Bytes of the resource that have not crossed the link, since they were zeroes or were compressed.
fn saved_bytes(context: &Context, name: &str) -> u64 {
    let all = snapshot(context, Some(name)).map_or_else(|_| Vec::new(), |it| it.compression);
    let own = all.iter().find(|entry| entry.resource == name);
    let saved = own.map(|entry| entry.saved).unwrap_or_default();
    saved.zero_bytes + saved.input_bytes.saturating_sub(saved.output_bytes)
}

/// Whether zero detection and compression have `saved` more than a tenth of the replicated writes, which distorts their
/// rate. A smaller share is normal, since any filesystem has some zeroes.
fn were_writes_compressed(cases: &[Case], saved: u64) -> bool {
    let written = JOBS.iter().filter(|job| job.writes()).filter_map(|job| {
        let name = Leg::Replicated.case(job.name);
        let case = cases.iter().find(|case| case.name == name)?;
        Some(case.operations * case.block_bytes)
    });
    saved > written.sum::<u64>() / 10
}

/// The verdict if zero detection or compression has saved much traffic, as on a new volume. The rate then says nothing
/// about the link.
fn compressed_verdict(link: Option<f64>) -> String {
    let limit = link.map_or_else(String::new, |rate| {
        format!(", and cannot exceed {}/s", super::net::bytes(rate))
    });
    format!(
        "the volume holds zeroes or data that were compressed, so fewer bytes crossed the link; writes of other data \
         may be slower{limit}"
    )
}

fn rate(cases: &[Case], leg: Leg, job: &str) -> Option<f64> {
    let case = cases.iter().find(|case| case.name == leg.case(job))?;
    Some(case.bytes_per_second)
}

/// Names what limits large replicated writes: the link or the local disk, if they come close to what it
/// achieves alone.
fn verdict(cases: &[Case], link: Option<f64>) -> String {
    // The job with writes of 1 MiB.
    let job = JOBS[3].name;
    let Some(replicated) = rate(cases, Leg::Replicated, job) else {
        return "nothing was measured".to_owned();
    };
    let limits = [("link", link), ("disk here", rate(cases, Leg::Alone, job))];
    let shares = limits.into_iter().filter_map(|(what, limit)| {
        let limit = limit.filter(|limit| *limit > 0.0)?;
        Some((what, replicated / limit))
    });
    let shares: Vec<(&str, f64)> = shares.collect();
    match bottleneck(shares.iter().copied()) {
        Some((what, share)) => format!(
            "the {what} is the limit of large writes: they reach {:.0} % of what it gives alone",
            share * 100.0
        ),
        None => {
            let each = shares
                .iter()
                .map(|(what, share)| format!("{:.0} % of the {what}", share * 100.0));
            format!(
                "large writes reach {}: the peer's disk or the processors are the limit",
                each.collect::<Vec<_>>().join(" and ")
            )
        }
    }
}

/// A table with a row for each case and a column for each leg.
fn text(report: &Report) -> String {
    let row = |name: &str, [disk, alone, replicated]: [String; 3]| {
        format!("  {name:<18}{disk:>22}{alone:>22}{replicated:>22}\n")
    };
    let mut text = report.head() + "\n";
    text += &row("ops/s (p50 µs)", Leg::ALL.map(|leg| leg.word().to_owned()));
    for job in &JOBS {
        let cell = |leg: Leg| {
            report
                .case(&leg.case(job.name))
                .map_or("-".to_owned(), |case| {
                    let (rate, p50) = (case.operations_per_second, case.p50_microseconds);
                    format!("{rate:.0} ({p50:.0})")
                })
        };
        text += &row(job.name, Leg::ALL.map(cell));
    }
    text + &chart(report) + &format!("  verdict  {}\n", report.verdict)
}

/// A bar for each case: its replicated throughput as a share of that without the peer.
fn chart(report: &Report) -> String {
    /// Length of a full bar.
    const WIDTH: u8 = 40;
    let mut text = "  replicated, as a part of alone\n".to_owned();
    for job in &JOBS {
        let [alone, replicated] =
            [Leg::Alone, Leg::Replicated].map(|leg| rate(&report.cases, leg, job.name));
        if let Some((alone, replicated)) = alone.filter(|rate| *rate > 0.0).zip(replicated) {
            let part = replicated / alone;
            let is_filled = |nr| f64::from(nr) + 0.5 <= part * f64::from(WIDTH);
            let bar = (0..WIDTH).map(|nr| if is_filled(nr) { '#' } else { '.' });
            let (name, bar) = (job.name, String::from_iter(bar));
            text += &format!("  {name:<18}[{bar}] {:>3.0} %\n", part * 100.0);
        }
    }
    text
}

fn failed(name: &str, error: &io::Error) -> ErrorReport {
    let report = unusable(Path::new(name), error);
    report.next(format!(
        "its data was not changed; to see its state: twinadm status {name}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn a_volume_whose_writes_wait_is_not_measured() {
        let mut resource = healthy().resources.remove(1);
        resource.guest = None;
        resource.volumes[0].nbd_clients = 0;
        assert_eq!(check(&resource, "kvm-a"), Ok("kvm-b".to_owned()));
        resource.suspended = Some("user".to_owned());
        let refused = check(&resource, "kvm-a").unwrap_err();
        assert_eq!(refused.id, Code::IoSuspended);
    }

    fn cases(alone: f64, replicated: f64) -> Vec<Case> {
        let case = |leg: Leg, rate: f64| Case {
            name: format!("{}/1m-write-4", leg.word()),
            block_bytes: 1 << 20,
            depth: 4,
            operations: 100,
            operations_per_second: rate / f64::from(1 << 20),
            bytes_per_second: rate,
            p50_microseconds: 100.0,
            p99_microseconds: 200.0,
            p999_microseconds: 300.0,
        };
        vec![case(Leg::Alone, alone), case(Leg::Replicated, replicated)]
    }

    #[test]
    fn what_large_writes_come_closest_to_is_called_the_limit() {
        let link = verdict(&cases(2e9, 1.1e9), Some(1.17e9));
        assert!(
            link.starts_with("the link is the limit") && link.contains("94 %"),
            "{link}"
        );
        let disk = verdict(&cases(5e8, 4.8e8), Some(1.17e9));
        assert!(disk.starts_with("the disk here is the limit"), "{disk}");
        let neither = verdict(&cases(2e9, 5e8), Some(1.2e9));
        assert!(
            neither.contains("42 % of the link and 25 % of the disk here"),
            "{neither}"
        );
        assert!(verdict(&cases(2e9, 1.9e9), None).contains("disk here"));
        assert_eq!(verdict(&[], None), "nothing was measured");
    }

    #[test]
    fn writes_that_did_not_all_cross_the_link_are_not_compared_with_it() {
        let cases = cases(2e9, 7e8);
        let shrunk = [0, 1 << 20, 50 << 20].map(|saved| were_writes_compressed(&cases, saved));
        assert_eq!(shrunk, [false, false, true]);
        let verdict = compressed_verdict(Some(f64::from(112 << 20)));
        assert!(verdict.ends_with("cannot exceed 112 MiB/s"), "{verdict}");
    }

    #[test]
    fn the_legs_stand_side_by_side_and_one_that_is_missing_is_a_dash() {
        let cases = cases(2e9, 1e9);
        let verdict = verdict(&cases, None);
        let report = Report::new("volume", "r".to_owned(), None, cases, verdict);
        let text = text(&report);
        let row = text
            .lines()
            .find(|line| line.contains("1m-write-4"))
            .unwrap();
        let cells: Vec<_> = row.split_whitespace().collect();
        assert_eq!(cells, ["1m-write-4", "-", "1907", "(100)", "954", "(100)"]);
    }
}
