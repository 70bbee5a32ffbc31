//! Predicts from a resource's status whether the daemon would refuse a command (a [`Verb`]), so that `--dry-run` prints
//! that error instead of a list of steps. Does no I/O.
//!
//! Preconditions on names, roles and replicas are checked with the same functions that the daemon uses. Refusals that
//! the daemon decides later, in its failover controller, its block device mapping or its disk code, are only estimated,
//! and only in clear cases.

use replicator::types::{ConnectionState, DiskState, Role};
use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport, PairWork, PeerStatus, ResourceStatus, Unmet, Verb};
use twinblk_policy::preconditions;

/// The error with which `node` would refuse `verb` for this resource, if it can be predicted.
pub(crate) fn refusal(verb: &Verb, node: &str, resource: &ResourceStatus) -> Option<ErrorReport> {
    let checks = [unknown_name, not_up, unmet, estimate];
    checks.iter().find_map(|it| it(verb, node, resource))
}

/// The refusal for a precondition about roles and replicas, from the node that would carry out the command.
fn unmet(verb: &Verb, node: &str, resource: &ResourceStatus) -> Option<ErrorReport> {
    let (name, role, peer) = (&resource.name, resource.role?, resource.peers.first()?);
    let refused_here = |it: Unmet<'_>| it.report(name, node, &peer.node);
    let refused_by_peer = |it: Unmet<'_>| it.report(name, &peer.node, node);
    let is_peer_primary = role != Role::Primary && peer.role == Role::Primary;
    // Verify and resize need a connected peer and two up-to-date replicas.
    let mirrored = |work| {
        let (own, theirs) = (resource.volumes.first()?.disk?, peer.volumes.first()?);
        preconditions::mirrored(
            work,
            role,
            peer.connection,
            theirs.replication,
            [own, theirs.disk],
        )
    };
    match verb {
        Verb::Verify {
            stop: false, keep, ..
        } => match is_peer_primary {
            true => preconditions::repair(keep.as_deref(), &peer.node).map(refused_by_peer),
            false => mirrored(PairWork::Verify)
                .or(preconditions::repair(keep.as_deref(), node))
                .map(refused_here),
        },
        Verb::Resize { .. } if !is_peer_primary => mirrored(PairWork::Resize).map(refused_here),
        Verb::Invalidate { .. } => preconditions::invalidate(role).map(refused_here),
        Verb::InvalidateRemote { .. } => preconditions::invalidate(peer.role).map(refused_by_peer),
        Verb::SuspendIo { .. } if role != Role::Primary => Some(refused_here(
            preconditions::suspend_on_secondary(is_peer_primary),
        )),
        _ => None,
    }
}

/// The refusals that the daemon decides only while it runs the command, as far as the status makes them evident.
fn estimate(verb: &Verb, node: &str, resource: &ResourceStatus) -> Option<ErrorReport> {
    let name = &resource.name;
    let serves = resource.role == Some(Role::Primary);
    // If its own disk has failed, or was detached since, guests use the peer's data.
    let is_diskless = || {
        let mut disks = resource.volumes.iter().filter_map(|volume| volume.disk);
        disks.any(|disk| matches!(disk, DiskState::Failed | DiskState::Diskless))
    };
    match verb {
        Verb::Primary { force: false, .. } if !serves => {
            let peer = peer_primary_name(resource)?;
            let what = format!("{node} may not become Primary for {name}");
            let report = Code::PeerIsPrimary.error(what, format!("{peer} is Primary"));
            Some(report.next(format!("twinadm move {name} {node}")))
        }
        Verb::Detach { .. } if serves && !is_diskless() && !is_mirrored(resource) => {
            let what = format!("{name} stays attached on {node}");
            let why = "it is Primary here, and no other disk can serve its guests";
            let report = Code::LastGoodCopy.error(what, why);
            Some(report.next(format!("twinadm wait-sync {name}")))
        }
        Verb::Move { to, .. } if serves && to != node && is_unconnected(resource) => {
            let (what, why) = (
                format!("{name} stays on {node}"),
                format!("{to} is not connected"),
            );
            Some(Code::NotUpToDate.error(what, why).next(format!(
                "for the cause and its remedy: twinadm status {name}"
            )))
        }
        Verb::Map { .. } if !serves => {
            let (what, why) = (
                format!("{name} is not mapped on {node}"),
                "this node is not its Primary",
            );
            Some(Code::NotServedHere.error(what, why))
        }
        Verb::Resize {
            size: Some(wanted),
            volume,
            ..
        } => {
            let own = resource
                .volumes
                .iter()
                .rfind(|it| volume.is_none_or(|nr| nr == it.volume));
            let now = own?.size_bytes?;
            if *wanted >= now {
                return None;
            }
            let what = format!("{name} stays {}", size(now));
            let why = format!(
                "{} is smaller: guests may have data beyond that",
                size(*wanted)
            );
            Some(Code::WouldShrink.error(what, why))
        }
        _ => None,
    }
}

/// The peer that serves the resource.
fn peer_primary_name(resource: &ResourceStatus) -> Option<&str> {
    let mut peers = resource.peers.iter();
    let peer = peers.find(|peer| peer.role == Role::Primary)?;
    Some(&peer.node)
}

pub(crate) fn is_unconnected(resource: &ResourceStatus) -> bool {
    let mut peers = resource.peers.iter();
    peers.all(|peer| peer.connection != ConnectionState::Connected)
}

/// Whether guests of this Primary could go on with a peer's disks.
fn is_mirrored(resource: &ResourceStatus) -> bool {
    let is_up_to_date = |peer: &PeerStatus| {
        let mut disks = peer.volumes.iter().map(|volume| volume.disk);
        peer.connection == ConnectionState::Connected && disks.all(|it| it == DiskState::UpToDate)
    };
    resource.peers.iter().any(is_up_to_date)
}

/// The refusal of a command that names a node, a peer or a volume which does not exist.
fn unknown_name(verb: &Verb, node: &str, resource: &ResourceStatus) -> Option<ErrorReport> {
    let peer_name = resource.peers.first().map_or("", |it| &it.node);
    let volumes = resource.volumes.iter().map(|it| it.volume);
    let unmet = match verb {
        Verb::Connect { peer, .. } | Verb::Disconnect { peer, .. } => {
            preconditions::known_peer(peer.as_deref(), peer_name)
        }
        Verb::Invalidate { from: peer, .. } | Verb::InvalidateRemote { peer, .. } => {
            preconditions::known_peer(Some(peer), peer_name)
        }
        Verb::Attach { volume, .. } | Verb::Detach { volume, .. } | Verb::Resize { volume, .. } => {
            preconditions::known_volume(*volume, volumes)
        }
        Verb::VolumeDel { volume, .. } => preconditions::known_volume(Some(*volume), volumes),
        Verb::Move { to, .. }
        | Verb::Verify {
            keep: Some(to),
            stop: false,
            ..
        } if to != node && to != peer_name => {
            let what = format!("there is no data node {to}");
            return Some(Code::NoSuchNode.error(what, "it is not configured"));
        }
        _ => None,
    };
    Some(unmet?.report(&resource.name, node, peer_name))
}

/// The refusal of a command that requires the resource to be up on `node`.
fn not_up(verb: &Verb, node: &str, resource: &ResourceStatus) -> Option<ErrorReport> {
    let needs_up = match verb {
        Verb::Attach { .. }
        | Verb::Detach { .. }
        | Verb::Connect { .. }
        | Verb::Disconnect { .. }
        | Verb::Primary { .. }
        | Verb::Secondary { .. }
        | Verb::Verify { .. }
        | Verb::Resize { .. }
        | Verb::Invalidate { .. }
        | Verb::PauseSync { .. }
        | Verb::ResumeSync { .. }
        | Verb::Resync { .. }
        | Verb::ResyncFirst { .. }
        | Verb::SuspendIo { .. }
        | Verb::ResumeIo { .. } => true,
        Verb::Move { to, .. } => to == node,
        _ => false,
    };
    (needs_up && !resource.up).then(|| Unmet::NotUp.report(&resource.name, node, ""))
}

#[cfg(test)]
mod tests {
    use twinblk_api::exit;

    use super::*;
    use crate::render::samples::{down, healthy};

    fn id(verb: &Verb, resource: &ResourceStatus) -> Option<String> {
        refusal(verb, "kvm-a", resource).map(|report| report.id.into())
    }

    #[test]
    fn an_order_for_a_name_that_does_not_exist_is_no_plan() {
        let status = healthy();
        let here = &status.resources[1];
        let orders = |node: &str, volume: u16| {
            let (resource, node) = (|| "vm-web".to_owned(), || node.to_owned());
            [
                Verb::Connect {
                    resource: resource(),
                    peer: Some(node()),
                },
                Verb::Disconnect {
                    resource: resource(),
                    peer: Some(node()),
                },
                Verb::InvalidateRemote {
                    resource: resource(),
                    peer: node(),
                    yes_discard: None,
                },
                Verb::Move {
                    resource: resource(),
                    to: node(),
                    passed_on: false,
                    restart: false,
                },
                Verb::Resize {
                    resource: resource(),
                    volume: Some(volume),
                    size: None,
                },
                Verb::Attach {
                    resource: resource(),
                    volume: Some(volume),
                },
            ]
        };
        for order in orders("nosuch", 9) {
            let report = refusal(&order, "kvm-a", here).unwrap();
            assert_eq!(report.exit, exit::NOT_FOUND, "{order:?}");
        }
        for order in orders("kvm-b", 0) {
            assert_eq!(id(&order, here), None, "{order:?}");
        }
    }

    #[test]
    fn a_resource_that_is_down_takes_no_order_but_up_and_down() {
        let resource = || "vm-web".to_owned();
        let refused = [
            Verb::Secondary {
                resource: resource(),
                force: false,
            },
            Verb::Disconnect {
                resource: resource(),
                peer: None,
            },
            Verb::Move {
                resource: resource(),
                to: "kvm-a".to_owned(),
                passed_on: false,
                restart: false,
            },
        ];
        for order in refused {
            assert_eq!(id(&order, &down()).as_deref(), Some("E0405"), "{order:?}");
        }
        let up = Verb::Up {
            resource: resource(),
        };
        assert_eq!(id(&up, &down()), None);
    }

    #[test]
    fn only_a_primary_with_its_peer_compares_and_grows_and_never_the_wrong_way() {
        let verify = |keep: Option<&str>| Verb::Verify {
            resource: "vm-web".to_owned(),
            repair: keep.is_some(),
            stop: false,
            keep: keep.map(str::to_owned),
        };
        let resize = |size| Verb::Resize {
            resource: "vm-web".to_owned(),
            volume: None,
            size: Some(size),
        };
        // vm-db is served by the peer, vm-web here.
        let status = healthy();
        let [there, here] = &status.resources[..] else {
            panic!("two resources");
        };
        let refused = |id: &str| Some(id.to_owned());
        let now = here.volumes[0].size_bytes.unwrap();
        assert_eq!(id(&resize(now + 4096), here), None);
        assert_eq!(id(&resize(now - 4096), here), refused("E0451"));
        for (resource, primary, other) in [(here, "kvm-a", "kvm-b"), (there, "kvm-b", "kvm-a")] {
            assert_eq!(id(&verify(None), resource), None);
            assert_eq!(id(&verify(Some(primary)), resource), None);
            assert_eq!(id(&verify(Some(other)), resource), refused("E0203"));
            assert_eq!(id(&verify(Some("nosuch")), resource), refused("E0702"));
        }
        let mut alone = here.clone();
        alone.peers[0].connection = ConnectionState::StandAlone;
        let mut unserved = here.clone();
        unserved.role = Some(Role::Secondary);
        for order in [verify(None), resize(now + 4096)] {
            assert_eq!(id(&order, &alone), refused("E0602"), "{order:?}");
            assert_eq!(id(&order, &unserved), refused("E0423"), "{order:?}");
        }
    }

    #[test]
    fn what_the_daemon_would_refuse_is_no_plan() {
        let name = || "vm-web".to_owned();
        let primary = |force| Verb::Primary {
            resource: name(),
            force,
            yes_lose: None,
        };
        let detach = Verb::Detach {
            resource: name(),
            volume: None,
        };
        let invalidate = Verb::Invalidate {
            resource: name(),
            from: "kvm-b".to_owned(),
            yes_discard: None,
        };
        let invalidate_remote = Verb::InvalidateRemote {
            resource: name(),
            peer: "kvm-b".to_owned(),
            yes_discard: None,
        };
        let suspend = Verb::SuspendIo { resource: name() };
        // vm-db is served by the peer, vm-web here.
        let status = healthy();
        let [there, here] = &status.resources[..] else {
            panic!("two resources");
        };
        let refused = |id: &str| Some(id.to_owned());
        assert_eq!(id(&primary(false), there), refused("E0412"));
        assert_eq!(id(&primary(true), there), None, "the daemon weighs that");
        assert_eq!(id(&primary(false), here), None, "it is so already");
        assert_eq!(id(&primary(false), &down()), refused("E0405"));
        assert_eq!(id(&invalidate, here), refused("E0408"));
        assert_eq!(id(&invalidate_remote, there), refused("E0408"));
        assert_eq!(id(&invalidate_remote, here), None);
        assert_eq!(id(&suspend, there), refused("E0412"));
        assert_eq!(id(&suspend, here), None);
        let mut two = here.clone();
        two.volumes.push(here.volumes[0].clone());
        two.volumes[1].volume = 1;
        assert_eq!(
            id(
                &Verb::VolumeDel {
                    resource: name(),
                    volume: 1
                },
                &two
            ),
            None,
            "it leaves while the rest is served"
        );
        assert_eq!(id(&detach, here), None, "the peer's disk serves");
        let mut alone = here.clone();
        alone.peers[0].volumes[0].disk = DiskState::Outdated;
        assert_eq!(id(&detach, &alone), refused("E0408"));
        for order in [&detach, &invalidate] {
            assert_eq!(id(order, there), None);
        }
        let mut detached = here.clone();
        detached.volumes[0].disk = Some(DiskState::Diskless);
        assert_eq!(id(&detach, &detached), None, "it is so already");
    }
}
