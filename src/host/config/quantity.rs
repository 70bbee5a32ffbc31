//! Parses sizes, times and rates as people type them.
//!
//! A spelling with one usual meaning is accepted. One with two is refused, and the hint gives each meaning in a form
//! that is accepted. Errors are hints for the user.

use std::time::Duration;

use super::units::{duration_text, size_text};
use twinblk_api::MaxRate;

const SECOND_NANOS: u64 = 1_000_000_000;

/// Nanoseconds of each unit of time, with its spellings in lower case.
const TIMES: [(u64, &[&str]); 7] = [
    (
        1_000,
        &["us", "µs", "μs", "usec", "microsecond", "microseconds"],
    ),
    (
        1_000_000,
        &["ms", "msec", "msecs", "millisecond", "milliseconds"],
    ),
    (SECOND_NANOS, &["s", "sec", "secs", "second", "seconds"]),
    (
        60 * SECOND_NANOS,
        &["m", "min", "mins", "minute", "minutes"],
    ),
    (3_600 * SECOND_NANOS, &["h", "hr", "hrs", "hour", "hours"]),
    (86_400 * SECOND_NANOS, &["d", "day", "days"]),
    (604_800 * SECOND_NANOS, &["w", "week", "weeks"]),
];

/// The prefixes of sizes, in the order of their powers.
const PREFIXES: &str = "KMGTP";

/// A smaller number without a unit is more likely a size whose unit was forgotten than one in bytes.
const BARE_SIZE_MIN: u64 = 1 << 20;

/// Most digits of a number: its product with any unit fits 128 bits.
const DIGITS_MAX: usize = 21;

/// A decimal number: `digits / scale`.
#[derive(Clone, Copy)]
struct Number {
    digits: u128,
    scale: u128,
    /// Its separator may also be one of thousands, as in `1,500` or `1.500`.
    is_ambiguous: bool,
}

impl Number {
    /// Splits the number off the beginning of `text`. A comma may be a decimal point.
    fn split(text: &str) -> Option<(Self, &str)> {
        let end = text.find(|c: char| !c.is_ascii_digit() && !".,_".contains(c));
        let (number, rest) = text.split_at(end.unwrap_or(text.len()));
        let number = number.replace('_', "");
        let groups: Vec<&str> = number.split(['.', ',']).collect();
        let (first, others) = groups.split_first()?;
        let may_be_thousands = (1..=3).contains(&first.len())
            && !first.starts_with('0')
            && others.iter().all(|group| group.len() == 3);
        // One separator is a decimal point. Several equal ones between groups of three digits mark thousands.
        let decimals = match others {
            [] => 0,
            [fraction] if !fraction.is_empty() => fraction.len(),
            _ if may_be_thousands && !(number.contains('.') && number.contains(',')) => 0,
            _ => return None,
        };
        let digits = Some(groups.concat()).filter(|digits| digits.len() <= DIGITS_MAX)?;
        let number = Self {
            digits: digits.parse().ok()?,
            scale: 10_u128.pow(u32::try_from(decimals).ok()?),
            is_ambiguous: may_be_thousands && others.len() == 1,
        };
        Some((number, rest.trim_start()))
    }

    /// The product with `unit`. One that is not whole is rounded up to a multiple of `step`.
    fn multiply(self, unit: u64, step: u64) -> Option<u64> {
        let (product, step) = (self.digits.checked_mul(unit.into())?, u128::from(step));
        u64::try_from(match product.is_multiple_of(self.scale) {
            true => product / self.scale,
            false => product.div_ceil(self.scale * step) * step,
        })
        .ok()
    }

    /// Like [`Self::multiply`], but an ambiguous number is an error. `text` formats both readings for the hint.
    fn value(self, unit: u64, step: u64, text: impl Fn(u64) -> String) -> Result<u64, String> {
        let multiply = |number: Self| number.multiply(unit, step).ok_or("it is too large");
        let decimal = multiply(self)?;
        if !self.is_ambiguous {
            return Ok(decimal);
        }
        Err(format!(
            "the separator is ambiguous: write \"{}\" if it marks thousands, or \"{}\" if it is a decimal point",
            text(multiply(Self { scale: 1, ..self })?),
            text(decimal)
        ))
    }
}

/// Splits a unit such as `GiB` into the power of its prefix, whether that is marked as binary, and the rest.
fn split_prefix(unit: &str) -> (u32, bool, &str) {
    let powers = (1..).zip(PREFIXES.chars());
    let mut prefixed = powers.filter_map(|(power, prefix)| {
        Some((
            power,
            unit.strip_prefix([prefix, prefix.to_ascii_lowercase()])?,
        ))
    });
    match prefixed.next() {
        None => (0, false, unit),
        Some((power, rest)) => match rest.strip_prefix(['i', 'I']) {
            Some(rest) => (power, true, rest),
            None => (power, false, rest),
        },
    }
}

fn means_bytes(unit: &str) -> bool {
    ["b", "byte", "bytes"].contains(&unit.to_lowercase().as_str())
}

/// Parses a size into bytes: `40GiB`, `40G` (binary, as for LVM and QEMU), `1.5TiB`, `1,5 GiB`, or a number of bytes
/// from 1 MiB on. A fraction that gives no whole number of bytes is rounded up to 4 KiB.
///
/// # Errors
/// A hint for the user. `GB` and its kin are refused: programs disagree on them, and a volume's size must be exact.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit) = Number::split(text.trim()).ok_or("write a size such as \"40GiB\"")?;
    let in_units_of = |unit| number.value(unit, replicator::types::BLOCK_LEN, size_text);
    match split_prefix(unit) {
        (0, _, rest) if number.scale > 1 && (rest.is_empty() || means_bytes(rest)) => {
            Err("write a whole number of bytes without separators, or a larger unit".to_owned())
        }
        (0, _, "") => match in_units_of(1)? {
            few @ 1..1024 => Err(format!("write a unit: \"{few}GiB\"")),
            some @ 1024..BARE_SIZE_MIN => Err(format!(
                "write a unit: \"{some}B\" for bytes, or \"{some}MiB\""
            )),
            bytes => Ok(bytes),
        },
        (power @ 1.., false, rest) if means_bytes(rest) => Err(format!(
            "{unit} is ambiguous: write \"{}\" for powers of 1024, or \"{}\" for powers of 1000",
            size_text(in_units_of(1024_u64.pow(power))?),
            size_text(in_units_of(1000_u64.pow(power))?)
        )),
        (power, _, rest) if rest.is_empty() || means_bytes(rest) => {
            in_units_of(1024_u64.pow(power))
        }
        _ => Err("write one number and one of the units B, KiB, MiB, GiB, TiB".to_owned()),
    }
}

/// Parses a length of time: `6s`, `10min`, `1 hour`, `1.5s`, `1h30m`.
///
/// # Errors
/// A hint for the user.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let mut rest = text.trim();
    let mut nanos = 0_u64;
    // Units must get smaller from part to part; `u64::MAX` means that there was none yet.
    let mut last_unit = u64::MAX;
    loop {
        let (number, behind) =
            Number::split(rest).ok_or("write a time such as \"6s\" or \"500ms\"")?;
        let (word, behind) = behind.split_at(
            behind
                .find(|c: char| !c.is_alphabetic())
                .unwrap_or(behind.len()),
        );
        if word.is_empty() && behind.is_empty() && last_unit == u64::MAX {
            return match number.digits {
                0 => Ok(Duration::ZERO),
                _ => Err(format!("write a unit: \"{rest}s\" or \"{rest}ms\"")),
            };
        }
        let unit = time_unit(word)?;
        if unit >= last_unit {
            return Err("write each unit once, and larger units first".to_owned());
        }
        let part = number.value(unit, 1, |nanos| duration_text(Duration::from_nanos(nanos)))?;
        nanos = nanos.checked_add(part).ok_or("it is too large")?;
        (rest, last_unit) = (behind.trim_start(), unit);
        if rest.is_empty() {
            return match nanos.is_multiple_of(1_000) {
                true => Ok(Duration::from_nanos(nanos)),
                false => Err("write a whole number of microseconds".to_owned()),
            };
        }
    }
}

fn time_unit(word: &str) -> Result<u64, String> {
    if word == "M" {
        return Err("M may mean months: write min for minutes, or d for days".to_owned());
    }
    let word = word.to_lowercase();
    let known = TIMES
        .iter()
        .find(|(_, words)| words.contains(&word.as_str()));
    let hint = "write one of the units ms, s, min, h, d behind each number";
    known
        .map(|(nanos, _)| *nanos)
        .ok_or_else(|| hint.to_owned())
}

/// Parses a rate: `auto`, `unlimited`, `250MiB/s`, `250M` (binary, as for DRBD), `250MB/s` or `1Gbit/s` (decimal, as
/// for disks and networks).
///
/// # Errors
/// A hint for the user.
pub fn parse_rate(text: &str) -> Result<MaxRate, String> {
    let text = text.trim();
    match text.to_lowercase().as_str() {
        "auto" => return Ok(MaxRate::Auto),
        "unlimited" => return Ok(MaxRate::Unlimited),
        _ => {}
    }
    let hint = || "write \"auto\", \"unlimited\" or a rate such as \"250MiB/s\"".to_owned();
    let (number, unit) = Number::split(text).ok_or_else(hint)?;
    let per_second = ["/s", "/S", "/sec", "/second", "ps"];
    let per_second = per_second
        .iter()
        .find_map(|suffix| unit.strip_suffix(suffix));
    let (power, is_binary, rest) = split_prefix(per_second.unwrap_or(unit).trim_end());
    let base: u64 = if is_binary || rest.is_empty() {
        1024
    } else {
        1000
    };
    let rate_text = |bytes| format!("{}/s", size_text(bytes));
    let bytes = number.value(base.pow(power), 1, rate_text)?;
    let are_bits = ["bit", "bits"].contains(&rest.to_lowercase().as_str()) || unit.ends_with("bps");
    let rate = match rest {
        "" if power == 0 && bytes > 0 => {
            return Err(format!(
                "write a unit: \"{bytes}B/s\" for bytes, \"{bytes}KiB/s\" or \"{bytes}MiB/s\""
            ));
        }
        _ if are_bits => bytes / 8,
        "b" if !is_binary => {
            return Err(format!(
                "{unit} is ambiguous: write \"{}\" for bytes, or \"{}\" for bits",
                rate_text(bytes),
                rate_text(bytes / 8)
            ));
        }
        _ if rest.is_empty() || means_bytes(rest) => bytes,
        // An unknown unit is refused below, like a rate of zero.
        _ => 0,
    };
    match rate {
        0 => Err(hint()),
        rate => Ok(MaxRate::BytesPerSecond(rate)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values that a hint offers, in its order.
    fn offered<T>(parse: fn(&str) -> Result<T, String>, typed: &str) -> Vec<T> {
        let hint = parse(typed).err().unwrap();
        let quoted = hint.split('"').skip(1).step_by(2);
        quoted.map(|text| parse(text).unwrap()).collect()
    }

    #[test]
    fn sizes_mean_what_was_typed() {
        for (typed, bytes) in [
            ("40GiB", 40 << 30),
            ("512 B", 512),
            (" 20g ", 20 << 30),
            ("3Ti", 3 << 40),
            ("7 mib", 7 << 20),
            ("2.5TiB", 2560 << 30),
            ("2,25 GiB", 2304 << 20),
            ("0.125GiB", 128 << 20),
            ("1.1MiB", 282 * 4096),
            ("10737418240", 10 << 30),
            ("10,737,418,240", 10 << 30),
            ("1_048_576", 1 << 20),
            ("0", 0),
        ] {
            assert_eq!(parse_size(typed), Ok(bytes), "{typed}");
        }
        for wrong in [
            "",
            "GiB",
            "-1GiB",
            "1e3",
            "1.5",
            "1.5B",
            "2Gbit",
            "1G512M",
            "1.GiB",
            "1,2,3G",
            "1.000,500M",
            "99999999999999999999B",
            "16384PiB",
        ] {
            assert!(parse_size(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_mean_what_was_typed() {
        for (typed, millis) in [
            ("500ms", 500),
            ("20min", 1_200_000),
            ("2 Hours", 7_200_000),
            ("2h15m", 8_100_000),
            ("1 min 30 sec", 90_000),
            ("1.5s", 1_500),
            ("0,25 s", 250),
            ("1w", 604_800_000),
            ("0", 0),
        ] {
            assert_eq!(
                parse_duration(typed),
                Ok(Duration::from_millis(millis)),
                "{typed}"
            );
        }
        for wrong in [
            "",
            "s",
            "1h30",
            "1:30",
            "3M",
            "1 month",
            "5s5s",
            "-1s",
            "0.5us",
            "999999999999d",
        ] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn rates_mean_what_was_typed() {
        for (typed, bytes) in [
            ("250MiB/s", 250 << 20),
            ("250M", 250 << 20),
            ("1.5 GiB/sec", 1536 << 20),
            ("100MB/s", 100_000_000),
            ("100MBps", 100_000_000),
            ("1Gbit/s", 125_000_000),
            ("800 Mbps", 100_000_000),
            ("4096B/s", 4096),
        ] {
            assert_eq!(
                parse_rate(typed),
                Ok(MaxRate::BytesPerSecond(bytes)),
                "{typed}"
            );
        }
        assert_eq!(parse_rate("Auto"), Ok(MaxRate::Auto));
        for wrong in ["0B/s", "0", "250", "fast", "1GiB/h", "1bit/s"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_ambiguous_value_is_refused_with_each_of_its_meanings() {
        assert_eq!(offered(parse_size, "2,500GiB"), [2500 << 30, 2560 << 20]);
        assert_eq!(offered(parse_size, "2.500GiB"), [2500 << 30, 2560 << 20]);
        assert_eq!(offered(parse_size, "8GB"), [8 << 30, 8_000_000_000]);
        assert_eq!(offered(parse_size, "8192"), [8192, 8192 << 20]);
        let millis = Duration::from_millis;
        assert_eq!(
            offered(parse_duration, "1,500s"),
            [1_500_000, 1_500].map(millis)
        );
        assert_eq!(offered(parse_duration, "30"), [30_000, 30].map(millis));
        let rates = [80_000_000, 10_000_000].map(MaxRate::BytesPerSecond);
        assert_eq!(offered(parse_rate, "80Mb/s"), rates);
    }
}
