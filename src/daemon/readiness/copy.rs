//! Copies a file that a guest only reads from one host to the other.
//!
//! Invariant: the copy gets its name only when it is whole and durable, and never replaces a file.
//!
//! Such files are installation images or firmware, for example, which must exist on both hosts for a failover.
//! `GuestDescription` is the source host's list of them, with their lengths and permissions. The bytes travel over the
//! request's own connection (`Wire`), between a first and a final answer.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use replicator::io::clock;
use twinblk_api::text::{resync_line, size};
use twinblk_api::{Code, ErrorReport, GuestDescription, ReadinessStep, Reply, ResyncStatus, Verb};

use super::permissions::{QemuAccess, copy_owner_and_mode, create_directories, is_easier_to_reach};
use crate::peer::relay::PeerClient;
use crate::report::outcome::{Outcome, done};
use crate::report::progress::Progress;
use twinblk_host::files::{check_not_wider, create_private, free_bytes};
use twinblk_host::rpc;
use twinblk_host::wait::Timeout;
use twinblk_net::request::Answers;
use twinblk_net::wire::Wire;
use twinblk_os::guarded::Guarded;

const CHUNK_LEN: usize = 1 << 20;

/// Most dirty bytes. The voter store may be on the same filesystem, and its syncs must not wait for gigabytes.
const DIRTY_LEN_MAX: u64 = 16 << 20;

/// Space that a copy leaves free, for the same reason.
const RESERVE_LEN: u64 = 64 << 20;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// On the source host: sends `path`, if it is one of the guest's files and has `len` bytes. Fails if it changes
/// meanwhile.
pub(crate) fn send(
    guest: &GuestDescription,
    path: &str,
    len: u64,
    answers: &mut dyn Answers,
) -> Outcome {
    let what = format!("{path} is not sent");
    if guest.files.get(path).is_none_or(|it| it.len != len) || answers.wire().is_none() {
        let why = "only a file that the guest reads is sent, unchanged, and only to the other host";
        return Err(Code::BadRequest.error(what, why));
    }
    let mut transfer = || {
        let file = File::open(path)?;
        let stamp = || {
            file.metadata()
                .map(|it| (it.len(), it.mtime(), it.mtime_nsec()))
        };
        let before = stamp()?;
        answers.send(&Reply::Progress {
            message: format!("sending {path}"),
        })?;
        let wire = answers.wire().ok_or(ErrorKind::NotConnected)?;
        let sent = io::copy(
            &mut io::BufReader::with_capacity(CHUNK_LEN, (&file).take(len)),
            wire,
        )?;
        wire.flush()?;
        match sent == len && before.0 == len && stamp()? == before {
            true => Ok(()),
            false => Err(io::Error::other("it changed during the copy")),
        }
    };
    transfer().map_err(|error| twinblk_host::system_error::without_device(what, &error))?;
    done(false, format!("{path} is sent"))
}

/// Fetches a file of `domain` from the peer, to the same path.
pub(super) fn fetch(
    peers: &PeerClient,
    domain: &str,
    path: &str,
    guest: &GuestDescription,
    qemu_uid: u32,
    progress: &mut Progress<'_>,
) -> io::Result<()> {
    // One copy at a time: two guests may need the same file, and all copies into a directory use the same temporary
    // name.
    static COPYING: Guarded<()> = Guarded::new(());
    let _alone = COPYING.lock();
    let source = guest.files.get(path).ok_or(ErrorKind::NotFound)?;
    let (target, len) = (Path::new(path), source.len);
    if target.exists() {
        return Ok(());
    }
    let directory = target.parent().ok_or(ErrorKind::InvalidInput)?;
    create_directories(directory, &guest.directories, false, qemu_uid)?;
    let partial = directory.join(".twinblk-partial");
    fs::remove_file(&partial).ok();
    let free = free_bytes(directory)?;
    if free < len.saturating_add(RESERVE_LEN) {
        return Err(io::Error::other(format!(
            "{} has {} free, of which {} must remain",
            directory.display(),
            size(free),
            size(RESERVE_LEN)
        )));
    }
    let step = ReadinessStep::SendFile {
        domain: domain.to_owned(),
        path: path.to_owned(),
        len,
    };
    let mut wire = peers
        .open(&rpc::stream(Verb::Readiness(step)))
        .map_err(|error| refused(error.into()))?;
    let file = create_private(&partial)?;
    let copied = check_not_wider(&file, source.mode).and_then(|()| {
        receive(&mut wire, &file, len, progress)?;
        expect_answer(&mut wire)?;
        // Give the copy the source's owner and permissions, and let QEMU's user read it (`0o4`). libvirt does not do
        // that for files named in QEMU's own arguments.
        copy_owner_and_mode(
            &file,
            source,
            is_easier_to_reach(directory, &guest.directories),
            QemuAccess {
                uid: qemu_uid,
                rights: 0o4,
            },
        )?;
        // Unlike a rename, a link fails if the target exists.
        fs::hard_link(&partial, target)
    });
    fs::remove_file(&partial).ok();
    copied.and_then(|()| File::open(directory)?.sync_all())
}

fn refused(report: ErrorReport) -> io::Error {
    io::Error::other(report.summary())
}

fn expect_answer(wire: &mut Wire) -> io::Result<()> {
    match wire.first_answer(Timeout::Storage.get())? {
        Reply::Error(report) => Err(refused(report)),
        _ => Ok(()),
    }
}

/// Writes `len` bytes from `wire` to `file`. Chunks of zeroes stay holes.
fn receive(wire: &mut Wire, file: &File, len: u64, progress: &mut Progress<'_>) -> io::Result<()> {
    let (mut buffer, began) = (vec![0; CHUNK_LEN], clock::now());
    file.set_len(len)?;
    for offset in (0..len).step_by(CHUNK_LEN) {
        if progress.is_unheard() {
            return Err(io::Error::other("the command was interrupted"));
        }
        let chunk =
            &mut buffer[..usize::try_from(len - offset).map_or(CHUNK_LEN, |it| it.min(CHUNK_LEN))];
        wire.read_until(chunk, clock::now().plus(Timeout::Cluster.get()))?;
        if chunk.iter().any(|it| *it != 0) {
            file.write_all_at(chunk, offset)?;
        }
        if offset.is_multiple_of(DIRTY_LEN_MAX) {
            file.sync_data()?;
        }
        progress.remind_after(PROGRESS_INTERVAL, || {
            let rate =
                (u128::from(offset) * 1000).checked_div(clock::now().since(began).as_millis());
            resync_line(&ResyncStatus::new(
                offset,
                len,
                rate.and_then(|it| it.try_into().ok()),
                None,
            ))
        });
    }
    Ok(())
}
