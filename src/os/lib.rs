//! What the daemon needs of the operating system: threads, child processes, small files, the log, the service manager.

pub mod emergency_log;
pub mod file_watch;
pub mod greeting;
pub mod listeners;
pub mod log;
pub mod mailbox;
pub mod nbd_device;
pub mod nbd_driver;
pub mod netlink;
pub mod polling;
pub mod process_activity;
pub mod process_stat;
pub mod program_pages;
pub mod sd_notify;
pub mod socket_group;
pub mod state_file;
pub mod stored;
pub mod subprocess;
pub mod thin_holes;
pub mod threads;

pub use twinblk_host::guarded;
