//! Gives this process the sole use of a served resource, so that a rollback or restore can overwrite it through NBD.
//!
//! The daemon keeps the reservation for as long as a control connection stays open, so it also ends if this process
//! dies. When it is taken, the first sector of each volume is read: a marker there shows that an interrupted
//! replacement has left the content half written.

use std::path::Path;

use twinblk_api::{Code, ContentOrigin, ErrorReport, SnapshotReport, SnapshotStep, Verb};
use twinblk_host::rpc;
use twinblk_host::snapshot::marker::{SECTOR_LEN, has_marker};
use twinblk_host::wait::{Timeout, Wait};

use super::{ask, show};
use crate::client::nbd::Nbd;
use crate::client::{self, Conversation};
use crate::context::Context;

/// While this value lives, the resource's guest stays off, and no other process can use it.
pub(crate) struct Reservation {
    context: Context,
    resource: String,
    report: SnapshotReport,
    is_half_written: bool,
    connection: Option<Conversation>,
}

impl Reservation {
    /// Refuses unless this host is Primary, and nothing uses the resource. A rollback or restore stops its service.
    pub(crate) fn take(context: &Context, resource: &str) -> Result<Self, ErrorReport> {
        let request = rpc::stream(Verb::Snapshot {
            resource: resource.to_owned(),
            step: SnapshotStep::Reserve,
        });
        let connection = client::hold(context, None, super::with_timeout(context, request))?;
        let mut reservation = Self {
            context: context.clone(),
            resource: resource.to_owned(),
            report: show(context, resource)?,
            is_half_written: false,
            connection: Some(connection),
        };
        reservation.is_half_written = reservation.has_marker()?;
        Ok(reservation)
    }

    fn has_marker(&self) -> Result<bool, ErrorReport> {
        for (volume, _) in self.volumes() {
            let mut sector = [0; SECTOR_LEN];
            let read = self.open(*volume)?.try_read_at(0, &mut sector);
            let read = read.map_err(|error| self.failed(error))?;
            // An unreadable sector is no error, since a restore must be able to overwrite it. The resource then counts
            // as half written if an unfinished task has it locked.
            if read.map_or(self.origin().is_some(), |()| has_marker(&sector)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Number and bytes of each volume.
    pub(crate) fn volumes(&self) -> &[(u16, u64)] {
        &self.report.sizes
    }

    pub(crate) fn open(&self, volume: u16) -> Result<Nbd, ErrorReport> {
        let export = format!("{}/{volume}", self.resource);
        let socket = Path::new(&self.report.nbd_socket);
        Nbd::connect(socket, &export, Timeout::Storage.get()).map_err(|error| self.failed(error))
    }

    /// Opens a volume once all earlier writes are durable on both replicas. The sync comes second, since it also proves
    /// that the daemon behind this connection still knows the reservation.
    pub(super) fn open_for_writing(&self, volume: u16) -> Result<Nbd, ErrorReport> {
        let nbd = self.open(volume)?;
        self.perform(SnapshotStep::Sync).map(|()| nbd)
    }

    /// Whether a replacement was interrupted.
    pub(crate) fn is_half_written(&self) -> bool {
        self.is_half_written
    }

    /// The snapshot or backup that an unfinished rollback or restore was writing; `None` if there is no such task.
    pub(super) fn origin(&self) -> Option<&ContentOrigin> {
        self.report.replacement.as_ref().map(|lock| &lock.origin)
    }

    /// Has the local daemon perform one step of the replacement.
    pub(super) fn perform(&self, step: SnapshotStep) -> Result<(), ErrorReport> {
        self.request(step).map(drop)
    }

    /// Like [`Self::perform`], but returns the daemon's reply.
    pub(super) fn request(&self, step: SnapshotStep) -> Result<rpc::Done, ErrorReport> {
        let request = rpc::snapshot_step(&self.resource, step);
        ask(&self.context, None, &self.resource, request)
    }

    pub(super) fn failed(&self, why: impl ToString) -> ErrorReport {
        let what = format!("the content of {} cannot be read or written", self.resource);
        Code::SnapshotFailed.error(what, why.to_string())
    }
}

impl Drop for Reservation {
    /// Waits for the end of the reservation, since the next command may start the guest.
    fn drop(&mut self) {
        self.connection = None;
        // `writer` is the id of the process that the daemon has reserved the resource for.
        let is_own =
            |report: SnapshotReport| report.writer.is_some() && report.writer == self.report.writer;
        Wait::new(Timeout::Thread).until(|| !show(&self.context, &self.resource).is_ok_and(is_own));
    }
}
