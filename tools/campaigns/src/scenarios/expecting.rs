//! What a story expects, and how that is seen: by the writer, and in what the daemons answer to an operator.

use std::fs;
use std::time::Duration;

use replicator::admin::{ResourceStatus, Response, Verb, WhyReport};
use replicator::types::{DiskState, Role, ViewCause};
use testkit::clock::now;
use testkit::cluster::{A, B, Cluster, NAMES, RESOURCE, both_up_to_date};
use testkit::error::TestError;
use twinblk_control::controller::Timing;

use super::stage::Stage;
use super::story::Fact;

/// Longer than a takeover takes.
const QUIET: Duration = Timing::DEFAULT.grant.saturating_add(Duration::from_secs(1));
/// The writer has read by then what was answered before a fault.
const READ_WITHIN: Duration = Duration::from_secs(1);

impl Stage<'_> {
    pub(super) fn serves(&mut self, node: usize, in_sync: &[usize]) -> Result<(), TestError> {
        let what = format!("{} serves, {}", NAMES[node], in_sync_words(in_sync));
        let mut view = None;
        self.wait_for_a_write(&what, Some(node))?;
        self.wait(&what, |stage| {
            let own = stage.resource(node);
            view = own
                .filter(|it| is_served(it, in_sync))
                .and_then(|it| it.view);
            // The next fault may need the peer to know that it counts.
            let knows =
                |it: ResourceStatus| it.view == view && it.disk(0) == Some(DiskState::UpToDate);
            view.is_some()
                && (in_sync.len() == 1 || stage.resource(A + B - node).is_some_and(knows))
        })?;
        self.view = view;
        self.wait_for_a_write(&what, Some(node))
    }

    pub(super) fn serves_all(&mut self, node: usize, in_sync: &[usize]) -> Result<(), TestError> {
        self.serves(node, in_sync)?;
        let what = format!("{} serves all, {}", NAMES[node], in_sync_words(in_sync));
        self.wait(&what, |stage| {
            let all = stage.all_resources(node);
            all.iter().filter(|it| is_served(it, in_sync)).count() > stage.row.others
        })
    }

    pub(super) fn whole(&mut self) -> Result<(), TestError> {
        self.wait_for_a_write("writes are acknowledged again", None)?;
        self.wait("both replicas are UpToDate", |stage| {
            is_whole(stage.cluster)
        })
    }

    pub(super) fn undisturbed(&mut self) -> Result<(), TestError> {
        let node = self.writer.progress().last.map_or(A, |(_, node)| node);
        self.hold(now() + QUIET, |_| Ok(()))?;
        self.wait_for_a_write("writes go on", Some(node))?;
        let (was, is) = (self.view, self.resource(node).and_then(|it| it.view));
        expect(was == is, || format!("the view was {was:?}, and is {is:?}"))
    }

    pub(super) fn refuses(&mut self, node: usize, precondition: &str) -> Result<(), TestError> {
        let what = format!("`why` on {} says no to {precondition}", NAMES[node]);
        self.wait(&what, |stage| {
            let checks = why(stage.cluster, node).map(|it| it.preconditions);
            let mut checks = checks.into_iter().flatten();
            checks.any(|it| it.name == precondition && it.met == Some(false))
        })
    }

    pub(super) fn nobody_serves(&mut self) -> Result<(), TestError> {
        let from = now();
        self.hold(from + QUIET, |stage| {
            let last = stage.writer.progress().last;
            let late = last.filter(|(at, _)| *at > stage.struck + READ_WITHIN);
            late.map_or(Ok(()), |(_, node)| {
                let words = format!("{} has acknowledged a write", NAMES[node]);
                Err(TestError::Unexpected(words))
            })
        })?;
        self.silences.push((from, now()));
        Ok(())
    }

    pub(super) fn says(&mut self, node: usize, fact: Fact) -> Result<(), TestError> {
        let what = format!("the status of {} says {fact:?}", NAMES[node]);
        self.wait(&what, |stage| {
            stage
                .cluster
                .query_status(node)
                .is_some_and(|it| fact.is_in(&it))
        })
    }

    pub(super) fn undecided(&mut self, node: usize, cause: ViewCause) -> Result<(), TestError> {
        let cause = format!("{cause:?}");
        let what = format!("{} has an undecided view ({cause})", NAMES[node]);
        self.wait(&what, |stage| {
            let Some(Response::Quorum(report)) = stage.cluster.ask(node, Verb::Quorum) else {
                return false;
            };
            let ballots = report.resources.iter();
            let mut views = ballots.filter_map(|it| it.accepted_view.as_ref());
            views.any(|view| view.cause == cause && !view.committed)
        })
    }

    pub(super) fn note_disk(&mut self, node: usize) -> Result<(), TestError> {
        self.noted_disk = self.disk(node)?;
        Ok(())
    }

    pub(super) fn disk_unchanged(&mut self, node: usize) -> Result<(), TestError> {
        self.hold(now() + QUIET / 2, |_| Ok(()))?;
        expect(self.disk(node)? == self.noted_disk, || {
            format!("the disk of {} was written to", NAMES[node])
        })
    }

    pub(super) fn stalled(&mut self, least: Duration, most: Duration) {
        let stall = self.writer.progress().stall;
        self.writer.reset_stall();
        self.bound("stall", stall, least, most);
    }

    pub(super) fn all_taken_over(&mut self, node: usize, most: Duration) -> Result<(), TestError> {
        let all = self.all_resources(node);
        let takeovers = all.iter().flat_map(|it| &it.failovers);
        let once = takeovers.filter(|it| it.took.count == 1);
        let seconds: Vec<f64> = once.map(|it| it.took.sum_seconds).collect();
        let count = seconds.len();
        expect(count > self.row.others, || {
            format!("status has the times of {count} takeovers")
        })?;
        let last = Duration::try_from_secs_f64(seconds.into_iter().fold(0.0, f64::max));
        let extra = last.map_or(Duration::MAX, |it| it.saturating_sub(Timing::DEFAULT.grant));
        let what = format!("the last of {count} takeovers after the grant and");
        self.bound(&what, extra, Duration::ZERO, most);
        Ok(())
    }

    /// Notes a measured time, and whether it is within its bounds.
    fn bound(&mut self, what: &str, time: Duration, least: Duration, most: Duration) {
        let figure = format!("{what} {} ms", time.as_millis());
        if time < least {
            self.late.push(format!("{figure}, less than {least:?}"));
        } else if time > most {
            self.late.push(format!("{figure}, more than {most:?}"));
        }
        self.figures.push(figure);
    }

    /// Waits until one more write is acknowledged, by this node if one is named.
    fn wait_for_a_write(&mut self, what: &str, by: Option<usize>) -> Result<(), TestError> {
        let since = now();
        self.wait(what, |stage| {
            let last = stage.writer.progress().last;
            last.is_some_and(|(at, node)| at > since && by.is_none_or(|by| by == node))
        })
    }

    fn resource(&self, node: usize) -> Option<ResourceStatus> {
        self.cluster.query_status(node)?.resources.pop()
    }

    fn all_resources(&self, node: usize) -> Vec<ResourceStatus> {
        match self.cluster.ask(node, Verb::Status { resource: None }) {
            Some(Response::Status(status)) => status.resources,
            _ => Vec::new(),
        }
    }

    fn disk(&self, node: usize) -> Result<Vec<u8>, TestError> {
        fs::read(self.cluster.disk(node)).map_err(|error| TestError::io("reading a disk", error))
    }
}

/// Whether a node reports both replicas as UpToDate.
fn is_whole(cluster: &Cluster) -> bool {
    let mut looks = [A, B]
        .into_iter()
        .filter_map(|node| cluster.query_status(node));
    looks.any(|status| both_up_to_date(&status))
}

/// The node's answer to `why`.
pub(super) fn why(cluster: &Cluster, node: usize) -> Option<WhyReport> {
    let resource = RESOURCE.to_owned();
    match cluster.ask(node, Verb::Why { resource })? {
        Response::Why(report) => Some(*report),
        _ => None,
    }
}

fn is_served(resource: &ResourceStatus, in_sync: &[usize]) -> bool {
    let wanted = in_sync.iter().map(|node| NAMES[*node]);
    resource.role == Some(Role::Primary) && resource.in_sync.iter().map(String::as_str).eq(wanted)
}

fn in_sync_words(nodes: &[usize]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| NAMES[*node]).collect();
    format!("with {} in sync", names.join(" and "))
}

fn expect(is_so: bool, otherwise: impl FnOnce() -> String) -> Result<(), TestError> {
    match is_so {
        true => Ok(()),
        false => Err(TestError::Unexpected(otherwise())),
    }
}
