//! Says whether each guest or service would survive its host, and lists the guests that twinblk does not protect.
//!
//! This file collects the facts for the pure [`prospect`] from the board, the daemon's shared state, and words the
//! result. The *successor* is the host that would take over. Its answer reaches the Primary in its `PowerReport`.

use replicator::types::ReplicationProtocol;
use twinblk_api::{
    Advice, Code, Problem, Survival, SurvivalReason as Reason, SurvivalVerdict, UnprotectedGuests,
};

use super::errors::guest_fault;
use super::status::StatusContext;
use crate::report::errors::names_of;
use crate::state::board::{BoardState, GuestBoard, Source};
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_policy::survival::{Fitness, Standpoint, SuccessorFacts, prospect};
use twinblk_quorum::controller::Blocker;

/// One resource with a guest or service, as this host knows it.
pub(crate) struct Candidate<'a> {
    daemon: &'a Daemon,
    board: &'a BoardState,
    resource: &'a ResourceConfig,
    guest: &'a GuestConfig,
}

impl<'a> Candidate<'a> {
    /// `None` if the resource has neither a guest nor a service.
    pub(crate) fn of(
        daemon: &'a Daemon,
        board: &'a BoardState,
        resource: &'a ResourceConfig,
    ) -> Option<Self> {
        Some(Self {
            daemon,
            board,
            resource,
            guest: resource.guest.as_ref()?,
        })
    }

    /// The answer that this host shows.
    pub(crate) fn survival(&self) -> Survival {
        let (peer, name) = (self.daemon.peer(), &self.resource.name);
        let controller = self.board.controller_state(self.resource.id());
        if !is_heard(self.board, peer) {
            return self.judge(Standpoint::Alone, None);
        }
        // `activated`: this host is the Primary. Otherwise it is the successor, or no host serves.
        let Some(serving) = controller.filter(|controller| controller.activated) else {
            let unserved = || self.judge(Standpoint::Unserved, None);
            return self.for_primary().unwrap_or_else(unserved);
        };
        let is_successor_in_sync = serving.view.is_some_and(|view| view.in_sync.contains(peer));
        let standpoint = Standpoint::Primary {
            is_successor_in_sync,
        };
        let mut reported = self.board.power.peer.workloads.iter();
        let reported = reported.find(|workload| workload.resource == *name);
        // Repeat the successor's answer. If its replica is outdated, it may not know that yet, so only a "no" is
        // believed then.
        reported
            .and_then(|workload| workload.survival.clone())
            .filter(|theirs| is_successor_in_sync || theirs.verdict == SurvivalVerdict::No)
            .unwrap_or_else(|| self.judge(standpoint, None))
    }

    /// The answer that this host reports to its peer. `None` unless the peer serves the resource.
    pub(crate) fn for_primary(&self) -> Option<Survival> {
        let controller = self.board.controller_state(self.resource.id())?;
        let is_successor = controller.peer?.active && !controller.activated;
        is_successor.then(|| self.as_successor(controller.takeover_blocker))
    }

    /// The answer if this host has to take over, and its controller has this objection.
    pub(crate) fn as_successor(&self, blocker: Option<Blocker>) -> Survival {
        let (board, resource) = (self.board, self.resource);
        let known = &board.known(resource.id()).guest;
        let (fitness, shortfall) = self.fitness(known);
        let mut voters = board.node.iter().flat_map(|node| node.voters).enumerate();
        let primary = self.daemon.peer().index();
        // The takeover needs the votes of both survivors, so only the Primary's voter store may hang or fail.
        let is_store_ailing = voters.any(|(nr, voter)| nr != primary && voter.store.is_some());
        let protocol = board.engine(resource.id()).map(|engine| engine.protocol);
        let mut shown = known.shown.iter();
        let facts = SuccessorFacts {
            blocker,
            can_record_votes: board.store_error.is_none() && !is_store_ailing,
            failover: resource.failover,
            lags: protocol == Some(ReplicationProtocol::A),
            has_veto_hook: board.hooks.installed.pre_promote,
            starts: self.guest.start_on_failover,
            is_stopped: board.power.stays_off(&resource.name),
            // `needed_limit_bytes` is set only if the guest would not fit here, alone or beside the peer's guests that
            // start first. It is the `guest-memory` with which all would fit.
            has_memory: shown.all(|shown| shown.needed_limit_bytes.is_none()),
            fitness,
        };
        let names = names_of(self.daemon, resource);
        let detail = blocker.map(|blocker| names.why(blocker)).or(shortfall);
        self.judge(Standpoint::Successor(facts), detail)
    }

    /// Whether this host has what the guest needs, memory aside, and what it lacks.
    fn fitness(&self, known: &GuestBoard) -> (Fitness, Option<String>) {
        let is_fatal = |problem: &&Problem| {
            problem.is_alarm() && (problem.is(Code::HookUnusable) || problem.is(Code::NoWatchdog))
        };
        let of_host = self
            .board
            .problems_of(Source::SelfCheck)
            .iter()
            .find(is_fatal);
        if let Some(problem) = known.readiness.obstacles.first().or(of_host) {
            return (Fitness::Unfit, Some(problem.what.clone()));
        }
        // While libvirt prepares an incoming migration, it answers no question about the domain.
        let is_probed = |looked: bool| looked && known.incoming.is_none();
        let Some(shown) = known.shown.as_ref().filter(|shown| is_probed(shown.looked)) else {
            return (Fitness::Unchecked, None);
        };
        // `astray` says why the guest's disk here would not be the replicated volume. A lack of memory (`shortage`) is
        // judged separately.
        let (node, astray) = (self.daemon.name(), shown.astray.as_ref().map(guest_fault));
        if !shown.can_start && shown.shortage.is_none() {
            let absent = "it is not defined there, or its hypervisor does not answer";
            let why = astray.as_deref().unwrap_or(absent);
            return (
                Fitness::Unfit,
                Some(format!("{node} cannot start it: {why}")),
            );
        }
        // `trial.failed` is the error of the guest's last start on this host.
        let doubt = astray.or(known.trial.as_ref().and_then(|trial| trial.failed.clone()));
        match doubt.map(|why| format!("it may not start on {node}: {why}")) {
            Some(doubt) => (Fitness::Doubtful, Some(doubt)),
            // A guest without libvirt has no definition to assess.
            None if known.is_assessed || self.guest.qemu.is_some() => (Fitness::Fit, None),
            None => (Fitness::Unchecked, None),
        }
    }

    /// Decides, and words the result. `detail` is the sentence for a reason that has many causes.
    fn judge(&self, standpoint: Standpoint, detail: Option<String>) -> Survival {
        let (verdict, reason) = prospect(standpoint);
        let node = match standpoint {
            Standpoint::Successor(_) => self.daemon.name(),
            _ => self.daemon.peer_name(),
        };
        let text = match reason {
            None if self.board.hooks.installed.fence => {
                format!("{node} would start it, once its hook fence has succeeded")
            }
            None => format!("{node} would start it"),
            Some(Reason::HostAway) => "the two hosts do not hear each other".to_owned(),
            Some(Reason::Unserved) => "no host serves it".to_owned(),
            Some(Reason::Replica) => format!("{node} has no up-to-date replica"),
            Some(Reason::Quorum) => match names_of(self.daemon, self.resource).arbitrator {
                Some(voter) => format!("{node} would lack its own vote or that of {voter}"),
                None => "the cluster has no arbitrator".to_owned(),
            },
            Some(Reason::Manual) => "it has failover = \"manual\"".to_owned(),
            Some(Reason::Protocol) if verdict == SurvivalVerdict::Yes => {
                "under protocol A, its last writes may be lost".to_owned()
            }
            Some(Reason::Protocol) => {
                "under protocol A, a takeover may lose writes, so it waits for an operator"
                    .to_owned()
            }
            Some(Reason::Leave) => "its table says on-failover = \"leave\"".to_owned(),
            Some(Reason::Stopped) => "it is stopped, and would stay off".to_owned(),
            Some(Reason::Memory) => {
                format!("{node} has no memory for it, beside the guests that run or start first")
            }
            Some(Reason::Hook) => format!("the hook pre-promote on {node} decides"),
            Some(_) => {
                detail.unwrap_or_else(|| format!("{node} has not said if it could start it"))
            }
        };
        Survival {
            verdict,
            reason,
            text,
        }
    }
}

/// The unprotected guests of both hosts, in the order of the nodes. The arbitrator knows none.
pub(crate) fn unprotected(daemon: &Daemon, board: &BoardState) -> Vec<UnprotectedGuests> {
    if !daemon.node().is_data() {
        return Vec::new();
    }
    let reported = board.power.peer.unprotected.as_ref();
    let own = UnprotectedGuests {
        node: daemon.name().to_owned(),
        current: true,
        guests: board.unprotected.clone(),
    };
    let theirs = UnprotectedGuests {
        node: daemon.peer_name().to_owned(),
        current: reported.is_some() && is_heard(board, daemon.peer()),
        guests: reported.or(board.unprotected_of_peer.as_ref()).cloned(),
    };
    match daemon.node().index() < daemon.peer().index() {
        true => vec![own, theirs],
        false => vec![theirs, own],
    }
}

/// Warns of the peer's guests that would each fit into this host's memory after a failover, but not beside the others.
pub(super) fn crowded_out(context: StatusContext<'_>, board: &BoardState) -> Option<Problem> {
    let left_off = context.resources.iter().filter_map(|resource| {
        let known = board.known(resource.id());
        let shown = known.guest.shown.as_ref()?;
        let fails_over = known.controller.as_ref()?.takeover_blocker.is_none();
        // `needed_limit_bytes` says that the guest does not fit beside the others, and `shortage` that it would not
        // even fit alone, which is reported elsewhere.
        let limit = shown
            .needed_limit_bytes
            .filter(|_| fails_over && shown.shortage.is_none())?;
        Some((resource.guest.as_ref()?.domain.as_str(), limit))
    });
    let (domains, limits): (Vec<_>, Vec<_>) = left_off.unzip();
    let (node, limit) = (context.config.node_name(context.node), *limits.first()?);
    let what = format!("{node} has too little memory for all guests of its peer");
    let problem = Problem::new(Code::GuestsCrowdedOut, what)
        .why(format!("a failover would leave off {}", domains.join(", ")))
        .steps([
            "give guests less memory, or stop one; `priority` chooses which start first".into(),
            Advice::raising_memory_limit(node, Some(limit)),
        ]);
    Some(problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Guest, Host, Peer, pair, pair_with_guest_keys};

    type Change = fn(&Host, &Host);

    fn shown(host: &Host) -> Survival {
        let daemon = host.daemon();
        let web = daemon.resources().named("web").unwrap();
        daemon.read(|board| Candidate::of(&daemon, board, &web).unwrap().survival())
    }

    #[test]
    fn both_hosts_foretell_what_the_death_of_a_host_then_does() {
        let rows: [(&str, Change, Option<Reason>); 6] = [
            ("", |_, _| (), None),
            ("", |a, _| a.set_guest(Guest::Paused), None),
            ("", |a, _| a.set_guest(Guest::Panicked), None),
            ("on-failover = \"leave\"", |_, _| (), Some(Reason::Leave)),
            ("", |a, _| drop(a.run("stop web")), Some(Reason::Stopped)),
            (
                "",
                |_, b| b.set_guest(Guest::LacksMemory),
                Some(Reason::Memory),
            ),
        ];
        for (keys, change, reason) in rows {
            let (a, b) = pair_with_guest_keys(keys);
            change(&a, &b);
            b.sync_with_peer();
            let told = shown(&b);
            assert_eq!(told.reason, reason, "{told:?}");
            assert_eq!(shown(&a), told);
            a.set(Peer::Away);
            b.take_over();
            let is_yes = told.verdict == SurvivalVerdict::Yes;
            assert_eq!(b.runs_guest(), is_yes, "{told:?}");
        }
    }

    #[test]
    fn a_yes_needs_the_word_of_the_peer_and_ends_with_its_silence() {
        let (a, b) = pair();
        assert_eq!(shown(&a).verdict, SurvivalVerdict::Unknown);
        b.sync_with_peer();
        assert_eq!(shown(&a).verdict, SurvivalVerdict::Yes);
        b.set(Peer::Away);
        assert!(a.serves("web"));
        assert_eq!(shown(&a).reason, Some(Reason::HostAway));
        assert_eq!(shown(&a), shown(&b));
    }
}
