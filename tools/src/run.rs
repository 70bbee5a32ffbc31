//! From the command line to the exit code: parses the arguments, dispatches the verb, and reports errors.
//!
//! A *verb* is a subcommand of `twinadm`. Those that only send one request to the daemon for each selected resource are
//! built here; all others have a module of their own.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process;
use std::slice::from_ref;

use clap::CommandFactory;
use clap::error::ErrorKind;
use twinblk_api::{Code, ErrorReport, Verb, exit};
use twinblk_host::config::timeout_scale_in;
use twinblk_host::wait::set_scale;

use crate::cli::guest_names;
use crate::cli::{self, BackupSubcommand, Command, CommandLine, NodeSubcommand, VolumeSubcommand};
use crate::client::orders::give;
use crate::client::unknown_resource::resources_with_guests;
use crate::client::wait::Goal;
use crate::client::{orders, wait};
use crate::commands::cluster::{config_verbs, identity, nodes, notify, verify};
use crate::commands::drbd::import;
use crate::commands::drbd::queries::{self, VolumeQuery};
use crate::commands::observe::{doctor, events, explain, status, support, top, what_if_switch};
use crate::commands::role::{drill, force, split_brain};
use crate::commands::{
    bench, demo, drbd, guest, manual, metadata, peer_away, power, schema, tasks,
};
use crate::context::interrupt::{exit_on_interrupt, exit_on_termination};
use crate::context::outcome::{self, Outcome};
use crate::context::{Context, Failure, Output};
use crate::render::message::error_json;
use crate::render::words;
use crate::tasks::config::{adjust, apply, reexec, rolling, set};
use crate::tasks::replica::create_md;
use crate::tasks::task::background;
use crate::tasks::{
    backup, protect, provision, qualify, remove, replace, resize, resync_snapshot, snapshot, worker,
};

/// Runs `twinadm` with these arguments, of which the first is the program's name; returns the exit code.
pub fn main(arguments: Vec<OsString>) -> u8 {
    // A guest's name may be typed in place of its resource's, and is replaced before the line is parsed.
    let arguments = guest_names::resolved(arguments, |globals, changes_line| {
        resources_with_guests(&Context::new(globals), changes_line)
    });
    guest_names::RESOLVED_LINE.get_or_init(|| arguments.clone());
    let cli: CommandLine = match cli::help::parse_as(&arguments) {
        Ok(cli) => cli,
        Err(error) => return refuse(&cli::near_miss::with_tip(error, &arguments), &arguments),
    };
    let mut context = Context::new(&cli.globals);
    if wants_json(&cli.command) {
        context.output = Output::Json;
    }
    set_scale(timeout_scale_in(&context.config_dir));
    install_signal_handlers(&cli.command);
    if context.output == Output::Json && !only_reports(&cli.command) {
        *outcome::current() = Some(Outcome::default());
    }
    let (code, error) = match run(&context, &cli.command) {
        Ok(code) | Err(Failure::Told(code)) => (code, None),
        Err(Failure::ReaderGone) => (exit::OK, None),
        Err(Failure::Report(report)) => {
            context.tell_error(&context.with_setup_advice(&report));
            (report.exit, Some(*report))
        }
    };
    let outcome = outcome::current().take();
    if let Some(document) = outcome.and_then(|outcome| outcome.document(code, context.dry_run)) {
        // The change is made, so a closed pipe does not change the exit code.
        context.put_json(&document, true).ok();
    }
    // If the daemon runs this command as a background task, it needs the result for the task's record.
    background::note_result(code, error);
    code
}

/// Whether the verb leaves the cluster as it is, or must print its result before it ends. With `-o json`, every other
/// verb prints the one object of [`outcome`].
#[allow(clippy::enum_glob_use, reason = "the list is a table of verbs")]
fn only_reports(command: &Command) -> bool {
    use BackupSubcommand::{Boot, Prune, Unschedule};
    use Command::*;
    match command {
        Status(_)
        | Top(_)
        | Why(_)
        | Quorum(_)
        | WhatIf(_)
        | History(_)
        | Role(_)
        | Cstate(_)
        | Dstate(_)
        | Events2(_)
        | Doctor
        | WaitConnect(_)
        | WaitSync(_)
        | DumpMd(_)
        | ShowGi(_)
        | Dump(_)
        | Check { .. }
        | ShResources
        | ShResource(_)
        | ShLlDev(_)
        | ShMdDev(_)
        | ShMdIdx(_)
        | ShIp(_)
        | ShNop
        | Schema { .. }
        | Version
        | Completions { .. }
        | CompleteNames { .. }
        | Help { .. }
        | SupportBundle { .. }
        | Demo(_)
        | Qualify(_)
        | Bench(_)
        | Notify(_)
        | Worker(_)
        | Container(_)
        | SplitBrain(cli::SplitBrain::Show(_))
        | Snapshot(cli::SnapshotVerb::List(_))
        | Guest(cli::GuestSubcommand::Xml(_) | cli::GuestSubcommand::List) => true,
        Guest(cli::GuestSubcommand::State(args)) => {
            !args.restore && !args.accept && args.reset.is_empty()
        }
        ImportDrbd(args) => args.out.is_none(),
        Backup(args) => !matches!(
            args.subcommand,
            None | Some(Boot(_) | Prune(_) | Unschedule(_))
        ),
        Tasks(args) => args.resume.is_none() && args.abandon.is_none() && args.cancel.is_none(),
        _ => false,
    }
}

/// Ctrl-C ends every verb. Some also treat SIGTERM and SIGHUP like Ctrl-C, so that they can clean up first: a backup,
/// for example, must remove its snapshot.
fn install_signal_handlers(command: &Command) {
    match command {
        // These install their own: the demo must stop its children first, and `top` must restore the terminal.
        Command::Demo(_) | Command::Top(_) => {}
        Command::Backup(args) => match args.subcommand {
            Some(BackupSubcommand::Boot(_) | BackupSubcommand::Unschedule(_)) => {
                exit_on_interrupt()
            }
            _ => exit_on_termination(),
        },
        Command::Qualify(_) | Command::Container(_) => exit_on_termination(),
        _ => exit_on_interrupt(),
    }
}

/// Dispatches the verb. [`give`] sends the daemon one request, a [`Verb`], for each resource that the arguments select.
fn run(context: &Context, command: &Command) -> Result<u8, Failure> {
    // Lets later errors say so if their real cause is an unreachable peer.
    peer_away::explain_errors_of(command);
    if context.dry_run
        && let Some(step) = dry_run_step(command)
    {
        return orders::put_plan(context, &[step]);
    }
    match command {
        Command::Demo(args) => Ok(demo::run(args, context.output == Output::Json)),
        Command::Init(args) => identity::init(context, args),
        Command::Join(args) => identity::join(context, args),
        Command::Leave(args) => identity::leave(context, args),
        Command::Container(args) => identity::container(context, args),
        Command::Identity(cli::IdentityVerb::Rotate(args)) => identity::rotate(context, args),
        Command::Identity(cli::IdentityVerb::Finish(args)) => identity::finish(context, args),
        Command::Create(args) => provision::create(context, args),
        Command::Adopt(args) => provision::adopt(context, args),
        Command::Remove(args) => remove::remove(context, args),
        Command::ImportDrbd(args) => import::import_drbd(context, args),
        Command::CreateMd(args) => create_md::create_md(context, args),
        Command::DumpMd(args) => metadata::dump_md(context, args),
        Command::ShowGi(args) => metadata::show_gi(context, args),
        Command::WipeMd(args) => metadata::wipe_md(context, args),
        Command::RepairMd(args) => metadata::repair_md(context, args),
        Command::WipeDrbdMd(args) => drbd::wipe::wipe(context, args),
        Command::Up(args) => give(context, &args.resources, |resource, _| Verb::Up {
            resource,
        }),
        Command::Down(args) => give(context, &args.resources, |resource, _| Verb::Down {
            resource,
            force: args.force,
        }),
        Command::Attach(args) => give(context, &args.volumes, |resource, selector| Verb::Attach {
            resource,
            volume: selector.volume,
        }),
        Command::Detach(args) => give(context, &args.volumes, |resource, selector| Verb::Detach {
            resource,
            volume: selector.volume,
        }),
        Command::Connect(args) => give(context, &args.peers, |resource, selector| Verb::Connect {
            resource,
            peer: selector.peer.clone(),
        }),
        Command::Disconnect(args) => give(context, &args.peers, |resource, selector| {
            Verb::Disconnect {
                resource,
                peer: selector.peer.clone(),
            }
        }),
        Command::PauseSync(args) => give(context, &args.resources, |resource, _| Verb::PauseSync {
            resource,
        }),
        Command::ResumeSync(args) => give(context, &args.resources, |resource, _| {
            Verb::ResumeSync { resource }
        }),
        Command::Resize(args) => resize::resize(context, args),
        Command::Volume(VolumeSubcommand::Add(args)) if args.attach => {
            protect::attach_volume(context, args)
        }
        Command::Volume(VolumeSubcommand::Add(args)) => provision::add_volume(context, args),
        Command::Volume(VolumeSubcommand::Del(args)) => resize::volume_del(context, args),
        Command::Map(args) => give(context, &args.volumes, |resource, selector| Verb::Map {
            resource,
            volume: selector.volume,
        }),
        Command::Unmap(args) => give(context, &args.volumes, |resource, selector| Verb::Unmap {
            resource,
            volume: selector.volume,
            force: args.force,
        }),
        Command::Snapshot(verb) => snapshot::snapshot(context, verb),
        Command::SuspendIo(args) => give(context, &args.resources, |resource, _| Verb::SuspendIo {
            resource,
        }),
        Command::ResumeIo(args) => give(context, &args.resources, |resource, _| Verb::ResumeIo {
            resource,
        }),
        Command::Backup(args) => match (&args.subcommand, &args.create) {
            (Some(verb), _) => run_backup_subcommand(context, verb),
            (None, Some(create)) => backup::create(context, create),
            (None, None) => unreachable!("clap requires a sub-verb or a resource"),
        },
        Command::Restore(args) => backup::restore(context, args),
        Command::Resync(args) => orders::resync(context, args),
        Command::Verify(args) => verify::verify(context, args),
        Command::Invalidate(args) => give(context, from_ref(&args.resource), |resource, _| {
            Verb::Invalidate {
                resource,
                from: args.from.clone(),
                yes_discard: args.yes_discard,
            }
        }),
        Command::InvalidateRemote(args) => {
            give(context, from_ref(&args.resource), |resource, _| {
                Verb::InvalidateRemote {
                    resource,
                    peer: args.peer.clone(),
                    yes_discard: args.yes_discard,
                }
            })
        }
        Command::Primary(args) if args.accept_loss => {
            give(context, &args.resources, |resource, _| Verb::AcceptLoss {
                resource,
            })
        }
        Command::Primary(args) if args.force => force::primary(context, args),
        Command::Primary(args) => give(context, &args.resources, |resource, _| Verb::Primary {
            resource,
            force: false,
            yes_lose: None,
        }),
        Command::SplitBrain(cli::SplitBrain::Show(args)) => split_brain::show(context, args),
        Command::SplitBrain(cli::SplitBrain::Resolve(args)) => split_brain::resolve(context, args),
        Command::Secondary(args) => give(context, &args.resources, |resource, _| Verb::Secondary {
            resource,
            force: args.force,
        }),
        Command::Adjust(args) => adjust::adjust(context, args),
        Command::Apply(args) => apply::apply(context, args),
        Command::Move(args) => give(context, from_ref(&args.resource), |resource, _| {
            Verb::Move {
                resource,
                to: args.to.clone(),
                passed_on: false,
                restart: args.restart,
            }
        }),
        Command::Node(NodeSubcommand::Drain(args)) => nodes::drain(context, args),
        Command::Node(NodeSubcommand::Resume(args)) => nodes::resume(context, args),
        Command::Node(NodeSubcommand::Evacuate) => nodes::evacuate(context),
        Command::Node(NodeSubcommand::Replace(args)) => replace::replace_node(context, args),
        Command::Maintenance(args) => nodes::switch(context, args, |on| Verb::Maintenance { on }),
        Command::FreezeAutomation(args) => {
            nodes::switch(context, args, |on| Verb::FreezeAutomation { on })
        }
        Command::ConfirmFenced { dead } => {
            nodes::send_to_node(context, dead, Verb::ConfirmFenced { dead: dead.clone() })
        }
        Command::ReplaceDisk(args) => match (&args.pool, &args.disk) {
            (Some(pool), _) => replace::replace_disk_in_pool(context, args, pool),
            (None, Some(disk)) => replace::replace_disk(context, args, disk),
            (None, None) => unreachable!("clap requires a disk or a pool"),
        },
        Command::UndoResync(args) => resync_snapshot::undo_resync(context, args),
        Command::Voter(verb) => nodes::voter(context, verb),
        Command::Reexec(args) if args.all => rolling::reexec_all(context),
        Command::Reexec(_) => reexec::reexec(context),
        Command::Status(args) if args.statistics => queries::status_with_statistics(context, args),
        Command::Status(args) => status::status(context, args),
        Command::Top(args) => top::top(context, args),
        Command::Why(args) => explain::why(context, args),
        Command::Quorum(cli::Quorum::Show) => explain::quorum(context),
        Command::WhatIf(cli::WhatIfCommand::Kill { dead }) => explain::what_if(context, dead),
        Command::WhatIf(cli::WhatIfCommand::Switch) => what_if_switch::run(context),
        Command::Drill(cli::Drill::Isolate { isolated, time }) => {
            drill::isolate(context, isolated, *time)
        }
        Command::History(args) => explain::history(context, args),
        Command::Role(args) => queries::put_states(context, args, words::role).map(|_| exit::OK),
        Command::Cstate(args) => queries::cstate(context, args),
        Command::Dstate(args) => {
            queries::put_states(context, args, words::dstate).map(|_| exit::OK)
        }
        Command::WaitConnect(args) => wait::wait(context, args, Goal::Connected),
        Command::WaitSync(args) => wait::wait(context, args, Goal::InSync),
        Command::Events2(args) => events::events2(context, args),
        Command::Bench(cli::Bench::Net(args)) => bench::net(context, args),
        Command::Bench(cli::Bench::Volume(args)) => bench::volume(context, args),
        Command::Bench(cli::Bench::Disk(args)) => bench::disk(context, args),
        Command::Bench(cli::Bench::Compare { first, second }) => {
            bench::compare(context, first, second)
        }
        Command::Guest(verb) => guest::guest(context, verb),
        Command::Doctor => doctor::doctor(context),
        Command::Qualify(args) => qualify::qualify(context, args),
        Command::SupportBundle { file } => support::bundle(context, file.as_deref()),
        Command::Dump(args) => config_verbs::dump(context, args),
        Command::ShResources => queries::resources(context),
        Command::ShResource(args) => queries::resource(context, args),
        Command::ShLlDev(args) => queries::volumes(context, args, VolumeQuery::Disk),
        Command::ShMdDev(args) => queries::volumes(context, args, VolumeQuery::MetaDisk),
        Command::ShMdIdx(args) => queries::volumes(context, args, VolumeQuery::MetaIndex),
        Command::ShIp(args) => queries::addresses(context, args),
        Command::ShNop => context.load_config().map(|_| exit::OK),
        Command::Check { file } => config_verbs::check(context, file.as_deref()),
        Command::Schema { of } => schema::schema(context, *of),
        Command::Version => manual::version(context),
        Command::Completions { shell } => manual::completions(context, *shell),
        Command::CompleteNames { words } => manual::names(context, words),
        Command::Man { directory } => manual::man(context, directory),
        Command::Help { topic } => manual::help(context, topic),
        Command::Set(args) => set::set(context, args),
        Command::Power(command) => power::power(context, command),
        Command::Notify(cli::NotifySubcommand::Test) => notify::test(context),
        Command::Tasks(args) => tasks::tasks(context, args),
        Command::Worker(args) => worker::worker(context, args),
    }
}

fn run_backup_subcommand(context: &Context, verb: &BackupSubcommand) -> Result<u8, Failure> {
    match verb {
        BackupSubcommand::List { dir } => backup::list(context, dir.as_deref()),
        BackupSubcommand::Prune(args) => backup::prune(context, args),
        BackupSubcommand::Verify { dir } => backup::verify(context, dir),
        BackupSubcommand::Boot(args) => backup::boot(context, args),
        BackupSubcommand::Browse(args) => backup::browse(context, args),
        BackupSubcommand::Unschedule(args) => backup::unschedule(context, &args.resource),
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
        Command::SupportBundle { .. } => {
            "gather configuration, status and logs, and write them into one tar file".to_owned()
        }
        Command::Man { directory } => format!("write the man pages into {}", directory.display()),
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
        Command::Status(args) => args.json.is_some(),
        Command::Events2(args) => args.json,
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
    Code::BadCommandLine.error(what, rest.join("; "))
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

/// The first `twinadm-VERB` on PATH.
fn find_program(verb: &str) -> Option<PathBuf> {
    let name = (!verb.contains('/')).then(|| format!("twinadm-{verb}"))?;
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|directory| directory.join(&name))
        .find(|file| file.is_file())
}
