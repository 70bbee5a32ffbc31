//! Quotes names and paths for the commands that messages suggest.

use std::borrow::Cow;

use super::escape::{is_hidden, printable};

/// `word` as one argument of a POSIX shell: unchanged if no character of it is special there, otherwise in single
/// quotes. A control character is written as in `$'\n'`, so that the command can be shown and pasted.
pub fn quoted(word: &str) -> Cow<'_, str> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-./:@%+=,".contains(letter);
    // zsh expands a leading `=` to the path of a command.
    match !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        true => Cow::Borrowed(word),
        false => Cow::Owned(format!(
            "'{}'",
            String::from_iter(word.chars().map(within_quotes))
        )),
    }
}

fn within_quotes(character: char) -> String {
    match character {
        '\'' => r"'\''".to_owned(),
        _ if is_hidden(character) => format!("'$'{}''", printable(&character.to_string())),
        _ => character.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_with_special_characters_are_quoted() {
        for plain in ["vm-web", "/dev/vg0/vm_web.1", "kvm-a:/dev/sdb", "r0@7"] {
            assert_eq!(quoted(plain), plain);
        }
        for (word, expected) in [
            ("", "''"),
            ("/srv/my images/a.img", "'/srv/my images/a.img'"),
            ("$(reboot);*", "'$(reboot);*'"),
            ("~/a", "'~/a'"),
            ("a\nb", r"'a'$'\n''b'"),
            ("=ls", "'=ls'"),
            ("[fe80::1]:7790", "'[fe80::1]:7790'"),
            ("Anna's VM", r"'Anna'\''s VM'"),
        ] {
            assert_eq!(quoted(word), expected);
        }
    }
}
