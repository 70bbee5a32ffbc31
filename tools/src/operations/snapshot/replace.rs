//! Replaces the content of a resource through its NBD export, so that both replicas get it.
//!
//! ```text
//! both nodes record it → marker → all that differs → the guest's state → first sector → the records end
//! ```
//!
//! Invariant: the content is the old one or the new one, unless the first sector of volume 0 is [`marker`]. Each arrow
//! waits until both replicas have everything durably.

use std::fs::{self, File};
use std::io::{self, BufRead, IsTerminal, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use replicator::admin::text::size;
use replicator::admin::{
    ContentOrigin, ErrorId, ErrorReport, GuestStateReport, Response, SnapshotReport, SnapshotStep,
};

use super::{ask, begin};
use crate::client::Conversation;
use crate::client::nbd::{Nbd, REPLY_TIMEOUT};
use crate::client::orders::unexpected;
use crate::context::clock::{Deadline, pause};
use crate::context::progress::CopyProgress;
use crate::context::{Context, Output};

/// A disk writes this much atomically.
const SECTOR_LEN: usize = 512;

/// The unit of comparison. A thick snapshot has saved each block that differs from it already, so a rollback to it does
/// not fill it.
const BLOCK_LEN: usize = 4096;

const CHUNK_LEN: u32 = 1 << 20;

/// How long to wait for the daemon to end a reservation.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The first sector of a resource that is half written. No firmware boots from it.
fn marker() -> [u8; SECTOR_LEN] {
    const TEXT: &[u8] = b"twinblk: this volume is half written by a rollback or a restore\n";
    std::array::from_fn(|at| TEXT[at % TEXT.len()])
}

/// Fills a buffer with the bytes at an offset.
pub(crate) type ReadAt = Box<dyn FnMut(u64, &mut [u8]) -> io::Result<()>>;

/// The new content of one volume.
pub(crate) struct Source {
    pub(crate) volume: u16,
    /// A volume that is larger gets zeroes behind this.
    pub(crate) size: u64,
    /// It is called once for each MiB, in ascending order.
    pub(crate) read: ReadAt,
}

/// While this value lives, the resource's guest stays off, and no other process can use it.
pub(crate) struct Reservation {
    context: Context,
    resource: String,
    report: SnapshotReport,
    is_half_written: bool,
    connection: Option<Conversation>,
}

impl Reservation {
    /// Refuses unless this host is Primary, and nothing uses the resource.
    pub(crate) fn take(context: &Context, resource: &str) -> Result<Self, ErrorReport> {
        let mut connection = begin(context, None, resource, SnapshotStep::Reserve)?;
        connection.next_answer()?;
        let mut reservation = Self {
            context: context.clone(),
            resource: resource.to_owned(),
            report: show(context, resource)?,
            is_half_written: false,
            connection: Some(connection),
        };
        let mut first = reservation.open(0)?;
        let mut sector = [0; SECTOR_LEN];
        first
            .read_at(0, &mut sector)
            .map_err(|it| reservation.failed(it))?;
        reservation.is_half_written = sector == marker();
        Ok(reservation)
    }

    /// Number and bytes of each volume.
    pub(crate) fn volumes(&self) -> &[(u16, u64)] {
        &self.report.sizes
    }

    pub(crate) fn open(&self, volume: u16) -> Result<Nbd, ErrorReport> {
        let export = format!("{}/{volume}", self.resource);
        let nbd = Nbd::connect(Path::new(&self.report.nbd_socket), &export, REPLY_TIMEOUT);
        nbd.map_err(|it| self.failed(it))
    }

    /// Whether a replacement was interrupted.
    pub(crate) fn is_half_written(&self) -> bool {
        self.is_half_written
    }

    /// Where the content of the recorded replacement comes from.
    pub(super) fn origin(&self) -> Option<&ContentOrigin> {
        self.report.replacement.as_ref().map(|it| &it.origin)
    }

    /// Makes the volumes equal to `sources`, which must include volume 0. Returns how many bytes differed.
    pub(crate) fn replace(
        self,
        origin: &ContentOrigin,
        sources: &mut [Source],
        guest: Option<&GuestStateReport>,
    ) -> Result<u64, ErrorReport> {
        let total = self.check_fit(sources)?;
        self.ask(SnapshotStep::Begin {
            origin: origin.clone(),
            resumes: self.is_half_written,
            has_guest_files: guest.is_some_and(|it| it.nvram.is_some() || it.tpm.is_some()),
        })?;
        let written = self.write(sources, total, guest).map_err(|report| {
            let next = match origin {
                ContentOrigin::Snapshot { .. } => {
                    "the Primary finishes the rollback automatically".to_owned()
                }
                ContentOrigin::External { command } => {
                    format!("to finish, on the Primary: {command}")
                }
            };
            let resource = &self.resource;
            report.next(format!(
                "{resource} may be half written, and is locked then; {next}"
            ))
        })?;
        self.end()?;
        Ok(written)
    }

    /// Ends the replacement of a resource that is not half written.
    pub(super) fn end(&self) -> Result<(), ErrorReport> {
        self.ask(SnapshotStep::Sync)?;
        self.ask(SnapshotStep::End)
    }

    /// The bytes of the volumes that `sources` are for.
    fn check_fit(&self, sources: &[Source]) -> Result<u64, ErrorReport> {
        let refused = |why: String| {
            let what = format!("the content of {} is not replaced", self.resource);
            ErrorReport::new(ErrorId::NotReplaced, what, why)
        };
        if !sources.iter().any(|it| it.volume == 0) {
            return Err(refused("there is no new content for volume 0".to_owned()));
        }
        let size_of = |source: &Source| {
            let volume = source.volume;
            match self.volumes().iter().find(|it| it.0 == volume) {
                Some((_, bytes)) if *bytes >= source.size => Ok(*bytes),
                Some((_, bytes)) => Err(refused(format!(
                    "volume {volume} has {}, but needs {}",
                    size(*bytes),
                    size(source.size)
                ))),
                None => Err(refused(format!("it has no volume {volume}"))),
            }
        };
        sources.iter().map(size_of).sum()
    }

    fn write(
        &self,
        sources: &mut [Source],
        total: u64,
        guest: Option<&GuestStateReport>,
    ) -> Result<u64, ErrorReport> {
        let mut first = self.open(0)?;
        let mut set_first_sector = |sector: &[u8]| {
            self.ask(SnapshotStep::Sync)?;
            first
                .write_at(0, sector)
                .and_then(|()| first.drain())
                .map_err(|it| self.failed(it))
        };
        set_first_sector(&marker())?;
        self.ask(SnapshotStep::Sync)?;
        let mut copy = Copier {
            progress: CopyProgress::new(&self.context),
            total,
            compared: 0,
            written: 0,
            first_sector: marker(),
        };
        for source in sources {
            let mut nbd = self.open(source.volume)?;
            copy.volume(source, &mut nbd)
                .map_err(|it| self.failed(it))?;
        }
        self.restore_guest(guest)?;
        set_first_sector(&copy.first_sector)?;
        Ok(copy.written)
    }

    /// The state is too long for a request, so the daemon gets it in a file.
    fn restore_guest(&self, state: Option<&GuestStateReport>) -> Result<(), ErrorReport> {
        let Some(state) = state else {
            return self.ask(SnapshotStep::RestoreGuest { file: None });
        };
        let path = (self.context.run_dir).join(format!("{}.guest-state", self.resource));
        let write = || -> io::Result<_> {
            fs::remove_file(&path).ok();
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)?;
            file.write_all(&serde_json::to_vec(state)?)?;
            Ok(Some(std::path::absolute(&path)?.display().to_string()))
        };
        let file = write().map_err(|error| self.failed(format!("{}: {error}", path.display())));
        let restored = file.and_then(|file| self.ask(SnapshotStep::RestoreGuest { file }));
        fs::remove_file(&path).ok();
        restored
    }

    fn ask(&self, step: SnapshotStep) -> Result<(), ErrorReport> {
        ask(&self.context, None, &self.resource, step).map(drop)
    }

    fn failed(&self, why: impl ToString) -> ErrorReport {
        let what = format!("the content of {} cannot be read or written", self.resource);
        ErrorReport::new(ErrorId::SnapshotFailed, what, why.to_string())
    }
}

impl Drop for Reservation {
    /// Waits for the end of the reservation, since the next command may start the guest.
    fn drop(&mut self) {
        self.connection = None;
        let deadline = Deadline::after(Some(RELEASE_TIMEOUT));
        let is_own = |it: SnapshotReport| it.writer.is_some() && it.writer == self.report.writer;
        while !deadline.is_over() && show(&self.context, &self.resource).is_ok_and(is_own) {
            pause(Duration::from_millis(20));
        }
    }
}

pub(super) fn show(context: &Context, resource: &str) -> Result<SnapshotReport, ErrorReport> {
    match ask(context, None, resource, SnapshotStep::Show)? {
        Response::Snapshots(report) => Ok(*report),
        _ => Err(unexpected()),
    }
}

/// Writes the blocks that differ, except for the first sector of volume 0.
struct Copier<'a> {
    progress: CopyProgress<'a>,
    total: u64,
    compared: u64,
    written: u64,
    /// What was held back.
    first_sector: [u8; SECTOR_LEN],
}

impl Copier<'_> {
    fn volume(&mut self, source: &mut Source, nbd: &mut Nbd) -> io::Result<()> {
        let narrow = |len: u64| u32::try_from(len).map_or(CHUNK_LEN, |it| it.min(CHUNK_LEN));
        let mut buffer = vec![0; CHUNK_LEN as usize];
        for offset in (0..nbd.size()).step_by(CHUNK_LEN as usize) {
            let len = narrow(nbd.size() - offset);
            let new = &mut buffer[..len as usize];
            let given = narrow(source.size.saturating_sub(offset)).min(len) as usize;
            new[given..].fill(0);
            if given > 0 {
                (source.read)(offset, &mut new[..given])?;
            }
            if (source.volume, offset) == (0, 0) {
                self.first_sector.swap_with_slice(&mut new[..SECTOR_LEN]);
            }
            // Writing repairs blocks that neither replica can read.
            let mut old = vec![0; new.len()];
            if nbd.try_read_at(offset, &mut old)?.is_err() {
                old = new.iter().map(|it| !it).collect();
            }
            for run in differing(&old, new) {
                let (offset, data) = (offset + run.start as u64, &new[run]);
                match data.iter().all(|it| *it == 0) {
                    true => nbd.zero(offset..offset + data.len() as u64)?,
                    false => nbd.write_at(offset, data)?,
                }
                self.written += data.len() as u64;
            }
            self.compared += u64::from(len);
            self.progress.show(self.compared, self.total);
        }
        nbd.drain()
    }
}

/// The runs of blocks in which two buffers of equal length differ.
fn differing(old: &[u8], new: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    let blocks = old.chunks(BLOCK_LEN).zip(new.chunks(BLOCK_LEN)).enumerate();
    for (nr, (_, new)) in blocks.filter(|(_, (old, new))| old != new) {
        let start = nr * BLOCK_LEN;
        match runs.last_mut() {
            Some(last) if last.end == start => last.end += new.len(),
            _ => runs.push(start..start + new.len()),
        }
    }
    runs
}

/// Refuses unless the user names the resource: as `typed`, or at the terminal. `loss` says what is lost.
pub(crate) fn confirm(
    context: &Context,
    resource: &str,
    typed: Option<&str>,
    loss: &str,
) -> Result<(), ErrorReport> {
    let is_person = io::stdin().is_terminal() && io::stderr().is_terminal();
    let mut answer = typed.unwrap_or_default().to_owned();
    if typed.is_none() && is_person && context.output == Output::Plain {
        eprint!("{loss}\nto accept this, type {resource}; anything else changes nothing: ");
        io::Read::take(io::stdin().lock(), 256)
            .read_line(&mut answer)
            .ok();
    }
    if answer.trim() == resource {
        return Ok(());
    }
    let what = format!("{resource} is not changed until you confirm it");
    Err(ErrorReport::new(ErrorId::NeedsYes, what, loss)
        .next(format!("run the command again with --yes-lose={resource}")))
}
