//! The table of requests: what each one sends, and which reply answers it.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::types::HostRequirement;
use twinblk_api::{
    ApplyReport, Command, CommandOutput, ConfigChange, ContentQuery, ContentReport, Event,
    FileState, GenerationStep, GuestCheckReport, GuestDescription, GuestPart, GuestStateReport,
    GuestStateStep, HistoryReport, HostReport, KeptState, Measurement, MigrationSource, NetReport,
    NodeIntent, NotifyDigest, OperationList, OperationRequest, PartReport, PathProbe, PowerReport,
    PowerRequest, QuorumReport, ReadinessReport, ReadinessStep, ReplaceStep, ReplicaOrder, Reply,
    Response, RoomReport, SnapshotReport, SnapshotStep, Status, StatusReport, TestDelivery, Verb,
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
    /// Any command that has no row of its own.
    command(command: Command) -> Done = command,
        Reply::Response(Response::Done { changed, message }) => Done { changed, message };
    /// A request that holds while its connection is open. One line of progress confirms it.
    stream(command: Command) -> () = command,
        Reply::Response(Response::Progress { .. }) => ();

    status(resource: Option<&str>) -> Status = Command::Verb(Verb::Status { resource: resource.map(Into::into) }),
        Reply::Response(Response::Status(status)) => *status;
    events(resource: Option<&str>, now: bool) -> Event =
        Command::Verb(Verb::Events2 { resource: resource.map(Into::into), now }),
        Reply::Response(Response::Event(event)) => event;
    version() -> VersionInfo = Command::Verb(Verb::Version),
        Reply::Response(Response::Version(version)) => version;
    host() -> HostReport = Command::Verb(Verb::Host),
        Reply::Response(Response::Host(report)) => *report;
    quorum() -> QuorumReport = Command::Verb(Verb::Quorum),
        Reply::Response(Response::Quorum(report)) => *report;
    why(resource: &str) -> WhyReport = Command::Verb(Verb::Why { resource: resource.into() }),
        Reply::Response(Response::Why(report)) => *report;
    what_if(kill: &str) -> WhatIfReport = Command::Verb(Verb::WhatIf { kill: kill.into() }),
        Reply::Response(Response::WhatIf(report)) => *report;
    history(resource: &str, count: u32) -> HistoryReport =
        Command::Verb(Verb::History { resource: resource.into(), count }),
        Reply::Response(Response::History(report)) => report;
    encryption() -> BTreeMap<String, Option<bool>> = Command::Encryption,
        Reply::Encryption { volumes } => volumes;

    adjust(resource: Option<&str>, dry_run: bool) -> Vec<ConfigChange> =
        Command::Verb(Verb::Adjust { resource: resource.map(Into::into), dry_run }),
        Reply::Response(Response::Adjusted { changes, .. }) => changes;
    apply(resource: Option<&str>, dry_run: bool, force: bool) -> ApplyReport =
        Command::Verb(Verb::Apply { resource: resource.map(Into::into), dry_run, force }),
        Reply::Response(Response::Applied(report)) => report;
    list_files() -> BTreeMap<String, FileState> = Command::Verb(Verb::ListFiles),
        Reply::Response(Response::Files { files }) => files;
    fetch_files() -> Vec<ConfigChange> = Command::Verb(Verb::FetchFiles),
        Reply::Response(Response::Adjusted { changes, .. }) => changes;

    room(resource: &str, size: Option<u64>, gives_way: bool) -> RoomReport =
        Command::Verb(Verb::Room { resource: resource.into(), size, gives_way }),
        Reply::Response(Response::Room(report)) => report;
    volume_use(resource: &str, volume: u16, may_leave: bool) -> VolumeUse =
        Command::Verb(Verb::VolumeUse { resource: resource.into(), volume, may_leave }),
        Reply::Response(Response::VolumeUse(report)) => report;
    /// For [`Verb::Part`], [`Verb::Disks`] and [`Verb::RemovePart`].
    part(verb: Verb) -> PartReport = Command::Verb(verb),
        Reply::Response(Response::Part(report)) => report;
    guest_part(resource: &str, part: GuestPart) -> PartReport = Command::GuestPart { resource: resource.into(), part },
        Reply::Response(Response::Part(report)) => report;
    create_replica(order: ReplicaOrder) -> PartReport = Command::Replace(ReplaceStep::Replica(order)),
        Reply::Response(Response::Part(report)) => report;

    list_snapshots(resource: &str) -> SnapshotReport = snapshot_command(resource, SnapshotStep::List),
        Reply::Response(Response::Snapshots(report)) => *report;
    snapshot_state(resource: &str) -> SnapshotReport = snapshot_command(resource, SnapshotStep::Show),
        Reply::Response(Response::Snapshots(report)) => *report;
    snapshot_guest_state(resource: &str, name: &str) -> Option<GuestStateReport> =
        snapshot_command(resource, SnapshotStep::GuestState { name: name.into() }),
        Reply::Response(Response::GuestState(report)) => Some(*report),
        Reply::Response(Response::Done { .. }) => None;
    content(resource: &str, query: ContentQuery) -> ContentReport =
        Command::Content { resource: resource.into(), query },
        Reply::Content(report) => report;

    guest_state(resource: &str, domain: &str) -> GuestStateReport =
        guest_state_command(resource, GuestStateStep::Fetch { domain: domain.into() }),
        Reply::Response(Response::GuestState(report)) => *report;
    kept_states(resource: &str) -> Vec<KeptState> =
        Command::GuestGeneration { resource: resource.into(), step: GenerationStep::List },
        Reply::KeptStates { states } => states;
    kept_state(resource: &str, copy: Option<String>) -> Option<GuestStateReport> =
        Command::GuestGeneration { resource: resource.into(), step: GenerationStep::Fetch { copy } },
        Reply::Response(Response::GuestState(report)) => Some(*report),
        Reply::Response(Response::Done { .. }) => None;

    guest_check(requirements: Vec<HostRequirement>) -> GuestCheckReport =
        Command::Verb(Verb::GuestCheck { requirements }),
        Reply::Response(Response::GuestCheck(report)) => *report;
    assess(resource: &str) -> ReadinessReport =
        Command::Readiness(ReadinessStep::Assess { resource: resource.into() }),
        Reply::Readiness(report) => report;
    prepare_host(domain: &str, home: &str, agreed: Vec<String>) -> ReadinessReport =
        Command::Readiness(ReadinessStep::Prepare { domain: domain.into(), home: home.into(), agreed }),
        Reply::Readiness(report) => report;
    describe_guest(domain: &str) -> GuestDescription =
        Command::Readiness(ReadinessStep::Describe { domain: domain.into() }),
        Reply::GuestDescription(description) => description;
    fingerprints(paths: Vec<String>) -> Vec<Option<(u64, u32)>> =
        Command::Readiness(ReadinessStep::Fingerprints { paths }),
        Reply::Fingerprints { files } => files;
    check_unused(paths: Vec<String>, own: Option<&str>) -> () =
        Command::Readiness(ReadinessStep::CheckUnused { paths, own: own.map(Into::into) }),
        Reply::Response(Response::Done { .. }) => ();
    place_encryption(path: &str) -> Option<bool> = Command::Readiness(ReadinessStep::Encryption { path: path.into() }),
        Reply::PlaceEncryption { is_encrypted } => is_encrypted;
    migration_source(domains: Vec<String>) -> MigrationSource =
        Command::Readiness(ReadinessStep::MigrationSource { domains }),
        Reply::MigrationSource(source) => *source;

    /// For the requests that list or change records.
    operations(request: OperationRequest) -> OperationList = Command::Operation { request },
        Reply::Operations(list) => *list;
    /// For the requests that return what a worker has printed.
    command_output(request: OperationRequest) -> CommandOutput = Command::Operation { request },
        Reply::CommandOutput(output) => output;
    /// For [`PowerRequest::Report`] and [`PowerRequest::Refresh`].
    power_report(request: PowerRequest) -> PowerReport = Command::Power(request),
        Reply::Power(report) => *report;

    notify_sync(intent: NodeIntent) -> NotifyDigest = Command::NotifySync { intent },
        Reply::NotifyDigest(digest) => digest;
    /// The reply is the receiver's error, if any.
    notify_relay(receiver: String, message: String) -> Option<String> = Command::NotifyRelay { receiver, message },
        Reply::NotifyRelayed { error } => error;
    notify_test() -> Vec<TestDelivery> = Command::NotifyTest,
        Reply::NotifyTested { deliveries } => deliveries;

    bench_net(peer: &str, time: Duration) -> NetReport =
        Command::Verb(Verb::BenchNet { peer: peer.into(), time_ms: millis(time) }),
        Reply::Response(Response::Net(report)) => *report;
    measure_link(path: usize, time_ms: u64) -> NetReport = Command::Measure(Measurement::Link { path, time_ms }),
        Reply::Response(Response::Net(report)) => *report;
    measure_paths() -> Vec<PathProbe> = Command::Measure(Measurement::Paths),
        Reply::Paths { paths } => paths;
    measure_votes() -> VoteTimes = Command::Measure(Measurement::Votes),
        Reply::Votes(times) => times;
}

/// A verb that has no row of its own.
pub fn verb(verb: Verb) -> Rpc<Done> {
    command(Command::Verb(verb))
}

/// Like [`status`], with the fields that the released [`Status`] lacks. Only [`Rpc::decode`] reads its answer.
pub fn status_report(resource: Option<&str>) -> Rpc<StatusReport> {
    Rpc {
        decode: |line| serde_json::from_slice(line).ok(),
        ..Rpc::new(status(resource).call.command, |_| None)
    }
}

/// A step that changes the snapshots of a resource.
pub fn snapshot_step(resource: &str, step: SnapshotStep) -> Rpc<Done> {
    command(snapshot_command(resource, step))
}

/// A step that transfers or installs the state of a guest.
pub fn guest_state_step(resource: &str, step: GuestStateStep) -> Rpc<Done> {
    command(guest_state_command(resource, step))
}

fn snapshot_command(resource: &str, step: SnapshotStep) -> Command {
    let resource = resource.to_owned();
    Command::Verb(Verb::Snapshot { resource, step })
}

fn guest_state_command(resource: &str, step: GuestStateStep) -> Command {
    let resource = resource.to_owned();
    Command::Verb(Verb::GuestState { resource, step })
}
