//! `twinadm history`: returns the newest `count` entries of this node's log of decisions about a resource, such as
//! changes of the Primary and operators' commands. `more` in the reply says whether there are older entries.

use twinblk_api::{HISTORY_SCHEMA, HistoryReport, Reply};

use crate::commands::Outcome;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use twinblk_host::config::ResourceConfig;

pub(crate) fn show_history(
    daemon: &Daemon,
    history: &History,
    resource: &ResourceConfig,
    count: u32,
) -> Outcome {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let (entries, more) = history.newest(resource.id(), count);
    Ok(Reply::History(HistoryReport {
        schema: HISTORY_SCHEMA.to_owned(),
        node: daemon.name().to_owned(),
        resource: resource.name.clone(),
        entries,
        more,
    }))
}
