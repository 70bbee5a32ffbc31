//! A guest that always has one request under way: 4 KiB writes all over the volume, and a flush now and then.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use testkit::cluster::RESOURCE;
use testkit::nbd::Nbd;

use crate::marks::random;
use crate::pair::TIMEOUT;

const FLUSH_EVERY: u64 = 64;

pub(crate) struct Guest {
    socket: UnixStream,
    /// How long each request took.
    waits: Receiver<Result<Duration>>,
    thread: Option<JoinHandle<()>>,
}

impl Guest {
    pub(crate) fn start(path: &Path) -> Result<Self> {
        let nbd = Nbd::attach(path, RESOURCE, TIMEOUT);
        let mut nbd = nbd.with_context(|| path.display().to_string())?;
        let socket = nbd.socket()?;
        let (sender, waits) = channel();
        let thread = std::thread::spawn(move || {
            for nr in 1.. {
                let wait = request(&mut nbd, nr);
                let has_failed = wait.is_err();
                if sender.send(wait).is_err() || has_failed {
                    return;
                }
            }
        });
        Ok(Self {
            socket,
            waits,
            thread: Some(thread),
        })
    }

    /// The longest wait since the last call, including that of the request under way.
    pub(crate) fn take_longest(&self) -> Result<Duration> {
        let ended: Result<Vec<_>> = self.waits.try_iter().collect();
        let ended = ended?.into_iter();
        Ok(ended.fold(self.waits.recv()??, Duration::max))
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        // It fails if the server has gone, which ends the thread as well.
        self.socket.shutdown(std::net::Shutdown::Both).ok();
        self.thread.take().map(JoinHandle::join);
    }
}

/// How long request number `nr` takes.
fn request(nbd: &mut Nbd, nr: u64) -> Result<Duration> {
    let began = Instant::now();
    let done = match nr % FLUSH_EVERY {
        0 => nbd.flush(),
        _ => nbd.write(random(nr << 32) % (nbd.size() / 4096) * 4096, &[0xa5; 4096]),
    };
    done.context("the guest's request failed")?;
    Ok(began.elapsed())
}
