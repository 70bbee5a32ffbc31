//! The load of `twinadm qualify --power-cut`: writes numbered records and forces consensus votes until the other host
//! loses power, and tracks which records that host has confirmed as durable.
//!
//! An acknowledged flush does not prove that the peer has a record: a second after the cut, this host continues alone
//! and acknowledges everything. But it does so only after the voters have committed a view (the agreed list of in-sync
//! replicas) without the peer (promise 2). So a record is confirmed if, at some time after its acknowledgement, the
//! newest view still lists the peer. Writes stall from the cut until the new view, which leaves the time to confirm
//! even the very last record.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use std::{io, thread};

use nbd_frontend::ClientCommand;
use replicator::types::SplitMix64;
use twinblk_api::{BallotReport, Code, Verb};
use twinblk_host::wait::{Deadline, Timeout, sleep};

use super::super::run::Run;
use super::super::scratch::{self, NAME};
use super::quorum;
use super::records::{self, FLUSHED_WRITES, RECORD_LEN, ROUND_WRITES, Records, SLOTS};
use crate::client::nbd::Nbd;
use crate::context::Failure;
use crate::context::clock::unix_millis;

/// How long records are written between two votes.
const VOTE_INTERVAL: Duration = Duration::from_secs(2);

/// How often the view is polled to confirm records. It is well below the shortest suspicion timeout, after which a new
/// view is proposed.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);

/// Writes records, and tracks those that `host`, the one to lose power, has confirmed.
pub(super) struct Load<'a> {
    run: &'a Run<'a>,
    host: &'a str,
    writer: Writer,
    /// All records before this number were acknowledged as durable while the view listed the host as in sync.
    confirmed: u64,
    is_host_in_sync: bool,
}

impl<'a> Load<'a> {
    pub(super) fn new(run: &'a Run<'a>, host: &'a str) -> Result<Self, Failure> {
        let writer = Writer {
            socket: scratch::socket(run.context)?,
            seed: SplitMix64::first(unix_millis()),
            submitted: AtomicU64::new(0),
            durable: AtomicU64::new(0),
        };
        writer.allocate().map_err(write_failed)?;
        Ok(Self {
            run,
            host,
            writer,
            confirmed: 0,
            is_host_in_sync: true,
        })
    }

    /// Whether every view so far has listed the host as in sync.
    pub(super) fn is_host_in_sync(&self) -> bool {
        self.is_host_in_sync
    }

    /// The records that the host must have.
    pub(super) fn confirmed(&self) -> Records {
        let submitted = self.writer.submitted.load(SeqCst);
        debug_assert!(
            self.confirmed <= submitted,
            "a record is confirmed only after it was submitted"
        );
        Records::surviving(self.writer.seed, self.confirmed, submitted)
    }

    /// Forces two votes, by demoting and promoting this host. Each makes every voter store a promise and an acceptance.
    pub(super) fn force_votes(&self) -> Result<(), Failure> {
        self.run.command(|resource| Verb::Secondary {
            resource,
            force: true,
        })?;
        self.run.command(|resource| Verb::Primary {
            resource,
            force: false,
            yes_lose: None,
        })
    }

    /// Writes until the next vote is due, or the host has left the view.
    pub(super) fn write_records(&mut self) -> Result<(), Failure> {
        let Self { run, host, .. } = *self;
        let (writer, confirmed, is_host_in_sync) =
            (&self.writer, &mut self.confirmed, &mut self.is_host_in_sync);
        let (stop, deadline) = (AtomicBool::new(false), Deadline::after(VOTE_INTERVAL));
        thread::scope(|scope| {
            let writing = scope.spawn(|| writer.write_until(&stop));
            let mut confirm = || -> Result<(), Failure> {
                loop {
                    // The order matters: read the counter first, and the view afterwards.
                    let is_finished = writing.is_finished();
                    let durable = writer.durable.load(SeqCst);
                    let ballots = quorum(run)?.resources;
                    let mut ballots = ballots.iter();
                    *is_host_in_sync &=
                        ballots.any(|ballot| ballot.resource == NAME && lists(ballot, host));
                    if *is_host_in_sync {
                        *confirmed = durable;
                    }
                    if is_finished || !*is_host_in_sync {
                        return Ok(());
                    }
                    run.check_in()?;
                    stop.store(deadline.is_over(), SeqCst);
                    sleep(CONFIRM_INTERVAL);
                }
            };
            let result = confirm();
            stop.store(true, SeqCst);
            let written = writing
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            result?;
            written.map_err(write_failed)
        })
    }
}

fn write_failed(error: io::Error) -> Failure {
    let what = format!("cannot write to {NAME}");
    Code::DeviceFailed
        .error(what, error.to_string())
        .next("twinadm status shows the cause")
        .into()
}

/// Whether the newest view that this host has proposed or learnt lists `host` as in sync.
fn lists(ballot: &BallotReport, host: &str) -> bool {
    ballot.accepted_view.as_ref().is_some_and(|view| {
        Some(view.number) >= ballot.committed_view && view.in_sync.iter().any(|node| node == host)
    })
}

/// Writes the records in the order of their numbers, from 0 on, and counts them.
struct Writer {
    socket: PathBuf,
    seed: u64,
    /// Records that may have reached a disk.
    submitted: AtomicU64,
    /// Records that the daemon has acknowledged as durable.
    durable: AtomicU64,
}

impl Writer {
    /// Writes every record slot once in advance. A filesystem flushes after a write that allocates, which would hide an
    /// ignored FUA.
    fn allocate(&self) -> io::Result<()> {
        const RECORDS_AT_ONCE: usize = 256;
        let mut nbd = Nbd::connect(&self.socket, NAME, Timeout::Cluster.get())?;
        let filler = vec![0xff; RECORDS_AT_ONCE * RECORD_LEN];
        for first in (0..SLOTS).step_by(RECORDS_AT_ONCE) {
            nbd.write_at(records::offset(first), &filler)?;
        }
        nbd.drain()
    }

    /// Writes rounds of records until `stop`: first several that one flush makes durable, then single ones with FUA. A
    /// disk may honour only one of the two.
    fn write_until(&self, stop: &AtomicBool) -> io::Result<()> {
        let mut nbd = Nbd::connect(&self.socket, NAME, Timeout::Cluster.get())?;
        loop {
            for _ in 0..FLUSHED_WRITES {
                self.submit(&mut nbd, false)?;
            }
            nbd.drain()?;
            nbd.submit(ClientCommand::Flush)?;
            self.await_durable(&mut nbd)?;
            for _ in FLUSHED_WRITES..ROUND_WRITES {
                self.submit(&mut nbd, true)?;
                self.await_durable(&mut nbd)?;
            }
            if stop.load(SeqCst) {
                return Ok(());
            }
        }
    }

    fn submit(&self, nbd: &mut Nbd, fua: bool) -> io::Result<()> {
        let number = self.submitted.fetch_add(1, SeqCst);
        let data: &[u8; RECORD_LEN] = &records::content(self.seed, number);
        let offset = records::offset(number);
        nbd.submit(ClientCommand::Write { offset, data, fua })
            .map(drop)
    }

    fn await_durable(&self, nbd: &mut Nbd) -> io::Result<()> {
        nbd.drain()?;
        self.durable.store(self.submitted.load(SeqCst), SeqCst);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::ViewReport;

    use super::*;

    fn ballot(accepted: u64, in_sync: &[&str], committed: u64) -> BallotReport {
        BallotReport {
            resource: String::new(),
            promised: String::new(),
            accepted: None,
            accepted_view: Some(ViewReport {
                number: accepted,
                committed: accepted <= committed,
                primary: "kvm-a".to_owned(),
                in_sync: in_sync.iter().map(|it| (*it).to_owned()).collect(),
                held: false,
                lossy: false,
                cause: String::new(),
            }),
            committed_view: Some(committed),
            recorded: Vec::new(),
            seal: 0,
        }
    }

    #[test]
    fn nothing_is_confirmed_once_a_view_without_the_host_may_exist() {
        let both = ["kvm-a", "kvm-b"];
        assert!(lists(&ballot(7, &both, 7), "kvm-b"));
        assert!(!lists(&ballot(8, &["kvm-a"], 7), "kvm-b"), "proposed");
        assert!(!lists(&ballot(7, &both, 8), "kvm-b"), "decided by others");
    }
}
