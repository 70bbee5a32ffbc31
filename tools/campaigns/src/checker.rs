//! Has the journal of a trial judged by another program, which knows nothing of the writer's rules: the simulator's
//! checker of histories (`tests/sim/src/bin/sim/journal.rs`).
//!
//! That is a program and no library here, so that the product's tools do not depend on the simulator.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use testkit::error::Result;
use testkit::journal::{self, Entry, Journal};
use testkit::pattern::{self, BLOCK_LEN};

/// Writes the history for the checker into a file beside the journal, and returns its path: the journal, and what each
/// disk holds in the blocks that were written. `loss_max` is that of [`testkit::verdict::judge_lossy`].
///
/// The checker excuses what was not flushed wherever caches were lost. So it hears of that only if a view has said it.
pub(crate) fn history(
    run: u64,
    journal: &Path,
    disks: &[PathBuf],
    loss_max: Option<u64>,
) -> Result<PathBuf> {
    let mut blocks = BTreeSet::new();
    let path = journal.with_file_name("history");
    let mut history = Journal::open(&path)?;
    let mut are_caches_lost = false;
    for entry in journal::read(journal)? {
        if let Entry::Sent { block, .. } = entry {
            blocks.insert(block);
        }
        let is_loss = matches!(entry, Entry::CachesLost { .. });
        are_caches_lost |= is_loss;
        if !is_loss || loss_max.is_some() {
            history.note(&entry)?;
        }
    }
    if let Some(count) = loss_max.filter(|max| *max > 0 || are_caches_lost) {
        history.note(&Entry::MayLose { count })?;
    }
    let mut bytes = [0; BLOCK_LEN];
    for (node, disk) in disks.iter().enumerate() {
        let disk = File::open(disk)?;
        for block in blocks.iter().copied() {
            disk.read_exact_at(&mut bytes, block * BLOCK_LEN as u64)?;
            let seen = pattern::decode(&bytes).sequence(run, block);
            history.note(&Entry::Held { block, seen, node })?;
        }
    }
    history.close()?;
    Ok(path)
}

/// Runs `program --journal HISTORY`; returns what it said if it did not succeed.
pub(crate) fn judge(program: &Path, history: &Path) -> io::Result<Option<String>> {
    let output = Command::new(program)
        .arg("--journal")
        .arg(history)
        .stdin(Stdio::null())
        // Ctrl-C is for the trials: a checker that it ended would look like one that found something.
        .process_group(0)
        .output()?;
    let words = [output.stdout, output.stderr].concat();
    let words = String::from_utf8_lossy(&words);
    Ok((!output.status.success()).then(|| format!("{} ({})", words.trim_end(), output.status)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use test_common::TestDir;
    use testkit::pattern::{Stamp, encode};

    #[test]
    fn the_history_ends_with_what_both_disks_hold() {
        let dir = TestDir::new("chaos-checker");
        let path = dir.join("journal");
        fs::write(&path, "w 1 2 0\na 1 0\nw 2 0 0\n").unwrap();
        let stamp = Stamp {
            run: 5,
            block: 2,
            sequence: 1,
        };
        let good = [vec![0; 2 * BLOCK_LEN], encode(stamp)].concat();
        let mut damaged = good.clone();
        damaged[2 * BLOCK_LEN] ^= 1;
        let disks = [dir.join("a.img"), dir.join("b.img")];
        fs::write(&disks[0], good).unwrap();
        fs::write(&disks[1], damaged).unwrap();
        let history = history(5, &path, &disks, Some(7)).unwrap();
        assert_eq!(
            fs::read_to_string(history).unwrap(),
            "w 1 2 0\na 1 0\nw 2 0 0\nl 7\nd 0 0 0\nd 2 1 0\nd 0 0 1\nd 2 - 1\n"
        );
    }

    /// Node 1 takes over, then every cache is lost, and node 1 serves again.
    #[test]
    fn the_checker_hears_of_lost_caches_only_if_a_view_has_told_of_a_loss() {
        let journal = "a 1 0\nf 1 1\np 1\na 2 1\n";
        for (name, loss_max, told) in [
            ("nothing", None, "a 1 0\nf 1 1\na 2 1\n"),
            ("caches", Some(0), "a 1 0\nf 1 1\np 1\na 2 1\nl 0\n"),
            ("both", Some(9), "a 1 0\nf 1 1\np 1\na 2 1\nl 9\n"),
        ] {
            let dir = TestDir::new(&format!("chaos-history-{name}"));
            let path = dir.join("journal");
            fs::write(&path, journal).unwrap();
            let history = history(5, &path, &[], loss_max).unwrap();
            assert_eq!(fs::read_to_string(history).unwrap(), told, "{name}");
        }
    }

    #[test]
    fn only_a_program_that_fails_has_found_something() {
        let judged = |program: &str| judge(Path::new(program), Path::new("journal")).unwrap();
        assert_eq!(judged("true"), None);
        assert!(judged("false").is_some());
    }
}
