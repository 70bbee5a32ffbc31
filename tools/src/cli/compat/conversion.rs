//! Converts the released clap tree into the present one. A flag that the released tree lacks gets its default.

use super::{
    Apply, Backup, BackupCreate, BackupVerb, Cli, Guest, NodeVerb, Primary, ReplaceDisk, Restore,
    Schema, SchemaOf, Verb, VolumeAdd, VolumeVerb,
};
use crate::cli::{
    ApplyArgs, BackupArgs, BackupCommand, BackupCreateArgs, BackupPrune, BackupSubcommand, Command,
    CommandLine, ConfigCommand, ConfigQueryCommand, DiagnosisCommand, GuestSubcommand,
    IdentityCommand, KeepPeriods, ManualCommand, MetadataCommand, NodeCommand, NodeSubcommand,
    ObserveCommand, Over, PrimaryArgs, ProvisionCommand, Reexec, RepairCommand, ReplaceDiskArgs,
    ReplicaCommand, RestoreArgs, ResyncCommand, RoleCommand, SchemaArgs, SchemaSubject,
    SnapshotCommand, Transport, VolumeAddArgs, VolumeCommand, VolumeSubcommand,
};

impl From<Cli> for CommandLine {
    fn from(cli: Cli) -> Self {
        Self {
            globals: cli.globals,
            command: cli.verb.into(),
        }
    }
}

impl From<Verb> for Command {
    fn from(verb: Verb) -> Self {
        match verb {
            Verb::Demo(args) => Self::Demo(args),
            Verb::Init(args) => Self::Identity(IdentityCommand::Init(args)),
            Verb::Join(args) => Self::Identity(IdentityCommand::Join(args)),
            Verb::Leave(args) => Self::Identity(IdentityCommand::Leave(args)),
            Verb::Identity(verb) => Self::Identity(IdentityCommand::Identity(verb)),
            Verb::Create(args) => Self::Provision(ProvisionCommand::Create(args)),
            Verb::Adopt(args) => Self::Provision(ProvisionCommand::Adopt(args)),
            Verb::MakeHalf => Self::Provision(ProvisionCommand::MakeHalf),
            Verb::DisksHalf => Self::Provision(ProvisionCommand::DisksHalf),
            Verb::Remove(args) => Self::Provision(ProvisionCommand::Remove(args)),
            Verb::RemoveHalf(args) => Self::Provision(ProvisionCommand::RemoveHalf(args)),
            Verb::ImportDrbd(args) => Self::Provision(ProvisionCommand::ImportDrbd(args)),
            Verb::CreateMd(args) => Self::Metadata(MetadataCommand::CreateMd(args)),
            Verb::DumpMd(args) => Self::Metadata(MetadataCommand::DumpMd(args)),
            Verb::ShowGi(args) => Self::Metadata(MetadataCommand::ShowGi(args)),
            Verb::WipeMd(args) => Self::Metadata(MetadataCommand::WipeMd(args)),
            Verb::RepairMd(args) => Self::Metadata(MetadataCommand::RepairMd(args)),
            Verb::WipeDrbdMd(args) => Self::Metadata(MetadataCommand::WipeDrbdMd(args)),
            Verb::Up(args) => Self::Replica(ReplicaCommand::Up(args)),
            Verb::Down(args) => Self::Replica(ReplicaCommand::Down(args)),
            Verb::Attach(args) => Self::Replica(ReplicaCommand::Attach(args)),
            Verb::Detach(args) => Self::Replica(ReplicaCommand::Detach(args)),
            Verb::Connect(args) => Self::Replica(ReplicaCommand::Connect(args)),
            Verb::Disconnect(args) => Self::Replica(ReplicaCommand::Disconnect(args)),
            Verb::PauseSync(args) => Self::Replica(ReplicaCommand::PauseSync(args)),
            Verb::ResumeSync(args) => Self::Replica(ReplicaCommand::ResumeSync(args)),
            Verb::Resize(args) => Self::Volume(VolumeCommand::Resize(args)),
            Verb::Volume(verb) => Self::Volume(VolumeCommand::Volume(verb.into())),
            Verb::Map(args) => Self::Volume(VolumeCommand::Map(args)),
            Verb::Unmap(args) => Self::Volume(VolumeCommand::Unmap(args)),
            Verb::Snapshot(verb) => Self::Snapshot(SnapshotCommand::Snapshot(verb)),
            Verb::SuspendIo(args) => Self::Snapshot(SnapshotCommand::SuspendIo(args)),
            Verb::ResumeIo(args) => Self::Snapshot(SnapshotCommand::ResumeIo(args)),
            Verb::Backup(args) => Self::Backup(BackupCommand::Backup(Box::new(args.into()))),
            Verb::Restore(args) => Self::Backup(BackupCommand::Restore(args.into())),
            Verb::Resync(args) => Self::Resync(ResyncCommand::Resync(args)),
            Verb::Verify(args) => Self::Resync(ResyncCommand::Verify(args)),
            Verb::Invalidate(args) => Self::Resync(ResyncCommand::Invalidate(args)),
            Verb::InvalidateRemote(args) => Self::Resync(ResyncCommand::InvalidateRemote(args)),
            Verb::Primary(args) => Self::Role(RoleCommand::Primary(args.into())),
            Verb::SplitBrain(verb) => Self::Role(RoleCommand::SplitBrain(verb)),
            Verb::Secondary(args) => Self::Role(RoleCommand::Secondary(args)),
            Verb::Adjust(args) => Self::Config(ConfigCommand::Adjust(args)),
            Verb::Apply(args) => Self::Config(ConfigCommand::Apply(args.into())),
            Verb::Move(args) => Self::Node(NodeCommand::Move(args)),
            Verb::Node(verb) => Self::Node(NodeCommand::Node(verb.into())),
            Verb::Maintenance(args) => Self::Node(NodeCommand::Maintenance(args)),
            Verb::FreezeAutomation(args) => Self::Node(NodeCommand::FreezeAutomation(args)),
            Verb::ConfirmFenced(args) => Self::Node(NodeCommand::ConfirmFenced(args)),
            Verb::ReplaceDisk(args) => Self::Repair(RepairCommand::ReplaceDisk(args.into())),
            Verb::UndoResync(args) => Self::Repair(RepairCommand::UndoResync(args)),
            Verb::KeepReplica(args) => Self::Repair(RepairCommand::KeepReplica(args)),
            Verb::Voter(verb) => Self::Repair(RepairCommand::Voter(verb)),
            Verb::Reexec => Self::Reexec(Reexec { all: false }),
            Verb::Status(args) => Self::Observe(ObserveCommand::Status(args)),
            Verb::Top(args) => Self::Observe(ObserveCommand::Top(args)),
            Verb::Why(args) => Self::Observe(ObserveCommand::Why(args)),
            Verb::Quorum(verb) => Self::Observe(ObserveCommand::Quorum(verb)),
            Verb::WhatIf(verb) => Self::Observe(ObserveCommand::WhatIf(verb)),
            Verb::Drill(verb) => Self::Observe(ObserveCommand::Drill(verb)),
            Verb::History(args) => Self::Observe(ObserveCommand::History(args)),
            Verb::Role(args) => Self::Observe(ObserveCommand::Role(args)),
            Verb::Cstate(args) => Self::Observe(ObserveCommand::Cstate(args)),
            Verb::Dstate(args) => Self::Observe(ObserveCommand::Dstate(args)),
            Verb::WaitConnect(args) => Self::Observe(ObserveCommand::WaitConnect(args)),
            Verb::WaitSync(args) => Self::Observe(ObserveCommand::WaitSync(args)),
            Verb::Events2(args) => Self::Observe(ObserveCommand::Events2(args)),
            Verb::Bench(verb) => Self::Bench(verb),
            Verb::Guest(verb) => Self::Guest(verb.into()),
            Verb::Doctor => Self::Diagnosis(DiagnosisCommand::Doctor),
            Verb::SupportBundle(args) => Self::Diagnosis(DiagnosisCommand::SupportBundle(args)),
            Verb::Dump(args) => Self::ConfigQuery(ConfigQueryCommand::Dump(args)),
            Verb::ShResources => Self::ConfigQuery(ConfigQueryCommand::ShResources),
            Verb::ShResource(args) => Self::ConfigQuery(ConfigQueryCommand::ShResource(args)),
            Verb::ShLlDev(args) => Self::ConfigQuery(ConfigQueryCommand::ShLlDev(args)),
            Verb::ShMdDev(args) => Self::ConfigQuery(ConfigQueryCommand::ShMdDev(args)),
            Verb::ShMdIdx(args) => Self::ConfigQuery(ConfigQueryCommand::ShMdIdx(args)),
            Verb::ShIp(args) => Self::ConfigQuery(ConfigQueryCommand::ShIp(args)),
            Verb::ShNop => Self::ConfigQuery(ConfigQueryCommand::ShNop),
            Verb::Check(args) => Self::ConfigQuery(ConfigQueryCommand::Check(args)),
            Verb::Schema(args) => Self::ConfigQuery(ConfigQueryCommand::Schema(args.into())),
            Verb::Version => Self::Manual(ManualCommand::Version),
            Verb::Completions(args) => Self::Manual(ManualCommand::Completions(args)),
            Verb::CompleteNames(args) => Self::Manual(ManualCommand::CompleteNames(args)),
            Verb::Man(args) => Self::Manual(ManualCommand::Man(args)),
            Verb::Help(args) => Self::Manual(ManualCommand::Help(args)),
        }
    }
}

impl From<VolumeVerb> for VolumeSubcommand {
    fn from(verb: VolumeVerb) -> Self {
        match verb {
            VolumeVerb::Add(args) => Self::Add(args.into()),
            VolumeVerb::Del(args) => Self::Del(args),
        }
    }
}

impl From<VolumeAdd> for VolumeAddArgs {
    fn from(args: VolumeAdd) -> Self {
        Self {
            volume: args.volume,
            force: args.force,
            size: args.size,
            pools: args.pools,
            attach: false,
        }
    }
}

impl From<Backup> for BackupArgs {
    fn from(args: Backup) -> Self {
        Self {
            subcommand: args.verb.map(Into::into),
            create: args.create.map(Into::into),
        }
    }
}

impl From<BackupVerb> for BackupSubcommand {
    fn from(verb: BackupVerb) -> Self {
        match verb {
            BackupVerb::List { dir } => Self::List { dir },
            BackupVerb::Prune { dir, keep } => Self::Prune(BackupPrune {
                dir,
                keep: Some(keep),
                periods: KeepPeriods::default(),
            }),
            BackupVerb::Verify { dir } => Self::Verify { dir },
        }
    }
}

impl From<BackupCreate> for BackupCreateArgs {
    fn from(args: BackupCreate) -> Self {
        Self {
            resource: args.resource,
            to: args.to,
            keep: args.keep,
            max_rate: args.max_rate,
            full: args.full,
            adopt: false,
            scheduled: args.scheduled,
            snapshot_size: args.snapshot_size,
            no_freeze: args.no_freeze,
            no_guest_state: args.no_guest_state,
            periods: KeepPeriods::default(),
            scratch_dir: None,
            verify_every: None,
        }
    }
}

impl From<Restore> for RestoreArgs {
    fn from(args: Restore) -> Self {
        Self {
            dir: args.dir,
            into: args.into,
            at: args.at,
            yes_lose: args.yes_lose,
            no_guest_state: args.no_guest_state,
            volumes: Vec::new(),
        }
    }
}

impl From<Primary> for PrimaryArgs {
    fn from(args: Primary) -> Self {
        Self {
            resources: args.resources,
            force: args.force,
            yes_lose: args.yes_lose,
            accept_loss: false,
        }
    }
}

impl From<Apply> for ApplyArgs {
    fn from(args: Apply) -> Self {
        Self {
            resource: args.resource,
            force: args.force,
            restart: false,
        }
    }
}

impl From<NodeVerb> for NodeSubcommand {
    fn from(verb: NodeVerb) -> Self {
        match verb {
            NodeVerb::Drain(args) => Self::Drain(crate::cli::NodeDrain {
                which: args.which,
                restart: false,
            }),
            NodeVerb::Resume(args) => Self::Resume(args),
            NodeVerb::Evacuate => Self::Evacuate,
        }
    }
}

impl From<ReplaceDisk> for ReplaceDiskArgs {
    fn from(args: ReplaceDisk) -> Self {
        Self {
            resource: args.resource,
            disk: Some(args.disk),
            yes_discard: args.yes_discard,
            yes_overwrite: args.yes_overwrite,
            pool: None,
        }
    }
}

impl From<Guest> for GuestSubcommand {
    fn from(verb: Guest) -> Self {
        let transport = Transport::Nbd;
        match verb {
            Guest::Protect(args) => Self::Protect(args),
            Guest::Release(args) => Self::Release(args),
            Guest::XmlOver(args) => Self::Xml(args),
            Guest::Xml(arguments) => Self::Xml(Over {
                arguments,
                transport,
            }),
            Guest::MigrateIn(args) => Self::MigrateIn(args),
            Guest::MigrateOut(args) => Self::MigrateOut(args),
            Guest::BindOver(args) => Self::Bind(args),
            Guest::Bind(arguments) => Self::Bind(Over {
                arguments,
                transport,
            }),
            Guest::Unbind(args) => Self::Unbind(args),
        }
    }
}

impl From<Schema> for SchemaArgs {
    fn from(args: Schema) -> Self {
        let of = match args.of {
            SchemaOf::Config => SchemaSubject::Config,
            SchemaOf::Status => SchemaSubject::Status,
        };
        Self { of }
    }
}
