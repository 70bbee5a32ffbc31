//! Finds out what is wrong, in one plain sentence, and what to do about it: the last lines of `status`.

mod bad_place;
mod cluster;
mod held;
mod hidden;
mod hooks;
mod lasting;
mod link;
mod newer;
mod no_room;
mod own_copy;
mod service;
mod unserved;
mod without_libvirt;

use self::bad_place::{for_paused_guest, give_way};
pub use self::cluster::Trouble;
use self::held::guests_wait;
pub(super) use self::hidden::hidden_problems;
use self::link::{link_stalled, path_away};
use self::own_copy::{copied_from_here, copies_from_here, until_it_ends};
use self::unserved::{
    awaits_disk, awaits_order, both_wait, cannot_serve_again, keeper_has_no_vote, nobody_serves,
    only_copy_fails,
};
use super::catalogue::ErrorId;
use super::status::{
    ClusterStatus, GuestObstacle, NO_SPACE, OUTSIDE_WRITES, PeerStatus, PeerVolumeStatus,
    ResourceStatus, STILL_LEAVING, Status, VolumeStatus,
};
use super::text::quoted;
use crate::types::{
    Ailment, ConnectionState, DiskState, GuestPhase, ReplicationProtocol, ReplicationState, Role,
};

/// How long a session may be interrupted before that is a problem. Each change of roles makes a new one, within a
/// few round trips, or after one refused connection at worst.
const RECONNECT_SECONDS: f64 = 1.0;

/// The same for a peer whose heartbeats say that the resource is up there. After a start or a change of roles, slow
/// hosts need seconds to connect.
const RECONNECT_ALIVE_SECONDS: f64 = 5.0;

/// Longest time from the loss of the connection to the end of a takeover, with the slowest profile.
const TAKEOVER_SECONDS: f64 = 15.0;

/// How old the last beacon of a node may be for the node to count as running: more than two beacon intervals of the
/// slowest profile.
const HEARD_SECONDS: f64 = 2.0;

/// What to say about a resource that is not as it should be.
#[derive(Debug, PartialEq, Eq)]
struct Advice {
    /// `None`: worth mentioning, but not a problem.
    problem: Option<ErrorId>,
    status: String,
    action: Option<String>,
}

impl Status {
    /// Fills `status`, `action` and `problem` of each resource and the count of problems from the
    /// rest of the document. The daemon calls it last.
    #[must_use]
    pub fn concluded(mut self) -> Self {
        let is_stopped = self.is_cluster_stopped();
        for resource in &mut self.resources {
            let advice = advise(&self.node, &self.cluster, resource).filter(|_| !is_stopped);
            let problem = advice.as_ref().and_then(|advice| advice.problem);
            resource.problem = problem.map(|id| id.code().to_owned());
            (resource.status, resource.action) =
                advice.map_or((None, None), |advice| (Some(advice.status), advice.action));
        }
        self.cluster.node_problems = self.node_problems();
        let alarms = self.problems().iter().filter(|it| it.is_alarm()).count();
        self.cluster.problems = u32::try_from(alarms).unwrap_or(u32::MAX);
        self
    }
}

impl ClusterStatus {
    /// The ids of the problems of this node or of the cluster. [`Status::problems`] describes them.
    #[must_use]
    pub fn troubles(&self) -> Vec<ErrorId> {
        // The name only matters in the sentences, which are not used here.
        let all = self.problems_of("").into_iter();
        all.filter_map(|it| ErrorId::from_code(&it.id)).collect()
    }

    /// The addresses of `ping` that do not answer this node.
    #[must_use]
    pub fn not_reached(&self) -> Vec<&str> {
        let lost = self.ping.iter().filter(|it| !it.reached);
        lost.map(|it| it.address.as_str()).collect()
    }

    /// Whether the arbitrator hears the other data node; `None` if that is not known.
    fn witnesses_peer(&self) -> Option<bool> {
        self.arbitrator.as_ref().filter(|it| it.seen)?.hears_peer
    }

    /// Whether an arbitrator is configured but not heard. If it is heard and ignored, that is another problem.
    #[must_use]
    pub fn arbitrator_lost(&self) -> bool {
        self.arbitrator
            .as_ref()
            .is_some_and(|arbitrator| !arbitrator.seen && !arbitrator.from_copy)
    }
}

fn advise(node: &str, cluster: &ClusterStatus, resource: &ResourceStatus) -> Option<Advice> {
    if !resource.up {
        return down_here(node, resource).or_else(|| down_without_primary(node, cluster, resource));
    }
    let advice = first_advice(node, cluster, resource)
        .map(|advice| lasting::with_link(node, cluster, resource, advice))
        .map(|advice| lasting::with_stall(resource, advice));
    lasting::with_outage(node, cluster, resource, advice)
}

/// The first advice that applies: guests wait, no data here, nobody serves, one copy, no peer, demoted by hand,
/// new, two copies that differ.
fn first_advice(node: &str, cluster: &ClusterStatus, resource: &ResourceStatus) -> Option<Advice> {
    removed(node, resource)
        .or_else(|| guests_wait(node, cluster, resource))
        .or_else(|| not_running(node, resource))
        .or_else(|| awaits_disk(node, resource))
        .or_else(|| keeper_has_no_vote(resource))
        .or_else(|| local_disk_away(node, resource))
        .or_else(|| hooks::refuses(node, resource))
        .or_else(|| guest_trouble(node, resource))
        .or_else(|| of_replicas(node, cluster, resource))
        .or_else(|| guest_idles(node, resource))
        .or_else(|| guest_would_not_start(node, resource))
        .or_else(|| verify_found(node, resource))
        .or_else(|| only_said_equal(node, resource))
        .or_else(|| resource.peers.iter().find_map(path_away))
}

/// The first reason why the resource is not served from two equal replicas.
fn of_replicas(node: &str, cluster: &ClusterStatus, resource: &ResourceStatus) -> Option<Advice> {
    local_disk_silent(node, resource)
        .or_else(|| awaits_order(node, resource))
        .or_else(|| both_wait(cluster, resource))
        .or_else(|| nobody_serves(node, cluster, resource))
        .or_else(|| cannot_serve_again(node, cluster, resource))
        .or_else(|| only_copy_fails(node, resource))
        .or_else(|| voter_forgot(resource))
        .or_else(|| {
            resource
                .peers
                .iter()
                .find_map(|peer| link_stalled(resource, peer))
        })
        .or_else(|| sync_paused(node, resource))
        .or_else(|| left_behind(resource))
        .or_else(|| resource.peers.iter().find_map(held_off))
        .or_else(|| resyncing(node, resource))
        .or_else(|| copied_from_here(node, resource))
        .or_else(|| forced(resource))
        .or_else(|| {
            resource
                .peers
                .iter()
                .find_map(|peer| peer_away(node, cluster, resource, peer))
                .map(|advice| held_besides(resource, advice))
        })
        .or_else(|| never_founded(resource))
        .or_else(|| {
            resource
                .peers
                .iter()
                .find_map(|peer| peer_disk_away(resource, peer))
        })
        .or_else(|| local_disk_behind(node, resource))
        .or_else(|| held_by_hand(resource))
}

/// An operator who takes a resource down on both nodes wants that. On one node alone it leaves a single copy in use.
fn down_here(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let peer = resource.peers.iter().find(|it| it.serves == Some(true))?;
    Some(Advice {
        problem: Some(ErrorId::LocalDiskAway),
        status: format!(
            "it is not up on {node}, so {} serves it from the only copy",
            peer.node
        ),
        action: Some(format!("twinadm up {}", resource.name)),
    })
}

/// It is down here, and the node that served it last has fallen silent.
fn down_without_primary(
    node: &str,
    cluster: &ClusterStatus,
    resource: &ResourceStatus,
) -> Option<Advice> {
    let primary = cluster.other_node(resource.view_primary.as_ref()?)?;
    let is_silent = !primary.heard && !primary.udp_blocked;
    (is_silent && !resource.held && !resource.removed).then(|| Advice {
        problem: Some(ErrorId::Unserved),
        status: format!(
            "it is not up on {node}, and {}, which served it last, does not answer",
            primary.node
        ),
        action: Some(format!(
            "bring back {}, or try to serve it here: twinadm up {}",
            primary.node, resource.name
        )),
    })
}

/// The resource counts as up, but does not run yet. It has no disk and no connection, although neither is broken.
fn not_running(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let is_alone = |peer: &PeerStatus| peer.connection != ConnectionState::Connected;
    let is_starting = resource.changing
        && resource.role != Some(Role::Primary)
        && resource.peers.iter().all(is_alone)
        && resource.volumes.iter().all(|it| it.disk_error.is_none());
    let (status, action) = if is_starting {
        (format!("{node} is attaching or detaching its disk"), None)
    } else if resource.not_started {
        (
            format!("it was not started on {node}, because its file was missing or had an error"),
            Some(format!("twinadm up {}", resource.name)),
        )
    } else {
        return None;
    };
    Some(Advice {
        problem: Some(ErrorId::LocalDiskAway),
        status,
        action,
    })
}

/// The resource was removed while this node was away, and its name may belong to another one by now. The suggested
/// commands may only affect what is left here, whenever they are typed.
fn removed(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let name = &resource.name;
    let action = match resource.view {
        None => format!("twinadm remove {name} --left-over"),
        // The other node has refused this replica, and does not connect again by itself.
        Some(_) => format!(
            "to have a copy of the present {name} on {node}, run there: twinadm down {name} && twinadm wipe-md \
             {name} --yes && twinadm create-md {name} && twinadm up {name}; then, on the other node: twinadm connect {name}"
        ),
    };
    resource.removed.then(|| Advice {
        problem: Some(ErrorId::LeftOver),
        status: format!("{node} still has data of a removed resource that was also called {name}; nothing uses it"),
        action: Some(action),
    })
}

/// The volume is served, but its guest does not run as it should.
fn guest_trouble(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let guest = resource.guest.as_ref()?;
    if guest.service {
        return service::trouble(node, resource);
    }
    let (domain, word) = (&guest.domain, quoted(&guest.domain));
    let action = match guest.phase() {
        GuestPhase::Blocked => format!("fix that on {node}, then: twinadm start {}", resource.name),
        GuestPhase::WaitingToRetry => "none; twinblk tries again automatically".to_owned(),
        GuestPhase::Unguarded => {
            format!(
                "see the log of {node}; until this is fixed, {domain} keeps running if the daemon hangs"
            )
        }
        GuestPhase::PausedIo if guest.obstacle() == Some(GuestObstacle::NoSpace) => {
            "free space for that disk; the guest then continues automatically".to_owned()
        }
        // Without a reason the pause is short: the guest waits for its disk.
        GuestPhase::PausedIo if guest.why.is_some() => {
            let others = for_paused_guest(node, resource);
            format!(
                "{others}; or, to pass the error on to {domain}: rerror_policy='report' in its definition, then: \
                 twinadm restart {} --force",
                resource.name
            )
        }
        GuestPhase::Unmirrored => format!(
            "find the DISK: virsh domblklist {word}; then bring its data back into the volume: virsh blockcommit {word} \
             DISK --active --pivot"
        ),
        GuestPhase::StopFailed => {
            format!("shut {domain} down from within the guest, or run the command with --force")
        }
        _ => return None,
    };
    let why = guest.why.as_deref().unwrap_or("the log says why");
    Some(Advice {
        problem: Some(ErrorId::GuestTrouble),
        status: format!("the guest {domain} on {node} is {}: {why}", guest.state),
        action: newer::step(node, guest)
            .or_else(|| hooks::step_to_fence(node, resource))
            .or_else(|| no_room::step(node, guest))
            .or_else(|| without_libvirt::step(node, resource))
            .or(Some(action)),
    })
}

/// The guest should run, and has not for minutes. That may be intended, so problems of the copies come first.
fn guest_idles(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let guest = resource.guest.as_ref()?;
    let (domain, state) = (&guest.domain, guest.state.as_str());
    let word = quoted(domain);
    let is_idle = matches!(
        guest.phase(),
        GuestPhase::Paused | GuestPhase::Starting | GuestPhase::WaitingForDisk
    );
    // Each guest is in these states for a moment; there is a reason only if it lasts.
    let why = guest.why.as_ref().filter(|_| is_idle)?;
    Some(Advice {
        problem: Some(ErrorId::GuestTrouble),
        status: format!("the guest {domain} on {node} is {state}: {why}"),
        action: match guest.phase() {
            // `virsh resume` does not wake a guest that is asleep.
            GuestPhase::Paused => Some(format!(
                "to resume or wake it: twinadm start {}",
                resource.name
            )),
            _ => without_libvirt::step(node, resource)
                .or_else(|| Some(format!("on {node}: virsh domstate --reason {word}"))),
        },
    })
}

/// All is well now, but after a failover the guest could not be started here, or could not be when that was last
/// tried.
fn guest_would_not_start(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let guest = resource.guest.as_ref()?;
    if guest.service {
        return service::would_not_start(node, resource);
    }
    let (domain, word) = (&guest.domain, quoted(&guest.domain));
    let is_secondary = resource.role == Some(Role::Secondary);
    let would_not = is_secondary && guest.can_start == Some(false);
    if let Some(why) = guest.failed.as_ref().filter(|_| is_secondary && !would_not) {
        let name = &resource.name;
        return Some(Advice {
            problem: Some(ErrorId::GuestTrouble),
            status: format!(
                "the guest {domain} did not start on {node} at the last attempt: {why}"
            ),
            action: Some(format!(
                "fix that on {node}, then run there: twinadm up {name}; or try again now: twinadm move {name} {node}"
            )),
        });
    }
    let lacks =
        is_secondary && guest.can_start == Some(true) && guest.phase() == GuestPhase::Unknown;
    if let Some(why) = guest.why.as_ref().filter(|_| lacks) {
        return Some(Advice {
            problem: Some(ErrorId::GuestTrouble),
            status: format!("the guest {domain} may not start on {node}: {why}"),
            action: Some(format!(
                "provide it on {node}, too, unless a hook of libvirt does that when {domain} starts"
            )),
        });
    }
    if would_not && guest.is_libvirt_silent() {
        return Some(Advice {
            problem: Some(ErrorId::GuestTrouble),
            status: format!(
                "libvirt on {node} does not answer, so a failover might not start the guest {domain} there"
            ),
            action: Some(format!(
                "on {node}, check the load and libvirt's daemon; this ends when `virsh domstate {word}` answers promptly"
            )),
        });
    }
    let step = newer::step(node, guest)
        .or_else(|| guest.step_to_room(node))
        .or_else(|| without_libvirt::step(node, resource));
    would_not.then(|| Advice {
        problem: Some(ErrorId::GuestTrouble),
        status: format!(
            "a failover could not start the guest {domain} on {node}: {}",
            guest
                .why
                .as_deref()
                .unwrap_or(match guest.program {
                    None => "libvirt here does not know it, or does not answer",
                    Some(_) => "its program is not there, or its QEMU does not answer",
                })
        ),
        action: Some(match (step, &guest.why) {
            (Some(step), _) => step,
            (None, Some(_)) => format!("fix that on {node}, or in the definition there: virsh edit {word}"),
            (None, None) => format!(
                "on {node}: virsh domstate {word}; to define it there, run on its Primary: twinadm guest protect {word}"
            ),
        }),
    })
}

fn local_disk_away(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let away = |volume: &&VolumeStatus| match volume.disk {
        None | Some(DiskState::Diskless | DiskState::Detaching | DiskState::Failed) => true,
        // Attaching is retried again and again.
        Some(DiskState::Attaching) => volume.disk_error.is_some(),
        Some(_) => false,
    };
    // A disk that failed takes the others of its replica with it.
    let failed = |volume: &&VolumeStatus| volume.disk == Some(DiskState::Failed);
    let volumes = || resource.volumes.iter();
    let volume = volumes().find(failed).or_else(|| volumes().find(away))?;
    let disk = volume.disk.unwrap_or(DiskState::Diskless);
    let several = resource.volumes.len() > 1 && disk == DiskState::Failed;
    let path = volume.disk_path.as_deref().filter(|_| several);
    let place = path.map_or_else(String::new, |path| {
        format!(" (volume {}, {path})", volume.volume)
    });
    let why = match &volume.disk_error {
        Some(why) => format!("{place}: {why}"),
        None if path.is_some() => place,
        None => ", so there is at most one copy".to_owned(),
    };
    let no_space = volume.disk_error.as_deref() == Some(NO_SPACE);
    let mend = if no_space {
        "free space"
    } else {
        "fix the disk"
    };
    let name = &resource.name;
    let action = match disk {
        DiskState::Attaching => format!(
            "fix that; it is then attached automatically. On a new disk: twinadm create-md {name}; to create one: \
             twinadm replace-disk {name} --pool PLACE"
        ),
        // `attach` is refused until it is up again.
        _ if volume.disk_error.as_deref() == Some(STILL_LEAVING) => {
            format!("{mend}; to use {name} again after that: twinadm up {name}")
        }
        DiskState::Failed if !no_space => format!(
            "{mend}, then: twinadm attach {name}; for a new disk instead: twinadm replace-disk {name} --pool PLACE"
        ),
        _ => format!("{mend}, then: twinadm attach {name}"),
    };
    Some(Advice {
        problem: Some(ErrorId::LocalDiskAway),
        status: format!(
            "the replica on {node} is {}{why}",
            volume.shown_disk().unwrap_or(disk)
        ),
        action: Some(action),
    })
}

/// The disk is attached, but something is wrong with it.
fn local_disk_silent(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let attached = |disk| {
        matches!(
            disk,
            DiskState::UpToDate
                | DiskState::Consistent
                | DiskState::Outdated
                | DiskState::Inconsistent
        )
    };
    let why = resource
        .volumes
        .iter()
        .filter(|volume| volume.disk.is_some_and(attached))
        .find_map(|volume| volume.disk_error.as_ref())?;
    if why == OUTSIDE_WRITES {
        return Some(Advice {
            problem: Some(ErrorId::Diverged),
            status: format!("the replica on {node} is not used: {why}"),
            action: Some(format!(
                "decide which copy to keep: twinadm split-brain show {}",
                resource.name
            )),
        });
    }
    Some(Advice {
        problem: Some(ErrorId::LocalDiskAway),
        status: format!("the replica on {node} cannot be used: {why}"),
        action: Some("fix the disk; the replica is then used again automatically".to_owned()),
    })
}

/// A voter has lost its store. If it is a data node, its replica does not count either until it has a vote again.
fn voter_forgot(resource: &ResourceStatus) -> Option<Advice> {
    let voter = resource.without_vote.first()?;
    let mut status = format!("the voter store of {voter} is new, so {voter} has no vote");
    let mut action = format!(
        "twinadm voter readmit {voter}; for a new machine instead: twinadm node replace {voter}"
    );
    if resource.too_few_votes {
        status += ", and too few other voters are left to readmit it";
        action = format!(
            "on the node with the newest data, see what force would lose: twinadm primary {} --force",
            resource.name
        );
    }
    Some(Advice {
        problem: Some(ErrorId::VoterForgot),
        status,
        action: Some(action),
    })
}

/// An operator holds the resync. It has to be resumed on each node that holds it.
fn sync_paused(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let paused =
        |volume: &PeerVolumeStatus| volume.resync.as_ref().is_some_and(|it| it.is_paused());
    let held = resource.sync_paused || resource.peers.iter().any(|peer| peer.sync_paused);
    // Only the other node shows that resync.
    let is_held_there = held && copies_from_here(node, resource).is_some();
    if !volumes(resource).any(paused) && !is_held_there {
        return None;
    }
    let name = &resource.name;
    let here = resource
        .sync_paused
        .then(|| format!("twinadm resume-sync {name}"));
    let there = resource.peers.iter().filter(|peer| peer.sync_paused);
    let there = there.map(|peer| format!("twinadm resume-sync {name} --node {}", peer.node));
    let orders: Vec<String> = here.into_iter().chain(there).collect();
    Some(Advice {
        problem: Some(ErrorId::SyncPaused),
        status: "one up-to-date copy, and an operator has paused the resync".to_owned(),
        action: Some(orders.join(" && ")),
    })
}

/// The copies differ, and nobody knows which one is good: the view counts on both.
fn verify_found(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let found = |volume: &PeerVolumeStatus| {
        let last = volume.last_verify.as_ref();
        last.is_some_and(|it| it.unrepaired_bytes() > 0)
    };
    let (name, peers) = (&resource.name, names(&resource.peers));
    // A repair keeps the Primary's copy.
    let (primary, other) = match resource.role {
        Some(Role::Primary) => (node, peers.as_str()),
        _ => (peers.as_str(), node),
    };
    volumes(resource).any(found).then(|| Advice {
        problem: Some(ErrorId::VerifyFound),
        status: "the last verify found blocks that differ between the two replicas".to_owned(),
        action: Some(format!(
            "find out which copy is good. If it is that of {primary}: twinadm verify {name} --repair --keep \
             {primary}. If it is that of {other}: first twinadm move {name} {other}, then the same command with \
             --keep {other}"
        )),
    })
}

/// Both replicas count as equal because an operator said so, and nobody has compared them yet.
fn only_said_equal(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    if !volumes(resource).any(|it| it.assumed_equal) {
        return None;
    }
    let (name, peers) = (&resource.name, names(&resource.peers));
    let compares =
        |it: &PeerVolumeStatus| it.verify.is_some() || it.replication == ReplicationState::VerifyT;
    let stopped = volumes(resource).any(|it| it.last_verify.is_some());
    let action = match volumes(resource).any(compares) {
        true => "none; they are being compared".to_owned(),
        false if stopped => format!("compare them: twinadm verify {name}"),
        false => "none; they are compared automatically".to_owned(),
    };
    Some(Advice {
        problem: Some(ErrorId::EqualityAssumed),
        status: format!(
            "both copies count as equal only because `create-md --assume-clean` was used on {node} and {peers}"
        ),
        action: Some(action),
    })
}

fn left_behind(resource: &ResourceStatus) -> Option<Advice> {
    let ahead = |peer: &&PeerStatus| {
        let left = |it: &PeerVolumeStatus| {
            matches!(
                it.replication,
                ReplicationState::Ahead | ReplicationState::Behind
            )
        };
        peer.volumes.iter().any(left)
    };
    let peer = resource.peers.iter().find(ahead)?;
    let (name, primary) = (&peer.node, resource.role == Some(Role::Primary));
    Some(Advice {
        problem: Some(ErrorId::LeftBehind),
        status: match primary {
            true => format!(
                "{name} could not keep up with the guests' writes, which continue without it: one copy"
            ),
            false => {
                format!(
                    "this copy could not keep up with the writes of guests on {name}, which continue without it"
                )
            }
        },
        action: None,
    })
}

/// The peer lacks nothing, but its connection has to prove itself first.
fn held_off(peer: &PeerStatus) -> Option<Advice> {
    let (name, seconds) = (&peer.node, peer.hold_off_seconds?.ceil());
    Some(Advice {
        problem: Some(ErrorId::Flapping),
        status: format!(
            "{name} was lost several times within minutes: it cannot take over until the connection has lasted another \
             {seconds} s"
        ),
        action: Some(format!("check the link to {name}")),
    })
}

fn resyncing(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let mut running = volumes(resource).filter_map(|it| Some((it.volume, it.resync.as_ref()?)));
    let (volume, resync) = running.next()?;
    let place = resync.unreadable_byte().map(|byte| match volume {
        0 => format!("byte {byte} of {}", resource.name),
        nr => format!("byte {byte} of volume {nr} of {}", resource.name),
    });
    Some(Advice {
        problem: Some(ErrorId::Resyncing),
        status: match &place {
            None => until_it_ends(node, resource),
            Some(place) => {
                format!("one up-to-date copy, and its disk cannot read {place}: the resync cannot end")
            }
        },
        action: place.map(|_| {
            format!(
                "overwrite that block in the guest (restore the file that is stored there, or trim free space); the \
                 resync then finishes automatically. If that fails, too: {}",
                give_way(node, resource, "")
            )
        }),
    })
}

/// Whether the peer's daemon runs although the connection is lost. If it died, its last beacon may be recent, too,
/// but came before the loss of the connection.
fn is_heard(peer: &PeerStatus) -> bool {
    let since = peer.disconnected_seconds.unwrap_or(f64::INFINITY);
    let lately = |seconds| seconds < HEARD_SECONDS && seconds < since;
    peer.last_seen_seconds.is_some_and(lately)
}

/// Whether the peer was connected a moment ago and is expected back, which is not worth mentioning yet.
fn reconnects(peer: &PeerStatus) -> bool {
    let for_a_moment = |seconds| seconds < RECONNECT_SECONDS;
    let is_alive = peer.up == Some(true) && is_heard(peer);
    let is_expected = |seconds| is_alive && seconds < RECONNECT_ALIVE_SECONDS;
    peer.connection == ConnectionState::Connecting
        && peer.refused.is_none()
        && (peer.disconnected_seconds.is_some_and(for_a_moment)
            || peer.degraded_seconds.is_some_and(is_expected))
}

/// The resource is served by force, and it is not known yet what the other node holds.
fn forced(resource: &ResourceStatus) -> Option<Advice> {
    let serves = resource.role == Some(Role::Primary);
    let unseen =
        |peer: &&PeerStatus| !peer.diverged && peer.connection != ConnectionState::Connected;
    let peer = resource.peers.iter().find(unseen)?;
    (serves && resource.forced).then(|| Advice {
        problem: Some(ErrorId::Forced),
        status: format!(
            "made Primary by force: {} may have writes that this copy lacks, and is not overwritten",
            peer.node
        ),
        action: Some(format!(
            "bring {} back, then: twinadm split-brain show {}",
            peer.node, resource.name
        )),
    })
}

fn diverged(resource: &ResourceStatus, peer: &PeerStatus) -> Option<Advice> {
    let is_refused = peer.refused.is_some() && peer.connection != ConnectionState::Connected;
    (is_refused && peer.diverged).then(|| Advice {
        problem: Some(ErrorId::Diverged),
        status: format!(
            "{} has a different history: each node served without the other, and neither copy is overwritten",
            peer.node
        ),
        action: Some(format!("twinadm split-brain show {}", resource.name)),
    })
}

fn peer_away(
    node: &str,
    cluster: &ClusterStatus,
    resource: &ResourceStatus,
    peer: &PeerStatus,
) -> Option<Advice> {
    if reconnects(peer) {
        return None;
    }
    let name = &peer.node;
    let (status, action) = match (&peer.refused, peer.connection) {
        (_, ConnectionState::Connected) => return None,
        (Some(_), _) if peer.diverged => return diverged(resource, peer),
        (Some(why), _) => (
            format!("{name} is refused: {why}"),
            match &peer.refused_until {
                Some(step) => step.clone(),
                None => format!("twinadm status {} on both nodes", resource.name),
            },
        ),
        (None, ConnectionState::StandAlone) => (
            format!(
                "disconnected from {name} {}, so there is at most one up-to-date copy",
                match resource.protocol {
                    ReplicationProtocol::A => "by hand, or because it could not keep up",
                    _ => "by hand",
                }
            ),
            format!("twinadm connect {}", resource.name),
        ),
        (None, ConnectionState::Connecting) if peer.up == Some(false) && is_heard(peer) => (
            format!(
                "{name} runs but does not connect: the resource is not up there, so there is at most one up-to-date copy"
            ),
            format!("on {name}: twinadm up {}", resource.name),
        ),
        (None, ConnectionState::Connecting) if is_heard(peer) => (
            format!("{name} runs but does not connect, so there is at most one up-to-date copy"),
            format!(
                "on {name}: twinadm up {0}; if it is up already: twinadm connect {0}, or see the log there",
                resource.name
            ),
        ),
        (None, ConnectionState::Connecting) if cluster.witnesses_peer() == Some(true) => (
            format!(
                "{name} runs, but {node} cannot reach it, so there is at most one up-to-date copy"
            ),
            format!(
                "repair the link between {node} and {name}; it then rejoins and resyncs automatically"
            ),
        ),
        (None, ConnectionState::Connecting) => (
            format!("{name} does not answer, so there is at most one up-to-date copy"),
            format!(
                "bring back {name} or the link to it; it then rejoins and resyncs automatically. If it is lost for good: \
                 twinadm node replace {name}"
            ),
        ),
    };
    Some(Advice {
        problem: Some(ErrorId::PeerAway),
        status,
        action: Some(action),
    })
}

fn never_founded(resource: &ResourceStatus) -> Option<Advice> {
    // A node that hears no voter knows no view, but its peer may serve all the same.
    let is_served = resource.peers.iter().any(|it| it.role == Role::Primary);
    (resource.view.is_none() && !is_served).then(|| Advice {
        problem: None,
        status: "new: no node has been Primary yet".to_owned(),
        action: Some(format!(
            "twinadm primary {} on the node that has the data",
            resource.name
        )),
    })
}

fn peer_disk_away(resource: &ResourceStatus, peer: &PeerStatus) -> Option<Advice> {
    // What is unknown for a moment is not a problem.
    if reconnects(peer) {
        return None;
    }
    let volume = peer
        .volumes
        .iter()
        .find(|volume| volume.disk != DiskState::UpToDate)?;
    let disk = volume.disk;
    let name = &resource.name;
    if disk == DiskState::Attaching && resource.waiting_volume() == Some(volume.volume) {
        let label = format!("{name}/{}", volume.volume);
        return Some(Advice {
            problem: Some(ErrorId::PeerDiskAway),
            status: format!("{label} is configured, but not served until it has been added"),
            action: Some(format!(
                "twinadm volume add {label}; or, if it was removed, delete it from the file and run twinadm apply"
            )),
        });
    }
    let mend = matches!(disk, DiskState::Diskless | DiskState::Failed).then(|| {
        let mend = match peer.disk_ailment {
            Some(Ailment::Full) => "free space",
            _ => "fix the disk",
        };
        format!("{mend} on {}, then there: twinadm attach {name}", peer.node)
    });
    let why = peer.disk_ailment.map(|it| format!(": its disk {it}"));
    let nobody = resource.role != Some(Role::Primary) && peer.role != Role::Primary;
    let promote = || nobody.then(|| format!("twinadm primary {}", resource.name));
    let could_serve = mend.is_some() && resource.may_promote;
    let advice = Advice {
        problem: Some(ErrorId::PeerDiskAway),
        status: format!(
            "the replica on {} is {disk}{}",
            peer.node,
            why.unwrap_or_default()
        ),
        action: mend.or_else(promote),
    };
    Some(match could_serve {
        // A new disk may take days, and guests need not wait for it.
        true => held_besides(resource, advice),
        false => advice,
    })
}

/// The replica is attached and connected, but not up to date. That lasts only a moment, or needs a resync, which
/// only a Primary starts.
fn local_disk_behind(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    if resource.peers.iter().any(reconnects) {
        return None;
    }
    let volumes = resource.volumes.iter();
    let disk = volumes
        .filter_map(|volume| volume.disk)
        .find(|disk| *disk != DiskState::UpToDate)?;
    // The peer's own report may still be on its way, but the view names it Primary.
    let of_record = resource.view_primary.as_ref().filter(|_| !resource.held);
    let serves = |peer: &PeerStatus| peer.role == Role::Primary || Some(&peer.node) == of_record;
    let peer_serves = resource.peers.iter().any(serves);
    Some(Advice {
        problem: Some(ErrorId::LocalDiskAway),
        status: format!("the replica on {node} is {disk}"),
        action: (!peer_serves).then(|| {
            format!(
                "twinadm primary {} on the node that is up to date",
                resource.name
            )
        }),
    })
}

/// Adds that this node does not take over. An operator who reads that the other node is away has to know.
fn held_besides(resource: &ResourceStatus, advice: Advice) -> Advice {
    if !resource.held || resource.role == Some(Role::Primary) {
        return advice;
    }
    let name = &resource.name;
    let order = format!("to serve it here: twinadm primary {name}");
    let has_only_copy = |peer: &PeerStatus| resource.in_sync == [peer.node.as_str()];
    let is_behind = resource.peers.iter().any(has_only_copy);
    Advice {
        status: format!("demoted by hand, so no node serves it; {}", advice.status),
        action: match advice.action {
            action if is_behind => action,
            Some(action) => Some(format!("{order}; otherwise: {action}")),
            None => Some(order),
        },
        ..advice
    }
}

fn held_by_hand(resource: &ResourceStatus) -> Option<Advice> {
    resource.held.then(|| Advice {
        problem: None,
        status: "demoted by hand: no node promotes itself".to_owned(),
        action: Some(format!(
            "twinadm primary {} on the node that should serve it",
            resource.name
        )),
    })
}

fn volumes(resource: &ResourceStatus) -> impl Iterator<Item = &PeerVolumeStatus> {
    resource.peers.iter().flat_map(|peer| &peer.volumes)
}

fn names(peers: &[PeerStatus]) -> String {
    peers
        .iter()
        .map(|peer| peer.node.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests;
