//! Measures the replicated test volume of `twinadm qualify` through NBD, as a guest sees it.
//!
//! It measures commit latency (a small write and a flush) and the throughput of a stream of large writes: first
//! separately, then both at once, and last with the peer disconnected, which shows the cost of replication.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use nbd_frontend::ClientCommand;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::wait::{Deadline, Timeout};

use super::has_time;
use super::loads::{COMMIT, Loads, Speed, TIME};
use crate::client::bench::export::Export;
use crate::client::bench::load::Buffer;
use crate::client::bench::reserve;
use crate::client::nbd::Nbd;
use crate::context::Failure;
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::scratch::{self, NAME};

pub(super) const ID: &str = "volume";
const BESIDE_ID: &str = "commit-beside-stream";

/// On slow hardware, the loads stay within what was filled in this time.
const FILL_TIME: Duration = Duration::from_secs(4);

/// The scratch volume, whose beginning holds random bytes.
pub(super) struct Volume<'a> {
    run: &'a Run<'a>,
    socket: PathBuf,
    pub(super) loads: Loads,
}

impl<'a> Volume<'a> {
    /// Writes random bytes to the volume. A new one would measure nothing: zeroes do not cross the link, and a thin
    /// disk has no blocks for them.
    pub(super) fn fill(run: &'a Run<'a>, link_throughput: Option<f64>) -> Result<Self, Failure> {
        run.step("filling the scratch volume");
        let mut volume = Self {
            run,
            socket: scratch::socket(run.context)?,
            loads: Loads::for_link(link_throughput),
        };
        volume.loads.region_len = volume.write_noise().map_err(failed)?;
        Ok(volume)
    }

    /// Returns how many bytes were written.
    fn write_noise(&self) -> io::Result<u64> {
        let (mut nbd, mut noise) = (self.connect()?, Buffer::new(self.loads.in_flight()));
        let (mut len, deadline) = (0, Deadline::after(FILL_TIME));
        while len == 0 || (len < self.loads.region_len && !deadline.is_over()) {
            noise.scramble(len);
            nbd.write_at(len, noise.bytes())?;
            nbd.drain()?;
            len += noise.bytes().len() as u64;
        }
        nbd.submit(ClientCommand::Flush)?;
        nbd.drain()?;
        Ok(len)
    }

    /// Returns the volume's speed, and the time of a commit beside a stream. `None` if there is no time left.
    pub(super) fn check_replicated(&self) -> Result<Option<(Speed, f64)>, Failure> {
        let (run, loads) = (self.run, self.loads);
        if !has_time(run, ID)? {
            return Ok(None);
        }
        let subject = format!("with {}", run.peer);
        run.step(&format!("measuring the volume {subject}"));
        let mut export = self.open().map_err(failed)?;
        let mut speed = loads
            .measure(|job, time| export.run(job, time))
            .map_err(failed)?;
        run.check_in()?;
        run.step("measuring commits beside a stream");
        let together = export.run_together([&COMMIT, &loads.stream()], TIME);
        let [commits, stream] = together.map_err(failed)?;
        let beside = loads.speed(&commits, &stream);
        // A Primary that has lost its peer goes on alone, and is faster.
        if !run.scratch(&run.node)?.in_sync.contains(&run.peer) {
            let what = format!("{} has dropped out under the load", run.peer);
            let why = "its disk or the link has stalled";
            let next = format!(
                "read the logs of both daemons, and on {} that of the kernel",
                run.peer
            );
            return Err(Code::PeerCannotFollow.error(what, why).next(next).into());
        }
        run.record(speed.check(ID).about(&subject));
        run.record(beside.check(BESIDE_ID).about(subject));
        // Other work only ever slows a stream down, so the faster of the two says more about the hardware.
        speed.throughput = speed.throughput.max(beside.throughput);
        Ok(Some((speed, beside.commit)))
    }

    pub(super) fn check_alone(&self) -> Result<(), Failure> {
        let run = self.run;
        if !has_time(run, ID)? {
            return Ok(());
        }
        let subject = format!("without {}", run.peer);
        run.step(&format!("measuring the volume {subject}"));
        // `reserve` with `true` disconnects the peer. The daemon reconnects when `reserved` is dropped, or this process
        // dies.
        let reserved = reserve(run.context, NAME, true)?;
        let speed = self
            .open()
            .and_then(|mut export| self.loads.measure(|job, time| export.run(job, time)));
        run.record(speed.map_err(failed)?.check(ID).about(subject));
        // Zero the region before reconnecting, so that the resync has only zeroes to send, which do not load the link.
        self.write_zeroes().map_err(failed)?;
        drop(reserved);
        run.step(&format!("waiting for the resync of {}", run.peer));
        run.settle()
    }

    fn write_zeroes(&self) -> io::Result<()> {
        let mut nbd = self.connect()?;
        nbd.zero(0..self.loads.region_len)?;
        nbd.drain()
    }

    fn connect(&self) -> io::Result<Nbd> {
        Nbd::connect(&self.socket, NAME, Timeout::Commit + Timeout::Thread)
    }

    fn open(&self) -> io::Result<Export> {
        Export::open(&self.socket, NAME, self.loads.region_len)
    }
}

fn failed(error: io::Error) -> ErrorReport {
    let what = "the scratch volume has failed under the load";
    Code::DeviceUnusable
        .error(what, error.to_string())
        .next("read the logs of both daemons and kernels")
}
