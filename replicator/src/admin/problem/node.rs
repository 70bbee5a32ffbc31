//! Problems of a node or of the cluster, and of resources that have no entry in the status.

use super::{Problem, Severity};
use crate::admin::catalogue::ErrorId;
use crate::admin::status::{ClusterStatus, ResourceStatus};
use crate::admin::text::quoted;

/// Most names of resources in one sentence.
const NAMES_MAX: usize = 5;

impl ClusterStatus {
    /// The problems that follow from this part of the status of `node`. Causes come before their effects.
    pub(in crate::admin) fn problems_of(&self, node: &str) -> Vec<Problem> {
        let mut all = self.of_store(node);
        let missing = self.without_file.iter();
        all.extend(missing.map(|name| self.of_missing_file(node, name)));
        let others = self.other_nodes.iter();
        all.extend(others.filter_map(|other| self.link_problem(node, other)));
        all.extend(self.of_mismatches());
        all.extend(self.of_arbitrator());
        let described = self.described_troubles(node).into_iter();
        all.extend(described.map(|it| Problem::new(it.id, it.what).why(it.why)));
        all.extend(self.self_check.iter().cloned());
        all.extend(self.of_automation(node));
        all.extend(self.of_takeover(node));
        all.extend(self.of_network(node));
        all.extend(self.of_differences(node));
        all
    }

    fn of_store(&self, node: &str) -> Vec<Problem> {
        let failed = self.store_error.iter().map(|why| {
            let what = format!("{node} cannot record its votes, so it has none: {why}");
            Problem::new(ErrorId::StoreUnwritable, what).steps([
                "free space on the disk of its state directory, or repair that disk, then restart the daemon; until \
                 then the loss of another node holds I/O",
            ])
        });
        let full = self.store_full.iter().map(|why| {
            let what = format!(
                "{node} cannot record votes on new resources, so it has none on them: {why}"
            );
            Problem::new(ErrorId::StateDirFull, what)
                .steps(["free space on the disk of its state directory; no restart is needed"])
        });
        failed.chain(full).collect()
    }

    fn of_missing_file(&self, node: &str, name: &str) -> Problem {
        let mut refused = self.unused_files.iter().filter(|it| it.refused);
        let (cause, fix) = match refused.find(|it| it.resource.as_deref() == Some(name)) {
            Some(it) => (format!("{} has an error", it.file), "correct its file"),
            None => (
                "no file defines it any more".to_owned(),
                "put its file back",
            ),
        };
        let what = format!("{name} was up on {node}, but {cause}");
        let word = quoted(name);
        let restore = format!("{fix} on {node}, then there: twinadm up {word}");
        let mut others = self.other_nodes.iter();
        let problem = match others.find(|it| it.serves.iter().any(|it| it == name)) {
            Some(peer) => Problem::new(ErrorId::FileMissing, what)
                .why(format!("{} serves it from the only copy", peer.node))
                .steps([restore]),
            None => Problem::new(ErrorId::Unserved, what)
                .why(format!("as far as {node} knows, no node serves it"))
                .steps([
                    restore,
                    format!("if it is no longer needed: twinadm remove {word}"),
                ]),
        };
        problem.about(name)
    }

    fn of_mismatches(&self) -> Vec<Problem> {
        let keys = self.tls_mismatch.iter().map(|what| {
            Problem::new(ErrorId::KeysUnusable, what).steps([
                "write the same [net] tls on all nodes, and restart their daemons",
                "on a node that has no keys, or was away while all keys were replaced: twinadm join TOKEN",
                "on a node that has the keys of another cluster: twinadm leave && twinadm join TOKEN",
            ])
        });
        let versions = self.version_mismatch.iter();
        let versions = versions.map(|what| Problem::new(ErrorId::VersionsDiffer, what));
        keys.chain(versions).collect()
    }

    fn of_arbitrator(&self) -> Option<Problem> {
        let name = &self.arbitrator.as_ref()?.node;
        // One that runs behind a firewall need not be brought back.
        let is_blocked = self.other_node(name).is_some_and(|it| it.udp_blocked);
        (self.arbitrator_lost() && !is_blocked).then(|| {
            let what = format!("the arbitrator {name} does not answer");
            Problem::new(ErrorId::ArbitratorLost, what).steps([
                "bring back the arbitrator or the link to it; until then the loss of a node holds I/O".to_owned(),
format!("if it is lost for good: twinadm node replace {name}"),
            ])
        })
    }

    fn of_automation(&self, node: &str) -> Vec<Problem> {
        let maintenance = self.maintenance.then(|| {
            Problem::new(ErrorId::Maintenance, format!("maintenance is on at {node}"))
                .why("it takes nothing over automatically, and hands nothing over when it stops")
        });
        let frozen = self.frozen.then(|| {
            Problem::new(ErrorId::AutomationFrozen, format!("automation is frozen at {node}")).why(
                "it takes nothing over, hands nothing over when it stops, and does not restart a guest that ended",
            )
        });
        // The daemon itself describes a standby that needs no `node resume`.
        let is_described = self.self_check.iter().any(|it| it.is(ErrorId::Standby));
        let standby = (self.standby && !is_described).then(|| {
            Problem::new(ErrorId::Standby, format!("{node} is in standby"))
                .why("it takes nothing over automatically")
                .steps([format!("twinadm node resume {node}")])
        });
        let all = [maintenance, frozen, standby];
        all.into_iter().flatten().collect()
    }

    /// What the other data node reports about itself that would keep it from replacing `node`.
    fn of_takeover<'a>(&'a self, node: &'a str) -> impl Iterator<Item = Problem> + 'a {
        self.other_nodes.iter().flat_map(move |other| {
            let peer = &other.node;
            other.takeover_blockers.iter().map(move |cause| {
                let what = format!(
                    "{peer} cannot take over from {node}; it reports {}: {}",
                    cause.id, cause.what
                );
                Problem {
                    resource: cause.resource.clone(),
                    ..Problem::new(ErrorId::NoFailover, what).steps(&cause.next)
                }
            })
        })
    }

    fn of_network(&self, node: &str) -> Option<Problem> {
        let lost = self.not_reached().join(", ");
        (!lost.is_empty()).then(|| {
            Problem::new(ErrorId::NetworkLost, format!("{lost} of [quorum] ping does not answer {node}"))
                .why("guests there may have lost their network")
                .steps([
                    "check that host's link to the guests' network; if the other host reaches more of these \
                     addresses, it takes over the resources automatically",
                ])
        })
    }

    fn of_differences(&self, node: &str) -> Vec<Problem> {
        let timing = self.other_timing.iter().map(|other| {
            let what = format!("{node} and {other} run with different timing profiles");
            Problem::new(ErrorId::OtherTiming, what).why("takeovers wait for the longer one")
        });
        // Files are changed on one node after the other, so this alone is no reason for an alarm.
        let files = self.config_drift.iter().map(|other| {
            let what = format!("{other} runs with different configuration files from {node}");
            Problem::new(ErrorId::ConfigDrift, what)
                .why("the nodes may follow different rules")
                .with_severity(Severity::Note)
        });
        let conflicts = self.file_conflicts.iter().map(|name| {
            let what = format!("{name} was edited on both {node} and its peer");
            Problem::new(ErrorId::FileConflict, what).why("neither version replaces the other")
        });
        timing.chain(conflicts).chain(files).collect()
    }
}

/// Explains `lossy:yes`, once for all resources of one Primary.
pub(super) fn lossy(resources: &[ResourceStatus]) -> Vec<Problem> {
    let marked = resources.iter().filter(|it| it.up && it.lossy && !it.held);
    let marked: Vec<_> = marked
        .filter_map(|it| Some((it.view_primary.as_deref()?, it.name.as_str())))
        .collect();
    let mut primaries: Vec<_> = marked.iter().map(|(primary, _)| *primary).collect();
    primaries.sort_unstable();
    primaries.dedup();
    let explain = |primary: &str| {
        let served = marked.iter().filter(|(node, _)| *node == primary);
        let names: Vec<_> = served.map(|(_, name)| *name).collect();
        let mut list = names[..names.len().min(NAMES_MAX)].join(", ");
        if names.len() > NAMES_MAX {
            list += &format!(" and {} more", names.len() - NAMES_MAX);
        }
        let what = format!(
            "lossy:yes: the last writes to {list} before {primary} began to serve may have been lost"
        );
        Problem::new(ErrorId::Lossy, what)
            .why(
                "a power cut of both hosts loses only writes that guests had not flushed, as on any disk; a takeover \
                 under protocol A, a failed flush or a forced promotion can lose more. Later writes are not affected, \
                 but there is no automatic failback until the mark is cleared",
            )
            .steps([format!(
                "once all clients from before have been restarted and their data is fine, clear the mark (guests keep \
                 running): twinadm primary {} --accept-loss", if names.len() > NAMES_MAX { "all".to_owned() } else { names.join(" ") }
            )])
    };
    primaries.into_iter().map(explain).collect()
}
