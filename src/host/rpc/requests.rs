//! The table of typed requests to a daemon: which [`Verb`] each one sends, and which [`Reply`] answers it.
//!
//! A row `name(parameters) -> Type = verb, pattern => value;` becomes a function `name` that returns an [`Rpc`]. The
//! caller sends that over the control socket or to the peer. A reply that matches `pattern` yields `value`, and any
//! other one is an error.
//!
//! Each [`Verb`] documents what the daemon does for it. A *part* is one node's share of a command that involves both
//! hosts, such as creating a resource.

use std::collections::BTreeMap;
use std::time::Duration;

use twinblk_api::{
    ApplyReport, CommandOutput, CommandPlan, ConfigChange, ContentQuery, ContentReport, Event,
    FileState, GenerationStep, GuestCheckReport, GuestDescription, GuestPart, GuestStateReport,
    GuestStateStep, HistoryReport, HostReport, HostRequirement, KeptState, Measurement,
    MigrationSource, NetReport, NodeIntent, NotifyDigest, PartReport, PathProbe, PowerReport,
    PowerRequest, QuorumReport, ReadinessReport, ReadinessStep, ReplaceStep, ReplicaOrder, Reply,
    RoomReport, SnapshotReport, SnapshotStep, Status, TaskList, TaskRequest, TestDelivery, Verb,
    VersionInfo, VolumeUse, VoteTimes, WhatIfReport, WhyReport,
};

use super::{Done, Rpc, millis};

macro_rules! requests {
    ($(
        $(#[$doc:meta])*
        $name:ident($($parameter:ident: $type:ty),*) -> $reply:ty = $command:expr,
        $($pattern:pat => $value:expr),+;
    )*) => {$(
        $(#[$doc])*
        #[doc = concat!("Sends `", stringify!($command), "`.")]
        pub fn $name($($parameter: $type),*) -> Rpc<$reply> {
            Rpc::new($command, |reply| match reply {
                $($pattern => Some($value),)+
                _ => None,
            })
        }
    )*};
}

requests! {
    /// Any command whose reply only says whether it has changed something.
    verb(verb: Verb) -> Done = verb,
        Reply::Done { changed, message } => Done { changed, message };
    /// A request that stays in effect while its connection is open. The daemon confirms it with one progress message.
    stream(verb: Verb) -> () = verb,
        Reply::Progress { .. } => ();

    /// What `command` would do. The plan may hold a refusal.
    dry_run(command: &Verb) -> CommandPlan = dry_run_of(command),
        Reply::Plan(plan) => *plan,
        Reply::Done { changed: false, .. } => CommandPlan::default();

    status(resource: Option<&str>) -> Status = Verb::Status { resource: resource.map(Into::into), brief: false },
        Reply::Status(status) => *status;
    /// A shortened status, in which only the entry for `resource` is meaningful.
    brief_status(resource: &str) -> Status = Verb::Status { resource: Some(resource.into()), brief: true },
        Reply::Status(status) => *status;
    /// The present state as events and, unless `now`, each later change.
    events(resource: Option<&str>, now: bool) -> Event =
        Verb::Events2 { resource: resource.map(Into::into), now },
        Reply::Event(event) => event;
    version() -> VersionInfo = Verb::Version,
        Reply::Version(version) => version;
    host() -> HostReport = Verb::Host,
        Reply::Host(report) => *report;
    quorum() -> QuorumReport = Verb::Quorum,
        Reply::Quorum(report) => *report;
    /// Why the node is Primary of the resource, or is not.
    why(resource: &str) -> WhyReport = Verb::Why { resource: resource.into() },
        Reply::Why(report) => *report;
    /// What would happen if the node `kill` failed.
    what_if(kill: &str) -> WhatIfReport = Verb::WhatIf { kill: kill.into() },
        Reply::WhatIf(report) => *report;
    history(resource: &str, count: u32) -> HistoryReport =
        Verb::History { resource: resource.into(), count },
        Reply::History(report) => report;
    encryption() -> BTreeMap<String, Option<bool>> = Verb::Encryption,
        Reply::Encryption { volumes } => volumes;

    /// Applies the node's configuration files to what it runs.
    adjust(resource: Option<&str>, dry_run: bool) -> Vec<ConfigChange> =
        Verb::Adjust { resource: resource.map(Into::into), dry_run },
        Reply::Adjusted { changes, .. } => changes;
    /// Sends the configuration files to the other nodes, and adjusts all nodes.
    apply(resource: Option<&str>, dry_run: bool, force: bool) -> ApplyReport =
        Verb::Apply { resource: resource.map(Into::into), dry_run, force },
        Reply::Applied(report) => report;
    list_files() -> BTreeMap<String, FileState> = Verb::ListFiles,
        Reply::Files { files } => files;
    /// Has the node take the configuration files that the sender offers, and adjust.
    fetch_files() -> Vec<ConfigChange> = Verb::FetchFiles,
        Reply::Adjusted { changes, .. } => changes;

    /// How large the resource's last volume could be on that node.
    room(resource: &str, size: Option<u64>, allows_overwrite: bool) -> RoomReport =
        Verb::Room { resource: resource.into(), size, allows_overwrite },
        Reply::Room(report) => report;
    /// What that node knows about a volume that is to be removed; with `may_leave`, also which guests use it.
    volume_use(resource: &str, volume: u16, may_leave: bool) -> VolumeUse =
        Verb::VolumeUse { resource: resource.into(), volume, may_leave },
        Reply::VolumeUse(report) => report;
    /// Has a node do its part of creating a resource ([`Verb::Part`]), of creating or extending disks
    /// ([`Verb::Disks`]), or of removing a resource ([`Verb::RemovePart`]).
    part(verb: Verb) -> PartReport = verb,
        Reply::Part(report) => report;
    /// Has a node do its part of renaming or deleting the resource's guest.
    guest_part(resource: &str, part: GuestPart) -> PartReport = Verb::GuestPart { resource: resource.into(), part },
        Reply::Part(report) => report;
    /// Has a host that replaces another one create an empty replica.
    create_replica(order: ReplicaOrder) -> PartReport = Verb::Replace(ReplaceStep::Replica(order)),
        Reply::Part(report) => report;

    list_snapshots(resource: &str) -> SnapshotReport = snapshot_command(resource, SnapshotStep::List),
        Reply::Snapshots(report) => *report;
    /// Like [`list_snapshots`], but without the list, so that LVM is not asked.
    snapshot_state(resource: &str) -> SnapshotReport = snapshot_command(resource, SnapshotStep::Show),
        Reply::Snapshots(report) => *report;
    /// The guest's definition, UEFI variables and TPM state that were stored with a snapshot; `None` if there are none.
    snapshot_guest_state(resource: &str, name: &str) -> Option<GuestStateReport> =
        snapshot_command(resource, SnapshotStep::GuestState { name: name.into() }),
        Reply::GuestState(report) => Some(*report),
        Reply::Done { .. } => None;
    /// What a replica or a snapshot holds.
    content(resource: &str, query: ContentQuery) -> ContentReport =
        Verb::Content { resource: resource.into(), query },
        Reply::Content(report) => report;

    guest_state(resource: &str, domain: &str) -> GuestStateReport =
        guest_state_command(resource, GuestStateStep::Fetch { domain: domain.into() }),
        Reply::GuestState(report) => *report;
    /// Lists the stored copies of the guest's definition, UEFI variables and TPM state.
    kept_states(resource: &str) -> Vec<KeptState> =
        Verb::GuestGeneration { resource: resource.into(), step: GenerationStep::List },
        Reply::KeptStates { states } => states;
    /// Fetches one of the copies that [`kept_states`] lists; `None` if there is none.
    kept_state(resource: &str, copy: Option<String>) -> Option<GuestStateReport> =
        Verb::GuestGeneration { resource: resource.into(), step: GenerationStep::Fetch { copy } },
        Reply::GuestState(report) => Some(*report),
        Reply::Done { .. } => None;

    /// Whether the node's machine has what a guest needs.
    guest_check(requirements: Vec<HostRequirement>) -> GuestCheckReport =
        Verb::GuestCheck { requirements },
        Reply::GuestCheck(report) => *report;
    /// Whether that node could run the resource's guest or service now.
    assess(resource: &str) -> ReadinessReport =
        Verb::Readiness(ReadinessStep::Assess { resource: resource.into() }),
        Reply::Readiness(report) => report;
    /// Whether that node could run `domain` as the node `home` defines it, after applying the `agreed` remedies.
    prepare_host(domain: &str, home: &str, agreed: Vec<String>) -> ReadinessReport =
        Verb::Readiness(ReadinessStep::Prepare { domain: domain.into(), home: home.into(), agreed }),
        Reply::Readiness(report) => report;
    describe_guest(domain: &str) -> GuestDescription =
        Verb::Readiness(ReadinessStep::Describe { domain: domain.into() }),
        Reply::GuestDescription(description) => description;
    /// The length and a checksum of each file.
    fingerprints(paths: Vec<String>) -> Vec<Option<(u64, u32)>> =
        Verb::Readiness(ReadinessStep::Fingerprints { paths }),
        Reply::Fingerprints { files } => files;
    /// Fails if anybody but the domain `own` uses one of these files or devices.
    check_unused(paths: Vec<String>, own: Option<&str>) -> () =
        Verb::Readiness(ReadinessStep::CheckUnused { paths, own: own.map(Into::into) }),
        Reply::Done { .. } => ();
    /// Whether dm-crypt lies below this disk, which need not exist yet.
    place_encryption(path: &str) -> Option<bool> = Verb::Readiness(ReadinessStep::Encryption { path: path.into() }),
        Reply::PlaceEncryption { is_encrypted } => is_encrypted;
    migration_source(domains: Vec<String>) -> MigrationSource =
        Verb::Readiness(ReadinessStep::MigrationSource { domains }),
        Reply::MigrationSource(source) => *source;

    /// Lists or changes the records of long-running commands (tasks).
    operations(request: TaskRequest) -> TaskList = Verb::Operation { request },
        Reply::Operations(list) => *list;
    /// Fetches the output of a long-running command.
    command_output(request: TaskRequest) -> CommandOutput = Verb::Operation { request },
        Reply::CommandOutput(output) => output;
    /// For [`PowerRequest::Report`] and [`PowerRequest::Refresh`].
    power_report(request: PowerRequest) -> PowerReport = Verb::Power(request),
        Reply::Power(report) => *report;

    /// Says whether the sender keeps running, and asks which problems the node reports, to coordinate notifications.
    notify_sync(intent: NodeIntent) -> NotifyDigest = Verb::NotifySync { intent },
        Reply::NotifyDigest(digest) => digest;
    /// Has the node deliver a notification that the asking host could not. The reply is the delivery's error, if any.
    notify_relay(receiver: String, message: String) -> Option<String> = Verb::NotifyRelay { receiver, message },
        Reply::NotifyRelayed { error } => error;
    notify_test() -> Vec<TestDelivery> = Verb::NotifyTest,
        Reply::NotifyTested { deliveries } => deliveries;

    bench_net(peer: &str, time: Duration) -> NetReport =
        Verb::BenchNet { peer: peer.into(), time_ms: millis(time) },
        Reply::Net(report) => *report;
    measure_link(path: usize, time_ms: u64) -> NetReport = Verb::Measure(Measurement::Link { path, time_ms }),
        Reply::Net(report) => *report;
    measure_paths() -> Vec<PathProbe> = Verb::Measure(Measurement::Paths),
        Reply::Paths { paths } => paths;
    /// How long the node takes to record a quorum vote on its root disk.
    measure_votes() -> VoteTimes = Verb::Measure(Measurement::Votes),
        Reply::Votes(times) => times;
}

/// The verb that asks what `command` would do. An older daemon refuses it, whereas it would ignore a flag.
pub fn dry_run_of(command: &Verb) -> Verb {
    let command = serde_json::to_string(command).unwrap_or_default();
    Verb::DryRun { command }
}

/// A step that changes the snapshots of a resource.
pub fn snapshot_step(resource: &str, step: SnapshotStep) -> Rpc<Done> {
    verb(snapshot_command(resource, step))
}

/// A step that transfers or installs the state of a guest.
pub fn guest_state_step(resource: &str, step: GuestStateStep) -> Rpc<Done> {
    verb(guest_state_command(resource, step))
}

fn snapshot_command(resource: &str, step: SnapshotStep) -> Verb {
    let resource = resource.to_owned();
    Verb::Snapshot { resource, step }
}

fn guest_state_command(resource: &str, step: GuestStateStep) -> Verb {
    let resource = resource.to_owned();
    Verb::GuestState { resource, step }
}
