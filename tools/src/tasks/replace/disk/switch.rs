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

use super::{Replacement, check_taken, disk_paths, is_current};
use crate::client::orders::give_one;
use crate::context::{Context, Failure};
use crate::tasks::config::adjust::apply_files;
use crate::tasks::config::apply::apply_resource;
use crate::tasks::hosts::Hosts;
use crate::tasks::provision::relocation::{apply_paths, file_with_paths};
use crate::tasks::replica::create_md::{self, Forget, KnownContent};
use crate::tasks::resource::{is_primary, status_of};

pub(super) struct Switch<'a> {
    pub(super) replacement: &'a Replacement<'a>,
    /// The resource with the new disks.
    pub(super) wanted: &'a ResourceConfig,
    /// The status just before the old replica was taken out of use.
    pub(super) before: ResourceStatus,
}

impl Switch<'_> {
    pub(super) fn run(&self) -> Result<(), Failure> {
        self.await_drop();
        self.check().map_err(|refusal| self.put_back(refusal))?;
        let may_forget = self
            .take_paths()
            .map_err(|refusal| self.restore_paths(refusal))?;
        match create_md::make(
            self.context(),
            &self.wanted.name,
            may_forget,
            KnownContent::Unknown,
        ) {
            Err(Failure::Report(report)) => Err(self.left_unused(*report).into()),
            made => made.map(drop),
        }
    }

    fn check(&self) -> Result<Forget, ErrorReport> {
        self.replacement.check_given_up()
    }

    fn context(&self) -> &Context {
        self.replacement.hosts.context
    }

    /// Waits, for a limited time, until the Primary no longer lists this node as in sync. Without a Primary the view
    /// does not change, so there is no wait.
    fn await_drop(&self) {
        let Hosts { here, peer, .. } = &self.replacement.hosts;
        let primary = if is_primary(&self.before) { here } else { peer };
        let ask = || status_of(&self.context().at(primary), &self.wanted.name);
        let counts_on_it = |status| is_primary(&status) && status.in_sync.contains(here);
        // After this time, the peer's own report has to do.
        Wait::new(Timeout::Thread).until(|| !ask().is_ok_and(counts_on_it));
    }

    fn take_paths(&self) -> Result<Forget, ErrorReport> {
        let Replacement { hosts, listed, .. } = self.replacement;
        if self.wanted != listed {
            apply_paths(self.context(), &hosts.config, listed, self.wanted)?;
        }
        self.adjust()?;
        // The new metadata may overwrite the old ones.
        self.check()
    }

    fn adjust(&self) -> Result<(), ErrorReport> {
        let name = &self.wanted.name;
        check_taken(
            name,
            &apply_files(self.context(), Some(name.clone()), false)?,
        )
    }

    /// Undoes [`Self::take_paths`] and `down`. Paths that the administrator has written stay.
    fn restore_paths(&self, refusal: ErrorReport) -> ErrorReport {
        let Replacement { hosts, listed, .. } = self.replacement;
        if self.wanted == listed {
            return self.put_back(refusal);
        }
        let restore = || {
            file_with_paths(self.context(), &hosts.config, self.wanted, listed)?.save()?;
            self.adjust()
        };
        if restore().is_err() {
            return self.left_unused(refusal);
        }
        let refusal = self.put_back(refusal);
        // Last, since it may wait for the peer. One that is away gets the file when it returns.
        apply_resource(self.context(), &self.wanted.name).ok();
        refusal
    }

    /// Undoes `down` if the replica was current, and the daemon has its paths.
    fn put_back(&self, refusal: ErrorReport) -> ErrorReport {
        let name = &self.wanted.name;
        let is_as_before = |now| disk_paths(&now).eq(disk_paths(&self.before));
        let has_old_paths = status_of(self.context(), name).is_ok_and(is_as_before);
        let up = Verb::Up {
            resource: name.clone(),
        };
        let may_return = !is_primary(&self.before) && is_current(&self.before) && has_old_paths;
        if !may_return || give_one(self.context(), name, up).is_err() {
            return self.left_unused(refusal);
        }
        // The advice depends on the role, which may have changed again.
        let has_taken_over = self
            .check()
            .err()
            .filter(|now| now.id == Code::OnlyCopyMissing);
        has_taken_over.unwrap_or(refusal).next(format!(
            "{name} was down on this node for a moment, and is up again with its old disk"
        ))
    }

    /// Adds to an error in which state the resource is now, and how to continue.
    fn left_unused(&self, mut report: ErrorReport) -> ErrorReport {
        let name = &self.wanted.name;
        let state = if is_primary(&self.before) {
            "without its disk"
        } else {
            "down"
        };
        report = report.next(format!(
            "{name} is {state} on this node now; fix the cause, then: {}",
            self.replacement.old.again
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
