//! The thread that writes the voter store: the file with this node's votes and views (who is Primary) for each
//! resource. A vote may be sent only once it is durable. The write has a thread of its own, so that neither the beacon
//! thread, which runs the voting state machine (the controller), nor the data path ever waits for this disk.
//!
//! All records that wait when a write begins are written together: one fsync for a hundred resources. While nothing is
//! written, the store is tested now and then, so that a full or failed disk shows before a vote is needed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, OpId, ReplicaMark, ResourceId};

use twinblk_host::voter_store::VoterStore;
use twinblk_os::mailbox::Mailbox;
use twinblk_os::polling::await_input;
use twinblk_os::threads::spawn_named;
use twinblk_quorum::controller::VoterRecord;

/// How many requests may wait. The controller has one outstanding per resource: if there are more, the root disk
/// hangs, and then a voter must refuse.
pub(crate) const STORE_REQUESTS_MAX: usize = 16 * 1024;

/// How often the store is tested while nothing has to be recorded. Records are written when views
/// change, which may be weeks apart: a card that went read-only meanwhile would otherwise be noticed only when its
/// vote is needed.
const TEST_INTERVAL: Duration = Duration::from_secs(3600);

/// How often the store is tested while its disk is full. The first test comes as soon after the start,
/// since `doctor` needs to know how long it takes.
const TEST_INTERVAL_SHORT: Duration = Duration::from_secs(60);

/// How often a store that has failed is tested while nothing has to be recorded.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Stack of the thread.
pub(crate) const STACK_LEN: usize = 128 * 1024;

/// A request to the store's thread.
#[derive(Clone, Debug)]
pub(crate) enum StoreRequest {
    /// The controller's record of a resource.
    Persist {
        /// Echoed by the answer.
        op: OpId,
        /// The resource that the record is about.
        resource: ResourceId,
        /// The record.
        record: Box<VoterRecord>,
    },
    /// A fact about this node's replica, such as a disk failure, that the replication engine reports during an orderly
    /// stop. The controller normally adds such a *mark* to the resource's record, but it has ended before the disks are
    /// released.
    LastMark {
        /// The resource that the mark is about.
        resource: ResourceId,
        /// The mark to add to the record.
        mark: ReplicaMark,
    },
    /// Write all known records again, as the next start will, and report the result.
    Rehearse(SyncSender<io::Result<()>>),
    /// End the thread after the earlier requests.
    Stop,
}

/// Answer to [`StoreRequest::Persist`].
#[derive(Clone, Debug)]
pub(crate) struct Persisted {
    /// The operation id of the request.
    pub(crate) op: OpId,
    /// The resource that the record is about.
    pub(crate) resource: ResourceId,
    /// The record.
    pub(crate) record: Box<VoterRecord>,
    /// Whether it is durable.
    pub(crate) ok: bool,
}

/// Receives the answers. Never blocks.
pub(crate) trait StoreSink: Send + 'static {
    /// The answers to all records of one write, at least one. They come together so that their votes leave together.
    fn persisted(&self, answers: &[Persisted]);

    /// The store takes no records any more. Called once for each failure, before the answers that follow from it.
    fn failed(&self, error: &io::Error);

    /// The store has failed before, and takes records again.
    fn recovered(&self) {}

    /// Called when it changes whether there is room for resources that the store does not know yet. `why`: the
    /// reason if there is none, `None` if there is room again.
    fn full(&self, why: Option<&io::Error>);

    /// The store was tested: a vote on every resource would take this long.
    fn tried(&self, took: Duration);

    /// Called with `true` before each turn's disk I/O, and with `false` after it, so that a hanging disk can be
    /// detected.
    fn writes(&self, begins: bool);
}

/// Starts the thread; it ends with [`StoreRequest::Stop`].
///
/// # Errors
/// If there is no thread to be had.
pub(crate) fn start(
    store: VoterStore,
    requests: Arc<Mailbox<StoreRequest>>,
    sink: impl StoreSink,
) -> io::Result<JoinHandle<()>> {
    spawn_named("store", STACK_LEN, move || {
        let mut store = Watched::new(store);
        loop {
            await_input([requests.as_fd()], Some(store.next_test_at()));
            if !store.turn(&requests, &sink) {
                return;
            }
        }
    })
}

/// The store and its last known health, so that only changes are reported to the [`StoreSink`].
pub(crate) struct Watched {
    store: VoterStore,
    /// Whether the store works. After a failure, a test must succeed first.
    ok: bool,
    /// Whether there was room for the newest resource.
    has_room: bool,
    /// Whether the last test found the disk full.
    is_disk_full: bool,
    /// Whether the store was tested since the start.
    was_tested: bool,
    /// When the last turn ended.
    quiet_since: Instant,
}

impl Watched {
    pub(crate) fn new(store: VoterStore) -> Self {
        Self {
            store,
            ok: true,
            has_room: true,
            is_disk_full: false,
            was_tested: false,
            quiet_since: clock::now(),
        }
    }

    /// When the store is tested if no request comes before.
    pub(crate) fn next_test_at(&self) -> Instant {
        if !self.ok {
            return self.quiet_since.plus(RETRY_INTERVAL);
        }
        self.quiet_since
            .plus(match self.is_disk_full || !self.was_tested {
                true => TEST_INTERVAL_SHORT,
                false => TEST_INTERVAL,
            })
    }

    /// Carries out the requests that wait, or else tests the store if that is due. `false` after
    /// [`StoreRequest::Stop`].
    pub(crate) fn turn(&mut self, requests: &Mailbox<StoreRequest>, sink: &impl StoreSink) -> bool {
        sink.writes(true);
        let requests = requests.drain();
        if !self.ok || requests.is_empty() && clock::now() >= self.next_test_at() {
            self.test_write(sink);
        }
        let goes_on = carry_out(self, sink, requests);
        sink.writes(false);
        self.quiet_since = clock::now();
        goes_on
    }

    /// Tests the store, and reports how long that took.
    fn test_write(&mut self, sink: &impl StoreSink) {
        let begun = clock::now();
        let tried = self.store.test_write();
        self.was_tested = true;
        if tried.is_ok() {
            // The first test after a failure is no measure of the disk's usual speed, so another one follows soon.
            match core::mem::replace(&mut self.ok, true) {
                true => sink.tried(clock::now().since(begun)),
                false => {
                    self.was_tested = false;
                    sink.recovered();
                }
            }
        }
        self.note_test_result(tried, sink);
    }

    fn note_failure(&mut self, error: &io::Error, sink: &impl StoreSink) {
        if core::mem::replace(&mut self.ok, false) {
            sink.failed(error);
        }
    }

    /// Reports the result of a test. A full disk can fail it on copy-on-write filesystems, but does not mark the store
    /// as failed, since no vote was lost.
    fn note_test_result(&mut self, tried: io::Result<()>, sink: &impl StoreSink) {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        let was_disk_full = self.is_disk_full;
        match tried {
            Ok(()) if was_disk_full => {
                self.is_disk_full = false;
                self.has_room = true;
                sink.full(None);
            }
            Ok(()) => {}
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
                self.is_disk_full = true;
                if !was_disk_full {
                    sink.full(Some(&error));
                }
            }
            Err(error) => self.note_failure(&error, sink),
        }
    }

    fn write(&mut self, records: BTreeMap<ResourceId, VoterRecord>) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if !self.ok {
            return Err(io::Error::other("it failed before"));
        }
        self.store.write(records)
    }

    /// Reserves space for resources that the store does not know yet. If that fails, their records are dropped, and so
    /// answered as not durable.
    fn make_room(
        &mut self,
        records: &mut BTreeMap<ResourceId, VoterRecord>,
        sink: &impl StoreSink,
    ) {
        let is_known = |resource: &ResourceId| self.store.record(*resource).is_some();
        if records.keys().all(is_known) {
            // Known resources have their space already, which says nothing about room for new ones.
            return;
        }
        let room = self.store.make_room(records.keys().copied());
        if room.is_err() {
            records.retain(|resource, _| self.store.record(*resource).is_some());
        }
        if core::mem::replace(&mut self.has_room, room.is_ok()) != room.is_ok() {
            sink.full(room.err().as_ref());
        }
    }
}

/// Writes all records with one sync, and answers. `false` if [`StoreRequest::Stop`] was among the requests.
fn carry_out(
    watched: &mut Watched,
    sink: &impl StoreSink,
    requests: VecDeque<StoreRequest>,
) -> bool {
    // A resource's last record replaces its earlier ones: they are answered by the same write.
    let mut records = BTreeMap::new();
    for request in &requests {
        match request {
            StoreRequest::Persist {
                resource, record, ..
            } => {
                records.insert(*resource, **record);
            }
            StoreRequest::LastMark { resource, mark } => {
                let known = records.get(resource);
                let known = known.or(watched.store.record(*resource)).copied();
                if let Some(mut record) = known {
                    record.note(*mark);
                    records.insert(*resource, record);
                }
            }
            StoreRequest::Rehearse(_) | StoreRequest::Stop => {}
        }
    }
    if watched.ok {
        watched.make_room(&mut records, sink);
    }
    let recorded: BTreeSet<_> = records.keys().copied().collect();
    let written = watched.write(records);
    if let Err(error) = &written {
        watched.note_failure(error, sink);
    }
    let (mut keep_running, mut answers, mut rehearsals) = (true, Vec::new(), Vec::new());
    for request in requests {
        match request {
            StoreRequest::Stop => keep_running = false,
            StoreRequest::LastMark { .. } => {}
            StoreRequest::Rehearse(answer) => rehearsals.push(answer),
            StoreRequest::Persist {
                op,
                resource,
                record,
            } => answers.push(Persisted {
                op,
                resource,
                record,
                ok: written.is_ok() && recorded.contains(&resource),
            }),
        }
    }
    if !answers.is_empty() {
        sink.persisted(&answers);
    }
    for answer in rehearsals {
        // The asker may have given up.
        answer.try_send(watched.store.rewrite()).ok();
    }
    keep_running
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;
    use std::os::fd::{AsRawFd, OwnedFd};
    use std::sync::Mutex;

    use replicator::types::{ViewNumber, VoterId};
    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

    use super::*;
    use test_common::TestDir;
    use twinblk_host::voter_store::StoreIdentity;

    /// The answers: operation, seal in its record, and whether it is durable.
    type Answers = Arc<Mutex<Vec<(OpId, ViewNumber, bool)>>>;

    /// Ids under which calls of `failed`, `full` and `tried` are noted between the answers.
    const FAILED: OpId = OpId(u64::MAX);
    const FULL: OpId = OpId(u64::MAX - 1);
    const TRIED: OpId = OpId(u64::MAX - 2);

    struct Sink(Answers);

    impl StoreSink for Sink {
        fn persisted(&self, answers: &[Persisted]) {
            let noted = answers.iter().map(|it| (it.op, it.record.seal, it.ok));
            self.0.lock().unwrap().extend(noted);
        }

        fn failed(&self, _error: &io::Error) {
            let failed = (FAILED, ViewNumber::NONE, false);
            self.0.lock().unwrap().push(failed);
        }

        fn full(&self, why: Option<&io::Error>) {
            let full = (FULL, ViewNumber::NONE, why.is_none());
            self.0.lock().unwrap().push(full);
        }

        fn tried(&self, _took: Duration) {
            let tried = (TRIED, ViewNumber::NONE, true);
            self.0.lock().unwrap().push(tried);
        }

        fn recovered(&self) {
            self.0
                .lock()
                .unwrap()
                .push((FAILED, ViewNumber::NONE, true));
        }

        fn writes(&self, _begins: bool) {}
    }

    fn sealed(op: u64, seal: u64) -> StoreRequest {
        StoreRequest::Persist {
            op: OpId(op),
            resource: ResourceId(1),
            record: Box::new(VoterRecord {
                seal: ViewNumber(seal),
                ..VoterRecord::default()
            }),
        }
    }

    /// A store in memory that can be sealed: from then on it takes no writes, or none beyond its end, like a full
    /// disk.
    struct Sealable {
        dir: TestDir,
        file: OwnedFd,
    }

    impl Sealable {
        fn new(name: &str) -> (Self, Watched) {
            let dir = TestDir::new(name);
            drop(VoterStore::open(&dir, &identity()).unwrap());
            let path = dir.join("voter-store");
            let file = memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING).unwrap();
            let mut writer = File::from(file.try_clone().unwrap());
            writer.write_all(&fs::read(&path).unwrap()).unwrap();
            fs::remove_file(&path).unwrap();
            let link = format!("/proc/self/fd/{}", file.as_raw_fd());
            std::os::unix::fs::symlink(link, &path).unwrap();
            fs::remove_file(path.with_extension("origin")).ok();
            let store = VoterStore::open(&dir, &identity()).unwrap();
            (Self { dir, file }, Watched::new(store))
        }

        fn seal(&self, against: SealFlags) {
            fcntl_add_seals(&self.file, against).unwrap();
        }
    }

    fn identity() -> StoreIdentity {
        StoreIdentity {
            cluster: "lab".to_owned(),
            node: "kvm-a".to_owned(),
            fresh_voter: VoterId(1),
        }
    }

    fn of_resource(resource: u64, op: u64, seal: u64) -> StoreRequest {
        match sealed(op, seal) {
            StoreRequest::Persist { op, record, .. } => StoreRequest::Persist {
                op,
                resource: ResourceId(resource),
                record,
            },
            other => other,
        }
    }

    /// Story: the root disk is full, which nobody noticed, and a resource is created. This voter has no vote on it,
    /// but still votes on those that it knows, even where their records are written at the same time.
    #[test]
    fn a_full_disk_costs_new_resources_their_votes_and_no_other() {
        let (disk, mut watched) = Sealable::new("store-full");
        let answers = Answers::default();
        let sink = Sink(Arc::clone(&answers));
        carry_out(&mut watched, &sink, [sealed(1, 3)].into());
        disk.seal(SealFlags::GROW);
        carry_out(
            &mut watched,
            &sink,
            [of_resource(2, 2, 1), sealed(3, 4)].into(),
        );
        carry_out(&mut watched, &sink, [of_resource(2, 4, 1)].into());
        carry_out(&mut watched, &sink, [sealed(5, 5)].into());
        carry_out(&mut watched, &sink, [of_resource(2, 6, 1)].into());
        let answers = answers.lock().unwrap();
        let answers: Vec<_> = answers.iter().map(|(op, _, ok)| (op.0, *ok)).collect();
        let full = (FULL.0, false);
        let wanted = [
            (1, true),
            full,
            (2, false),
            (3, true),
            (4, false),
            (5, true),
            (6, false),
        ];
        assert_eq!(answers, wanted, "said once, and nothing failed for good");
        drop(watched);
        let again = VoterStore::open(&disk.dir, &identity()).unwrap();
        assert_eq!(again.record(ResourceId(1)).unwrap().seal, ViewNumber(5));
        assert_eq!(again.record(ResourceId(2)), None);
    }

    #[test]
    fn room_for_another_resource_is_said_when_there_is_some_again() {
        let (_disk, mut watched) = Sealable::new("store-room");
        watched.has_room = false;
        let answers = Answers::default();
        let sink = Sink(Arc::clone(&answers));
        for op in [1, 2] {
            carry_out(&mut watched, &sink, [of_resource(op, op, 1)].into());
        }
        let answers = answers.lock().unwrap();
        let answers: Vec<_> = answers.iter().map(|(op, _, ok)| (op.0, *ok)).collect();
        assert_eq!(answers, [(FULL.0, true), (1, true), (2, true)]);
    }

    /// Story: the root disk takes no more writes. Every later request is refused, and the failure is reported once.
    #[test]
    fn a_store_that_failed_is_said_once_and_answers_no() {
        let (disk, mut watched) = Sealable::new("store-failed");
        let answers = Answers::default();
        let sink = Sink(Arc::clone(&answers));
        carry_out(&mut watched, &sink, [sealed(1, 3)].into());
        disk.seal(SealFlags::WRITE);
        assert!(carry_out(&mut watched, &sink, [sealed(2, 4)].into()));
        assert!(carry_out(
            &mut watched,
            &sink,
            [sealed(3, 5), of_resource(2, 4, 1)].into()
        ));
        let answers = answers.lock().unwrap();
        let answers: Vec<_> = answers.iter().map(|(op, _, ok)| (op.0, *ok)).collect();
        let failed = (FAILED.0, false);
        let wanted = [(1, true), failed, (2, false), (3, false), (4, false)];
        assert_eq!(answers, wanted, "before the first answer, and never again");
    }

    #[test]
    fn a_store_votes_again_once_its_disk_works_and_not_before() {
        let (disk, mut watched) = Sealable::new("store-returns");
        let answers = Answers::default();
        let sink = Sink(Arc::clone(&answers));
        let requests = Mailbox::new(1).unwrap();
        watched.note_failure(&io::ErrorKind::TimedOut.into(), &sink);
        assert!(watched.next_test_at() <= clock::now().plus(RETRY_INTERVAL));
        for op in 1..=3 {
            requests.push(sealed(op, op)).unwrap();
            watched.turn(&requests, &sink);
            disk.seal(SealFlags::WRITE);
        }
        let answers = answers.lock().unwrap();
        let answers: Vec<_> = answers.iter().map(|(op, _, ok)| (op.0, *ok)).collect();
        let [failed, recovered] = [false, true].map(|works| (FAILED.0, works));
        assert_eq!(
            answers,
            [failed, recovered, (1, true), failed, (2, false), (3, false)]
        );
    }

    /// Story: the card of an arbitrator went read-only in a quiet week.
    #[test]
    fn a_store_that_nobody_wrote_to_is_found_broken_all_the_same() {
        let (disk, mut watched) = Sealable::new("store-quiet");
        let answers = Answers::default();
        let sink = Sink(Arc::clone(&answers));
        watched.test_write(&sink);
        disk.seal(SealFlags::WRITE);
        watched.test_write(&sink);
        watched.test_write(&sink);
        carry_out(&mut watched, &sink, [sealed(1, 3)].into());
        let answers = answers.lock().unwrap();
        let answers: Vec<_> = answers.iter().map(|(op, _, ok)| (op.0, *ok)).collect();
        let wanted = [(TRIED.0, true), (FAILED.0, false), (1, false)];
        assert_eq!(answers, wanted);
    }

    #[test]
    fn a_disk_that_is_full_in_a_quiet_hour_costs_no_vote() {
        let (_disk, mut watched) = Sealable::new("store-tight");
        let answers = Answers::default();
        let sink = Sink(Arc::clone(&answers));
        let full = || Err(io::ErrorKind::StorageFull.into());
        for tried in [full(), full(), Ok(()), Ok(())] {
            watched.note_test_result(tried, &sink);
        }
        carry_out(&mut watched, &sink, [sealed(1, 3)].into());
        let answers = answers.lock().unwrap();
        let answers: Vec<_> = answers.iter().map(|(op, _, ok)| (op.0, *ok)).collect();
        assert_eq!(answers, [(FULL.0, false), (FULL.0, true), (1, true)]);
    }

    #[test]
    fn a_last_mark_is_kept_beside_the_record() {
        let (disk, mut watched) = Sealable::new("store-mark");
        let sink = Sink(Answers::default());
        let last = |written| StoreRequest::LastMark {
            resource: ResourceId(1),
            mark: ReplicaMark::Written(written),
        };
        carry_out(&mut watched, &sink, [sealed(1, 3), last(7)].into());
        carry_out(&mut watched, &sink, [last(5), last(9)].into());
        drop(watched);
        let again = VoterStore::open(&disk.dir, &identity()).unwrap();
        let record = again.record(ResourceId(1)).unwrap();
        assert_eq!((record.seal, record.written), (ViewNumber(3), 9));
    }

    #[test]
    fn each_request_is_answered_in_order_and_the_last_record_stays() {
        let dir = TestDir::new("store-thread");
        let store = VoterStore::open(&dir, &identity()).unwrap();
        let requests = Arc::new(Mailbox::new(STORE_REQUESTS_MAX).unwrap());
        for (op, seal) in [(1, 3), (2, 4)] {
            requests.push(sealed(op, seal)).unwrap();
        }
        requests.push(StoreRequest::Stop).unwrap();
        let answers = Answers::default();
        let thread = start(store, requests, Sink(Arc::clone(&answers))).unwrap();
        thread.join().unwrap();
        let expected = [
            (OpId(1), ViewNumber(3), true),
            (OpId(2), ViewNumber(4), true),
        ];
        assert_eq!(*answers.lock().unwrap(), expected);
        let again = VoterStore::open(&dir, &identity()).unwrap();
        assert_eq!(again.record(ResourceId(1)).unwrap().seal, ViewNumber(4));
    }
}
