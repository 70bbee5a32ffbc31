//! The cheap rows in every run of the tests, with the programs that were built for these.

use twinblk_quorum::controller::Timing;

use super::super::testing;
use super::story::Step;
use super::*;

/// How many rows run at once, in each of the tries. They mostly wait. Those whose story went another way are played
/// again with fewer beside them; a violation gets no second try.
const JOBS: [u8; 3] = [12, 3, 1];

/// Time bounds are not judged: the machine is busy.
#[test]
fn the_cheap_rows_end_as_the_failure_model_says() {
    let Some(programs) = testing::programs_for_hosts() else {
        return;
    };
    let bench = Bench {
        programs: &programs,
        next: None,
        checker: Some(&programs.join("sim")),
        keep: false,
        in_full: false,
    };
    let mut rows = rows::all();
    rows.retain(|row| !row.is_heavy() && !row.upgrades());
    let mut missed = Vec::new();
    for (nr, jobs) in (1..).zip(JOBS) {
        let once = |row: &Row, seed| Ok((*row, play(row, seed + (nr << 16), bench)?));
        let mut played = each(&rows, jobs, once).unwrap();
        for (row, outcome) in &played {
            eprintln!("{}", lines(row, outcome));
        }
        let is_safe = played.iter().all(|it| it.1.violations.is_empty());
        assert!(is_safe, "a row has found a violation");
        for (_, late) in played.extract_if(.., |it| it.1.missed.is_none()) {
            late.discard().unwrap();
        }
        rows = played.iter().map(|it| it.0).collect();
        let before = std::mem::replace(&mut missed, played);
        before.into_iter().for_each(|it| it.1.discard().unwrap());
    }
    assert!(missed.is_empty(), "stories went another way each time");
}

#[test]
fn a_number_chooses_all_its_stories_and_one_without_any_is_refused() {
    assert_eq!(chosen(&[29]).unwrap().len(), 2);
    assert_eq!(chosen(&[20, 21]).unwrap().len(), 1);
    assert!(chosen(&[1, 90]).is_err());
}

#[test]
fn the_writers_wait_for_a_silent_primary_leaves_room_for_a_timed_takeover() {
    let Timing { lease, grant, .. } = Timing::DEFAULT;
    let mut has_room = Vec::new();
    for row in rows::all() {
        for step in row.story {
            match step {
                Step::Stalled(least, most) if *least == lease => {
                    has_room.push((row.what, grant + 2 * row.silence_max <= *most));
                }
                // A dead daemon refuses connections at once.
                Step::PowerOff(_) | Step::Kill(_) => break,
                _ => {}
            }
        }
    }
    assert!(!has_room.is_empty());
    assert!(has_room.iter().all(|it| it.1), "{has_room:?}");
}

#[test]
fn the_testing_page_names_exactly_the_rows_that_have_a_story() {
    let page = include_str!("../../../../docs/dev/testing.md");
    let (_, list) = page.split_once("\nRows with a story: ").unwrap();
    let mut named = Vec::new();
    for range in list.split_once('.').unwrap().0.split(',') {
        let mut ends = range.trim().split('–').map(|it| it.parse::<u32>().unwrap());
        let first = ends.next().unwrap();
        named.extend(first..=ends.next().unwrap_or(first));
    }
    let mut told: Vec<u32> = rows::all().iter().flat_map(|it| it.nrs).copied().collect();
    told.sort_unstable();
    told.dedup();
    assert_eq!(named, told);
}
