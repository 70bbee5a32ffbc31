//! Small text helpers of the configuration: prints sizes and durations, validates names, suggests a correction for a
//! misspelt word, and reads and prints the steps of `on-demote`.

use std::time::Duration;

use super::quantity::parse_duration;
use super::types::DemoteStep;

/// Units in ascending order, each with its bytes.
const SIZES: [(&str, u64); 6] = [
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("PiB", 1 << 50),
];

/// Units in ascending order, each with its nanoseconds.
const TIMES: [(&str, u64); 6] = [
    ("us", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60 * 1_000_000_000),
    ("h", 3_600 * 1_000_000_000),
    ("d", 86_400 * 1_000_000_000),
];

/// Longest name of a cluster, node or resource: a host name has 64 at most, and a resource's name
/// must fit into the path of its socket (108 bytes in all).
pub const NAME_LEN_MAX: usize = 64;

/// A size as short as it can be written exactly: `40GiB`.
pub fn size_text(bytes: u64) -> String {
    in_largest_unit(bytes.into(), &SIZES)
}

/// A duration as short as it can be written exactly: `6s`.
pub fn duration_text(duration: Duration) -> String {
    in_largest_unit(duration.as_nanos(), &TIMES)
}

/// `amount` in the largest of `units` that divides it, or else in the smallest.
fn in_largest_unit(amount: u128, units: &[(&str, u64)]) -> String {
    let divides =
        |(_, factor): &&(&str, u64)| amount > 0 && amount.is_multiple_of((*factor).into());
    let (unit, factor) = units.iter().rfind(divides).unwrap_or(&units[0]);
    format!("{}{unit}", amount / u128::from(*factor))
}

/// Why `name` cannot name a cluster, node or resource; `None` if it can.
pub fn name_fault(name: &str) -> Option<&'static str> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.is_empty() {
        Some("it is empty")
    } else if name.len() > NAME_LEN_MAX {
        Some("it is longer than 64 bytes")
    } else if !name.bytes().all(allowed) {
        Some("only letters, digits, `.`, `_` and `-` are allowed")
    } else if name.starts_with(['.', '-']) {
        Some("it must begin with a letter, a digit or `_`")
    } else if name == "all" {
        Some("`all` means every resource")
    } else {
        None
    }
}

/// The candidate that `word` most likely was meant to be: at most a third of its letters differ.
pub fn did_you_mean<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    if word.len() > NAME_LEN_MAX {
        return None;
    }
    let close = candidates
        .into_iter()
        .filter(|candidate| candidate.len() <= NAME_LEN_MAX)
        .map(|candidate| {
            (
                strsim::osa_distance(&word.to_lowercase(), &candidate.to_lowercase()),
                candidate,
            )
        })
        .filter(|(distance, candidate)| *distance <= (candidate.chars().count() / 3).max(1));
    close
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Whether two names of a host differ only in capitals, or in that one of them has a domain.
pub fn is_same_host(one: &str, other: &str) -> bool {
    let is_short_of = |short: &str, long: &str| {
        let first_label = long.split('.').next();
        first_label.is_some_and(|label| label.eq_ignore_ascii_case(short))
    };
    one.eq_ignore_ascii_case(other) || is_short_of(one, other) || is_short_of(other, one)
}

/// Reads the steps of `on-demote`: any number of `shutdown:TIME`, then perhaps `destroy` or `kill-at-host-shutdown`.
pub(super) fn parse_demote_steps(text: &str) -> Result<Vec<DemoteStep>, String> {
    let step = |word: &str| match word.trim().split_once(':') {
        Some(("shutdown", time)) => parse_duration(time).map(DemoteStep::Shutdown),
        None if word.trim() == "destroy" => Ok(DemoteStep::Destroy),
        None if word.trim() == "kill-at-host-shutdown" => Ok(DemoteStep::KillAtHostShutdown),
        _ => Err("write \"shutdown:TIME\", \"destroy\", or both with a comma between".to_owned()),
    };
    text.split(',').map(step).collect()
}

/// The steps as they are written.
pub(super) fn demote_steps_text(steps: &[DemoteStep]) -> String {
    let words = steps.iter().map(|step| match step {
        DemoteStep::Shutdown(time) => format!("shutdown:{}", duration_text(*time)),
        DemoteStep::Destroy => "destroy".to_owned(),
        DemoteStep::KillAtHostShutdown => "kill-at-host-shutdown".to_owned(),
    });
    words.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::super::parse_size;
    use super::*;

    #[test]
    fn what_is_written_reads_back_equal() {
        for bytes in [1, 512, 4096, 40 << 30, 3 << 20, (1 << 40) + 512] {
            assert_eq!(parse_size(&size_text(bytes)), Ok(bytes));
        }
        for millis in [1, 10, 1000, 3000, 90_000, 86_400_000] {
            let duration = Duration::from_millis(millis);
            assert_eq!(parse_duration(&duration_text(duration)), Ok(duration));
        }
        assert_eq!(size_text(0), "0B");
        assert_eq!(duration_text(Duration::ZERO), "0us");
    }

    #[test]
    fn a_slip_of_the_finger_is_recognised_and_nonsense_is_not() {
        let keys = ["prefer", "failback", "priority", "volume", "guest"];
        assert_eq!(did_you_mean("prefered", keys), Some("prefer"));
        assert_eq!(did_you_mean("pirority", keys), Some("priority"));
        assert_eq!(did_you_mean("sausage", keys), None);
        assert_eq!(did_you_mean(&"x".repeat(10_000), keys), None);
    }

    #[test]
    fn names_fit_into_paths_and_selectors() {
        for good in ["vm-web", "a", "_x", "kvm-a.example.org", "0"] {
            assert_eq!(name_fault(good), None, "{good}");
        }
        for bad in [
            "",
            "a/b",
            "a:b",
            "-x",
            ".x",
            "..",
            "all",
            "ä",
            "a b",
            &"x".repeat(65),
        ] {
            assert!(name_fault(bad).is_some(), "{bad}");
        }
    }

    #[test]
    fn steps_of_on_demote_are_read_in_order_and_written_back() {
        let minute = DemoteStep::Shutdown(Duration::from_secs(60));
        let both = parse_demote_steps("shutdown:60s, destroy").unwrap();
        assert_eq!(both, [minute, DemoteStep::Destroy]);
        assert_eq!(parse_demote_steps("destroy"), Ok(vec![DemoteStep::Destroy]));
        for wrong in [
            "",
            "shutdown",
            "destroy:5s",
            "kill",
            "shutdown:soon",
            "destroy,",
        ] {
            assert!(parse_demote_steps(wrong).is_err(), "{wrong}");
        }
        let text = demote_steps_text(&both);
        assert_eq!(parse_demote_steps(&text), Ok(both));
    }
}
