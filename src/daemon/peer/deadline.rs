//! Adds the caller's deadline to a request for another node, so that the other node answers before the caller gives up.
//!
//! For example, libvirt's hook has three seconds to get a guest's state from the peer, whose own libvirt may hang. With
//! the deadline, the peer reports that in time, instead of seeming dead. Only read-only requests (*questions*) get a
//! deadline: a change that was cut short would have no time left for its cleanup.

use std::time::Duration;

use twinblk_api::{ContentQuery, GenerationStep, ReadinessStep, Request, Verb};

use twinblk_host::wait::Timeout;

/// Sets the deadline of `call` if it is a question. `limit` is how long the caller waits. Up to a quarter of it is
/// subtracted for the network round trip.
pub(super) fn with_deadline(mut call: Request, limit: Duration) -> Request {
    if is_question(&call.verb) {
        let time = limit.saturating_sub(Timeout::Peer.get().min(limit / 4));
        call.deadline_ms = u64::try_from(time.as_millis()).ok();
    }
    call
}

/// Whether the command changes nothing, and its answer may wait for a thread, a disk or libvirt.
fn is_question(command: &Verb) -> bool {
    match command {
        // Asks how large a volume could become. With `size` or `allows_overwrite` it also prepares a change of the
        // replica.
        Verb::Room {
            size,
            allows_overwrite,
            ..
        } => size.is_none() && !allows_overwrite,
        Verb::Adjust { dry_run, .. } => *dry_run,
        Verb::VolumeUse { .. } | Verb::WhatIf { .. } => true,
        Verb::Content { query, .. } => matches!(query, ContentQuery::CheckUnused),
        Verb::GuestGeneration { step, .. } => matches!(step, GenerationStep::Fetch { .. }),
        // Of the checks whether a host could run a guest, only `Prepare` changes the host.
        Verb::Readiness(step) => !matches!(step, ReadinessStep::Prepare { .. }),
        Verb::CheckFiles { .. } | Verb::TunnelCheck { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::{Code, Reply};

    use super::*;
    use crate::tests::{Peer, pair};
    use twinblk_host::rpc;
    use twinblk_host::wait::{Deadline, within};

    const LIMIT: Duration = Duration::from_secs(20);

    #[test]
    fn a_question_inherits_the_deadline_of_its_caller_and_a_change_does_not() {
        let (a, b) = pair();
        b.set(Peer::Scripted(|_| {
            let is_bounded = Deadline::inherited().left() <= LIMIT - Timeout::Peer.get();
            let id = if is_bounded {
                Code::TimedOut
            } else {
                Code::Busy
            };
            Some(Reply::Error(id.error("", "")))
        }));
        let peers = a.peers();
        within(LIMIT, || {
            assert!(
                peers
                    .ask(rpc::assess("web"))
                    .unwrap_err()
                    .is(Code::TimedOut)
            );
            for (dry_run, id) in [(true, Code::TimedOut), (false, Code::Busy)] {
                assert!(peers.ask(rpc::adjust(None, dry_run)).unwrap_err().is(id));
            }
        });
    }

    /// An older node leaves the unknown member to the parser of the command.
    #[test]
    fn an_older_node_reads_the_same_command() {
        for call in [
            rpc::assess("web").call(None),
            rpc::room("web", None, false).call(None),
            rpc::content("web", ContentQuery::CheckUnused).call(None),
        ] {
            let line = serde_json::to_string(&with_deadline(call.clone(), LIMIT)).unwrap();
            assert!(line.contains("deadline_ms"));
            assert_eq!(serde_json::from_str::<Verb>(&line).unwrap(), call.verb);
        }
    }
}
