//! Formats the trace that the model checker of the failover protocol prints when it finds a violation.
//!
//! Each step becomes one line that also says who serves afterwards, for example "B crashes and restarts; A in view 1,
//! gate open". A and B are the data nodes, and T is the arbitrator. A *view* is the voters' numbered record of who is
//! Primary and in sync, and a node's *gate* is open while it may answer guests.

use super::machine::{Action, Machine};
use super::state::State;

const NAMES: [&str; 3] = ["A", "B", "T"];

impl Machine {
    /// One step and the situation after it, as a line of text.
    pub(super) fn describe(&self, before: &State, action: &Action, after: &State) -> String {
        let text = match *action {
            Action::Begin { node } => format!("{} begins a round", NAMES[node]),
            Action::Prepare { node, voter } => {
                format!("{} promises the ballot of {}", NAMES[voter], NAMES[node])
            }
            Action::Decide { node, kind } => match kind {
                Some(kind) => format!("{} reads the register and wishes {kind:?}", NAMES[node]),
                None => format!(
                    "{} reads the register and finishes what it finds",
                    NAMES[node]
                ),
            },
            Action::Drained { node } => format!("{} has drained and sealed on disk", NAMES[node]),
            Action::Accept { slot, voter } => {
                let view = self.table.get(before.sent[slot].view);
                let lossy = if view.lossy { ", lossy" } else { "" };
                format!(
                    "{} accepts view {} ({:?}{lossy})",
                    NAMES[voter], view.number, view.cause
                )
            }
            Action::Commit { node } => format!("{} hears that its view is accepted", NAMES[node]),
            Action::Learn { node, number } => format!("{} hears of view {number}", NAMES[node]),
            Action::Beacon { node } => format!("{}'s beacon is answered", NAMES[node]),
            Action::Crash { node, lands } => {
                let queued = if lands {
                    ", what was submitted lands"
                } else {
                    ""
                };
                format!("{} crashes and restarts{queued}", NAMES[node])
            }
            Action::Wipe { voter } => match before.absent.voter {
                0 => format!("{} loses its store and has a new one", NAMES[voter]),
                _ => format!("{} has its other store again", NAMES[voter]),
            },
            Action::Stop { node } => format!("{} is demoted by hand", NAMES[node]),
            Action::GiveStopUp { node } => format!("the demotion of {} is given up", NAMES[node]),
            Action::Connect { node } => format!("{} gets a session", NAMES[node]),
            Action::Cut { node } => format!("{}'s session is cut", NAMES[node]),
            Action::Write { node } => format!("a guest writes on {}", NAMES[node]),
            Action::Replicate { node, write } => {
                format!("write {write} of {} arrives", NAMES[node])
            }
            Action::Land { node, write } => format!("write {write} reaches {}'s disk", NAMES[node]),
            Action::Complete { node, write } => {
                format!("{} acknowledges write {write}", NAMES[node])
            }
            Action::Resync { node } => format!("{} resyncs its peer", NAMES[node]),
            Action::BeginAdd { node } => format!("{} begins an Add", NAMES[node]),
            Action::CancelAdd { node } => format!("{} gives its Add up", NAMES[node]),
            Action::Fail { node } => format!("{}'s disk fails and loses its cache", NAMES[node]),
            Action::HandOver { node } => format!("{} says that it hands over", NAMES[node]),
            Action::HearLeft { node } => format!("{} hears of the handover", NAMES[node]),
            Action::Read { node, write } => {
                format!("a guest reads write {write} on {}", NAMES[node])
            }
            Action::Hang { node } => {
                format!("{} crashes and restarts, a write hangs", NAMES[node])
            }
            Action::LandLate { node } => {
                format!("the write that hung reaches {}'s disk", NAMES[node])
            }
            Action::Silence => "a node waits in vain for its peer".to_owned(),
        };
        format!("{text}; {}", self.situation(after))
    }

    /// The active nodes, their views, and whether their gates are open.
    fn situation(&self, state: &State) -> String {
        let serving: Vec<_> = (0..2)
            .filter_map(|node| {
                let view = self.table.view(state.nodes[node].active)?;
                let gate = if self.is_open(state, node) {
                    "open"
                } else {
                    "shut"
                };
                Some(format!(
                    "{} in view {}, gate {gate}",
                    NAMES[node], view.number
                ))
            })
            .collect();
        if serving.is_empty() {
            "nobody is active".to_owned()
        } else {
            serving.join("; ")
        }
    }
}
