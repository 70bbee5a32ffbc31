//! Token-level checks of a configuration file: whether it is too complex to parse, whether bytes that are not UTF-8 lie
//! outside of comments, and whether a syntax error comes from a look-alike character.
//!
//! Complexity is checked before parsing. The TOML parser takes about a hundred bytes for each token and a kilobyte for
//! each table, so a few megabytes of punctuation would cost it a gigabyte.

use std::ops::Range;

/// Most tokens of a file: about a hundred for each of the 4,096 resources that a cluster can have.
const TOKENS_MAX: usize = 445_000;

/// Most of `.`, `[` and `{` in a file, each of which may begin a table.
const TABLES_MAX: usize = 50_000;

/// Whether the text has more tokens or tables than any configuration.
pub(super) fn is_too_complex(text: &str) -> bool {
    let mut tables = 0;
    tokens(text).enumerate().any(|(count, token)| {
        tables += usize::from(text[token].starts_with(['.', '[', '{']));
        count >= TOKENS_MAX || tables > TABLES_MAX
    })
}

/// The first of the sorted `offsets` that is not within a comment.
pub(super) fn first_outside_comments(text: &str, offsets: &[usize]) -> Option<usize> {
    let mut code = tokens(text).filter(|token| !text[token.start..].starts_with('#'));
    code.find_map(|token| {
        let next = offsets.get(offsets.partition_point(|at| *at < token.start))?;
        token.contains(next).then_some(*next)
    })
}

/// Names a character in the line of offset `at` that only looks like one of TOML, as in text from a web page.
pub(super) fn look_alike_hint(text: &str, at: usize) -> Option<&'static str> {
    let start = text.get(..at)?.rfind('\n').map_or(0, |end| end + 1);
    let line = text[start..].lines().next()?;
    let words = tokens(line).map(|token| &line[token]);
    let bare = words.filter(|word| !word.starts_with(['#', '"', '\'']));
    bare.flat_map(str::chars).find_map(|c| match c {
        '\u{a0}' | '\u{202f}' | '\u{200b}' | '\u{feff}' => {
            Some("this line has a no-break or invisible space: type it again")
        }
        '“' | '”' | '„' | '‘' | '’' => {
            Some("this line has typographic quotes: write \" instead")
        }
        _ => None,
    })
}

/// Cuts any text into comments, strings, words, blanks, and single characters of punctuation.
fn tokens(text: &str) -> impl Iterator<Item = Range<usize>> {
    let tokens = toml_parser::Source::new(text).lex();
    tokens.map(|token| token.span().start()..token.span().end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_within_a_string_begins_no_comment() {
        let outside = |text: &str| {
            let offsets = text.match_indices('ü').map(|(at, _)| at);
            first_outside_comments(text, &Vec::from_iter(offsets))
        };
        assert_eq!(outside("# ü\na = \"x\" # ü \" ü\n"), None);
        assert_eq!(outside("# ü\na = \"#ü\""), Some(11));
        assert_eq!(outside("a = \"\\\"#ü\""), Some(8));
        assert_eq!(outside("a = '''\n#ü'''"), Some(9));
    }

    #[test]
    fn characters_from_a_web_page_are_named() {
        let hint = |text| look_alike_hint(text, 6).unwrap_or("none");
        assert!(hint("a = 1\nb =\u{a0}2").contains("no-break"));
        assert!(hint("a = 1\nb = “x”").contains("typographic"));
        assert_eq!(hint("a = 1\nb \"“\" # ”"), "none");
    }

    #[test]
    fn punctuation_counts_only_where_the_parser_sees_it() {
        let dots = "a.".repeat(TABLES_MAX + 1);
        assert!(is_too_complex(&dots));
        assert!(is_too_complex(&"1,".repeat(TOKENS_MAX)));
        assert!(!is_too_complex(&format!("# {dots}\na = \"{dots}\"")));
    }
}
