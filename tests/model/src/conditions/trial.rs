//! The cells of one action: a cluster with one guest for each condition, the action, and the checks.
//!
//! An action on one guest takes the guests in turn. An action on the host meets all of them at once, as it does on a real
//! host.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::repeat;
use std::path::Path;
use std::time::Duration;

use testkit::clock::{now, pause};
use testkit::cluster::{A, B, Cluster};
use testkit::error::{Result, ensure};
use testkit::guest::Condition;
use testkit::process::Background;
use testkit::wait::{eventually, holds_within};

use crate::conditions::plan::Row;
use crate::conditions::subject::{SHUTDOWN_TIME, Subject, status};
use crate::conditions::table::{self, Action, Ending, Source, State, Transfer};
use crate::conditions::{TIMEOUT, actions};
use crate::transport::Transport;

const ATTEND_INTERVAL: Duration = Duration::from_millis(200);
/// A command gets this for each of its guests, in addition to [`TIMEOUT`].
const TIME_PER_GUEST: Duration = Duration::from_secs(20);
/// How long the daemons get to do something that they should not: fail a guest back, resume it, or start it.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The result of one cell.
#[derive(Clone, Default)]
pub(crate) struct Verdict {
    pub(crate) faults: Vec<String>,
    /// What the action's command printed.
    pub(crate) output: String,
    history: String,
}

type Cell = (Subject, Verdict);

impl Verdict {
    fn read_history(&mut self, cluster: &Cluster, subject: &Subject) {
        let history = cluster.run_line(A, &format!("history {} --last 100", subject.resource));
        self.history = self.note(history).unwrap_or_default();
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.faults.is_empty()
    }

    fn require(&mut self, holds: bool, otherwise: impl Into<String>) {
        self.note(ensure(holds, otherwise));
    }

    fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result
            .map_err(|error| self.faults.push(error.to_string()))
            .ok()
    }
}

pub(crate) type Verdicts = BTreeMap<(Condition, Transport), Verdict>;

/// Returns a verdict for each condition of the row. After a failure, the logs are in a directory in `reports`.
pub(crate) fn run(row: &Row, programs: &Path, reports: Option<&Path>) -> Verdicts {
    let all_fail = |error: &dyn fmt::Display| {
        let mut verdict = Verdict::default();
        verdict.faults.push(format!("not run: {error}"));
        Verdicts::from_iter(row.cells.iter().copied().zip(repeat(verdict)))
    };
    let has_snapshots = row.action != Action::Backup(Source::Qemu);
    // No lease may end because the machine is busy.
    let mut cluster = match Cluster::in_memory(programs, "relaxed", has_snapshots) {
        Ok(cluster) => cluster,
        Err(error) => return all_fail(&error),
    };
    let mut verdicts = play_row(&mut cluster, row).unwrap_or_else(|error| all_fail(&error));
    if let Some(reports) = reports
        && let Some(verdict) = verdicts.values_mut().find(|it| !it.has_passed())
    {
        let dir = reports.join(row.action.name());
        for host in cluster.hosts_on() {
            let status = cluster.run_line(host, "status");
            cluster.note(status.unwrap_or_else(|error| error.to_string()));
        }
        verdict.faults.push(cluster.save(&dir));
    }
    verdicts
}

fn play_row(cluster: &mut Cluster, row: &Row) -> Result<Verdicts> {
    let subjects = set_up(cluster, row)?.into_iter();
    let mut cells = Vec::from_iter(subjects.zip(repeat(Verdict::default())));
    let round_len = if row.action.is_host_wide() {
        cells.len()
    } else {
        1
    };
    for round in cells.chunks_mut(round_len) {
        if let Err(error) = play(cluster, row.action, round) {
            for (subject, verdict) in round {
                verdict.faults.push(error.to_string());
                drop(subject.release(cluster));
            }
        }
    }
    pause(SETTLE_TIME);
    let mut verdicts = Verdicts::new();
    for (subject, mut verdict) in cells {
        judge(cluster, row.action, &subject, &mut verdict);
        verdicts.insert((subject.condition, subject.transport), verdict);
    }
    cluster.check().map(|()| verdicts)
}

/// Boots the guests on `kvm-a`.
fn set_up(cluster: &mut Cluster, row: &Row) -> Result<Vec<Subject>> {
    cluster.make_keys()?;
    cluster.install_libvirts()?;
    let mut cells = Vec::new();
    for (index, &(condition, transport)) in row.cells.iter().enumerate() {
        // An exit lasts only seconds, so a host-wide action comes to that guest first.
        let priority = if condition == Condition::Exiting {
            0
        } else {
            index + 1
        };
        cells.push(Subject::define(
            cluster, row.action, condition, transport, priority,
        )?);
    }
    cluster.start_nodes()?;
    if cells.iter().any(|cell| cell.is_managed) {
        cluster.run_line(A, "up all")?;
        cluster.run_line(B, "up all")?;
        cluster.run_line(A, "primary all")?;
    }
    let await_ready = || cells.iter().try_for_each(|cell| cell.await_ready(cluster));
    await_ready()?;
    if row
        .cells
        .iter()
        .any(|cell| cell.0 == Condition::Disconnected)
    {
        cluster.run_line(A, "reexec")?;
        await_ready()?;
    }
    // libvirt answers few questions while a process exits, so that guest enters its condition last.
    cells.sort_by_key(|cell| cell.condition == Condition::Exiting);
    Ok(cells)
}

/// Puts these guests into their conditions, carries out the action once, and waits for its effects.
fn play(cluster: &mut Cluster, action: Action, round: &mut [Cell]) -> Result<()> {
    for (subject, _) in round.iter_mut() {
        subject.enter(cluster)?;
    }
    if let Some(line) = actions::command(cluster, action, &round[0].0) {
        run_command(cluster, action, &line, round)?;
    }
    match action {
        Action::Failback(_) => await_failback(cluster, action, &mut round[0].0)?,
        Action::HostReboot(_) => {
            for (subject, verdict) in round.iter_mut() {
                verdict.read_history(cluster, subject);
            }
            cluster.note("kvm-a: SIGTERM");
            cluster.stop(A, TIMEOUT)?;
            cluster.crash(A);
        }
        Action::Failover => {
            for (subject, verdict) in round.iter_mut() {
                verdict.note(check_forecast(cluster, subject));
            }
            cluster.crash(A);
        }
        _ => {}
    }
    for (subject, _) in round.iter_mut() {
        subject.release(cluster)?;
    }
    let begun = now();
    for (subject, verdict) in round {
        let expected = table::fate(action, subject.condition);
        // After a failed command, the fate is only evidence.
        let limit = if verdict.has_passed() {
            TIMEOUT.saturating_sub(begun.elapsed())
        } else {
            Duration::ZERO
        };
        holds_within(limit, || {
            subject.fate(cluster).is_ok_and(|it| it == expected)
        });
    }
    Ok(())
}

/// Both hosts must foretell the fate that [`judge`] then requires of the failover.
fn check_forecast(cluster: &Cluster, subject: &Subject) -> Result<()> {
    let wanted = match table::fate(Action::Failover, subject.condition).state {
        State::Running => "yes",
        _ => "no",
    };
    eventually(TIMEOUT, || {
        let told = [A, B].map(|host| cluster.survival(host, &subject.resource));
        let agrees = told[0] == told[1] && told[0]["verdict"] == wanted;
        ensure(agrees, format!("its verdicts are {told:?}, not {wanted}"))
    })
}

fn run_command(cluster: &Cluster, action: Action, line: &str, round: &mut [Cell]) -> Result<()> {
    cluster.note(format!("kvm-a$ {line}"));
    let command = cluster.twinadm(A, &Vec::from_iter(line.split(' ')));
    let started = Background::start(command, cluster.dir(), true);
    let (mut command, begun) = (started?, now());
    let limit = round.iter().fold(TIMEOUT, |sum, _| sum + TIME_PER_GUEST);
    while command.exit_code().is_none() && begun.elapsed() < limit {
        for (subject, _) in round.iter_mut() {
            let resource = subject.resource.clone();
            let turn = match action {
                // These name all guests in their plan, long before they come to the last one.
                Action::Drain(_) | Action::HostReboot(_) => format!("moving {resource}"),
                _ => subject.guest.name.clone(),
            };
            subject.attend(cluster, || match action {
                Action::Failback(_) => false,
                _ => {
                    !action.is_host_wide()
                        || command.output().is_ok_and(|text| text.contains(&turn))
                        || is_leaving(cluster, &resource)
                }
            })?;
        }
        pause(ATTEND_INTERVAL);
    }
    let (code, took) = (command.exit_code(), begun.elapsed());
    let output = command.output()?;
    cluster.note(format!("{output}exit code: {code:?}"));
    let is_alone = round.len() == 1;
    for (subject, verdict) in round {
        let wanted = table::exit_code(action, subject.condition, subject.transport);
        verdict.output.clone_from(&output);
        let otherwise = format!("`{line}` has the exit code {code:?} after {took:?}, not {wanted}");
        verdict.require(code == Some(wanted), otherwise);
        let has_waited = is_alone && action.shuts_down() && took >= SHUTDOWN_TIME;
        verdict.require(!has_waited, "the command has used up the shutdown time");
        if code == Some(0) {
            let ends_process = action.shuts_down() || action.transfer() == Some(Transfer::Live);
            if ends_process && !matches!(action, Action::Failback(_)) {
                let is_left = subject.has_first_process(cluster);
                verdict.require(!is_left, "the guest's process has outlived the command");
            }
            actions::follow_disk(cluster, action, subject)?;
        }
    }
    Ok(())
}

fn is_leaving(cluster: &Cluster, resource: &str) -> bool {
    let state = status(cluster, A, resource)["guest"]["state"].clone();
    state == "stopping" || state == "running-migrating"
}

/// No command waits for a failback. One that must not happen gets time to begin, and to end again.
fn await_failback(cluster: &Cluster, action: Action, subject: &mut Subject) -> Result<()> {
    let (moves, resource) = (
        table::fate(action, subject.condition).host == B,
        subject.resource.clone(),
    );
    let begun = now();
    while begun.elapsed() < TIMEOUT {
        let is_leaving = is_leaving(cluster, &resource);
        subject.attend(cluster, || is_leaving)?;
        let stays = !moves && !is_leaving && !subject.is_held() && begun.elapsed() > SETTLE_TIME;
        if stays || subject.host(cluster) == Some(B) && !is_handing_over(cluster, &resource) {
            break;
        }
        pause(ATTEND_INTERVAL);
    }
    Ok(())
}

/// A guest that has arrived, but is not resumed yet, would lose the key that ends its shutdown.
fn is_handing_over(cluster: &Cluster, resource: &str) -> bool {
    let state = status(cluster, B, resource)["guest"]["state"].clone();
    state == "incoming" || state == "waiting-for-disk" || state == "starting"
}

fn judge(cluster: &Cluster, action: Action, subject: &Subject, verdict: &mut Verdict) {
    // The host that has killed a guest must know it.
    if subject.is_managed && cluster.try_libvirt(A).is_ok() {
        verdict.read_history(cluster, subject);
    }
    let expected = table::fate(action, subject.condition);
    let Some(fate) = verdict.note(subject.fate(cluster)) else {
        return;
    };
    verdict.require(fate == expected, format!("{fate:?}, not {expected:?}"));
    if action != Action::Failover {
        let is_killed = fate.ending == Ending::Killed;
        // The result of a drain is in the history of each guest, with the kills of the others.
        let tells_kill = |text: &str| {
            let mut about_it = text.lines().filter(|it| it.contains(&subject.guest.name));
            about_it.any(|line| line.contains("killed"))
        };
        let told = [
            ("the output", tells_kill(&verdict.output)),
            ("`history`", tells_kill(&verdict.history)),
        ];
        for (place, _) in told.into_iter().filter(|(_, tells)| *tells != is_killed) {
            verdict.faults.push(match is_killed {
                true => format!("{place} does not name the kill"),
                false => format!("{place} names a kill, but there was none"),
            });
        }
    }
    if verdict.has_passed() {
        if table::exit_code(action, subject.condition, subject.transport) == 0 {
            verdict.note(actions::check_product(cluster, action, subject, fate));
        }
        verdict.note(subject.check_transport(cluster, fate.host));
        verdict.note(subject.check_alive(cluster, fate));
    }
}
