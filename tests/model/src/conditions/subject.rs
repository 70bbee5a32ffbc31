//! The guest of one cell: how it is set up, what holds it in its condition, and what has become of it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use testkit::clock::now;
use testkit::cluster::{A, B, Cluster, HOSTS, NAMES, resource_table, sparse_file};
use testkit::error::{Result, ensure, unexpected};
use testkit::guest::{Condition, Guest, Key, Manner, Record, SlowExit};
use testkit::wait::wait_until;

use crate::conditions::TIMEOUT;
use crate::conditions::table::{Action, Ending, Fate, State, Transfer};
use crate::transport::Transport;

const DISK_LEN: u64 = 2 << 20;

/// How long an I/O error, a shutdown or an exit lasts into an action that waits for its end.
const OBSTACLE_TIME: Duration = Duration::from_secs(3);
/// The shutdown time of a guest that needs no more than a moment of it, also on a busy machine.
pub(crate) const SHUTDOWN_TIME: Duration = Duration::from_secs(40);
/// That of a deaf guest, which always uses it up.
const DEAF_SHUTDOWN_TIME: Duration = Duration::from_secs(2);
/// That of a guest that is slow to exit. Its exit takes as long again, so it ends after its time, but is not deaf.
const SLOW_EXIT_TIME: Duration = Duration::from_secs(12);

pub(crate) struct Subject {
    pub(crate) condition: Condition,
    pub(crate) transport: Transport,
    pub(crate) guest: Guest,
    pub(crate) resource: String,
    /// Whether twinblk manages the guest at present.
    pub(crate) is_managed: bool,
    /// Its record before it entered its condition.
    pub(crate) before: Record,
    action: Action,
    /// Its process on `kvm-a` before the action.
    process: Option<i32>,
    slow_exit: Option<SlowExit>,
    /// When what holds up the action ends.
    obstacle_end: Option<Instant>,
    is_released: bool,
}

impl Subject {
    /// Makes the guest's disks and definitions, and its resource unless the action is to do that. No daemon runs yet.
    pub(crate) fn define(
        cluster: &Cluster,
        action: Action,
        condition: Condition,
        transport: Transport,
        priority: usize,
    ) -> Result<Self> {
        // A drain goes by name, and other actions by priority.
        let name = format!("g{priority:02}-{}", condition.name());
        let resource = format!("vm-{name}");
        // Only a volume can be disconnected, so `protect` is given a further disk of a managed guest.
        let is_managed = action != Action::Protect || condition == Condition::Disconnected;
        let own_disk = cluster.pool(A).join(format!("{name}.raw"));
        let disk = if is_managed {
            cluster.replica(B, &resource)
        } else {
            own_disk.clone()
        };
        let guest = Guest::new(&name, &disk, cluster.dir())?;
        if action == Action::Protect {
            sparse_file(&own_disk, DISK_LEN)?;
            Manner::Idle.install(&own_disk)?;
        }
        let source = format!("<source file='{}'/>", own_disk.display());
        let file_disk = |dev| format!("<disk type='file'>{source}<target dev='{dev}'/></disk>");
        if is_managed {
            let disks = HOSTS.map(|host| cluster.replica(host, &resource));
            let metas = disks.each_ref().map(|disk| disk.with_extension("md"));
            let lines = format!("priority = {priority}\nhold-down = \"500ms\"\n");
            let text = resource_table(&resource, &lines, "", &disks, &metas)
                + &format!("[resource.{resource}.guest]\ndomain = \"{name}\"\n")
                + &guest_table(action, condition, &target_definition(cluster, &name));
            for host in HOSTS {
                fs::write(cluster.definition(host, &resource), &text)?;
                sparse_file(&disks[host], DISK_LEN)?;
            }
            for host in HOSTS {
                cluster.run_line(host, &format!("create-md {resource}"))?;
            }
            for host in HOSTS {
                // On both, since a new resource with blank replicas is not synced.
                Manner::Idle.install(&disks[host])?;
                let line = format!("guest xml {resource} --transport {}", transport.name());
                let mut disks = cluster.run_line(host, &line)?;
                if action == Action::Protect {
                    disks += &file_disk("vdb");
                }
                guest.define(cluster.try_libvirt(host)?, &disks)?;
            }
        } else {
            guest.define(cluster.try_libvirt(A)?, &file_disk("vda"))?;
            cluster.try_libvirt(A)?.run(&["start", &name])?;
        }
        Ok(Self {
            condition,
            // `protect` gives a plain guest the default.
            transport: if is_managed {
                transport
            } else {
                Transport::Nbd
            },
            guest,
            resource,
            is_managed,
            before: Record::default(),
            action,
            process: None,
            slow_exit: None,
            obstacle_end: None,
            is_released: false,
        })
    }

    /// Waits until the guest has booted on `kvm-a`, and could move.
    pub(crate) fn await_ready(&self, cluster: &Cluster) -> Result<()> {
        self.guest.wait_record("boots", |it| it.boots == 1)?;
        let is_ready = || {
            let [here, there] = HOSTS.map(|host| status(cluster, host, &self.resource));
            let is_in_sync = here["in_sync"].as_array().is_some_and(|it| it.len() == 2);
            is_in_sync && here["guest"]["state"] == "running" && there["guest"]["can_start"] == true
        };
        wait_until(&format!("{} is ready", self.guest.name), TIMEOUT, || {
            !self.is_managed || is_ready()
        })
    }

    /// The daemon has been restarted before if any guest is to be disconnected.
    pub(crate) fn enter(&mut self, cluster: &Cluster) -> Result<()> {
        let libvirt = cluster.try_libvirt(A)?;
        self.process = libvirt.process(&self.guest.name);
        self.before = self.guest.record()?;
        if self.action.transfer() == Some(Transfer::Live) {
            let definition = libvirt.run(&["dumpxml", "--migratable", &self.guest.name])?;
            self.aim_migration(cluster, &definition, B)?;
        }
        if self.condition == Condition::Disconnected {
            return Ok(());
        }
        // This connects its disk again.
        self.guest.tell(libvirt, Key::Write)?;
        self.before = self.guest.record()?;
        self.slow_exit = self.guest.enter(libvirt, self.condition)?;
        // An end just before the host's shutdown would count as part of that.
        if self.condition == Condition::Off && self.is_managed {
            wait_until("kvm-b knows that the guest stays off", TIMEOUT, || {
                cluster.survival(B, &self.resource)["verdict"] == "no"
            })?;
        }
        cluster.note(format!("{} is in its condition", self.guest.name));
        Ok(())
    }

    /// Called again and again during the action: ends an obstacle for which the action has waited long enough.
    /// `has_turn` tells whether the action has come to this guest.
    pub(crate) fn attend(&mut self, cluster: &Cluster, has_turn: impl Fn() -> bool) -> Result<()> {
        if self.is_released {
            return Ok(());
        }
        let needs_to_run = self.action == Action::Start
            || self.action.shuts_down()
            || self.action.transfer().is_some();
        let has_exited = || cluster.guest_process(A, &self.guest.name).is_none();
        self.obstacle_end = self.obstacle_end.or_else(|| {
            let time = match self.condition {
                Condition::Exiting => OBSTACLE_TIME,
                Condition::SlowExit if has_exited() => SLOW_EXIT_TIME,
                Condition::IoError if needs_to_run && has_turn() => OBSTACLE_TIME,
                Condition::ShuttingDown if self.action.shuts_down() && has_turn() => OBSTACLE_TIME,
                _ => return None,
            };
            Some(now() + time)
        });
        match self.obstacle_end {
            Some(end) if now() >= end => self.release(cluster),
            _ => Ok(()),
        }
    }

    /// Whether [`Self::attend`] has yet to end an obstacle whose time runs.
    pub(crate) fn is_held(&self) -> bool {
        self.obstacle_end.is_some() && !self.is_released
    }

    /// Ends what holds the guest in its condition from outside, wherever it is by now.
    pub(crate) fn release(&mut self, cluster: &Cluster) -> Result<()> {
        if std::mem::replace(&mut self.is_released, true) {
            return Ok(());
        }
        cluster.note(format!("{} is released", self.guest.name));
        self.slow_exit = None;
        match (
            self.condition,
            cluster.guest_hosts(&self.guest.name).first(),
        ) {
            (Condition::IoError, _) => {
                self.guest.repair_disk()?;
                if !self.is_managed {
                    cluster.try_libvirt(A)?.run(&["resume", &self.guest.name])?;
                }
            }
            (Condition::ShuttingDown, Some(&host)) if self.guest.record()?.is_shutting_down => {
                // If it does not run, its fate shows that.
                let pressed = self.guest.finish_shutdown(cluster.try_libvirt(host)?);
                pressed.unwrap_or_else(|error| cluster.note(error));
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the process in which the guest entered its condition can still run.
    pub(crate) fn has_first_process(&self, cluster: &Cluster) -> bool {
        let present = cluster.guest_process(A, &self.guest.name);
        present.is_some() && present == self.process
    }

    /// The host that serves the guest's volume, or has its disk.
    pub(crate) fn host(&self, cluster: &Cluster) -> Option<usize> {
        // A stopped cluster serves nothing.
        match self.is_managed && self.action != Action::ClusterStop {
            true => cluster
                .hosts_on()
                .find(|host| status(cluster, *host, &self.resource)["role"] == "Primary"),
            false => Some(A),
        }
    }

    /// What has become of the guest, by its own record and by libvirt.
    pub(crate) fn fate(&self, cluster: &Cluster) -> Result<Fate> {
        let host = self.host(cluster).ok_or(unexpected("no host serves it"))?;
        let stray = cluster.guest_process(A + B - host, &self.guest.name);
        ensure(stray.is_none(), "it has a process on the other host")?;
        let state = match self.guest.state(cluster.try_libvirt(host)?)?.as_str() {
            // The reason does not survive a migration.
            "paused (user)" | "paused (migrating)" => State::Paused,
            state if state.starts_with("running") => State::Running,
            state if state.starts_with("pmsuspended") => State::Suspended,
            state if state.starts_with("crashed") => State::Crashed,
            state if state.starts_with("shut off") => State::Off,
            state => return Err(unexpected(format!("it is {state} on {}", NAMES[host]))),
        };
        let record = self.guest.record()?;
        let boots = record.boots.wrapping_sub(self.before.boots);
        let ending = match record.shutdowns != self.before.shutdowns {
            true => Ending::Clean,
            false if boots > 0 || state == State::Off => Ending::Killed,
            false => Ending::None,
        };
        Ok(Fate {
            ending,
            boots,
            state,
            host,
        })
    }

    /// Resumes or wakes the guest if necessary, and has it write: it must do so without a boot, to every copy.
    pub(crate) fn check_alive(&self, cluster: &Cluster, fate: Fate) -> Result<()> {
        let libvirt = cluster.try_libvirt(fate.host)?;
        let before = self.guest.record()?;
        match fate.state {
            State::Running => {}
            // An earlier check has resumed it.
            _ if self.guest.state(libvirt)?.starts_with("running") => {}
            State::Paused => drop(libvirt.run(&["resume", &self.guest.name])?),
            State::Suspended => {
                libvirt.run(&["dompmwakeup", &self.guest.name])?;
                self.guest
                    .wait_record("wakes", |it| it.writes != before.writes)?;
            }
            State::Crashed | State::Off => return Ok(()),
        }
        let record = self.guest.tell(libvirt, Key::Manner(Manner::Idle))?;
        ensure(record.boots == before.boots, "it has booted unasked")?;
        let has_it = |host| {
            Record::read(&cluster.replica(host, &self.resource)).is_ok_and(|it| it == record)
        };
        wait_until("each replica has its write", TIMEOUT, || {
            !self.is_managed || cluster.hosts_on().all(has_it)
        })
    }

    /// All its volumes must be defined with its transport.
    pub(crate) fn check_transport(&self, cluster: &Cluster, host: usize) -> Result<()> {
        let words = ["dumpxml", "--inactive", &self.guest.name];
        let used = Transport::used_in(&cluster.try_libvirt(host)?.run(&words)?);
        let wanted = Vec::from_iter(self.is_managed.then_some(self.transport));
        ensure(used == wanted, format!("its disks use {used:?}"))
    }

    /// Moves the guest live to `host` from the other one.
    pub(crate) fn migrate_to(&self, cluster: &Cluster, host: usize) -> Result<()> {
        let definition = fs::read_to_string(target_definition(cluster, &self.guest.name))?;
        self.aim_migration(cluster, &definition, host)?;
        let line = format!("move {} {}", self.resource, NAMES[host]);
        cluster.run_line(host, &line).map(drop)
    }

    /// Writes the definition for a migration to `host`, given that of the other one.
    fn aim_migration(&self, cluster: &Cluster, definition: &str, host: usize) -> Result<()> {
        let [from, to] = [A + B - host, host].map(|host| cluster.run_dir(host));
        let definition = definition.replace(&*from.to_string_lossy(), &to.to_string_lossy());
        Ok(fs::write(
            target_definition(cluster, &self.guest.name),
            definition,
        )?)
    }

    /// The guest's writes go to this file from now on.
    pub(crate) fn switch_disk(&mut self, disk: PathBuf, is_managed: bool) {
        (self.guest.disk, self.is_managed) = (disk, is_managed);
    }
}

/// Two nodes on one machine have different paths, unlike two hosts. So a migration is given the target's definition.
fn target_definition(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir.join(format!("{name}-target.xml"))
}

/// What `guest protect` writes, with a short shutdown time, and without `migrate-to` if the guest is to reboot.
fn guest_table(action: Action, condition: Condition, target: &Path) -> String {
    let time = match condition {
        Condition::Deaf => DEAF_SHUTDOWN_TIME,
        Condition::SlowExit => SLOW_EXIT_TIME,
        _ => SHUTDOWN_TIME,
    };
    let migration = match action.transfer() {
        Some(Transfer::Reboot) => String::new(),
        _ => format!(
            "migrate-to = \"peer\"\nmigrate-options = \"--xml {}\"\n",
            target.display()
        ),
    };
    format!(
        "replicate-state = true\non-demote = \"shutdown:{}s,destroy\"\n{migration}",
        time.as_secs()
    )
}

/// A resource's status on a host; null if that does not answer.
pub(crate) fn status(cluster: &Cluster, host: usize, resource: &str) -> serde_json::Value {
    cluster.resource_status(host, resource).unwrap_or_default()
}
