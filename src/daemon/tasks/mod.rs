//! Records long changes to resources, such as a restore or a resize, so that two of them do not conflict, and an
//! interrupted one is not forgotten. [`twinblk_policy::tasks`] makes the decisions.
//!
//! Such a change is a *task*, which some names call an *operation*. Its `TaskRecord` is durable, and known to both
//! hosts.
//!
//! | file | job |
//! |---|---|
//! | `store.rs` | keeps the records durable, and notices dead processes |
//! | `admission.rs` | lets a task begin once no conflicting one runs on either host |
//! | `claims.rs` | in-memory locks that commands hold on a resource of this host |
//! | `requests.rs` | serves the requests of `twinadm` and the peer about tasks |
//! | `gate.rs` | records a single modifying request as a task |
//! | `reconcile.rs` | exchanges records with the peer |
//! | `lock.rs` | keeps clients and guests away from half-written volumes |
//! | `undo.rs` | remembers to resume or thaw guests that the daemon has paused or frozen |
//! | `guest_pause/` | pauses guests around a restart of the daemon |
//! | `worker.rs` | runs `twinadm worker` for work that may hang |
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

/// The two functions through which the request dispatcher reaches this module: `guard` wraps every request, and
/// `answer` serves those about tasks. They are passed as pointers, so that the arbitrator's program, which has no
/// tasks, does not link this code.
#[derive(Clone, Copy)]
pub(crate) struct EntryPoints {
    pub(crate) guard: Guard,
    pub(crate) answer: Answer,
}

pub(crate) const ENTRY_POINTS: EntryPoints = EntryPoints {
    guard: gate::guard,
    answer: requests::answer,
};
