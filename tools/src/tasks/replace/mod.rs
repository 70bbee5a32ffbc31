//! Replaces hardware: a disk, or a whole node.

mod disk;
mod node;

pub(crate) use self::disk::{replace_disk, replace_disk_in_pool};
pub(crate) use self::node::replace_node;
