//! `bench`: measures a disk, a volume or the connection between two nodes, and compares two results.
//!
//! A *case* is one I/O pattern with its measured rate and latencies. `disk` runs the cases on a file or device, and
//! `volume` also through the volume's NBD export. For `net` the daemons measure. Each ends with a [`Report`], which is
//! printed and can be exported; `compare` reads two exported ones.
//!
//! Existing data never change: on an existing path only reads are measured, writes go to a file that the
//! command creates and unlinks at once, and a volume is written with the bytes that it already holds.

mod net;
mod report;
mod volume;

use std::fs;
use std::path::Path;

use twinblk_api::{Code, ErrorReport, exit};

use crate::client::bench::is_compression_on;
use crate::client::bench::load::{Job, Kind, Target};
use crate::context::{Context, Failure};
use crate::{cli, client};
use report::{Case, Machine, Report};
use twinblk_host::rpc;
pub(crate) use volume::volume;

/// The cases measured on a disk, in this order. Depth 1 is what a database's commit waits for.
const JOBS: [Job; 7] = [
    Job::new("4k-write-flush-1", Kind::WriteFlush, 4096, 1),
    Job::new("4k-write-1", Kind::Write, 4096, 1),
    Job::new("4k-write-32", Kind::Write, 4096, 32),
    Job::new("1m-write-1", Kind::Write, 1 << 20, 1),
    Job::new("4k-read-1", Kind::Read, 4096, 1),
    Job::new("4k-read-32", Kind::Read, 4096, 32),
    Job::new("1m-read-1", Kind::Read, 1 << 20, 1),
];

/// `bench disk`.
///
/// # Errors
/// If the path cannot be measured, or a result cannot be written.
pub(crate) fn disk(context: &Context, arguments: &cli::BenchDisk) -> Result<u8, Failure> {
    let path = &arguments.path;
    let target = Target::open(path, arguments.size).map_err(|error| unusable(path, &error))?;
    let jobs = JOBS
        .iter()
        .filter(|job| target.may_write() || !job.writes());
    let mut cases = Vec::new();
    for job in jobs {
        context.tell(&format!("{}: {job}", path.display()));
        let measured = target.run(job, arguments.time);
        let measured = measured.map_err(|error| unusable(path, &error))?;
        cases.push(Case::of(job.name, job.block_len, job.depth, &measured));
    }
    let target = path.display().to_string();
    let verdict = report::disk_verdict(&cases);
    let report = Report::new("disk", target, Some(Machine::here()), cases, verdict);
    put(context, &report, &report.to_text(), &arguments.export)?;
    Ok(exit::OK)
}

/// `bench net`.
///
/// # Errors
/// If no daemon measures, or a result cannot be written.
pub(crate) fn net(context: &Context, arguments: &cli::BenchNet) -> Result<u8, Failure> {
    let measured = client::query(context, rpc::bench_net(&arguments.peer, arguments.time))?;
    // With `--node` another machine measured, so the details of this one do not belong to the result.
    let machine = context.node.is_none().then(Machine::here);
    let advises_compression = net::would_compression_pay(&measured) && !is_compression_on(context);
    let report = net::report(&measured, machine, advises_compression);
    put(
        context,
        &report,
        &net::text(&measured, advises_compression),
        &arguments.export,
    )?;
    Ok(exit::OK)
}

/// Prints the result as text or JSON, and writes it to the files that were asked for.
fn put(
    context: &Context,
    report: &Report,
    text: &str,
    files: &cli::BenchExport,
) -> Result<(), Failure> {
    context.put_as(report, text)?;
    export(files.json.as_deref(), &report.to_json())?;
    export(files.markdown.as_deref(), &report.to_markdown())
}

/// `bench compare`.
///
/// # Errors
/// If a file is not a result of `bench`, the two have no case in common, or printing fails.
pub(crate) fn compare(context: &Context, first: &Path, second: &Path) -> Result<u8, Failure> {
    let (a, b) = (read(first)?, read(second)?);
    let rows = report::compare(&a, &b);
    if rows.is_empty() {
        let what = "the two results have no case in common";
        let why = format!(
            "one is of `bench {}`, the other of `bench {}`",
            a.kind, b.kind
        );
        return Err(Code::BadRequest
            .error(what, why)
            .next("compare two results of the same verb")
            .into());
    }
    context.put_as(&rows, &report::comparison_text(&a, &b, &rows))
}

/// Reads a result that `--export-json` has written.
fn read(path: &Path) -> Result<Report, Failure> {
    /// A result has some KiB.
    const LEN_MAX: u64 = 1 << 20;
    let text = twinblk_host::input_file::read_argument(path, LEN_MAX).map_err(|error| {
        let what = format!("{} cannot be used", path.display());
        Code::DeviceUnusable
            .error(what, error.cause.to_string())
            .next("name a file that `twinadm bench --export-json FILE` has written")
    })?;
    serde_json::from_str(&text.text)
        .map_err(|error| error.to_string().chars().take(200).collect())
        .and_then(|report: Report| match report.schema == report::SCHEMA {
            true => Ok(report),
            false => Err(format!("its schema is {}", report.schema)),
        })
        .map_err(|why| {
            let what = format!("{} is not a result of `twinadm bench`", path.display());
            Code::BadRequest
                .error(what, why)
                .next("to create one: twinadm bench disk PATH --export-json FILE")
                .into()
        })
}

fn export(path: Option<&Path>, text: &str) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    fs::write(path, text).map_err(|error| unusable(path, &error).into())
}

fn unusable(path: &Path, error: &std::io::Error) -> ErrorReport {
    let what = format!("{} cannot be used", path.display());
    Code::DeviceUnusable
        .error(what, error.to_string())
        .next("name a file or device that can be opened with direct I/O, or a new file beside it")
}
