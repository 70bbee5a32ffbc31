//! Turns the observations of `twinadm qualify --power-cut` into verdicts. No I/O.
//!
//! The administrator has pulled the plug of a host while numbered records were written to its replica, and consensus
//! votes to its voter store. After the boot, everything that the host had confirmed as durable must still be there.
//!
//! A loss is a failure however the host went down. The absence of a loss counts only if the host has booted, had not
//! closed its replica, and has got nothing from its peer since: a disk that ignores flushes survives a clean reboot,
//! and a resync repairs it.
//!
//! The records are made durable in two ways that take turns: by a flush, and by FUA alone. The *scratch resource* is
//! the temporary resource that holds them.

use std::time::Duration;

use twinblk_api::text::{duration, quoted};

use super::super::outcome::{Check, Figure, Unit};
use super::witness::{Closing, Replica, Vote};

/// How the wait for the cut and the boot has ended.
#[derive(Debug)]
pub(super) enum Ending {
    /// The host still ran after this time.
    NoCut(Duration),
    /// The host's daemon was not back after this time.
    NoReturn(Duration),
    /// The host is back, but has not rebooted.
    SameBoot,
    Booted(AfterBoot),
}

/// What the host had confirmed, and what it has after its boot.
#[derive(Debug)]
pub(super) struct AfterBoot {
    pub(super) confirmed_records: u64,
    pub(super) confirmed_vote: Option<Vote>,
    /// What the host has read from its own disk and metadata after the boot.
    pub(super) replica: Replica,
    /// How many of the missing records had only FUA to make them durable.
    pub(super) missing_after_last_flush: Option<u64>,
    /// At the cut, the newest confirmed records had been written with FUA, and no flush had followed them.
    pub(super) was_cut_during_fua: bool,
    /// The newest vote in the host's voter store after the boot, or why that cannot be read.
    pub(super) vote: Result<Option<Vote>, String>,
    /// The scratch resource has been connected since the boot, so a resync may have repaired it.
    pub(super) was_connected: bool,
}

/// Names for the messages. `host` loses power, and `node` runs the test. `state_dir`, on `state_disks`, has the voter
/// store.
pub(super) struct Locations {
    pub(super) node: String,
    pub(super) host: String,
    pub(super) disk: String,
    /// Whether the daemon passes FUA on to that disk, instead of flushing.
    pub(super) uses_fua: bool,
    pub(super) state_dir: String,
    pub(super) state_disks: Vec<String>,
}

/// How the host went down, as far as its metadata and its connection show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    /// The replica's metadata are still marked as open.
    Abrupt,
    /// The replica was closed cleanly.
    Orderly,
    /// The host was connected again before its disk was read.
    Resynced,
    /// The replica's metadata are lost, so it is unknown whether it was closed.
    Unknown,
}

/// What became of the confirmed records. A number counts the lost ones.
#[derive(Debug, PartialEq, Eq)]
enum RecordsFinding<'a> {
    Kept,
    Lost(u64),
    /// Only records that were written with FUA after the last flush are lost, so the disk ignores FUA.
    FuaLost(u64),
    Unreadable(&'a str),
    MetadataLost(&'a str),
    Unproven,
}

/// What became of the host's last confirmed vote.
#[derive(Debug, PartialEq, Eq)]
enum VotesFinding<'a> {
    Kept {
        view: u64,
    },
    Lost {
        confirmed: Vote,
        found: Option<Vote>,
    },
    Unreadable(&'a str),
    /// A later vote has replaced the evidence.
    Overwritten,
    Unproven,
}

impl AfterBoot {
    fn cut(&self) -> Cut {
        match self.replica.closing {
            _ if self.was_connected => Cut::Resynced,
            Ok(Closing::LeftOpen) => Cut::Abrupt,
            Ok(Closing::Closed) => Cut::Orderly,
            Err(_) => Cut::Unknown,
        }
    }

    fn records(&self, uses_fua: bool) -> RecordsFinding<'_> {
        match (&self.replica.missing_records, &self.replica.closing) {
            (Err(why), _) => RecordsFinding::Unreadable(why),
            (Ok(count @ 1..), _) if uses_fua && self.missing_after_last_flush == Some(*count) => {
                RecordsFinding::FuaLost(*count)
            }
            (Ok(count @ 1..), _) => RecordsFinding::Lost(*count),
            (_, Err(why)) => RecordsFinding::MetadataLost(why),
            _ if self.cut() == Cut::Abrupt && self.confirmed_records > 0 => RecordsFinding::Kept,
            _ => RecordsFinding::Unproven,
        }
    }

    fn votes(&self) -> VotesFinding<'_> {
        let Some(confirmed) = self.confirmed_vote else {
            return VotesFinding::Unproven;
        };
        let found = match &self.vote {
            Ok(found) => *found,
            Err(why) => return VotesFinding::Unreadable(why),
        };
        match found.filter(|vote| vote.round >= confirmed.round && vote.view >= confirmed.view) {
            None => VotesFinding::Lost { confirmed, found },
            Some(_) if self.cut() != Cut::Abrupt => VotesFinding::Unproven,
            // A view is the voters' agreed list of in-sync replicas. A vote for one without this host was cast after
            // the cut, so it proves nothing about earlier votes.
            Some(vote) if !vote.is_in_sync => VotesFinding::Overwritten,
            Some(_) => VotesFinding::Kept {
                view: confirmed.view,
            },
        }
    }
}

/// The checks to report for this ending.
pub(super) fn checks(ending: &Ending, locations: &Locations) -> Vec<Check> {
    let Locations {
        host, state_dir, ..
    } = locations;
    let checks = match ending {
        Ending::NoCut(waited) => vec![no_proof(
            &format!("it still runs after {}", duration(waited.as_secs())),
            host,
        )],
        Ending::SameBoot => vec![no_proof(
            "it has not booted: only its daemon, its disk or its network was away",
            host,
        )],
        Ending::NoReturn(waited) => {
            let waited = duration(waited.as_secs());
            let message = format!("nothing is proven: its daemon is not back after {waited}");
            vec![Check::failed("power-cut", message).next(format!(
                "read the journal of twinblkd on {host}. If it does not boot, or its voter store is damaged (E1006), \
                 the disk under {state_dir} has lost flushed writes: see recovery.md"
            ))]
        }
        Ending::Booted(after_boot) => {
            let cut = cut_check(after_boot.cut(), host);
            let records = records_check(
                &after_boot.records(locations.uses_fua),
                after_boot.confirmed_records,
                locations,
            );
            let votes = votes_check(&after_boot.votes(), locations);
            let is_fua_untested = locations.uses_fua
                && !after_boot.was_cut_during_fua
                && after_boot.records(true) == RecordsFinding::Kept;
            let fua = is_fua_untested.then(|| {
                Check::warning("fua", "the cut came right after a flush, so it does not show that the disk honours FUA")
                    .next(format!("twinadm qualify --power-cut {host}"))
            });
            [cut, records, votes].into_iter().chain(fua).collect()
        }
    };
    checks.into_iter().map(|check| check.about(host)).collect()
}

/// The check for a run that has proved nothing. It fails, so that no script takes the run for a pass.
fn no_proof(why: &str, host: &str) -> Check {
    Check::failed("power-cut", format!("nothing is proven: {why}")).next(format!(
        "repeat the command, and pull all power cords of {host} when it says so"
    ))
}

fn cut_check(cut: Cut, host: &str) -> Check {
    match cut {
        Cut::Abrupt => Check::passed(
            "power-cut",
            "it has booted without a shutdown; a reset looks the same, but leaves the disks their power",
        ),
        Cut::Orderly => no_proof("it was shut down in order", host),
        Cut::Resynced => no_proof("it was connected again before its disk was read", host),
        Cut::Unknown => Check::skipped(
            "power-cut",
            "it has booted, but has lost the metadata that shows how it went down",
        ),
    }
}

fn records_check(finding: &RecordsFinding<'_>, confirmed: u64, locations: &Locations) -> Check {
    const ID: &str = "flushed-records";
    let Locations {
        node, host, disk, ..
    } = locations;
    // The advice repeats `node drain`, since the disk may have lost the record of the drain too.
    let repair = format!(
        "Other replicas on {host} may be damaged, too, so keep it drained and repair them: twinadm node drain {host}; \
         then twinadm wait-sync all; then twinadm verify all --repair --keep {node} --wait"
    );
    let failed = |message: String| {
        Check::failed(ID, message).next(format!(
            "turn off the write cache of that disk or its controller, or replace it. {repair}"
        ))
    };
    let check = match finding {
        RecordsFinding::Kept => {
            Check::passed(ID, format!("all {confirmed} flushed records are on {disk}"))
        }
        RecordsFinding::Lost(count) => failed(format!(
            "the disk under {disk} acknowledges flushes which it has not made: {count} of {confirmed} flushed records \
             are lost"
        ))
        .with(Figure::new("lost records", *count as f64, Unit::Count)),
        RecordsFinding::FuaLost(count) => {
            let message = format!(
                "the disk under {disk} ignores FUA: it has every record up to the last flush, but has lost {count} \
                 that were written with FUA after it"
            );
            let next = format!(
                "to use flushes instead: twinadm set disk.fua false\n{repair}\n\
                 to show that flushes suffice: twinadm qualify --power-cut {host}"
            );
            let lost = Figure::new("lost records", *count as f64, Unit::Count);
            Check::failed(ID, message).next(next).with(lost)
        }
        RecordsFinding::Unreadable(why) => failed(format!(
            "{disk} cannot be read ({why}): its disk is missing, or acknowledges flushes which it has not made"
        )),
        RecordsFinding::MetadataLost(why) => failed(format!(
            "the disk of the metadata acknowledges flushes which it has not made: {why}"
        )),
        RecordsFinding::Unproven => {
            Check::skipped(ID, "no record is missing, but this cut proves nothing")
        }
    };
    check.with(Figure::new(
        "flushed records",
        confirmed as f64,
        Unit::Count,
    ))
}

fn votes_check(finding: &VotesFinding<'_>, locations: &Locations) -> Check {
    const ID: &str = "votes";
    let Locations {
        host,
        state_dir,
        state_disks,
        ..
    } = locations;
    let failed = |what: String| {
        let disks = match state_disks.is_empty() {
            true => String::new(),
            false => format!(" ({})", state_disks.join(", ")),
        };
        let message = format!(
            "the disk under {state_dir}{disks} acknowledges flushes which it has not made: {what}"
        );
        Check::failed(ID, message).next(format!(
            "turn off the write cache of that disk or its controller, or replace it. Other votes may be lost, too, so \
             on {host}: systemctl stop twinblkd && mv {} && systemctl start twinblkd; then twinadm up all; then \
             twinadm voter readmit {host}",
            moved_store(state_dir)
        ))
    };
    match finding {
        VotesFinding::Kept { view } => Check::passed(
            ID,
            format!("its last confirmed vote, on view {view}, is in {state_dir}"),
        ),
        VotesFinding::Lost {
            confirmed,
            found: Some(found),
        } => failed(format!(
            "its votes had reached view {} in round {}, and now end at view {} in round {}",
            confirmed.view, confirmed.round, found.view, found.round
        )),
        VotesFinding::Lost { confirmed, .. } => failed(format!(
            "its votes had reached view {}, and now all are lost",
            confirmed.view
        )),
        VotesFinding::Unreadable(why) => failed((*why).to_owned()),
        VotesFinding::Overwritten => {
            Check::skipped(ID, "it has voted again before its voter store was read")
                .next("repeat the command")
        }
        VotesFinding::Unproven => {
            Check::skipped(ID, "no vote is missing, but this cut proves nothing")
        }
    }
}

/// The arguments of `mv` that put the voter store aside.
fn moved_store(state_dir: &str) -> String {
    let store = format!("{state_dir}/voter-store");
    let store = quoted(&store);
    format!("{store} {store}.old")
}

#[cfg(test)]
mod tests {
    use super::super::super::outcome::Verdict::{self, Failed, Passed, Skipped};
    use super::*;

    const fn vote(round: u32, view: u64) -> Vote {
        Vote {
            round,
            view,
            is_in_sync: true,
        }
    }

    fn judged(ending: &Ending) -> Vec<Check> {
        let locations = Locations {
            node: "kvm-a".to_owned(),
            host: "kvm-b".to_owned(),
            disk: "/dev/vg0/scratch".to_owned(),
            uses_fua: true,
            state_dir: "/var/lib/twinblk".to_owned(),
            state_disks: vec!["sda".to_owned()],
        };
        checks(ending, &locations)
    }

    /// The checks after a cut of an honest host, with this change.
    fn after(change: impl FnOnce(&mut AfterBoot)) -> Vec<Check> {
        let mut after_boot = AfterBoot {
            confirmed_records: 600,
            confirmed_vote: Some(vote(9, 7)),
            replica: Replica {
                missing_records: Ok(0),
                closing: Ok(Closing::LeftOpen),
            },
            vote: Ok(Some(vote(9, 7))),
            was_connected: false,
            was_cut_during_fua: true,
            missing_after_last_flush: Some(0),
        };
        change(&mut after_boot);
        judged(&Ending::Booted(after_boot))
    }

    fn verdicts(checks: &[Check]) -> Vec<Verdict> {
        checks.iter().map(|it| it.verdict).collect()
    }

    #[test]
    fn an_honest_host_passes_even_with_votes_that_were_never_confirmed() {
        assert_eq!(verdicts(&after(|_| {})), [Passed; 3]);
        let ahead = after(|it| it.vote = Ok(Some(vote(11, 8))));
        assert_eq!(verdicts(&ahead), [Passed; 3]);
    }

    #[test]
    fn a_lost_record_or_volume_fails_and_names_its_disk() {
        for missing in [Ok(1), Err("No such file or directory".to_owned())] {
            let checks = after(|it| it.replica.missing_records = missing);
            assert_eq!(verdicts(&checks), [Passed, Failed, Passed]);
            assert!(checks[1].message.contains("/dev/vg0/scratch"));
            assert_eq!(checks[0].next, None, "it must stay drained");
            let next = checks[1].next.as_deref().unwrap();
            assert!(next.contains("verify all --repair --keep kvm-a"));
        }
        let checks = after(|it| it.replica.closing = Err("/dev/vg0/md is gone".to_owned()));
        assert_eq!(verdicts(&checks), [Skipped, Failed, Skipped]);
        assert!(checks[1].message.contains("/dev/vg0/md"));
    }

    #[test]
    fn a_cut_right_after_a_flush_does_not_vouch_for_fua() {
        let checks = after(|after_boot| after_boot.was_cut_during_fua = false);
        assert_eq!(
            verdicts(&checks),
            [Passed, Passed, Passed, Verdict::Warning]
        );
    }

    #[test]
    fn fua_is_blamed_only_if_it_is_used_and_no_flushed_record_is_lost() {
        for (missing, blames_fua) in [(9, true), (10, false)] {
            let checks = after(|after_boot| {
                after_boot.replica.missing_records = Ok(missing);
                after_boot.missing_after_last_flush = Some(9);
                assert_eq!(after_boot.records(false), RecordsFinding::Lost(missing));
            });
            assert_eq!(verdicts(&checks), [Passed, Failed, Passed]);
            let next = checks[1].next.as_deref().unwrap();
            assert_eq!(next.contains("twinadm set disk.fua false"), blames_fua);
        }
    }

    #[test]
    fn a_lost_promise_acceptance_or_store_fails_and_names_its_disk() {
        let own_promise_since = vote(10, 6);
        for found in [
            Ok(Some(vote(8, 7))),
            Ok(Some(own_promise_since)),
            Ok(None),
            Err("it is damaged".to_owned()),
        ] {
            let checks = after(|it| it.vote = found);
            assert_eq!(verdicts(&checks), [Passed, Passed, Failed]);
            assert!(checks[2].message.contains("/var/lib/twinblk (sda)"));
        }
    }

    #[test]
    fn without_an_abrupt_boot_nothing_passes() {
        let waited = Duration::from_secs(300);
        for ending in [
            Ending::NoCut(waited),
            Ending::NoReturn(waited),
            Ending::SameBoot,
        ] {
            assert_eq!(verdicts(&judged(&ending)), [Failed]);
        }
        let rebooted = after(|it| it.replica.closing = Ok(Closing::Closed));
        assert_eq!(verdicts(&rebooted), [Failed, Skipped, Skipped]);
        let resynced = after(|it| it.was_connected = true);
        assert_eq!(verdicts(&resynced), [Failed, Skipped, Skipped]);
    }

    #[test]
    fn a_loss_counts_even_after_an_orderly_stop() {
        let checks = after(|it| {
            (it.replica.closing, it.replica.missing_records) = (Ok(Closing::Closed), Ok(3));
            it.vote = Ok(None);
        });
        assert_eq!(verdicts(&checks), [Failed; 3]);
    }

    #[test]
    fn what_was_never_confirmed_or_is_overwritten_does_not_pass() {
        let nothing = after(|it| (it.confirmed_records, it.confirmed_vote) = (0, None));
        assert_eq!(verdicts(&nothing), [Passed, Skipped, Skipped]);
        let later = Vote {
            is_in_sync: false,
            ..vote(12, 9)
        };
        let overwritten = after(|it| it.vote = Ok(Some(later)));
        assert_eq!(verdicts(&overwritten), [Passed, Passed, Skipped]);
    }
}
