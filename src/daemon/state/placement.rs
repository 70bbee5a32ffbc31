//! Stores what this node must remember about placement across restarts: operators' commands ("orders by hand") that
//! override a preferred node, the times of failbacks, and which guests have yet to run here or could not be started. It
//! is one small file in the state directory, replaced as a whole.
//!
//! ```text
//! twinblk-placement 1
//! away vm-web 1795226400 user 0
//! here vm-db 1795226460 user 1000 on kvm-b
//! went vm-mail 1795226520
//! came vm-app
//! failed vm-app it could not be started: Cannot get interface MTU on 'br7': No such device
//! ran vm-web
//! boot 1b4e28ba2fa111d2883f0016d3cca427
//! ```
//!
//! `boot` is the boot of the host in which guests `failed` to start: the next boot may have fixed the cause.
//!
//! Invariant: a file that cannot be read, or is of a newer version, never counts as "nobody chose", and is never
//! overwritten. Every resource then stays where it is until `up` names it, and again after each restart, until
//! somebody removes the file.
//!
//! A resource may have a preferred node, to which it fails back automatically. An operator's `move` or `primary`
//! against that preference leaves a [`Mark`] (`away`, `here`), which suspends failback. `went` lines are the times of
//! recent failbacks, which limit their rate. `came`, `failed` and `ran` form a guest's [`Trial`]: it has just arrived,
//! could not be started, or was running when it left.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use replicator::io::clock;
use replicator::types::Instant;

use super::newer_there::{self, NewerThere};
use twinblk_host::config::{ResourceConfig, service_of};
use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;
use twinblk_policy::guests::Trial;
use twinblk_quorum::controller::placement::FAILBACKS_MAX;

/// Name of the file in the state directory.
const NAME: &str = "placement";

/// First line of the file.
const HEAD: &str = "twinblk-placement 1";

/// The node that an order by hand chose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chosen {
    /// The other node, though this one is preferred.
    Away,
    /// This node, though the other one is preferred.
    Here,
    /// The file cannot be read: anything may have been chosen.
    Unknown,
}

/// An order by hand that overrides a preference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) chosen: Chosen,
    /// When it was given, in seconds since 1970-01-01 UTC.
    pub(crate) unix_seconds: u64,
    /// The user who gave it, in words.
    pub(crate) by: String,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Records {
    /// The orders by hand that hold, by resource.
    marks: BTreeMap<String, Mark>,
    /// When each resource went back, in seconds since 1970-01-01 UTC, oldest first; at most [`FAILBACKS_MAX`]
    /// times.
    went: BTreeMap<String, Vec<u64>>,
    /// What is remembered of guests, by resource. Guests without anything to remember are left out.
    trials: BTreeMap<String, Trial>,
    /// Id of the host's boot in which guests failed to start.
    boot: Option<String>,
}

const KIND: Kind<Records> = Kind::new(
    Format::new(text, |text| parse(text).map(Records::in_this_boot)),
    OnDamage::Preserve,
    OnFull::Retry,
);

/// The file and its content.
#[derive(Debug, Default)]
pub(crate) struct PlacementFile {
    known: Stored<Records>,
    state: Guarded<State>,
    /// Which guests have their newest data only on the other host. It has its own file, which older versions ignore.
    newer_there: Arc<NewerThere>,
}

/// What is kept in memory only.
#[derive(Debug, Default)]
struct State {
    /// The file exists but cannot be read, so anything may have been chosen.
    distrusted: bool,
    /// Resources that `up` has named since, for which that no longer counts.
    trusted_again: BTreeSet<String>,
    /// Resources with a command that may still take effect, and until when; `Instant::NEVER` until it is answered.
    /// Meanwhile a mark is kept even if the resource is still on its preferred node.
    under_way: Vec<(String, Instant)>,
}

impl PlacementFile {
    /// Reads the file. A missing one counts as empty.
    pub(crate) fn open(dir: &Path, resources: &[ResourceConfig]) -> Self {
        let mut state = State::default();
        let known = Stored::open(KIND.at(dir, NAME), || {
            tracing::error!(
                "no resource goes back to its preferred node automatically until `twinadm up` names it; to end this \
                 for all, move the file `{NAME}` away and restart the daemon"
            );
            state.distrusted = true;
            Records::default()
        });
        let with_guest = resources
            .iter()
            .filter(|resource| resource.guest.is_some() && service_of(resource).is_none())
            .map(|resource| resource.name.as_str());
        Self {
            known,
            state: Guarded::new(state),
            newer_there: Arc::new(NewerThere::open(dir, with_guest)),
        }
    }

    /// Which guests have their newest data only on the other host.
    pub(crate) fn newer_there(&self) -> &Arc<NewerThere> {
        &self.newer_there
    }

    /// The operator's choice of node that holds for `resource`. If the file is unreadable, that is a mark with
    /// [`Chosen::Unknown`].
    pub(crate) fn mark(&self, resource: &str) -> Option<Mark> {
        let state = self.state.lock();
        let distrust = state.distrusts(resource).then(|| Mark {
            chosen: Chosen::Unknown,
            unix_seconds: 0,
            by: "an unknown user: the record of the command is lost".to_owned(),
        });
        self.known.get().marks.get(resource).cloned().or(distrust)
    }

    /// Whether an order by hand for `resource` may still take effect.
    pub(crate) fn is_under_way(&self, resource: &str, now: Instant) -> bool {
        let state = self.state.lock();
        let mut all = state.under_way.iter();
        all.any(|(name, until)| name == resource && now < *until)
    }

    /// Records an order by hand that is about to be carried out. It holds from now on, durably if that is possible:
    /// a full disk must not prevent moving a resource.
    pub(crate) fn begin(&self, resource: &str, mark: Mark) {
        self.state
            .lock()
            .under_way
            .push((resource.to_owned(), Instant::NEVER));
        let saved = self
            .known
            .update(|known| drop(known.marks.insert(resource.to_owned(), mark)));
        if let Err(error) = saved {
            tracing::error!(%error, resource, "an operator's choice of node is kept in memory only");
        }
    }

    /// Records that the order was answered, and may take effect until `until`. The mark stays, whatever the answer
    /// was: if the order had no effect, the mark ends as soon as the resource is seen on its preferred node.
    pub(crate) fn end(&self, resource: &str, until: Instant) {
        let mut state = self.state.lock();
        let mut all = state.under_way.iter_mut();
        if let Some((_, end)) = all.find(|(name, end)| name == resource && *end == Instant::NEVER) {
            *end = until;
        }
    }

    /// Forgets orders that can no longer take effect.
    pub(crate) fn forget_ended(&self, now: Instant) {
        self.state
            .lock()
            .under_way
            .retain(|(_, until)| now < *until);
    }

    /// Ends any order by hand that holds for `resource`, at the request of an operator. Returns whether there was
    /// one.
    pub(crate) fn clear(&self, resource: &str) -> io::Result<bool> {
        let distrusted = self.state.lock().distrusts(resource);
        let had_mark = self.end_mark(resource)?;
        if distrusted {
            self.state.lock().trusted_again.insert(resource.to_owned());
        }
        Ok(had_mark || distrusted)
    }

    /// Ends the recorded order by hand for `resource`. Returns whether there was one.
    pub(crate) fn end_mark(&self, resource: &str) -> io::Result<bool> {
        let had_mark = self.known.get().marks.contains_key(resource);
        if had_mark {
            let without = |known: &mut Records| drop(known.marks.remove(resource));
            self.known.update(without)?;
        }
        Ok(had_mark)
    }

    /// Forgets a resource that was removed, so that another one of its name starts without its records.
    pub(crate) fn forget(&self, resource: &str) -> io::Result<()> {
        self.newer_there.note(resource, None);
        self.known.update(|known| {
            known.marks.remove(resource);
            known.went.remove(resource);
            known.trials.remove(resource);
        })
    }

    /// Records that a move back begins at this time. If the file cannot be written, it counts until the daemon
    /// restarts.
    pub(crate) fn record_failback(&self, resource: &str, unix_seconds: u64) {
        self.change_failbacks(resource, |went| {
            if went.len() >= FAILBACKS_MAX {
                went.remove(0);
            }
            went.push(unix_seconds);
        });
    }

    /// Forgets the newest move back, which did not begin after all.
    pub(crate) fn forget_last_failback(&self, resource: &str) {
        if !self.went(resource).is_empty() {
            self.change_failbacks(resource, |went| _ = went.pop());
        }
    }

    /// Sets recorded times that lie in the future to `unix_seconds`, the present time: the clock was ahead.
    pub(crate) fn note_clock(&self, resource: &str, unix_seconds: u64) {
        if self.went(resource).iter().any(|time| *time > unix_seconds) {
            self.change_failbacks(resource, |went| {
                went.iter_mut()
                    .for_each(|time| *time = unix_seconds.min(*time));
            });
        }
    }

    /// When moves back began, in seconds since 1970-01-01 UTC, as far as that was kept.
    pub(crate) fn went(&self, resource: &str) -> Vec<u64> {
        let went = self.known.get().went.get(resource).cloned();
        went.unwrap_or_default()
    }

    /// What is remembered of the resource's guest.
    pub(crate) fn trial(&self, resource: &str) -> Trial {
        let known = self.known.get().trials.get(resource).cloned();
        known.unwrap_or_default()
    }

    /// Whether the resource's guest was not started here because of newer data on the other host. A `failed` line has
    /// only the words of the reason, and 0.5.0 would distrust a file with a further kind of line.
    pub(crate) fn failed_for_newer_data(&self, resource: &str) -> bool {
        let failed = self.trial(resource).failed;
        failed.is_some_and(|why| why.contains(newer_there::NEWEST_ELSEWHERE))
    }

    /// Replaces what is remembered of the resource's guest.
    pub(crate) fn note_trial(&self, resource: &str, trial: &Trial) {
        let saved = self.known.update(|known| {
            if trial.failed.is_some() {
                known.boot = this_boot();
            }
            match *trial == Trial::default() {
                true => known.trials.remove(resource),
                false => known.trials.insert(resource.to_owned(), trial.clone()),
            };
        });
        if let Err(error) = saved {
            tracing::warn!(%error, resource, "the result of starting the guest is kept in memory only");
        }
    }

    /// Writes the file again if the last write failed.
    ///
    /// # Errors
    /// If that fails, too: the newest changes are then kept in memory only.
    pub(crate) fn write_again(&self) -> io::Result<()> {
        self.known.save()
    }

    /// Like [`Self::write_again`], also for [`Self::newer_there`]. Returns the name of each file with its result.
    pub(crate) fn write_all_again(&self) -> [(&'static str, io::Result<()>); 2] {
        [
            (NAME, self.write_again()),
            (newer_there::NAME, self.newer_there.write_again()),
        ]
    }

    fn change_failbacks(&self, resource: &str, change: impl FnOnce(&mut Vec<u64>)) {
        let change =
            |known: &mut Records| change(known.went.entry(resource.to_owned()).or_default());
        if let Err(error) = self.known.update(change) {
            tracing::warn!(%error, resource, "the times of its failbacks are kept in memory only");
        }
    }
}

impl Records {
    /// Guests that could not be started in an earlier boot may start now.
    fn in_this_boot(mut self) -> Self {
        if self.boot != this_boot() {
            self.trials
                .values_mut()
                .for_each(|trial| trial.failed = None);
            self.trials.retain(|_, trial| *trial != Trial::default());
        }
        self
    }
}

/// The id of this boot of the host, as state files record it.
pub(crate) fn this_boot() -> Option<String> {
    clock::boot_id().ok().map(|id| format!("{id:032x}"))
}

impl State {
    fn distrusts(&self, resource: &str) -> bool {
        self.distrusted && !self.trusted_again.contains(resource)
    }
}

fn text(known: &Records) -> String {
    let mut text = format!("{HEAD}\n");
    for (resource, mark) in &known.marks {
        let word = match mark.chosen {
            Chosen::Away => "away",
            // Unknown is never kept; if it were, it would hold the resource where it is.
            Chosen::Here | Chosen::Unknown => "here",
        };
        let Mark {
            unix_seconds, by, ..
        } = mark;
        text += &format!("{word} {resource} {unix_seconds} {by}\n");
    }
    for (resource, went) in &known.went {
        for unix_seconds in went {
            text += &format!("went {resource} {unix_seconds}\n");
        }
    }
    for (resource, trial) in &known.trials {
        if trial.came {
            text += &format!("came {resource}\n");
        }
        if let Some(why) = &trial.failed {
            text += &format!("failed {resource} {}\n", why.replace('\n', " "));
        }
        if trial.ran {
            text += &format!("ran {resource}\n");
        }
    }
    let failed = known.trials.values().any(|trial| trial.failed.is_some());
    if let Some(boot) = known.boot.as_ref().filter(|_| failed) {
        text += &format!("boot {boot}\n");
    }
    text
}

fn parse(text: &str) -> Option<Records> {
    let mut known = Records::default();
    for line in super::lines_after(HEAD, text)? {
        let (word, rest) = line.split_once(' ')?;
        match word {
            "came" => known.trials.entry(rest.to_owned()).or_default().came = true,
            "ran" => known.trials.entry(rest.to_owned()).or_default().ran = true,
            "boot" => known.boot = Some(rest.to_owned()),
            "failed" => {
                let (resource, why) = rest.split_once(' ')?;
                let trial = known.trials.entry(resource.to_owned()).or_default();
                trial.failed = Some(why.to_owned());
            }
            "went" => {
                let (resource, unix_seconds) = rest.split_once(' ')?;
                let went = known.went.entry(resource.to_owned()).or_default();
                went.push(unix_seconds.parse().ok()?);
                went.truncate(FAILBACKS_MAX);
            }
            "away" => parse_mark(Chosen::Away, rest, &mut known)?,
            "here" => parse_mark(Chosen::Here, rest, &mut known)?,
            _ => return None,
        }
    }
    Some(known)
}

/// Adds the mark of a line that continues with `RESOURCE TIME USER`.
fn parse_mark(chosen: Chosen, rest: &str, known: &mut Records) -> Option<()> {
    let mut words = rest.splitn(3, ' ');
    let resource = words.next()?.to_owned();
    let mark = Mark {
        chosen,
        unix_seconds: words.next()?.parse().ok()?,
        by: words.next()?.to_owned(),
    };
    known.marks.insert(resource, mark);
    Some(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use test_common::TestDir;

    fn mark(chosen: Chosen) -> Mark {
        Mark {
            chosen,
            unix_seconds: 1_795_226_400,
            by: "user 0 on kvm-a".to_owned(),
        }
    }

    #[test]
    fn what_was_chosen_holds_after_a_restart_and_until_it_is_cleared() {
        let dir = TestDir::new("placement-kept");
        let file = PlacementFile::open(&dir, &[]);
        assert_eq!(file.mark("vm-web"), None);
        file.begin("vm-web", mark(Chosen::Away));
        assert!(file.is_under_way("vm-web", Instant(7)));
        file.end("vm-web", Instant(9));
        assert!(file.is_under_way("vm-web", Instant(8)));
        assert!(!file.is_under_way("vm-web", Instant(9)));
        file.record_failback("vm-db", 7);
        let again = PlacementFile::open(&dir, &[]);
        assert_eq!(again.mark("vm-web"), Some(mark(Chosen::Away)));
        assert!(!again.is_under_way("vm-web", Instant(0)));
        assert_eq!(again.went("vm-db"), [7]);
        assert!(again.clear("vm-web").unwrap());
        assert!(!again.clear("vm-web").unwrap());
        assert_eq!(PlacementFile::open(&dir, &[]).mark("vm-web"), None);
    }

    #[test]
    fn of_two_orders_the_end_of_one_says_nothing_about_the_other() {
        let file = PlacementFile::default();
        file.begin("vm-web", mark(Chosen::Here));
        file.begin("vm-web", mark(Chosen::Here));
        file.end("vm-web", Instant(5));
        file.forget_ended(Instant(9));
        assert!(file.is_under_way("vm-web", Instant(9)));
        assert_eq!(file.mark("vm-web"), Some(mark(Chosen::Here)));
        file.end("vm-web", Instant(10));
        assert!(!file.is_under_way("vm-web", Instant(10)));
    }

    #[test]
    fn a_mark_holds_in_memory_where_it_cannot_be_kept() {
        let file = PlacementFile::open(Path::new("/nonexistent/state"), &[]);
        file.begin("vm-web", mark(Chosen::Away));
        assert_eq!(file.mark("vm-web"), Some(mark(Chosen::Away)));
    }

    #[test]
    fn what_a_full_disk_did_not_take_is_written_once_there_is_room() {
        let dir = TestDir::new("placement-full");
        let file = PlacementFile::open(&dir, &[]);
        // Stands for a full disk: the new text cannot be written.
        let obstacle = dir.join(format!("{NAME}.new"));
        fs::create_dir(&obstacle).unwrap();
        file.begin("vm-web", mark(Chosen::Away));
        assert!(file.write_again().is_err());
        assert_eq!(PlacementFile::open(&dir, &[]).mark("vm-web"), None);
        fs::remove_dir(&obstacle).unwrap();
        file.write_again().unwrap();
        let kept = PlacementFile::open(&dir, &[]).mark("vm-web");
        assert_eq!(kept, Some(mark(Chosen::Away)));
    }

    #[test]
    fn a_clock_that_was_ahead_is_mended_in_the_file_too() {
        let dir = TestDir::new("placement-clock");
        let file = PlacementFile::open(&dir, &[]);
        file.record_failback("vm-web", 7);
        file.record_failback("vm-web", 9_000);
        file.note_clock("vm-web", 100);
        assert_eq!(PlacementFile::open(&dir, &[]).went("vm-web"), [7, 100]);
        file.forget_last_failback("vm-web");
        assert_eq!(PlacementFile::open(&dir, &[]).went("vm-web"), [7]);
    }

    #[test]
    fn every_state_reads_as_it_was_written_and_cut_off_it_is_damaged_or_says_less() {
        let mut known = Records::default();
        known.marks.insert("vm-a".to_owned(), mark(Chosen::Away));
        known.marks.insert("vm-b".to_owned(), mark(Chosen::Here));
        known.went.insert("vm-a".to_owned(), vec![1, 2, 3]);
        let trial = |came, failed: Option<&str>| Trial {
            came,
            failed: failed.map(str::to_owned),
            ran: !came,
        };
        known.boot = Some("7".to_owned());
        known.trials.insert("vm-a".to_owned(), trial(true, None));
        let why = Some("it could not be started: no br7");
        known.trials.insert("vm-b".to_owned(), trial(true, why));
        known.trials.insert("vm-c".to_owned(), trial(false, why));
        let whole = text(&known);
        assert_eq!(parse(&whole), Some(known));
        for len in 0..whole.len() {
            let cut = parse(&whole[..len]);
            assert!(cut.is_none() || whole[..len].ends_with('\n'), "{cut:?}");
        }
        for line in [
            "away",
            "away a",
            "away a x by",
            "away a 1",
            "went a 1 by",
            "far a 1 by",
            "failed a",
        ] {
            assert_eq!(parse(&format!("{HEAD}\n{line}\n")), None, "{line}");
        }
    }

    #[test]
    fn what_cannot_be_read_is_never_overwritten_and_holds_until_up_names_the_resource() {
        for content in ["twinblk-placement 1\nawa", "twinblk-placement 2\n", ""] {
            let dir = TestDir::new("placement-damaged");
            fs::write(dir.join(NAME), content).unwrap();
            let file = PlacementFile::open(&dir, &[]);
            let chosen = |name| file.mark(name).map(|mark| mark.chosen);
            // What the placement thread does on its own.
            for name in ["vm-web", "vm-db"] {
                assert!(!file.end_mark(name).unwrap());
                file.record_failback(name, 7);
                file.note_clock(name, 1);
                assert_eq!(chosen(name), Some(Chosen::Unknown));
            }
            file.begin("vm-db", mark(Chosen::Away));
            file.end("vm-db", Instant(0));
            assert!(file.clear("vm-web").unwrap());
            assert_eq!(
                (chosen("vm-web"), chosen("vm-db")),
                (None, Some(Chosen::Away))
            );
            assert!(file.end_mark("vm-db").unwrap());
            assert_eq!(chosen("vm-db"), Some(Chosen::Unknown));
            assert_eq!(fs::read_to_string(dir.join(NAME)).unwrap(), content);
            assert!(PlacementFile::open(&dir, &[]).mark("vm-web").is_some());
        }
    }

    #[test]
    fn what_is_remembered_of_a_guest_outlasts_the_daemon_until_it_is_nothing() {
        let dir = TestDir::new("placement-trials");
        let trial = Trial {
            came: true,
            failed: Some("error: no br7\nerror: more".to_owned()),
            ran: false,
        };
        PlacementFile::open(&dir, &[]).note_trial("vm-web", &trial);
        let file = PlacementFile::open(&dir, &[]);
        assert_eq!(
            file.trial("vm-web").failed.unwrap(),
            "error: no br7 error: more"
        );
        file.note_trial("vm-web", &Trial::default());
        let text = fs::read_to_string(dir.join(NAME)).unwrap();
        assert_eq!(text, format!("{HEAD}\n"));

        // The host was booted since.
        let old = format!("{HEAD}\ncame vm-web\nfailed vm-web no br7\nboot 7\n");
        fs::write(dir.join(NAME), old).unwrap();
        let trial = PlacementFile::open(&dir, &[]).trial("vm-web");
        assert_eq!((trial.came, trial.failed), (true, None));
    }

    #[test]
    fn went_is_bounded() {
        let file = PlacementFile::default();
        for second in 0..10 {
            file.record_failback("vm-web", second);
        }
        assert_eq!(file.went("vm-web"), [7, 8, 9]);
    }

    #[test]
    fn a_stored_refusal_for_newer_data_is_told_from_other_failures() {
        let dir = TestDir::new("placement-newer");
        let lines = "failed web what it wrote last is only on kvm-a\nfailed db no br7\n";
        let file = PlacementFile::open(&dir, &[]);
        for (name, trial) in parse(&format!("{HEAD}\n{lines}")).unwrap().trials {
            file.note_trial(&name, &trial);
        }
        assert!(file.failed_for_newer_data("web") && !file.failed_for_newer_data("db"));
    }
}
