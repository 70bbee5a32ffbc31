//! The middle step of `twinadm replace-disk`: changes over from the old replica, which is out of use, to the new disks.
//!
//! ```text
//! the view drops the old replica ─▶ the peer has everything ─▶ new paths ─▶ new metadata
//!                                                           ▲ no file changes before this point
//! ```
//!
//! The view is the voters' agreed list of in-sync replicas. A replica that it has dropped cannot take over, so it
//! cannot become the only current copy. If the peer fails before the new metadata exist, the old replica is put back
//! even so, since it may be the only one left.

use twinblk_api::{Code, ErrorReport, ResourceStatus, Verb};
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Timeout, Wait};

use super::{Replacement, check_new_paths_loaded, disk_paths, is_current};
use crate::client::orders::send_order;
use crate::context::{Context, Failure};
use crate::tasks::config::adjust::apply_files;
use crate::tasks::config::apply::apply_resource;
use crate::tasks::hosts::Hosts;
use crate::tasks::provision::relocation::{apply_paths, file_with_paths};
use crate::tasks::replica::create_md::{self, Forget, KnownContent};
use crate::tasks::resource::status_of;

/// One change-over from the old replica to the new disks.
pub(super) struct Switch<'a> {
    pub(super) replacement: &'a Replacement<'a>,
    /// The resource with the new disks.
    pub(super) wanted: &'a ResourceConfig,
    /// The status just before the old replica was taken out of use.
    pub(super) before: ResourceStatus,
}

impl Switch<'_> {
    /// Performs the steps of the module's diagram. A refusal before the new metadata restores the old replica where
    /// possible.
    pub(super) fn run(&self) -> Result<(), Failure> {
        self.await_removal_from_view();
        self.replacement
            .check_may_give_up()
            .map_err(|refusal| self.bring_old_replica_up(refusal))?;
        let applied = self.apply_new_paths();
        let may_forget = applied.map_err(|refusal| self.restore_paths(refusal))?;
        let name = &self.wanted.name;
        match create_md::make(self.context(), name, may_forget, KnownContent::Unknown) {
            Err(Failure::Report(report)) => Err(self.with_unused_replica_advice(*report).into()),
            made => made.map(drop),
        }
    }

    fn context(&self) -> &Context {
        self.replacement.hosts.context
    }

    /// Waits, for a limited time, until the Primary no longer lists this node as in sync. Without a Primary the view
    /// does not change, so there is no wait.
    fn await_removal_from_view(&self) {
        let Hosts { here, peer, .. } = &self.replacement.hosts;
        let primary = if self.before.is_primary() { here } else { peer };
        let ask = || status_of(&self.context().at(primary), &self.wanted.name);
        let is_listed =
            |status: ResourceStatus| status.is_primary() && status.in_sync.contains(here);
        // A timeout is no error: the check that follows asks the peer itself.
        Wait::new(Timeout::Thread).until(|| !ask().is_ok_and(is_listed));
    }

    /// Writes the new paths into the files if they are not there yet, and has the local daemon load them. Returns which
    /// existing metadata `create-md` may overwrite (`Forget`).
    fn apply_new_paths(&self) -> Result<Forget, ErrorReport> {
        let Replacement { hosts, listed, .. } = self.replacement;
        if self.wanted != listed {
            apply_paths(self.context(), &hosts.config, listed, self.wanted)?;
        }
        self.adjust()?;
        // Check the peer once more, since the next step may overwrite the old metadata.
        self.replacement.check_may_give_up()
    }

    /// Has the local daemon load the files, and refuses if it keeps the old paths.
    fn adjust(&self) -> Result<(), ErrorReport> {
        let name = &self.wanted.name;
        let changes = apply_files(self.context(), Some(name.clone()), false)?;
        check_new_paths_loaded(name, &changes)
    }

    /// Undoes [`Self::apply_new_paths`] and `down`. Paths that the administrator has written stay.
    fn restore_paths(&self, refusal: ErrorReport) -> ErrorReport {
        let Replacement { hosts, listed, .. } = self.replacement;
        if self.wanted == listed {
            return self.bring_old_replica_up(refusal);
        }
        let restore = || {
            file_with_paths(self.context(), &hosts.config, self.wanted, listed)?.save()?;
            self.adjust()
        };
        if restore().is_err() {
            return self.with_unused_replica_advice(refusal);
        }
        let refusal = self.bring_old_replica_up(refusal);
        // Send the restored file to the peer. This comes last, since it may wait; a peer that is away gets the file
        // when it returns.
        apply_resource(self.context(), &self.wanted.name).ok();
        refusal
    }

    /// Brings the old replica up again if it was an up-to-date Secondary, and the daemon has its paths. Returns
    /// `refusal` with the resulting state.
    fn bring_old_replica_up(&self, refusal: ErrorReport) -> ErrorReport {
        let name = &self.wanted.name;
        let is_as_before = |now| disk_paths(&now).eq(disk_paths(&self.before));
        let has_old_paths = status_of(self.context(), name).is_ok_and(is_as_before);
        let up = Verb::Up {
            resource: name.clone(),
        };
        let may_return = !self.before.is_primary() && is_current(&self.before) && has_old_paths;
        if !may_return || send_order(self.context(), name, up).is_err() {
            return self.with_unused_replica_advice(refusal);
        }
        // Check again, since the roles may have changed. If the old replica is now the only up-to-date copy, that
        // refusal has better advice than the original one.
        let present = self.replacement.check_may_give_up().err();
        let has_taken_over = present.filter(|now| now.id == Code::OnlyCopyMissing);
        has_taken_over.unwrap_or(refusal).next(format!(
            "{name} was down on this node for a moment, and is up again with its old disk"
        ))
    }

    /// Adds to an error in which state the resource is now, and how to continue.
    fn with_unused_replica_advice(&self, mut report: ErrorReport) -> ErrorReport {
        let name = &self.wanted.name;
        let state = if self.before.is_primary() {
            "without its disk"
        } else {
            "down"
        };
        report = report.next(format!(
            "{name} is {state} on this node now; fix the cause, then: {}",
            self.replacement.old.command
        ));
        let disks = Vec::from_iter(disk_paths(&self.before));
        match is_current(&self.before) {
            true => report.next(format!(
                "until then keep {}, which has the old copy; if the peer is lost: twinadm status {name}",
                disks.join(", ")
            )),
            false => report,
        }
    }
}
