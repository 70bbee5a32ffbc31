//! `events2`: the snapshot, then each change until the client leaves.

use std::io;
use std::time::Duration;

use replicator::admin::{Event, Response};

use crate::daemon::net::request::Answers;
use crate::daemon::runtime::sinks::Node;

/// How often an idle `events2` looks whether its client is still there.
const EVENTS_LOOK: Duration = Duration::from_secs(1);

impl Node {
    pub(crate) fn stream_events(
        &self,
        resource: Option<&str>,
        now_only: bool,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        if let Err(report) = self.check_known(resource) {
            return answers.send(&Response::Error(report));
        }
        // The generation is read before the status: a change in between is only seen twice.
        let mut seen = self.board.read(|board| board.generation);
        let mut old = self.status(resource);
        let millis = Self::moment().unix_millis;
        for event in Event::snapshot(&old, millis) {
            answers.send(&Response::Event(event))?;
        }
        answers.send(&Response::Event(Event::end_of_snapshot(millis)))?;
        while !now_only && !answers.is_gone() {
            let changed = self.board.wait(EVENTS_LOOK, |board| {
                (board.generation != seen).then_some(board.generation)
            });
            let Some(generation) = changed else { continue };
            seen = generation;
            let new = self.status(resource);
            for event in Event::changes(&old, &new, Self::moment().unix_millis) {
                answers.send(&Response::Event(event))?;
            }
            old = new;
        }
        Ok(())
    }
}
