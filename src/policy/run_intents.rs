//! Records which workloads (guests and services) are meant to stay off, and whether both hosts agree on that.
//!
//! An *intent* is the latest `start` or `stop` of one workload, ordered so that the newer one wins. Each host stores
//! its intents in a file, and sends them to its peer in a [`PowerReport`], so that a failover does not start a stopped
//! guest. An intent is *unknown* if the file was unreadable; the workload then stays off until the peer or an operator
//! supplies one.
//!
//! Storing can fail. For example, a guest is stopped, the peer's root disk fills up, and the guest is started again. If
//! the peer kept to the stop in its file, a failover would leave the guest off. So a host follows the newest intent
//! that it has heard of, whether or not it could store that, and an intent is agreed only once the peer reports it as
//! stored.
//!
//! The report separates `intents`, which the sender has stored, from `unsaved_intents`, which it has only in memory.

use std::collections::BTreeMap;

use twinblk_api::{PowerReport, RunIntent};

/// The intent for each resource, by name. An entry stays after a `start`, or the peer's older stop would win the next
/// merge.
pub type Intents = BTreeMap<String, RunIntent>;

/// The intents of one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunIntents {
    /// The intents that this host follows.
    current: Intents,
    /// The intents that its file has.
    stored: Intents,
}

/// What the peer has reported about an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    /// It has stored this intent or a later one.
    Stored,
    /// It follows the intent until its daemon restarts.
    InMemory,
    /// It may not know the intent.
    Missing,
}

impl RunIntents {
    /// The intents of a daemon that has just read `stored` from its file.
    pub fn from_file(stored: Intents) -> Self {
        let current = stored.clone();
        Self { current, stored }
    }

    /// The intents that this host follows.
    pub fn current(&self) -> &Intents {
        &self.current
    }

    /// Whether an operator has stopped the workload of this resource.
    pub fn stays_off(&self, resource: &str) -> bool {
        self.current.get(resource).is_some_and(|own| own.stopped)
    }

    /// Whether the workload stays off because it was shut down without a command.
    pub fn is_switched_off(&self, resource: &str) -> bool {
        let intent = self.current.get(resource);
        intent.is_some_and(|intent| intent.is_switched_off)
    }

    /// Records that the workload was shut down without a command.
    pub fn set_switched_off(&mut self, resource: &str, unix_millis: u64) {
        let intent = self.current.entry(resource.to_owned()).or_default();
        *intent = intent.next(/* stopped */ true, unix_millis);
        intent.is_switched_off = true;
    }

    /// Whether the workload stays off only because its intent is lost.
    pub fn is_unknown(&self, resource: &str) -> bool {
        self.current.get(resource) == Some(&RunIntent::UNKNOWN)
    }

    /// Records an operator's `start` or `stop`.
    pub fn set(&mut self, resource: &str, stopped: bool, unix_millis: u64) {
        let intent = self.current.entry(resource.to_owned()).or_default();
        *intent = intent.next(stopped, unix_millis);
    }

    /// Reverts a `start` of a workload whose intent was unknown before. Recording a stop instead would overrule the
    /// peer's intent.
    pub fn set_unknown(&mut self, resource: &str) {
        self.current.insert(resource.to_owned(), RunIntent::UNKNOWN);
    }

    /// Adopts the peer's intents that are newer. They replace the unknown ones, unless the peer has lost those, too.
    pub fn merge(&mut self, theirs: &PowerReport) {
        // After a downgrade, the peer reports the unknown intents of its file like any others.
        let is_lost = |resource: &String| {
            theirs.unknown_intents.contains(resource)
                || theirs.intents.get(resource) == Some(&RunIntent::UNKNOWN)
        };
        self.current
            .retain(|resource, intent| *intent != RunIntent::UNKNOWN || is_lost(resource));
        let reported = theirs.intents.iter().chain(&theirs.unsaved_intents);
        for (resource, intent) in reported.filter(|(_, intent)| **intent != RunIntent::UNKNOWN) {
            let own = self.current.entry(resource.clone()).or_default();
            *own = (*own).max(*intent);
        }
    }

    /// Whether the file has all of [`Self::current`].
    pub fn is_stored(&self) -> bool {
        self.current == self.stored
    }

    /// Notes that [`Self::current`] has become durable.
    pub fn note_stored(&mut self) {
        self.stored.clone_from(&self.current);
    }

    /// Adds the intents to a report for the peer.
    pub fn report_in(&self, report: &mut PowerReport) {
        report.intents.clone_from(&self.stored);
        // Unknown intents go into a list of their own. An older peer would read them as stops, and fail no guest over.
        (report.intents).retain(|_, intent| *intent != RunIntent::UNKNOWN);
        let unknown = self.current.keys().filter(|name| self.is_unknown(name));
        report.unknown_intents = unknown.cloned().collect();
        report.unsaved_intents.clone_from(&self.current);
        (report.unsaved_intents)
            .retain(|resource, intent| self.stored.get(resource) != Some(intent));
    }

    /// What the peer's report says about the current intent for `resource`.
    pub fn receipt(&self, resource: &str, theirs: &PowerReport) -> Receipt {
        let own = self.current.get(resource);
        if theirs.intents.get(resource) >= own {
            Receipt::Stored
        } else if theirs.unsaved_intents.get(resource) >= own {
            Receipt::InMemory
        } else {
            Receipt::Missing
        }
    }

    /// Whether the workload was started after a stop, and the peer may not know that.
    pub fn has_start_unknown_to_peer(&self, resource: &str, theirs: &PowerReport) -> bool {
        !self.stays_off(resource) && self.receipt(resource, theirs) == Receipt::Missing
    }

    /// Whether the peer would do the opposite of the current intent after a failover, although it was `offered` that
    /// intent. An intent that is still on its way does not count.
    pub fn is_unconfirmed(&self, resource: &str, offered: &Intents, theirs: &PowerReport) -> bool {
        let followed = (theirs.intents.get(resource)).max(theirs.unsaved_intents.get(resource));
        offered.get(resource) == self.current.get(resource)
            && !self.is_unknown(resource)
            && self.receipt(resource, theirs) == Receipt::Missing
            && followed.is_some_and(|intent| intent.stopped) != self.stays_off(resource)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(intents: &RunIntents) -> PowerReport {
        let mut report = PowerReport::default();
        intents.report_in(&mut report);
        report
    }

    /// Both hosts have stored a stop of `web`, and the first has started it since.
    fn started_on_one_host() -> (RunIntents, RunIntents) {
        let mut own = RunIntents::default();
        own.set("web", true, 100);
        own.note_stored();
        let peer = own.clone();
        own.set("web", false, 200);
        (own, peer)
    }

    #[test]
    fn a_start_counts_at_once_and_is_agreed_when_it_is_stored() {
        let (own, mut peer) = started_on_one_host();
        assert_eq!(own.receipt("web", &report(&peer)), Receipt::Missing);
        assert!(own.has_start_unknown_to_peer("web", &report(&peer)));

        peer.merge(&report(&own));
        assert!(!peer.stays_off("web") && !peer.is_stored());
        assert!(report(&peer).intents["web"].stopped);
        assert_eq!(own.receipt("web", &report(&peer)), Receipt::InMemory);
        assert!(!own.has_start_unknown_to_peer("web", &report(&peer)));

        peer.note_stored();
        assert_eq!(own.receipt("web", &report(&peer)), Receipt::Stored);
        assert_eq!(report(&peer).unsaved_intents, Intents::new());
    }

    #[test]
    fn a_workload_that_was_never_stopped_needs_no_receipt() {
        let (own, _) = started_on_one_host();
        assert!(!own.has_start_unknown_to_peer("db", &PowerReport::default()));
        assert!(own.has_start_unknown_to_peer("web", &PowerReport::default()));
    }

    #[test]
    fn only_an_offered_intent_that_the_peer_would_undo_is_unconfirmed() {
        let (mut own, peer) = started_on_one_host();
        let theirs = report(&peer);
        assert!(!own.is_unconfirmed("web", peer.current(), &theirs));
        assert!(own.is_unconfirmed("web", own.current(), &theirs));

        own.set("web", true, 300);
        assert!(!own.is_unconfirmed("web", own.current(), &theirs));
        assert!(own.is_unconfirmed("web", own.current(), &PowerReport::default()));
    }

    #[test]
    fn a_lost_intent_of_a_downgraded_peer_neither_stops_nor_starts_anything() {
        let (mut own, mut theirs) = (RunIntents::default(), PowerReport::default());
        theirs.intents.insert("web".to_owned(), RunIntent::UNKNOWN);
        own.merge(&theirs);
        assert!(!own.stays_off("web"));
        own.set_unknown("web");
        own.merge(&theirs);
        assert!(own.is_unknown("web"));
    }
}
