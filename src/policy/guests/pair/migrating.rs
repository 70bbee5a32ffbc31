//! Adds live migrations to the randomised two-host model of the parent module, to test that a migrated guest (a virtual
//! machine) runs only with its newest memory.
//!
//! After each random event, [`World::migrate`] begins a migration, advances it by one [`Stage`], or aborts it. The
//! target's process may run only after the hypervisor has confirmed the migration, and the source has begun to exit,
//! handed the disks over, and sent a *release*. The source's process may linger through any later events. The model's
//! oracle fails if a guest runs whose memory (`knows`) has missed a write. Each `Mutant` removes one rule, to show that
//! the oracle notices.
//!
//! The fake hypervisor is more dangerous than libvirt: it reports the target's process like a newly created one, so a
//! state machine that confuses the two resumes it.

use super::*;

/// A migration, as the move command on its source sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Migration {
    source: usize,
    /// The daemon processes of both hosts when it began.
    lives: [u64; 2],
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Awaited,
    /// The target has a process.
    Sending,
    /// The source is paused, and the target has all of its memory.
    Sent,
    /// The target's answer was lost, so the hypervisor has resumed the source. The command does not know that yet.
    Cancelled,
    /// The hypervisor has confirmed the migration, and the source is exiting or gone.
    Left,
    HandedOver,
    Released,
}

impl World {
    /// Begins a migration, takes it a step further, or gives it up.
    pub(super) fn migrate(&mut self, rng: &mut Rng) {
        let Some(migration) = self.migration else {
            return self.begin_migration();
        };
        let Migration {
            source,
            lives,
            stage,
        } = migration;
        let target = 1 - source;
        let is_same =
            |node: usize| self.hosts[node].guest.is_some() && self.hosts[node].life == lives[node];
        let is_taken = self.hosts[target].activation.is_some();
        if is_taken && self.mutant == Mutant::ReleasesItself {
            return self.release(target);
        }
        // The command on the source may continue although the target's daemon has restarted and forgotten the
        // migration.
        if !is_same(source) || rng.one_in(12) {
            return self.end_migration(source);
        }
        if !self.runs(source) || !self.linked {
            return;
        }
        let has_died = self.hosts[source].vm.is_none();
        let next = match stage {
            Stage::Cancelled if has_died && self.mutant == Mutant::TrustsExit => Some(Stage::Left),
            Stage::Cancelled => (!has_died).then_some(Stage::Cancelled),
            Stage::Awaited if is_same(target) && self.hosts[target].vm.is_none() => {
                self.vms += 1;
                self.hosts[target].vm = Some(Vm {
                    // A partial copy of the memory matches no state of the disk.
                    knows: Some(u64::MAX),
                    is_target: true,
                    ..Vm::new(self.vms)
                });
                Some(Stage::Sending)
            }
            Stage::Awaited => None,
            Stage::Sending => self.send_last_pages(source),
            Stage::Sent if rng.one_in(8) => self.cancel(source),
            Stage::Sent => self.confirm(source, rng.one_in(2)),
            Stage::Left => self.hand_over(source),
            Stage::HandedOver => {
                if is_same(target) {
                    self.release(target);
                }
                Some(Stage::Released)
            }
            Stage::Released => Some(Stage::Released),
        };
        match next {
            Some(stage) => self.migration = Some(Migration { stage, ..migration }),
            None => self.end_migration(source),
        }
    }

    fn begin_migration(&mut self) {
        let (source, target) = (self.owner, 1 - self.owner);
        if !self.runs(source) || !self.runs(target) || !self.linked || self.solo {
            return;
        }
        let [here, there] = [source, target].map(|node| self.hosts[node].guest.as_ref().unwrap());
        let runs = matches!(here.state(), State::Running { .. });
        if !runs || there.state() != State::Off || there.process().is_some() {
            return;
        }
        self.log.push(format!("{:?}: {source} migrates", self.now));
        self.hosts[target].arrival = Arrival::Awaited;
        self.drive(target, |guest, now, out| guest.handle_tick(now, out));
        self.set_stop(source, Stop::Migrates);
        self.migration = Some(Migration {
            source,
            lives: [self.hosts[0].life, self.hosts[1].life],
            stage: Stage::Awaited,
        });
    }

    fn send_last_pages(&mut self, source: usize) -> Option<Stage> {
        let [first, second] = &mut self.hosts;
        let (from, to) = if source == 0 {
            (first, second)
        } else {
            (second, first)
        };
        let from = from.vm.as_mut().filter(|vm| !vm.frozen && !vm.is_exiting)?;
        let to = to
            .vm
            .as_mut()
            .filter(|vm| vm.is_target && !vm.cpu_on && !vm.is_exiting)?;
        from.cpu_on = false;
        to.knows = from.knows;
        Some(Stage::Sent)
    }

    fn cancel(&mut self, source: usize) -> Option<Stage> {
        self.hosts[source].vm.as_mut()?.cpu_on = true;
        Some(Stage::Cancelled)
    }

    fn confirm(&mut self, source: usize, exits_slowly: bool) -> Option<Stage> {
        let host = &mut self.hosts[source];
        host.vm.as_mut()?.is_exiting = true;
        host.vm.take_if(|_| !exits_slowly);
        host.guest.as_mut()?.note_departed();
        Some(Stage::Left)
    }

    fn hand_over(&mut self, source: usize) -> Option<Stage> {
        let target = 1 - source;
        if self.owner != source || self.solo || !self.runs(target) {
            return None;
        }
        self.hosts[source].activation = None;
        self.become_primary(target, PrimaryChange::None);
        Some(Stage::HandedOver)
    }

    fn release(&mut self, target: usize) {
        let host = &mut self.hosts[target];
        if let (Arrival::Awaited, Some((activation, _))) = (host.arrival, host.activation) {
            host.arrival = Arrival::Released { activation };
        }
    }

    fn end_migration(&mut self, source: usize) {
        self.log
            .push(format!("{:?}: {:?} is over", self.now, self.migration));
        self.migration = None;
        self.hosts[1 - source].arrival = Arrival::None;
        if self.hosts[source].stop == Stop::Migrates {
            self.set_stop(source, Stop::No);
        }
    }

    fn set_stop(&mut self, node: usize, stop: Stop) {
        self.hosts[node].stop = stop;
        self.drive(node, |guest, now, out| guest.handle_stop(now, stop, out));
    }
}

#[test]
fn a_migrated_guest_runs_only_with_the_newest_memory() {
    let (mut migrated, mut outran) = (0, 0);
    for seed in 0..RUNS {
        let world = run(Mutant::None, seed, true).unwrap_or_else(|wrong| panic!("{wrong}"));
        migrated += u32::from(world.has_migrated);
        outran += u32::from(world.has_outrun_exit);
    }
    assert!(migrated > 150, "only {migrated} runs migrated a guest");
    assert!(
        outran > 50,
        "only {outran} guests ran before their source had gone"
    );
}

#[test]
fn every_rule_of_migration_taken_away_is_noticed() {
    for mutant in [
        Mutant::ReleasesItself,
        Mutant::ForgetsIncoming,
        Mutant::TrustsExit,
    ] {
        let noticed = (0..4 * RUNS).any(|seed| run(mutant, seed, true).is_err());
        assert!(noticed, "{mutant:?}");
    }
}
