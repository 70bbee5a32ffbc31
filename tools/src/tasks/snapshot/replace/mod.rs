//! Replaces the content of a resource with a snapshot or a backup, for rollback, clone and restore. It writes through
//! the NBD export, so that both replicas get the data.
//!
//! ```text
//! target (survey) → plan → space → lock → marker → copy → the guest's state → first sector → unlock
//! ```
//!
//! The copy is not atomic, so two things keep a guest from starting on half-written data. The lock is a list of
//! incomplete volumes in the durable record of the task, on each host that could serve the resource. The marker is a
//! recognizable first sector, which is replicated with the data and overwritten last.
//!
//! Invariant: the content is the old one or the new one, unless a volume begins with the marker; and while a replica
//! may have the marker, a task locks it.

mod copy;
mod plan;
mod space;
mod target;
mod thick;

use std::path::Path;
use std::{fs, io};

use replicator::types::DiskState;
use twinblk_api::text::size;
use twinblk_api::{Code, ContentOrigin, ErrorReport, GuestStateReport, SnapshotStep};
use twinblk_host::config::size_text;
use twinblk_host::files;
use twinblk_host::image::chunk_len;
use twinblk_host::snapshot::marker::{SECTOR_LEN, has_marker, marker};

use self::copy::{BLOCK_LEN, Tally, VolumeCopy};
use self::plan::Step;
pub(crate) use self::plan::{Facts, Pair, Plan, ReplaceRefusal, plan};
pub(crate) use self::target::Target;
use super::guest::domain;
use super::{Source, scrub};
use crate::client::nbd::Nbd;
use crate::context::Failure;
use crate::tasks::task::{Task, WRITING, with_texts};

/// Overwrites `target` with `source` according to `plan`. `origin` is stored with the lock, and says how an interrupted
/// run is finished.
pub(crate) struct Replacement<'a> {
    pub(crate) target: &'a Target<'a>,
    pub(crate) plan: Plan,
    pub(crate) source: &'a dyn Source,
    pub(crate) origin: ContentOrigin,
}

/// A key in the data of the task, set before the lock: the id of the snapshot that a rollback writes.
pub(super) const SNAPSHOT_ID: &str = "snapshot-id";

fn clear_writing_flag(task: &Task) -> Result<(), ErrorReport> {
    (task.data::<bool>(WRITING)?).map_or(Ok(()), |_| task.clear_data(WRITING))
}

impl Replacement<'_> {
    /// The text that the operator confirms: `loss`, followed by the other consequences.
    pub(crate) fn summary(&self, loss: String) -> String {
        let has_service = self.target.has_service();
        let service = has_service.then(|| "its service is stopped meanwhile".to_owned());
        Vec::from_iter([loss].into_iter().chain(service).chain(self.left_out())).join("; ")
    }

    /// A sentence for each saved or present volume that takes no part.
    fn left_out(&self) -> impl Iterator<Item = String> {
        let name = self.target.name;
        let removed = self.plan.removed.iter().map(move |volume| {
            format!("the saved volume {volume} is left out, since {name} no longer has that volume")
        });
        let untouched = self.plan.untouched.iter();
        removed
            .chain(untouched.map(move |volume| format!("{name}/{volume} keeps its present data")))
    }

    /// Carries the plan out and prints `result`; in a dry run, prints the plan under its `summary`.
    pub(crate) fn run(
        &self,
        guest: Option<&GuestStateReport>,
        summary: &str,
        result: &str,
    ) -> Result<(), Failure> {
        let (context, name) = (self.target.context, self.target.name);
        if !context.dry_run {
            self.check_source()?;
            self.target.reservation()?;
            // Make sure that the writes fill neither a thin pool or filesystem, nor a thick LVM snapshot.
            space::check(self)?;
            thick::make_room(self)?;
        }
        let guest = guest.filter(|_| domain(context, self.target.status()).is_some());
        let steps = with_texts(self.plan.steps(), |step| match step {
            Step::Lock(_) => summary.to_owned(),
            Step::Write(Pair { target, saved, .. }) => format!(
                "{name}/{target}: write what differs from the saved volume {}",
                saved.volume
            ),
            _ => String::new(),
        });
        let mut tally = Tally::default();
        self.target.task.perform(&steps, |step| {
            let done = self.carry_out(step, guest, &mut tally);
            Ok(done.map_err(|report| self.with_half_written_advice(report))?)
        })?;
        self.conclude(tally, result);
        Ok(())
    }

    fn first_chunk(&self, pair: Pair) -> Result<Vec<u8>, ErrorReport> {
        let mut chunk = vec![0; chunk_len(0, pair.saved.size)];
        self.source.open(pair.index)?(0, &mut chunk)?;
        Ok(chunk)
    }

    /// Refuses a source that an older version has taken of a half-written volume.
    fn check_source(&self) -> Result<(), ErrorReport> {
        for &pair in &self.plan.pairs {
            if has_marker(&self.first_chunk(pair)?) {
                let what = format!("the content of {} is not replaced", self.target.name);
                let why = format!(
                    "volume {} was saved while a rollback or restore had half written it",
                    pair.saved.volume
                );
                return Err(Code::HalfWritten.error(what, why));
            }
        }
        Ok(())
    }

    fn carry_out(
        &self,
        step: &Step,
        guest: Option<&GuestStateReport>,
        tally: &mut Tally,
    ) -> Result<(), ErrorReport> {
        let reservation = self.target.reservation()?;
        match *step {
            Step::Lock(ref volumes) => self.lock(volumes, guest),
            Step::Mark(pair) => mark(reservation.open_for_writing(pair.target)?)
                .map_err(|error| reservation.failed(error)),
            Step::Write(pair) => {
                self.target.task.set_data(WRITING, &true)?;
                VolumeCopy::new(self, pair)?.write(tally)
            }
            Step::RestoreGuest => self.restore_guest(guest, tally),
            Step::Unmark(pair) => {
                let mut chunk = self.first_chunk(pair)?;
                chunk.resize(BLOCK_LEN, 0);
                let mut nbd = reservation.open_for_writing(pair.target)?;
                nbd.write_at(0, &chunk)
                    .and_then(|()| nbd.drain())
                    .map_err(|error| reservation.failed(error))
            }
            Step::Unlock => unlock(self.target),
        }
    }

    /// Records the `volumes` as incomplete on both hosts, and tells the daemon that the replacement begins.
    fn lock(&self, volumes: &[u16], guest: Option<&GuestStateReport>) -> Result<(), ErrorReport> {
        let reservation = self.target.reservation()?;
        // The `WRITING` flag in the task's record tells a recovery that the copy had begun. One that is inherited from
        // an interrupted task may refer to other content, so clear it.
        clear_writing_flag(self.target.task)?;
        if let (ContentOrigin::Snapshot { .. }, Some(id)) =
            (&self.origin, self.source.snapshot_id())
        {
            self.target.task.set_data(SNAPSHOT_ID, id)?;
        }
        let resumes = reservation.is_half_written();
        let begin = SnapshotStep::Begin {
            origin: self.origin.clone(),
            resumes,
            has_guest_files: guest
                .is_some_and(|state| state.nvram.is_some() || state.tpm.is_some()),
        };
        let recorded = self.target.task.set_incomplete(volumes);
        let locked = recorded.and_then(|()| reservation.perform(begin));
        if locked.is_err() && !resumes {
            // Nothing is written yet. If this unlock fails too, the daemon later finds no marker, and unlocks by
            // itself.
            unlock(self.target).ok();
        }
        locked
    }

    /// Has the daemon restore the guest's definition, UEFI variables and TPM state. They are too long for a request, so
    /// it gets them in a file.
    fn restore_guest(
        &self,
        state: Option<&GuestStateReport>,
        tally: &mut Tally,
    ) -> Result<(), ErrorReport> {
        let Target { context, name, .. } = *self.target;
        let reservation = self.target.reservation()?;
        let restore = |file| reservation.request(SnapshotStep::RestoreGuest { file });
        let Some(state) = state else {
            return restore(None).map(drop);
        };
        let path = context.run_dir.join(format!("{name}.guest-state"));
        let done = with_state_file(&path, state, |file| restore(Some(file)))
            .map_err(|error| reservation.failed(format!("{}: {error}", path.display())))??;
        tally.has_guest_state = done.changed;
        if !done.changed {
            let what = format!("the guest of {name} gets only a part of its saved state");
            let next = "before you start it, compare its definition with the saved domain.xml, and adapt it: virsh edit";
            context.tell_warning(&Code::GuestStateLeftOut.error(what, done.message).next(next));
        }
        Ok(())
    }

    fn with_half_written_advice(&self, report: ErrorReport) -> ErrorReport {
        let next = match &self.origin {
            _ if self.target.task.incomplete().is_empty() => return report,
            ContentOrigin::Snapshot { .. } => {
                "the Primary finishes the rollback automatically, if it has the snapshot".to_owned()
            }
            ContentOrigin::External { command } => format!("to finish, on the Primary: {command}"),
        };
        report.next(format!(
            "{} may be half written, and is locked then; {next}",
            self.target.name
        ))
    }

    /// Prints the result. If an earlier verify had found differences, starts a new one, which clears that warning.
    fn conclude(&self, tally: Tally, result: &str) {
        let (context, name, nodes) = (self.target.context, self.target.name, &self.target.nodes);
        let mut parts = vec![
            result.to_owned(),
            format!("{} differed", size(tally.differing)),
        ];
        if tally.has_guest_state {
            parts.push(
                "its guest has the saved definition, UEFI variables and TPM state".to_owned(),
            );
        }
        if tally.diverged > 0 {
            parts.push(format!(
                "{} were rewritten, since the replicas differed there",
                size(tally.diverged)
            ));
        }
        parts.extend(self.left_out());
        if tally.is_peer_unchecked {
            let here = &nodes.names[0];
            parts.push(format!("the other replica was not compared; once it is in sync: twinadm verify {name} --repair --keep {here}"));
        } else if nodes.has_differences() && scrub::start_verify(context, name).is_ok() {
            parts.push("a verify has begun, which ends W0140 if nothing differs".to_owned());
        }
        context.tell_result(&parts.join("; "));
    }
}

/// Writes the marker's whole block, since the daemon cannot write a part of a block that is unreadable.
fn mark(mut nbd: Nbd) -> io::Result<()> {
    let mut block = [0; BLOCK_LEN];
    nbd.try_read_at(0, &mut block)?.ok();
    block[..SECTOR_LEN].copy_from_slice(&marker());
    nbd.write_at(0, &block)?;
    nbd.drain()
}

/// Keeps `state` in the file `path` while `send` names that to the daemon, since a request is too short for the state.
pub(crate) fn with_state_file<T>(
    path: &Path,
    state: &GuestStateReport,
    send: impl FnOnce(String) -> T,
) -> io::Result<T> {
    let path = std::path::absolute(path)?;
    let written = files::replace_private(&path, serde_json::to_vec(state)?);
    let sent = written.map(|()| send(path.display().to_string()));
    fs::remove_file(&path).ok();
    sent
}

/// Flushes the volumes, clears the list of incomplete ones, and admits guests again. No volume may still have the
/// marker.
pub(super) fn unlock(target: &Target<'_>) -> Result<(), ErrorReport> {
    let reservation = target.reservation()?;
    reservation.perform(SnapshotStep::Sync)?;
    target.task.set_incomplete(&[])?;
    clear_writing_flag(target.task)?;
    if target.task.data::<String>(SNAPSHOT_ID)?.is_some() {
        target.task.clear_data(SNAPSHOT_ID)?;
    }
    reservation.perform(SnapshotStep::End)
}

impl ReplaceRefusal {
    /// `source` names the snapshot or backup; `target` is `None` if there is no resource `name`.
    pub(crate) fn report(
        &self,
        id: Code,
        source: &str,
        name: &str,
        target: Option<&Target<'_>>,
    ) -> ErrorReport {
        let report = |why: &str| id.error(format!("{source} does not fit into {name}"), why);
        let make_room = |pair: &Pair| {
            let (volume, size) = (pair.target, size_text(pair.saved.size));
            let mut present = target.iter().flat_map(|target| &target.status().volumes);
            match present.find(|status| status.volume == volume) {
                // It is in the files, but not part of the resource.
                Some(status) if status.disk == Some(DiskState::Attaching) => {
                    format!("twinadm volume add {name}/{volume}")
                }
                Some(_) => format!("twinadm resize {name}/{volume} --size {size} --extend"),
                None if volume == 0 => format!("twinadm create {name} --size {size}"),
                None => format!("twinadm volume add {name}/{volume} --size {size}"),
            }
        };
        match self {
            Self::NotSaved(volume) => {
                report(&format!("it has no volume {volume}")).next("choose one of its volumes")
            }
            Self::TargetTwice(volume) => {
                report(&format!("{name}/{volume} is chosen twice")).next("name each volume once")
            }
            Self::StaysIncomplete(volume) => {
                let other = "or use a snapshot or backup with that volume; restore's --volume FROM:TO puts any other into it";
                report(&format!(
                    "{name}/{volume} is half written, and would stay so"
                ))
                .next("first finish the command that was interrupted: twinadm tasks")
                .next(other)
            }
            Self::NoRoom(pairs) => {
                let why = target.map_or(
                    "there is no such resource",
                    |_| "a volume is missing, or smaller than the saved one",
                );
                pairs
                    .iter()
                    .map(make_room)
                    .fold(report(why), ErrorReport::next)
            }
        }
    }
}
