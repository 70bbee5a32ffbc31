//! The cluster as `twinadm qualify` drives it: the names of the nodes, quiet requests to their daemons, and the
//! delivery of probes.
//!
//! A [`Probe`] is a piece of the test that has to run on a certain host, such as measuring its disk. This host answers
//! in the same process. The peer answers in a twinadm worker that its daemon starts. The test cuts networks and power
//! on purpose, so a wait for the peer ends when its heartbeats stop.
//!
//! The *scratch resource* is the temporary resource on which the tests run.

use std::sync::mpsc::channel;
use std::time::Duration;

use replicator::types::NodeId;
use serde::de::DeserializeOwned;
use serde_json::Value;
use twinblk_api::{Code, ErrorReport, ResourceStatus, Status, Verb};
use twinblk_host::rpc;
use twinblk_host::wait::{Deadline, FOREVER, Timeout, Wait};

use super::probe::{self, Probe};
use super::scratch::{self, NAME};
use crate::client;
use crate::client::orders::snapshot;
use crate::context::{Context, Failure, Output};
use crate::tasks::provision::answering;

/// How often a wait for a probe checks that its host is still there.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(2);

/// The names of the cluster and its nodes, and a context for requests that prints nothing.
#[derive(Clone, Debug)]
pub(super) struct ClusterUnderTest {
    quiet: Context,
    pub(super) cluster: String,
    /// The host of this process.
    pub(super) node: String,
    pub(super) peer: String,
    pub(super) arbitrator: Option<String>,
}

impl ClusterUnderTest {
    pub(super) fn of(context: &Context) -> Result<Self, Failure> {
        let quiet = quiet(context);
        let node = answering(&quiet)?;
        let config = quiet.load_config()?.config;
        let name = |id| config.node(id).map(|node| node.name.clone());
        let own = config.node_id(&node).filter(|id| id.is_data());
        let Some(peer) = own.and_then(|id| name(id.peer())) else {
            let what = format!("qualify does not run on {node}");
            let report = Code::CannotQualify.error(what, "it is not one of two hosts");
            return Err(report.next("run the command on either host").into());
        };
        Ok(Self {
            cluster: snapshot(&quiet, None)?.cluster.name,
            arbitrator: name(NodeId::ARBITRATOR),
            quiet,
            node,
            peer,
        })
    }

    /// Refuses a `--node` that names another node.
    pub(super) fn check_node_option(&self, context: &Context) -> Result<(), ErrorReport> {
        let Some(other) = context.node.as_ref().filter(|node| **node != self.node) else {
            return Ok(());
        };
        let what = format!("qualify is not run for {other} from here");
        let why = "it tests all nodes, from the host on which you run it";
        Err(Code::BadCommandLine
            .error(what, why)
            .next("leave --node out"))
    }

    /// This host, then the other one.
    pub(super) fn both(&self) -> [&str; 2] {
        [&self.node, &self.peer]
    }

    /// A quiet context for requests to `node`.
    pub(super) fn on(&self, node: &str) -> Context {
        Context {
            node: (node != self.node).then(|| node.to_owned()),
            ..self.quiet.clone()
        }
    }

    pub(super) fn status(&self, node: &str) -> Result<Status, ErrorReport> {
        snapshot(&self.on(node), None)
    }

    /// The statuses of this host and of the peer, in that order.
    pub(super) fn statuses(&self) -> Result<Vec<Status>, ErrorReport> {
        self.both()
            .into_iter()
            .map(|node| self.status(node))
            .collect()
    }

    /// The scratch resource as `node` sees it.
    pub(super) fn scratch(&self, node: &str) -> Result<ResourceStatus, ErrorReport> {
        scratch::status(&self.on(node))
    }

    /// Sends the local daemon a request about the scratch resource. This is faster than a twinadm child process.
    pub(super) fn command(&self, verb: impl FnOnce(String) -> Verb) -> Result<(), Failure> {
        client::send(&self.quiet, None, rpc::verb(verb(NAME.to_owned())))?;
        Ok(())
    }

    pub(super) fn connect(&self) -> Result<(), Failure> {
        let peer = None;
        self.command(|resource| Verb::Connect { resource, peer })
    }

    pub(super) fn disconnect(&self) -> Result<(), Failure> {
        let peer = None;
        self.command(|resource| Verb::Disconnect { resource, peer })
    }

    /// Has `node` answer a short probe. Ctrl-C does not end the wait.
    pub(super) fn ask<T: DeserializeOwned>(&self, node: &str, probe: Probe) -> Result<T, Failure> {
        self.ask_while(node, probe, Timeout::Change.get(), || Ok(()))
    }

    /// Has `node` answer a probe. A wait for the peer ends when `check_in` fails.
    pub(super) fn ask_while<T: DeserializeOwned>(
        &self,
        node: &str,
        probe: Probe,
        timeout: Duration,
        check_in: impl Fn() -> Result<(), Failure>,
    ) -> Result<T, Failure> {
        let answer = match node == self.node {
            true => probe::answer(&self.quiet, probe)?,
            false => self.ask_peer(probe, timeout, check_in)?,
        };
        serde_json::from_value(answer).map_err(|error| probe::misunderstood(&error).into())
    }

    /// Sends a probe to the peer, and waits until it answers, its heartbeats have stopped for a while, or `check_in`
    /// fails. A host that loses power closes no connection, so the request runs on a thread that can be abandoned.
    fn ask_peer(
        &self,
        probe: Probe,
        timeout: Duration,
        check_in: impl Fn() -> Result<(), Failure>,
    ) -> Result<Value, Failure> {
        let (sender, answer) = channel();
        let there = self.on(&self.peer);
        std::thread::Builder::new()
            .name("probe".to_owned())
            .spawn(move || sender.send(probe::send(&there, &probe, timeout)).ok())?;
        let (mut next_liveness_check, mut give_up_at) = (
            Deadline::after(LIVENESS_INTERVAL),
            Deadline::after(Timeout::Cluster),
        );
        let wait = Wait::new(FOREVER).unless(|| {
            if next_liveness_check.is_over() {
                if !self.is_peer_silent() {
                    give_up_at = Deadline::after(Timeout::Cluster);
                }
                next_liveness_check = Deadline::after(LIVENESS_INTERVAL);
            }
            give_up_at.is_over() || check_in().is_err()
        });
        if let Some(answer) = wait.recv(&answer).known() {
            return Ok(answer?);
        }
        check_in()?;
        let what = format!("{} does not answer", self.peer);
        let why = "its heartbeats have stopped";
        Err(Code::NodeUnreachable.error(what, why).into())
    }

    fn is_peer_silent(&self) -> bool {
        self.status(&self.node).is_ok_and(|report| {
            let peer = report.cluster.other_node(&self.peer);
            peer.is_some_and(|peer| !peer.seen)
        })
    }
}

/// Whether a node could not be reached, which says nothing about the request.
pub(super) fn is_outage(failure: &Failure) -> bool {
    use Code::{DaemonGone, DaemonUnreachable, NodeUnreachable};
    has_id(failure, &[DaemonGone, DaemonUnreachable, NodeUnreachable])
}

pub(super) fn has_id(failure: &Failure, ids: &[Code]) -> bool {
    matches!(failure, Failure::Report(report) if ids.contains(&report.id))
}

/// The context of steps and probes: it prints nothing, asks nothing, and has no `--timeout`.
pub(super) fn quiet(context: &Context) -> Context {
    Context {
        node: None,
        dry_run: false,
        yes: true,
        output: Output::Plain,
        quiet: true,
        timeout: None,
        ..context.clone()
    }
}
