//! What the daemon and `twinadm` both need of their host. It knows neither of them.
//!
//! | module | the only place that |
//! |---|---|
//! | `program` | waits for a program and collects its output |
//! | `libvirt` | runs `virsh` |
//! | `lvm` | runs LVM, parses its reports, and reserves a thin pool's metadata snapshot |
//! | `snapshot` | takes and removes snapshots |
//! | `files` | replaces a file atomically, and creates a directory durably |

#[cfg(feature = "identity")]
pub mod bad_sectors;
#[cfg(feature = "identity")]
pub mod config_editor;
#[cfg(feature = "identity")]
pub mod disk_identity;
#[cfg(feature = "identity")]
pub mod disk_owner;
#[cfg(feature = "identity")]
pub mod disk_users;
#[cfg(feature = "identity")]
pub mod files;
#[cfg(feature = "identity")]
pub mod image;
pub mod input_file;
#[cfg(feature = "identity")]
pub mod libvirt;
#[cfg(feature = "identity")]
pub mod lvm;
#[cfg(feature = "identity")]
pub mod meta_area;
#[cfg(feature = "identity")]
pub mod output_file;
#[cfg(feature = "identity")]
pub mod program;
#[cfg(feature = "identity")]
pub mod snapshot;
#[cfg(feature = "identity")]
pub mod system_error;
