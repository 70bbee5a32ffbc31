//! Decides to whom a disk belongs, before everything on it is overwritten (docs/dev/design.md#disk-ownership).
//!
//! ```text
//! a process writes to it ───────────────┐
//! another resource's metadata know it ──┼─ its owner is known: always refused
//! a guest is defined with it, on or off ┘
//! it has a filesystem, a partition table, … ─ may be needed: the operator has to name the disk
//! nothing on it is recognised ── may be left by earlier volumes: a command needs the disk to be named, too
//! ```
//! The caller collects the [`Facts`] that are available to it, and [`Facts::ownership`] draws the conclusion for all
//! callers alike. Invariant: nothing is changed by this, neither on the disk nor in any metadata.

mod content;
mod neighbours;

pub use content::{Content, content_of, is_blank, is_still_zero, sample_checksum};
pub use neighbours::{
    Neighbour, neighbours, owner_among, replica_ids_in, superblock_copies, superblock_in,
};

/// What is known of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The process that has it open for writing, such as `qemu-system-x86 (4711)`.
    pub writer: Option<String>,
    /// Another resource of this node whose metadata record this disk's identity.
    pub resource: Option<String>,
    /// A guest that is defined with it in this host's libvirt.
    pub guest: Option<String>,
    /// What is on it.
    pub content: Content,
}

/// An owner that certainly needs the disk. Its text says why the disk is not overwritten.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Owner {
    /// A process writes to it now.
    #[error("{0} has it open for writing")]
    Writer(String),
    /// A resource of this node.
    #[error("it is the disk of {0}, according to the metadata of {0}")]
    Resource(String),
    /// A guest of this host, which may be off.
    #[error("the guest {0} is defined with it")]
    Guest(String),
}

/// To whom a disk belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// It is empty.
    Free,
    /// The disk has no known owner and is not empty, but its content is not recognised. It may be left from earlier
    /// logical volumes.
    LeftOvers,
    /// The disk has a recognised format, such as a filesystem, which somebody may still need. The text names it.
    MaybeNeeded(&'static str),
    /// Its owner is known.
    Owned(Owner),
}

impl Facts {
    /// Decides to whom the disk belongs.
    pub fn ownership(self) -> Ownership {
        let owner = self.writer.map(Owner::Writer);
        let owner = owner.or(self.resource.map(Owner::Resource));
        let owner = owner.or(self.guest.map(Owner::Guest));
        match (owner, self.content) {
            (Some(owner), _) => Ownership::Owned(owner),
            (None, Content::Known(what)) => Ownership::MaybeNeeded(what),
            (None, Content::Unknown) => Ownership::LeftOvers,
            (None, Content::Nothing) => Ownership::Free,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_owner_counts_before_whatever_is_on_the_disk() {
        let some = |is: bool, name: &str| is.then(|| name.to_owned());
        let (table, nothing) = (Content::Known("a partition table"), Content::Nothing);
        let rows = [
            // Somebody writes, a resource knows it, a guest is defined with it, and what is on it.
            ((false, false, false, nothing), Ownership::Free),
            (
                (false, false, false, Content::Unknown),
                Ownership::LeftOvers,
            ),
            (
                (false, false, false, table),
                Ownership::MaybeNeeded("a partition table"),
            ),
            // A guest that is installed tomorrow has an empty disk today.
            (
                (false, false, true, nothing),
                Ownership::Owned(Owner::Guest("mail".into())),
            ),
            (
                (false, true, true, table),
                Ownership::Owned(Owner::Resource("vm-db".into())),
            ),
            (
                (true, true, true, table),
                Ownership::Owned(Owner::Writer("qemu (7)".into())),
            ),
        ];
        for ((writes, knows, defines, content), expected) in rows {
            let facts = Facts {
                writer: some(writes, "qemu (7)"),
                resource: some(knows, "vm-db"),
                guest: some(defines, "mail"),
                content,
            };
            assert_eq!(facts.clone().ownership(), expected, "{facts:?}");
        }
    }
}
