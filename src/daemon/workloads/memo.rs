//! Keeps a guest's [`Memo`] and [`ExitMemo`] for the next daemon process, in a small file of the run directory. Once
//! the host has booted it no longer counts, even if the run directory is on a disk.
//!
//! ```text
//! domain web
//! boot 1b4e28ba2fa111d2883f0016d3cca427
//! by-hand
//! in-hand
//! was-away
//! made
//! incoming
//! departs
//! asked 81234567890
//! destroyed 81234567890
//! exits {"watched":null,"last":"shutdown","unacknowledged":"shutdown"}
//! ```
//!
//! Times are those of the clock that counts since the host booted, in nanoseconds. Other lines are ignored: a newer
//! version may have written them.
//!
//! The memo is what the guest's state machine cannot learn again from libvirt:
//!
//! | line | meaning |
//! |---|---|
//! | `by-hand` | a user switched the guest off, so it stays off |
//! | `in-hand` | another client used the volume while the guest was off, so only an operator starts it |
//! | `was-away` | the guest has not run here since the peer served its volume |
//! | `made` | twinblk created it paused, and may resume it |
//! | `incoming`, `departs` | it is the unconfirmed target, or the source, of a live migration |
//! | `asked` | when twinblk last asked it to shut down |
//! | `destroyed` | when twinblk last told the hypervisor to destroy it |
//! | `exits` | how its processes have ended |

use std::io;
use std::path::Path;

use replicator::io::clock;
use replicator::types::Instant;

use twinblk_os::state_file::{Format, Kind, StateFile};
use twinblk_policy::guests::{ExitMemo, Memo};

/// The file of one guest, and its content.
pub(super) struct MemoFile {
    file: StateFile<String>,
    /// First lines of the file: which guest it is about, and in which boot of the host.
    head: String,
    known: Memo,
    exits: ExitMemo,
}

impl MemoFile {
    /// Reads the file that the previous daemon process left for `domain`, the guest of `resource`. It is in `dir`, the
    /// directory of the guardians' sockets. If there is none, nothing is known.
    pub(super) fn open(dir: &Path, resource: &str, domain: &str) -> Self {
        let file = Kind::volatile(Format::TEXT).at(dir, &format!("{resource}.memo"));
        // Without a boot id the daemon would not have started.
        let head = head(domain, clock::boot_id().unwrap_or_default());
        let text = file.load(String::new).unwrap_or_default();
        Self {
            file,
            known: parse(&text, &head),
            exits: parse_exits(&text, &head).unwrap_or_default(),
            head,
        }
    }

    /// What is known of the guest.
    pub(super) fn known(&self) -> Memo {
        self.known
    }

    /// What is known of its exits.
    pub(super) fn exits(&self) -> ExitMemo {
        self.exits
    }

    /// Takes what is known now, and writes the file if that is news.
    pub(super) fn note(&mut self, memo: Memo, exits: ExitMemo) {
        if (self.known, self.exits) == (memo, exits) {
            return;
        }
        (self.known, self.exits) = (memo, exits);
        if let Err(error) = self.write() {
            tracing::warn!(
                %error,
                file = %self.file.path().display(),
                "if the daemon restarts now, it may start a guest that somebody switched off, or leave a new one paused"
            );
        }
    }

    fn write(&self) -> io::Result<()> {
        if self.known == Memo::default() && self.exits == ExitMemo::default() {
            return self.file.remove();
        }
        let exits = serde_json::to_string(&self.exits)?;
        let text = format!("{}exits {exits}\n", text(&self.head, &self.known));
        self.file.write(&text)
    }
}

fn head(domain: &str, boot: u128) -> String {
    format!("domain {domain}\nboot {boot:032x}\n")
}

fn text(head: &str, memo: &Memo) -> String {
    let mut text = head.to_owned();
    for (is_so, word) in [
        (memo.by_hand, "by-hand\n"),
        (memo.in_hand, "in-hand\n"),
        (memo.was_away, "was-away\n"),
        (memo.is_being_created, "made\n"),
        (memo.is_incoming, "incoming\n"),
        (memo.departs, "departs\n"),
    ] {
        text += if is_so { word } else { "" };
    }
    for (at, word) in [
        (memo.asked_to_go, "asked"),
        (memo.destroyed_at, "destroyed"),
    ] {
        text.extend(at.map(|at| format!("{word} {}\n", at.0)));
    }
    text
}

/// The memo in `text`, if that begins with `head`. Otherwise the configuration names another domain by now, or the host
/// has booted.
fn parse(text: &str, head: &str) -> Memo {
    let mut memo = Memo::default();
    for line in text.strip_prefix(head).unwrap_or_default().lines() {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("by-hand", _) => memo.by_hand = true,
            ("in-hand", _) => memo.in_hand = true,
            ("was-away", _) => memo.was_away = true,
            ("made", _) => memo.is_being_created = true,
            ("incoming", _) => memo.is_incoming = true,
            ("departs", _) => memo.departs = true,
            ("asked", at) => memo.asked_to_go = at.parse().ok().map(Instant),
            ("destroyed", at) => memo.destroyed_at = at.parse().ok().map(Instant),
            _ => {}
        }
    }
    memo
}

/// Like [`parse`], for the exits.
fn parse_exits(text: &str, head: &str) -> Option<ExitMemo> {
    let mut lines = text.strip_prefix(head)?.lines();
    serde_json::from_str(lines.find_map(|line| line.strip_prefix("exits "))?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn the_next_daemon_process_knows_what_this_one_did() {
        let dir = TestDir::new("memo");
        let guardians = dir.join("guardian");
        let open = |domain| MemoFile::open(&guardians, "vm-web", domain);
        assert_eq!(open("web").known(), Memo::default());
        let asked_to_go = Some(Instant(81_234_567_890));
        for bits in 0..=u8::MAX {
            let memo = Memo {
                by_hand: bits & 1 != 0,
                in_hand: bits & 2 != 0,
                is_being_created: bits & 4 != 0,
                asked_to_go: asked_to_go.filter(|_| bits & 8 != 0),
                was_away: bits & 16 != 0,
                is_incoming: bits & 32 != 0,
                departs: bits & 64 != 0,
                destroyed_at: (bits & 128 != 0).then_some(Instant(7)),
            };
            open("web").note(memo, ExitMemo::default());
            assert_eq!(open("web").known(), memo);
            assert_eq!(open("web-q35").known(), Memo::default(), "another guest");
        }
        let exits = r#"{"last":{"killed":"lease-over"},"unacknowledged":"crashed"}"#;
        let exits: ExitMemo = serde_json::from_str(exits).unwrap();
        open("web").note(Memo::default(), exits);
        assert_eq!(open("web").exits(), exits);
        assert_eq!(open("web-q35").exits(), ExitMemo::default());
        open("web").note(Memo::default(), ExitMemo::default());
        assert_eq!(std::fs::read_dir(&guardians).unwrap().count(), 0);
    }

    #[test]
    fn lines_of_a_newer_version_and_damaged_ones_are_ignored() {
        let head = head("web", 7);
        let memo = parse(&format!("{head}mood good\nasked soon\n\nin-hand\n"), &head);
        let in_hand = Memo {
            in_hand: true,
            ..Memo::default()
        };
        assert_eq!(memo, in_hand);
        assert_eq!(parse("", &head), Memo::default());
    }

    /// Story: the run directory was on a disk. At a shutdown libvirt had switched off every guest, and after the boot
    /// all of them stayed off, as if somebody wanted that.
    #[test]
    fn what_was_noted_before_the_host_booted_does_not_count() {
        let by_hand = Memo {
            by_hand: true,
            ..Memo::default()
        };
        let text = text(&head("web", 7), &by_hand);
        assert_eq!(parse(&text, &head("web", 7)), by_hand);
        assert_eq!(parse(&text, &head("web", 8)), Memo::default());
    }
}
