//! Checks the arguments of a verb against its synopsis, before anything is built.
//!
//! A synopsis consists of `[--flag]`, `[--flag VALUE...]` and `[OPERAND]`. The verb itself checks values and operands.

use std::str::FromStr;

use anyhow::{Context, anyhow};

use crate::Result;

/// What a command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Help,
    Run(Vec<String>),
    Unknown(String),
    MissingValue(String),
}

pub(crate) fn parse(synopsis: &str, arguments: &[String]) -> Request {
    let groups = || {
        synopsis
            .split('[')
            .filter_map(|it| Some(it.split_once(']')?.0))
    };
    let mut accepted = Vec::new();
    let mut rest = arguments.iter().cloned();
    while let Some(word) = rest.next() {
        let (name, attached) = match word.split_once('=') {
            Some((name, value)) if name.starts_with("--") => (name, Some(value.to_owned())),
            _ => (word.as_str(), None),
        };
        if matches!(name, "--help" | "-h") {
            return Request::Help;
        }
        let group = groups().find(|it| match name.starts_with('-') {
            true => it.split(' ').next() == Some(name),
            false => !it.starts_with('-'),
        });
        let Some(group) = group.filter(|it| attached.is_none() || it.contains(' ')) else {
            return Request::Unknown(word);
        };
        accepted.extend((name != "--").then(|| name.to_owned()));
        let mut values = attached.into_iter().chain(&mut rest);
        for placeholder in group.split(' ').skip(1) {
            if placeholder.ends_with("...") {
                accepted.extend(&mut values);
            } else if let Some(value) = values.next() {
                accepted.push(value);
            } else {
                return Request::MissingValue(name.to_owned());
            }
        }
    }
    Request::Run(accepted)
}

/// Removes an option from `words`, and returns its value.
pub fn take(words: &mut Vec<String>, option: &str) -> Option<String> {
    let at = words.windows(2).position(|it| it[0] == option)?;
    words.drain(at..at + 2).next_back()
}

pub fn take_number<T: FromStr>(words: &mut Vec<String>, option: &str) -> Result<Option<T>> {
    let wrong = |text| anyhow!("`{option} {text}` is no valid number");
    let parse = |text: String| text.parse().map_err(|_| wrong(text));
    take(words, option).map(parse).transpose()
}

/// The one of the `choices` that has this `name`.
pub fn choose<'a, T>(name: &str, choices: &'a [T], name_of: fn(&T) -> &str) -> Result<&'a T> {
    let names = Vec::from_iter(choices.iter().map(name_of)).join(" ");
    let found = choices.iter().find(|choice| name_of(choice) == name);
    found.with_context(|| format!("{name} is none of: {names}"))
}

/// Removes an option without a value from `words`, and returns whether it was there.
pub fn take_flag(words: &mut Vec<String>, flag: &str) -> bool {
    words.extract_if(.., |word| word == flag).count() > 0
}

pub(crate) fn has_flag(words: &[String], flag: &str) -> bool {
    words.iter().any(|word| word == flag)
}

/// Splits a line at its blanks.
pub fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_synopsis_names_is_passed_on() {
        for (line, expected) in [
            ("--keep --seed=3", Request::Run(words("--keep --seed 3"))),
            ("--keep -- --help", Request::Run(words("--keep --help"))),
            ("--keep --help", Request::Help),
            ("--kep", Request::Unknown("--kep".into())),
            ("--keep=no", Request::Unknown("--keep=no".into())),
            ("--seed 3 4", Request::Unknown("4".into())),
            ("--seed", Request::MissingValue("--seed".into())),
        ] {
            assert_eq!(
                parse("[--keep] [--seed S] [-- WORD...]", &words(line)),
                expected
            );
        }
        assert_eq!(parse("[ROW...]", &words("3 4")), Request::Run(words("3 4")));
    }
}
