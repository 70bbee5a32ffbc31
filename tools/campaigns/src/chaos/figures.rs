//! What the trials of a campaign did and found, counted for `cargo xtask jobs`.

use std::collections::BTreeMap;

use replicator::types::ReplicationProtocol;
use testkit::cluster::{Fault, TRUE_CLOCKS};
use testkit::fault_disk::Fault as DiskFault;
use testkit::relay::LinkFault;
use testkit::verdict::Verdict;

use super::plan::{Plan, Who};

/// Counts over all trials, by name.
#[derive(Debug, Default)]
pub(super) struct Figures(BTreeMap<&'static str, u64>);

impl Figures {
    pub(super) fn add(&mut self, name: &'static str, more: u64) {
        *self.0.entry(name).or_default() += more;
    }

    pub(super) fn of(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or_default()
    }

    /// The counts on one line, as `name=value`.
    pub(super) fn line(&self) -> String {
        let words = self
            .0
            .iter()
            .map(|(name, value)| format!(" {name}={value}"));
        format!("trials{}\n", words.collect::<String>())
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (name, more) in other.0 {
            self.add(name, more);
        }
    }

    pub(super) fn add_verdict(&mut self, plan: &Plan, verdict: &Verdict) {
        self.add("writes", verdict.acknowledged);
        self.add("reads", verdict.reads);
        let is_c = plan.protocol == ReplicationProtocol::C;
        let missing = verdict.lost + verdict.given_up;
        let under_c = |count| if is_c { count } else { 0 };
        self.add("missing_c", under_c(missing - verdict.only_cached));
        self.add("missing_c_caches", under_c(verdict.only_cached));
        self.add("missing_below_c", missing - under_c(missing));
    }

    /// Counts what was certain to happen. Faults that wait for a resync may never have come.
    pub(super) fn add_plan(&mut self, plan: &Plan, own_hosts: bool) {
        self.add("own_hosts", u64::from(own_hosts));
        self.add("direct", u64::from(own_hosts && !plan.needs_relay()));
        match plan.bad_disk.map(|it| it.fault) {
            Some(DiskFault::Fail) => self.add("disk_errors", 1),
            Some(DiskFault::Swallow) => self.add("disk_swallows", 1),
            Some(_) => self.add("disk_misdirects", 1),
            None => {}
        }
        self.add(
            "below_c",
            u64::from(plan.protocol != ReplicationProtocol::C),
        );
        self.add("tls", u64::from(plan.tls));
        self.add("vhost_user", u64::from(plan.vhost_user));
        self.add("skewed", u64::from(plan.clocks != TRUE_CLOCKS));
        for fault in &plan.faults {
            self.add_fault(&fault.what, own_hosts);
        }
    }

    pub(super) fn add_fault(&mut self, what: &Fault<Who>, own_hosts: bool) {
        match what {
            Fault::Kill(nodes) if nodes == &[Who::Arbitrator] => self.add("arbitrator_kills", 1),
            Fault::Kill(nodes) => self.add("data_kills", nodes.len() as u64),
            Fault::PowerCut(nodes) => {
                self.add("power_cuts", 1);
                self.add("blackouts", u64::from(nodes.len() > 1));
            }
            Fault::Disk(..) => self.add("disk_stalls", 1),
            Fault::Stop(_) => self.add("stops", 1),
            Fault::Links(LinkFault::Cut, links) => {
                let is_one_way = links
                    .iter()
                    .any(|(from, to)| !links.contains(&(*to, *from)));
                self.add("cuts", 1);
                self.add("nft_cuts", u64::from(own_hosts));
                self.add("nft_one_way", u64::from(own_hosts && is_one_way));
            }
            Fault::Packets(loss, _) if loss.only_on.is_some() => self.add("nft_one_network", 1),
            Fault::Packets(..) => self.add("nft_lossy", 1),
            Fault::Links(LinkFault::Hold, _) => self.add("holds", 1),
            Fault::Links(LinkFault::Delay(_) | LinkFault::Jitter(_) | LinkFault::Rate(_), _) => {
                self.add("delays", 1)
            }
            Fault::Links(LinkFault::Replay, _) => self.add("replays", 1),
            Fault::Links(LinkFault::Flip(_), links) => self.add("flips", links.len() as u64),
            Fault::Links(LinkFault::End(_), links) => self.add("breaks", links.len() as u64),
        }
    }
}
