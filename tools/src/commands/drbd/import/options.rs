//! For `import-drbd`: reduces DRBD's options to twinblk's settings. Does no I/O.
//!
//! DRBD can have a different value for each host, volume and connection. twinblk has one value per resource
//! ([`ResourceOptions`]), or one for the whole cluster ([`ClusterOptions`]), so some settings lose. [`Effects`] records
//! what became of each [`Setting`], so that the import's report says what was really done.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::meta::activity_log::{SLOTS_MAX, SLOTS_MIN};
use replicator::types::ReplicationProtocol;

use super::pair::data_hosts;
use crate::drbd::model::{Drbd, Resource, Setting};
use crate::drbd::options::{Replica, most_specific, number};

/// DRBD's default `c-max-rate`, in bytes per second.
const DEFAULT_RATE: u64 = 100 << 20;

/// What became of a DRBD setting that has a counterpart in twinblk. A setting that several resources inherit may have a
/// different effect on each; the variant that is declared last then counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    /// Another section overrides it, or it is about a host or connection that is not imported.
    Overridden,
    /// `resync-rate` while DRBD's resync controller is on.
    ControllerOn,
    /// `c-max-rate` while DRBD's resync controller is off.
    ControllerOff,
    /// `on-no-quorum` with `quorum off`.
    QuorumOff,
    /// `on-congestion` with protocol B or C.
    Synchronous,
    /// `al-extents` with `al-updates no`.
    LogOff,
    /// `become-primary-on` with anything but one data node.
    NoSingleNode,
    /// Another host or volume of the resource has another value, which was taken.
    DiffersInResource,
    /// Another resource has another value, which was taken.
    DiffersInCluster,
    Applied,
}

/// The effect of each setting, keyed by its file index and byte offset.
#[derive(Debug, Default)]
pub(super) struct Effects(BTreeMap<(usize, usize), Effect>);

impl Effects {
    pub(super) fn of(&self, set: &Setting) -> Effect {
        let found = self.0.get(&(set.key.at.file, set.key.at.start));
        found.copied().unwrap_or(Effect::Overridden)
    }

    /// Collects the effects that the settings have on one resource or several.
    pub(super) fn collect<'a>(all: impl IntoIterator<Item = &'a (&'a Setting, Effect)>) -> Self {
        let mut effects = Self::default();
        for (set, effect) in all {
            let effect = effects.of(set).max(*effect);
            effects
                .0
                .insert((set.key.at.file, set.key.at.start), effect);
        }
        effects
    }
}

/// The options of a resource on two hosts.
pub(super) struct Options<'d> {
    resource: &'d Resource,
    inherited: &'d [Setting],
    replicas: Vec<Replica>,
}

impl<'d> Options<'d> {
    /// `None` unless exactly two hosts have disks.
    pub(super) fn of(drbd: &'d Drbd, resource: &'d Resource) -> Option<Self> {
        let hosts = data_hosts(resource)?;
        let [a, b] = hosts.map(|host| resource.host_index(&host.name.text));
        let (a, b) = (a?, b?);
        let both = |&volume| [(a, b), (b, a)].map(|(host, peer)| Replica { host, peer, volume });
        Some(Self {
            resource,
            inherited: drbd.inherited_by(resource),
            replicas: hosts[0].volumes.keys().flat_map(both).collect(),
        })
    }

    /// For each volume on each host, the setting that applies; `None` where DRBD's default does.
    pub(super) fn each(&self, section: &str, name: &str) -> Vec<Option<&'d Setting>> {
        let is_named = |set: &&Setting| set.section == section && set.name() == name;
        let own: Vec<_> = self.resource.settings.iter().filter(is_named).collect();
        let inherited = self.inherited.iter().rfind(is_named);
        let applying = |replica: &Replica| most_specific(&own, *replica).or(inherited);
        self.replicas.iter().map(applying).collect()
    }
}

/// What one resource asks for.
#[derive(Debug, Default)]
pub(super) struct ResourceOptions<'d> {
    pub(super) protocol: ReplicationProtocol,
    pub(super) congestion: Option<&'d str>,
    pub(super) prefer: Option<&'d str>,
    /// 0 switches the activity log off.
    pub(super) al_slots: Option<u16>,
    pub(super) disk_timeout: Option<Duration>,
    /// Its limit for a resync in bytes per second, and the setting that it comes from.
    rate: (u64, Option<&'d Setting>),
    /// The `on-no-quorum io-error` settings; empty unless one applies to every volume on both hosts.
    io_error: Vec<&'d Setting>,
    checksums: bool,
    /// The effects that are known so far.
    pub(super) effects: Vec<(&'d Setting, Effect)>,
    /// The `al-extents` setting, if its value is outside twinblk's range.
    pub(super) clamped: Option<&'d Setting>,
}

impl<'d> ResourceOptions<'d> {
    pub(super) fn of(options: &Options<'d>) -> Self {
        let mut settings = Self::default();
        settings.read_replication(options);
        settings.read_disks(options);
        settings.read_rate(options);
        settings.read_quorum(options);
        settings
    }

    /// Picks the resource's one value among the settings of its hosts and volumes: the first. Records `effect` for each
    /// setting, or that it differs from the first. Returns `None` unless `effect` is `Applied`.
    fn first(&mut self, each: Vec<Option<&'d Setting>>, effect: Effect) -> Option<&'d Setting> {
        let first = each.iter().flatten().next().copied()?;
        let effect_of = |set: &'d Setting| match set.value.eq_ignore_ascii_case(&first.value) {
            false if effect == Effect::Applied => (set, Effect::DiffersInResource),
            _ => (set, effect),
        };
        self.effects
            .extend(each.into_iter().flatten().map(effect_of));
        (effect == Effect::Applied).then_some(first)
    }

    fn read_replication(&mut self, options: &Options<'d>) {
        let protocol = self.first(options.each("net", "protocol"), Effect::Applied);
        self.protocol = match protocol.map(|set| set.value.as_str()) {
            Some("A" | "a") => ReplicationProtocol::A,
            Some("B" | "b") => ReplicationProtocol::B,
            _ => ReplicationProtocol::C,
        };
        let effect = match self.protocol {
            ReplicationProtocol::A => Effect::Applied,
            _ => Effect::Synchronous,
        };
        let policy = self.first(options.each("net", "on-congestion"), effect);
        self.congestion = policy.map(|set| &*set.value).filter(|it| *it != "block");
        self.first(options.each("net", "verify-alg"), Effect::Applied);
        let checksums = self.first(options.each("net", "csums-alg"), Effect::Applied);
        self.checksums = checksums.is_some_and(|set| !["", "none"].contains(&&*set.value));

        let preferred = options.each("startup", "become-primary-on");
        let resource = options.resource;
        let named = preferred.iter().flatten().next();
        let host = named.and_then(|set| resource.hosts.get(resource.host_index(&set.value)?));
        let host = host.filter(|host| !host.volumes.is_empty());
        self.prefer = host.map(|host| &*host.name.text);
        self.first(
            preferred,
            host.map_or(Effect::NoSingleNode, |_| Effect::Applied),
        );
    }

    /// Reads the size of the activity log and the disk timeout.
    fn read_disks(&mut self, options: &Options<'d>) {
        let updates = options.each("disk", "al-updates");
        // Without the log a crash costs a full resync, so it stays on if any volume has it.
        let is_off = updates
            .iter()
            .all(|update| update.is_some_and(|set| set.value == "no"));
        for set in updates.into_iter().flatten() {
            self.effects.push(match is_off || set.value != "no" {
                true => (set, Effect::Applied),
                false => (set, Effect::DiffersInResource),
            });
        }
        let effect = if is_off {
            Effect::LogOff
        } else {
            Effect::Applied
        };
        let extents = self.first(options.each("disk", "al-extents"), effect);
        let wanted = extents.and_then(|set| number(&set.value, 1));
        let slots = wanted.map(|count| u16::try_from(count).unwrap_or(u16::MAX));
        let slots = slots.map(|count| count.clamp(SLOTS_MIN, SLOTS_MAX));
        self.clamped = extents.filter(|_| slots.map(u64::from) != wanted);
        self.al_slots = is_off.then_some(0).or(slots);

        // In tenths of a second; 0 means no timeout, as in twinblk.
        let timeout = self.first(options.each("disk", "disk-timeout"), Effect::Applied);
        let tenths = timeout.and_then(|set| number(&set.value, 1));
        self.disk_timeout = tenths.map(|tenths| Duration::from_millis(tenths.saturating_mul(100)));
    }

    /// DRBD's controller is on unless `c-plan-ahead` is 0. Only without it is `resync-rate` a limit. Each limit is
    /// provisionally marked as `DiffersInCluster`, until [`ClusterOptions::settle`] has chosen the cluster's rate.
    fn read_rate(&mut self, options: &Options<'d>) {
        let [plans, fixed, ceiling] =
            ["c-plan-ahead", "resync-rate", "c-max-rate"].map(|name| options.each("disk", name));
        for ((plan, fixed), ceiling) in plans.into_iter().zip(fixed).zip(ceiling) {
            let (limit, unused, why) = match plan.and_then(|set| number(&set.value, 1)) {
                Some(0) => (fixed, ceiling, Effect::ControllerOff),
                _ => (ceiling, fixed, Effect::ControllerOn),
            };
            self.effects.extend(unused.map(|set| (set, why)));
            self.effects
                .extend(limit.map(|set| (set, Effect::DiffersInCluster)));
            // The highest rate wins. On a tie, an explicit setting wins over the default.
            let rate = limit.map_or(DEFAULT_RATE, rate_of);
            if (rate, limit.is_some()) > (self.rate.0, self.rate.1.is_some()) {
                self.rate = (rate, limit);
            }
        }
    }

    /// Reads `on-no-quorum`. `io-error` is provisionally marked as not applied, until [`ClusterOptions::settle`] has
    /// seen all resources.
    fn read_quorum(&mut self, options: &Options<'d>) {
        let quorum = options.each("options", "quorum");
        let actions = options.each("options", "on-no-quorum");
        let replicas = actions.len();
        for (quorum, action) in quorum.into_iter().zip(actions) {
            let Some(action) = action else { continue };
            let effect = if quorum.is_none_or(|set| ["off", "0"].contains(&&*set.value)) {
                Effect::QuorumOff
            } else if action.value == "io-error" {
                self.io_error.push(action);
                Effect::DiffersInCluster
            } else {
                Effect::Applied
            };
            self.effects.push((action, effect));
        }
        if self.io_error.len() < replicas {
            self.io_error.clear();
        }
    }
}

/// A rate setting in bytes per second. DRBD's 0, no limit, becomes `u64::MAX`.
fn rate_of(set: &Setting) -> u64 {
    let rate = number(&set.value, 1024).filter(|rate| *rate > 0);
    rate.unwrap_or(u64::MAX)
}

/// The values that twinblk has once for all resources.
#[derive(Debug, Default)]
pub(super) struct ClusterOptions<'d> {
    /// Bytes per second; `None` leaves it to twinblk.
    pub(super) rate: Option<(u64, &'d Setting)>,
    pub(super) io_error: bool,
    pub(super) checksums: bool,
}

impl<'d> ClusterOptions<'d> {
    /// Takes the highest limit, so that no resync gets slower, and fails requests only if every resource asks for
    /// that. Completes the effects of each resource.
    pub(super) fn settle(all: &mut [&mut ResourceOptions<'d>]) -> Self {
        let rates = all.iter().map(|resource| resource.rate);
        let highest = rates.max_by_key(|(rate, set)| (*rate, set.is_some()));
        let (rate, limit) = highest.unwrap_or_default();
        let io_error = all.iter().all(|resource| !resource.io_error.is_empty());
        for (set, effect) in all.iter_mut().flat_map(|resource| &mut resource.effects) {
            let is_cluster_value = match set.name() {
                "on-no-quorum" => io_error,
                _ => limit.is_some() && rate_of(set) == rate,
            };
            if *effect == Effect::DiffersInCluster && is_cluster_value {
                *effect = Effect::Applied;
            }
        }
        Self {
            rate: limit.filter(|_| rate < u64::MAX).map(|set| (rate, set)),
            io_error,
            checksums: all.iter().any(|resource| resource.checksums),
        }
    }
}
