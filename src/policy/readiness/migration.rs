//! Checks in advance whether a live migration would work, and whether the guest would survive it.
//!
//! For example, the standby host has come back from repair with an older processor. It could boot the guest, so a
//! failover works. But the running guest uses instructions that this processor lacks, and libvirt does not check that.
//! [`Migration::blockers`] does, from the definition of the running guest and the facts of both hosts.
//!
//! An unknown fact blocks nothing. The tests list each of libvirt's reasons to refuse a migration, with its decision.
//!
//! A [`Footprint`] lists what a guest's libvirt definition refers to on its host, and each [`Need`] in it is one
//! requirement, such as a network or a file. A [`HostProfile`] describes a host's processor and libvirt. The daemon
//! probes the target for the needs, and passes the results in as a [`Host`].

#[cfg(test)]
mod tests;

use twinblk_api::{HostProfile, PresentGuest};

use super::guest::{Guest, GuestFinding, Host, Lack, Supply, assess};
use super::processor::lost_features;
use crate::guests::definition::XmlError;
use crate::guests::definition::needs::migration::{Anchor, MigrationProfile};
use crate::guests::definition::needs::{Footprint, Need};

/// No libvirt before this version migrates a virtiofs device. With a later one, it depends on virtiofsd.
const VIRTIOFS_SINCE: (u32, u32) = (10, 1);

/// Why a guest cannot migrate live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// The guest has a device or setting that ties it to its host, so that libvirt refuses to migrate it.
    Anchor(Anchor),
    /// libvirt has this many snapshots of the guest.
    Snapshots(usize),
    /// The guest's QEMU refuses, with this message.
    Qemu(String),
    /// QEMU may refuse because of this part of the guest, and could not be asked.
    Doubt(&'static str),
    /// The libvirt of a host is too old for the guest's virtiofs device.
    Virtiofs,
    /// The guest's open files in this shared directory do not exist on the target.
    LocalDirectory(String),
    /// The target defines another domain under the guest's name.
    OtherUuid,
    /// Both hosts have this UUID, so libvirt takes them for one.
    SameHostUuid(String),
    /// The target would tell the source to send the memory to `localhost`.
    Localhost,
    /// The target lacks the security driver that confines the guest.
    SecurityModel(String),
    /// The guest sees the host's processor, and the target's is of another vendor.
    CpuVendor,
    /// The guest sees the host's processor, and the target's lacks these features.
    CpuFeatures(Vec<String>),
    /// The guest sees the host's processor, and the target's has narrower physical addresses.
    AddressBits {
        /// The width that the guest sees.
        guest: u32,
        /// The width on the target.
        target: u32,
    },
    /// The target lacks something that the running guest needs, but its next start does not.
    Unmet(Need, Lack),
}

impl Blocker {
    /// Whether it may end without a change of the guest or a host, like a medium in the CD drive.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Unmet(need, _) if !matches!(need, Need::CpuModel { .. }))
    }
}

/// What the settings of a migration change about its conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The memory is sent to the name that the target's libvirt has for its host.
    pub uses_hostname: bool,
    /// The target gets a definition that the administrator has written.
    pub replaces_definition: bool,
}

/// A live migration that is being considered.
#[derive(Clone, Debug)]
pub struct Migration<'a> {
    guest: &'a PresentGuest,
    profile: MigrationProfile,
    footprint: Footprint,
    source: &'a HostProfile,
    target: &'a HostProfile,
    route: Route,
}

impl<'a> Migration<'a> {
    /// The migration of `guest` from `source` to `target`.
    pub fn new(
        guest: &'a PresentGuest,
        source: &'a HostProfile,
        target: &'a HostProfile,
        route: Route,
    ) -> Result<Self, XmlError> {
        Ok(Self {
            guest,
            profile: MigrationProfile::of(&guest.definition)?,
            footprint: Footprint::of(&guest.definition)?,
            source,
            target,
            route,
        })
    }

    /// Whether the guest has a process on the source.
    pub fn is_active(&self) -> bool {
        self.footprint.is_active
    }

    /// A guest with the needs for which the target must be probed before [`Self::blockers`] is called. `defined` is the
    /// target's own definition, whose needs are reported as those of a start.
    pub fn further_needs(&self, defined: &Footprint) -> Guest {
        let must_be_probed = |need: &&Need| match need {
            Need::Machine(_) | Need::Memory { .. } | Need::HugePages { .. } => true,
            // The definition of a running guest lists every CPU feature that QEMU gave it, including some that libvirt
            // cannot find on any host. So the model is probed only if the target really lacks a feature of the source.
            Need::CpuModel { .. } => !self.lost_features(&[]).is_empty(),
            Need::File { .. }
            | Need::PoolVolume { .. }
            | Need::Network(_)
            | Need::NetworkFilter(_)
            | Need::Usb { .. } => !self.route.replaces_definition,
            // The other needs are not probed. The definition of a running guest also names things that libvirt has
            // chosen on the source, and will choose anew on the target.
            _ => false,
        };
        let needs = self.footprint.needs.iter().filter(must_be_probed);
        let mut guest = Guest::default();
        guest.defined.needs = needs
            .filter(|need| !defined.needs.contains(need))
            .cloned()
            .collect();
        guest
    }

    /// Why the guest cannot migrate now. `host` has the target's facts, and `defined` is its definition of the guest.
    pub fn blockers(&self, defined: &Footprint, host: &Host) -> Vec<Blocker> {
        let mut blockers = self.guest_blockers(host);
        let is_other = !defined.uuid.is_empty() && defined.uuid != self.footprint.uuid;
        blockers.extend(is_other.then_some(Blocker::OtherUuid));
        blockers.extend(self.host_blockers());
        for finding in assess(&self.further_needs(defined), &[], host) {
            if let GuestFinding::Unmet {
                need,
                lack,
                prevents_start: true,
            } = finding
            {
                blockers.push(Blocker::Unmet(need, lack));
            }
        }
        blockers
    }

    /// Why live migration should not be turned on for a guest that is being put on replicated storage. Returns the
    /// blockers of the migration to the target, and those that block only the way back. Both matter, since both hosts
    /// get the same setting.
    pub fn objections(&self, defined: &Footprint, host: &Host) -> [Vec<Blocker>; 2] {
        let mut forth = self.blockers(defined, host);
        forth.retain(|blocker| !blocker.is_temporary());
        // QEMU could not be asked for its blockers, so a device that may block migration counts as one.
        if forth.is_empty() && self.guest.qemu_blockers.is_none() {
            forth.extend(self.profile.doubt.map(Blocker::Doubt));
        }
        let reversed = Self {
            source: self.target,
            target: self.source,
            ..self.clone()
        };
        let mut back = reversed.host_blockers();
        back.retain(|blocker| !forth.contains(blocker));
        [forth, back]
    }

    /// The blockers that lie in the guest's own devices and state.
    fn guest_blockers(&self, host: &Host) -> Vec<Blocker> {
        let Self { guest, profile, .. } = self;
        let mut blockers: Vec<_> = profile
            .anchors
            .iter()
            .cloned()
            .map(Blocker::Anchor)
            .collect();
        let is_old = |host: &HostProfile| {
            host.libvirt_version
                .is_some_and(|version| version < VIRTIOFS_SINCE)
        };
        if profile.has_virtiofs && (is_old(self.source) || is_old(self.target)) {
            blockers.push(Blocker::Virtiofs);
        } else {
            let is_local = |path: &&String| {
                let facts = host.facts_behind(&[Need::Path((*path).clone())]);
                facts.iter().any(|fact| fact.supply == Supply::Present)
            };
            let local = profile.virtiofs_directories.iter().filter(is_local);
            blockers.extend(local.cloned().map(Blocker::LocalDirectory));
        }
        // QEMU would repeat the reasons above in its own words.
        if blockers.is_empty() {
            blockers.extend(
                guest
                    .qemu_blockers
                    .iter()
                    .flatten()
                    .cloned()
                    .map(Blocker::Qemu),
            );
        }
        blockers.extend((guest.snapshots > 0).then_some(Blocker::Snapshots(guest.snapshots)));
        blockers
    }

    /// The blockers that lie in the pair of hosts: their processors, identities and security drivers.
    fn host_blockers(&self) -> Vec<Blocker> {
        let Self {
            source,
            target,
            route,
            ..
        } = self;
        let mut blockers = Vec::from_iter(self.processor_blocker());
        if !source.uuid.is_empty() && source.uuid == target.uuid {
            blockers.push(Blocker::SameHostUuid(source.uuid.clone()));
        }
        if route.uses_hostname && target.migration_host.starts_with("localhost") {
            blockers.push(Blocker::Localhost);
        }
        if !route.replaces_definition && !target.security_models.is_empty() {
            let models = self.profile.security_models.iter();
            let missing = models.filter(|model| !target.security_models.contains(model));
            blockers.extend(missing.cloned().map(Blocker::SecurityModel));
        }
        blockers
    }

    /// For a guest that sees the host's processor: the first way in which the target's processor falls short.
    fn processor_blocker(&self) -> Option<Blocker> {
        let cpu = self.profile.host_cpu.as_ref()?;
        let (source, target) = (&self.source.processor, &self.target.processor);
        if source.vendor != target.vendor && !source.vendor.is_empty() && !target.vendor.is_empty()
        {
            return Some(Blocker::CpuVendor);
        }
        let lost = self.lost_features(&cpu.disabled);
        if !lost.is_empty() {
            return Some(Blocker::CpuFeatures(lost));
        }
        let guest = source
            .address_bits?
            .min(cpu.address_bits_max.unwrap_or(u32::MAX));
        let target = target.address_bits?;
        (guest > target).then_some(Blocker::AddressBits { guest, target })
    }

    fn lost_features(&self, disabled: &[String]) -> Vec<String> {
        lost_features(&self.source.processor, &self.target.processor, disabled)
    }
}
