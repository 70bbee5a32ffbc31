//! Plans `twinadm node replace`, which makes a new machine take the place of a lost host or arbitrator. No I/O.
//!
//! The [`Facts`] come from the status of the host that remains and of the new node. Only the steps that are left are
//! planned, so the command can be repeated.

use replicator::types::DiskState;
use twinblk_api::{ResourceStatus, Status};

use crate::tasks::resource::is_in_sync;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Facts {
    /// The daemon of the new machine answers.
    pub(super) has_joined: bool,
    /// It votes on every resource.
    pub(super) has_vote: bool,
    /// Empty for an arbitrator.
    pub(super) replicas: Vec<Replica>,
}

/// One resource on the new host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Replica {
    pub(super) name: String,
    pub(super) stage: Stage,
    /// The remaining host serves the resource from its own disk, and so can be the source of a resync. Otherwise the
    /// new host's disks may hold the only good copy.
    pub(super) has_source: bool,
    pub(super) has_guest: bool,
}

/// How far the replica on the new host has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The new host does not know the resource.
    Undefined,
    Down,
    Up,
    /// It is up to date, and connected to its peer.
    Mirrored,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Give the new machine its keys, and wait until its daemon answers.
    Join,
    SendFiles,
    CreateReplica(String),
    /// Let the new machine vote in the place of the old one, whose record of votes is lost.
    Readmit,
    /// Give the new host the definition and the other needs of this resource's guest.
    PrepareGuest(String),
    Resync,
}

impl Facts {
    /// From the status of a remaining host, and that of `node` if it answers.
    pub(super) fn of(node: &str, remaining: &Status, new: Option<&Status>) -> Self {
        let arbitrator = remaining.cluster.arbitrator.as_ref();
        let is_host = arbitrator.is_none_or(|arbitrator| arbitrator.node != node);
        let sources = remaining.resources.iter().filter(|_| is_host);
        let replica = |source: &ResourceStatus| Replica {
            name: source.name.clone(),
            stage: match new.and_then(|new| new.resource(&source.name)) {
                None => Stage::Undefined,
                Some(own) if !own.up => Stage::Down,
                Some(own) if is_mirrored(own) && is_mirrored(source) => Stage::Mirrored,
                Some(_) => Stage::Up,
            },
            has_source: is_source(&remaining.node, source),
            has_guest: source.guest.as_ref().is_some_and(|guest| !guest.service),
        };
        let mut without_vote = remaining.resources.iter().flat_map(|own| &own.without_vote);
        Self {
            has_joined: new.is_some(),
            has_vote: new.is_some() && without_vote.all(|voter| voter != node),
            replicas: sources.map(replica).collect(),
        }
    }
}

impl Replica {
    /// Whether it must not be brought up, since a resync could overwrite the only good copy.
    pub(super) fn is_left_out(&self) -> bool {
        !self.has_source && self.stage < Stage::Up
    }
}

/// Whether `node`, whose status this is, serves the resource from its own disk.
pub(super) fn is_source(node: &str, status: &ResourceStatus) -> bool {
    status.is_primary() && status.in_sync.iter().any(|other| other == node) && is_up_to_date(status)
}

fn is_up_to_date(status: &ResourceStatus) -> bool {
    status.disk(0) == Some(DiskState::UpToDate)
}

pub(super) fn is_mirrored(status: &ResourceStatus) -> bool {
    is_up_to_date(status) && is_in_sync(status)
}

pub(super) fn plan(facts: &Facts) -> Vec<Step> {
    let replicas = || {
        facts
            .replicas
            .iter()
            .filter(|replica| !replica.is_left_out())
    };
    let mut steps = Vec::from_iter((!facts.has_joined).then_some(Step::Join));
    let is_undefined = |replica: &Replica| replica.stage == Stage::Undefined;
    if facts.replicas.iter().any(is_undefined) {
        steps.push(Step::SendFiles);
    }
    for replica in replicas().filter(|replica| replica.stage < Stage::Up) {
        steps.push(Step::CreateReplica(replica.name.clone()));
    }
    // This is planned even with `has_vote`: just after the new node has started, the others have not yet noticed that
    // it lacks the old machine's stored votes, so the status may be wrong.
    steps.push(Step::Readmit);
    for replica in replicas().filter(|replica| replica.has_guest) {
        steps.push(Step::PrepareGuest(replica.name.clone()));
    }
    if replicas().any(|replica| replica.stage < Stage::Mirrored) {
        steps.push(Step::Resync);
    }
    steps
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;

    use super::*;
    use crate::tasks::task::crash::after_every_step;

    fn apply(facts: &mut Facts, step: &Step) {
        assert!(facts.has_joined || *step == Step::Join);
        facts.has_joined = true;
        facts.has_vote |= *step == Step::Readmit;
        for replica in &mut facts.replicas {
            replica.stage = match (step, replica.stage) {
                (Step::SendFiles, Stage::Undefined) => Stage::Down,
                (Step::CreateReplica(name), Stage::Down) if *name == replica.name => Stage::Up,
                (Step::Resync, Stage::Up) if facts.has_vote => Stage::Mirrored,
                (_, stage) => stage,
            };
        }
    }

    #[test]
    fn only_replicas_with_a_source_are_brought_up_wherever_the_command_is_killed() {
        let replica = |(name, has_source): (&str, bool)| Replica {
            name: name.to_owned(),
            stage: Stage::Undefined,
            has_source,
            has_guest: true,
        };
        let start = Facts {
            has_joined: false,
            has_vote: false,
            replicas: [("db", true), ("stale", false), ("web", true)]
                .map(replica)
                .into(),
        };
        let end = after_every_step(&start, plan, apply, |it| {
            assert!(it.replicas[1].stage < Stage::Up)
        });
        let stages: Vec<_> = end.replicas.iter().map(|it| it.stage).collect();
        assert_eq!(stages, [Stage::Mirrored, Stage::Down, Stage::Mirrored]);
    }

    #[test]
    fn unknown_never_permits_overwriting_the_replica_of_a_replaced_node() {
        test_common::assert_unknown_never_permits(|[serves, is_in_sync, is_up_to_date]| {
            let mut remaining = crate::render::samples::healthy();
            remaining.resources.truncate(1);
            let source = &mut remaining.resources[0];
            source.role = serves.map(|serves| {
                if serves {
                    Role::Primary
                } else {
                    Role::Secondary
                }
            });
            source.in_sync = Vec::from_iter(
                is_in_sync.map(|is_own| if is_own { &remaining.node } else { "new" }.to_owned()),
            );
            source.volumes[0].disk = is_up_to_date.map(|is_good| {
                if is_good {
                    DiskState::UpToDate
                } else {
                    DiskState::Failed
                }
            });
            let steps = plan(&Facts::of("new", &remaining, None));
            steps
                .iter()
                .any(|step| matches!(step, Step::CreateReplica(_)))
        });
    }
}
