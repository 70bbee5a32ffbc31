//! The load generator with which `twinadm bench` and `qualify` measure a volume through its NBD export. It keeps a
//! [`Job`]'s queue depth on one connection, at the same offsets that the job uses on a plain disk, and records the
//! latency of each request.
//!
//! The volume's contents never change: its beginning is read first, and each write repeats the bytes read from that
//! offset. So the caller must have reserved the volume against other writers.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use nbd_frontend::ClientCommand;
use replicator::types::Histogram;
use twinblk_host::wait::Timeout;

use super::load::{Job, Kind, Measured};
use crate::client::nbd::Nbd;
use crate::context::clock::now;

/// Usual size of the region at the beginning of the volume that is read, kept in memory and written again.
pub(crate) const REGION_LEN: u64 = 64 << 20;

/// The only NBD client of a volume, with a copy of the region at its beginning.
pub(crate) struct Export {
    nbd: Nbd,
    region: Vec<u8>,
}

/// One of the requests that are under way at the same time.
struct Slot {
    /// Index of its job.
    job: usize,
    /// Its number among the slots of its job. With `turn`, the count of its requests so far, it determines the offset.
    lane: u64,
    turn: u64,
    cookie: u64,
    /// When its current request was submitted.
    submitted_at: Instant,
    /// The write has been answered; its flush is under way.
    flushing: bool,
}

impl Export {
    /// Attaches, and reads the region that will be written: the first `len_max` bytes, or all of a smaller volume.
    pub(crate) fn open(socket: &Path, name: &str, len_max: u64) -> io::Result<Self> {
        let mut nbd = Nbd::connect(socket, name, Timeout::Commit + Timeout::Thread)?;
        let len = usize::try_from(nbd.size().min(len_max)).map_err(io::Error::other)?;
        let mut region = vec![0; len];
        nbd.read_at(0, &mut region)?;
        Ok(Self { nbd, region })
    }

    /// Keeps `job.depth` requests under way for `time`.
    pub(crate) fn run(&mut self, job: &Job, time: Duration) -> io::Result<Measured> {
        let [measured] = self.run_together([job], time)?;
        Ok(measured)
    }

    /// Like [`Self::run`], for several jobs at once on the one connection, as of a guest that commits while it copies.
    pub(crate) fn run_together<const N: usize>(
        &mut self,
        jobs: [&Job; N],
        time: Duration,
    ) -> io::Result<[Measured; N]> {
        let began = now();
        let end = began + time;
        let mut latencies = jobs.map(|_| Histogram::default());
        let mut slots = Vec::new();
        for (index, job) in jobs.into_iter().enumerate() {
            for lane in 0..job.depth as u64 {
                let mut slot = Slot {
                    job: index,
                    lane,
                    turn: 0,
                    cookie: 0,
                    submitted_at: began,
                    flushing: false,
                };
                self.submit_next(job, &mut slot)?;
                slots.push(slot);
            }
        }
        while !slots.is_empty() {
            let cookie = self.nbd.success()?;
            let Some(at) = slots.iter().position(|slot| slot.cookie == cookie) else {
                return Err(io::Error::other("an answer without a request"));
            };
            let slot = &mut slots[at];
            let job = jobs[slot.job];
            if job.kind == Kind::WriteFlush && !slot.flushing {
                slot.flushing = true;
                slot.cookie = self.nbd.submit(ClientCommand::Flush)?;
                continue;
            }
            let now = now();
            let nanos = now.duration_since(slot.submitted_at).as_nanos();
            latencies[slot.job].add(u64::try_from(nanos).unwrap_or(u64::MAX));
            if now < end {
                self.submit_next(job, slot)?;
            } else {
                slots.swap_remove(at);
            }
        }
        let time = now().duration_since(began);
        Ok(latencies.map(|latencies| Measured { latencies, time }))
    }

    /// Submits the next request of `slot`.
    fn submit_next(&mut self, job: &Job, slot: &mut Slot) -> io::Result<()> {
        let at = job.offset(slot.lane, slot.turn, self.region.len() as u64);
        slot.turn += 1;
        slot.flushing = false;
        slot.submitted_at = now();
        let start = usize::try_from(at).map_err(io::Error::other)?;
        let command = match job.kind {
            Kind::Read => ClientCommand::Read {
                offset: at,
                len: u32::try_from(job.block_len).map_err(io::Error::other)?,
            },
            // The bytes that are there already, so the volume does not change.
            Kind::Write | Kind::WriteFlush => ClientCommand::Write {
                offset: at,
                data: &self.region[start..start + job.block_len],
                fua: false,
            },
        };
        slot.cookie = self.nbd.submit(command)?;
        Ok(())
    }
}
