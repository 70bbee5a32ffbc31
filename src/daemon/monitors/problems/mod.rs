//! Reports the problems of `status` once they have lasted for a while, and again when they are over.
//!
//! `ProblemMonitor`, a background monitor, logs each problem. `WorstProblems` chooses the one worst problem of each
//! resource, for which the hook thread calls the hook `problem`. Both debounce with `Debounced`. The submodules are
//! monitors that find further problems, or send notifications. The board is the daemon's shared state, and its
//! generation counts its changes.

pub(crate) mod domains;
pub(crate) mod guest_risks;
pub(crate) mod notify;
pub(crate) mod self_check;

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::{Code, Problem, Status};

use super::scheduler::{Monitor, Node};
use twinblk_os::log::message_ids;

/// How long a problem must last, or be gone, before it is reported: a `move`, a restart and a short resync are not
/// worth a page at night.
const DEBOUNCE_TIME: Duration = Duration::from_secs(3);

/// How often the monitor looks at the status, if anything changed: rarely enough to cost nothing with hundreds of
/// resources whose counters change all the time.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Logs problems that have lasted, and their ends.
#[derive(Default)]
pub(crate) struct ProblemMonitor {
    problems: ProblemLog,
    /// The generation of the board that was last examined.
    generation: u64,
}

impl Monitor for ProblemMonitor {
    fn interval(&self) -> Duration {
        let next = self.problems.next_deadline();
        next.map_or(CHECK_INTERVAL, |at| {
            at.since(clock::now()).min(CHECK_INTERVAL)
        })
    }

    fn run(&mut self, node: &Node) {
        let generation = node.daemon.read(|board| board.generation);
        let now = clock::now();
        if generation != self.generation
            || self.problems.next_deadline().is_some_and(|at| at <= now)
        {
            self.generation = generation;
            self.problems.log(now, &node.reporter.status(None));
        }
    }
}

/// Whether each problem was logged, by resource and id.
#[derive(Debug, Default)]
struct ProblemLog(BTreeMap<(Option<String>, Code), Debounced<bool>>);

impl ProblemLog {
    /// Logs each problem that has now lasted long enough, and the end of each that has been gone as long.
    fn log(&mut self, now: Instant, status: &Status) {
        let mut present = BTreeMap::<_, Vec<Problem>>::new();
        for problem in status.problems().into_iter().filter(is_unexpected) {
            let key = (problem.resource.clone(), problem.id);
            self.0.entry(key.clone()).or_default();
            present.entry(key).or_default().push(problem);
        }
        for (key, state) in &mut self.0 {
            let problems = present.get(key);
            state.observe(now, problems.is_some());
            if state.take_due(now, DEBOUNCE_TIME).is_none() {
                continue;
            }
            match problems {
                Some(problems) => problems.iter().for_each(log_problem),
                None => log_end(key.0.as_deref(), key.1),
            }
        }
        self.0.retain(|_, state| state.latest || state.reported);
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.0
            .values()
            .filter_map(|state| state.due(DEBOUNCE_TIME))
            .min()
    }
}

fn log_problem(problem: &Problem) {
    let (resource, id) = (&problem.resource, problem.id.code());
    let parts = [&problem.what].into_iter().chain(&problem.why);
    let parts: Vec<_> = (parts.map(String::as_str))
        .chain(problem.next.iter().map(|step| &**step))
        .collect();
    let text = parts.join("; ");
    // The log names the resource itself.
    let prefix = resource.as_ref().map(|name| format!("{name}: "));
    let text = text
        .strip_prefix(&prefix.unwrap_or_default())
        .unwrap_or(&text);
    let message_id = message_ids::PROBLEM;
    match problem.id.is_warning() {
        true => tracing::warn!(message_id, resource, id, "[{id}] {text}"),
        false => tracing::error!(message_id, resource, id, "[{id}] {text}"),
    }
}

fn log_end(resource: Option<&str>, id: Code) {
    let meaning = id.meaning();
    let meaning = meaning.strip_prefix("Degraded: ").unwrap_or(meaning);
    let message_id = message_ids::PROBLEM;
    tracing::info!(message_id, resource, "{id} no longer applies: {meaning}");
}

/// Whether a problem is an alarm that no operator has caused on purpose.
fn is_unexpected(problem: &Problem) -> bool {
    // An operator has switched these on.
    let ordered = [Code::Standby, Code::Maintenance, Code::AutomationFrozen];
    // The peer logs its own problems, and calls its hooks for them.
    problem.is_alarm()
        && !problem.is(Code::PeerProblem)
        && !ordered.into_iter().any(|id| problem.is(id))
}

/// Chooses the problems that hooks are called for.
#[derive(Debug, Default)]
pub(crate) struct WorstProblems {
    /// By resource; `None`: about the node or the cluster.
    worst: BTreeMap<Option<String>, Debounced<Option<Code>>>,
    /// When each of the node's problems appeared, by resource and id.
    appeared: BTreeMap<(Option<String>, Code), Instant>,
}

impl WorstProblems {
    /// Evaluates a new status. Returns what must be reported now: the resource, and the id of a problem that has
    /// lasted, or `None` if it is over.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        status: &Status,
    ) -> Vec<(Option<String>, Option<Code>)> {
        let names = status.guest_names();
        for (name, debounced) in &mut self.worst {
            if let Some(name) = name
                && !names.contains_key(name.as_str())
            {
                debounced.observe(now, None);
            }
        }
        // A resource has two candidates: the worst of the node's problems that concern it, and its own `problem` in the
        // status. `(None, None)` adds the entry of the node itself.
        let mut worst = self.worst_node_problems(now, status);
        let problems = status.problems();
        let severity = |name: &Option<String>, id: Code| {
            let mut all = problems.iter();
            all.find(|problem| problem.resource == *name && problem.id == id)
                .map(|problem| problem.severity)
        };
        let of_resources = status
            .resources
            .iter()
            .map(|resource| (Some(resource.name.clone()), resource.problem));
        for (name, own) in of_resources.chain([(None, None)]) {
            // On equal severity `max_by_key` takes the last candidate, which is the resource's own problem.
            let candidates = worst.remove(&name).into_iter().chain(own);
            let problem = candidates.max_by_key(|id| severity(&name, *id));
            self.worst.entry(name).or_default().observe(now, problem);
        }
        let due = self.worst.iter_mut().filter_map(|(name, debounced)| {
            let problem = debounced.take_due(now, DEBOUNCE_TIME)?;
            Some((name.clone(), problem))
        });
        let due = due.collect();
        self.worst
            .retain(|_, debounced| debounced.latest.is_some() || debounced.reported.is_some());
        due
    }

    /// For each resource and for the node, the id of the worst of the node's problems, which are those that the status
    /// does not list as a resource's own `problem`. Of equally bad ones the newest counts, so that one that lasts for
    /// days hides no other.
    fn worst_node_problems(
        &mut self,
        now: Instant,
        status: &Status,
    ) -> BTreeMap<Option<String>, Code> {
        let before = std::mem::take(&mut self.appeared);
        let names = status.guest_names();
        let is_listed = |name: &String| names.contains_key(name.as_str());
        let mut ranked = Vec::new();
        // The status lists causes before their effects, and the last entry for a resource wins below. So reverse the
        // list, to prefer the cause.
        let problems = status.node_problems().into_iter();
        for problem in problems.rev().filter(is_unexpected) {
            let key = (problem.resource.filter(is_listed), problem.id);
            let since = before.get(&key).copied().unwrap_or(now);
            self.appeared.insert(key.clone(), since);
            ranked.push(((problem.severity, since), key));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        let mut worst = BTreeMap::new();
        worst.extend(ranked.into_iter().map(|(_, key)| key));
        worst
    }

    /// When to look again although nothing changed.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.worst
            .values()
            .filter_map(|state| state.due(DEBOUNCE_TIME))
            .min()
    }
}

/// A value that is reported once it has been stable for a while.
#[derive(Debug, Default)]
pub(crate) struct Debounced<T> {
    /// The value that was last reported.
    pub(crate) reported: T,
    /// The newest observed value.
    pub(crate) latest: T,
    /// When `latest` last changed.
    since: Instant,
}

impl<T: Clone + PartialEq> Debounced<T> {
    /// Records the current value. A change restarts the waiting time.
    pub(crate) fn observe(&mut self, now: Instant, value: T) {
        if self.latest != value {
            self.latest = value;
            self.since = now;
        }
    }

    /// When the value must be reported; `None` if it has been.
    pub(crate) fn due(&self, lasts: Duration) -> Option<Instant> {
        (self.latest != self.reported).then(|| self.since.plus(lasts))
    }

    /// The value, if it must be reported now. It then counts as reported.
    pub(crate) fn take_due(&mut self, now: Instant, lasts: Duration) -> Option<T> {
        self.due(lasts).filter(|due| now >= *due)?;
        self.reported.clone_from(&self.latest);
        Some(self.reported.clone())
    }
}
