//! The plan that `--dry-run` prints for a command (a [`Verb`]) on one resource, derived from the resource's status
//! alone. A step is listed only if it would change something. A plan says what would be tried; predicting refusals is
//! left to `client::foreseen`. Does no I/O.
//!
//! A resource is *held* after an operator has demoted it, so that no node serves it. The *view* is the cluster's record
//! of its Primary and its in-sync replicas.

use replicator::types::{ConnectionState, DiskState, ReplicationState, Role};
use twinblk_api::{MappingState, MaxRate, ResourceStatus, Verb};

use twinblk_api::text::size;

/// The steps that an order would take on this resource; none if nothing would change.
pub fn plan(verb: &Verb, resource: &ResourceStatus) -> Vec<String> {
    let name = &resource.name;
    let primary = resource.role == Some(Role::Primary);
    let mut steps = Vec::new();
    let mut step = |when: bool, text: &str| {
        if when {
            steps.push(format!("{name}: {text}"));
        }
    };
    let links = || resource.peers.iter().map(|peer| peer.connection);
    let disks = || resource.volumes.iter().map(|volume| volume.disk);
    // A volume that is only configured has no size until `volume add` has made it part of the resource.
    let has_joined = |number: u16| {
        let mut volumes = resource.volumes.iter();
        volumes.any(|own| own.volume == number && own.size_bytes.is_some())
    };
    let is_suspended = resource.suspended.as_deref() == Some("user");
    match verb {
        Verb::Up { .. } => {
            step(!resource.up, "attach, connect, export");
            let detached = !primary && disks().any(|disk| disk == Some(DiskState::Diskless));
            step(resource.up && detached, "attach");
            let mut peers = resource.peers.iter();
            let alone = peers.any(|it| is_standalone(it.connection) && it.refused.is_none());
            step(resource.up && alone, "connect");
            // Only where the resource was demoted; on the other node, `up` reports the hold.
            let primary = resource.view_primary.as_ref();
            let elsewhere = resource.peers.iter().any(|it| Some(&it.node) == primary);
            step(
                resource.held && !elsewhere,
                "let a node serve it again (it was stopped by hand)",
            );
        }
        Verb::Down { .. } => {
            step(resource.up && primary, "demote");
            step(resource.up, "stop exporting, disconnect, detach");
        }
        Verb::Attach { .. } => step(disks().any(is_detached), "attach"),
        Verb::Detach { .. } => step(!disks().all(is_detached), "detach"),
        Verb::Connect { .. } => step(
            links().any(|link| !resource.up || is_standalone(link)),
            "connect",
        ),
        Verb::Disconnect { .. } => step(resource.up && !links().all(is_standalone), "disconnect"),
        Verb::PauseSync { .. } => step(!resource.sync_paused, "pause resyncs"),
        Verb::ResumeSync { .. } => step(resource.sync_paused, "resume resyncs"),
        Verb::Resize {
            size: wanted,
            volume,
            ..
        } => {
            let own = resource
                .volumes
                .iter()
                .rfind(|it| volume.is_none_or(|nr| nr == it.volume));
            let now = own.and_then(|it| it.size_bytes);
            let to = wanted.map_or("as large as both disks allow".to_owned(), |wanted| {
                format!("to {}", size(wanted))
            });
            step(
                wanted.is_none() || *wanted != now,
                &format!("enlarge the volume {to}, and zero the new part on both nodes"),
            );
        }
        Verb::VolumeAdd { volume, .. } => {
            let what = format!("add volume {volume}, zeroed on both nodes");
            step(!has_joined(*volume), &what);
        }
        Verb::VolumeDel { volume, .. } => {
            let what = format!("remove volume {volume}; its disks keep their data");
            step(has_joined(*volume), &what);
        }
        Verb::Map { volume, .. } | Verb::Unmap { volume, .. } => {
            let volumes = resource.volumes.iter();
            for it in volumes.filter(|it| volume.is_none_or(|wanted| wanted == it.volume)) {
                let is_mapped = it.mapped.iter().any(|it| it.state != MappingState::Failed);
                let path = format!("/dev/twinblk/{name}/{}", it.volume);
                match verb {
                    Verb::Map { .. } => step(!is_mapped, &format!("create {path}")),
                    _ => step(is_mapped, &format!("remove {path}")),
                }
            }
        }
        Verb::SuspendIo { .. } => step(!is_suspended, "suspend writes, make everything durable"),
        Verb::ResumeIo { .. } => step(is_suspended, "resume writes"),
        Verb::ResyncFirst { .. } => {
            let mut volumes = resource.peers.iter().flat_map(|peer| &peer.volumes);
            let is_resyncing = volumes.any(|it| it.resync.is_some());
            step(is_resyncing, "resync before others");
        }
        Verb::Resync { max_rate, .. } => {
            let unlimited = *max_rate == MaxRate::Unlimited;
            let differs = resource.resync_limit_bytes_per_second != max_rate.limit()
                || resource.resync_unlimited != unlimited;
            let speed = match max_rate {
                MaxRate::Auto => "as fast as possible without disturbing guests".to_owned(),
                MaxRate::Unlimited => "as fast as disks and link allow".to_owned(),
                MaxRate::BytesPerSecond(rate) => format!("at {}/s at most", size(*rate)),
            };
            step(differs, &format!("resync {speed}"));
        }
        Verb::Verify { repair, stop, .. } => {
            let what = match (stop, repair) {
                (true, _) => "stop the verify",
                (false, true) => {
                    "compare both replicas, overwrite differences with the Primary's data"
                }
                (false, false) => "compare both replicas",
            };
            // A stop changes something only while a verify runs, and a start only while none does.
            step(verifies(resource) == *stop, what);
        }
        Verb::Invalidate { from, .. } => {
            let why = "remove this node from the view, discard its data, copy everything from";
            step(true, &format!("{why} {from}"));
        }
        Verb::InvalidateRemote { peer, .. } => {
            let what =
                format!("remove {peer} from the view, discard its data, copy everything to it");
            step(true, &what);
        }
        Verb::Primary { force: true, .. } => {
            step(
                !primary || resource.suspended.is_some(),
                "promote, by force if there is no other way",
            );
        }
        Verb::Primary { .. } => step(!primary, "promote"),
        Verb::Secondary { .. } => {
            step(
                primary,
                "demote; no node serves it until `primary`, `move` or `up`",
            );
        }
        Verb::Move { to, restart, .. } => {
            let is_on_target = resource.view_primary.as_ref() == Some(to) && !resource.held;
            let demote = match resource.held {
                true => "",
                false => "demote, and ",
            };
            let runs = resource.guest.iter().filter(|it| it.phase().is_running());
            for domain in runs.map(|it| &it.domain) {
                let how = match restart {
                    true => format!("stop {domain}"),
                    false => format!(
                        "migrate {domain} live if it has `migrate-to`, and stop it otherwise"
                    ),
                };
                step(!is_on_target, &how);
            }
            step(!is_on_target, &format!("{demote}promote on {to}"));
        }
        // Other requests only read, or their commands list their own steps.
        _ => {}
    }
    steps
}

fn is_detached(disk: Option<DiskState>) -> bool {
    matches!(disk, None | Some(DiskState::Diskless | DiskState::Failed))
}

fn is_standalone(connection: ConnectionState) -> bool {
    connection == ConnectionState::StandAlone
}

pub(crate) fn verifies(resource: &ResourceStatus) -> bool {
    let mut volumes = resource.peers.iter().flat_map(|peer| &peer.volumes);
    volumes.any(|it| {
        matches!(
            it.replication,
            ReplicationState::VerifyS | ReplicationState::VerifyT
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::{down, healthy};

    fn resource() -> String {
        "vm-web".to_owned()
    }

    #[test]
    fn what_is_so_already_needs_no_step() {
        let up = &healthy().resources[1];
        let verbs = [
            Verb::Up {
                resource: resource(),
            },
            Verb::Attach {
                resource: resource(),
                volume: None,
            },
            Verb::Connect {
                resource: resource(),
                peer: None,
            },
            Verb::Primary {
                resource: resource(),
                force: false,
                yes_lose: None,
            },
        ];
        for verb in verbs {
            assert_eq!(plan(&verb, up), Vec::<String>::new(), "{verb:?}");
        }
        for verb in [
            Verb::Down {
                resource: resource(),
                force: false,
            },
            Verb::Detach {
                resource: resource(),
                volume: None,
            },
            Verb::Disconnect {
                resource: resource(),
                peer: None,
            },
            Verb::Secondary {
                resource: resource(),
                force: false,
            },
        ] {
            assert_eq!(plan(&verb, &down()), Vec::<String>::new(), "{verb:?}");
        }
    }

    #[test]
    fn up_attaches_and_connects_what_is_up_without() {
        let mut resource = healthy().resources.remove(0);
        let up = Verb::Up {
            resource: resource.name.clone(),
        };
        assert_eq!(resource.role, Some(Role::Secondary));
        resource.volumes[0].disk = Some(DiskState::Diskless);
        resource.peers[0].connection = ConnectionState::StandAlone;
        assert_eq!(plan(&up, &resource), ["vm-db: attach", "vm-db: connect"]);
        resource.peers[0].refused = Some("different histories".to_owned());
        assert_eq!(plan(&up, &resource), ["vm-db: attach"]);
    }

    #[test]
    fn orders_about_resyncs_are_planned_from_what_is_ordered_already() {
        let (mut held, free) = (healthy().resources.remove(1), healthy().resources.remove(1));
        held.sync_paused = true;
        held.resync_limit_bytes_per_second = Some(1 << 20);
        let pause = Verb::PauseSync {
            resource: resource(),
        };
        let resume = Verb::ResumeSync {
            resource: resource(),
        };
        let limit = Verb::Resync {
            resource: resource(),
            max_rate: MaxRate::BytesPerSecond(1 << 20),
        };
        let none: [&str; 0] = [];
        assert_eq!(plan(&pause, &held), none);
        assert_eq!(plan(&pause, &free), ["vm-web: pause resyncs"]);
        assert_eq!(plan(&resume, &held), ["vm-web: resume resyncs"]);
        assert_eq!(plan(&resume, &free), none);
        assert_eq!(plan(&limit, &held), none);
        assert_eq!(plan(&limit, &free), ["vm-web: resync at 1.0 MiB/s at most"]);
        let unlimited = Verb::Resync {
            resource: resource(),
            max_rate: MaxRate::Unlimited,
        };
        let auto = Verb::Resync {
            resource: resource(),
            max_rate: MaxRate::Auto,
        };
        assert_eq!(plan(&auto, &free), none);
        assert_eq!(
            plan(&unlimited, &free),
            ["vm-web: resync as fast as disks and link allow"]
        );
        let mut free = free;
        free.resync_unlimited = true;
        assert_eq!(plan(&unlimited, &free), none);
        assert_eq!(
            plan(&auto, &free),
            ["vm-web: resync as fast as possible without disturbing guests"]
        );
    }

    #[test]
    fn a_move_is_a_step_only_to_where_the_primary_is_not() {
        let to = |to: &str| Verb::Move {
            resource: resource(),
            to: to.to_owned(),
            passed_on: false,
            restart: false,
        };
        let here = &healthy().resources[1];
        assert_eq!(plan(&to("kvm-a"), here), Vec::<String>::new());
        assert_eq!(
            plan(&to("kvm-b"), here),
            [
                "vm-web: migrate web live if it has `migrate-to`, and stop it otherwise",
                "vm-web: demote, and promote on kvm-b"
            ]
        );
    }

    #[test]
    fn the_other_way_round_there_are_steps() {
        let verb = Verb::Down {
            resource: resource(),
            force: false,
        };
        assert_eq!(
            plan(&verb, &healthy().resources[1]),
            [
                "vm-web: demote",
                "vm-web: stop exporting, disconnect, detach"
            ]
        );
        assert_eq!(
            plan(
                &Verb::Up {
                    resource: resource()
                },
                &down()
            )
            .len(),
            1
        );
        assert_eq!(
            plan(
                &Verb::Primary {
                    resource: resource(),
                    force: false,
                    yes_lose: None,
                },
                &down()
            )
            .len(),
            1
        );
    }
}
