//! Records the exits that a guest's state machine reports: in the log, in `history`, and on the board, from which
//! commands, `status` and notifications learn of them.
//!
//! An exit is any end of a guest's or service's process: a shutdown, a crash, or a kill by twinblk. The board is the
//! in-memory state that the daemon's threads share. The workload supervisor calls [`ExitLog::follow`] in each round.

use replicator::io::clock;
use replicator::types::ResourceId;

use crate::report::decisions::note_local;
use crate::report::exits::sentence;
use crate::state::daemon::Daemon;
use crate::state::exits::{ExitBoard, UnexpectedExit};
use crate::state::history::History;
use twinblk_host::config::GuestConfig;
use twinblk_os::log::message_ids;
use twinblk_policy::guests::Guest;
use twinblk_policy::guests::exit::Exit;

/// Where the exits of one guest or service go.
pub(crate) struct ExitLog<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) history: &'a History,
    pub(crate) resource: ResourceId,
    pub(crate) config: &'a GuestConfig,
}

impl ExitLog<'_> {
    /// Takes the new exits of `guest`, and updates `shown`. Returns whether that has changed. `failure` says why a
    /// service has failed.
    pub(crate) fn follow(
        &self,
        guest: &mut Guest,
        failure: Option<&str>,
        shown: &mut ExitBoard,
    ) -> bool {
        let before = shown.clone();
        for exit in guest.take_exits() {
            self.record(exit, failure);
            if exit.is_unexpected() {
                shown.unexpected = Some(UnexpectedExit {
                    number: shown.unexpected.as_ref().map_or(0, |last| last.number) + 1,
                    exit,
                    unix_millis: clock::unix_millis(),
                    failure: failure.map(str::to_owned),
                });
            }
        }
        (shown.last, shown.stays_off) = (guest.last_exit(), guest.stays_off());
        *shown != before
    }

    fn record(&self, exit: Exit, failure: Option<&str>) {
        let (daemon, history) = (self.daemon, self.history);
        let text = sentence(self.config, daemon.name(), exit, failure);
        let (message_id, resource) = (message_ids::GUEST, daemon.resource_name(self.resource));
        tracing::warn!(message_id, resource, "{text}");
        let kind = match exit {
            Exit::Killed(_) => "kill",
            _ => "exit",
        };
        note_local(daemon, history, self.resource, kind, text);
    }
}
