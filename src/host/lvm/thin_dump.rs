//! Parses the output of `thin_dump` for one volume: XML with one tag on each line.
//!
//! Invariant: a dump is accepted only if its mappings add up to the number that the pool states. Callers skip unmapped
//! chunks, so a mapping that is overlooked would lose data.

use std::io::{self, BufRead};
use std::ops::Range;

#[derive(Debug, thiserror::Error)]
pub(super) enum DumpError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it prints {0:?}")]
    Line(String),
    #[error("it prints {found} chunks, and states {stated:?} for its volumes")]
    Count { found: u64, stated: Vec<(u64, u64)> },
}

/// Passes the mapped chunks of volume `id` to `mapped`. From version 1.0 on, `thin_dump` may print shared mappings in a
/// `<def>` element before the volume. The dump is of a single volume, so every mapping in it counts, wherever it
/// stands.
pub(super) fn parse(
    dump: impl BufRead,
    id: u64,
    mut mapped: impl FnMut(Range<u64>),
) -> Result<(), DumpError> {
    let (mut stated, mut found) = (Vec::new(), 0_u64);
    for line in dump.lines() {
        let line = line?;
        let strange = || DumpError::Line(line.clone());
        let number = |name: &str| attribute(&line, name).ok_or_else(strange);
        let (first, count) = match line.trim_start().split(' ').next() {
            Some("<single_mapping") => (number("origin_block")?, 1),
            Some("<range_mapping") => (number("origin_begin")?, number("length")?),
            Some("<device") => {
                stated.push((number("dev_id")?, number("mapped_blocks")?));
                continue;
            }
            Some(word) if word.is_empty() || word.starts_with('<') => continue,
            _ => return Err(strange()),
        };
        mapped(first..first.saturating_add(count));
        found = found.saturating_add(count);
    }
    // `stated` has the id and the chunk count of each `<device>`. There must be exactly one, and both must match.
    match stated == [(id, found)] {
        true => Ok(()),
        false => Err(DumpError::Count { found, stated }),
    }
}

fn attribute(tag: &str, name: &str) -> Option<u64> {
    let (_, rest) = tag.split_once(&format!(" {name}=\""))?;
    rest.split_once('"')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PRINTED: &str = r#"<superblock uuid="" time="0" transaction="1" version="2" data_block_size="256" nr_data_blocks="0">
  <device dev_id="7" mapped_blocks="4" transaction="0" creation_time="0" snap_time="0">
    <range_mapping origin_begin="1" data_begin="0" length="3" time="0"/>
    <single_mapping origin_block="6" data_block="3" time="0"/>
  </device>
</superblock>
"#;

    /// For each of eight chunks, whether it is a hole.
    fn holes_in(printed: &str) -> Result<[bool; 8], DumpError> {
        let mut holes = [true; 8];
        parse(printed.as_bytes(), 7, |chunks| {
            chunks.for_each(|it| holes[usize::try_from(it).unwrap()] = false)
        })?;
        Ok(holes)
    }

    const HOLES: [bool; 8] = [true, false, false, false, true, true, false, true];

    #[test]
    fn what_is_not_mapped_is_a_hole() {
        assert_eq!(holes_in(PRINTED).unwrap(), HOLES);
    }

    #[test]
    fn nothing_is_known_of_a_dump_that_does_not_add_up() {
        for (right, wrong) in [
            ("<single_mapping", "<new_kind_of_mapping"),
            ("dev_id=\"7\"", "dev_id=\"8\""),
            ("length=\"3\"", "length=\"three\""),
            ("</device>", "<device dev_id=\"8\" mapped_blocks=\"0\">"),
            ("</superblock>", "bad checksum in a node"),
            (PRINTED, ""),
        ] {
            assert!(holes_in(&PRINTED.replace(right, wrong)).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_dump_that_is_cut_short_names_no_wrong_hole(len in 0..PRINTED.len()) {
            prop_assert!(holes_in(&PRINTED[..len]).ok().is_none_or(|it| it == HOLES));
        }
    }
}
