//! Sends a guest's new libvirt definition to the peer, between the pivot and the resumption of the guest.
//!
//! `guest protect` can add disks to a guest that fails over already. It pauses the guest, and pivots: QEMU switches
//! from the old disks to their copies on replicated volumes. With the old definition, the peer would boot the old disks
//! after a failover. So the guest stays paused until the peer has the new definition, or is outdated and cannot take
//! over.
//!
//! [`keep_off_if_off`] covers the other handoff, that of a guest which is shut off to the daemons: they must not boot
//! it.

use std::ffi::OsString;

use twinblk_api::text::quoted;
use twinblk_api::{ErrorReport, Job, PowerRequest, Verb, exit};
use twinblk_host::rpc;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::guests::condition::Condition;

use super::domain::Domain;
use super::plan::{is_defined_on, is_on};
use super::refusal::ProtectRefusal;
use crate::client;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};
use crate::tasks::hosts::Hosts;

/// The transfer of the definition of `domain`, the guest of `resource`, to the peer.
#[derive(Clone, Copy)]
pub(super) struct Handoff<'a> {
    pub(super) hosts: &'a Hosts<'a>,
    pub(super) resource: &'a str,
    pub(super) domain: &'a str,
}

impl Handoff<'_> {
    pub(super) fn send(self) -> Result<(), ErrorReport> {
        self.hosts.send_state(self.resource, self.domain)
    }

    /// Succeeds if the peer has the definition, or is outdated and so cannot take over.
    pub(super) fn allow_resume(self) -> Result<(), ErrorReport> {
        let (Hosts { here, peer, .. }, domain) = (self.hosts, self.domain);
        self.send().or_else(|report| {
            let status = self.hosts.status_on(here, self.resource);
            if status.is_ok_and(|status| status.in_sync == [here.as_str()]) {
                return Ok(());
            }
            let typed = quoted(domain);
            Err(ErrorReport {
                what: format!(
                    "{domain} stays paused, since {peer} would start it on its old disks"
                ),
                next: vec![
                    format!("fix that, then: twinadm guest protect {typed}"),
                    format!("or risk its next writes in a failover: virsh resume {typed}"),
                ],
                ..report
            })
        })
    }

    /// The twinadm command line that calls [`run_handoff`]. A shell script pauses the guest, pivots, runs this command,
    /// and resumes the guest only if it succeeds. That script goes on even if this process is killed.
    pub(super) fn command(self) -> Vec<OsString> {
        let Hosts { context, here, .. } = self.hosts;
        let program = std::env::current_exe().unwrap_or_else(|_| "twinadm".into());
        let mut words = vec![program.into_os_string()];
        words.extend(["--config".into(), context.config_dir.clone().into()]);
        words.extend(["--run-dir".into(), context.run_dir.clone().into()]);
        let job = Job::Handoff {
            resource: self.resource.to_owned(),
            domain: self.domain.to_owned(),
        };
        let job = serde_json::json!(job).to_string();
        words.extend(["--node", here, "worker", &job].map(OsString::from));
        words
    }
}

/// Tells the daemons to keep the guest stopped if it is off. Call this before the resource's `[guest]` table is
/// written, since the daemons start a configured guest otherwise.
pub(super) fn keep_off_if_off(
    hosts: &Hosts<'_>,
    resource: &str,
    domain: &str,
) -> Result<(), ErrorReport> {
    let condition = hosts.domain(domain).condition()?;
    if matches!(condition, Condition::Off | Condition::Exiting) {
        let request = Verb::Power(PowerRequest::KeepOff {
            resource: resource.to_owned(),
        });
        client::send(hosts.context, Some(&hosts.here), rpc::verb(request))?;
        (hosts.context).tell_result(&format!(
            "the guest stays off until: twinadm start {resource}"
        ));
    }
    Ok(())
}

/// Runs in the process that [`Handoff::command`] describes ([`Job::Handoff`]), after the pivot. Succeeds once the guest
/// may be resumed.
///
/// # Errors
/// If the guest must stay paused.
pub(crate) fn run_handoff(context: &Context, resource: &str, domain: &str) -> Result<u8, Failure> {
    let hosts = &Hosts::find(context, "guest")?;
    if context.dry_run {
        return put_plan(context, &[format!("{domain}: define it on {}", hosts.peer)]);
    }
    // libvirt updates the persistent definition at a pivot only on a best-effort basis. Check that it has, or the peer
    // would get a definition with the old disks.
    let now = Domain::read(&hosts.libvirt, domain)?;
    for disk in now.disks().iter().filter(|disk| is_on(disk, resource)) {
        if !is_defined_on(&now, &disk.target, resource) {
            let refusal = ProtectRefusal::Edited(disk.target.clone());
            return Err(refusal.report(domain).into());
        }
    }
    let handoff = Handoff {
        hosts,
        resource,
        domain,
    };
    // Retry: the peer's libvirt may be restarting, or the voters may be about to mark a dead peer as outdated.
    Wait::new(Timeout::Thread)
        .slow()
        .retry(|_| true, || handoff.allow_resume())?;
    Ok(exit::OK)
}
