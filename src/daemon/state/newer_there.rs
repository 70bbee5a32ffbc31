//! Remembers which guests have their newest data only on the other host, so that they are not started here from stale
//! data.
//!
//! After an external libvirt snapshot, a guest writes to an overlay file on its host. The replicated volume is then
//! older than that file, or half merged with it.
//!
//! The other host may die at any moment, so what it has said is kept in a small file of the state directory:
//!
//! ```text
//! twinblk-newer-there 1
//! vm-web kvm-a, where vda is /images/web.b
//! ```
//!
//! Invariant: a note ends only when the guest runs, on the other host from the volume, or here because an operator
//! started it. Any other news may be wrong: while a host shuts down, a guest that is off there may seem to be in order.
//!
//! A *note* is one line of that file. Its *place* is the text after the resource's name, which tells people where the
//! newest data are.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;
use twinblk_policy::guests::DataPlace;

/// Name of the file in the state directory.
pub(crate) const NAME: &str = "newer-there";

/// First line of the file.
const HEAD: &str = "twinblk-newer-there 1";

/// Begins the reason for not starting a guest whose newest data are in a file of the other host. Stored records of
/// failed starts have these words, too.
pub(crate) const NEWEST_ELSEWHERE: &str = "what it wrote last is only on ";

/// [`DataPlace::Lost`] in messages and in the file, whose format has only words for a place.
const UNKNOWN_PLACE: &str =
    "the other host if it has an external snapshot there; the record of that is lost";

const KIND: Kind<BTreeMap<String, DataPlace>> =
    Kind::new(Format::new(text, parse), OnDamage::SetAside, OnFull::Retry);

/// Where the newest data are, by resource.
#[derive(Debug, Default)]
pub(crate) struct NewerThere {
    places: Stored<BTreeMap<String, DataPlace>>,
    reports: Guarded<ReportCount>,
}

/// Counts the peer's unsolicited reports of newer data. An answer of the peer is ignored if this count has changed
/// since the question, since the answer may be older than such a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReportCount(u64);

impl NewerThere {
    /// Reads the file. An unreadable one may have named any of the resources in `with_guest`.
    pub(crate) fn open<'a>(dir: &Path, with_guest: impl IntoIterator<Item = &'a str>) -> Self {
        let unknown = |name: &str| (name.to_owned(), DataPlace::Lost);
        let assume = || with_guest.into_iter().map(unknown).collect();
        Self {
            places: Stored::open(KIND.at(dir, NAME), assume),
            reports: Guarded::default(),
        }
    }

    pub(crate) fn report_count(&self) -> ReportCount {
        *self.reports.lock()
    }

    /// Like [`Self::note`], for an unsolicited report of the peer.
    pub(crate) fn note_told(&self, resource: &str, place: String) -> bool {
        let mut report_count = self.reports.lock();
        report_count.0 += 1;
        self.note(resource, Some(place))
    }

    /// Ends a note because the peer has answered that the guest writes to its volume again. `asked` is the count of
    /// unsolicited reports from before the question. If one has arrived since, the answer may be older, and is ignored.
    /// Returns whether a note has ended.
    pub(crate) fn end(&self, resource: &str, asked: ReportCount) -> bool {
        let report_count = self.reports.lock();
        *report_count == asked && self.note(resource, None)
    }

    /// Where the newest data of the resource's guest are, if that is not the volume.
    pub(crate) fn place(&self, resource: &str) -> Option<DataPlace> {
        self.places.get().get(resource).cloned()
    }

    /// Whether nothing is noted, neither in memory nor in the file.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.get().is_empty() && !self.places.is_unsaved()
    }

    /// Notes where the newest data of the resource's guest are; `None`: in the volume. Returns whether that is news.
    pub(crate) fn note(&self, resource: &str, place: Option<String>) -> bool {
        let place = place.map(DataPlace::Known);
        if self.place(resource) == place {
            self.places.save().ok();
            return false;
        }
        if let Err(error) = self.places.set(resource, place) {
            tracing::error!(%error, resource, "where its guest has its newest data is kept in memory only");
        }
        true
    }

    /// Writes the file again if the last write failed.
    pub(crate) fn write_again(&self) -> io::Result<()> {
        self.places.save()
    }

    /// Ends the note because the resource's guest runs here. twinblk starts no guest that has a note, so an operator
    /// has started it, and has given up the data on the other host.
    pub(crate) fn note_started(&self, resource: &str) {
        let place = self.place(resource);
        self.note(resource, None);
        if let Some(DataPlace::Known(place)) = place {
            tracing::warn!(
                resource,
                "somebody started its guest here without its newest data, which are only on {place}"
            );
        }
    }
}

pub(crate) fn place_words(place: &DataPlace) -> &str {
    match place {
        DataPlace::Known(words) => words,
        DataPlace::Lost => UNKNOWN_PLACE,
    }
}

fn text(known: &BTreeMap<String, DataPlace>) -> String {
    let mut text = format!("{HEAD}\n");
    for (resource, place) in known {
        text += &format!("{resource} {}\n", place_words(place));
    }
    text
}

fn parse(text: &str) -> Option<BTreeMap<String, DataPlace>> {
    let entry = |line: &str| {
        let (resource, place) = line.split_once(' ')?;
        let place = match place {
            UNKNOWN_PLACE => DataPlace::Lost,
            words => DataPlace::Known(words.to_owned()),
        };
        Some((resource.to_owned(), place))
    };
    super::lines_after(HEAD, text)?.map(entry).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use test_common::TestDir;

    const PLACE: &str = "kvm-a, where vda is /images/web.b";

    /// Story: the other host dies after it was heard, and this one restarts before it takes over.
    #[test]
    fn an_answer_does_not_end_a_note_that_is_newer_than_its_question() {
        let dir = TestDir::new("newer-there-told");
        let notes = NewerThere::open(&dir, []);
        let asked = notes.report_count();
        notes.note_told("vm-web", "kvm-a".to_owned());
        assert!(!notes.end("vm-web", asked) && notes.place("vm-web").is_some());
        assert!(notes.end("vm-web", notes.report_count()));
    }

    #[test]
    fn what_was_heard_outlasts_both_hosts_until_it_is_over() {
        let dir = TestDir::new("newer-there");
        let open = || NewerThere::open(&dir, ["vm-web"]);
        assert_eq!(open().place("vm-web"), None);
        assert!(open().note("vm-web", Some(PLACE.to_owned())));
        assert!(!open().note("vm-web", Some(PLACE.to_owned())));
        open().note("vm-db", Some("kvm-a, where vdb is /b".to_owned()));
        assert_eq!(
            open().place("vm-web"),
            Some(DataPlace::Known(PLACE.to_owned()))
        );
        assert!(open().note("vm-web", None));
        assert_eq!(open().place("vm-web"), None);
        assert!(open().place("vm-db").is_some());
        // Half a line could name another resource.
        fs::write(dir.join(NAME), format!("{HEAD}\nvm-w")).unwrap();
        assert_eq!(open().place("vm-w"), None);
        assert_eq!(open().place("vm-web"), Some(DataPlace::Lost));
        let lost = BTreeMap::from([("vm-web".to_owned(), DataPlace::Lost)]);
        assert_eq!(parse(&text(&lost)), Some(lost));
        open().note_started("vm-web");
        assert!(open().is_empty());
    }

    /// Story: the root disk was full when a merge ended, so only the memory knew that. After the next restart a guest
    /// was not started, although nothing was missing here.
    #[test]
    fn a_note_that_could_not_be_written_is_written_later() {
        let dir = TestDir::new("newer-there-late");
        let state = dir.join("state");
        let notes = NewerThere::open(&state, []);
        assert!(notes.note("vm-web", Some(PLACE.to_owned())));
        fs::create_dir(&state).unwrap();
        assert!(!notes.note("vm-web", Some(PLACE.to_owned())), "no news");
        let kept = NewerThere::open(&state, []).place("vm-web");
        assert_eq!(kept, Some(DataPlace::Known(PLACE.to_owned())));

        let obstacle = state.join(format!("{NAME}.new"));
        fs::create_dir(&obstacle).unwrap();
        notes.note("vm-web", None);
        assert!(!notes.is_empty(), "the file still has it");
        fs::remove_dir(&obstacle).unwrap();
        notes.note("vm-web", None);
        assert!(notes.is_empty());
        assert_eq!(NewerThere::open(&state, []).place("vm-web"), None);
    }
}
