//! Dispatches the subcommands of `twinadm guest`, which put a libvirt guest's disks on replicated volumes, or take them
//! off again. The quick ones are the submodules; those that copy or delete data are in `crate::tasks`.

mod bind;
mod list;
mod state;
mod xml;

use self::xml::xml;
use crate::cli::GuestSubcommand;
use crate::context::{Context, Failure};
use crate::tasks::{migrate, protect, remove, transport};

pub(crate) fn guest(context: &Context, verb: &GuestSubcommand) -> Result<u8, Failure> {
    match verb {
        GuestSubcommand::Protect(arguments) => protect::protect(context, arguments),
        GuestSubcommand::Release(arguments) => protect::release(context, arguments),
        GuestSubcommand::Delete(arguments) => remove::delete_guest(context, arguments),
        GuestSubcommand::Xml(arguments) => xml(context, arguments),
        GuestSubcommand::MigrateIn(arguments) => migrate::migrate_in(context, arguments),
        GuestSubcommand::MigrateOut(arguments) => migrate::migrate_out(context, arguments),
        GuestSubcommand::Bind(over) => bind::bind(context, &over.arguments, over.transport),
        GuestSubcommand::Unbind(arguments) => bind::unbind(context, arguments),
        GuestSubcommand::Transport(arguments) => transport::transport(context, arguments),
        GuestSubcommand::State(arguments) => state::state(context, arguments),
        GuestSubcommand::List => list::list(context),
    }
}
