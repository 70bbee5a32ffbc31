//! Reserves a resource for one process, until the process releases it or ends.
//!
//! `twinadm bench volume` writes back what it has read, which is safe only while nobody else writes. So the shard, the
//! event loop thread that serves the resource, lets no other client attach. On request the peer is disconnected too.
//! The reservation lasts as long as the process's control connection, so the daemon undoes both changes even if the
//! process is killed (docs/dev/design.md#administration).

use std::io;
use std::sync::mpsc::sync_channel;

use twinblk_api::{Code, ErrorReport, Reply};

use super::connection::set_connected;
use crate::commands::checks::{check_running, find_resource};
use crate::commands::local::Local;
use crate::state::daemon::Daemon;
use crate::state::shards::Shards;
use replicator::types::ResourceId;
use twinblk_datapath::api::ShardCommand;
use twinblk_host::wait::{Answer, FOREVER, Timeout, Wait};
use twinblk_net::request::{Answers, Asker};

/// A reservation. Dropping it undoes what was changed for it.
struct Reserved<'a> {
    local: Local<'a>,
    shards: &'a Shards,
    pid: i32,
    has_disconnected_peer: bool,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        if self.has_disconnected_peer
            && let Err(report) = set_connected(self.local, self.shards, true, None)
        {
            tracing::warn!(
                resource = self.local.name(),
                why = report.why,
                "{}",
                report.what
            );
        }
        self.shards.send(ShardCommand::Free {
            resource: self.local.id(),
            pid: self.pid,
        });
    }
}

/// Reserves the resource until the client closes its connection. With `alone` the peer is disconnected meanwhile.
///
/// # Errors
/// When the client is gone.
pub(crate) fn reserve(
    daemon: &Daemon,
    shards: &Shards,
    name: &str,
    alone: bool,
    asker: Asker,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let resource = match find_resource(daemon, name) {
        Ok(resource) => resource,
        Err(report) => return answers.send(&Reply::Error(report)),
    };
    let local = Local::new(daemon, &resource);
    let reserved = match begin_reservation(local, shards, alone, asker) {
        Ok(reserved) => reserved,
        Err(report) => return answers.send(&Reply::Error(report)),
    };
    let message = format!("{name} is reserved for process {}", reserved.pid);
    answers.send(&Reply::Progress { message })?;
    Wait::new(FOREVER).until(|| answers.is_gone());
    Ok(())
}

/// Has the shard admit only the process `pid`. The answer is `false` if other clients are attached, or another process
/// has reserved the resource.
pub(crate) fn reserve_on_shard(shards: &Shards, resource: ResourceId, pid: i32) -> Answer<bool> {
    let (answer, answered) = sync_channel(1);
    shards.send(ShardCommand::Reserve {
        resource,
        pid,
        answer,
    });
    Wait::new(Timeout::Thread).recv(&answered)
}

fn begin_reservation<'a>(
    local: Local<'a>,
    shards: &'a Shards,
    alone: bool,
    asker: Asker,
) -> Result<Reserved<'a>, ErrorReport> {
    check_running(local)?;
    let name = local.name();
    let refused = |id: Code, why: String| {
        let what = format!("{name} cannot be reserved for one process");
        id.error(what, why)
    };
    let Some(pid) = asker.pid else {
        let why = format!(
            "that process must be on the machine of {}",
            local.node_name()
        );
        return Err(refused(Code::BadRequest, why)
            .next(format!("run the command on {}", local.node_name())));
    };
    if !local.is_primary() {
        let why = format!(
            "{} is not Primary, so no process can write here",
            local.node_name()
        );
        return Err(refused(Code::NoPrimary, why).next(format!(
            "run the command on the node that is Primary: twinadm status {name}"
        )));
    }
    if let Some(guest) = &local.resource.guest {
        let why = format!(
            "the guest {} is bound to it, and may start at any time",
            guest.domain
        );
        return Err(
            refused(Code::ClientsAttached, why).next("measure a volume that no guest is bound to")
        );
    }
    // From here on the reservation is undone on drop, even if no answer comes in time.
    let mut reserved = Reserved {
        local,
        shards,
        pid,
        has_disconnected_peer: false,
    };
    let answer = reserve_on_shard(shards, local.id(), pid).result();
    if !answer.map_err(|cause| cause.report(format!("{name} is not reserved")))? {
        let why = "NBD clients are attached, or another process has reserved it".to_owned();
        return Err(refused(Code::ClientsAttached, why)
            .next(format!("stop them: twinadm status {name} counts them")));
    }
    if alone {
        reserved.has_disconnected_peer = true;
        set_connected(local, shards, false, None)?;
    }
    Ok(reserved)
}
