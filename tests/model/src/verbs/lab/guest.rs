//! The real guest: defines it, puts it into a condition, and observes it.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use testkit::clock::pause;
use testkit::cluster::{A, Cluster, DOMAIN, HOSTS};
use testkit::error::{Result, ensure, unexpected};
use testkit::guest::{Condition, Guest, Key, Manner, uuid_of};
use testkit::libvirt::{Libvirt, Watcher};
use testkit::wait::wait_until;

use super::{Status, commands, domains, files};
use crate::transport::Transport;
use crate::verbs::model::{Activity, Definition, SeenGuest};

/// A deaf guest takes all of this time. Any other one must manage with it, also on a busy machine.
const ON_DEMOTE: &str = "shutdown:20s,destroy";

/// A guest that takes longer to answer a key counts as booting for now.
const KEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The states in `status` that end by themselves, by their first letters.
const PASSING: [&str; 9] = [
    "starting",
    "waiting-",
    "paused-io",
    "frozen",
    "stopping",
    "killing",
    "running-migrating",
    "incoming",
    "unknown",
];

pub(crate) struct RealGuest {
    watcher: Watcher,
    guest: Guest,
    /// The process that has answered a key since the guest was last put into a condition.
    answered: Option<i32>,
    /// Ends the cause of a condition that would last forever otherwise.
    remedy: Option<JoinHandle<()>>,
}

impl RealGuest {
    pub(crate) fn new(cluster: &Cluster) -> Result<Self> {
        Ok(Self {
            watcher: Watcher::start(cluster, uuid_of(DOMAIN), domains::GUEST_NAMES),
            guest: Guest::new(DOMAIN, &cluster.disk(A), &cluster.dir)?,
            answered: None,
            remedy: None,
        })
    }

    /// Fails if it has ever run on both hosts.
    pub(crate) fn check(&self) -> Result<()> {
        ensure(!self.watcher.has_run_twice(), "the guest has run twice")
    }

    /// Puts it into `condition` under `libvirt`, where it runs. An I/O error or a slow exit lasts for `duration`.
    pub(crate) fn enter(
        &mut self,
        libvirt: &Libvirt,
        condition: Condition,
        duration: Duration,
    ) -> Result<()> {
        let guest = self.guest.clone();
        drop(self.remedy.take().map(JoinHandle::join));
        self.answered = None;
        if condition == Condition::ShuttingDown {
            // This one finishes by itself, on whichever host it is by then.
            guest.tell(libvirt, Key::Manner(Manner::Slow))?;
            libvirt.run(&["shutdown", &guest.name])?;
            guest.wait_record("begins to shut down", |it| it.is_shutting_down)?;
            return Ok(());
        }
        let entered = guest.enter(libvirt, condition);
        let (hold, result) = entered.map_or_else(|error| (None, Err(error)), |it| (it, Ok(())));
        if matches!(
            condition,
            Condition::IoError | Condition::SlowExit | Condition::Exiting
        ) {
            self.remedy = Some(thread::spawn(move || {
                pause(duration);
                drop((hold, guest.repair_disk()));
            }));
        }
        result
    }

    /// What it does under `libvirt`. To count as running, it has to write to its disk when it is told to.
    fn activity(&mut self, libvirt: &Libvirt) -> Result<Activity> {
        let (process, state) = (
            libvirt.process(&self.guest.name),
            self.guest.state(libvirt)?,
        );
        let unsettled = |what: &str| Err(unexpected(format!("the guest {what}")));
        match state.split_once(' ').unwrap_or_default() {
            ("running", _) => {}
            ("paused", "(user)" | "(migrating)") => return Ok(Activity::Paused),
            ("pmsuspended", _) => return Ok(Activity::Suspended),
            ("crashed", _) => return Ok(Activity::Crashed),
            _ => return unsettled(&format!("is {state}")),
        }
        if self.answered != process {
            let before = self.guest.record()?.keys;
            self.guest.press(libvirt, Key::Write)?;
            wait_until("the guest writes to its disk", KEY_TIMEOUT, || {
                self.guest.record().is_ok_and(|it| it.keys != before)
            })?;
            self.answered = process;
        }
        match self.guest.record()?.is_shutting_down {
            true => unsettled("is shutting down"),
            false => Ok(Activity::Running),
        }
    }

    /// The guest of the resource `name`, once nothing is under way.
    pub(crate) fn observe(
        &mut self,
        cluster: &Cluster,
        status: &Status,
        name: &str,
    ) -> Result<SeenGuest> {
        let primary = status.primary(name).unwrap_or(A);
        let shown = status.workload(primary, name);
        let state = shown["state"].as_str().unwrap_or("unknown");
        let is_settled = !PASSING.iter().any(|it| state.starts_with(it));
        ensure(
            is_settled,
            format!("the guest is {state}: {}", shown["why"]),
        )?;
        self.guest.disk = files::disk(cluster, primary, name, 0);
        let (host, activity) = match domains::process_hosts(cluster)[..] {
            [] => (None, Activity::Off),
            [host] => (Some(host), self.activity(cluster.try_libvirt(host)?)?),
            _ => return Err(unexpected("the guest has two processes")),
        };
        let agrees = (activity == Activity::Running) == (state == "running");
        ensure(agrees, format!("the guest is {activity:?}, not {state}"))?;
        // A host that is down has no opinion.
        let asked = HOSTS.map(|it| if status.answers(it) { it } else { primary });
        Ok(SeenGuest {
            activity,
            host,
            is_stopped: asked.map(|it| status.workload(it, name)["stopped"] == true),
            counters: self.guest.record()?,
        })
    }

    /// Its name from now on.
    pub(crate) fn set_name(&mut self, name: &str) {
        name.clone_into(&mut self.guest.name);
    }

    /// Defines it on both hosts, under its first name, with the volumes of a resource.
    pub(crate) fn define(
        &mut self,
        cluster: &Cluster,
        name: &str,
        transport: Transport,
    ) -> Result<Definition> {
        self.set_name(DOMAIN);
        for host in HOSTS {
            // `remove` leaves the definitions.
            for old in domains::stored(cluster, host)
                .iter()
                .filter(|it| it.name != DOMAIN)
            {
                domains::virsh(cluster, host, &format!("undefine {}", old.name))?;
            }
            let line = format!("guest xml {name} --transport {}", transport.name());
            self.guest
                .define(cluster.try_libvirt(host)?, &cluster.run_line(host, &line)?)?;
        }
        domains::save_for_migration(cluster)?;
        Ok(Definition {
            name: DOMAIN.to_owned(),
            uuid: uuid_of(DOMAIN),
            title: String::new(),
            transports: vec![transport],
        })
    }
}

/// The model writes to blocks that the guest does not use, also while that runs.
pub(crate) fn share(cluster: &Cluster, name: &str) -> Result<()> {
    commands::insist(cluster, A, &format!("set {name}.shareable=true --restart"))
}

/// Makes `domain` the managed guest of a resource that has its boot sector, and starts it.
pub(crate) fn manage(cluster: &Cluster, name: &str, domain: &str) -> Result<()> {
    let keys = [
        ("domain", domain),
        ("on-demote", ON_DEMOTE),
        ("replicate-state", "true"),
    ];
    let keys = keys.map(|(key, value)| format!("{name}.guest.{key}={value}"));
    commands::insist(cluster, A, &format!("set {}", keys.join(" ")))?;
    commands::insist(cluster, A, &format!("start {name}"))
}

pub(crate) fn set_migration(cluster: &Cluster, name: &str, migrates: bool) -> Result<()> {
    let [to, options] = ["to", "options"].map(|it| format!("{name}.guest.migrate-{it}"));
    let dir = cluster.dir.display();
    let line = match migrates {
        // The nodes of one machine have different paths, unlike two hosts.
        true => format!("set {to}=peer {options}=--xml={dir}/{{node}}.xml"),
        false => format!("set --unset {to} --unset {options}"),
    };
    commands::insist(cluster, A, &line)
}
