//! Progress lines for the client of a running command.
//!
//! `twinadm` regards a daemon as hung if that is silent for longer than the command's timeout. So a command that waits
//! long, for example for a guest to shut down, sends a line at regular intervals.

use std::io;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::Reply;

use twinblk_net::request::Answers;

/// The longest time between two progress lines of a waiting command.
pub(crate) const SPEAKS_EVERY: Duration = Duration::from_secs(10);

/// After a silence of this length, a command sends a line before its next slow step, since the client's timeout
/// restarts with each line.
pub(crate) const WORTH_TELLING: Duration = Duration::from_secs(1);

/// Sends progress lines to a client. If the client is gone, what was begun for it is completed anyway.
pub(crate) struct Progress<'a> {
    answers: &'a mut dyn Answers,
    last: Instant,
}

/// Takes the place of a client where the daemon acts on its own and nobody listens.
pub(crate) struct Nobody;

impl Answers for Nobody {
    fn send_line(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn is_gone(&self) -> bool {
        false
    }
}

impl<'a> Progress<'a> {
    pub(crate) fn new(answers: &'a mut dyn Answers) -> Self {
        let last = clock::now();
        Self { answers, last }
    }

    pub(crate) fn tell(&mut self, message: String) {
        self.last = clock::now();
        self.answers.send(&Reply::Progress { message }).ok();
    }

    /// Sends a line if none was sent for [`SPEAKS_EVERY`].
    pub(crate) fn remind(&mut self, message: impl FnOnce() -> String) {
        self.remind_after(SPEAKS_EVERY, message);
    }

    /// Sends a line if none was sent for `silence`. For use before a step that cannot report anything itself.
    pub(crate) fn remind_after(&mut self, silence: Duration, message: impl FnOnce() -> String) {
        if clock::now().since(self.last) >= silence {
            self.tell(message());
        }
    }

    /// How long the next wait may be silent. The silence of the steps before it counts, too.
    pub(crate) fn silence_left(&self) -> Duration {
        SPEAKS_EVERY.saturating_sub(clock::now().since(self.last))
    }

    /// Whether the client is gone.
    pub(crate) fn is_unheard(&self) -> bool {
        self.answers.is_gone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_after_a_silent_step_speaks_earlier() {
        let mut nobody = Nobody;
        let mut progress = Progress::new(&mut nobody);
        progress.last = Instant(progress.last.0 - 7_000_000_000);
        assert!(progress.silence_left() <= Duration::from_secs(3));
    }
}
