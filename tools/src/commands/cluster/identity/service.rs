//! Enables and starts the systemd unit of a node's daemon, after `twinadm init` or `join` has given the node its first
//! keys. A [`LocalNode`] is the cluster's configuration together with this machine's node in it.

use std::path::Path;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::program::{NO_TIMEOUT, Program};
use twinblk_host::wait::Timeout;

use super::LocalNode;
use crate::cli::RUN_DIR;
use crate::context::Context;

/// The unit that runs this node's daemon. `None` without systemd, or if the unit would use other directories or another
/// name than this command.
pub(super) fn unit(context: &Context, here: &LocalNode, state_dir: &Path) -> Option<&'static str> {
    let is_default = context.config_dir == Path::new("/etc/twinblk")
        && context.run_dir == Path::new(RUN_DIR)
        && state_dir == Path::new("/var/lib/twinblk")
        && nix::unistd::gethostname().is_ok_and(|host| host == *here.name);
    let unit = match here.node.is_data() {
        true => "twinblkd",
        false => "twinblk-arbitrator",
    };
    (is_default && Path::new("/run/systemd/system").is_dir()).then_some(unit)
}

/// Whether systemd says that the daemon runs.
pub(super) fn is_active(unit: &str) -> bool {
    let systemctl = Program::new("systemctl").args(["is-active", "--quiet", unit]);
    systemctl
        .run(Timeout::Query.get())
        .is_ok_and(|output| output.status.success())
}

/// Returns when the daemon is ready.
pub(super) fn start(context: &Context, unit: &str) -> Result<(), ErrorReport> {
    // systemd applies the timeout of the unit.
    let systemctl = Program::new("systemctl").args(["enable", "--now", unit]);
    let why = match systemctl.run(NO_TIMEOUT) {
        Ok(output) if output.status.success() => {
            context.tell(&format!("{unit} is enabled and runs"));
            return Ok(());
        }
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("systemctl: {error}"),
    };
    let what = format!("this node has its keys, but {unit} does not start");
    Err(Code::SystemRefused
        .error(what, why)
        .next(format!("read why: journalctl -u {unit}"))
        .next(format!("then: systemctl enable --now {unit}")))
}
