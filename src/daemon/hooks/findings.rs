//! Finds hooks (the administrator's programs that the daemon calls on events) that are installed, but cannot be run.

use twinblk_api::{Code, ErrorReport};

use super::{DIRECTORY, Hook, defect, run};
use crate::state::daemon::Daemon;
use crate::state::hook_state::{FENCE, PRE_PROMOTE};

/// The hooks of this node that cannot be run, for `twinadm doctor`. Otherwise a broken hook would be noticed only when
/// it is needed.
pub(crate) fn hook_findings(daemon: &Daemon) -> Vec<ErrorReport> {
    let names = Hook::ALL.map(Hook::name).into_iter();
    let names = names.chain([PRE_PROMOTE]);
    names
        .filter_map(|name| hook_finding(daemon, name))
        .collect()
}

/// Why the hook `fence` cannot be run. [`hook_findings`] leaves this hook out, because `status` reports it as a
/// problem, and `doctor` includes those.
pub(crate) fn fence_hook_finding(daemon: &Daemon) -> Option<ErrorReport> {
    hook_finding(daemon, FENCE)
}

/// The report if the hook `name` exists, but has unsafe permissions or a defect such as a missing interpreter.
fn hook_finding(daemon: &Daemon, name: &str) -> Option<ErrorReport> {
    let path = daemon.config_dir().join(DIRECTORY).join(name);
    let why = match run::is_there(&path) {
        Ok(false) => return None,
        Ok(true) => defect::find(&path)?.to_string(),
        Err(refusal) => refusal.to_string(),
    };
    let what = format!("{} on {} cannot be run", path.display(), daemon.name());
    Some(Code::HookUnusable.error(what, why))
}
