use super::super::buffer::BufferPool;
use super::super::disk::Disk;
use super::super::op::IoFile;
use super::super::tests::scratch::Scratch;
use super::*;

/// A flush that the ring takes for submitted, though the kernel never got it.
fn flushing(ring: &mut Ring) -> Key {
    let scratch = Scratch::on_disk();
    let disk = Disk::open(&scratch.file("data", 4096)).expect("a file opens");
    let op = Op::Sync {
        file: disk.file().clone(),
    };
    submitted(ring, op)
}

/// An operation whose completion the test makes up.
fn submitted(ring: &mut Ring, op: Op) -> Key {
    ring.note_submitted(&op);
    ring.ops.insert(Pending {
        token: Token(7 << 40),
        op,
        moved: 0,
        by_worker: false,
        message: None,
    })
}

/// This happens when the cgroup allows no further thread. Nothing is wrong with the disk.
#[test]
fn a_flush_that_the_kernel_never_began_is_carried_out_all_the_same() {
    let Ok(mut ring) = Ring::new() else { return };
    let key = flushing(&mut ring);
    let mut done = Vec::new();
    ring.complete(key, -(Errno::ECANCELED as i32), &mut done);
    assert_eq!((done.len(), ring.in_flight()), (0, 1));
    while done.is_empty() {
        let wait = Wait::at_most(Duration::from_secs(10));
        ring.turn(wait, &mut done).expect("the ring turns");
    }
    let results: Vec<_> = done.iter().map(Completion::count).collect();
    assert_eq!(results, [Ok(0)]);
    assert_eq!(ring.in_flight(), 0);
}

/// Kernels that do not report what they had moved cannot continue a transfer: it continues here.
#[test]
fn short_transfers_go_on_without_the_kernels_help() {
    let Ok(mut ring) = Ring::new() else { return };
    ring.kernel_reports_partial_count = false;
    let (ours, mut theirs) = std::os::unix::net::UnixStream::pair().unwrap();
    let socket = ring.adopt(ours.into()).unwrap();
    let op = Op::Recv {
        socket,
        buf: BufferPool::new().take(8 << 10),
        start: 0,
        end: 8 << 10,
        fill: true,
    };
    ring.submit(Token(7 << 40), op);
    let mut done = Vec::new();
    for nr in 1..=2 {
        assert!(done.is_empty());
        std::io::Write::write_all(&mut theirs, &[nr; 4 << 10]).unwrap();
        let wait = Wait::at_most(Duration::from_millis(200));
        ring.turn(wait, &mut done).expect("the ring turns");
    }
    assert_eq!(
        done.iter().map(Completion::count).collect::<Vec<_>>(),
        [Ok(8 << 10)]
    );
    let Op::Recv { buf, .. } = &mut done[0].op else {
        panic!("{:?}", done[0].op)
    };
    assert!(buf.as_mut()[..4 << 10].iter().all(|byte| *byte == 1));
    assert!(buf.as_mut()[4 << 10..].iter().all(|byte| *byte == 2));
}

#[test]
fn a_flush_that_was_interrupted_is_reported_and_not_repeated() {
    let Ok(mut ring) = Ring::new() else { return };
    for errno in [Errno::EINTR, Errno::EAGAIN, Errno::EIO] {
        let key = flushing(&mut ring);
        let mut done = Vec::new();
        ring.complete(key, -(errno as i32), &mut done);
        let results: Vec<_> = done.iter().map(Completion::count).collect();
        assert_eq!(results, [Err(errno)]);
    }
}
/// An old kernel takes no submissions while there is no room for completions. Completions that were taken to
/// make room are not lost, and the next turn delivers them without waiting for others.
#[test]
fn completions_that_were_set_aside_come_with_the_next_turn_at_once() {
    let Ok(mut ring) = Ring::new() else { return };
    let key = flushing(&mut ring);
    ring.push_op(key);
    let begin = super::super::clock::now();
    while ring.aside.is_empty() {
        ring.hand_over().expect("it takes submissions");
        ring.set_aside();
        assert!(super::super::clock::now().since(begin) < Duration::from_secs(20));
    }
    let mut done = Vec::new();
    let wait = Wait::at_most(Duration::from_secs(3600));
    ring.turn(wait, &mut done).expect("a turn");
    assert_eq!(done.len(), 1);
}

fn trusted_file(scratch: &Scratch) -> IoFile {
    let path = scratch.file("data", 4096);
    let file = std::fs::File::options().read(true).write(true).open(path);
    IoFile::new(file.unwrap().into(), FileRoute::Ring)
}

fn write_of(file: &IoFile, fill: u8, durable: bool) -> Op {
    Op::Write {
        file: file.clone(),
        offset: 0,
        payload: vec![fill; 4096].into(),
        durable,
    }
}

#[test]
fn reads_and_writes_whose_nowait_is_refused_are_carried_out_by_a_worker() {
    let Ok(mut ring) = Ring::new() else { return };
    let scratch = Scratch::on_disk();
    let file = trusted_file(&scratch);
    for (fill, errno, durable) in [
        (1, Errno::EAGAIN, false),
        (2, Errno::EOPNOTSUPP, false),
        (3, Errno::EOPNOTSUPP, true),
    ] {
        let read = Op::Read {
            file: file.clone(),
            offset: 0,
            buf: BufferPool::new().take(4096),
        };
        let [_, read] = [write_of(&file, fill, durable), read].map(|op| {
            let (key, mut done) = (submitted(&mut ring, op), Vec::new());
            ring.complete(key, -(errno as i32), &mut done);
            assert!(ring.ops.get(key).unwrap().by_worker);
            while done.is_empty() {
                ring.turn(Wait::default(), &mut done).unwrap();
            }
            assert_eq!(done[0].count(), Ok(4096));
            done.remove(0).op
        });
        assert!(matches!(&read, Op::Read { buf, .. } if buf.as_ref() == [fill; 4096]));
        assert_eq!(read.nowait().unwrap().begin(), errno == Errno::EAGAIN);
    }
}

#[test]
fn a_write_with_fua_is_repeated_with_a_flush_if_the_layers_may_have_changed() {
    let Ok(mut ring) = Ring::new() else { return };
    let scratch = Scratch::on_disk();
    let file = trusted_file(&scratch);
    let route = || write_of(&file, 1, true).route().unwrap();
    file.fua().pretend_change();
    for (is_enabled, expected) in [(false, FileRoute::Threads), (true, FileRoute::Ring)] {
        file.fua().set_enabled(is_enabled);
        assert_eq!(route(), expected);
    }
    let (key, mut done) = (submitted(&mut ring, write_of(&file, 1, true)), Vec::new());
    ring.complete(key, 4096, &mut done);
    assert!(done.is_empty() && file.fua().is_stale());
    assert_eq!(route(), FileRoute::Threads);
    while done.is_empty() {
        ring.turn(Wait::default(), &mut done).unwrap();
    }
    assert_eq!(done[0].count(), Ok(4096));
    assert_eq!(std::fs::read(scratch.path("data")).unwrap(), [1; 4096]);
    file.fua().inspect();
    assert!(!file.fua().is_stale());
}

/// Promise 6.
#[test]
fn a_write_that_the_disk_itself_failed_is_not_repeated() {
    let Ok(mut ring) = Ring::new() else { return };
    let scratch = Scratch::on_disk();
    let file = trusted_file(&scratch);
    for (errno, by_worker) in [(Errno::EIO, false), (Errno::EOPNOTSUPP, true)] {
        let (key, mut done) = (submitted(&mut ring, write_of(&file, 1, false)), Vec::new());
        ring.ops.get_mut(key).unwrap().by_worker = by_worker;
        ring.complete(key, -(errno as i32), &mut done);
        assert_eq!((done[0].count(), ring.in_flight()), (Err(errno), 0));
    }
}

#[test]
fn a_ring_polls_after_short_waits_and_not_after_long_ones() {
    /// Whether the ring has polled them.
    struct Watched(bool);
    impl Polled for Watched {
        fn poll(&mut self) -> bool {
            self.0 = true;
            false
        }

        fn arm(&mut self) -> bool {
            false
        }
    }
    fn polls(ring: &mut Ring) -> bool {
        let (wait, mut queues) = (Wait::at_most(2 * PROMPT_TIME), Watched(false));
        ring.turn_with(wait, &mut queues, &mut Vec::new()).unwrap();
        queues.0
    }
    let Ok(mut ring) = Ring::new() else { return };
    assert!((0..40).all(|_| !polls(&mut ring)));
    assert!((0..1_000_000).any(|_| {
        ring.waker.wake();
        polls(&mut ring)
    }));
    assert!((0..40).filter(|_| polls(&mut ring)).count() <= 10);
}
