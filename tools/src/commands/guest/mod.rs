//! `guest`: what a libvirt domain needs to use a resource as its disk, and how it gets it.

mod bind;
mod list;
mod xml;

pub(crate) use self::list::list;
use self::xml::xml;
use crate::cli::{Guest, Transport};
use crate::context::{Context, Failure};
use crate::operations::{migrate, protect};

/// `guest`.
///
/// # Errors
/// See each verb.
pub(crate) fn guest(context: &Context, verb: &Guest) -> Result<u8, Failure> {
    match verb {
        Guest::Protect(arguments) => protect::protect(context, arguments),
        Guest::Release(arguments) => protect::release(context, arguments),
        Guest::Xml(arguments) => xml(context, arguments, Transport::Nbd),
        Guest::XmlOver(over) => xml(context, &over.arguments, over.transport),
        Guest::MigrateIn(arguments) => migrate::migrate_in(context, arguments),
        Guest::MigrateOut(arguments) => migrate::migrate_out(context, arguments),
        Guest::Bind(arguments) => bind::bind(context, arguments, Transport::Nbd),
        Guest::BindOver(over) => bind::bind(context, &over.arguments, over.transport),
        Guest::Unbind(arguments) => bind::unbind(context, arguments),
    }
}
