//! The pair that trials and soaks run on: three hosts, one resource, writers, and the verdict on what they wrote.

use std::time::Duration;

use testkit::Random;
use testkit::cluster::{
    A, ARBITRATOR, B, Cluster, DISK_LEN, RESOURCE, Setup, Topology, both_up_to_date, own_dir,
};
use testkit::error::TestError;
use testkit::interrupt::Interrupt;
use testkit::pattern::BLOCK_LEN;
use testkit::verdict::{self, Verdict};
use testkit::writer::{Plan, Writer};

use super::{TrialArgs, say};

/// How long the pair may take for any step, as a multiple of the goal for a takeover.
const PATIENCE: u32 = 10;
/// Distance between the first numbers of two writers: more writes than one of them makes.
const WRITES_MAX: u64 = 1 << 32;

/// Two data nodes and their arbitrator.
pub(super) struct Pair<'a> {
    pub(super) cluster: Cluster,
    pub(super) interrupt: &'a Interrupt,
    pub(super) random: Random,
    seed: u64,
    patience: Duration,
    /// Number of writers so far. Each begins to count at a number that the previous ones cannot have reached.
    writers: u64,
}

impl<'a> Pair<'a> {
    /// Makes hosts, disks and configuration. With `own_hosts` the calling thread becomes their client for good.
    pub(super) fn prepare(
        args: &TrialArgs,
        seed: u64,
        own_hosts: bool,
        interrupt: &'a Interrupt,
    ) -> Result<Self, TestError> {
        let own = own_dir()?;
        let programs = match own.parent() {
            Some(above) if own.ends_with("examples") => above.to_owned(),
            _ => own,
        };
        let cluster = Cluster::prepare(&Setup {
            seed,
            keep: args.keep,
            timing: args.profile.name(),
            tls: "required",
            topology: Topology::hosts_if(own_hosts),
            programs,
            ..Setup::default()
        })?;
        let (profile, dir) = (args.profile.name(), cluster.dir().display());
        say(&format!("{profile} · seed {seed} · {dir}"));
        Ok(Self {
            cluster,
            interrupt,
            random: Random::new(seed),
            seed,
            patience: PATIENCE * args.profile.goal().takeover,
            writers: 0,
        })
    }

    /// Starts the nodes with [`A`] as Primary, and then does `work`, which returns `None` if it found something. In
    /// that case, and after an error, the directory is kept.
    pub(super) fn run<T>(
        mut self,
        work: impl FnOnce(&mut Self) -> Result<Option<T>, TestError>,
    ) -> Result<Option<T>, TestError> {
        let ended = self.start().and_then(|()| work(&mut self));
        if !matches!(ended, Ok(Some(_)) | Err(TestError::Interrupted)) {
            self.cluster.keep();
            let dir = self.cluster.dir().display();
            say(&format!("logs, disks and journal are kept in {dir}"));
        }
        ended
    }

    fn start(&mut self) -> Result<(), TestError> {
        self.cluster.make_keys()?;
        for node in [A, B] {
            self.verb(node, &["create-md", RESOURCE])?;
        }
        for node in [ARBITRATOR, A, B] {
            self.cluster.start(node)?;
        }
        for node in [A, B] {
            self.verb(node, &["up", RESOURCE])?;
        }
        self.verb(A, &["primary", RESOURCE])?;
        self.wait_until_both_up_to_date(A)
    }

    /// Starts a writer, and waits for its first acknowledgement.
    pub(super) fn start_writer(&mut self) -> Result<Writer, TestError> {
        let after = self.writers * WRITES_MAX;
        self.writers += 1;
        let mut writer = Writer::start(Plan {
            run: self.seed,
            seed: self.random.next_u64(),
            sockets: [A, B].map(|node| self.cluster.nbd_socket(node)).to_vec(),
            export: RESOURCE.to_owned(),
            blocks: DISK_LEN / BLOCK_LEN as u64,
            journal: self.cluster.journal(),
            after,
            flushes: false,
            probes: false,
            surveys: false,
        })?;
        self.wait("a write is acknowledged", |pair| {
            pair.look_after(&mut writer)?;
            Ok(writer.progress().last.map(drop))
        })?;
        Ok(writer)
    }

    /// Compares the disks of `nodes` with everything that was ever acknowledged. No writer runs meanwhile.
    pub(super) fn judge(&self, nodes: &[usize]) -> Result<Verdict, TestError> {
        let disks: Vec<_> = nodes.iter().map(|node| self.cluster.disk(*node)).collect();
        let disks: Vec<_> = disks.iter().map(AsRef::as_ref).collect();
        verdict::judge(self.seed, &self.cluster.journal(), &disks)
            .map_err(|error| TestError::io("reading journal and disks", error))
    }

    pub(super) fn write_for(
        &mut self,
        writer: &mut Writer,
        time: Duration,
    ) -> Result<(), TestError> {
        self.interrupt.wait(time)?;
        self.look_after(writer)
    }

    /// Fails if a node or the writer has ended by itself.
    pub(super) fn look_after(&mut self, writer: &mut Writer) -> Result<(), TestError> {
        self.cluster.check()?;
        writer.check()
    }

    pub(super) fn wait_until_both_up_to_date(&mut self, primary: usize) -> Result<(), TestError> {
        self.wait("both replicas are UpToDate", |pair| {
            Ok(pair
                .cluster
                .query_status(primary)
                .filter(both_up_to_date)
                .map(drop))
        })
    }

    pub(super) fn wait<T>(
        &mut self,
        what: &str,
        mut look: impl FnMut(&mut Self) -> Result<Option<T>, TestError>,
    ) -> Result<T, TestError> {
        let (interrupt, patience) = (self.interrupt, self.patience);
        interrupt.wait_for(what, patience, || look(self))
    }

    pub(super) fn verb(&mut self, node: usize, words: &[&str]) -> Result<(), TestError> {
        self.cluster.verb(node, words, self.interrupt).map(drop)
    }
}
