//! Checks the host name, by which a daemon without `--node` finds its node in the configuration.

use std::path::Path;

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use twinblk_os::state_file;

/// The name that the host gets at its next boot (hostname(5)).
const STATIC_NAME_FILE: &str = "/etc/hostname";

pub(super) struct HostName {
    /// A static name that evidently does not apply to this process, as in a container.
    ignored: Option<String>,
}

impl HostName {
    /// `None` if the process was told its node. `is_service`: the host's systemd has started it.
    pub(super) fn of_this_process(is_service: bool) -> Option<Self> {
        let is_told =
            std::env::args_os().any(|it| it.to_string_lossy().split('=').next() == Some("--node"));
        let ignored = static_name().filter(|_| !is_service);
        (!is_told).then_some(Self { ignored })
    }

    pub(super) fn problem(&self, node: &str, program: &str) -> Option<Problem> {
        let present = nix::unistd::gethostname().ok()?;
        let cause = if present == node {
            let next =
                static_name().filter(|it| it != node && Some(it) != self.ignored.as_ref())?;
            format!("after a reboot: {STATIC_NAME_FILE} names its host {next}")
        } else {
            format!("again: its host is now called {}", present.display())
        };
        let (what, word) = (
            format!("the daemon of {node} would not start {cause}"),
            quoted(node),
        );
        let problem =
            Problem::new(Code::RestartUnsafe, what).why("the host name must equal the node's name");
        Some(problem.steps([
            format!("on {node}: hostnamectl set-hostname {word}"),
            format!("or keep the new name: add --node {word} to ExecStart of {program}.service, and restart that"),
        ]))
    }
}

/// `None` if the name will come from elsewhere, such as DHCP or the machine's id.
fn static_name() -> Option<String> {
    let text = state_file::read(Path::new(STATIC_NAME_FILE)).ok()?;
    let name = text
        .lines()
        .map(str::trim)
        .find(|it| !it.is_empty() && !it.starts_with('#'))?;
    (!name.contains('?')).then(|| name.trim_end_matches('.').to_owned())
}
