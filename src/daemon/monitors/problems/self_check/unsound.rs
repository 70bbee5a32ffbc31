//! Takes a Secondary's replica out of use when its data can change without twinblk's knowledge: a loop mount writes to
//! its disk, or LVM will merge an older snapshot into it at the next boot.
//!
//! The replica would otherwise stay `UpToDate`, and serve wrong data after a failover. The self-check monitor finds
//! such replicas, and calls [`take_out`].

use replicator::engine::AdminRequest;
use replicator::types::{DiskState, Role};
use twinblk_host::wait::Timeout;

use crate::commands::local::Local;
use crate::commands::resync::invalidate::invalidate;
use crate::monitors::scheduler::Node;
use crate::report::decisions::note_history;

/// Invalidates and detaches the replica, as the commands `invalidate` and `detach` do. So the only good copy is never
/// given up, and the next `attach` copies everything. If that is refused, the next inspection tries again.
pub(super) fn take_out(node: &Node, name: &str) {
    let daemon = &node.daemon;
    let Some(resource) = daemon.resources().named(name) else {
        return;
    };
    let local = Local::new(daemon, &resource);
    let is_up_to_date_secondary = local.engine(|engine| {
        (engine.role, engine.peer_role) == (Role::Secondary, Role::Primary)
            && (engine.disk, engine.peer_disk) == (DiskState::UpToDate, DiskState::UpToDate)
    });
    let timeout = Some(Timeout::Brief.get());
    if !is_up_to_date_secondary
        || invalidate(local, &node.shards, daemon.peer_name(), None, timeout).is_err()
    {
        return;
    }
    // Mark it as detached on purpose, so that it is not attached again automatically.
    node.shards.attachments.set_detached(name, true);
    node.shards.admin(&resource, AdminRequest::Detach);
    let text = format!(
        "the replica of {} is detached, because its storage is changed past twinblk (W0218); once that has ended: \
         twinadm attach {name}",
        daemon.name()
    );
    tracing::warn!("{name}: {text}");
    let id = resource.id();
    note_history(daemon, &node.history, id, "order", None, None, text);
}
