//! Rules of `status` for guests and services that do not run, or could not be started here after a failover.
//!
//! Each rule gets the [`Facts`] of one resource as this node sees them, and returns the problem's sentence and advice
//! if it applies. A *service* is a program on the host that fails over with its resource, and is reported in the same
//! [`GuestStatus`]. A guest with a `program` is a plain QEMU process (docs/dev/design.md#guests), which `virsh` does
//! not know.
//!
//! In `advice!`, a string in brackets is a command, and `[node => …]` names the node on which to run it. `word` is the
//! domain's name, quoted for a shell. A resource `is_wanted` if some node should serve it: it has had a Primary, and no
//! operator has demoted it.
//!
//! A guest is `Blocked` if it is not started until an operator acts, and `Unguarded` if nothing would stop it should
//! the daemon hang. To *fence* the peer is to make sure that it is powered off.

use super::{Advice, Facts, Text, advice, resync};
use crate::status::GuestStatus;
use crate::text::{quoted, size};
use crate::{GuestObstacle, Place};
use replicator::types::{GuestPhase, Role};

fn guest(facts: Facts<'_>) -> Option<&GuestStatus> {
    facts.resource.guest.as_ref().filter(|guest| !guest.service)
}

fn service(facts: Facts<'_>) -> Option<&GuestStatus> {
    facts.resource.guest.as_ref().filter(|guest| guest.service)
}

fn describe_state(facts: Facts<'_>, guest: &GuestStatus, advice: Advice) -> Text {
    let (noun, domain, node, state) = (guest.noun(), &guest.domain, facts.node, &guest.state);
    let why = guest.why.as_deref().unwrap_or("the log says why");
    let what = format!("the {noun} {domain} on {node} is {state}: {why}");
    Text::new(what, advice)
}

/// The volume is served, but its guest does not run as it should.
pub(crate) fn fails(facts: Facts<'_>) -> Option<Text> {
    let ((name, node, _), guest) = (facts.names(), guest(facts)?);
    let (domain, word) = (&guest.domain, quoted(&guest.domain));
    let usual = match guest.phase() {
        GuestPhase::Blocked => advice_to_start(facts),
        GuestPhase::WaitingToRetry => advice!("none; twinblk tries again automatically"),
        GuestPhase::Unguarded => advice!(
            "see the log of {node}; until this is fixed, {domain} keeps running if the daemon hangs"
        ),
        GuestPhase::PausedIo if guest.obstacle == Some(GuestObstacle::NoSpace) => {
            advice!("free space for that disk; the guest then continues automatically")
        }
        // QEMU has paused the guest for an I/O error. If `why` is not set, the guest only waits briefly for its disk,
        // which is no problem.
        GuestPhase::PausedIo if guest.why.is_some() => {
            let repair = resync::advice_for_read_error(facts);
            let setting = match &guest.program {
                Some(program) => format!("rerror=report in {program}"),
                None => "rerror_policy='report' in its definition".to_owned(),
            };
            advice!(repair "; or, to pass the error on to {domain}: {setting}, then: "
                ["twinadm restart {name} --force"])
        }
        // The guest writes to a local overlay file, for example after an external snapshot, and not to its volume.
        GuestPhase::Unmirrored => match guest.unmirrored_target.as_deref().map(quoted) {
            Some(disk) => advice!(
                "bring its data back into the volume: "["virsh blockcommit {word} {disk} --active --pivot"]
            ),
            None => advice!("find the DISK: " ["virsh domblklist {word}"]
                "; then bring its data back into the volume: " ["virsh blockcommit {word} DISK --active --pivot"]),
        },
        GuestPhase::StopFailed => {
            advice!("shut {domain} down from within the guest, or run the command with --force")
        }
        _ => return None,
    };
    let overcommit =
        |room: Advice| advice!(room "; to start it all the same: " [node => "virsh start {word}"]);
    let special = advice_for_obstacle(facts, guest)
        .or_else(|| advice_to_free_memory(guest, node).map(overcommit));
    Some(describe_state(facts, guest, special.unwrap_or(usual)))
}

/// The resource's service is blocked, cannot be stopped, is not covered by the watchdog, or takes too long to start.
pub(crate) fn service_fails(facts: Facts<'_>) -> Option<Text> {
    let (name, node, _) = facts.names();
    let service = service(facts).filter(|service| service.why.is_some())?;
    let advice = match service.phase() {
        GuestPhase::Blocked if service.obstacle == Some(GuestObstacle::NotFenced) => {
            advice_for_obstacle(facts, service)?
        }
        GuestPhase::Blocked => advice_to_start(facts),
        GuestPhase::WaitingToRetry => advice!("none; twinblk tries again automatically"),
        GuestPhase::StopFailed => advice!("run the command with --force"),
        GuestPhase::Unguarded => advice!(
            "see the log of {node}; until this is fixed, {name} keeps its addresses if the daemon hangs"
        ),
        GuestPhase::Starting | GuestPhase::WaitingForDisk => advice!("on {node}: "
            [node => "systemctl status 'twinblk-service-{name}-*'"] "; " [node => "systemctl list-jobs"]),
        _ => return None,
    };
    Some(describe_state(facts, service, advice))
}

/// The guest should run, but has been paused or starting for minutes. Every guest passes these phases briefly, so the
/// daemon sets `why` only if one lasts.
pub(crate) fn idles(facts: Facts<'_>) -> Option<Text> {
    let (name, node, _) = facts.names();
    let guest = facts.resource.guest.as_ref();
    let guest = guest.filter(|guest| guest.why.is_some() && facts.is_wanted())?;
    let word = quoted(&guest.domain);
    let advice = match guest.phase() {
        // `virsh resume` does not wake a guest that is asleep.
        GuestPhase::Paused => advice!("to resume or wake it: "["twinadm start {name}"]),
        GuestPhase::Starting | GuestPhase::WaitingForDisk => match guest.program {
            Some(_) => advice!("see the log of {node}"),
            None => advice!("on {node}: " [node => "virsh domstate --reason {word}"]),
        },
        _ => return None,
    };
    Some(describe_state(facts, guest, advice))
}

/// Whether this node is the Secondary of a resource that should be served.
fn is_failover_target(facts: Facts<'_>) -> bool {
    facts.resource.role == Some(Role::Secondary) && facts.is_wanted()
}

/// After a failover the guest could not be started here, or could not be when that was last tried.
pub(crate) fn would_not_start(facts: Facts<'_>) -> Option<Text> {
    let guest = guest(facts).filter(|_| is_failover_target(facts))?;
    let (node, domain) = (facts.node, &guest.domain);
    // `can_start` is the result of the readiness check, and `failed` is the error of the last real start here. If the
    // check has passed, `why` may still name something that the guest needs and this host lacks.
    match (guest.can_start, &guest.failed, &guest.why) {
        (Some(false), ..) => Some(cannot_start(facts, guest)),
        (_, Some(why), _) => Some(Text::new(
            format!("the guest {domain} did not start on {node} at the last attempt: {why}"),
            advice_to_clear_failure(facts),
        )),
        (Some(true), _, Some(why)) if guest.phase() == GuestPhase::Unknown => Some(Text::new(
            format!("the guest {domain} may not start on {node}: {why}"),
            advice!(
                "provide it on {node}, too, unless a hook of libvirt does that when {domain} starts"
            ),
        )),
        _ => None,
    }
}

/// Describes why the readiness check says that a failover could not start the guest here.
fn cannot_start(facts: Facts<'_>, guest: &GuestStatus) -> Text {
    let (node, domain, word) = (facts.node, &guest.domain, quoted(&guest.domain));
    if guest.obstacle == Some(GuestObstacle::LibvirtSilent) {
        return Text::new(
            format!(
                "libvirt on {node} does not answer, so a failover might not start the guest {domain} there"
            ),
            advice!("on {node}, check the load and libvirt's daemon; this ends when `"
                [node => "virsh domstate {word}"] "` answers promptly"),
        );
    }
    let why = guest.why.as_deref().unwrap_or(match guest.program {
        None => "libvirt here does not know it, or does not answer",
        Some(_) => "its program is not there, or its QEMU does not answer",
    });
    let usual = match (&guest.program, &guest.why) {
        (Some(program), _) => advice!("on {node}, provide {program} as on the other node"),
        (None, Some(_)) => {
            advice!("fix that on {node}, or in the definition there: " [node => "virsh edit {word}"])
        }
        (None, None) => advice!("on {node}: " [node => "virsh domstate {word}"]
            "; to define it there, run on its Primary: " [Place::Chosen => "twinadm guest protect {word}"]),
    };
    let special = advice_for_obstacle(facts, guest).or_else(|| advice_to_free_memory(guest, node));
    let what = format!("a failover could not start the guest {domain} on {node}: {why}");
    Text::new(what, special.unwrap_or(usual))
}

/// Like [`would_not_start`], for a service.
pub(crate) fn service_would_not_start(facts: Facts<'_>) -> Option<Text> {
    let (name, node, _) = facts.names();
    let service = service(facts).filter(|_| is_failover_target(facts))?;
    if service.can_start == Some(false) {
        let why = service.why.as_deref().unwrap_or("the log says why");
        let what = format!("a failover could not start the service {name} on {node}: {why}");
        return Some(Text::new(what, advice!("fix that on {node}")));
    }
    let why = service.failed.as_ref()?;
    let what = format!("the service {name} failed on {node} at the last attempt: {why}");
    Some(Text::new(what, advice_to_clear_failure(facts)))
}

fn advice_to_start(facts: Facts<'_>) -> Advice {
    let (name, node, _) = facts.names();
    advice!("fix that on {node}, then: " [node => "twinadm start {name}"])
}

/// Advice for a guest or service whose last start on this node has failed. The failure stays on record until `up`
/// clears it, or a later start here succeeds.
fn advice_to_clear_failure(facts: Facts<'_>) -> Advice {
    let (name, node, _) = facts.names();
    advice!("fix that on {node}, then run there: " [node => "twinadm up {name}"] "; or try again now: "
        [node => "twinadm move {name} {node}"])
}

/// Advice for a guest whose start is withheld to protect its data: its newest data may be outside the volume on the
/// other host, or that host is not fenced yet.
fn advice_for_obstacle(facts: Facts<'_>, guest: &GuestStatus) -> Option<Advice> {
    let ((_, node, peer), word) = (facts.names(), quoted(&guest.domain));
    Some(match guest.obstacle? {
        // The record of whether the guest wrote to a local file on the peer, bypassing replication, is lost.
        GuestObstacle::NewerDataPlaceLost if facts.is_primary() => {
            advice!("check that its disks on {peer} are no local files, with this command there: "
                [peer => "virsh domblklist {word}"] "; then, on {node}: "
                [node => "virsh start {word}"])
        }
        GuestObstacle::NewerDataPlaceLost => {
            advice!("none; {peer} restores the record once it runs the guest")
        }
        GuestObstacle::NewerDataElsewhere if guest.phase() == GuestPhase::Blocked => {
            advice!("when that node is back, bring this data into the volume, as \
                     /usr/share/doc/twinblk/troubleshooting.md says; or give it up: "
                [node => "virsh start {word}"] ", on {node}")
        }
        GuestObstacle::NewerDataElsewhere => {
            advice!("to bring it back into the volume, on that node: "
            [peer => "virsh blockcommit {word} DISK --active --pivot"])
        }
        GuestObstacle::NotFenced => {
            advice!("fix that; twinblk tries again automatically. Or make sure that {peer} is off, then on {node}: "
                [node => "twinadm confirm-fenced {peer}"])
        }
        _ => return None,
    })
}

/// `None` unless the guest needs more memory than `node` has left for guests.
fn advice_to_free_memory(guest: &GuestStatus, node: &str) -> Option<Advice> {
    let (lacks, domain) = (size(guest.lacks_memory_bytes?), &guest.domain);
    let raise = Advice::raising_memory_limit(node, guest.needed_limit_bytes);
    Some(
        advice!("free {lacks} on {node}: shut another guest down or move it, or give {domain} less memory; " raise),
    )
}

impl Advice {
    /// Advice to raise the `guest-memory` limit of `node` instead of freeing memory there. `limit_bytes` is the limit
    /// under which all guests fit. A daemon of version 0.5.0 does not report it, so the command then has a placeholder.
    pub fn raising_memory_limit(node: &str, limit_bytes: Option<u64>) -> Self {
        let limit = limit_bytes.map_or("SIZE".to_owned(), |bytes| {
            format!("{}MiB", bytes.div_ceil(1 << 20))
        });
        advice!("or, if {node} has that much, raise the limit: " [node => "twinadm set node.{node}.guest-memory {limit}"])
    }
}

impl GuestStatus {
    /// How to make room for the guest on `node`, whose status this is. `None` if it fits there.
    pub fn step_to_free_memory(&self, node: &str) -> Option<String> {
        Some(advice_to_free_memory(self, node)?.to_string())
    }
}
