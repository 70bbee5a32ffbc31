//! The records of long changes to resources. [`twinblk_policy::operations`] makes the decisions.
//!
//! | file | job |
//! |---|---|
//! | `store.rs` | keeps the records durable, and notices dead processes |
//! | `admission.rs` | exclusion across both hosts |
//! | `claims.rs` | locks that commands hold on a resource of this host |
//! | `requests.rs` | serves `twinadm` and the peer |
//! | `gate.rs` | makes an operation of a single request |
//! | `reconcile.rs` | exchanges records with the peer |
//! | `lock.rs` | keeps clients and guests away from incomplete volumes |
//! | `undo.rs` | guests that the daemon has paused or frozen |
//! | `guest_pause/` | pauses guests around a restart of the daemon |
//! | `worker.rs` | starts the worker process |
//! | `background.rs` | runs commands for clients, and keeps their output |
//! | `running.rs` | lists what runs on this host |
//! | `stalls.rs` | marks tasks without progress |
//! | `cancel.rs` | ends tasks, also those that cannot be killed |
//! | `report.rs` | `status` and `events2` |
//! | `text.rs` | refusals and problems |

mod admission;
mod background;
pub(crate) mod cancel;
pub(crate) mod claims;
mod gate;
pub(crate) mod guest_pause;
mod lock;
pub(crate) mod reconcile;
pub(crate) mod report;
mod requests;
mod running;
pub(crate) mod stalls;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod text;
pub(crate) mod undo;
pub(crate) mod worker;

use std::io;
use std::time::Duration;

use twinblk_api::{ErrorReport, Reply, Request, TaskRequest};

pub(crate) use self::admission::check_unpinned;
pub(crate) use self::lock::{
    complete, enforce, forget, import, incomplete, record_half_written, unlock_in_use,
};
pub(crate) use self::undo::owe;
use crate::peer::relay::PeerClient;
use crate::state::daemon::Daemon;
use crate::state::shards::Shards;
use twinblk_net::request::{Answers, Asker};

/// The handles for work that involves the peer.
#[derive(Clone, Copy)]
pub(crate) struct TaskContext<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) shards: &'a Shards,
    pub(crate) peers: &'a PeerClient,
}

type Serve<'a> = &'a dyn Fn(Request, &mut dyn Answers) -> io::Result<()>;
type Guard = fn(TaskContext<'_>, Request, Asker, &mut dyn Answers, Serve<'_>) -> io::Result<()>;
type Answer = fn(
    TaskContext<'_>,
    TaskRequest,
    Option<Duration>,
    Asker,
    &mut dyn Answers,
) -> Result<Reply, ErrorReport>;

/// What the dispatcher of a data node calls. As pointers, they keep this code out of the arbitrator's program.
#[derive(Clone, Copy)]
pub(crate) struct EntryPoints {
    pub(crate) guard: Guard,
    pub(crate) answer: Answer,
}

pub(crate) const ENTRY_POINTS: EntryPoints = EntryPoints {
    guard: gate::guard,
    answer: requests::answer,
};
