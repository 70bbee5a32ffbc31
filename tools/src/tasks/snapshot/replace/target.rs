//! The resource whose content a rollback, restore or clone replaces: reads its state, gets the operator's consent, and
//! reserves it.
//!
//! The reservation gives this process the sole use of the resource, and keeps its guest off. "Incomplete" volumes are
//! those that an interrupted replacement may have left half written.

use std::cell::OnceCell;

use twinblk_api::{Code, ErrorReport, ResourceStatus, SnapshotInfo, VolumeStatus};

use super::Facts;
use crate::context::Context;
use crate::tasks::disk_guard::check_replicas;
use crate::tasks::snapshot::compare::NodeVolume;
use crate::tasks::snapshot::{Listing, ReplicaPair, Reservation, Source, generations, list_on};
use crate::tasks::task::Task;

/// The resource, as it was before the first change.
pub(crate) struct Target<'a> {
    pub(crate) context: &'a Context,
    pub(crate) task: &'a Task,
    pub(crate) name: &'a str,
    pub(crate) nodes: ReplicaPair,
    /// Its snapshots; `None` if listing them has failed, which must not prevent a restore.
    pub(crate) listing: Option<Listing>,
    reservation: OnceCell<Reservation>,
}

impl<'a> Target<'a> {
    pub(crate) fn survey(
        context: &'a Context,
        task: &'a Task,
        name: &'a str,
    ) -> Result<Self, ErrorReport> {
        let nodes = ReplicaPair::of(context, name)?;
        let listing = list_on(context, name, &nodes.names).ok();
        Ok(Self {
            context,
            task,
            name,
            nodes,
            listing,
            reservation: OnceCell::new(),
        })
    }

    pub(crate) fn status(&self) -> &ResourceStatus {
        &self.nodes.status
    }

    /// The copies of its snapshots, each with its node; none if they could not be listed.
    pub(super) fn copies(&self) -> impl Iterator<Item = &(String, SnapshotInfo)> {
        self.listing.iter().flat_map(|listing| &listing.copies)
    }

    pub(super) fn has_service(&self) -> bool {
        self.status()
            .guest
            .as_ref()
            .is_some_and(|guest| guest.service)
    }

    /// Collects the planner's input for copying each volume of `source` into the volume with the same number. Refuses
    /// if writes are suspended, another program uses a replica's disk directly, or this host does not serve the
    /// resource.
    pub(crate) fn facts(&self, source: &dyn Source) -> Result<Facts, ErrorReport> {
        let (name, status) = (self.name, self.status());
        let what = format!("the content of {name} is not replaced");
        if status.suspended.as_deref() == Some("user") {
            return Err(Code::IoSuspended
                .error(what, "its writes are suspended (suspend-io)")
                .next(format!("twinadm resume-io {name}, then try again")));
        }
        // A half-written resource is unusable until it is overwritten, so nothing may block that.
        if self.task.incomplete().is_empty() {
            check_replicas(self.context, name, &self.nodes.names)?;
        }
        let size_of =
            |own: &VolumeStatus| Some((own.volume, own.size_bytes.filter(|size| *size > 0)?));
        let mut facts = Facts {
            saved: source.volumes(),
            present: status.volumes.iter().filter_map(size_of).collect(),
            generations: generations(self.context, name)?,
            incomplete: self.task.incomplete(),
            ..Facts::default()
        };
        if facts.present.is_empty() {
            return Err(Code::NoPrimary
                .error(what, "this host does not serve it")
                .next(format!(
                    "run the command on the Primary; if there is none: twinadm primary {name}"
                )));
        }
        // An interrupted task's record that has no process id was rebuilt by the daemon, or imported from version
        // 0.2.0. It lists all volumes as incomplete, even those added after the source was saved. The source cannot
        // overwrite those, so they are dropped from the list; otherwise the plan would be refused.
        if self
            .task
            .previous()
            .is_some_and(|record| record.pid.is_none())
        {
            facts.incomplete.retain(|volume| {
                facts.saved.iter().any(|saved| {
                    saved.volume == *volume && facts.generations.of(*volume) <= saved.generation
                })
            });
        }
        Ok(facts)
    }

    /// The reservation. The first call takes it, which stops the resource's service, if it has one.
    pub(crate) fn reservation(&self) -> Result<&Reservation, ErrorReport> {
        if let Some(reservation) = self.reservation.get() {
            return Ok(reservation);
        }
        let reservation = Reservation::take(self.context, self.name)?;
        Ok(self.reservation.get_or_init(|| reservation))
    }

    /// A volume on this host, and on the other one if that is connected.
    pub(super) fn replicas(&self, volume: u16) -> Vec<NodeVolume<'_>> {
        let peers = self.status().peers.iter();
        let connected = peers.filter(|peer| peer.is_connected());
        let nodes = self.nodes.names.iter().take(1 + connected.count());
        Vec::from_iter(nodes.map(|node| NodeVolume::new(self.context, node, self.name, volume)))
    }

    /// Refuses unless the resource is free, and the user names it: as `typed`, or at the terminal.
    pub(crate) fn confirm(&self, typed: Option<&str>, loss: &str) -> Result<(), ErrorReport> {
        // Take the reservation now, so that a resource in use is refused before the question. That would stop a running
        // service (a program on the host that twinblk manages), so then it waits until the source is verified.
        if !self.has_service() || !self.status().is_primary() {
            self.reservation()?;
        }
        let name = self.name;
        let question =
            format!("{loss}\nto accept this, type {name}; anything else changes nothing: ");
        let answer = typed
            .map(str::to_owned)
            .or_else(|| self.context.prompt(&question));
        if answer.is_some_and(|answer| answer.trim() == name) {
            return Ok(());
        }
        let what = format!("{name} is not changed until you confirm it");
        Err(Code::NeedsYes
            .error(what, loss)
            .next(format!("run the command again with --yes-lose={name}")))
    }
}
