//! Checks in advance whether a host can run a *service* so that clients reach it, now and after the host's next boot.
//!
//! A service is a set of systemd units, mounts of replicated volumes, and floating IP addresses that fail over
//! together. For example, if its database unit is enabled on the standby host, systemd would start it at boot without
//! its data. The daemon collects [`Facts`] about the host, [`judge`] turns them into [`ServiceFinding`]s, and each
//! finding's [`Effect`] says how serious it is.

pub mod network;

use core::net::IpAddr;

use self::network::{AddressFault, FloatingAddress, Network};

/// The state of a host, as far as one service depends on it.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The service is on this host, so its mounts, addresses and running units are no conflict.
    pub is_here: bool,
    /// The software that the host lacks.
    pub lacks: Vec<Lack>,
    /// The service's systemd units.
    pub units: Vec<UnitFacts>,
    /// The service's floating addresses.
    pub addresses: Vec<FloatingAddress>,
    /// The host's network interfaces.
    pub network: Network,
    /// The service's mount points.
    pub mounts: Vec<MountFacts>,
}

/// Software that the service needs and the host does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lack {
    /// systemd, to run the units.
    Systemd,
    /// The kernel's NBD driver, to map the volumes.
    NbdDriver,
    /// Access to the host's mounts: the daemon has a mount namespace of its own.
    HostMounts,
    /// A driver for this filesystem type.
    Filesystem(String),
    /// The `fsck` program for this filesystem type.
    Fsck(String),
}

/// The state of one systemd unit on the host.
#[derive(Clone, Debug, Default)]
pub struct UnitFacts {
    /// The name of the unit.
    pub name: String,
    /// Why systemd could not load it, if so.
    pub load_fault: Option<UnitFault>,
    /// systemd starts it at boot.
    pub is_enabled: bool,
    /// It is running.
    pub is_active: bool,
    /// Its unit file, if the next boot removes that.
    pub volatile_file: Option<String>,
    /// Its `User=`, if the host has no such user.
    pub unknown_user: Option<String>,
    /// A unit that this one starts, and that should stop with it but does not.
    pub unbound_helper: Option<String>,
}

/// The state of one mount point on the host.
#[derive(Clone, Debug, Default)]
pub struct MountFacts {
    /// The mount point.
    pub path: String,
    /// The source of what is mounted there.
    pub mounted: Option<String>,
    /// The path is a regular file.
    pub is_file: bool,
    /// The host itself mounts something there at boot.
    pub is_mounted_at_boot: bool,
}

/// One reason why a host is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceFinding {
    /// Software is missing.
    Lacks(Lack),
    /// The unit with this name has a fault.
    Unit(String, UnitFault),
    /// This floating address has a fault.
    Address(IpAddr, AddressFault),
    /// The mount point with this path has a fault.
    Mount(String, MountFault),
}

/// What is wrong with a systemd unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitFault {
    /// It is masked.
    Masked {
        /// Only until the next boot.
        is_runtime: bool,
    },
    /// It has this `LoadState` instead of `loaded`.
    NotLoaded(String),
    /// systemd would start it at boot, wherever the service is.
    Enabled,
    /// It is running, although the service is not on this host.
    Runs,
    /// The next boot removes this unit file.
    VolatileFile(String),
    /// The host lacks this user, which `User=` names.
    UnknownUser(String),
    /// It starts this unit, which does not stop with it.
    UnboundHelper(String),
}

/// What is wrong with a mount point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountFault {
    /// This source is already mounted there.
    Busy(String),
    /// The path is no directory.
    NoDirectory,
    /// The host itself mounts something there at boot.
    MountedAtBoot,
}

/// What follows from a [`ServiceFinding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The service is not started.
    NoStart,
    /// Clients would not reach the service, so it is not moved here. After a failover it is started anyway, so that it
    /// serves as soon as the network is repaired.
    Unreachable,
    /// The service starts now, but would not after the host's next boot.
    NoStartAfterBoot,
    /// The service runs, but some clients do not reach it, or it disturbs the host.
    Impaired,
}

impl ServiceFinding {
    /// How serious the finding is.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Address(_, fault) => fault.effect(),
            Self::Unit(_, UnitFault::VolatileFile(_))
            | Self::Mount(_, MountFault::MountedAtBoot) => Effect::NoStartAfterBoot,
            // An earlier unit may provide the user.
            Self::Unit(_, UnitFault::UnboundHelper(_) | UnitFault::UnknownUser(_)) => {
                Effect::Impaired
            }
            Self::Lacks(_) | Self::Unit(..) | Self::Mount(..) => Effect::NoStart,
        }
    }
}

/// All reasons why the host is not ready; empty if it is.
pub fn judge(facts: &Facts) -> Vec<ServiceFinding> {
    let mut found = Vec::new();
    for unit in &facts.units {
        let faults = unit.faults(facts.is_here);
        found.extend(faults.map(|fault| ServiceFinding::Unit(unit.name.clone(), fault)));
    }
    for address in &facts.addresses {
        let fault = facts.network.check(address, facts.is_here).err();
        found.extend(fault.map(|fault| ServiceFinding::Address(address.cidr.ip, fault)));
    }
    for mount in &facts.mounts {
        let faults = mount.faults(facts.is_here);
        found.extend(faults.map(|fault| ServiceFinding::Mount(mount.path.clone(), fault)));
    }
    found.extend(facts.lacks.iter().cloned().map(ServiceFinding::Lacks));
    found
}

impl UnitFacts {
    /// The faults of this unit. `is_here` says that the service is on this host, so the unit may run.
    fn faults(&self, is_here: bool) -> impl Iterator<Item = UnitFault> {
        let state = match self.load_fault.clone() {
            Some(fault) => Some(fault),
            None if self.is_enabled => Some(UnitFault::Enabled),
            None if self.is_active && !is_here => Some(UnitFault::Runs),
            None => self.volatile_file.clone().map(UnitFault::VolatileFile),
        };
        let user = self.unknown_user.clone().map(UnitFault::UnknownUser);
        let helper = self.unbound_helper.clone().map(UnitFault::UnboundHelper);
        [state, user, helper].into_iter().flatten()
    }
}

impl MountFacts {
    /// The faults of this mount point. `is_here` says that the service is on this host, so its volume may be mounted.
    fn faults(&self, is_here: bool) -> impl Iterator<Item = MountFault> {
        let other_mount = self.mounted.clone().filter(|_| !is_here);
        let faults = [
            other_mount.map(MountFault::Busy),
            self.is_file.then_some(MountFault::NoDirectory),
            self.is_mounted_at_boot.then_some(MountFault::MountedAtBoot),
        ];
        faults.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_service_is_no_conflict_but_what_the_next_boot_does_is() {
        let mut facts = Facts {
            units: vec![UnitFacts {
                is_active: true,
                ..UnitFacts::default()
            }],
            mounts: vec![MountFacts {
                mounted: Some("/dev/nbd0".into()),
                ..MountFacts::default()
            }],
            ..Facts::default()
        };
        let effects =
            |facts: &Facts| Vec::from_iter(judge(facts).iter().map(ServiceFinding::effect));
        assert_eq!(effects(&facts), [Effect::NoStart; 2]);
        facts.is_here = true;
        assert_eq!(effects(&facts), []);
        facts.units[0].volatile_file = Some("/run/systemd/system/db.service".into());
        facts.mounts[0].is_mounted_at_boot = true;
        assert_eq!(effects(&facts), [Effect::NoStartAfterBoot; 2]);
    }
}
