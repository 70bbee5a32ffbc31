//! Remembers across restarts the longest timing profile under which this node may have granted its peer a lease.
//!
//! Each answer to the peer's heartbeat is a promise not to take over for a while. After a start, a node does not know
//! its last answer, so it waits as if it had just given one (R7). That wait depends on the `[quorum] timing` from
//! before the restart, which may have been longer than the one configured now. So the profile is kept as one word in
//! the state directory.

use std::path::Path;
use std::time::Duration;

use super::lease_margin::PROFILES;
use twinblk_host::config::TimingProfile;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};
use twinblk_quorum::controller::Timing;

/// The file, under the state directory.
const NAME: &str = "timing";

const KIND: Kind<TimingProfile> = Kind::new(
    Format::new(|profile| format!("{}\n", profile.word()), parse),
    OnDamage::Replace,
    OnFull::Fail,
);

fn parse(text: &str) -> Option<TimingProfile> {
    PROFILES
        .into_iter()
        .find(|profile| profile.word() == text.trim_end())
}

/// The recorded timing profile and its file.
#[derive(Debug)]
pub(crate) struct GrantedTiming {
    file: StateFile<TimingProfile>,
    configured: TimingProfile,
    /// The profile in the file; `None` if there is no file yet.
    stored: Option<TimingProfile>,
}

impl GrantedTiming {
    /// Reads the file in `dir`; a damaged one counts as `Relaxed`. `configured`: the timing that is configured now.
    pub(crate) fn open(dir: &Path, configured: TimingProfile) -> Self {
        let file = KIND.at(dir, NAME);
        let stored = file.read().unwrap_or(Some(TimingProfile::Relaxed));
        Self {
            file,
            configured,
            stored,
        }
    }

    /// The longest timing under which this node may have answered.
    pub(crate) fn longest(&self) -> TimingProfile {
        self.stored
            .map_or(self.configured, |stored| stored.max(self.configured))
    }

    /// Records the timing in use. A longer one is written at once. A shorter one is written only when this process is
    /// so old (`age`) that the peer can no longer rely on any answer from before its start. If the peer has another
    /// timing (`mixed`), the longest profile, `Relaxed`, is recorded.
    pub(crate) fn update(&mut self, mixed: bool, age: Duration) {
        let now = match mixed {
            true => TimingProfile::Relaxed,
            false => self.configured,
        };
        let is_over = age > Timing::RELAXED.relied_on();
        if self.stored == Some(now) || self.stored > Some(now) && !is_over {
            return;
        }
        match self.file.write(&now) {
            Ok(()) => self.stored = Some(now),
            // The next call tries again.
            Err(error) => tracing::debug!(%error, "the timing is not written down"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_longer_timing_counts_until_nobody_can_rely_on_it_any_more() {
        let dir = TestDir::new("timing");
        let open = |configured| GrantedTiming::open(&dir, configured);
        let (fast, relaxed) = (TimingProfile::Fast, TimingProfile::Relaxed);
        let (soon, later) = (Duration::from_secs(1), Duration::from_secs(60));

        let mut first = open(relaxed);
        assert_eq!(first.longest(), relaxed);
        first.update(false, soon);
        let mut second = open(fast);
        assert_eq!(second.longest(), relaxed);
        second.update(false, soon);
        assert_eq!(open(fast).longest(), relaxed, "a start right after a start");
        second.update(false, later);
        assert_eq!(open(fast).longest(), fast);
        second.update(true, later);
        assert_eq!(open(fast).longest(), relaxed, "the other one has another");
        std::fs::write(dir.join(NAME), "no\0sense").unwrap();
        assert_eq!(open(fast).longest(), relaxed);
    }
}
