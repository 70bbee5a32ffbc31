//! Who must serve although the disk of the only replica that counts has failed.
//!
//! A replica that the view leaves out never serves (promise 3). So guests mostly wait until an operator attaches that
//! disk again, even if the peer has everything by chance. In two cases they need not wait:
//! see [`Heir`].

use replicator::engine::{Event, Input};
use replicator::types::{DiskError, InSync, NodeId, View, ViewNumber};
use twinblk_quorum::controller::EngineCommand;

/// Who serves instead of waiting for that disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heir {
    /// The same node, with the same disk. It only refused a write, which costs this write and nothing else.
    Itself,
    /// The peer. It had everything, and the voters were deciding that it counts again.
    Peer,
}

/// How far an Add is that would make the peer count (R19).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Add {
    /// The voters were not asked yet.
    #[default]
    None,
    /// The peer has recorded it and is connected, and the voters decide.
    Prepared,
    /// The voters were asked, and then the session ended, or the controller gave the Add up.
    Doubtful,
}

/// What one process knows of its replica, according to what engine and controller tell each other.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastCopy {
    /// The view in which this node serves.
    view: Option<ViewNumber>,
    /// That view counts on this node's replica alone.
    counts_alone: bool,
    add: Add,
    /// A flush or an operation on the metadata has failed since the disk was attached.
    may_have_lost: bool,
    heir: Option<Heir>,
    /// The controller has heard that the disk failed.
    is_heard: bool,
}

impl LastCopy {
    /// Who must serve now that the disk has failed; `None`: it has not, or guests may wait.
    #[must_use]
    pub fn heir(&self) -> Option<Heir> {
        self.heir
    }

    /// The engine of `node` gets an input.
    pub fn note_input(&mut self, node: NodeId, input: &Input) {
        match input {
            Input::Activate(activation) => self.enter(node, activation.view()),
            Input::Committed(committed) => {
                let view = committed.view();
                if view.primary == node && self.view.is_some_and(|old| view.number > old) {
                    self.enter(node, view);
                }
            }
            Input::StepDown => (self.view, self.counts_alone, self.add) = (None, false, Add::None),
            Input::ProposalAborted => self.add = Add::None,
            _ => {}
        }
    }

    fn enter(&mut self, node: NodeId, view: &View) {
        self.view = Some(view.number);
        self.counts_alone = view.in_sync == InSync::only(node);
        self.add = Add::None;
    }

    /// The engine reports something.
    pub fn note_event(&mut self, event: &Event) {
        match event {
            Event::AddPrepared { .. } => self.add = Add::Prepared,
            Event::AddAborted { .. } | Event::Disconnected => self.doubt_add(),
            Event::Attached(Ok(_)) => {
                (self.may_have_lost, self.heir, self.is_heard) = (false, None, false);
            }
            Event::DiskFailed(error) => {
                (self.heir, self.is_heard) = (self.heir_after(*error), false);
            }
            _ => {}
        }
    }

    fn heir_after(&self, error: DiskError) -> Option<Heir> {
        // After a flush or a metadata write that failed, and while the disk does not answer, guests wait for it.
        let is_refusal = matches!(error, DiskError::Io | DiskError::NoSpace) && !self.may_have_lost;
        match self.add {
            _ if !self.counts_alone => None,
            Add::None => is_refusal.then_some(Heir::Itself),
            Add::Prepared => Some(Heir::Peer),
            // Whether the peer still has everything is not known any more. These are two failures.
            Add::Doubtful => None,
        }
    }

    fn doubt_add(&mut self) {
        if self.add == Add::Prepared {
            self.add = Add::Doubtful;
        }
    }

    /// The disk has failed a flush or an operation on the metadata. The engine hears that later, if at all.
    pub fn note_loss(&mut self) {
        self.may_have_lost = true;
    }

    /// The controller tells the engine something.
    pub fn note_command(&mut self, command: &EngineCommand) {
        let ends_add = matches!(
            command,
            EngineCommand::ProposalAborted | EngineCommand::Committed(_)
        );
        if ends_add && !self.is_heard {
            self.end_add();
        }
    }

    /// The controller hears that the disk failed. From now on it must not give the Add up, unless the voters already
    /// decide about something else (`decides_other`).
    pub fn note_heard(&mut self, decides_other: bool) {
        if decides_other {
            self.end_add();
        }
        self.is_heard = true;
    }

    /// The Add ended before the controller could know that guests depend on it.
    fn end_add(&mut self) {
        self.doubt_add();
        self.heir = self.heir.filter(|heir| *heir != Heir::Peer);
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::ReplicaId;

    use super::*;

    const FAILS: Event = Event::DiskFailed(DiskError::Io);
    const PREPARED: Event = Event::AddPrepared {
        view: ViewNumber(4),
        replica: ReplicaId(1),
        attempt: replicator::types::AddId(1),
    };

    /// The heir after these events of a Primary whose replica alone counts.
    fn heir_after(events: &[Event]) -> Option<Heir> {
        alone(events).heir()
    }

    fn alone(events: &[Event]) -> LastCopy {
        let mut copy = LastCopy {
            view: Some(ViewNumber(3)),
            counts_alone: true,
            ..LastCopy::default()
        };
        for event in events {
            copy.note_event(event);
        }
        copy
    }

    #[test]
    fn a_write_that_the_last_copy_refuses_stops_nobody() {
        assert_eq!(heir_after(&[FAILS]), Some(Heir::Itself));
        let full = Event::DiskFailed(DiskError::NoSpace);
        assert_eq!(heir_after(&[full]), Some(Heir::Itself));
    }

    #[test]
    fn guests_wait_for_a_last_copy_that_may_have_lost_writes_or_does_not_answer() {
        let mut copy = alone(&[]);
        copy.note_loss();
        copy.note_event(&FAILS);
        assert_eq!(copy.heir(), None);
        let hangs = Event::DiskFailed(DiskError::Timeout);
        assert_eq!(heir_after(&[hangs]), None);
    }

    #[test]
    fn a_peer_about_to_count_serves_whatever_the_disk_has_lost() {
        let mut copy = alone(&[PREPARED]);
        copy.note_loss();
        // The session may end because of that failure.
        copy.note_event(&FAILS);
        copy.note_event(&Event::Disconnected);
        assert_eq!(copy.heir(), Some(Heir::Peer));
        copy.note_heard(false);
        copy.note_command(&EngineCommand::ProposalAborted);
        assert_eq!(copy.heir(), Some(Heir::Peer), "guests depend on the Add");
    }

    #[test]
    fn an_add_that_was_off_before_the_controller_heard_of_the_failure_helps_nobody() {
        assert_eq!(heir_after(&[PREPARED, Event::Disconnected, FAILS]), None);
        let mut copy = alone(&[PREPARED]);
        copy.note_command(&EngineCommand::ProposalAborted);
        copy.note_event(&FAILS);
        assert_eq!(copy.heir(), None, "the order was on its way to the engine");
        let mut copy = alone(&[PREPARED, FAILS]);
        copy.note_command(&EngineCommand::ProposalAborted);
        assert_eq!(copy.heir(), None, "the report was on its way");
        let mut copy = alone(&[PREPARED, FAILS]);
        copy.note_heard(true);
        assert_eq!(copy.heir(), None, "the voters decide to remove the peer");
    }

    #[test]
    fn a_replica_that_counts_beside_another_one_has_no_heir() {
        let mut copy = LastCopy {
            counts_alone: false,
            ..alone(&[])
        };
        copy.note_event(&FAILS);
        assert_eq!(copy.heir(), None, "the view says who serves");
    }
}
