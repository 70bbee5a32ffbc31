//! `[log] level`: how much the program logs, as a whole and in parts.

use super::units::did_you_mean;

/// Names of the levels, from nothing to everything.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Parses one level for the whole program and `TARGET=LEVEL` for parts of it, separated by commas. The result has no
/// blanks. Unknown words are refused: the log filter would take them for targets, and log nothing else.
///
/// # Errors
/// A hint for the user.
pub fn parse_log_level(text: &str) -> Result<String, String> {
    let (mut for_all, mut of_targets) = (None, String::new());
    let parts = text.split(',').map(str::trim);
    for part in parts.filter(|part| !part.is_empty()) {
        let Some((target, word)) = part.split_once('=') else {
            if for_all.replace(level(part)?).is_some() {
                return Err(
                    "write only one general level, and others as \"TARGET=LEVEL\"".to_owned(),
                );
            }
            continue;
        };
        let (target, word) = (target.trim(), level(word.trim())?);
        let names = |byte: u8| byte.is_ascii_alphanumeric() || b"_:".contains(&byte);
        if target.is_empty() || !target.bytes().all(names) {
            return Err(
                "a target is a module such as \"replicator\" or \"twinblk_daemon\"".to_owned(),
            );
        }
        of_targets += &format!(",{target}={word}");
    }
    let for_all = for_all.ok_or_else(|| {
        let levels = LEVELS.join(", ");
        format!("also write a general level: one of {levels}")
    })?;
    Ok(format!("{for_all}{of_targets}"))
}

fn level(word: &str) -> Result<&'static str, String> {
    let lower = word.to_ascii_lowercase();
    let known = LEVELS.into_iter().find(|level| *level == lower);
    known.ok_or_else(|| match did_you_mean(&lower, LEVELS) {
        Some(level) => format!("did you mean \"{level}\"?"),
        None => format!("a level is one of {}", LEVELS.join(", ")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_read_without_their_blanks_and_in_any_case() {
        for (text, read) in [
            ("info", "info"),
            (" WARN ", "warn"),
            ("info, replicator = debug", "info,replicator=debug"),
            ("off,twinblk_daemon=trace", "off,twinblk_daemon=trace"),
            ("replicator=debug,info", "info,replicator=debug"),
            ("info,", "info"),
        ] {
            assert_eq!(parse_log_level(text).as_deref(), Ok(read));
        }
    }

    /// Each of these was once accepted, and silenced the daemon or kept it from starting.
    #[test]
    fn what_is_no_level_is_refused() {
        for (text, hint) in [
            ("inof", "did you mean \"info\"?"),
            ("warning", "one of off, error, warn"),
            ("loud", "one of off"),
            ("", "one of off"),
            ("replicator=debug", "one of off"),
            ("info,replicator", "one of off"),
            ("info,debug", "\"TARGET=LEVEL\""),
            ("info,replicator=loud", "one of off"),
            ("info,=debug", "a target is"),
            ("info,a b=debug", "a target is"),
        ] {
            let said = parse_log_level(text).unwrap_err();
            assert!(said.contains(hint), "{text}: {said}");
        }
    }
}
