//! The command lines of `sim`, `explore` and `zoo`. CI builds these apart and optimised, so they do without clap.

use std::fmt::Display;
use std::process::ExitCode;
use std::str::FromStr;

/// Fails if a program cannot do what its command line asks for. A violation is no such error.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The words of the command line that are not taken yet.
pub struct Flags(pub Vec<String>);

impl Flags {
    /// Takes an option without a value, and returns whether it was there.
    pub fn has(&mut self, flag: &str) -> bool {
        self.0.extract_if(.., |word| word == flag).count() > 0
    }

    /// Takes an option with its value. Of several, the last one counts.
    pub fn value<T: FromStr<Err: Display>>(&mut self, flag: &str) -> Result<Option<T>> {
        let mut last = None;
        while let Some(at) = self.0.windows(2).position(|pair| pair[0] == flag) {
            last = self.0.drain(at..at + 2).next_back();
        }
        let value = last.map(|text| text.parse::<T>()).transpose();
        Ok(value.map_err(|error| format!("{flag}: {error}"))?)
    }

    /// Fails if a word is left.
    pub fn finish(self) -> Result<()> {
        match self.0.first() {
            Some(word) => Err(format!("{word} is unknown, or needs a value").into()),
            None => Ok(()),
        }
    }
}

/// Reads a file that the command line names.
pub fn read<T, E: Display>(path: &str, parse: fn(&str) -> std::result::Result<T, E>) -> Result<T> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
    Ok(parse(&text).map_err(|error| format!("{path}: {error}"))?)
}

/// Runs a program, which returns whether it has passed. After an error the exit code is 2.
pub fn main(program: fn(Flags) -> Result<bool>) -> ExitCode {
    let result = program(Flags(std::env::args().skip(1).collect()));
    let result = result.inspect_err(|error| eprintln!("FAILED: {error}"));
    ExitCode::from(result.map_or(2, |has_passed| u8::from(!has_passed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_counts_and_a_mistake_is_an_error() {
        let seeds = |line: &str| {
            let mut flags = Flags(line.split(' ').map(str::to_owned).collect());
            let seeds = flags.value::<u64>("--seeds").ok()?;
            flags.finish().ok().and(seeds)
        };
        assert_eq!(seeds("--seeds 9 --seeds 3"), Some(3));
        for wrong in ["--seeds", "--seeds many", "--seeds 3 --twise"] {
            assert_eq!(seeds(wrong), None, "{wrong}");
        }
    }
}
