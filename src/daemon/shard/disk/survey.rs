//! Has the pool of a thin volume asked for its holes, when a client first wants to know them.
//!
//! Not when the volume is opened: most are never asked, and a takeover must not wait for it.

use core::time::Duration;
use std::sync::Arc;

use replicator::io::{DiskNumber, Holes, Survey};
use replicator::types::Instant;
use replicator::types::slab::Key;

use super::Shard;
use super::api::{ShardCommand, ShardHandle};
use crate::daemon::os::thin_holes;
use crate::daemon::os::threads::{STACK_LEN, spawn_named};

/// How long requests wait for a survey, from its beginning. If it takes longer, only later ones gain by it.
const PATIENCE: Duration = Duration::from_secs(10);

/// Pause after a survey that failed, for example because another tool was reading the pool.
const AGAIN_AFTER: Duration = Duration::from_secs(60);

impl Shard {
    /// The number of the survey of this volume that is under way, or begins now, and until when to wait for it. `None` if
    /// there is nothing to wait for.
    pub(super) fn survey_to_await(&mut self, key: Key, place: usize) -> Option<(u64, Instant)> {
        let resource = self.resources.get_mut(key)?;
        let queue = resource.disk.as_mut()?;
        match queue.survey(place)? {
            Survey::UnderWay { number, since } => {
                return Some((number, since.plus(PATIENCE))).filter(|(_, until)| self.now < *until);
            }
            Survey::Due(at) if at <= self.now => {}
            Survey::Due(_) | Survey::Done => return None,
        }
        let disk = queue.disk(place)?;
        // The thread gets no descriptor: it may outlive an attachment, and would keep the volume open.
        let (DiskNumber::BlockDevice(number), len) = (disk.number(), disk.len().0) else {
            return None;
        };
        let name = resource.setup.name.clone();
        self.surveys += 1;
        let (survey, commands) = (self.surveys, Arc::clone(&self.queue));
        queue.begin_survey(place, survey, self.now);
        let ask = move || {
            let holes = thin_holes::find(number, len).inspect_err(|why| {
                tracing::warn!(
                    resource = name,
                    "its thin pool does not name its holes, so backups read them: {why}"
                );
            });
            let holes = holes.ok();
            commands.send(ShardCommand::Surveyed { survey, holes });
        };
        if spawn_named("survey", STACK_LEN, ask).is_err() {
            queue.end_survey(survey, None, self.now.plus(AGAIN_AFTER));
            return None;
        }
        Some((survey, self.now.plus(PATIENCE)))
    }

    /// Takes the result of a survey, and goes on with the requests that wait for it.
    pub(super) fn on_surveyed(&mut self, survey: u64, holes: Option<Holes>) {
        let again = self.now.plus(AGAIN_AFTER);
        for key in self.resources.keys_where(|it| it.disk.is_some()) {
            if let Some(queue) = self.resources.get_mut(key).and_then(|it| it.disk.as_mut()) {
                queue.end_survey(survey, holes.as_ref(), again);
            }
        }
        for key in self.statuses.keys_where(|it| it.survey == Some(survey)) {
            self.end_look(key, Vec::new());
        }
    }
}
