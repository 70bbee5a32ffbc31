//! `restore`: verifies a backup, then replaces the content of a resource with it.

use std::io::{self, Write};
use std::{fs, path};

use replicator::admin::text::{quoted, size_word};
use replicator::admin::{
    ContentOrigin, ErrorId, ErrorReport, GuestStateReport, GuestStateStep, ResourceStatus,
    Response, Verb, exit, unix_seconds,
};
use replicator::types::DiskState;
use twinblk::config::size_text;

use super::chain::{Chain, Stored};
use super::directory::{Directory, Manifest};
use super::error::{Result, writing};
use super::meter::Meter;
use super::qcow2::{CLUSTER, index};
use super::{files, guest, inspect, request};
use crate::cli;
use crate::client::orders::{self, put_plan};
use crate::context::{Context, Failure};
use crate::operations::snapshot::{self, Reservation, Source};

pub(crate) fn restore(
    context: &Context,
    arguments: &cli::Restore,
) -> std::result::Result<u8, Failure> {
    let context = &super::here(context, "restore")?;
    let name = arguments.into.as_str();
    let dir = Directory::open_shared(&arguments.dir)?;
    let manifest = choose(&dir, arguments.at.as_deref())?;
    let number = manifest.number;
    let resource = match orders::snapshot(context, Some(name)) {
        Ok(mut status) => status.resources.pop(),
        Err(report) if report.id == ErrorId::NoSuchResource.code() => None,
        Err(report) => return Err(report.into()),
    };
    check_fits(&manifest, name, resource.as_ref())?;
    let open = |record| Chain::open(&dir, number, record);
    let sizes = manifest.volumes.iter().map(|it| Ok(open(it)?.data_bytes()));
    let total = sizes.sum::<Result<u64>>()?;
    // The definition of another resource's guest names that resource's disks.
    let is_wanted = !arguments.no_guest_state && manifest.resource == name;
    let record = manifest.guest.as_ref().filter(|_| is_wanted);

    let backup = format!(
        "backup {number} of {} from {}",
        manifest.resource, manifest.time
    );
    let mut what = format!("overwrite {name} on both hosts with {backup}");
    if let Some(record) = record {
        what += &format!(
            ", with the UEFI variables and TPM state of {}",
            record.domain
        );
    }
    if !manifest.omissions.is_empty() {
        what += &format!(
            "; that backup is partial: {}",
            manifest.omissions.join("; ")
        );
    }
    if context.dry_run {
        return put_plan(context, &[what]);
    }
    let reservation = Reservation::take(context, name)?;
    snapshot::confirm(context, name, arguments.yes_lose.as_deref(), &what)?;
    context.tell(&format!("verifying {backup}"));
    let mut meter = Meter::new(context, total, None);
    inspect::check(&dir, &manifest, None, &mut meter)?;
    meter.finish();

    let state = record.map(|it| guest::load(&dir, number, it)).transpose()?;
    let define = || match record.zip(state.as_ref()) {
        Some((record, state)) => define_guest(context, name, &record.domain, state)
            .map_err(|report| report.next("to restore only the disks, add --no-guest-state")),
        None => Ok(()),
    };
    // A bound guest is started when the replacement ends, so it must be defined by then.
    let bound = resource.and_then(|it| it.guest).map(|it| it.domain);
    if bound.as_ref() == record.map(|it| &it.domain) {
        define()?;
    }
    let mut sources = Vec::new();
    for record in &manifest.volumes {
        let (volume, size) = (record.volume, record.size_bytes);
        let mut reader = Reader::new(open(record)?)?;
        let read = move |offset, buffer: &mut [u8]| {
            let read = reader.read(offset, buffer);
            read.map_err(|it| io::Error::other(format!("{}: {}", it.what, it.why)))
        };
        let read = Box::new(read);
        sources.push(Source { volume, size, read });
    }
    let path = dir.path.to_string_lossy();
    let mut command = format!(
        "twinadm restore {} --into {name} --at {number}",
        quoted(&path)
    );
    if arguments.no_guest_state {
        command += " --no-guest-state";
    }
    context.tell(&format!("restoring {name}"));
    let origin = ContentOrigin::External { command };
    let written = reservation.replace(&origin, &mut sources, state.as_ref())?;
    let written = size_word(written);
    context.tell_result(&format!(
        "{name} has the content of {backup}; {written} differed"
    ));
    if bound.is_none() {
        define()?;
    }
    Ok(exit::OK)
}

/// Whether a backup of this time was taken at or before `at`, which may end after any part of the time.
fn is_by(time: &str, at: &str) -> bool {
    time.get(..at.len()).unwrap_or(time) <= at
}

/// Parses `--at`: a number, or a time in UTC that has at least its date.
pub(crate) fn restore_point(text: &str) -> std::result::Result<String, String> {
    let rest = "0000-00-00T00:00:00Z"
        .get(text.len()..)
        .filter(|_| text.len() >= 10);
    let is_time = rest.is_some_and(|rest| unix_seconds(&format!("{text}{rest}")).is_some());
    match is_time || text.parse::<u32>().is_ok() {
        true => Ok(text.to_owned()),
        false => Err(
            "write a backup's number, or a time in UTC such as 2026-03-14 or 2026-03-14T09:30"
                .to_owned(),
        ),
    }
}

/// A damaged manifest is an error: it may be that of the backup that is meant.
fn choose(dir: &Directory, at: Option<&str>) -> Result<Manifest> {
    let wanted = at.and_then(|it| it.parse().ok());
    for number in inspect::numbers(dir)?.into_iter().rev() {
        if wanted.is_none_or(|it: u32| it == number) {
            let manifest = dir.manifest(number)?;
            if wanted.is_some() || at.is_none_or(|at| is_by(&manifest.time, at)) {
                return Ok(manifest);
            }
        }
    }
    let (path, at) = (dir.path.to_string_lossy(), at.unwrap_or_default());
    let why = match wanted {
        Some(_) => format!("none has the number {at}"),
        None => format!("all are newer than {at}"),
    };
    let what = format!("{path} has no such backup");
    Err(ErrorReport::new(ErrorId::NoSuchBackup, what, why)
        .next(format!("twinadm backup list {}", quoted(&path))))
}

/// Refuses a resource that lacks room for a volume, with the commands that make it.
fn check_fits(manifest: &Manifest, name: &str, resource: Option<&ResourceStatus>) -> Result<()> {
    let mut commands = Vec::new();
    for record in &manifest.volumes {
        let (volume, size) = (record.volume, size_text(record.size_bytes));
        let mut volumes = resource.iter().flat_map(|it| &it.volumes);
        commands.push(match volumes.find(|it| it.volume == volume) {
            // It is in the files, but not part of the resource.
            Some(it) if volume > 0 && it.disk == Some(DiskState::Attaching) => {
                format!("twinadm volume add {name}/{volume}")
            }
            Some(it) if it.size_bytes.is_none_or(|it| it >= record.size_bytes) => continue,
            Some(_) => format!("twinadm resize {name}/{volume} --size {size} --extend"),
            None if volume == 0 => format!("twinadm create {name} --size {size}"),
            None => format!("twinadm volume add {name}/{volume} --size {size}"),
        });
    }
    if commands.is_empty() {
        return Ok(());
    }
    let what = format!("backup {} does not fit into {name}", manifest.number);
    let why = match resource {
        Some(_) => "a volume is missing, or smaller than in the backup",
        None => "there is no such resource",
    };
    let report = ErrorReport::new(ErrorId::BackupDoesNotFit, what, why);
    Err(commands.into_iter().fold(report, ErrorReport::next))
}

/// See [`GuestStateStep::Define`].
fn define_guest(
    context: &Context,
    name: &str,
    domain: &str,
    state: &GuestStateReport,
) -> Result<()> {
    // A request is too short for the state.
    let file = context.run_dir.join(format!("{name}.restored-guest"));
    let file = path::absolute(&file).map_err(writing(&file))?;
    fs::remove_file(&file).ok();
    let json = serde_json::to_vec(state).map_err(io::Error::from);
    let mut created = files::create(&file)?;
    let written = json.and_then(|it| created.write_all(&it));
    let step = GuestStateStep::Define {
        domain: domain.to_owned(),
        file: file.to_string_lossy().into_owned(),
    };
    let resource = name.to_owned();
    let verb = Verb::GuestState { resource, step };
    let answer = (written.map_err(writing(&file))).and_then(|()| request(context, None, verb));
    fs::remove_file(&file).ok();
    if let Response::Done { message, .. } = answer? {
        context.tell(&message);
    }
    Ok(())
}

/// Reads a chain at ascending offsets.
struct Reader {
    chain: Chain,
    next: Option<Stored>,
}

impl Reader {
    fn new(mut chain: Chain) -> Result<Self> {
        Ok(Self {
            next: chain.next_stored()?,
            chain,
        })
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        buffer.fill(0);
        let end = offset + buffer.len() as u64;
        while let Some(stored) = self.next.filter(|it| it.cluster * CLUSTER < end) {
            let start = stored.cluster * CLUSTER;
            if start + CLUSTER > offset {
                let data = self.chain.read(stored)?;
                let from = data
                    .get(index(offset.saturating_sub(start))..)
                    .unwrap_or_default();
                let to = &mut buffer[index(start.saturating_sub(offset))..];
                let len = from.len().min(to.len());
                to[..len].copy_from_slice(&from[..len]);
            }
            if start + CLUSTER > end {
                break;
            }
            self.next = self.chain.next_stored()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_includes_all_of_its_last_part() {
        let time = "2026-03-14T09:30:05Z";
        let ats = [
            "2026-03-14",
            "2026-03-14T09:30",
            time,
            "2026-03-14T09:29",
            "2026-03-13",
        ];
        assert!(ats.iter().all(|it| restore_point(it).is_ok()));
        assert_eq!(
            ats.map(|at| is_by(time, at)),
            [true, true, true, false, false]
        );
        for text in [
            "",
            "yesterday",
            "2026-03",
            "2026-02-30",
            "2026-03-14 09:30",
            "-1",
        ] {
            assert!(restore_point(text).is_err(), "{text}");
        }
    }
}
