//! The warning about a single network path between the hosts, which `twinadm init` and `twinadm doctor` share.

use twinblk_api::{Code, ErrorReport};

/// The cost of hosts that reach each other only through the switch of their LAN.
pub(crate) fn single_path() -> ErrorReport {
    Code::SinglePath.error(
        "the hosts have only one network path between them",
        "while its switch is away, all guests are frozen and services stop; if a host's cable fails, its guests boot \
         on the other host; if the path loses packets, writes stall")
}
