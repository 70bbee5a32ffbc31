//! What people type: any text as a configuration, or as the arguments of `twinadm`.
//!
//! It is accepted, or refused with messages that can be shown and that point into the text. An accepted configuration
//! reads back the same from what `twinadm dump` prints.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use tools::cli::{from_drbd, help};
use twinblk_api::Code;
use twinblk_host::config::{Checked, Diagnostic, FileKind, SourceFile, parse};

/// How a command line begins. No configuration does.
const PROGRAM: &[u8] = b"twinadm ";

/// Fuzzes a configuration file, or a command line with a blank between its words.
pub fn file(data: &[u8]) {
    if data.starts_with(PROGRAM) {
        return command_line(data);
    }
    let text = String::from_utf8_lossy(data);
    match read(&text) {
        Ok(checked) => {
            assert_eq!(read(&text).as_ref(), Ok(&checked), "it is not pure");
            check_messages(&text, &checked.warnings);
            for show_defaults in [false, true] {
                check_printed(&checked, &checked.config.to_toml(show_defaults));
            }
        }
        Err(complaints) => {
            let has_error = complaints.iter().any(|it| !it.id.is_warning());
            assert!(has_error, "refused without a word");
            check_messages(&text, &complaints);
        }
    }
}

fn read(text: &str) -> Result<Checked, Vec<Diagnostic>> {
    parse(&[SourceFile {
        path: "twinblk.toml".to_owned(),
        kind: FileKind::Cluster,
        text: text.to_owned(),
    }])
}

fn check_messages(text: &str, messages: &[Diagnostic]) {
    let lines: Vec<&str> = text.split('\n').collect();
    for message in messages {
        assert!(!message.render().is_empty());
        let Some(place) = &message.place else {
            continue;
        };
        let line = place.line.checked_sub(1).and_then(|nr| lines.get(nr));
        // The caret may be just behind the line, where something is missing.
        let fits = |line: &&str| {
            line.trim_end().replace('\t', " ") == place.text
                && place.column >= 1
                && place.column - 1 + place.marked <= line.chars().count() + 1
        };
        assert!(line.is_some_and(fits), "{place:?} is not in the text");
    }
}

fn check_printed(checked: &Checked, printed: &str) {
    let again = read(printed).unwrap_or_else(|why| panic!("{printed}\nis refused: {why:?}"));
    let (config, mut again) = (&checked.config, again.config);
    // The canonical form does not say whether a default address was written.
    again.metrics.explicit = config.metrics.explicit;
    // Nor has it the keys that have no effect, of which there are warnings.
    let mut warnings = checked.warnings.iter();
    let is_same = match warnings.any(|it| it.id == Code::NoEffectHere) {
        true => again.tables() == config.tables(),
        false => again == *config,
    };
    assert!(is_same, "{config:?} reads back as {again:?}");
}

/// Only reads the words: nothing is carried out.
fn command_line(line: &[u8]) {
    let words = line.split(|byte| *byte == b' ');
    let words: Vec<OsString> = words.map(|it| OsString::from_vec(it.to_vec())).collect();
    if let Err(error) = help::check(&words) {
        let text = from_drbd::with_tip(error).render().to_string();
        assert!(!text.trim().is_empty(), "refused without a word");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("../../../docs/examples/twinblk.toml");

    #[test]
    #[should_panic(expected = "is not in the text")]
    fn a_wrong_line_number_would_be_noticed() {
        let text = "config-version = 1\nnonsense\n";
        let mut complaints = read(text).unwrap_err();
        check_messages(text, &complaints);
        complaints[0].place.as_mut().unwrap().line += 1;
        check_messages(text, &complaints);
    }

    #[test]
    #[should_panic(expected = "reads back as")]
    fn a_key_that_is_not_printed_would_be_noticed() {
        let checked = read(&EXAMPLE.replace("parallel = 1", "parallel = 2")).unwrap();
        let printed = checked.config.to_toml(false);
        check_printed(&checked, &printed.replace("parallel = 2", ""));
    }
}
