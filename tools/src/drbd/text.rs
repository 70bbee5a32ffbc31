//! Parses DRBD's configuration syntax (`drbd.conf(5)`) into a tree of [`Statement`]s, for `twinadm import-drbd`. It
//! knows words, `;`, braces, `#` comments, quotes and `skip`; `model.rs` gives the statements their meaning.
//!
//! Each word keeps its [`Span`], a file index and byte range, so that a [`ParseError`] (a syntax error) can quote it.

use super::statement::{ParseError, Span, Statement, WORDS_MAX, Word};

/// Deepest nesting that is accepted. DRBD's deepest is `resource`, `connection`, `path`, `host`.
pub const DEPTH_MAX: usize = 8;

/// Reads a file.
///
/// # Errors
/// The first error.
pub fn parse(file: usize, text: &str) -> Result<Vec<Statement>, ParseError> {
    let mut reader = Reader {
        file,
        text,
        at: 0,
        tokens: 0,
    };
    reader.statements(None, 0)
}

/// The tokenizer and parser of one file. `at` is the byte offset in `text`, and `tokens` counts towards the size limit.
struct Reader<'t> {
    file: usize,
    text: &'t str,
    at: usize,
    tokens: usize,
}

enum Token {
    Word(Word),
    /// `{`
    Open(Span),
    /// `}`
    Close(Span),
    /// `;`
    End,
    /// The end of the file.
    EndOfFile(Span),
}

impl<'t> Reader<'t> {
    /// Reads the statements up to the end of the block that `opened` names, or of the file.
    fn statements(
        &mut self,
        opened: Option<&Word>,
        depth: usize,
    ) -> Result<Vec<Statement>, ParseError> {
        let mut found = Vec::new();
        let mut words: Vec<Word> = Vec::new();
        loop {
            let block = match self.token()? {
                Token::Word(word) if words.is_empty() && self.source(word.at) == "skip" => {
                    self.skip_block(word.at)?;
                    continue;
                }
                Token::Word(word) => {
                    words.push(word);
                    continue;
                }
                Token::End if words.is_empty() => continue,
                Token::End => None,
                Token::Open(at) => {
                    let Some(first) = words.first() else {
                        let label = "write it before this";
                        return Err(ParseError::new(at, "a section has no name", label));
                    };
                    if depth == DEPTH_MAX {
                        let label = format!("at most {DEPTH_MAX} levels");
                        return Err(ParseError::new(at, "sections are nested too deeply", label));
                    }
                    Some(self.statements(Some(first), depth + 1)?)
                }
                Token::Close(at) | Token::EndOfFile(at) if !words.is_empty() => {
                    let last = words.last().map_or(at, |word| word.at);
                    let label = "`;` is missing after this";
                    return Err(ParseError::new(last, "a statement has no end", label));
                }
                Token::Close(at) if opened.is_none() => {
                    return Err(ParseError::new(at, "`}` closes nothing", "remove it"));
                }
                Token::Close(_) => return Ok(found),
                // For drbdadm the end of the file also ends these two sections.
                Token::EndOfFile(_) => match opened {
                    Some(open) if depth > 1 || !["resource", "common"].contains(&&*open.text) => {
                        return Err(unclosed(open.at));
                    }
                    _ => return Ok(found),
                },
            };
            let mut words = std::mem::take(&mut words);
            words.shrink_to_fit();
            found.push(Statement { words, block });
        }
    }

    /// Passes over what follows `skip`: any text, up to the brace that closes the first one. Braces in comments and
    /// strings do not count, and a string without an end takes the rest of its line.
    fn skip_block(&mut self, keyword: Span) -> Result<(), ParseError> {
        let mut level = 0_usize;
        while let Some(&byte) = self.rest().first() {
            self.at += match byte {
                b'#' => self.line_len(),
                b'"' => self.quoted_len().unwrap_or_else(|| self.line_len()),
                _ => 1,
            };
            match (byte, level) {
                (b'{', _) => level += 1,
                (b'}', 0) => break,
                (b'}', 1) => return Ok(()),
                (b'}', _) => level -= 1,
                _ => {}
            }
        }
        Err(unclosed(keyword))
    }

    fn token(&mut self) -> Result<Token, ParseError> {
        self.skip_blanks();
        let start = self.at;
        let Some(&first) = self.rest().first() else {
            return Ok(Token::EndOfFile(self.span(start, start)));
        };
        let sign = self.span(start, start + 1);
        // Signs count, too, so that a file of nothing else is refused as quickly.
        self.tokens += 1;
        if self.tokens > 2 * WORDS_MAX {
            return Err(ParseError::too_many(sign, WORDS_MAX, "words"));
        }
        let token = match first {
            b'{' => Token::Open(sign),
            b'}' => Token::Close(sign),
            b';' => Token::End,
            b'"' => return self.quoted().map(Token::Word),
            _ => return self.bare().map(Token::Word),
        };
        self.at += 1;
        Ok(token)
    }

    fn rest(&self) -> &'t [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    fn source(&self, at: Span) -> &'t str {
        self.text.get(at.start..at.end).unwrap_or_default()
    }

    fn span(&self, start: usize, end: usize) -> Span {
        let file = self.file;
        Span { file, start, end }
    }

    /// Bytes from an ASCII character here to the end of its line.
    fn line_len(&self) -> usize {
        let rest = self.text.get(self.at..).unwrap_or_default();
        rest.find('\n').unwrap_or(rest.len())
    }

    fn skip_blanks(&mut self) {
        let bytes = self.text.as_bytes();
        while self.at < bytes.len() {
            self.at += match bytes[self.at] {
                b'#' => self.line_len(),
                b' ' | b'\t'..=b'\r' => 1,
                // Files that were joined have byte order marks in the middle.
                0xef if self.rest().starts_with("\u{feff}".as_bytes()) => 3,
                _ => return,
            };
        }
    }

    /// Reads a word without quotes. `[` begins a new one, as in `meta-disk /dev/sda1[0]`.
    fn bare(&mut self) -> Result<Word, ParseError> {
        let ends = |byte: &u8| {
            matches!(
                byte,
                b' ' | b'\t'..=b'\r' | b'{' | b'}' | b';' | b'#' | b'"' | b'['
            )
        };
        let rest = self.rest();
        let len = rest[1..].iter().position(ends);
        let at = self.span(self.at, self.at + len.map_or(rest.len(), |len| len + 1));
        self.at = at.end;
        let word = Word::checked(self.source(at), at)?;
        if word.text.contains(char::is_whitespace) {
            let message = "this has a special space, as text from a web page often does";
            return Err(ParseError::new(
                at,
                message,
                "replace it by an ordinary one",
            ));
        }
        Ok(word)
    }

    /// Length of the string that begins here, with its quotes; `None` if it does not end on its line.
    fn quoted_len(&self) -> Option<usize> {
        let mut is_escaped = false;
        for (at, byte) in self.rest().iter().enumerate().skip(1) {
            match byte {
                b'\n' => return None,
                b'"' if !is_escaped => return Some(at + 1),
                _ => is_escaped = !is_escaped && *byte == b'\\',
            }
        }
        None
    }

    /// Reads a quoted string, in which a backslash escapes the next character.
    fn quoted(&mut self) -> Result<Word, ParseError> {
        let start = self.at;
        let Some(len) = self.quoted_len() else {
            let label = "its other `\"` is missing on this line";
            let at = self.span(start, start + 1);
            return Err(ParseError::new(at, "a string has no end", label));
        };
        self.at += len;
        let inner = self.source(self.span(start + 1, self.at - 1));
        let mut word = Word::checked(inner, self.span(start, self.at))?;
        let mut is_escaped = false;
        word.text.retain(|c| {
            is_escaped = !is_escaped && c == '\\';
            !is_escaped
        });
        Ok(word)
    }
}

fn unclosed(at: Span) -> ParseError {
    ParseError::new(at, "a section has no end", "its `}` is missing")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The statements on one line: words separated by blanks, and blocks in braces.
    fn shown(statements: &[Statement]) -> String {
        let one = |statement: &Statement| {
            let words: Vec<_> = statement
                .words
                .iter()
                .map(|word| word.text.as_str())
                .collect();
            match &statement.block {
                Some(block) => format!("{} {{{}}}", words.join(" "), shown(block)),
                None => format!("{};", words.join(" ")),
            }
        };
        statements.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn comments_quotes_and_blocks_are_read_as_drbdadm_reads_them() {
        let text = "# first\nresource \"r 0\" { # why\n\tnet{protocol C;}disk /dev/x;;\n on a { address [::1]:7; } }#";
        let expected = "resource r 0 {net {protocol C;} disk /dev/x; on a {address [::1]:7;}}";
        assert_eq!(shown(&parse(0, text).unwrap()), expected);
        let escaped = parse(0, r#"x "a\"b#c\\";"#).unwrap();
        assert_eq!(escaped[0].words[1].text, r#"a"b#c\"#);
        assert_eq!(parse(0, " \n# nothing").unwrap(), []);
    }

    #[test]
    fn a_mistake_marks_the_place_that_has_to_be_changed() {
        let marked = |text: &str| {
            let error = parse(0, text).unwrap_err();
            (text[error.at.start..error.at.end].to_owned(), error.message)
        };
        for (text, place, message) in [
            (
                "resource r { net { protocol C }",
                "C",
                "a statement has no end",
            ),
            (
                "resource r { net { protocol C;",
                "net",
                "a section has no end",
            ),
            ("skip { { } # }", "skip", "a section has no end"),
            ("resource r { } }", "}", "`}` closes nothing"),
            ("{ }", "{", "a section has no name"),
            ("disk \"/dev/x;\n\"", "\"", "a string has no end"),
            ("include x", "x", "a statement has no end"),
        ] {
            assert_eq!(
                marked(text),
                (place.to_owned(), message.to_owned()),
                "{text}"
            );
        }
        let deep = "a {".repeat(100_000);
        assert_eq!(marked(&deep).1, "sections are nested too deeply");
    }
}
