//! Knows whether a resource was written since the memory of its guest was saved.
//!
//! For example, libvirt-guests saves a guest, and the host reboots. The guest may continue from that memory only if
//! its disks are as it left them. Every later change reaches this host's replica before the guest can run here again,
//! as a write of a client, of the peer or of a resync. So it is enough to watch the writes to that replica.
//!
//! Invariant: the record of a save is durably removed before the first later write begins.
//!
//! A *run* is one QEMU process of the guest. A save is recorded once the hypervisor reports that a save ended the run,
//! and that process has disconnected with no write since. The data path thread (*shard*) reports writes and
//! disconnects; the guest's driver reports runs, and asks before it restores memory.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use replicator::types::DataGeneration;
use serde::{Deserialize, Serialize};

use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};

/// Most processes that are remembered as disconnected. A guest needs its entry only until the hypervisor reports why it
/// exited.
const DISCONNECTED_MAX: usize = 64;

/// How the record of a save is stored. A damaged file can be replaced, since saved memory is refused without it.
const KIND: Kind<Save> = Kind::new(Format::JSON, OnDamage::Replace, OnFull::Fail);

/// The record of a save whose memory image still matches the volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Save {
    run_id: String,
    /// In hexadecimal. It changes with writes that bypass twinblk.
    data_generation: String,
}

/// The newest process of the guest, until it is known how that has ended.
#[derive(Debug)]
struct Run {
    id: String,
    pid: i32,
    /// The data generation at the time of the save; set once the hypervisor has reported that a save ended this run.
    saved_in: Option<DataGeneration>,
}

#[derive(Debug, Default)]
struct State {
    /// The processes that have closed a connection since the last write.
    disconnected: VecDeque<i32>,
    run: Option<Run>,
    save: Option<Save>,
    /// What the file may contain.
    stored: Option<Save>,
}

/// What is known about the memory that was saved from one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveState {
    /// Nothing was written since.
    Current,
    /// Nothing was written since that run has ended, but the hypervisor has not said yet that a save ended it.
    Unconfirmed,
    /// Something was written since, or may have been.
    Stale,
}

/// The watch over one resource, which its shard shares with the driver of its guest.
#[derive(Debug, Default)]
pub struct SaveWatch {
    file: Option<StateFile<Save>>,
    /// Set while a write would change `state`. All other writes skip the lock.
    is_armed: AtomicBool,
    state: Guarded<State>,
}

impl SaveWatch {
    pub fn open(state_dir: &Path, resource: &str) -> Self {
        let file = KIND.at(state_dir, &format!("saved-memory/{resource}.json"));
        let (save, stored) = match file.read() {
            Ok(save) => (save.clone(), save),
            // The file may be readable after the next restart, so a write has to remove it.
            Err(_) => (None, Some(Save::unknown())),
        };
        Self {
            file: Some(file),
            is_armed: AtomicBool::new(stored.is_some()),
            state: Guarded::new(State {
                save,
                stored,
                ..State::default()
            }),
        }
    }

    /// To be called before each write to the replica. Only the first write after a save waits for the state directory.
    /// Returns `false` if the write must not take place, since the record would outlast it.
    pub(crate) fn admit_write(&self) -> bool {
        if !self.is_armed.load(Ordering::Acquire) {
            return true;
        }
        let mut state = self.state.lock();
        state.disconnected.clear();
        state.save = None;
        self.store(&mut state, None);
        let is_removed = state.stored.is_none();
        self.is_armed.store(!is_removed, Ordering::Release);
        is_removed
    }

    /// Whether a save may be on record, which the next write would invalidate.
    pub(crate) fn may_have_save(&self) -> bool {
        let state = self.state.lock();
        state.save.is_some() || state.stored.is_some()
    }

    /// Notes that a client has gone. A guest that is saved has written everything before that.
    pub(crate) fn note_disconnect(&self, pid: i32) {
        let mut state = self.state.lock();
        state.disconnected.retain(|known| *known != pid);
        if state.disconnected.len() == DISCONNECTED_MAX {
            state.disconnected.pop_front();
        }
        state.disconnected.push_back(pid);
        self.is_armed.store(true, Ordering::Release);
    }

    /// Notes the guest's process. The file is removed now, so that the guest's first write need not wait for that.
    pub fn note_running(&self, run_id: &str, pid: i32) {
        let mut state = self.state.lock();
        state.run = Some(Run {
            id: run_id.to_owned(),
            pid,
            saved_in: None,
        });
        self.store(&mut state, None);
    }

    /// Notes that the guest is off; `saved_in` is the generation of the data if a save has ended it. Repeat this
    /// with each probe: the shard may notice the disconnect later, and the file may have failed.
    pub fn note_off(&self, saved_in: Option<DataGeneration>) {
        let mut state = self.state.lock();
        let state = &mut *state;
        if let Some(run) = &mut state.run {
            run.saved_in = run.saved_in.or(saved_in);
            match run.saved_in {
                Some(generation) if state.disconnected.contains(&run.pid) => {
                    state.save = Some(Save::new(run.id.clone(), generation));
                    state.run = None;
                }
                // Saved, but the shard has not seen the disconnect yet: the next call checks again.
                Some(_) => {}
                None => state.run = None,
            }
        }
        let save = state.save.clone();
        self.store(state, save);
    }

    /// Whether nothing was written since the last save.
    pub fn has_current_save(&self) -> bool {
        self.state.lock().save.is_some()
    }

    /// The state of the memory that was saved from the run `run_id`, for data of this `generation`.
    pub fn state_of(&self, run_id: &str, generation: DataGeneration) -> SaveState {
        let state = self.state.lock();
        let has_just_ended = |run: &Run| run.id == run_id && state.disconnected.contains(&run.pid);
        if state.save == Some(Save::new(run_id.to_owned(), generation)) {
            SaveState::Current
        } else if state.run.as_ref().is_some_and(has_just_ended) {
            SaveState::Unconfirmed
        } else {
            SaveState::Stale
        }
    }

    /// Writes `save` to the file, or removes the file for `None`, unless it has that content already.
    fn store(&self, state: &mut State, save: Option<Save>) {
        let Some(file) = self.file.as_ref().filter(|_| state.stored != save) else {
            return;
        };
        match file.set(save.as_ref()) {
            Ok(()) => state.stored = save,
            Err(error) => {
                tracing::error!(%error, "{} cannot be updated", file.path().display());
                // A read-only filesystem also refuses to remove a file that does not exist.
                let is_absent = matches!(file.path().try_exists(), Ok(false));
                state.stored = (!is_absent).then(Save::unknown);
            }
        }
    }
}

impl Save {
    /// Stands for the content of a file that has failed, and differs from every record.
    fn unknown() -> Self {
        Self::new(String::new(), DataGeneration(0))
    }

    fn new(run_id: String, generation: DataGeneration) -> Self {
        Self {
            run_id,
            data_generation: format!("{:032x}", generation.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SaveState::{Current, Stale, Unconfirmed};
    use super::*;
    use test_common::TestDir;

    const DATA: DataGeneration = DataGeneration(7);
    const GUEST: i32 = 100;
    const TOOL: i32 = 200;

    /// The guest has written, and its process has gone.
    fn after_run(dir: &TestDir, run_id: &str) -> SaveWatch {
        let watch = SaveWatch::open(dir, "vm-web");
        watch.note_running(run_id, GUEST);
        assert!(watch.admit_write());
        watch.note_disconnect(GUEST);
        watch
    }

    #[test]
    fn a_save_outlasts_readers_and_restarts_but_no_write() {
        let dir = TestDir::new("save-watch");
        let reopened = || SaveWatch::open(&dir, "vm-web");
        let watch = after_run(&dir, "monday");
        assert_eq!(watch.state_of("monday", DATA), Unconfirmed);
        watch.note_off(Some(DATA));
        watch.note_disconnect(TOOL);
        assert_eq!(watch.state_of("monday", DATA), Current);
        assert_eq!(reopened().state_of("monday", DATA), Current);
        assert_eq!(reopened().state_of("monday", DataGeneration(8)), Stale);

        assert!(reopened().admit_write());
        assert_eq!(reopened().state_of("monday", DATA), Stale);
    }

    #[test]
    fn a_write_before_the_hypervisor_has_answered_counts() {
        let dir = TestDir::new("save-watch-early-write");
        let watch = after_run(&dir, "monday");
        assert!(watch.admit_write());
        watch.note_disconnect(TOOL);
        watch.note_off(Some(DATA));
        assert_eq!(watch.state_of("monday", DATA), Stale);
    }

    #[test]
    fn no_write_is_admitted_while_the_record_cannot_be_removed() {
        let dir = TestDir::new("save-watch-stuck");
        let watch = after_run(&dir, "monday");
        watch.note_off(Some(DATA));
        let file = dir.join("saved-memory/vm-web.json");
        std::fs::remove_file(&file).unwrap();
        std::fs::create_dir(&file).unwrap();
        assert!(!watch.admit_write() && !watch.admit_write());
        std::fs::remove_dir(&file).unwrap();
        assert!(watch.admit_write());
    }

    #[test]
    fn only_the_last_save_is_current() {
        let dir = TestDir::new("save-watch-older");
        after_run(&dir, "monday").note_off(Some(DATA));
        let watch = after_run(&dir, "tuesday");
        watch.note_off(Some(DATA));
        let states = ["monday", "tuesday"].map(|run_id| watch.state_of(run_id, DATA));
        assert_eq!(states, [Stale, Current]);
    }

    /// libvirt's snapshots save the memory of a guest that goes on.
    #[test]
    fn memory_from_a_run_that_ended_otherwise_is_stale() {
        let dir = TestDir::new("save-watch-shutdown");
        let watch = after_run(&dir, "monday");
        watch.note_off(None);
        assert_eq!(watch.state_of("monday", DATA), Stale);
    }
}
