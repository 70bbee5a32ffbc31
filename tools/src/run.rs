//! From the command line to the exit code.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::slice::from_ref;

use clap::CommandFactory;
use clap::error::ErrorKind;
use replicator::admin::{self, ErrorId, ErrorReport, exit};

use crate::cli::{self, CommandLine, Verb};
use crate::client::orders;
use crate::client::orders::give;
use crate::client::wait;
use crate::client::wait::Goal;
use crate::commands::cluster::{config_verbs, identity, nodes, verify, voter};
use crate::commands::drbd::import;
use crate::commands::drbd::queries::{self, VolumeQuery};
use crate::commands::observe::{doctor, events, explain, status, support, top};
use crate::commands::role::{accept_loss, drill, force, split_brain};
use crate::commands::{bench, demo, drbd, guest, manual, metadata, schema, tasks};
use crate::context::interrupt::{exit_on_interrupt, exit_on_termination};
use crate::context::{Context, Failure, Output};
use crate::operations::config::{adjust, apply, reexec, rolling, set};
use crate::operations::replica::create_md;
use crate::operations::task::background;
use crate::operations::{
    protect, provision, remove, replace, resize, resync_snapshot, snapshot, worker,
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
    if matches!(&cli.command, cli::Command::Verb(verb) if wants_json(verb)) {
        context.output = Output::Json;
    }
    // The demo has to end its children first, and `top` to restore the terminal: they handle signals
    // themselves.
    match cli.command {
        cli::Command::Verb(Verb::Demo(_) | Verb::Top(_)) => {}
        cli::Command::Verb(Verb::Backup(_))
        | cli::Command::BackupCreate(..)
        | cli::Command::BackupPrune(_) => exit_on_termination(),
        _ => exit_on_interrupt(),
    }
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

fn run(context: &Context, command: &cli::Command) -> Result<u8, Failure> {
    match command {
        cli::Command::Verb(verb) => run_verb(context, verb),
        cli::Command::Apply(it, flags) => apply::apply(context, it, flags.restart),
        cli::Command::Reexec(flags) if flags.all => rolling::reexec_all(context),
        cli::Command::Reexec(_) => reexec::reexec(context),
        cli::Command::Set(it) => set::set(context, it),
        cli::Command::GuestTransport(it) => crate::operations::transport::transport(context, it),
        cli::Command::Restore(it, flags) => crate::operations::backup::restore(context, it, flags),
        cli::Command::GuestList => guest::list(context),
        cli::Command::NodeReplace(it) => replace::replace_node(context, it),
        cli::Command::ReplaceDiskInPool(it) => replace::replace_disk_in_pool(context, it),
        cli::Command::AcceptLoss(it) => accept_loss::accept_loss(context, it),
        cli::Command::VolumeAdd(it, flags) if flags.attach => protect::attach_volume(context, it),
        cli::Command::VolumeAdd(it, _) => provision::add_volume(context, it),
        cli::Command::Tasks(it) => tasks::tasks(context, it),
        cli::Command::Worker(it) => worker::worker(context, it),
        cli::Command::BackupCreate(it, flags) => {
            crate::operations::backup::create(context, it, flags)
        }
        cli::Command::Notify(it) => crate::commands::cluster::notify::notify(context, it),
        cli::Command::Power(it) => crate::commands::power::power(context, it),
        cli::Command::BackupPrune(it) => crate::operations::backup::prune(context, it),
        cli::Command::Backup(cli::BackupCommand::Boot(it)) => {
            crate::operations::backup::boot(context, it)
        }
        cli::Command::Backup(cli::BackupCommand::Unschedule(it)) => {
            crate::operations::backup::unschedule(context, &it.resource)
        }
    }
}

fn run_verb(context: &Context, verb: &Verb) -> Result<u8, Failure> {
    if context.dry_run
        && let Some(step) = only_step(verb)
    {
        return orders::put_plan(context, &[step]);
    }
    match verb {
        Verb::Demo(arguments) => Ok(demo::run(arguments, context.output == Output::Json)),
        Verb::Up(it) => give(context, &it.resources, |resource, _| admin::Verb::Up {
            resource,
        }),
        Verb::Down(it) => give(context, &it.resources, |resource, _| admin::Verb::Down {
            resource,
            force: it.force,
        }),
        Verb::Attach(it) => give(context, &it.volumes, |resource, at| admin::Verb::Attach {
            resource,
            volume: at.volume,
        }),
        Verb::Detach(it) => give(context, &it.volumes, |resource, at| admin::Verb::Detach {
            resource,
            volume: at.volume,
        }),
        Verb::Connect(it) => give(context, &it.peers, |resource, at| admin::Verb::Connect {
            resource,
            peer: at.peer.clone(),
        }),
        Verb::Disconnect(it) => give(context, &it.peers, |resource, at| admin::Verb::Disconnect {
            resource,
            peer: at.peer.clone(),
        }),
        Verb::PauseSync(it) => give(context, &it.resources, |resource, _| {
            admin::Verb::PauseSync { resource }
        }),
        Verb::ResumeSync(it) => give(context, &it.resources, |resource, _| {
            admin::Verb::ResumeSync { resource }
        }),
        Verb::Resize(arguments) => resize::resize(context, arguments),
        Verb::Volume(cli::VolumeVerb::Add(arguments)) => provision::add_volume(context, arguments),
        Verb::Volume(cli::VolumeVerb::Del(arguments)) => resize::volume_del(context, arguments),
        Verb::Map(it) => give(context, &it.volumes, |resource, at| admin::Verb::Map {
            resource,
            volume: at.volume,
        }),
        Verb::Unmap(it) => give(context, &it.volumes, |resource, at| admin::Verb::Unmap {
            resource,
            volume: at.volume,
            force: it.force,
        }),
        Verb::Snapshot(verb) => snapshot::snapshot(context, verb),
        Verb::SuspendIo(it) => give(context, &it.resources, |resource, _| {
            admin::Verb::SuspendIo { resource }
        }),
        Verb::ResumeIo(it) => give(context, &it.resources, |resource, _| {
            admin::Verb::ResumeIo { resource }
        }),
        Verb::Backup(cli::Backup {
            verb: Some(cli::BackupVerb::List { dir }),
            ..
        }) if background::is_elsewhere(context) => {
            let words = ["backup", "list", "--", &dir.to_string_lossy()];
            background::start(context, &words.map(str::to_owned))
        }
        Verb::Backup(arguments) => crate::operations::backup::backup(context, arguments),
        Verb::Restore(arguments) => {
            crate::operations::backup::restore(context, arguments, &cli::RestoreFlags::default())
        }
        Verb::Resync(arguments) => orders::resync(context, arguments),
        Verb::Verify(arguments) => verify::verify(context, arguments),
        Verb::Invalidate(it) => give(context, from_ref(&it.resource), |resource, _| {
            admin::Verb::Invalidate {
                resource,
                from: it.from.clone(),
                yes_discard: it.yes_discard,
            }
        }),
        Verb::InvalidateRemote(it) => give(context, from_ref(&it.resource), |resource, _| {
            admin::Verb::InvalidateRemote {
                resource,
                peer: it.peer.clone(),
                yes_discard: it.yes_discard,
            }
        }),
        Verb::Primary(arguments) if arguments.force => force::primary(context, arguments),
        Verb::Primary(it) => give(context, &it.resources, |resource, _| admin::Verb::Primary {
            resource,
            force: false,
            yes_lose: None,
        }),
        Verb::SplitBrain(cli::SplitBrain::Show(arguments)) => split_brain::show(context, arguments),
        Verb::SplitBrain(cli::SplitBrain::Resolve(arguments)) => {
            split_brain::resolve(context, arguments)
        }
        Verb::Secondary(it) => give(context, &it.resources, |resource, _| {
            admin::Verb::Secondary {
                resource,
                force: it.force,
            }
        }),
        Verb::Adjust(arguments) => adjust::adjust(context, arguments),
        Verb::Apply(arguments) => apply::apply(context, arguments, false),
        Verb::Move(it) => give(context, from_ref(&it.resource), |resource, _| {
            admin::Verb::Move {
                resource,
                to: it.to.clone(),
                passed_on: false,
                restart: it.restart,
            }
        }),
        Verb::Node(cli::NodeVerb::Drain(arguments)) => nodes::drain(context, arguments),
        Verb::Node(cli::NodeVerb::Resume(arguments)) => nodes::resume(context, arguments),
        Verb::Node(cli::NodeVerb::Evacuate) => nodes::evacuate(context),
        Verb::Maintenance(arguments) => nodes::switch(context, arguments, &nodes::MAINTENANCE),
        Verb::FreezeAutomation(arguments) => nodes::switch(context, arguments, &nodes::FREEZE),
        Verb::Reexec => reexec::reexec(context),
        Verb::ConfirmFenced(arguments) => nodes::confirm_fenced(context, arguments),
        Verb::ReplaceDisk(arguments) => replace::replace_disk(context, arguments),
        Verb::UndoResync(arguments) => resync_snapshot::undo_resync(context, arguments),
        Verb::KeepReplica(arguments) => resync_snapshot::keep_replica(context, arguments),
        Verb::Voter(verb) => voter::order_voter(context, verb),
        Verb::Why(arguments) => explain::why(context, arguments),
        Verb::Bench(cli::Bench::Net(arguments)) => bench::net(context, arguments),
        Verb::Bench(cli::Bench::Volume(arguments)) => bench::volume(context, arguments),
        Verb::Bench(cli::Bench::Disk(arguments)) => bench::disk(context, arguments),
        Verb::Bench(cli::Bench::Compare(arguments)) => bench::compare(context, arguments),
        Verb::Quorum(cli::Quorum::Show) => explain::quorum(context),
        Verb::WhatIf(cli::WhatIf::Kill(arguments)) => explain::what_if(context, arguments),
        Verb::Drill(cli::Drill::Isolate(arguments)) => drill::isolate(context, arguments),
        Verb::History(arguments) => explain::history(context, arguments),
        Verb::Init(arguments) => identity::init(context, arguments),
        Verb::Join(arguments) => identity::join(context, arguments),
        Verb::Leave(arguments) => identity::leave(context, arguments),
        Verb::Identity(cli::IdentityVerb::Rotate(it)) => identity::rotate(context, it),
        Verb::Identity(cli::IdentityVerb::Finish(it)) => identity::finish(context, it),
        Verb::Create(arguments) => provision::create(context, arguments),
        Verb::Adopt(arguments) => provision::adopt(context, arguments),
        Verb::MakeHalf => worker::from_stdin(context, admin::Job::Part),
        Verb::DisksHalf => worker::from_stdin(context, admin::Job::Disks),
        Verb::Remove(arguments) => remove::remove(context, arguments),
        Verb::RemoveHalf(arguments) => remove::run_remove_part(context, arguments),
        Verb::ImportDrbd(arguments) => import::import_drbd(context, arguments),
        Verb::CreateMd(arguments) => create_md::create_md(context, arguments),
        Verb::DumpMd(arguments) => metadata::dump_md(context, arguments),
        Verb::ShowGi(arguments) => metadata::show_gi(context, arguments),
        Verb::WipeMd(arguments) => metadata::wipe_md(context, arguments),
        Verb::RepairMd(arguments) => metadata::repair_md(context, arguments),
        Verb::WipeDrbdMd(arguments) => drbd::wipe::wipe(context, arguments),
        Verb::Status(it) if it.statistics => queries::status_with_statistics(context, it),
        Verb::Status(arguments) => status::status(context, arguments),
        Verb::Top(arguments) => top::top(context, arguments),
        Verb::Role(arguments) => status::word(context, arguments, words::role),
        Verb::Cstate(arguments) => queries::cstate(context, arguments),
        Verb::Dstate(arguments) => status::word(context, arguments, words::dstate),
        Verb::WaitConnect(arguments) => wait::wait(context, arguments, Goal::Connected),
        Verb::WaitSync(arguments) => wait::wait(context, arguments, Goal::InSync),
        Verb::Events2(arguments) => events::events2(context, arguments),
        Verb::Guest(verb) => guest::guest(context, verb),
        Verb::Doctor => doctor::doctor(context),
        Verb::SupportBundle(arguments) => support::bundle(context, arguments),
        Verb::ShResources => queries::resources(context),
        Verb::ShResource(arguments) => queries::resource(context, arguments),
        Verb::ShLlDev(it) => queries::volumes(context, it, VolumeQuery::Disk),
        Verb::ShMdDev(it) => queries::volumes(context, it, VolumeQuery::MetaDisk),
        Verb::ShMdIdx(it) => queries::volumes(context, it, VolumeQuery::MetaIndex),
        Verb::ShIp(arguments) => queries::addresses(context, arguments),
        Verb::ShNop => queries::nop(context),
        Verb::Dump(it) if !it.resources.is_empty() => queries::dump(context, it),
        Verb::Dump(arguments) => config_verbs::dump(context, arguments),
        Verb::Schema(arguments) => schema::schema(context, arguments),
        Verb::Check(arguments) => config_verbs::check(context, arguments),
        Verb::Version => manual::version(context),
        Verb::Completions(arguments) => manual::completions(context, arguments),
        Verb::CompleteNames(arguments) => manual::names(context, arguments),
        Verb::Man(arguments) => manual::man(context, arguments),
        Verb::Help(arguments) => manual::help(context, arguments),
    }
}

/// What `--dry-run` prints for a verb that writes to this machine, but changes nothing of the cluster. Other verbs make
/// their own plan, or only read.
fn only_step(verb: &Verb) -> Option<String> {
    Some(match verb {
        Verb::Demo(_) => {
            "run two nodes and an arbitrator in a temporary directory, and stop one of them"
                .to_owned()
        }
        Verb::SupportBundle(_) => {
            "gather configuration, status and logs, and write them into one tar file".to_owned()
        }
        Verb::Man(arguments) => {
            format!("write the man pages into {}", arguments.directory.display())
        }
        Verb::Bench(cli::Bench::Disk(arguments)) => format!(
            "measure {}: read it if it exists; otherwise create it, write to it, and remove it",
            arguments.path.display()
        ),
        _ => return None,
    })
}

/// Whether the verb was given its own `--json`, which means the same as `-o json`, also for errors.
fn wants_json(verb: &Verb) -> bool {
    match verb {
        Verb::Status(arguments) => arguments.json.is_some(),
        Verb::Events2(arguments) => arguments.json,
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
fn external(arguments: &[OsString]) -> Option<(PathBuf, Command)> {
    let line = CommandLine::command().allow_external_subcommands(true);
    let matches = line.try_get_matches_from(arguments).ok()?;
    let (verb, rest) = matches.subcommand()?;
    let program = find_program(verb)?;
    let mut command = Command::new(&program);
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
