//! Decides whether a host can run a service so that clients reach it, now and after the host's next boot.

pub mod network;

use core::net::IpAddr;

use self::network::{AddressFault, FloatingAddress, Network};

/// What a host has of the things that one service needs.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The service is on this host, so its mounts, addresses and running units are no conflict.
    pub is_here: bool,
    pub lacks: Vec<Lack>,
    pub units: Vec<UnitFacts>,
    pub addresses: Vec<FloatingAddress>,
    pub network: Network,
    pub(crate) mounts: Vec<MountFacts>,
}

/// Software that the service needs and the host does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lack {
    Systemd,
    NbdDriver,
    /// The daemon has a mount namespace of its own.
    HostMounts,
    Filesystem(String),
    Fsck(String),
}

#[derive(Clone, Debug, Default)]
pub struct UnitFacts {
    pub(crate) name: String,
    pub(crate) load: Load,
    pub(crate) is_enabled: bool,
    pub(crate) is_active: bool,
    /// Its unit file, if the next boot removes that.
    pub(crate) volatile_file: Option<String>,
    /// Its `User=`, if the host has no such user.
    pub(crate) unknown_user: Option<String>,
    /// A unit that it starts, and that has to stop with it but does not.
    pub unbound_helper: Option<String>,
}

/// systemd's `LoadState`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Load {
    #[default]
    Loaded,
    Masked {
        is_runtime: bool,
    },
    Failed(String),
}

#[derive(Clone, Debug, Default)]
pub struct MountFacts {
    pub(crate) path: String,
    /// The source of what is mounted there.
    pub(crate) mounted: Option<String>,
    pub(crate) is_file: bool,
    pub(crate) is_mounted_at_boot: bool,
}

/// One reason why a host is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    Lacks(Lack),
    Unit(String, UnitFault),
    Address(IpAddr, AddressFault),
    Mount(String, MountFault),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitFault {
    Masked { is_runtime: bool },
    NotLoaded(String),
    Enabled,
    Runs,
    VolatileFile(String),
    UnknownUser(String),
    UnboundHelper(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountFault {
    Busy(String),
    NoDirectory,
    MountedAtBoot,
}

/// What follows from a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The service is not started.
    NoStart,
    /// It is not moved here. After a failover it is started, so that it serves as soon as the network is repaired.
    Unreachable,
    NoStartAfterBoot,
    /// It serves, but not all clients or not without harm to the host.
    Impaired,
}

impl Finding {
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

/// Everything that keeps the host from being ready.
pub fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for unit in &facts.units {
        let faults = unit.faults(facts.is_here);
        found.extend(faults.map(|it| Finding::Unit(unit.name.clone(), it)));
    }
    for address in &facts.addresses {
        let fault = facts.network.check(address, facts.is_here).err();
        found.extend(fault.map(|it| Finding::Address(address.cidr.ip, it)));
    }
    for mount in &facts.mounts {
        let faults = mount.faults(facts.is_here);
        found.extend(faults.map(|it| Finding::Mount(mount.path.clone(), it)));
    }
    found.extend(facts.lacks.iter().cloned().map(Finding::Lacks));
    found
}

impl UnitFacts {
    fn faults(&self, is_here: bool) -> impl Iterator<Item = UnitFault> {
        let state = match self.load.clone() {
            Load::Masked { is_runtime } => Some(UnitFault::Masked { is_runtime }),
            Load::Failed(state) => Some(UnitFault::NotLoaded(state)),
            Load::Loaded if self.is_enabled => Some(UnitFault::Enabled),
            Load::Loaded if self.is_active && !is_here => Some(UnitFault::Runs),
            Load::Loaded => self.volatile_file.clone().map(UnitFault::VolatileFile),
        };
        let user = self.unknown_user.clone().map(UnitFault::UnknownUser);
        let helper = self.unbound_helper.clone().map(UnitFault::UnboundHelper);
        [state, user, helper].into_iter().flatten()
    }
}

impl MountFacts {
    fn faults(&self, is_here: bool) -> impl Iterator<Item = MountFault> {
        let faults = [
            self.mounted
                .clone()
                .filter(|_| !is_here)
                .map(MountFault::Busy),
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
        let effects = |facts: &Facts| Vec::from_iter(judge(facts).iter().map(Finding::effect));
        assert_eq!(effects(&facts), [Effect::NoStart; 2]);
        facts.is_here = true;
        assert_eq!(effects(&facts), []);
        facts.units[0].volatile_file = Some("/run/systemd/system/db.service".into());
        facts.mounts[0].is_mounted_at_boot = true;
        assert_eq!(effects(&facts), [Effect::NoStartAfterBoot; 2]);
    }
}
