//! Warns if the host was renamed, so that the daemon would not start again.
//!
//! A daemon without the flag `--node` finds its node in the configuration by the host's name. That name can change at
//! once (`hostname`), or at the next boot: the *static* name is the one in `/etc/hostname`.

use std::path::Path;

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use twinblk_os::state_file;

/// The name that the host gets at its next boot (hostname(5)).
const STATIC_NAME_FILE: &str = "/etc/hostname";

pub(super) struct HostName {
    /// A static name that does not apply to this process, as in a container. It is the one that the file had when a
    /// process other than a system service started.
    ignored: Option<String>,
}

impl HostName {
    /// `None` if the process has the flag `--node`. `is_service`: the host's systemd has started the process, so the
    /// static name applies to it.
    pub(super) fn of_this_process(is_service: bool) -> Option<Self> {
        let has_node_flag = std::env::args_os()
            .any(|word| word.to_string_lossy().split('=').next() == Some("--node"));
        let ignored = static_name().filter(|_| !is_service);
        (!has_node_flag).then_some(Self { ignored })
    }

    /// The problem if the host's present name, or the one for its next boot, is not `node`. `program` names the
    /// daemon's systemd unit.
    pub(super) fn problem(&self, node: &str, program: &str) -> Option<Problem> {
        let present = nix::unistd::gethostname().ok()?;
        let cause = if present == node {
            let next =
                static_name().filter(|name| name != node && Some(name) != self.ignored.as_ref())?;
            format!("after a reboot: {STATIC_NAME_FILE} names its host {next}")
        } else {
            format!("again: its host is now called {}", present.display())
        };
        let what = format!("the daemon of {node} would not start {cause}");
        let word = quoted(node);
        let problem =
            Problem::new(Code::RestartUnsafe, what).why("the host name must equal the node's name");
        Some(problem.steps([
            format!("on {node}: hostnamectl set-hostname {word}"),
            format!("or keep the new name: add --node {word} to ExecStart of {program}.service, and restart that"),
        ]))
    }
}

/// The name in `/etc/hostname`. `None` if the name will come from elsewhere: from DHCP if the file has none, or from
/// the machine id if it contains the wildcard `?`.
fn static_name() -> Option<String> {
    let text = state_file::read(Path::new(STATIC_NAME_FILE)).ok()?;
    let name = text
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with('#'))?;
    (!name.contains('?')).then(|| name.trim_end_matches('.').to_owned())
}
