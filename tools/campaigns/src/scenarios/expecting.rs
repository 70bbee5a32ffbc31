//! What a story expects, and how that is seen: by the writer, and in what the daemons answer to an operator.

use std::fs;
use std::time::Duration;

use replicator::types::{DiskState, Role, ViewCause};
use testkit::clock::now;
use testkit::cluster::{A, B, Cluster, NAMES, RESOURCE};
use testkit::error::{Result, ensure};
use twinblk_api::{Reply, ResourceStatus, Verb, WhyReport};
use twinblk_quorum::controller::Timing;

use super::steps::Story;
use super::story::Fact;

/// Longer than a takeover takes.
const QUIET: Duration = Timing::DEFAULT.grant.saturating_add(Duration::from_secs(1));
/// The writer has read by then what was answered before a fault.
const READ_WITHIN: Duration = Duration::from_secs(1);

impl Story<'_> {
    pub(super) fn serves(&mut self, node: usize, in_sync: &[usize]) -> Result<()> {
        let what = format!("{} serves, with the nodes {in_sync:?} in sync", NAMES[node]);
        self.wait_for_a_write(&what, node)?;
        self.seen.view = self.cluster.wait_writing(&self.writer, &what, |cluster| {
            let view = resource(cluster, node)
                .filter(|own| is_served(own, in_sync))?
                .view?;
            // The next fault may need the peer to know that it counts.
            let knows = |peer: ResourceStatus| {
                peer.view == Some(view) && peer.disk(0) == Some(DiskState::UpToDate)
            };
            (in_sync.len() == 1 || knows(resource(cluster, A + B - node)?)).then_some(view)
        })?;
        self.wait_for_a_write(&what, node)
    }

    pub(super) fn serves_all(&mut self, node: usize, in_sync: &[usize]) -> Result<()> {
        self.serves(node, in_sync)?;
        let what = format!("{} serves all resources like that", NAMES[node]);
        self.cluster.wait_writing(&self.writer, &what, |cluster| {
            let mut all = cluster.typed_status(node, None)?.resources;
            all.retain(|resource| is_served(resource, in_sync));
            (all.len() > self.row.others).then_some(())
        })
    }

    pub(super) fn whole(&mut self) -> Result<()> {
        self.cluster.wait_for_write(&self.writer, now())?;
        self.cluster.wait_up_to_date()
    }

    pub(super) fn undisturbed(&mut self) -> Result<()> {
        let node = self.writer.serving();
        self.cluster.write_for(&self.writer, QUIET)?;
        self.wait_for_a_write("writes go on", node)?;
        let was = self.seen.view;
        let is = resource(self.cluster, node).and_then(|resource| resource.view);
        ensure(is == Some(was), format!("view {was} has become {is:?}"))
    }

    pub(super) fn refuses(&mut self, node: usize, precondition: &str) -> Result<()> {
        let what = format!("`why` on {} says no to {precondition}", NAMES[node]);
        self.cluster.wait_writing(&self.writer, &what, |cluster| {
            let mut checks = why(cluster, node)?.preconditions.into_iter();
            let is_unmet =
                checks.any(|check| check.name == precondition && check.met == Some(false));
            is_unmet.then_some(())
        })
    }

    pub(super) fn nobody_serves(&mut self) -> Result<()> {
        let from = now();
        self.cluster.write_for(&self.writer, QUIET)?;
        if let Some((at, node)) = self.writer.progress().last {
            let otherwise = format!("{} has acknowledged a write", NAMES[node]);
            ensure(at <= self.struck + READ_WITHIN, otherwise)?;
        }
        self.seen.silences.push((from, now()));
        Ok(())
    }

    pub(super) fn says(&mut self, node: usize, fact: Fact) -> Result<()> {
        let what = format!("the status of {} says {fact:?}", NAMES[node]);
        self.cluster.wait_writing(&self.writer, &what, |cluster| {
            fact.is_in(&cluster.query_status(node)?).then_some(())
        })
    }

    pub(super) fn undecided(&mut self, node: usize, cause: ViewCause) -> Result<()> {
        let cause = format!("{cause:?}");
        let what = format!("{} has an undecided view ({cause})", NAMES[node]);
        self.cluster.wait_writing(&self.writer, &what, |cluster| {
            let Reply::Quorum(report) = cluster.ask(node, Verb::Quorum)? else {
                return None;
            };
            let ballots = report.resources.iter();
            let mut views = ballots.filter_map(|it| it.accepted_view.as_ref());
            let is_undecided = views.any(|view| view.cause == cause && !view.committed);
            is_undecided.then_some(())
        })
    }

    pub(super) fn note_disk(&mut self, node: usize) -> Result<()> {
        self.seen.disk = fs::read(self.cluster.disk(node))?;
        Ok(())
    }

    pub(super) fn disk_unchanged(&mut self, node: usize) -> Result<()> {
        self.cluster.write_for(&self.writer, QUIET / 2)?;
        let is_same = fs::read(self.cluster.disk(node))? == self.seen.disk;
        ensure(is_same, format!("the disk of {} has changed", NAMES[node]))
    }

    pub(super) fn stalled(&mut self, least: Duration, most: Duration) -> Result<()> {
        let stall = self.writer.progress().stall;
        self.writer.reset_stall();
        self.bound("stall", stall, least, most);
        Ok(())
    }

    pub(super) fn all_taken_over(&mut self, node: usize, most: Duration) -> Result<()> {
        let status = self.cluster.typed_status(node, None);
        let all = status.map(|status| status.resources).unwrap_or_default();
        let takeovers = all.iter().flat_map(|it| &it.failovers);
        let once = takeovers.filter(|it| it.took.count == 1);
        let seconds: Vec<f64> = once.map(|it| it.took.sum_seconds).collect();
        let count = seconds.len();
        ensure(count > self.row.others, format!("only {count} takeovers"))?;
        let last = Duration::try_from_secs_f64(seconds.into_iter().fold(0.0, f64::max));
        let extra = last.map_or(Duration::MAX, |it| it.saturating_sub(Timing::DEFAULT.grant));
        let what = format!("the last of {count} takeovers after the grant and");
        self.bound(&what, extra, Duration::ZERO, most);
        Ok(())
    }

    /// Notes a measured time, and whether it is within its bounds.
    fn bound(&mut self, what: &str, time: Duration, least: Duration, most: Duration) {
        let figure = format!("{what} {} ms", time.as_millis());
        if !(least..=most).contains(&time) {
            let late = format!("{figure}, not within {least:?} to {most:?}");
            self.outcome.late.push(late);
        }
        self.outcome.figures.push(figure);
    }

    /// Waits until `node` acknowledges one more write.
    fn wait_for_a_write(&mut self, what: &str, node: usize) -> Result<()> {
        let since = now();
        self.cluster.wait_writing(&self.writer, what, |_| {
            let (at, by) = self.writer.progress().last?;
            (at > since && by == node).then_some(())
        })
    }
}

/// Whether a node reports both replicas as UpToDate.
fn resource(cluster: &Cluster, node: usize) -> Option<ResourceStatus> {
    cluster.query_status(node)?.resources.pop()
}

/// The node's answer to `why`.
pub(super) fn why(cluster: &Cluster, node: usize) -> Option<WhyReport> {
    let resource = RESOURCE.to_owned();
    match cluster.ask(node, Verb::Why { resource })? {
        Reply::Why(report) => Some(*report),
        _ => None,
    }
}

fn is_served(resource: &ResourceStatus, in_sync: &[usize]) -> bool {
    let wanted = in_sync.iter().map(|node| NAMES[*node]);
    resource.role == Some(Role::Primary) && resource.in_sync.iter().map(String::as_str).eq(wanted)
}
