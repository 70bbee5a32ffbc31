//! What the trials of a campaign did and found, counted for `cargo xtask jobs`.

use std::collections::BTreeMap;

use replicator::types::ReplicationProtocol;
use testkit::cluster::{AtMark, Mark, TRUE_CLOCKS};
use testkit::fault_disk::Fault as DiskFault;
use testkit::relay::LinkFault;

use super::plan::{Plan, What, Who};
use super::trial::Outcome;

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

    pub(super) fn add_outcome(&mut self, plan: &Plan, outcome: &Outcome, own_hosts: bool) {
        self.add_faults(outcome.in_resyncs.iter(), own_hosts);
        let verdict = &outcome.verdict;
        self.add("writes", verdict.acknowledged);
        self.add("reads", verdict.reads);
        let is_c = plan.protocol == ReplicationProtocol::C;
        let missing = verdict.lost + verdict.given_up;
        let under_c = |count| if is_c { count } else { 0 };
        self.add("missing_c", under_c(missing - verdict.only_cached));
        self.add("missing_c_caches", under_c(verdict.only_cached));
        self.add("missing_below_c", missing - under_c(missing));
        self.add("failovers", outcome.failovers as u64);
        self.add("surveys", outcome.surveys);
        self.add("probes", outcome.probes);
        self.add("resyncs_hit", outcome.in_resyncs.len() as u64);
        self.add("mark_kills", outcome.deaths_at_marks);
        self.add("mark_stops", outcome.stops_at_marks);
        if let Some(AtMark::Die(Mark::Named(_)) | AtMark::Stop(Mark::Named(_))) = plan.mark {
            self.add(
                "marks_by_name",
                outcome.deaths_at_marks + outcome.stops_at_marks,
            );
        }
        self.add("dropped_packets", outcome.dropped_packets);
        self.add("repaired_blocks", outcome.repaired_blocks);
        self.add("post_mortems", outcome.marked_blocks.len() as u64);
        self.add("marked_blocks", outcome.marked_blocks.iter().sum());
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
        self.add_faults(plan.faults.iter().map(|it| &it.what), own_hosts);
    }

    fn add_faults<'a>(&mut self, whats: impl Iterator<Item = &'a What<Who>>, own_hosts: bool) {
        for what in whats {
            match what {
                What::Kill(nodes) if nodes == &[Who::Arbitrator] => self.add("arbitrator_kills", 1),
                What::Kill(nodes) => self.add("data_kills", nodes.len() as u64),
                What::PowerCut(nodes) => {
                    self.add("power_cuts", 1);
                    self.add("blackouts", u64::from(nodes.len() > 1));
                }
                What::Disk(..) => self.add("disk_stalls", 1),
                What::Stop(_) => self.add("stops", 1),
                What::Links(LinkFault::Cut, links) => {
                    let is_one_way = links
                        .iter()
                        .any(|(from, to)| !links.contains(&(*to, *from)));
                    self.add("cuts", 1);
                    self.add("nft_cuts", u64::from(own_hosts));
                    self.add("nft_one_way", u64::from(own_hosts && is_one_way));
                }
                What::Packets(loss, _) if loss.only_on.is_some() => self.add("nft_one_network", 1),
                What::Packets(..) => self.add("nft_lossy", 1),
                What::Links(LinkFault::Hold, _) => self.add("holds", 1),
                What::Links(LinkFault::Delay(_) | LinkFault::Jitter(_) | LinkFault::Rate(_), _) => {
                    self.add("delays", 1)
                }
                What::Links(LinkFault::Replay, _) => self.add("replays", 1),
                What::Links(LinkFault::Flip(_), links) => self.add("flips", links.len() as u64),
                What::Links(LinkFault::End(_), links) => self.add("breaks", links.len() as u64),
            }
        }
    }
}
