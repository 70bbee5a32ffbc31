//! The sending side of `twinadm apply`, which makes this node's configuration files those of the cluster.
//!
//! It compares the files with each other node's, and has all nodes check them before any takes them. Then it *adjusts*,
//! which puts them into force here, and records them as *offers* in the *ledger*, its durable record of each file's
//! versions. Finally [`deliver`] asks each node to fetch its offers. An offer stays until its node has it, so a node
//! that is away gets it later.

use std::collections::BTreeSet;

use replicator::types::NodeId;
use twinblk_api::{
    ApplyReport, Code, ConfigChange, Delivery, ErrorReport, FileChange, FileEdit, FileOffer,
    NodeApplied, Problem, Reply, Verb,
};

use super::files::{self, Texts};
use super::receive::conflict;
use crate::commands::node::adjust::{Adjuster, adjust};
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::state::daemon::Daemon;
use crate::state::file_ledger::{Direction, FileStates, digest, note_comparison};
use twinblk_host::rpc::{self, RpcError};
use twinblk_net::request::Asker;

/// The handles that `apply` needs.
pub(crate) struct Apply<'a> {
    pub(crate) adjuster: Adjuster<'a>,
    pub(crate) peers: &'a PeerClient,
}

/// What one other node is to get.
struct Plan {
    other: NodeId,
    offers: Vec<(String, FileOffer)>,
    report: NodeApplied,
}

impl Apply<'_> {
    /// Applies the file that defines `resource`, or all files. `force` also replaces what was edited on other nodes.
    pub(crate) fn run(&self, resource: Option<&str>, dry_run: bool, force: bool) -> Outcome {
        let daemon = self.adjuster.daemon;
        if !daemon.node().is_data() {
            let what = format!("the files of {} are not applied", daemon.name());
            let report = Code::ArbitratorHoldsNoData.error(what, "it only votes");
            return Err(report.next("edit the files on a data node, and run the command there"));
        }
        let _alone = daemon.ledger().lock_for_sending();
        let texts = files::read(daemon)?;
        // A dry run (`true`) first: nothing takes effect before every node has checked the files.
        let mut changes = adjust(self.adjuster, resource, true)?;
        let is_asked = |name: &str| files::is_asked(resource, texts.get(name));
        files::check(daemon, &texts, is_asked)?;
        let mut plans = Vec::new();
        for other in files::others(daemon) {
            plans.extend(self.plan(other, &texts, &is_asked, dry_run, force)?);
        }
        for plan in &plans {
            self.check_on_other_node(plan, resource, force)?;
        }
        if !dry_run {
            // Adjust before recording the offers, so that files which this node refuses are never sent.
            changes = adjust(self.adjuster, resource, false)?;
            self.record_offers(&plans)?;
        }
        let mut nodes = vec![NodeApplied {
            node: daemon.name().to_owned(),
            changes,
            ..NodeApplied::default()
        }];
        for mut plan in plans {
            if plan.report.delivery == Delivery::Reached && !plan.offers.is_empty() {
                plan.report.changes = match dry_run {
                    true => self.preview_remote_adjust(&plan, resource),
                    false => deliver(daemon, self.peers, plan.other)?,
                };
            }
            nodes.push(plan.report);
        }
        Ok(Reply::Applied(ApplyReport { nodes, dry_run }))
    }

    /// The dry run of `set`: refuses edits, which are not written yet, if a node would refuse its files with them.
    pub(crate) fn check_edits(&self, edits: &[FileEdit], asker: Asker) -> Outcome {
        let daemon = self.adjuster.daemon;
        let mut texts = files::read(daemon)?;
        for edit in edits {
            if let Some(text) = texts.get_mut(&edit.name) {
                edit.apply_to(text);
            }
        }
        files::check(daemon, &texts, |name| {
            edits.iter().any(|edit| edit.name == name)
        })?;
        for other in files::others(daemon).filter(|_| asker.relayed_by.is_none()) {
            let mut edits = edits.to_vec();
            edits.retain(|edit| files::is_shared(&edit.name, [daemon.node(), other]));
            if edits.is_empty() {
                continue;
            }
            match self
                .peers
                .ask_as(asker, other, rpc::verb(Verb::CheckEdits { edits }))
            {
                // A node that is away checks the files when it gets them.
                Ok(_) | Err(RpcError::Unknown(..)) => {}
                Err(error) => self.judge_refusal(other, error)?,
            }
        }
        done(false, "all nodes would take the edits")
    }

    /// Refuses files that the other node would refuse, before any node takes them.
    fn check_on_other_node(
        &self,
        plan: &Plan,
        resource: Option<&str>,
        force: bool,
    ) -> Result<(), ErrorReport> {
        if plan.report.delivery != Delivery::Reached || plan.offers.is_empty() {
            return Ok(());
        }
        let command = Verb::CheckFiles {
            resource: resource.map(str::to_owned),
            force,
        };
        let answer = self
            .peers
            .ask_as(Asker::DAEMON, plan.other, rpc::verb(command));
        answer
            .map(drop)
            .or_else(|error| self.judge_refusal(plan.other, error))
    }

    /// Decides whether the files may be applied although their check on `other` has failed. They may not if any node
    /// could not parse them or start with them, nor after any other failure on a data node.
    fn judge_refusal(&self, other: NodeId, error: RpcError) -> Result<(), ErrorReport> {
        let node = self.adjuster.daemon.node_name(other);
        match error {
            RpcError::Refused(report)
                if report.id == Code::WouldNotStart || is_parse_error(&report) =>
            {
                Err(refusal_of(node, report))
            }
            // Any other refusal by the arbitrator must not keep the data nodes from getting the files.
            _ if !other.is_data() => Ok(()),
            error => Err(error.into()),
        }
    }

    /// For a dry run: what `adjust` would do on the other node. That is known only if it has these files already;
    /// otherwise the result is empty.
    fn preview_remote_adjust(&self, plan: &Plan, resource: Option<&str>) -> Vec<ConfigChange> {
        let has_them = plan.report.files.is_empty() && plan.report.kept.is_empty();
        let ask = || {
            self.peers
                .ask_as(Asker::DAEMON, plan.other, rpc::adjust(resource, true))
        };
        has_them.then(ask).and_then(Result::ok).unwrap_or_default()
    }

    /// Compares the files with those of `other`. `None` if it needs none of those that are asked for.
    fn plan(
        &self,
        other: NodeId,
        texts: &Texts,
        is_asked: &dyn Fn(&str) -> bool,
        dry_run: bool,
        force: bool,
    ) -> Result<Option<Plan>, ErrorReport> {
        let daemon = self.adjuster.daemon;
        let ours = files::states(daemon, texts, other);
        if !ours.keys().any(|it| is_asked(it)) {
            return Ok(None);
        }
        let (delivery, theirs) = self.fetch_file_states(other)?;
        let mut report = NodeApplied {
            node: daemon.node_name(other).to_owned(),
            arbitrator: !other.is_data(),
            delivery,
            ..NodeApplied::default()
        };
        let (mut offers, mut conflicts) = (Vec::new(), Vec::new());
        let names = BTreeSet::from_iter(ours.keys().chain(theirs.keys()));
        for name in names.into_iter().filter(|it| is_asked(it)) {
            let [own, there] = [&ours, &theirs].map(|it| it.get(name).cloned().unwrap_or_default());
            let mut replaces = None;
            // `Send`: this node's version descends from the other's. `Take`: the other's is newer, so it is kept unless
            // `force` is set. `Conflict`: both were edited.
            match files::direction(own.text.as_deref(), &own, &there) {
                Direction::Same | Direction::Send => {}
                _ if force => replaces = Some(digest(there.text.as_deref())),
                Direction::Conflict if other.is_data() => conflicts.push(name.clone()),
                // An arbitrator may have a file of its own, as one that serves several clusters does.
                Direction::Take | Direction::Conflict => {
                    report.kept.push(name.clone());
                    continue;
                }
            }
            if delivery == Delivery::Reached && own.text != there.text {
                let (name, from, to) = (name.clone(), there.text, own.text.clone());
                report.files.push(FileChange { name, from, to });
            }
            let text = own.text;
            offers.push((name.clone(), FileOffer { text, replaces }));
        }
        if !conflicts.is_empty() {
            let report = conflict(daemon, other, &conflicts);
            if !dry_run {
                daemon.files().note_conflicts(conflicts);
            }
            return Err(report);
        }
        Ok(Some(Plan {
            other,
            offers,
            report,
        }))
    }

    /// The files of `other`; none if it cannot be asked.
    fn fetch_file_states(&self, other: NodeId) -> Result<(Delivery, FileStates), ErrorReport> {
        match files::ask_for_states(self.adjuster.daemon, self.peers, other) {
            Ok(theirs) => Ok((Delivery::Reached, theirs)),
            Err(report) if matches!(report.id, Code::NodeUnreachable | Code::DaemonGone) => {
                Ok((Delivery::Away, FileStates::new()))
            }
            Err(report) => Err(report),
        }
    }

    fn record_offers(&self, plans: &[Plan]) -> Result<(), ErrorReport> {
        files::note_versions(self.adjuster.daemon);
        let recorded = self.adjuster.daemon.ledger().update(|nodes| {
            for plan in plans {
                for (name, offer) in &plan.offers {
                    let file = nodes[plan.other.index()].entry(name.clone()).or_default();
                    file.offer = Some(offer.clone());
                }
            }
        });
        recorded.map_err(|error| {
            let directory = self.adjuster.daemon.state_dir().display();
            let what = format!("the applied files cannot be recorded in {directory}");
            Code::DirectoryUnusable.error(what, error.to_string())
        })
    }
}

/// Whether a node cannot read files that this one has read.
fn is_parse_error(report: &ErrorReport) -> bool {
    matches!(report.id, Code::BadValue | Code::UnknownKey)
}

/// Explains why `node` refuses files. The refusal may also be about one of its own files, so its words are kept.
fn refusal_of(node: &str, report: ErrorReport) -> ErrorReport {
    if !is_parse_error(&report) {
        return report;
    }
    let why = format!(
        "{node} refuses them, perhaps because it runs an older version: {}",
        report.summary()
    );
    Code::CannotReceiveFiles.error("the files are not applied", why)
        .next(format!("upgrade twinblk on {node}, run `twinadm reexec` there, and repeat the command; or leave the key out"))
        .next(format!("if it has this version, correct what {node} names"))
}

/// A problem for each node that refuses the files on offer to it.
pub(crate) fn problems(daemon: &Daemon) -> Vec<Problem> {
    let problem = |other| {
        let ErrorReport {
            id,
            what,
            why,
            next,
            ..
        } = daemon.ledger().refusal(other)?;
        // These errors are temporary, or are reported as other problems.
        let known = [
            Code::NodeUnreachable,
            Code::DaemonGone,
            Code::FilesConflict,
            Code::BadRequest,
        ];
        if known.contains(&id) {
            return None;
        }
        let (own, other) = (daemon.name(), daemon.node_name(other));
        let again = format!("after a correction of the files, on {own}: twinadm apply");
        let problem = Problem::new(
            Code::FilesNotTaken,
            format!("{other} refuses the files that {own} has applied"),
        );
        Some(
            problem
                .why(format!("{what}: {why}"))
                .steps(next.into_iter().chain([again])),
        )
    };
    files::others(daemon).filter_map(problem).collect()
}

/// Has `other` fetch what is offered to it, if anything, and records in which files the two agree then. Returns what it
/// has adjusted. The caller holds the lock for sending.
pub(crate) fn deliver(
    daemon: &Daemon,
    peers: &PeerClient,
    other: NodeId,
) -> Result<Vec<ConfigChange>, ErrorReport> {
    let offered = daemon.ledger().of(other);
    let mut fetched = Ok(Vec::new());
    if offered.values().any(|it| it.offer.is_some()) {
        fetched = match peers.ask_as(Asker::DAEMON, other, rpc::fetch_files()) {
            Err(RpcError::Refused(report)) => Err(refusal_of(daemon.node_name(other), report)),
            Err(RpcError::Unknown(_, report)) => Err(report),
            Ok(changes) => Ok(changes),
        };
    }
    daemon
        .ledger()
        .note_refusal(other, fetched.as_ref().err().cloned());
    let compared = files::ask_for_states(daemon, peers, other)
        .and_then(|theirs| reconcile_ledger(daemon, other, &theirs, fetched.is_ok()));
    fetched.and_then(|changes| compared.map(|()| changes))
}

/// Records in the ledger which files `other` has, and shows those that are in conflict. An offer ends only if `other`
/// has also put its files into force (`has_adjusted`).
fn reconcile_ledger(
    daemon: &Daemon,
    other: NodeId,
    theirs: &FileStates,
    has_adjusted: bool,
) -> Result<(), ErrorReport> {
    let texts = files::read(daemon)?;
    let shown = daemon.read(|board| board.file_conflicts.clone());
    let mut conflicts = Vec::new();
    files::update_ledger(daemon, |nodes| {
        for (name, file) in &mut nodes[other.index()] {
            let there = theirs.get(name).cloned().unwrap_or_default();
            let text = texts.get(name).map(String::as_str);
            let direction = match &file.offer {
                _ if text == there.text.as_deref() => Direction::Same,
                Some(offer) => files::direction_of_offer(offer, file, &there),
                None => files::direction(text, file, &there),
            };
            // Differing edits count as a conflict only once a node has applied one: the operator may still be editing.
            let was_applied = file.offer.is_some() || there.offer.is_some() || shown.contains(name);
            if direction == Direction::Conflict && was_applied {
                conflicts.push(name.clone());
            }
            note_comparison(file, direction, there.text.as_deref());
            // Withdraw the offer once nothing is left to send, or if the arbitrator has its own version of the file.
            let keeps_its_own = direction == Direction::Conflict && !other.is_data();
            if has_adjusted && direction != Direction::Send || keeps_its_own {
                file.offer = None;
            }
        }
    });
    if other.is_data() {
        daemon.files().note_conflicts(conflicts);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_of_a_value_keeps_its_own_cause() {
        let refusal = Code::BadValue.error("db.toml: `size`", "no unit");
        let report = refusal_of("kvm-b", refusal);
        for cause in ["db.toml: `size`: no unit", "older version"] {
            assert!(report.why.contains(cause), "{}", report.why);
        }
    }
}
