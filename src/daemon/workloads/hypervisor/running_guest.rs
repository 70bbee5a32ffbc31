//! Inspects and pauses a guest of which only the process is known, such as one that `virt-install` has just started on
//! a volume. The guest need not be in twinblk's configuration.
//!
//! When the daemon restarts, the guest's disks lose their connections. [`RunningGuest`] finds out from QEMU's command
//! line or libvirt's definition how each disk reacts: it waits, pauses the guest, or returns I/O errors. [`Control`]
//! pauses and resumes the guest, through libvirt or QMP.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::command_line;
use super::qmp::Monitor;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_host::disk_error_policy;
use twinblk_host::libvirt::Domain;
use twinblk_host::libvirt::{Libvirt, Xml, await_overtaken};
use twinblk_host::qemu_disks::QemuMonitor;
use twinblk_host::qemu_disks::delay::{self, DelayError};
use twinblk_host::wait::{Timeout, time_left};
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::risk::{Management, OnDisconnect};

/// A guest in relation to one resource whose volumes it uses.
#[derive(Clone, Debug)]
pub(crate) struct RunningGuest {
    /// The name of its domain, or "process N".
    pub(crate) name: String,
    /// Whether it is the resource's configured guest, another one, or the resource has none.
    pub(crate) management: Management,
    /// `None` for a QEMU that neither libvirt nor twinblk has started.
    pub(crate) control: Option<Control>,
    pid: i32,
    arguments: Vec<String>,
    /// Its domain if libvirt runs it, with the caller's timeout.
    domain: Option<Domain>,
}

/// The way to a guest's monitor.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Control {
    Libvirt { uri: String, uuid: String },
    Qmp(PathBuf),
}

impl RunningGuest {
    /// `None` if the process has ended. Blocks while the process hangs in the kernel.
    pub(crate) fn of(pid: i32, resource: &ResourceConfig, libvirt: &Libvirt) -> Option<Self> {
        let line = command_line::read(pid).ok()?;
        let value = |option| command_line::value_of(&line, option);
        let name = value("-name").and_then(|value| {
            // QEMU doubles commas in names.
            let value = value.strip_prefix("guest=").unwrap_or(value);
            Some(
                value
                    .replace(",,", "\0")
                    .split(',')
                    .next()?
                    .replace('\0', ","),
            )
        });
        // libvirt names QEMU's monitor device `charmonitor`.
        let is_of_libvirt = line.contains("charmonitor");
        let (management, qemu) = match &resource.guest {
            // The resource belongs to a service, a set of systemd units. A QEMU that they start is managed with them,
            // but a guest of libvirt is not theirs.
            Some(table) if table.service.is_some() && is_of_libvirt => {
                (Management::OtherGuest, None)
            }
            Some(table) if table.service.is_some() || Some(&table.domain) == name.as_ref() => {
                (Management::Managed, table.qemu.as_ref())
            }
            Some(_) => (Management::OtherGuest, None),
            None => (Management::Unmanaged, None),
        };
        let uuid = value("-uuid").filter(|_| is_of_libvirt && qemu.is_none());
        let of_libvirt = uuid.map(|uuid| Control::Libvirt {
            uri: libvirt.uri().to_owned(),
            uuid: uuid.to_owned(),
        });
        let of_qemu = qemu.map(|qemu| Control::Qmp(qemu.monitor.clone()));
        Some(Self {
            name: name.unwrap_or_else(|| format!("process {pid}")),
            management,
            control: of_qemu.or(of_libvirt),
            pid,
            arguments: line.split('\0').map(str::to_owned).collect(),
            domain: uuid.map(|uuid| libvirt.domain(uuid)),
        })
    }

    /// The behaviour of each of its disks on `resource`, of which it has opened `volume_count` volumes.
    pub(crate) fn disks(&self, resource: &str, volume_count: usize) -> Vec<OnDisconnect> {
        self.defined_disks(Xml::Live, resource).unwrap_or_else(|| {
            let mut disks = disk_error_policy::in_arguments(&self.arguments, resource);
            // Some disks are missing from the command line. Count them as unknown only if the guest has a monitor,
            // since otherwise it could be neither asked nor paused.
            if disks.len() < volume_count && self.control.is_some() {
                disks.push(OnDisconnect::Unknown);
            }
            disks
        })
    }

    /// Whether none of its disks on `resource` would return I/O errors after the guest's next start, by libvirt's
    /// definition. [`OnDisconnect`] is ordered from worst to best, and from `Pauses` on the guest sees no error.
    pub(crate) fn is_safe_after_restart(&self, resource: &str) -> bool {
        let disks = self.defined_disks(Xml::Next, resource);
        disks.is_some_and(|disks| disks.iter().all(|disk| *disk >= OnDisconnect::Pauses))
    }

    pub(crate) fn is_of_libvirt(&self) -> bool {
        self.domain.is_some()
    }

    /// How each disk on `resource` reacts to a disconnect, by libvirt's definition; `None` if that is not available. A
    /// disk whose reconnect delay twinblk has extended at runtime waits, whatever is defined.
    fn defined_disks(&self, which: Xml, resource: &str) -> Option<Vec<OnDisconnect>> {
        let disks =
            disk_error_policy::in_definition(&self.domain.as_ref()?.xml(which).ok()?, resource)?;
        let present = |(connection, defined)| match delay::is_extended(self.pid, &connection) {
            true => OnDisconnect::Waits,
            false => defined,
        };
        Some(disks.into_iter().map(present).collect())
    }

    /// Makes each of its disks on `resource` wait for the daemon, if the guest would get I/O errors otherwise.
    pub(crate) fn extend_delays(&self, resource: &str) -> Result<(), DelayError> {
        let domain = self.domain.as_ref().ok_or(DelayError::NoFormatNode)?;
        let live = domain.xml(Xml::Live);
        let live = live.map_err(|error| DelayError::Monitor(error.into()))?;
        let disks = disk_error_policy::in_definition(&live, resource).unwrap_or_default();
        for (connection, defined) in disks {
            if defined < OnDisconnect::Pauses && !delay::is_extended(self.pid, &connection) {
                delay::extend(domain, &[self.pid], &connection)?;
            }
        }
        Ok(())
    }
}

impl Control {
    /// The monitor of a configured guest. libvirt accepts the domain's name in place of its UUID.
    pub(crate) fn of(guest: &GuestConfig, libvirt: &Libvirt) -> Self {
        match &guest.qemu {
            Some(qemu) => Self::Qmp(qemu.monitor.clone()),
            None => Self::Libvirt {
                uri: libvirt.uri().to_owned(),
                uuid: guest.domain.clone(),
            },
        }
    }

    pub(crate) fn is_running(&self) -> Result<bool, Fault> {
        Ok(match self {
            Self::Libvirt { uri, uuid } => {
                Libvirt::new(uri).domain(uuid).condition()? == Condition::Running
            }
            Self::Qmp(_) => self.is_executing()?,
        })
    }

    /// Whether it runs, and its monitor carries out no other command.
    pub(crate) fn is_running_undisturbed(&self) -> Result<bool, Fault> {
        match self {
            Self::Libvirt { uri, uuid } => {
                Ok(Libvirt::new(uri).domain(uuid).is_running_undisturbed()?)
            }
            Self::Qmp(_) => self.is_executing(),
        }
    }

    /// Pauses the guest, and returns once it has no request in flight.
    pub(crate) fn pause(&self) -> Result<(), Fault> {
        match self {
            // Pause through libvirt, not QMP, so that libvirt records the reason.
            Self::Libvirt { uri, uuid } => Ok(Libvirt::new(uri).domain(uuid).pause()?),
            Self::Qmp(_) => self.command("stop").map(drop),
        }
    }

    /// QEMU's run state. If the guest runs, an earlier pause that timed out may still be queued in libvirt, so this
    /// waits for that and asks again.
    pub(crate) fn await_pause(&self) -> Result<Value, Fault> {
        let state = self.command("query-status")?;
        if state["running"] != true || matches!(self, Self::Qmp(_)) {
            return Ok(state);
        }
        await_overtaken();
        self.command("query-status")
    }

    /// Resumes the guest if it is paused, by a command or for an I/O error.
    pub(crate) fn resume(&self) -> Result<(), Fault> {
        let state = self.await_pause()?;
        match self {
            _ if !matches!(state["status"].as_str(), Some("paused" | "io-error")) => Ok(()),
            Self::Libvirt { uri, uuid } => Ok(Libvirt::new(uri).domain(uuid).resume()?),
            Self::Qmp(_) => self.command("cont").map(drop),
        }
    }
}

impl QemuMonitor for Control {
    fn execute(&self, command: &str, arguments: &Value) -> Result<Value, Fault> {
        match self {
            Self::Libvirt { uri, uuid } => {
                Libvirt::new(uri).domain(uuid).execute(command, arguments)
            }
            Self::Qmp(socket) => Monitor::open(socket, time_left(Timeout::Query))
                .and_then(|mut monitor| monitor.ask(command, arguments))
                .map_err(|error| Fault::Said(error.to_string())),
        }
    }
}
