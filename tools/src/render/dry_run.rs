//! `--dry-run`: what an order would change, derived from the status alone. Pure. A plan says what would be
//! tried; `foreseen` reports what is certain to be refused.

use replicator::admin::{MappingState, MaxRate, ResourceStatus, Verb};
use replicator::types::{ConnectionState, DiskState, ReplicationState, Role};

use replicator::admin::text::size;

/// The steps that an order would take on this resource; none if nothing would change.
#[must_use]
pub fn plan(verb: &Verb, resource: &ResourceStatus) -> Vec<String> {
    let name = &resource.name;
    let primary = resource.role == Some(Role::Primary);
    let mut steps = Vec::new();
    let mut step = |when: bool, text: String| {
        if when {
            steps.push(text);
        }
    };
    match verb {
        Verb::Up { .. } => {
            step(!resource.up, format!("{name}: attach, connect, export"));
            let mut disks = resource.volumes.iter().map(|volume| volume.disk);
            let detached = !primary && disks.any(|disk| disk == Some(DiskState::Diskless));
            step(resource.up && detached, format!("{name}: attach"));
            let mut peers = resource.peers.iter();
            let alone = peers.any(|it| is_alone(it.connection) && it.refused.is_none());
            step(resource.up && alone, format!("{name}: connect"));
            // Only where the resource was demoted; on the other node, `up` reports the hold.
            let primary = resource.view_primary.as_ref();
            let elsewhere = resource.peers.iter().any(|it| Some(&it.node) == primary);
            step(
                resource.held && !elsewhere,
                format!("{name}: let a node serve it again (it was stopped by hand)"),
            );
        }
        Verb::Down { .. } => {
            step(resource.up && primary, format!("{name}: demote"));
            step(
                resource.up,
                format!("{name}: stop exporting, disconnect, detach"),
            );
        }
        Verb::Attach { .. } => {
            let away = resource.volumes.iter().any(|volume| is_away(volume.disk));
            step(away, format!("{name}: attach"));
        }
        Verb::Detach { .. } => {
            let attached = resource.volumes.iter().any(|volume| !is_away(volume.disk));
            step(attached, format!("{name}: detach"));
        }
        Verb::Connect { .. } => {
            let alone = resource
                .peers
                .iter()
                .any(|peer| !resource.up || is_alone(peer.connection));
            step(alone, format!("{name}: connect"));
        }
        Verb::Disconnect { .. } => {
            let wants = resource
                .peers
                .iter()
                .any(|peer| resource.up && !is_alone(peer.connection));
            step(wants, format!("{name}: disconnect"));
        }
        Verb::PauseSync { .. } => {
            step(!resource.sync_paused, format!("{name}: pause resyncs"));
        }
        Verb::ResumeSync { .. } => {
            step(resource.sync_paused, format!("{name}: resume resyncs"));
        }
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
                format!("{name}: enlarge the volume {to}, and zero the new part on both nodes"),
            );
        }
        Verb::VolumeAdd { volume, .. } => {
            let own = resource.volumes.iter().find(|it| it.volume == *volume);
            let joined = own.is_some_and(|it| it.size_bytes.is_some());
            let what = format!("{name}: add volume {volume}, zeroed on both nodes");
            step(!joined, what);
        }
        Verb::VolumeDel { volume, .. } => {
            let own = resource.volumes.iter().find(|it| it.volume == *volume);
            let joined = own.is_some_and(|it| it.size_bytes.is_some());
            let what = format!("{name}: remove volume {volume}; its disks keep their data");
            step(joined, what);
        }
        Verb::Map { volume, .. } | Verb::Unmap { volume, .. } => {
            let volumes = resource.volumes.iter();
            for it in volumes.filter(|it| volume.is_none_or(|wanted| wanted == it.volume)) {
                let is_mapped = it.mapped.iter().any(|it| it.state != MappingState::Failed);
                let path = format!("/dev/twinblk/{name}/{}", it.volume);
                match verb {
                    Verb::Map { .. } => step(!is_mapped, format!("{name}: create {path}")),
                    _ => step(is_mapped, format!("{name}: remove {path}")),
                }
            }
        }
        Verb::SuspendIo { .. } => {
            let goes_on = resource.suspended.as_deref() != Some("user");
            step(
                goes_on,
                format!("{name}: suspend writes, make everything durable"),
            );
        }
        Verb::ResumeIo { .. } => {
            let held = resource.suspended.as_deref() == Some("user");
            step(held, format!("{name}: resume writes"));
        }
        Verb::ResyncFirst { .. } => {
            let mut volumes = resource.peers.iter().flat_map(|peer| &peer.volumes);
            let goes_on = volumes.any(|it| it.resync.is_some());
            step(goes_on, format!("{name}: resync before others"));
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
            step(differs, format!("{name}: resync {speed}"));
        }
        Verb::Verify { repair, stop, .. } => {
            let what = match (stop, repair) {
                (true, _) => "stop the verify",
                (false, true) => {
                    "compare both replicas, overwrite differences with the Primary's data"
                }
                (false, false) => "compare both replicas",
            };
            step(verifies(resource) == *stop, format!("{name}: {what}"));
        }
        Verb::Invalidate { from, .. } => {
            let why = "remove this node from the view, discard its data, copy everything from";
            step(true, format!("{name}: {why} {from}"));
        }
        Verb::InvalidateRemote { peer, .. } => {
            let what =
                format!("remove {peer} from the view, discard its data, copy everything to it");
            step(true, format!("{name}: {what}"));
        }
        Verb::Primary { force: true, .. } => {
            step(
                !primary || resource.suspended.is_some(),
                format!("{name}: promote, by force if there is no other way"),
            );
        }
        Verb::Primary { .. } => step(!primary, format!("{name}: promote")),
        Verb::Secondary { .. } => {
            step(
                primary,
                format!("{name}: demote; no node serves it until `primary`, `move` or `up`"),
            );
        }
        Verb::Move { to, restart, .. } => {
            let there = resource.view_primary.as_ref() == Some(to) && !resource.held;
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
                step(!there, format!("{name}: {how}"));
            }
            step(!there, format!("{name}: {demote}promote on {to}"));
        }
        // Other requests only read, or their commands list their own steps.
        _ => {}
    }
    steps
}

fn is_away(disk: Option<DiskState>) -> bool {
    matches!(disk, None | Some(DiskState::Diskless | DiskState::Failed))
}

fn is_alone(connection: ConnectionState) -> bool {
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
