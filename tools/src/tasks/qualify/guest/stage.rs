//! The stage `guest` of `twinadm qualify`: starts, migrates, backs up and restores a tiny test guest, and restarts the
//! daemon under it.
//!
//! The guest writes numbered records without pause. After each step, an audit looks for every acknowledged record on
//! both replicas. The guest's disk is the *scratch resource*, a temporary resource called [`NAME`]. A start is the
//! slowest step, so the sequence needs only one on each host:
//!
//! ```text
//! other host:  start ─ migrate ─┐                    ┌─ stop ─┐
//! this host:                    └─ backup ─ migrate ─┘        └─ restore ─ start ─ restart of the daemon
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use twinblk_api::{ChangeEffect, ConfigChange};

use super::audit::{Audit, audit, ledger};
use super::records::{Ledger, Record};
use super::replica::Replica;
use super::{
    Probe, ask, can_migrate, concurrently, install, next_record, run_command, start, stop_and_move,
    survey,
};
use crate::client::orders::snapshot;
use crate::context::{Context, Failure};
use crate::tasks::config::adjust::apply_files;
use crate::tasks::qualify::hosts::ClusterUnderTest;
use crate::tasks::qualify::key_figures::PAUSE;
use crate::tasks::qualify::outcome::{Check, Figure, Unit};
use crate::tasks::qualify::run::{Run, describe};
use crate::tasks::qualify::scratch::{self, NAME};
use crate::tasks::qualify::text::quantity;

const START: &str = "guest-start";
const BACKUP: &str = "backup";
const MIGRATION: &str = "live-migration";
const RESTORE: &str = "restore";
const RESTART: &str = "daemon-restart";

/// Under KVM, a longer pause is a warning: it is several times the usual one, and clients begin to time out.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The least time that a step is expected to take.
const STEP_TIME_MIN: Duration = Duration::from_secs(5);

/// The description of this stage in the printed plan. `may_disturb` is `--disturb`, which allows pausing other
/// resources.
pub(in crate::tasks::qualify) fn announcement(
    hosts: &ClusterUnderTest,
    may_disturb: bool,
) -> Result<String, Failure> {
    let here = hosts.on(&hosts.node);
    let migrate = if can_migrate(&here)? { " migrate," } else { "" };
    let restart = match restart_obstacle(&here, may_disturb)? {
        None => ", and restart the daemon",
        Some(_) => "",
    };
    Ok(format!(
        "start,{migrate} back up and restore a tiny guest{restart}"
    ))
}

/// Runs the sequence in the module's diagram, and records each check in `run`.
pub(in crate::tasks::qualify) fn run(run: &Run<'_>) -> Result<(), Failure> {
    let (platform, findings) = survey(run);
    // `check_in` signals that this process is not hung, and returns an error after Ctrl-C.
    run.check_in()?;
    run.record_all(findings);
    let Some(platform) = platform else {
        skip_all(run);
        return Ok(());
    };
    install(run, &platform).inspect_err(|_| skip_all(run))?;
    let mut stage = Stage {
        run,
        pause_max: platform.uses_kvm.then_some(PAUSE_MAX),
        running: None,
    };
    let (node, peer) = (run.node.as_str(), run.peer.as_str());
    stage.start(peer)?;
    stage.migrate(peer, node)?;
    if stage.host() == Some(node) {
        let backup = stage.back_up()?;
        stage.migrate(node, peer)?;
        stage.restore(backup)?;
        stage.start(node)?;
        return stage.restart_daemon();
    }
    // Without a migration, the checks of this host still work.
    if can_migrate(run.context)? {
        let message = format!("the guest has not migrated from {peer}");
        run.record(Check::skipped(MIGRATION, message).about(format!("{node} to {peer}")));
    }
    stage.start(node)?;
    stage.restart_daemon()?;
    let backup = stage.back_up()?;
    stage.restore(backup)
}

fn skip_all(run: &Run<'_>) {
    for id in [START, BACKUP, MIGRATION, RESTORE, RESTART] {
        run.record(Check::skipped(
            id,
            "it needs a guest that both hosts can run",
        ));
    }
}

/// The state that the checks of this stage share.
struct Stage<'a> {
    run: &'a Run<'a>,
    /// The longest pause that passes without a warning; `None` for an emulated guest, whose pauses say little about
    /// real ones.
    pause_max: Option<Duration>,
    /// The host on which the guest runs, and its last known record; `None` while it does not run.
    running: Option<(&'a str, Record)>,
}

/// A backup of the test guest, with the records that a restore must and must not bring back.
struct Backup {
    directory: String,
    /// The records that were acknowledged before it began.
    records: Ledger,
    /// A record that was written after it had ended.
    later: Record,
}

/// What the guest has noticed of an interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Paused(Duration),
    Rebooted,
}

impl<'a> Stage<'a> {
    fn start(&mut self, node: &'a str) -> Result<(), Failure> {
        if !self.has_time(START, node, 1) {
            return Ok(());
        }
        self.run.step(&format!("starting the guest on {node}"));
        self.running = None;

        let started = stop_and_move(self.run, node).and_then(|()| start(self.run, node));
        let (record, time) = match started {
            Ok(started) => started,
            Err(failure) => {
                let message = format!("it cannot start guests: {}", describe(&failure));
                return self.fail(START, node, node, message);
            }
        };
        self.running = Some((node, record));
        let message = format!("the guest writes {} after the command", seconds(time));
        let figure = Figure::seconds("time to start", time.as_secs_f64());
        self.run
            .record(Check::passed(START, message).about(node).with(figure));
        self.audit(&format!("the start on {node}"))
    }

    fn back_up(&mut self) -> Result<Option<Backup>, Failure> {
        let (run, node) = (self.run, self.run.node.as_str());
        if !self.runs_on(BACKUP, node, node) || !self.has_time(BACKUP, node, 2) {
            return Ok(None);
        }
        run.step(&format!("backing the guest up on {node}"));
        let directory = scratch::directory(run.context)?.join("backup");
        let directory = directory.to_string_lossy().into_owned();
        let records = ledger(run)?;
        let words = ["backup", NAME, "--to", &directory, "--no-guest-state"];
        let later = self.interrupt(BACKUP, node, "the backup", node, &words)?;
        Ok(later.map(|later| Backup {
            directory,
            records,
            later,
        }))
    }

    fn migrate(&mut self, from: &'a str, to: &'a str) -> Result<(), Failure> {
        let (run, subject) = (self.run, format!("{from} to {to}"));
        if !can_migrate(run.context)? {
            let message = "the guest's memory travels within TLS, and [net] tls is \"off\"";
            run.record(Check::optional(MIGRATION, message).about(subject));
            return Ok(());
        }
        if !self.runs_on(MIGRATION, &subject, from) || !self.has_time(MIGRATION, &subject, 2) {
            return Ok(());
        }
        run.step(&format!("migrating the guest to {to}"));
        let event = format!("the migration to {to}");
        self.interrupt(MIGRATION, &subject, &event, to, &["move", NAME, to])?;
        Ok(())
    }

    /// Restores the backup over the volume, which must then have the records from before it, and none of the latest.
    fn restore(&mut self, backup: Option<Backup>) -> Result<(), Failure> {
        let (run, node) = (self.run, self.run.node.as_str());
        let Some(backup) = backup else {
            run.record(Check::skipped(RESTORE, "there is no backup").about(node));
            return Ok(());
        };
        if !self.has_time(RESTORE, node, 2) {
            return Ok(());
        }
        run.step(&format!("restoring the backup on {node}"));
        self.running = None;
        // Stop the guest, and make this host the Primary, so that the restore can overwrite the volume.
        stop_and_move(run, node)?;
        // Empty the journals of acknowledged records, so that later audits do not count the rolled-back ones as lost.
        for host in run.both() {
            ask::<()>(run, host, Probe::EmptyJournal)?;
        }
        let consent = format!("--yes-lose={NAME}");
        if let Err(failure) = run_command(
            run,
            &["restore", &backup.directory, "--into", NAME, &consent],
        ) {
            return self.fail(RESTORE, node, node, describe(&failure));
        }
        // Neither replica may lack a record from before the backup, and both must lack the one from after it.
        let audit = Audit::of(run, &backup.records)?;
        let check = if !audit.losses.is_empty() {
            audit.check(RESTORE)
        } else if Audit::of(run, &Ledger::of([backup.later]))?.losses.len() < run.both().len() {
            Check::failed(
                RESTORE,
                "a replica still has a record from after the backup",
            )
        } else {
            Check::passed(
                RESTORE,
                "both replicas have the records from before the backup, and no later one",
            )
        };
        run.record(check.about(node));
        Ok(())
    }

    fn restart_daemon(&mut self) -> Result<(), Failure> {
        let (run, node) = (self.run, self.run.node.as_str());
        if let Some(check) = restart_obstacle(&run.on(node), run.plan.may_disturb)? {
            run.record(check.about(node));
            return Ok(());
        }
        if !self.runs_on(RESTART, node, node) || !self.has_time(RESTART, node, 1) {
            return Ok(());
        }
        run.step(&format!("restarting the daemon on {node}"));
        let event = "the restart of the daemon";
        self.interrupt(RESTART, node, event, node, &["reexec"])?;
        Ok(())
    }

    /// Runs the twinadm command `words`, which the guest must survive without a reboot, and after which it must write
    /// on `host`. Records the longest pause of its writes as the check `id`, and returns a later record, if there is
    /// one. `event` names the command in the audit's subject.
    fn interrupt(
        &mut self,
        id: &str,
        subject: &str,
        event: &str,
        host: &'a str,
        words: &[&str],
    ) -> Result<Option<Record>, Failure> {
        let (run, is_over) = (self.run, AtomicBool::new(false));
        let Some((_, before)) = self.running else {
            return Ok(None);
        };
        let replica = Replica::here(run.context)?;
        let act = || {
            let after = run_command(run, words).and_then(|()| next_record(run, host));
            is_over.store(true, Ordering::Relaxed);
            after
        };
        let (after, pause) = concurrently(act, || replica.longest_pause(before.number, &is_over));
        let after = match after {
            Ok(after) => after,
            Err(failure) => {
                self.fail(id, subject, host, describe(&failure))?;
                return Ok(None);
            }
        };
        self.running = Some((host, after));
        // The guest chooses a new stamp for its records at each boot.
        let effect = match after.stamp == before.stamp {
            true => Effect::Paused(pause?),
            false => Effect::Rebooted,
        };
        run.record(effect.check(id, self.pause_max).about(subject));
        self.audit(event)?;
        Ok(Some(after))
    }

    fn audit(&self, event: &str) -> Result<(), Failure> {
        let check = audit(self.run)?;
        self.run.record(check.about(format!("after {event}")));
        Ok(())
    }

    /// Records a failed check. After Ctrl-C, which is then the likely cause, `check_in` returns an error and nothing is
    /// recorded. The failed command's own advice is replaced: it would name the scratch resource, which is gone when
    /// the user reads the report.
    fn fail(&self, id: &str, subject: &str, node: &str, message: String) -> Result<(), Failure> {
        self.run.check_in()?;
        let next = format!(
            "for more, on {node}: journalctl -u twinblkd -u libvirtd; then: twinadm qualify --only guest"
        );
        self.run
            .record(Check::failed(id, message).about(subject).next(next));
        Ok(())
    }

    fn host(&self) -> Option<&'a str> {
        self.running.map(|(host, _)| host)
    }

    /// Records a skipped check unless the guest runs on `node`.
    fn runs_on(&self, id: &str, subject: &str, node: &str) -> bool {
        let runs = self.host() == Some(node);
        if !runs {
            let message = format!("the guest does not run on {node}");
            self.run.record(Check::skipped(id, message).about(subject));
        }
        runs
    }

    /// Reserves `steps` steps of the run's time limit for the check `id`. If too little is left, records the check as
    /// skipped, and returns false. The backup, migration and restore ask for two steps, so that time remains for the
    /// guest's second start.
    fn has_time(&self, id: &str, subject: &str, steps: u32) -> bool {
        // A step is expected to take as long as a start did on these hosts.
        let step_time = self.run.longest_start().max(STEP_TIME_MIN);
        self.run.reserve(id, subject, step_time * steps)
    }
}

impl Effect {
    fn check(self, id: &str, pause_max: Option<Duration>) -> Check {
        let Self::Paused(pause) = self else {
            return Check::failed(id, "the guest has lost its memory, and has booted again")
                .next("for the cause, on both hosts: journalctl -u twinblkd");
        };
        let message = format!("the guest's writes paused for {}", seconds(pause));
        let figure = Figure::seconds(PAUSE, pause.as_secs_f64());
        let check = match pause_max.filter(|max| pause > *max) {
            None => Check::passed(id, message),
            Some(max) => Check::warning(id, format!("{message}, more than {}", seconds(max))).next(
                "look for a busy host or a slow disk: twinadm qualify --only readiness,speed",
            ),
        };
        let limit = pause_max.map(|max| max.as_secs_f64());
        check.with(Figure { limit, ..figure })
    }
}

/// A skipped check with the reason, if this host's daemon must not be restarted. During a restart the guests of this
/// host wait for their disks, and those of the peer lose their mirror, so every other resource that is up would be
/// disturbed.
fn restart_obstacle(here: &Context, may_disturb: bool) -> Result<Option<Check>, Failure> {
    let resources = snapshot(here, None)?.resources;
    let other = resources
        .iter()
        .find(|resource| resource.up && resource.name != NAME);
    if let Some(other) = other.filter(|_| !may_disturb) {
        let message = format!(
            "it would pause the I/O of other resources, such as {}",
            other.name
        );
        let next = "to allow that: twinadm qualify --only guest --disturb";
        return Ok(Some(Check::optional(RESTART, message).next(next)));
    }
    // A restart would put unapplied edits of the configuration into force. A dry run of `adjust` finds them.
    let pending = match apply_files(here, None, true) {
        Ok(changes) => {
            pending_edit(&changes).map(|key| format!("it would put an edit into force: {key}"))
        }
        Err(report) => Some(format!("it would read the files again: {}", report.what)),
    };
    let next = "to see what waits: twinadm adjust --dry-run";
    Ok(pending.map(|message| Check::skipped(RESTART, message).next(next)))
}

/// The key of the first configuration edit that a restart of the daemon would put into force.
fn pending_edit(changes: &[ConfigChange]) -> Option<&str> {
    // Both effects mean that the edit applies only to metadata that are created later, so a restart changes nothing.
    // With `ForNewMetadata`, `twinadm resize` can still change an existing volume; with `OnlyForNewMetadata`, nothing
    // can.
    use ChangeEffect::{ForNewMetadata, OnlyForNewMetadata};
    let mut all = changes.iter();
    let edit = all.find(|change| !matches!(change.effect, ForNewMetadata | OnlyForNewMetadata))?;
    Some(&edit.key)
}

fn seconds(time: Duration) -> String {
    quantity(time.as_secs_f64(), Unit::Seconds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::qualify::outcome::Verdict;

    #[test]
    fn an_edit_that_a_restart_would_apply_is_named() {
        let change = |key: &str, effect| ConfigChange {
            key: key.to_owned(),
            from: None,
            to: None,
            effect,
        };
        let changes = [
            change("web.volume[0].size", ChangeEffect::ForNewMetadata),
            change("net.tls", ChangeEffect::WaitsForRestart),
        ];
        assert_eq!(pending_edit(&changes[..1]), None);
        assert_eq!(pending_edit(&changes), Some("net.tls"));
    }

    #[test]
    fn a_reboot_fails_and_a_long_pause_warns_only_under_kvm() {
        let (long, kvm) = (Effect::Paused(2 * PAUSE_MAX), Some(PAUSE_MAX));
        for (effect, pause_max, verdict) in [
            (Effect::Paused(PAUSE_MAX), kvm, Verdict::Passed),
            (long, kvm, Verdict::Warning),
            (long, None, Verdict::Passed),
            (Effect::Rebooted, None, Verdict::Failed),
        ] {
            assert_eq!(effect.check(MIGRATION, pause_max).verdict, verdict);
        }
    }
}
