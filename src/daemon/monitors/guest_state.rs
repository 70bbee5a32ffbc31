//! A background monitor that keeps each guest's state outside its disks (libvirt definition, UEFI variables, TPM state)
//! equal on both hosts, so that a failover starts the guest as it was.
//!
//! The Primary records a change, and sends it as soon as the kernel reports it. The Secondary fetches the Primary's
//! state again if its own has changed. Three `stat` calls a second for each guest find the changes that the kernel does
//! not report; a stamp is the result of one such call. A transfer is also due after each new view (the voters' record
//! of who is Primary). An activation is one period in which this node is Primary.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId, ViewNumber};
use twinblk_api::{Problem, rfc3339_seconds};

use super::scheduler::{IDLE, Monitor, Node};
use crate::commands::guest::start_guard::record_state;
use crate::commands::guest::state::{GuestState, Stamp, Transfer};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::guest_state::{StateCopies, is_heard, primary_of};
use crate::state::history::History;
use twinblk_os::file_watch::FileWatch;
use twinblk_policy::guest_state::Schedule;
use twinblk_policy::guests::definition::{StateFiles, state_files};
use twinblk_policy::guests::{PrimaryChange, Stop};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long transfers may fail before that is a problem.
const OVERDUE_AFTER: Duration = Duration::from_secs(10);

/// How often a definition is transferred whose file is not in libvirt's usual place.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// After so many passes in a row with a change, changes wait for [`CHECK_INTERVAL`]: a guest that never stops writing
/// its variables must not keep a processor busy.
const PROMPT_PASSES_MAX: u32 = 16;

/// Keeps the state of guests with `replicate-state` equal on both hosts.
pub(crate) struct GuestStateMonitor {
    copies: Arc<StateCopies>,
    watches: BTreeMap<(ResourceId, String), Watch>,
    /// The version of the configured resources at the last pass.
    followed: Option<u64>,
    files: FileWatch,
    /// How many passes in a row have begun with a reported change.
    changed_passes: u32,
}

/// The `stat` results of a guest's definition and of its UEFI and TPM files. They change whenever its state may have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Stamps {
    definition: Option<Stamp>,
    files: [Option<Stamp>; 2],
    /// Counts [`POLL_INTERVAL`]s while the definition's file cannot be found, so that the stamps change at that
    /// interval. Otherwise 0.
    round: u64,
}

/// The replication of one guest's state. `schedule` says when the next transfer is due.
#[derive(Default)]
struct Watch {
    schedule: Schedule<Stamps>,
    /// On the Primary: when to record the state locally, which it does even while it cannot send it to the peer.
    recording: Schedule<Stamps>,
    /// The files that the definition named before the last transfer.
    files: Option<StateFiles>,
    failing_since: Option<Instant>,
    /// Number of the newest activation that was seen.
    activation: u64,
    /// On the Primary: the files of the state, which the kernel watches for changes.
    paths: Vec<PathBuf>,
    /// Whether the definition was read in this pass. Its files may then have changed, so the kernel's watches are
    /// renewed.
    was_read: bool,
}

impl GuestStateMonitor {
    pub(crate) fn new(copies: &Arc<StateCopies>) -> Self {
        Self {
            copies: Arc::clone(copies),
            watches: BTreeMap::new(),
            followed: None,
            files: FileWatch::default(),
            changed_passes: 0,
        }
    }
}

impl Monitor for GuestStateMonitor {
    fn interval(&self) -> Duration {
        match self.watches.is_empty() {
            true => IDLE,
            false => CHECK_INTERVAL,
        }
    }

    fn has_news(&self, daemon: &Daemon, _board: &BoardState) -> bool {
        self.followed != Some(daemon.resources().version())
            || self.files.has_changed() && self.changed_passes < PROMPT_PASSES_MAX
    }

    fn run(&mut self, node: &Node) {
        // Read the version before the resources, so that a change in between causes another pass.
        self.followed = Some(node.daemon.resources().version());
        self.changed_passes = match self.files.take_change() {
            true => self.changed_passes.saturating_add(1),
            false => 0,
        };
        let mut known = core::mem::take(&mut self.watches);
        for resource in node.daemon.resources().all() {
            if let Some(transfer) = Transfer::of(&node.daemon, &node.peers, &resource) {
                let key = (resource.id(), transfer.domain.to_owned());
                let mut watch = known.remove(&key).unwrap_or_default();
                watch.report_failover(&transfer, &node.history);
                watch.check(&transfer, &node.history, &self.copies);
                self.watches.insert(key, watch);
            }
        }
        let was_read = self.watches.values().any(|watch| watch.was_read);
        if was_read || self.changed_passes > 0 || !known.is_empty() {
            let paths = self.watches.values().flat_map(|watch| &watch.paths);
            let board = node.daemon.board.clone();
            let wake = move || board.announce();
            if let Err(error) = self.files.watch(&BTreeSet::from_iter(paths.cloned()), wake) {
                tracing::debug!(%error, "changes of guests' states are found only by polling");
            }
        }
        // The guests that are left in `known` are no longer replicated, so their problems end.
        for (id, _) in known.into_keys() {
            if node.daemon.read(|board| board.resources.contains_key(&id)) {
                self.copies.note_problem(id, None);
            }
        }
    }
}

impl Watch {
    /// One pass for one guest: records its state on the Primary, sends or fetches it if that is due, and publishes the
    /// result.
    fn check(&mut self, transfer: &Transfer<'_>, history: &History, copies: &StateCopies) {
        let (daemon, id) = (transfer.daemon, transfer.resource.id());
        self.was_read = false;
        let (view, is_heard, is_migrating, mut copy) = transfer.daemon.read(|board| {
            let guest = &board.known(id).guest;
            (
                primary_of(board, id),
                is_heard(board, daemon.peer()),
                guest.incoming.is_some() || guest.stop == Stop::Migrates,
                guest.state_copy.clone(),
            )
        });
        // A migration carries the files itself.
        let Some((view, primary)) = view.filter(|_| !is_migrating) else {
            return;
        };
        // `copy` is the guest's replication status for `twinadm status`, and `shown` its value before this pass.
        let (local, shown) = (transfer.local(), copy.clone());
        let problem = match primary == daemon.node() {
            true => self.record(transfer, view, shown.problem.as_ref()),
            false => None,
        };
        if problem != shown.problem {
            copies.note_problem(id, problem);
        }
        if !is_heard {
            // The peer's absence is reported as a problem of its own, so do not count it as a failed transfer.
            (self.schedule, self.failing_since) = (Schedule::default(), None);
            copy.is_current = false;
            copy.error = Some(format!("{} is not heard", daemon.peer_name()));
        } else if self
            .schedule
            .is_due(clock::now(), view, &self.stamps(&local))
        {
            let before = self.stamps_before_transfer(&local);
            let is_installed = |state| local.matches_last_install(&state);
            let result = match primary == daemon.node() {
                true => transfer.send().map(drop),
                // The Secondary fetches nothing while its state is still the one that it has last installed.
                false if local.capture().is_ok_and(is_installed) => Ok(()),
                false => transfer.pull(history, copies).map(drop),
            };
            copy.error = result.err().map(|report| report.why);
            copy.is_current = copy.error.is_none();
            if copy.is_current {
                self.schedule.succeeded(view, before);
                self.failing_since = None;
            } else {
                self.schedule.failed(clock::now(), view);
                self.failing_since.get_or_insert(clock::now());
            }
        }
        if self.was_read {
            self.paths = local.paths(self.files.as_ref());
            self.paths.retain(|_| primary == daemon.node());
        }
        copy.is_overdue =
            (self.failing_since).is_some_and(|since| clock::now().since(since) >= OVERDUE_AFTER);
        // `replaced` is the saved copy of local state that a transfer has overwritten. Stop showing it once it is
        // deleted.
        let is_removed = copy.replaced.as_ref().is_some_and(|path| !path.exists());
        if copy != shown || is_removed {
            copies.note_checked(id, copy, shown.replaced.as_ref().filter(|_| is_removed));
        }
    }

    /// On the Primary: records the state if it has changed. Returns the problem to show from now on; `shown` is the
    /// present one.
    fn record(
        &mut self,
        transfer: &Transfer<'_>,
        view: ViewNumber,
        shown: Option<&Problem>,
    ) -> Option<Problem> {
        let local = transfer.local();
        if !self
            .recording
            .is_due(clock::now(), view, &self.stamps(&local))
        {
            return shown.cloned();
        }
        let before = self.stamps_before_transfer(&local);
        let found = record_state(transfer);
        match found {
            Ok(None) => self.recording.succeeded(view, before),
            // Try again later. An error is reported by the transfer, and a problem can end without a change of the
            // files.
            _ => self.recording.failed(clock::now(), view),
        }
        found.ok().flatten()
    }

    fn stamps(&self, local: &GuestState) -> Stamps {
        let definition = local.definition_stamp();
        let seconds = clock::now().since(Instant::ZERO).as_secs();
        Stamps {
            definition,
            files: (self.files.as_ref()).map_or([None; 2], |files| local.file_stamps(files)),
            round: definition.map_or(seconds / POLL_INTERVAL.as_secs(), |_| 0),
        }
    }

    /// The stamps to remember for a transfer that begins now. `None` if a file is so new that a further change could
    /// leave its timestamp the same; the transfer is then repeated.
    fn stamps_before_transfer(&mut self, local: &GuestState) -> Option<Stamps> {
        let (now, definition) = (clock::unix_millis(), local.definition_stamp());
        self.was_read = true;
        self.files = state_files(&local.definition().ok()??).ok();
        let stamps = self.stamps(local);
        let mut all = stamps.files.into_iter().chain([definition]).flatten();
        (all.all(|stamp| stamp.is_settled(now)) && stamps.definition == definition)
            .then_some(stamps)
    }

    /// After a failover to this host, writes to the history how old the state is with which the guest starts.
    fn report_failover(&mut self, transfer: &Transfer<'_>, history: &History) {
        let (daemon, resource) = (transfer.daemon, transfer.resource);
        let activation = daemon.read(|board| board.known(resource.id()).guest.activation);
        let Some(activation) = activation else {
            return;
        };
        let is_new =
            core::mem::replace(&mut self.activation, activation.number) != activation.number;
        if !is_new || activation.change != PrimaryChange::Unplanned {
            return;
        }
        let (domain, peer) = (transfer.domain, daemon.peer_name());
        let age = match transfer.local().received_at() {
            Some(at) => format!(
                "received from {peer} at {}, {} s ago; later changes there are lost",
                rfc3339_seconds(at),
                clock::unix_millis().saturating_sub(at) / 1000
            ),
            None => format!("of this host; none were received from {peer}"),
        };
        let text = format!("{domain} uses the definition, UEFI variables and TPM state {age}");
        transfer.note(history, text);
    }
}
