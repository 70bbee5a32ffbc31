//! Decides whether a libvirt guest may continue from saved memory: only if its volumes were not written since.
//!
//! For example, a guest is saved here, and then runs on the other host. Its page cache in the saved memory would
//! corrupt the newer filesystem. Each process of the guest gets a [`run_id`], which a save contains, and the
//! [`SaveWatch`] knows after which run nothing was written. Saved memory is never deleted here.
//!
//! A *run* is the life of one QEMU process. The *data generation* is an id of the volume's history, which changes with
//! a forced promotion or with writes that bypass twinblk. The *driver* is the thread that probes this guest.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{DataGeneration, DiskState, Instant, ResourceId};

use crate::state::board::Board;
use twinblk_datapath::save_watch::{SaveState, SaveWatch};
use twinblk_host::libvirt::{Domain, Xml};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::guests::condition::DomainStatus;
use twinblk_policy::guests::definition::run_id;
use twinblk_policy::guests::{DomainState, Fault, PauseReason, ProcessId};

/// Pause after libvirt has failed to record a run's identifier.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A guest that is still paused this long after its process was found is not merely being started.
const START_TIME: Duration = Duration::from_secs(3);

/// The saved memory of one guest, as its driver follows it.
pub(crate) struct SavedMemory {
    domain: Domain,
    resource: ResourceId,
    board: Board,
    watch: Arc<SaveWatch>,
    run: Option<Run>,
    managed: ManagedSave,
}

/// The guest's present process, with the id that is stored in its live libvirt metadata, and so in any save of it.
struct Run {
    process: ProcessId,
    id: String,
    /// When libvirt is next asked to record `id`; `None` once it has.
    record_at: Option<Instant>,
}

/// The saved memory that libvirt restores at the guest's next start.
#[derive(Debug, PartialEq, Eq)]
enum ManagedSave {
    Unknown,
    Absent,
    Present { run_id: Option<String> },
}

impl SavedMemory {
    pub(crate) fn new(
        domain: Domain,
        resource: ResourceId,
        board: Board,
        watch: Arc<SaveWatch>,
    ) -> Self {
        Self {
            domain,
            resource,
            board,
            watch,
            run: None,
            managed: ManagedSave::Unknown,
        }
    }

    /// Whether libvirt had a managed save when it was last asked.
    pub(crate) fn exists(&self) -> bool {
        matches!(self.managed, ManagedSave::Present { .. })
    }

    /// Updates the state from a probe that libvirt has answered: tags a new run, or tells the watch how the last one
    /// ended.
    pub(crate) fn follow(&mut self, process: Option<ProcessId>, status: DomainStatus) {
        match (process, status.state) {
            (Some(process), state) => self.follow_process(process, state),
            (None, DomainState::Off(_)) => {
                let generation = generation(&self.board, self.resource);
                self.watch.note_off(generation.filter(|_| status.was_saved));
                if self.run.take().is_some() && status.was_saved {
                    self.managed = ManagedSave::Unknown;
                }
                // After a failure the next probe asks again, and so does a start.
                if self.managed != ManagedSave::Absent {
                    self.read_managed_save().ok();
                }
            }
            (None, _) => {}
        }
    }

    /// Gives a new process its run id, and stores that in the domain's live metadata once the guest has started.
    fn follow_process(&mut self, process: ProcessId, state: DomainState) {
        if self.exists() {
            self.managed = ManagedSave::Unknown;
        }
        self.run.take_if(|run| run.process != process);
        let run = self.run.get_or_insert_with(|| {
            let id = format!("{}-{}", clock::unix_millis(), process.pid);
            self.watch.note_running(&id, process.pid);
            Run {
                process,
                id,
                record_at: Some(clock::now()),
            }
        });
        let due_at = match state {
            DomainState::Running => run.record_at,
            // The guest may be paused only because it is being started. Wait, so that this call does not delay a
            // failover.
            DomainState::Paused(PauseReason::Other) => run.record_at.map(|at| at.plus(START_TIME)),
            _ => None,
        };
        if due_at.is_some_and(|at| at <= clock::now()) {
            let element = run_id::element(&run.id);
            let stored = self.domain.set_live_metadata(run_id::NAMESPACE, &element);
            run.record_at = stored.err().map(|error| {
                tracing::warn!(%error, "if {} is saved now, it cannot be restored", self.domain.name());
                clock::now().plus(RETRY_INTERVAL)
            });
        }
    }

    fn read_managed_save(&mut self) -> Result<(), Fault> {
        self.managed = match self.domain.has_managed_save()? {
            true => ManagedSave::Present {
                run_id: run_id::find(&self.domain.xml(Xml::Saved)?),
            },
            false => ManagedSave::Absent,
        };
        Ok(())
    }

    /// The fault with which a start would fail, by libvirt's last answer.
    pub(crate) fn obstacle(&self) -> Option<Fault> {
        let ManagedSave::Present { run_id } = &self.managed else {
            return None;
        };
        let generation = generation(&self.board, self.resource)?;
        // A save without a run id cannot be checked, and counts as stale.
        let state = run_id
            .as_ref()
            .map(|id| self.watch.state_of(id, generation));
        matches!(state, None | Some(SaveState::Stale)).then(|| Fault::StaleMemory {
            domain: self.domain.name().to_owned(),
        })
    }

    /// Refuses a start that would restore stale memory. libvirt's hook does the same, but may be missing.
    pub(crate) fn check_start(&mut self) -> Result<(), Fault> {
        self.read_managed_save()?;
        match &self.managed {
            ManagedSave::Present { run_id }
                if !is_restorable(&self.board, &self.watch, self.resource, run_id.as_deref()) =>
            {
                let why =
                    "its saved memory cannot be restored until the replica here is up to date";
                Err(self
                    .obstacle()
                    .unwrap_or_else(|| Fault::Said(why.to_owned())))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the volumes are as they were when the run `run_id` was saved.
pub(crate) fn is_restorable(
    board: &Board,
    watch: &SaveWatch,
    resource: ResourceId,
    run_id: Option<&str>,
) -> bool {
    let Some((run_id, generation)) = run_id.zip(generation(board, resource)) else {
        return false;
    };
    let state = || watch.state_of(run_id, generation);
    // `Unconfirmed`: libvirt has not reported yet that a save ended the run, as when a restore follows at once. If it
    // stays so, libvirt has the domain locked for a start from its managed save, so there was a save.
    Wait::new(Timeout::Brief).until(|| state() != SaveState::Unconfirmed);
    // A replica that is not up to date may lack writes that make the save stale.
    let disk = board.read(|board| Some(board.engine(resource)?.disk));
    disk == Some(DiskState::UpToDate) && state() != SaveState::Stale
}

fn generation(board: &Board, resource: ResourceId) -> Option<DataGeneration> {
    board.read(|board| Some(board.view(resource)?.data_generation))
}
