//! From the command line to the exit code: parses the arguments, dispatches the verb by subject, and reports errors.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process;
use std::slice::from_ref;

use clap::CommandFactory;
use clap::error::ErrorKind;
use replicator::admin::{self, ErrorId, ErrorReport, exit};
use twinblk_host::config::Extensions;
use twinblk_host::wait::set_scale;

use crate::cli::{
    self, BackupCommand, BackupSubcommand, Command, CommandLine, ConfigCommand, ConfigQueryCommand,
    DiagnosisCommand, IdentityCommand, ManualCommand, MetadataCommand, NodeCommand, NodeSubcommand,
    ObserveCommand, ProvisionCommand, RepairCommand, ReplicaCommand, ResyncCommand, RoleCommand,
    SnapshotCommand, TaskCommand, VolumeCommand, VolumeSubcommand,
};
use crate::client::orders;
use crate::client::orders::give;
use crate::client::wait;
use crate::client::wait::Goal;
use crate::commands::cluster::{config_verbs, identity, nodes, notify, verify, voter};
use crate::commands::drbd::import;
use crate::commands::drbd::queries::{self, VolumeQuery};
use crate::commands::observe::{doctor, events, explain, status, support, top};
use crate::commands::role::{accept_loss, drill, force, split_brain};
use crate::commands::{bench, demo, drbd, guest, manual, metadata, power, schema, tasks};
use crate::context::interrupt::{exit_on_interrupt, exit_on_termination};
use crate::context::{Context, Failure, Output};
use crate::operations::config::{adjust, apply, reexec, rolling, set};
use crate::operations::replica::create_md;
use crate::operations::task::background;
use crate::operations::{
    backup, protect, provision, qualify, remove, replace, resize, resync_snapshot, snapshot, worker,
};
use crate::render::message::error_json;
use crate::render::words;

/// Runs `twinadm` with these arguments, of which the first is the program's name; returns the exit code.
#[must_use]
pub fn main(arguments: Vec<OsString>) -> u8 {
    let cli: CommandLine = match cli::help::parse_as(&arguments) {
        Ok(cli) => cli,
        Err(error) => return refuse(&cli::from_drbd::with_tip(error), &arguments),
    };
    let mut context = Context::new(&cli.globals);
    if wants_json(&cli.command) {
        context.output = Output::Json;
    }
    set_scale(Extensions::timeout_scale_in(&context.config_dir));
    install_signal_handlers(&cli.command);
    let (code, error) = match run(&context, &cli.command) {
        Ok(code) | Err(Failure::Told(code)) => (code, None),
        Err(Failure::ReaderGone) => (exit::OK, None),
        Err(Failure::Report(report)) => {
            context.tell_error(&context.where_nothing_is_set_up(&report));
            (report.exit, Some(*report))
        }
    };
    background::note_result(code, error);
    code
}

fn install_signal_handlers(command: &Command) {
    match command {
        // These install their own: the demo must stop its children first, and `top` must restore the terminal.
        Command::Demo(_) | Command::Observe(ObserveCommand::Top(_)) => {}
        Command::Backup(BackupCommand::Backup(args)) => match args.subcommand {
            Some(BackupSubcommand::Boot(_) | BackupSubcommand::Unschedule(_)) => {
                exit_on_interrupt()
            }
            _ => exit_on_termination(),
        },
        Command::Diagnosis(DiagnosisCommand::Qualify(_)) => exit_on_termination(),
        Command::Identity(IdentityCommand::Container(_)) => exit_on_termination(),
        _ => exit_on_interrupt(),
    }
}

fn run(context: &Context, command: &Command) -> Result<u8, Failure> {
    if context.dry_run
        && let Some(step) = dry_run_step(command)
    {
        return orders::put_plan(context, &[step]);
    }
    match command {
        Command::Demo(args) => Ok(demo::run(args, context.output == Output::Json)),
        Command::Identity(command) => run_identity(context, command),
        Command::Provision(command) => run_provision(context, command),
        Command::Metadata(command) => run_metadata(context, command),
        Command::Replica(command) => run_replica(context, command),
        Command::Volume(command) => run_volume(context, command),
        Command::Snapshot(command) => run_snapshot(context, command),
        Command::Backup(command) => run_backup(context, command),
        Command::Resync(command) => run_resync(context, command),
        Command::Role(command) => run_role(context, command),
        Command::Config(command) => run_config(context, command),
        Command::Node(command) => run_node(context, command),
        Command::Repair(command) => run_repair(context, command),
        Command::Reexec(args) if args.all => rolling::reexec_all(context),
        Command::Reexec(_) => reexec::reexec(context),
        Command::Observe(command) => run_observe(context, command),
        Command::Bench(cli::Bench::Net(args)) => bench::net(context, args),
        Command::Bench(cli::Bench::Volume(args)) => bench::volume(context, args),
        Command::Bench(cli::Bench::Disk(args)) => bench::disk(context, args),
        Command::Bench(cli::Bench::Compare(args)) => bench::compare(context, args),
        Command::Guest(verb) => guest::guest(context, verb),
        Command::Diagnosis(command) => run_diagnosis(context, command),
        Command::ConfigQuery(command) => run_config_query(context, command),
        Command::Manual(command) => run_manual(context, command),
        Command::Set(args) => set::set(context, args),
        Command::Power(command) => power::power(context, command),
        Command::Notify(verb) => notify::notify(context, verb),
        Command::Task(command) => run_task(context, command),
    }
}

fn run_identity(context: &Context, command: &IdentityCommand) -> Result<u8, Failure> {
    match command {
        IdentityCommand::Init(args) => identity::init(context, args),
        IdentityCommand::Join(args) => identity::join(context, args),
        IdentityCommand::Leave(args) => identity::leave(context, args),
        IdentityCommand::Container(args) => identity::container(context, args),
        IdentityCommand::Identity(cli::IdentityVerb::Rotate(args)) => {
            identity::rotate(context, args)
        }
        IdentityCommand::Identity(cli::IdentityVerb::Finish(args)) => {
            identity::finish(context, args)
        }
    }
}

fn run_provision(context: &Context, command: &ProvisionCommand) -> Result<u8, Failure> {
    match command {
        ProvisionCommand::Create(args) => provision::create(context, args),
        ProvisionCommand::Adopt(args) => provision::adopt(context, args),
        ProvisionCommand::MakeHalf => worker::from_stdin(context, admin::Job::Part),
        ProvisionCommand::DisksHalf => worker::from_stdin(context, admin::Job::Disks),
        ProvisionCommand::Remove(args) => remove::remove(context, args),
        ProvisionCommand::RemoveHalf(args) => remove::run_remove_part(context, args),
        ProvisionCommand::ImportDrbd(args) => import::import_drbd(context, args),
    }
}

fn run_metadata(context: &Context, command: &MetadataCommand) -> Result<u8, Failure> {
    match command {
        MetadataCommand::CreateMd(args) => create_md::create_md(context, args),
        MetadataCommand::DumpMd(args) => metadata::dump_md(context, args),
        MetadataCommand::ShowGi(args) => metadata::show_gi(context, args),
        MetadataCommand::WipeMd(args) => metadata::wipe_md(context, args),
        MetadataCommand::RepairMd(args) => metadata::repair_md(context, args),
        MetadataCommand::WipeDrbdMd(args) => drbd::wipe::wipe(context, args),
    }
}

fn run_replica(context: &Context, command: &ReplicaCommand) -> Result<u8, Failure> {
    match command {
        ReplicaCommand::Up(args) => give(context, &args.resources, |resource, _| admin::Verb::Up {
            resource,
        }),
        ReplicaCommand::Down(args) => {
            give(context, &args.resources, |resource, _| admin::Verb::Down {
                resource,
                force: args.force,
            })
        }
        ReplicaCommand::Attach(args) => give(context, &args.volumes, |resource, selector| {
            admin::Verb::Attach {
                resource,
                volume: selector.volume,
            }
        }),
        ReplicaCommand::Detach(args) => give(context, &args.volumes, |resource, selector| {
            admin::Verb::Detach {
                resource,
                volume: selector.volume,
            }
        }),
        ReplicaCommand::Connect(args) => give(context, &args.peers, |resource, selector| {
            admin::Verb::Connect {
                resource,
                peer: selector.peer.clone(),
            }
        }),
        ReplicaCommand::Disconnect(args) => give(context, &args.peers, |resource, selector| {
            admin::Verb::Disconnect {
                resource,
                peer: selector.peer.clone(),
            }
        }),
        ReplicaCommand::PauseSync(args) => give(context, &args.resources, |resource, _| {
            admin::Verb::PauseSync { resource }
        }),
        ReplicaCommand::ResumeSync(args) => give(context, &args.resources, |resource, _| {
            admin::Verb::ResumeSync { resource }
        }),
    }
}

fn run_volume(context: &Context, command: &VolumeCommand) -> Result<u8, Failure> {
    match command {
        VolumeCommand::Resize(args) => resize::resize(context, args),
        VolumeCommand::Volume(VolumeSubcommand::Add(args)) if args.attach => {
            protect::attach_volume(context, args)
        }
        VolumeCommand::Volume(VolumeSubcommand::Add(args)) => provision::add_volume(context, args),
        VolumeCommand::Volume(VolumeSubcommand::Del(args)) => resize::volume_del(context, args),
        VolumeCommand::Map(args) => give(context, &args.volumes, |resource, selector| {
            admin::Verb::Map {
                resource,
                volume: selector.volume,
            }
        }),
        VolumeCommand::Unmap(args) => give(context, &args.volumes, |resource, selector| {
            admin::Verb::Unmap {
                resource,
                volume: selector.volume,
                force: args.force,
            }
        }),
    }
}

fn run_snapshot(context: &Context, command: &SnapshotCommand) -> Result<u8, Failure> {
    match command {
        SnapshotCommand::Snapshot(verb) => snapshot::snapshot(context, verb),
        SnapshotCommand::SuspendIo(args) => give(context, &args.resources, |resource, _| {
            admin::Verb::SuspendIo { resource }
        }),
        SnapshotCommand::ResumeIo(args) => give(context, &args.resources, |resource, _| {
            admin::Verb::ResumeIo { resource }
        }),
    }
}

fn run_backup(context: &Context, command: &BackupCommand) -> Result<u8, Failure> {
    match command {
        BackupCommand::Backup(args) => match (&args.subcommand, &args.create) {
            (Some(verb), _) => run_backup_subcommand(context, verb),
            (None, Some(create)) => backup::create(context, create),
            (None, None) => unreachable!("clap requires a sub-verb or a resource"),
        },
        BackupCommand::Restore(args) => backup::restore(context, args),
    }
}

fn run_backup_subcommand(context: &Context, verb: &BackupSubcommand) -> Result<u8, Failure> {
    match verb {
        BackupSubcommand::List { dir } if background::is_elsewhere(context) => {
            let words = ["backup", "list", "--", &dir.to_string_lossy()];
            background::start(context, &words.map(str::to_owned))
        }
        BackupSubcommand::List { dir } => backup::list(context, dir),
        BackupSubcommand::Prune(args) => backup::prune(context, args),
        BackupSubcommand::Verify { dir } => backup::verify(context, dir),
        BackupSubcommand::Boot(args) => backup::boot(context, args),
        BackupSubcommand::Browse(args) => backup::browse(context, args),
        BackupSubcommand::Unschedule(args) => backup::unschedule(context, &args.resource),
    }
}

fn run_resync(context: &Context, command: &ResyncCommand) -> Result<u8, Failure> {
    match command {
        ResyncCommand::Resync(args) => orders::resync(context, args),
        ResyncCommand::Verify(args) => verify::verify(context, args),
        ResyncCommand::Invalidate(args) => {
            give(context, from_ref(&args.resource), |resource, _| {
                admin::Verb::Invalidate {
                    resource,
                    from: args.from.clone(),
                    yes_discard: args.yes_discard,
                }
            })
        }
        ResyncCommand::InvalidateRemote(args) => {
            give(context, from_ref(&args.resource), |resource, _| {
                admin::Verb::InvalidateRemote {
                    resource,
                    peer: args.peer.clone(),
                    yes_discard: args.yes_discard,
                }
            })
        }
    }
}

fn run_role(context: &Context, command: &RoleCommand) -> Result<u8, Failure> {
    match command {
        RoleCommand::Primary(args) if args.accept_loss => accept_loss::accept_loss(context, args),
        RoleCommand::Primary(args) if args.force => force::primary(context, args),
        RoleCommand::Primary(args) => give(context, &args.resources, |resource, _| {
            admin::Verb::Primary {
                resource,
                force: false,
                yes_lose: None,
            }
        }),
        RoleCommand::SplitBrain(cli::SplitBrain::Show(args)) => split_brain::show(context, args),
        RoleCommand::SplitBrain(cli::SplitBrain::Resolve(args)) => {
            split_brain::resolve(context, args)
        }
        RoleCommand::Secondary(args) => give(context, &args.resources, |resource, _| {
            admin::Verb::Secondary {
                resource,
                force: args.force,
            }
        }),
    }
}

fn run_config(context: &Context, command: &ConfigCommand) -> Result<u8, Failure> {
    match command {
        ConfigCommand::Adjust(args) => adjust::adjust(context, args),
        ConfigCommand::Apply(args) => apply::apply(context, args),
    }
}

fn run_node(context: &Context, command: &NodeCommand) -> Result<u8, Failure> {
    match command {
        NodeCommand::Move(args) => give(context, from_ref(&args.resource), |resource, _| {
            admin::Verb::Move {
                resource,
                to: args.to.clone(),
                passed_on: false,
                restart: args.restart,
            }
        }),
        NodeCommand::Node(NodeSubcommand::Drain(args)) => nodes::drain(context, args),
        NodeCommand::Node(NodeSubcommand::Resume(args)) => nodes::resume(context, args),
        NodeCommand::Node(NodeSubcommand::Evacuate) => nodes::evacuate(context),
        NodeCommand::Node(NodeSubcommand::Replace(args)) => replace::replace_node(context, args),
        NodeCommand::Maintenance(args) => nodes::switch(context, args, &nodes::MAINTENANCE),
        NodeCommand::FreezeAutomation(args) => nodes::switch(context, args, &nodes::FREEZE),
        NodeCommand::ConfirmFenced(args) => nodes::confirm_fenced(context, args),
    }
}

fn run_repair(context: &Context, command: &RepairCommand) -> Result<u8, Failure> {
    match command {
        RepairCommand::ReplaceDisk(args) => match (&args.pool, &args.disk) {
            (Some(pool), _) => replace::replace_disk_in_pool(context, args, pool),
            (None, Some(disk)) => replace::replace_disk(context, args, disk),
            (None, None) => unreachable!("clap requires a disk or a pool"),
        },
        RepairCommand::UndoResync(args) => resync_snapshot::undo_resync(context, args),
        RepairCommand::KeepReplica(args) => resync_snapshot::keep_replica(context, args),
        RepairCommand::Voter(verb) => voter::order_voter(context, verb),
    }
}

fn run_observe(context: &Context, command: &ObserveCommand) -> Result<u8, Failure> {
    match command {
        ObserveCommand::Status(args) if args.statistics => {
            queries::status_with_statistics(context, args)
        }
        ObserveCommand::Status(args) => status::status(context, args),
        ObserveCommand::Top(args) => top::top(context, args),
        ObserveCommand::Why(args) => explain::why(context, args),
        ObserveCommand::Quorum(cli::Quorum::Show) => explain::quorum(context),
        ObserveCommand::WhatIf(cli::WhatIf::Kill(args)) => explain::what_if(context, args),
        ObserveCommand::Drill(cli::Drill::Isolate(args)) => drill::isolate(context, args),
        ObserveCommand::History(args) => explain::history(context, args),
        ObserveCommand::Role(args) => status::word(context, args, words::role),
        ObserveCommand::Cstate(args) => queries::cstate(context, args),
        ObserveCommand::Dstate(args) => status::word(context, args, words::dstate),
        ObserveCommand::WaitConnect(args) => wait::wait(context, args, Goal::Connected),
        ObserveCommand::WaitSync(args) => wait::wait(context, args, Goal::InSync),
        ObserveCommand::Events2(args) => events::events2(context, args),
    }
}

fn run_diagnosis(context: &Context, command: &DiagnosisCommand) -> Result<u8, Failure> {
    match command {
        DiagnosisCommand::Doctor => doctor::doctor(context),
        DiagnosisCommand::Qualify(args) => qualify::qualify(context, args),
        DiagnosisCommand::SupportBundle(args) => support::bundle(context, args),
    }
}

fn run_config_query(context: &Context, command: &ConfigQueryCommand) -> Result<u8, Failure> {
    match command {
        ConfigQueryCommand::Dump(args) if !args.resources.is_empty() => {
            queries::dump(context, args)
        }
        ConfigQueryCommand::Dump(args) => config_verbs::dump(context, args),
        ConfigQueryCommand::ShResources => queries::resources(context),
        ConfigQueryCommand::ShResource(args) => queries::resource(context, args),
        ConfigQueryCommand::ShLlDev(args) => queries::volumes(context, args, VolumeQuery::Disk),
        ConfigQueryCommand::ShMdDev(args) => queries::volumes(context, args, VolumeQuery::MetaDisk),
        ConfigQueryCommand::ShMdIdx(args) => {
            queries::volumes(context, args, VolumeQuery::MetaIndex)
        }
        ConfigQueryCommand::ShIp(args) => queries::addresses(context, args),
        ConfigQueryCommand::ShNop => queries::nop(context),
        ConfigQueryCommand::Check(args) => config_verbs::check(context, args),
        ConfigQueryCommand::Schema(args) => schema::schema(context, args),
    }
}

fn run_manual(context: &Context, command: &ManualCommand) -> Result<u8, Failure> {
    match command {
        ManualCommand::Version => manual::version(context),
        ManualCommand::Completions(args) => manual::completions(context, args),
        ManualCommand::CompleteNames(args) => manual::names(context, args),
        ManualCommand::Man(args) => manual::man(context, args),
        ManualCommand::Help(args) => manual::help(context, args),
    }
}

fn run_task(context: &Context, command: &TaskCommand) -> Result<u8, Failure> {
    match command {
        TaskCommand::Tasks(args) => tasks::tasks(context, args),
        TaskCommand::Worker(args) => worker::worker(context, args),
    }
}

/// What `--dry-run` prints for a verb that writes to this machine, but changes nothing of the cluster. Other verbs make
/// their own plan, or only read.
fn dry_run_step(command: &Command) -> Option<String> {
    Some(match command {
        Command::Demo(_) => {
            "run two nodes and an arbitrator in a temporary directory, and stop one of them"
                .to_owned()
        }
        Command::Diagnosis(DiagnosisCommand::SupportBundle(_)) => {
            "gather configuration, status and logs, and write them into one tar file".to_owned()
        }
        Command::Manual(ManualCommand::Man(args)) => {
            format!("write the man pages into {}", args.directory.display())
        }
        Command::Bench(cli::Bench::Disk(args)) => format!(
            "measure {}: read it if it exists; otherwise create it, write to it, and remove it",
            args.path.display()
        ),
        _ => return None,
    })
}

/// Whether the verb was given its own `--json`, which means the same as `-o json`, also for errors.
fn wants_json(command: &Command) -> bool {
    match command {
        Command::Observe(ObserveCommand::Status(args)) => args.json.is_some(),
        Command::Observe(ObserveCommand::Events2(args)) => args.json,
        _ => false,
    }
}

/// Handles a line that clap did not accept. Help and version are no errors, and an unknown verb may be a
/// program `twinadm-VERB` on PATH.
fn refuse(error: &clap::Error, arguments: &[OsString]) -> u8 {
    if error.kind() == ErrorKind::InvalidSubcommand
        && let Some((program, mut command)) = external(arguments)
    {
        let failed = command.exec();
        eprintln!("{}: {failed}", program.display());
        return exit::FAILED;
    }
    if error.use_stderr() && names_json(arguments) {
        eprint!("{}", error_json(&usage_report(&error.to_string())));
        return exit::USAGE;
    }
    // A closed pipe does not change the exit code.
    drop(error.print());
    if error.use_stderr() {
        exit::USAGE
    } else {
        exit::OK
    }
}

/// Whether a line that clap did not accept asks for JSON.
fn names_json(arguments: &[OsString]) -> bool {
    let words: Vec<_> = arguments
        .iter()
        .map(|word| word.to_string_lossy())
        .collect();
    let alone = ["--json", "--output=json", "-ojson", "-o=json"];
    let mut pairs = words.windows(2);
    words.iter().any(|word| alone.contains(&word.as_ref()))
        || pairs.any(|pair| ["-o", "--output"].contains(&pair[0].as_ref()) && pair[1] == "json")
}

/// Turns clap's message into a report: the mistake comes first, then tips and the usage.
fn usage_report(text: &str) -> ErrorReport {
    let mut parts = text.split("\n\n").map(|part| {
        let words: Vec<_> = part.split_whitespace().collect();
        words.join(" ")
    });
    let what = parts.next().unwrap_or_default();
    let rest: Vec<_> = parts.filter(|part| !part.starts_with("For more")).collect();
    let what = what.strip_prefix("error: ").unwrap_or(&what);
    ErrorReport::new(ErrorId::BadCommandLine, what, rest.join("; "))
}

/// The program that an unknown verb stands for. It gets everything behind the verb unchanged. Of the options
/// before it, it gets the configuration directory, so that a `twinadm` which it calls finds the same files.
fn external(arguments: &[OsString]) -> Option<(PathBuf, process::Command)> {
    let line = CommandLine::command().allow_external_subcommands(true);
    let matches = line.try_get_matches_from(arguments).ok()?;
    let (verb, rest) = matches.subcommand()?;
    let program = find_program(verb)?;
    let mut command = process::Command::new(&program);
    command.args(rest.get_many::<OsString>("").unwrap_or_default());
    if let Some(config) = matches.get_one::<PathBuf>("config") {
        command.env("TWINBLK_CONFIG", config);
    }
    Some((program, command))
}

fn find_program(verb: &str) -> Option<PathBuf> {
    let name = (!verb.contains('/')).then(|| format!("twinadm-{verb}"))?;
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|directory| directory.join(&name))
        .find(|file| file.is_file())
}
