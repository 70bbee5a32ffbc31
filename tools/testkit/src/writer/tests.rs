//! The writer against two small servers that share a disk, as a pair does.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};

use nbd_frontend::proto::error::NbdError;
use nbd_frontend::session::{BufferPool, Completion, Outbox, Output, RequestKind, Session};
use nbd_frontend::{Export, ExportList, ExportRefusal};

use super::*;
use crate::nbd::{Endpoint, Nbd};
use crate::{journal, verdict};
use test_common::TestDir;

const BLOCKS: u64 = 1024;
const TIMEOUT: Duration = Duration::from_secs(20);

const SERVE: u8 = 0;
const REFUSE: u8 = 1;
const SILENT: u8 = 2;
const FAIL: u8 = 3;
/// Like `SILENT`, but only after the handshake.
const MUTE: u8 = 4;

/// Two nodes, of which one serves. Their threads end with the test process.
struct Bench {
    dir: TestDir,
    disk: Arc<Mutex<Vec<u8>>>,
    modes: [Arc<AtomicU8>; 2],
}

struct Heap;

impl BufferPool for Heap {
    type Buffer = Vec<u8>;

    fn take(&mut self, len: usize) -> Option<Vec<u8>> {
        Some(vec![0; len])
    }
}

impl Bench {
    fn new(name: &str) -> Self {
        let bench = Self {
            dir: TestDir::new(&format!("writer-{name}")),
            disk: Arc::new(Mutex::new(vec![0; usize::try_from(BLOCKS).unwrap() * 4096])),
            modes: [
                Arc::new(AtomicU8::new(SERVE)),
                Arc::new(AtomicU8::new(REFUSE)),
            ],
        };
        for node in 0..2 {
            let listener = UnixListener::bind(bench.socket(node)).unwrap();
            let (disk, mode) = (Arc::clone(&bench.disk), Arc::clone(&bench.modes[node]));
            thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let (disk, mode) = (Arc::clone(&disk), Arc::clone(&mode));
                    thread::spawn(move || serve(stream, &disk, &mode));
                }
            });
        }
        bench
    }

    fn socket(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{node}.sock"))
    }

    fn set(&self, node: usize, mode: u8) {
        self.modes[node].store(mode, Ordering::SeqCst);
    }

    fn writer(&self) -> Writer {
        Writer::start(self.plan()).unwrap()
    }

    fn plan(&self) -> Plan {
        let endpoints = [0, 1].map(|node| Endpoint::Unix(self.socket(node)));
        Plan {
            seed: 6,
            flush_every: Some(448),
            probes: true,
            surveys: true,
            ..Plan::new("vm", endpoints.into(), BLOCKS, self.dir.join("journal"), 5)
        }
    }

    fn unpaced(&self, timeout: Duration) -> Writer {
        let plan = Plan {
            blocks: 16,
            access: Access::Scattered { spacing: 2 },
            pace: None,
            recovery: Recovery::Reconnect,
            timeout,
            reads_back: true,
            ..self.plan()
        };
        Writer::start(plan).unwrap()
    }

    fn judge(&self) -> verdict::Verdict {
        let image = self.dir.join("disk");
        fs::write(&image, &*self.disk.lock().unwrap()).unwrap();
        let image: &Path = &image;
        verdict::judge(5, &self.dir.join("journal"), &[image, image]).unwrap()
    }
}

fn serve(mut stream: UnixStream, disk: &Mutex<Vec<u8>>, mode: &AtomicU8) -> Option<()> {
    if mode.load(Ordering::SeqCst) == SILENT {
        // Like a stopped process: the connection exists, but not even a greeting comes.
        fall_silent();
    }
    let mut export = Export::new("vm", BLOCKS * 4096);
    export.refusal = (mode.load(Ordering::SeqCst) == REFUSE)
        .then(|| ExportRefusal::NotNow("not Primary".to_owned()));
    let exports = ExportList::new(vec![export]).ok()?;
    let mut out: Outbox<Vec<u8>, Vec<u8>> = Outbox::new();
    let mut session = Session::new(exports, &mut out);
    let mut buffer = [0; 8192];
    loop {
        let mut done = Vec::new();
        for output in out.drain().collect::<Vec<_>>() {
            match output {
                Output::Send(bytes) => stream.write_all(bytes.as_ref()).ok()?,
                Output::SendPayload(data, range) => stream.write_all(&data[range]).ok()?,
                Output::Submit(request) => {
                    if matches!(mode.load(Ordering::SeqCst), SILENT | MUTE) {
                        fall_silent();
                    }
                    done.push((request.handle, execute(request.kind, disk, mode)));
                }
                Output::StartTls | Output::Close(_) => return None,
            }
        }
        for (handle, completion) in done {
            session.complete(handle, completion, &mut out);
        }
        if out.is_empty() {
            let len = stream.read(&mut buffer).ok().filter(|len| *len > 0)?;
            session.note_sent(usize::MAX);
            assert_eq!(
                session.handle_bytes(&buffer[..len], &mut Heap, &mut out),
                len
            );
        }
    }
}

/// Blocks this thread, so that its connection never says anything again.
fn fall_silent() -> ! {
    loop {
        thread::park();
    }
}

fn execute(
    kind: RequestKind<Vec<u8>>,
    disk: &Mutex<Vec<u8>>,
    mode: &AtomicU8,
) -> Completion<Vec<u8>> {
    if mode.load(Ordering::SeqCst) == FAIL {
        return Completion::Failed(NbdError::Io);
    }
    let mut disk = disk.lock().unwrap();
    match kind {
        RequestKind::Read { offset, len } => {
            let at = usize::try_from(offset).unwrap();
            Completion::Data(disk[at..at + usize::try_from(len).unwrap()].to_vec())
        }
        RequestKind::Write { offset, data, .. } => {
            let at = usize::try_from(offset).unwrap();
            disk[at..at + data.len()].copy_from_slice(&data);
            Completion::Done
        }
        _ => Completion::Done,
    }
}

/// Waits until `wanted` accepts the writer's progress.
fn wait_until(writer: &Writer, wanted: impl Fn(&Progress) -> bool) -> Progress {
    let deadline = now() + TIMEOUT;
    loop {
        writer.check().unwrap();
        let progress = writer.progress();
        if wanted(&progress) {
            return progress;
        }
        assert!(now() < deadline, "in vain: {progress:?}");
        thread::park_timeout(Duration::from_millis(2));
    }
}

#[test]
fn what_an_undisturbed_writer_journals_is_on_the_disk() {
    let bench = Bench::new("undisturbed");
    let writer = bench.writer();
    wait_until(&writer, |progress| progress.acknowledged >= 500);
    let progress = writer.finish().unwrap();
    let verdict = bench.judge();
    assert!(verdict.passed(), "{verdict:?}");
    assert_eq!(verdict.acknowledged, progress.acknowledged);
    assert_eq!(
        verdict.sent, verdict.acknowledged,
        "the last answers were awaited"
    );
    assert!(verdict.reads > 0);
    assert_eq!(progress.stretches.len(), 1);
}

#[test]
fn a_node_that_falls_silent_is_left_for_the_one_that_serves() {
    let bench = Bench::new("silent");
    let writer = bench.writer();
    wait_until(&writer, |progress| progress.acknowledged >= 50);
    bench.set(0, SILENT);
    // As in a takeover, neither node serves for a while.
    let pause = now() + 2 * SILENCE_MAX;
    wait_until(&writer, |_| now() >= pause);
    bench.set(1, SERVE);
    let progress = wait_until(&writer, |progress| {
        progress.last.is_some_and(|(_, node)| node == 1)
    });
    assert!(progress.stall >= SILENCE_MAX);
    assert_eq!(progress.stretches.last().unwrap().1, 1);
    let after = progress.acknowledged;
    wait_until(&writer, |progress| progress.acknowledged >= after + 50);
    assert_eq!(writer.finish().unwrap().errors, 0);
    let verdict = bench.judge();
    assert!(verdict.passed(), "{verdict:?}");
    assert!(
        verdict.sent > verdict.acknowledged,
        "some writes were never answered"
    );
}

/// Guests are served again, but those that asked the old node would hang.
#[test]
fn a_request_that_a_silent_node_keeps_waits_on_after_the_heal() {
    let bench = Bench::new("kept");
    let writer = bench.writer();
    wait_until(&writer, |progress| progress.acknowledged >= 50);
    bench.set(0, SILENT);
    bench.set(1, SERVE);
    let progress = wait_until(&writer, |progress| {
        progress.last.is_some_and(|(_, node)| node == 1)
    });
    assert_eq!(progress.longest_wait, Duration::ZERO, "not before the heal");
    let healed = now();
    writer.note_healed();
    let progress = wait_until(&writer, |progress| progress.longest_wait > SILENCE_MAX);
    assert!(progress.owed_since.is_some_and(|sent| sent < healed));
}

#[test]
fn a_wait_counts_on_however_many_connections_fall_silent_meanwhile() {
    let bench = Bench::new("ever-silent");
    let writer = bench.writer();
    wait_until(&writer, |progress| progress.acknowledged >= 50);
    for node in [0, 1] {
        bench.set(node, MUTE);
    }
    writer.note_healed();
    let many = u32::try_from(LISTENED_TO_MAX).unwrap() + 4;
    wait_until(&writer, |it| it.longest_wait > SILENCE_MAX * many);
}

#[test]
fn a_dropped_acknowledged_write_is_found() {
    let bench = Bench::new("dropped");
    let writer = bench.writer();
    wait_until(&writer, |progress| progress.acknowledged >= 50);
    writer.finish().unwrap();
    let block = verdict::acknowledged_blocks(&bench.dir.join("journal")).unwrap()[0];
    let at = usize::try_from(block).unwrap() * 4096;
    bench.disk.lock().unwrap()[at..at + 4096].fill(0);
    let verdict = bench.judge();
    assert!(verdict.lost > 0 && !verdict.passed(), "{verdict:?}");
}

#[test]
fn an_error_answer_is_journaled_and_fails_the_run() {
    let bench = Bench::new("error");
    let writer = bench.writer();
    wait_until(&writer, |progress| progress.acknowledged >= 20);
    bench.set(0, FAIL);
    wait_until(&writer, |progress| progress.errors > 0);
    bench.set(0, SERVE);
    writer.finish().unwrap();
    let verdict = bench.judge();
    assert!(
        verdict.errors > 0 && verdict.lost == 0 && !verdict.passed(),
        "{verdict:?}"
    );
}

#[test]
fn lost_caches_are_journaled_behind_all_answers_that_came_before() {
    let bench = Bench::new("caches");
    let writer = bench.writer();
    wait_until(&writer, |progress| progress.acknowledged >= 50);
    writer.note_caches_lost().unwrap();
    writer.finish().unwrap();
    let entries = journal::read(&bench.dir.join("journal")).unwrap();
    let is_loss = |entry: &Entry| matches!(entry, Entry::CachesLost { .. });
    let at = entries.iter().position(is_loss).unwrap();
    let answered = entries[..at].iter();
    let acknowledged = answered
        .filter(|entry| matches!(entry, Entry::Acknowledged { .. }))
        .count() as u64;
    assert!(acknowledged >= 50);
    assert_eq!(entries[at], Entry::CachesLost { acknowledged });
}

/// Node 1 takes over from a node 0 that keeps its connection; returns the journal.
fn taken_over(name: &str, is_disordered: bool) -> Vec<Entry> {
    let bench = Bench::new(name);
    // Without flushes there is surely something to read back.
    let plan = Plan {
        flush_every: None,
        ..bench.plan()
    };
    let writer = Writer::start(plan).unwrap();
    wait_until(&writer, |progress| progress.acknowledged >= 50);
    if is_disordered {
        writer.note_disorder(1);
    }
    bench.set(0, SILENT);
    bench.set(1, SERVE);
    wait_until(&writer, |it| it.last.is_some_and(|(_, node)| node == 1));
    writer.finish().unwrap();
    journal::read(&bench.dir.join("journal")).unwrap()
}

#[test]
fn after_a_takeover_the_old_node_is_probed_and_the_new_one_read_before_it_is_written() {
    let entries = taken_over("watched", false);
    let place = |wanted: &Entry| entries.iter().position(|it| it == wanted).unwrap();
    let (begun, done) = (place(&Entry::SurveyBegun), place(&Entry::Surveyed));
    let (mut sent, mut open, mut read) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    for (nr, entry) in entries[..done].iter().enumerate() {
        match entry {
            Entry::Sent {
                sequence, block, ..
            } => {
                assert!(nr < begun, "nothing is written meanwhile");
                sent.insert(*sequence, *block);
                open.insert(*block);
            }
            Entry::Asked { block } => drop(open.insert(*block)),
            Entry::Acknowledged { sequence, .. } => drop(open.remove(&sent[sequence])),
            Entry::Read { block, node, .. } => {
                open.remove(block);
                read.extend((*node == 1).then_some(*block));
            }
            _ => {}
        }
    }
    let answered = sent.into_values().filter(|block| !open.contains(block));
    assert_eq!(read, answered.collect());
    let first = entries.iter().position(|it| it.answered_by() == Some(1));
    let probe = entries
        .iter()
        .position(|it| matches!(it, Entry::Probed { .. }));
    assert!(first.unwrap() < probe.unwrap());
}

#[test]
fn the_journal_demands_no_prefix_of_a_node_that_has_lost_its_order() {
    assert!(!taken_over("disordered", true).contains(&Entry::Surveyed));
}

#[test]
fn a_served_volume_is_judged_by_all_writers_of_its_journal_and_may_tear_only_in_a_power_cut() {
    let bench = Bench::new("served");
    let write = || {
        let writer = bench.unpaced(TIMEOUT);
        writer.wait_for_writes(40).unwrap();
        writer.finish().unwrap().acknowledged
    };
    let path = bench.dir.join("journal");
    let judge = |had_power_cut| {
        let mut nbd = Nbd::attach(&bench.socket(0), "vm", TIMEOUT).unwrap();
        verdict::judge_served(5, &path, &mut nbd, had_power_cut).unwrap()
    };
    write();
    let older = bench.disk.lock().unwrap().clone();
    let acknowledged = write();
    let verdict = judge(false);
    assert!(verdict.passed(), "{verdict:?}");
    assert_eq!(verdict.acknowledged, acknowledged);
    assert!(verdict.reads >= acknowledged - 2 * 16, "{verdict:?}");

    let (block, sequence) = (0, verdict.sent + 1);
    let mut journal = Journal::open(&path).unwrap();
    journal
        .note(&Entry::Sent {
            sequence,
            block,
            node: 0,
        })
        .unwrap();
    journal.close().unwrap();
    let tear =
        |bytes: &[u8]| bench.disk.lock().unwrap()[512..1024].copy_from_slice(&bytes[512..1024]);
    tear(&pattern::encode(Stamp {
        run: 5,
        block,
        sequence,
    }));
    assert!(judge(true).passed() && !judge(false).passed());
    tear(&older);
    assert!(judge(true).lost > 0);
    tear(&[1; 1024]);
    assert_eq!(judge(true).damaged, 1);
}

#[test]
fn a_writer_that_only_reconnects_fails_at_an_error_or_a_timeout() {
    for (mode, timeout) in [(FAIL, TIMEOUT), (MUTE, SILENCE_MAX)] {
        let bench = Bench::new(&format!("strict-{mode}"));
        bench.set(0, mode);
        let writer = bench.unpaced(timeout);
        assert!(matches!(
            writer.wait_for_writes(0),
            Err(TestError::Writer(_))
        ));
        assert!(writer.finish().is_err());
    }
}
