//! The inputs with which fuzzing begins: those that the tree keeps for each target (`tests/fuzz/corpora`), and those
//! that campaigns found on this machine.
//!
//! `cargo xtask run fuzz --keep-corpora` writes the first from both: the inputs that together reach most of the code, few and
//! small enough for every run of the tests.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::shares::share;
use super::{Targets, made};
use crate::{Outcome, Result, at, files, packed_corpus as packed, run};

/// Most bytes that the tree keeps for a target.
const BYTES_MAX: usize = 64 << 10;

/// Bytes before each input, for its length.
const HEAD_LEN: usize = 2;

/// The directories with inputs of a target: that for new ones, and that with those of the tree, a file each.
pub(super) fn inputs_of(name: &str) -> Result<[PathBuf; 2]> {
    let kept = made(&format!("kept/{name}"))?;
    unpack(name, &kept).map_err(at(&kept))?;
    Ok([made(&format!("corpora/{name}"))?, kept])
}

/// Writes the inputs that the tree has for a target into `dir`, a file each.
fn unpack(name: &str, dir: &Path) -> std::io::Result<()> {
    let file = file_of(name);
    if !file.exists() {
        return Ok(());
    }
    let bytes = fs::read(file)?;
    let mut inputs = packed::inputs(&bytes).into_iter().enumerate();
    inputs.try_for_each(|(nr, input)| fs::write(dir.join(nr.to_string()), input))
}

fn file_of(name: &str) -> PathBuf {
    run::root().join("tests/fuzz/corpora").join(name)
}

/// Chooses the inputs that the tree keeps, for every target.
pub(super) fn keep() -> Outcome {
    let targets = Targets::build()?;
    for name in &targets.names {
        let ran = run_all(&targets, name)?;
        let count = ran.len();
        let chosen = choose(ran, share(name).kept_max);
        let mut inputs = chosen.iter().map(files::read).collect::<Result<Vec<_>>>()?;
        inputs.sort();
        inputs.sort_by_key(Vec::len);
        let packed = pack(&inputs);
        println!(
            "{name}: {} of {count} inputs, {} bytes",
            inputs.len(),
            packed.len()
        );
        files::write(file_of(name), packed)?;
    }
    Ok(true)
}

/// An input, and what it reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ran {
    file: PathBuf,
    len: usize,
    /// libFuzzer's numbers of places in the code, and of how often they were reached.
    reached: Vec<u32>,
}

/// Runs all inputs of a target once. Those that break it are left out.
fn run_all(targets: &Targets, name: &str) -> Result<Vec<Ran>> {
    let merged = made(&format!("merged/{name}"))?;
    let (table, chosen) = (merged.join("table"), merged.join("chosen"));
    files::remove(&merged)?;
    // libFuzzer chooses, too, but without a limit. Here only its table is of use.
    let output = targets
        .command(name, &merged)?
        .args(["-merge=1", "-set_cover_merge=1"])
        .arg(format!("-merge_control_file={}", table.display()))
        .arg(files::dir(chosen)?)
        .args(inputs_of(name)?)
        .output()
        .map_err(at(name))?;
    let table = fs::read_to_string(&table).unwrap_or_default();
    let said = String::from_utf8_lossy(&output.stderr);
    parse(&table).with_context(|| format!("{name} did not say what its inputs reach:\n{said}"))
}

/// Parses libFuzzer's table: the number of files, how many of them are in the first directory, their paths, and then
/// lines such as `STARTED 0 123`, with the length of file 0, and `FT 0 17 4`, with what it reached.
fn parse(table: &str) -> Option<Vec<Ran>> {
    let mut lines = table.lines();
    let count: usize = lines.next()?.parse().ok()?;
    lines.next()?;
    let files: Vec<&str> = lines.by_ref().take(count).collect();
    let (mut ran, mut len) = (Vec::new(), 0);
    for line in lines {
        let (kind, numbers) = line.split_once(' ')?;
        let numbers = numbers.split_whitespace().map(str::parse::<u32>);
        let numbers: Vec<u32> = numbers.collect::<Result<_, _>>().ok()?;
        let (nr, rest) = numbers.split_first()?;
        match kind {
            "STARTED" => len = usize::try_from(*rest.first()?).ok()?,
            "FT" => ran.push(Ran {
                file: files.get(usize::try_from(*nr).ok()?)?.into(),
                len,
                reached: rest.to_vec(),
            }),
            _ => {}
        }
    }
    Some(ran)
}

/// The inputs that together reach most, within the limits.
fn choose(mut ran: Vec<Ran>, count_max: usize) -> Vec<PathBuf> {
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    // An input costs its bytes, and one of the places.
    let place = BYTES_MAX / count_max.max(1);
    while chosen.len() < count_max {
        ran.retain(|it| !it.reached.is_empty() && bytes + HEAD_LEN + it.len <= BYTES_MAX);
        let worth = |it: &Ran| {
            (
                it.reached.len() * BYTES_MAX / (place + it.len),
                Reverse(it.len),
            )
        };
        let Some(best) = (0..ran.len()).max_by_key(|nr| worth(&ran[*nr])) else {
            break;
        };
        let best = ran.swap_remove(best);
        bytes += HEAD_LEN + best.len;
        let reached: BTreeSet<u32> = best.reached.into_iter().collect();
        for other in &mut ran {
            other.reached.retain(|it| !reached.contains(it));
        }
        chosen.push(best.file);
    }
    chosen
}

/// Packs inputs as [`packed::inputs`] reads them.
fn pack(inputs: &[Vec<u8>]) -> Vec<u8> {
    let mut packed = Vec::new();
    for input in inputs {
        let len = u16::try_from(input.len()).expect("no target has longer inputs");
        packed.extend(len.to_be_bytes());
        packed.extend(input);
    }
    packed
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_campaign_begins_with_what_the_tree_has() {
        let dir = TestDir::new("fuzz-kept");
        unpack("nbd_client", &dir).unwrap();
        let kept = fs::read(file_of("nbd_client")).unwrap();
        let count = packed::inputs(&kept).len();
        assert!(count > 0);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), count);
    }

    #[test]
    fn packed_inputs_are_the_same_again() {
        let inputs = [b"".to_vec(), b"a".to_vec(), vec![7; 300]];
        assert_eq!(packed::inputs(&pack(&inputs)), inputs);
    }

    fn ran(file: &str, len: usize, reached: &[u32]) -> Ran {
        Ran {
            file: file.into(),
            len,
            reached: reached.to_vec(),
        }
    }

    #[test]
    fn an_input_that_broke_its_target_is_left_out() {
        let table = "3\n0\na\nb\nc\nSTARTED 0 5\nFT 0 17 4\nCOV 0 1\nSTARTED 1 6\nSTARTED 2 7\nFT 2\nCOV 2\n";
        assert_eq!(
            parse(table),
            Some(vec![ran("a", 5, &[17, 4]), ran("c", 7, &[])])
        );
        assert_eq!(parse(""), None);
    }

    #[test]
    fn few_small_inputs_that_reach_much_are_chosen() {
        let all = || {
            vec![
                ran("most", 60, &[1, 2, 3, 4]),
                ran("nothing more", 10, &[1, 2]),
                ran("longer", 900, &[4, 5]),
                ran("shorter", 80, &[4, 5]),
                ran("too long", BYTES_MAX, &[8, 9, 10, 11, 12]),
            ]
        };
        assert_eq!(choose(all(), 100), ["most", "shorter"].map(PathBuf::from));
        assert_eq!(choose(all(), 1), [PathBuf::from("most")]);
    }
}
