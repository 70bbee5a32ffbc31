//! Access to the host that the daemon and the command-line tool `twinadm` share: configuration, keys, disks, LVM,
//! libvirt and other programs. This crate depends on neither of the two.
//!
//! | module | the only place that |
//! |---|---|
//! | `config` | parses and validates the configuration |
//! | `identity` | makes and checks keys, certificates and tokens |
//! | `voter_store` | stores a voter's records |
//! | `wait` | defines timeouts, and waits |
//! | `rpc` | defines the reply and the timeout of each request to a daemon |
//! | `program` | waits for a program and collects its output |
//! | `libvirt` | runs `virsh` |
//! | `lvm` | runs LVM, parses its reports, and reserves a thin pool's metadata snapshot |
//! | `snapshot` | takes and removes snapshots |
//! | `disk_guard` | asks who uses a disk before it is deleted, overwritten or renamed |
//! | `pools` | finds the pools below disks, and reads their free and promised space |
//! | `mounts` | parses the mount table and `/etc/fstab` |
//! | `files` | replaces a file atomically, and creates a directory durably |
//! | `lock` | locks what other users can open, too |
//!
//! `procfs` lists processes and their open files, and `sysfs` walks from a block device down to its physical disks.
//!
//! The `disk_*` modules find out a disk's identity, users, owner, cache, encryption and load. `qemu_disks` inspects and
//! reconnects the NBD disks of a running QEMU. A *voter* is a node in its role in the quorum protocol.

pub mod bad_sectors;
pub mod config;
pub mod config_editor;
pub mod disk_cache;
pub mod disk_encryption;
pub mod disk_error_policy;
pub mod disk_evidence;
pub mod disk_guard;
pub mod disk_identity;
pub mod disk_load;
pub mod disk_owner;
pub mod disk_users;
pub mod files;
pub mod guarded;
pub mod identity;
pub mod image;
pub mod input_file;
pub mod interfaces;
pub mod libvirt;
pub mod living_cluster;
pub mod lock;
pub mod lvm;
pub mod meta_area;
pub mod mounts;
pub mod output_file;
pub mod overlay;
pub mod pools;
pub mod procfs;
pub mod program;
pub mod qemu_disks;
pub mod rpc;
pub mod snapshot;
pub mod storage_hazards;
pub mod sysfs;
pub mod system_error;
pub mod voter_store;
pub mod wait;
