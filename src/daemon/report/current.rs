//! Assembles this node's present `Status` from memory alone: the configuration in force, and the board, the shared
//! state in which the daemon's threads publish what they know. It reads no file.

use std::sync::Arc;

use replicator::io::clock;
use twinblk_api::Status;

use super::status::{Moment, StatusContext, assemble, conclude};
use crate::state::daemon::Daemon;
use twinblk_host::config::ResourceConfig;

pub(crate) fn moment() -> Moment {
    Moment {
        now: clock::now(),
        unix_millis: clock::unix_millis(),
    }
}

/// The status of one resource, or of all. It lacks placement, idle clients and the watchdog, which come from files.
pub(crate) fn board_status(daemon: &Daemon, resource: Option<&str>) -> Status {
    conclude(facts_of(daemon, &daemon.resources().all()), resource)
}

/// Like [`board_status`] for one resource, but cheaper: the other resources are not examined, so their problems are not
/// counted.
pub(crate) fn brief_status(daemon: &Daemon, name: &str) -> Status {
    let resource = daemon.resources().named(name);
    conclude(facts_of(daemon, resource.as_slice()), Some(name))
}

/// The raw status of `resources`. `conclude` then derives the problems from it, without holding the board's lock.
fn facts_of(daemon: &Daemon, resources: &[Arc<ResourceConfig>]) -> Status {
    let moment = moment();
    let context = StatusContext {
        config: daemon.config(),
        protocol: daemon.net_protocol(),
        resources,
        configured: &daemon.resources().all(),
        node: daemon.node(),
        run_dir: daemon.run_dir(),
    };
    daemon.read(|board| assemble(context, board, moment))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::pair;

    #[test]
    fn a_brief_status_has_the_same_entry_and_examines_one_resource() {
        let (a, _b) = pair();
        let daemon = &a.for_monitors().daemon;
        let (brief, full) = (
            brief_status(daemon, "web"),
            board_status(daemon, Some("web")),
        );
        let examined = [&brief, &full].map(|status| status.cluster.resources);
        assert_eq!(examined, [Some(1), Some(2)]);
        let entries = |status: Status| {
            let all = status.resources.into_iter();
            Vec::from_iter(all.map(|it| (it.name, it.role, it.problem, it.in_sync, it.volumes)))
        };
        assert_eq!(entries(brief), entries(full));
    }
}
