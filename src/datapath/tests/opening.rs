//! Devices that take long to open.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use replicator::engine::{AdminRequest, Event, Input};
use replicator::io::{OpenError, clock};
use replicator::types::{DataGeneration, DiskState};

use super::rig::Node;
use crate::api::ShardEvent;
use crate::disk::open_devices;
use crate::offline_metadata::change_superblock;
use crate::{Surroundings, engines};
use test_common::TestDir;
use twinblk_host::config::MetaPlace;

/// Devices that open when the test says so.
fn slow_devices(go: Receiver<()>) -> Surroundings {
    let go = Mutex::new(go);
    Surroundings {
        opener: Arc::new(move |disk, meta| {
            let go = go.lock().unwrap();
            go.recv().ok();
            drop(go);
            // An earlier open, whose result nobody needs any more, may still hold the devices for a moment.
            let deadline = clock::now().plus(Duration::from_secs(10));
            loop {
                match open_devices(disk, meta) {
                    Err(OpenError::InUse { .. }) if clock::now() < deadline => {
                        std::thread::yield_now();
                    }
                    opened => return opened,
                }
            }
        }),
        ..Surroundings::real()
    }
}

#[test]
fn an_open_that_hangs_stops_nobody_and_a_detach_meanwhile_counts() {
    let (allow, go) = channel();
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, slow_devices(go), engines());
    node.create();
    node.add();
    node.attach();
    // The thread that publishes this is the one that would be stuck.
    node.wait_engine(|state| state.disk == DiskState::Attaching);
    node.input(Input::Admin(AdminRequest::Detach));
    node.wait_engine(|state| state.disk == DiskState::Diskless);
    // The first open is still under way, and holds the devices when it ends.
    node.attach();
    node.wait_engine(|state| state.disk == DiskState::Attaching);
    allow.send(()).unwrap();
    allow.send(()).unwrap();
    node.wait_event(|event| matches!(event, Event::Attached(Ok(_))));
}

#[test]
fn a_resource_that_is_taken_away_while_its_devices_open_comes_back() {
    let (allow, go) = channel();
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, slow_devices(go), engines());
    node.create();
    node.add();
    node.attach();
    node.wait_engine(|state| state.disk == DiskState::Attaching);
    node.remove();
    let event = node.wait_shard_event();
    assert!(matches!(event, ShardEvent::Removed { .. }), "{event:?}");
    node.add();
    node.attach();
    allow.send(()).unwrap();
    allow.send(()).unwrap();
    node.wait_event(|event| matches!(event, Event::Attached(Ok(_))));
}

#[test]
fn an_open_that_panics_is_a_failure_like_any_other() {
    let first = Arc::new(AtomicBool::new(true));
    let surroundings = Surroundings {
        opener: Arc::new(move |disk, meta| {
            assert!(!first.swap(false, Ordering::Relaxed), "as if it had a bug");
            open_devices(disk, meta)
        }),
        ..Surroundings::real()
    };
    let dir = Arc::new(TestDir::new("shard"));
    let mut node = Node::alone_in(&dir, surroundings, engines());
    node.create();
    node.add();
    node.attach();
    let event = node.wait_shard_event();
    assert!(matches!(event, ShardEvent::OpenFailed { .. }), "{event:?}");
    node.attach();
    node.wait_event(|event| matches!(event, Event::Attached(Ok(_))));
}

/// A guest whose definition still names the disk itself was started with its host: QEMU takes no lock that would
/// conflict with this process's own.
#[test]
fn a_disk_that_a_guest_writes_to_is_not_opened_until_it_is_gone() {
    let directory = TestDir::new("written");
    let (disk, meta) = (directory.join("disk"), directory.join("meta"));
    for path in [&disk, &meta] {
        fs::write(path, [0; 8192]).unwrap();
    }
    // A process has the name of the file it was started from.
    let programs = ["qemu-system-x86", "hexedit"].map(|name| directory.join(name));
    for program in &programs {
        symlink("/bin/sh", program).unwrap();
    }
    let [qemu, other] = &programs;
    for (program, mode, is_refused) in
        [(qemu, "<>", true), (qemu, "<", false), (other, "<>", false)]
    {
        let script = format!("exec 3{mode}\"$0\"; echo open; read end");
        let mut guest = Command::new(program)
            .args(["-c", &script])
            .arg(&disk)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let out = guest.stdout.take().unwrap();
        BufReader::new(out).read_line(&mut line).unwrap();
        assert_eq!(line, "open\n");
        match open_devices(std::slice::from_ref(&disk), &MetaPlace::external(&meta)) {
            Err(error @ OpenError::WrittenTo { .. }) if is_refused => {
                assert!(error.is_transient());
                assert!(
                    error.to_string().contains(&guest.id().to_string()),
                    "{error}"
                );
            }
            opened => assert!(!is_refused && opened.is_ok(), "{opened:?}"),
        }
        drop(guest.stdin.take());
        guest.wait().unwrap();
        open_devices(std::slice::from_ref(&disk), &MetaPlace::external(&meta)).unwrap();
    }
}

/// Story: an administrator looks for a file in the disk of a guest that is off, and forgets that it is still mounted.
#[test]
fn a_file_that_a_loop_device_can_write_to_is_not_opened_until_it_is_gone() {
    let directory = TestDir::new("mounted");
    let (disk, meta) = (directory.join("disk"), directory.join("meta"));
    for path in [&disk, &meta] {
        fs::write(path, [0; 8192]).unwrap();
    }
    let losetup = |arguments: &[&str]| {
        let ran = Command::new("losetup").args(arguments).output().ok()?;
        let device = String::from_utf8(ran.stdout).unwrap().trim().to_owned();
        ran.status.success().then_some(device)
    };
    for (flag, is_refused) in [("--show", true), ("--read-only", false)] {
        let Some(device) = losetup(&["--find", "--show", flag, disk.to_str().unwrap()]) else {
            eprintln!("skipped: no loop device can be made");
            return;
        };
        let opened = open_devices(std::slice::from_ref(&disk), &MetaPlace::external(&meta));
        losetup(&["--detach", &device]).expect("it is detached");
        match opened {
            Err(OpenError::WrittenTo { path, by }) if is_refused => {
                assert_eq!((path, by), (disk.clone(), device));
            }
            opened => assert!(!is_refused && opened.is_ok(), "{opened:?}"),
        }
        // It is only gone when nobody examines the device any more, as udev does.
        let deadline = clock::now().plus(Duration::from_secs(10));
        while let Err(error) =
            open_devices(std::slice::from_ref(&disk), &MetaPlace::external(&meta))
        {
            assert!(error.is_transient() && clock::now() < deadline, "{error}");
            std::thread::yield_now();
        }
    }
}

#[test]
fn saved_memory_is_stale_after_an_attach_that_knows_of_outside_writes() {
    for was_written in [false, true] {
        let dir = Arc::new(TestDir::new("shard"));
        let mut node = Node::alone_in(&dir, Surroundings::real(), engines());
        node.create();
        node.save_watch.note_running("monday", 1);
        node.save_watch.note_disconnect(1);
        node.save_watch.note_off(Some(DataGeneration(1)));
        if was_written {
            let meta = MetaPlace::external(node.file("md"));
            change_superblock(&meta, |own| own.note_outside_writes(true)).unwrap();
        }
        node.up();
        assert_eq!(node.save_watch.has_current_save(), !was_written);
    }
}
