//! What the daemon and `twinadm` both need of their host. It knows neither of them.

#[cfg(feature = "identity")]
pub mod bad_sectors;
#[cfg(feature = "identity")]
pub mod disk_identity;
#[cfg(feature = "identity")]
pub mod disk_owner;
#[cfg(feature = "identity")]
pub mod disk_users;
pub mod input_file;
#[cfg(feature = "identity")]
pub mod meta_area;
#[cfg(feature = "identity")]
pub mod output_file;
#[cfg(feature = "identity")]
pub mod system_error;
