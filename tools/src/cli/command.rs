//! The open successors of [`Cli`](super::Cli) and [`Verb`], which outside programs construct and match exhaustively.
//!
//! Parser, help, man pages and completion all use [`CommandLine`]. A new verb, or a released one with new flags, is a
//! variant of [`Command`], a line of [`EXTENSIONS`], and an arm of [`Command::from_arg_matches`].

use clap::builder::Resettable;
use clap::{ArgMatches, Args, FromArgMatches, Parser, Subcommand};

use super::backup::{BackupCreate, BackupFlags, BackupPrune};
use super::configuring::{ApplyFlags, GuestTransport, ReexecFlags, Set};
use super::replacing::{NodeReplace, ReplaceDiskInPool, with_accept_loss};
use super::restore::RestoreFlags;
use super::volumes::VolumeAddFlags;
use super::{EXIT_CODES, Globals, OneResource, Tasks, Verb, VolumeAdd, Worker};

/// Adds flags or verbs to a command.
type Extension = fn(clap::Command) -> clap::Command;

/// The additions to version 0.2.0, each with the words of the verb that it extends; none for the top level.
const EXTENSIONS: &[(&[&str], Extension)] = &[
    (&["apply"], ApplyFlags::augment_args),
    (&["reexec"], ReexecFlags::augment_args),
    (&[], |top| {
        top.subcommand(Set::augment_args(clap::Command::new("set")))
    }),
    (&["guest"], |guest| {
        guest.subcommand(GuestTransport::augment_args(clap::Command::new(
            "transport",
        )))
    }),
    (&["restore"], RestoreFlags::augment_args),
    (&["node"], NodeReplace::extend),
    (&["replace-disk"], ReplaceDiskInPool::extend),
    (&["primary"], with_accept_loss),
    (&["volume", "add"], VolumeAddFlags::augment_args),
    (&[], super::PowerVerb::augment_subcommands),
    (&[], |top| {
        top.subcommand(super::Notify::augment_args(clap::Command::new("notify")))
    }),
    (&["guest"], |guest| {
        let about = "List the libvirt guests of a host, and the resources that protect them";
        guest.subcommand(clap::Command::new("list").about(about))
    }),
    (&["backup"], BackupFlags::augment_args),
    (&["backup", "prune"], BackupPrune::extend),
    (&["backup"], BackupCommand::augment_subcommands),
    (&[], |top| {
        top.subcommand(Tasks::augment_args(clap::Command::new("tasks")))
            .subcommand(Worker::augment_args(clap::Command::new("worker")).hide(true))
    }),
];

/// Manages twinblk: replicated volumes for KVM guests.
#[derive(Clone, Debug, Parser)]
#[command(name = "twinadm", version = replicator::admin::version::full(), after_help = EXIT_CODES, arg_required_else_help = true, disable_help_subcommand = true)]
pub(crate) struct CommandLine {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// One verb with its arguments.
#[derive(Clone, Debug)]
pub(crate) enum Command {
    /// A verb that is as in version 0.2.0.
    Verb(Verb),
    Apply(super::Apply, ApplyFlags),
    Reexec(ReexecFlags),
    Set(Set),
    GuestTransport(GuestTransport),
    Restore(super::Restore, RestoreFlags),
    NodeReplace(NodeReplace),
    ReplaceDiskInPool(ReplaceDiskInPool),
    AcceptLoss(super::Primary),
    VolumeAdd(VolumeAdd, VolumeAddFlags),
    Notify(super::Notify),
    GuestList,
    BackupCreate(BackupCreate, BackupFlags),
    BackupPrune(BackupPrune),
    Power(super::PowerVerb),
    Backup(BackupCommand),
    Tasks(Tasks),
    Worker(Worker),
}

/// Further verbs of `backup`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Start the guest of a backup as a new domain, on a throw-away overlay; needs libvirt, but no daemon
    Boot(super::BackupBoot),
    /// Expect no more backups of a resource, which ends W0315; disable its timer first
    Unschedule(OneResource),
}

impl FromArgMatches for Command {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let (mut words, mut own) = (Vec::new(), matches);
        while let Some((word, inner)) = own.subcommand() {
            words.push(word);
            own = inner;
        }
        Ok(match words[..] {
            ["apply"] => Self::Apply(read(own)?, read(own)?),
            ["reexec"] => Self::Reexec(read(own)?),
            ["set"] => Self::Set(read(own)?),
            ["guest", "transport"] => Self::GuestTransport(read(own)?),
            ["restore"] => Self::Restore(read(own)?, read(own)?),
            ["node", "replace"] => Self::NodeReplace(read(own)?),
            ["replace-disk"] if own.contains_id("pool") => Self::ReplaceDiskInPool(read(own)?),
            ["primary"] if own.get_flag("accept_loss") => Self::AcceptLoss(read(own)?),
            ["volume", "add"] => Self::VolumeAdd(read(own)?, read(own)?),
            ["start" | "stop" | "restart"] | ["cluster", _] => Self::Power(read(matches)?),
            ["notify", "test"] => Self::Notify(super::Notify {
                verb: super::NotifyVerb::Test,
            }),
            ["guest", "list"] => Self::GuestList,
            ["backup"] => Self::BackupCreate(read(own)?, read(own)?),
            ["backup", "prune"] => Self::BackupPrune(read(own)?),
            ["backup", "boot"] => Self::Backup(BackupCommand::Boot(read(own)?)),
            ["backup", "unschedule"] => Self::Backup(BackupCommand::Unschedule(read(own)?)),
            ["tasks"] => Self::Tasks(read(own)?),
            ["worker"] => Self::Worker(read(own)?),
            _ => Self::Verb(read(matches)?),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = read(matches)?;
        Ok(())
    }
}

impl Subcommand for Command {
    fn augment_subcommands(top: clap::Command) -> clap::Command {
        let released = Verb::augment_subcommands(top);
        EXTENSIONS.iter().fold(released, |top, (words, extension)| {
            extended(top, words, *extension)
        })
    }

    fn augment_subcommands_for_update(top: clap::Command) -> clap::Command {
        Self::augment_subcommands(top)
    }

    fn has_subcommand(name: &str) -> bool {
        let top = Self::augment_subcommands(clap::Command::default());
        top.find_subcommand(name).is_some()
    }
}

fn read<T: FromArgMatches>(matches: &ArgMatches) -> Result<T, clap::Error> {
    T::from_arg_matches(matches)
}

fn extended(command: clap::Command, words: &[&str], extension: Extension) -> clap::Command {
    let Some((word, rest)) = words.split_first() else {
        // clap would describe the verb by the doc comment of the extension.
        let [about, long_about] =
            [command.get_about(), command.get_long_about()].map(|it| Resettable::from(it.cloned()));
        return extension(command).about(about).long_about(long_about);
    };
    // `mut_subcommand` would change the order of the verbs.
    command.mut_subcommands(|verb| match verb.get_name() == *word {
        true => extended(verb, rest, extension),
        false => verb,
    })
}
