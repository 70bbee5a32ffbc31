//! What the daemons say. Untyped, so that the programs may be of another version than the test.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use testkit::advice::steps;
use testkit::cluster::{Cluster, HOSTS, NAMES};
use testkit::error::{Result, ensure, unexpected};

use super::items;
use crate::verbs::model::{Holds, SeenPlacement};

/// The problems that say that an operation has not ended.
const UNFINISHED: [&str; 4] = ["W0185", "W0311", "W0323", "W0324"];

/// The status of each host; `null` if it does not answer.
pub(crate) struct Status([Value; 2]);

impl Status {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self(HOSTS.map(|host| cluster.ask_about(host, "status", None).unwrap_or_default()))
    }

    /// Whether the host reports a problem of a node with this id.
    fn has_problem(&self, host: usize, id: &str) -> bool {
        items(&self.0[host]["cluster"]["node_problems"]).any(|problem| problem["id"] == id)
    }

    pub(crate) fn answers(&self, host: usize) -> bool {
        self.0[host]["resources"].is_array()
    }

    fn resource(&self, host: usize, name: &str) -> &Value {
        let found = items(&self.0[host]["resources"]).find(|it| it["name"] == name);
        found.unwrap_or(&Value::Null)
    }

    /// The resources that either host knows.
    pub(crate) fn names(&self) -> BTreeSet<&str> {
        let all = self.0.iter().flat_map(|it| items(&it["resources"]));
        all.filter_map(|it| it["name"].as_str()).collect()
    }

    pub(super) fn volumes(&self, host: usize, name: &str) -> impl Iterator<Item = &Value> {
        items(&self.resource(host, name)["volumes"])
    }

    /// Whether the volume is only in the files.
    pub(crate) fn lacks_volume(&self, name: &str, number: u64) -> bool {
        let waits = |it: &Value| it["volume"] == number && it["disk"] == "Attaching";
        self.is_in_sync(name)
            && HOSTS
                .iter()
                .any(|&host| self.volumes(host, name).any(waits))
    }

    /// Whether a file was edited on both hosts.
    pub(crate) fn has_edit_conflict(&self) -> bool {
        HOSTS.iter().any(|&host| self.has_problem(host, "W0280"))
    }

    /// Whether the host says that it or its peer keeps state only in memory.
    pub(crate) fn has_unsaved_state(&self, host: usize) -> bool {
        items(&self.0[host]["cluster"]["self_check"]).any(|it| it["id"] == "W0370")
    }

    pub(crate) fn has_checksums(&self, host: usize, name: &str) -> bool {
        self.resource(host, name)["volumes"][0]["integrity"] == true
    }

    pub(crate) fn primary(&self, name: &str) -> Option<usize> {
        HOSTS
            .into_iter()
            .find(|&host| self.resource(host, name)["role"] == "Primary")
    }

    /// A host that takes part in a cluster stop.
    pub(crate) fn stopped_host(&self) -> Option<usize> {
        HOSTS
            .into_iter()
            .find(|&host| self.has_problem(host, "W0328"))
    }

    pub(crate) fn placement(&self) -> SeenPlacement {
        let primary = |name: &str| Some((name.to_owned(), self.primary(name)?));
        SeenPlacement {
            primaries: self.names().into_iter().filter_map(primary).collect(),
            holds: Holds {
                standby: self.0.each_ref().map(|it| it["cluster"]["standby"] == true),
                is_cluster_stopped: self.stopped_host().is_some(),
            },
        }
    }

    /// What the host says about the guest of a resource.
    pub(super) fn workload(&self, host: usize, name: &str) -> &Value {
        let found = items(&self.0[host]["workloads"]).find(|it| it["resource"] == name);
        found.unwrap_or(&Value::Null)
    }

    /// Whether the host has the only current replica of every resource, and serves it.
    pub(crate) fn serves_alone(&self, host: usize) -> bool {
        self.answers(host)
            && items(&self.0[host]["resources"]).all(|it| {
                it["role"] == "Primary"
                    && it["volumes"][0]["disk"] == "UpToDate"
                    && it["in_sync"] == json!([NAMES[host]])
            })
    }

    pub(crate) fn is_in_sync(&self, name: &str) -> bool {
        let agrees = |it: &Value| {
            let peer = &it["peers"][0]["volumes"][0];
            items(&it["in_sync"]).count() == 2
                && it["suspended"].is_null()
                && it["volumes"][0]["disk"] == "UpToDate"
                && peer["disk"] == "UpToDate"
                && peer["replication"] == "Established"
        };
        self.primary(name).is_some() && HOSTS.iter().all(|&host| agrees(self.resource(host, name)))
    }

    fn unfinished(&self, host: usize) -> impl Iterator<Item = &Value> {
        let of_resources = items(&self.0[host]["resources"]).map(|it| &it["problem"]);
        let all = items(&self.0[host]["cluster"]["node_problems"]).chain(of_resources);
        all.filter(|problem| UNFINISHED.iter().any(|id| problem["id"] == *id))
    }

    /// For each unfinished operation, the commands that are said to end it, with their hosts.
    pub(crate) fn advice(&self) -> Vec<Vec<(usize, String)>> {
        let mut all = Vec::new();
        for host in HOSTS {
            for problem in self.unfinished(host) {
                let text =
                    Vec::from_iter(items(&problem["next"]).filter_map(Value::as_str)).join("\n");
                let commands = steps(&text, host, "twinadm ").into_iter();
                // A resumed restore asks for the name of its resource.
                let line = |it: &str| match problem["resource"].as_str() {
                    Some(name) if it.contains("--resume") => {
                        format!("{it} --yes || {it} --yes-lose={name}")
                    }
                    _ => it.to_owned(),
                };
                all.push(Vec::from_iter(
                    commands.map(|it| (it.node, line(it.command))),
                ));
            }
            // A host that was away during a removal still has its copy.
            let actions = items(&self.0[host]["resources"]).filter_map(|it| it["action"].as_str());
            let removals = actions.filter(|it| it.ends_with("--left-over"));
            all.extend(removals.map(|it| vec![(host, it.to_owned())]));
        }
        all.retain(|it| !it.is_empty());
        all
    }

    /// The commands that are said to repair a guest's definition, with their hosts.
    pub(crate) fn definition_advice(&self) -> Vec<(usize, String)> {
        let mut all = Vec::new();
        for host in HOSTS {
            let lists = ["node_problems", "self_check"].map(|key| &self.0[host]["cluster"][key]);
            for problem in lists
                .into_iter()
                .flat_map(items)
                .filter(|it| it["id"] == "W0322")
            {
                let text = problem["next"][0].as_str().unwrap_or_default();
                let commands = ["virsh ", "twinadm "]
                    .into_iter()
                    .flat_map(|start| steps(text, host, start));
                all.extend(commands.map(|step| (step.node, step.command.to_owned())));
            }
        }
        all
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.0.iter().all(|it| it["cluster"]["voters_seen"] == 3)
    }

    pub(crate) fn check_health(&self) -> Result<()> {
        ensure(self.is_connected(), "a node is away")?;
        if let Some(problem) = HOSTS.iter().find_map(|&host| self.unfinished(host).next()) {
            return Err(unexpected(problem["what"].to_string()));
        }
        let check = |name| ensure(self.is_in_sync(name), format!("{name} is not in sync"));
        self.names().into_iter().try_for_each(check)
    }
}
