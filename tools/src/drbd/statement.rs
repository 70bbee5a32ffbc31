//! The syntax tree of DRBD's configuration, which `twinadm import-drbd` reads from `.res` files or from XML. A
//! [`Statement`] has some words, and may have a block of further statements. Each word keeps its [`Span`] in the file,
//! so that a [`ParseError`] can quote it.

/// A range of bytes in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Index of the file.
    pub file: usize,
    /// First byte.
    pub start: usize,
    /// One past the last byte.
    pub end: usize,
}

/// Most characters of a word that a message quotes. A file that is no configuration may be one long word.
const WORD_MAX: usize = 60;

/// Most words of a configuration: it bounds the memory that any file can take. A resource has about 100.
pub(crate) const WORDS_MAX: usize = 100_000;

/// Longest word in bytes. drbdadm accepts 255 characters, each of which may be escaped.
const WORD_LEN_MAX: usize = 512;

/// A word as messages quote it: of a long one only the beginning.
pub(crate) fn short(word: &str) -> String {
    match word.char_indices().nth(WORD_MAX) {
        Some((end, _)) => format!("{}…", &word[..end]),
        None => word.to_owned(),
    }
}

/// A word and where it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// The word without its quotes.
    pub text: String,
    /// Its place, including the quotes.
    pub at: Span,
}

impl Word {
    pub(super) fn checked(text: &str, at: Span) -> Result<Self, ParseError> {
        if text.len() > WORD_LEN_MAX {
            let label = "DRBD accepts at most 255 characters";
            return Err(ParseError::new(at, "a word is too long", label));
        }
        let text = text.to_owned();
        Ok(Self { text, at })
    }
}

/// `protocol C;` or `on kvm-a { … }`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    /// The words before the block or the `;`; never empty.
    pub words: Vec<Word>,
    /// What stands between its braces, if it has any.
    pub block: Option<Vec<Statement>>,
}

/// What is wrong with a file, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The place to mark.
    pub at: Span,
    /// What is wrong.
    pub message: String,
    /// The text beside the mark.
    pub label: String,
}

impl ParseError {
    pub fn new(at: Span, message: impl Into<String>, label: impl Into<String>) -> Self {
        let (message, label) = (message.into(), label.into());
        Self { at, message, label }
    }

    /// There are more than `most` of `what`.
    pub(crate) fn too_many(at: Span, most: usize, what: &str) -> Self {
        let label = "if this is DRBD's configuration, import it in parts";
        Self::new(at, format!("there are more than {most} {what}"), label)
    }
}

impl Statement {
    /// Its first word.
    pub fn name(&self) -> &str {
        &self.words[0].text
    }

    /// Where its first word stands.
    pub fn at(&self) -> Span {
        self.words[0].at
    }

    /// The words behind the first.
    pub fn arguments(&self) -> &[Word] {
        &self.words[1..]
    }

    /// The statements of its block; none without one.
    pub fn inner(&self) -> &[Statement] {
        self.block.as_deref().unwrap_or_default()
    }

    /// The number of its words, with those of its block.
    pub(crate) fn word_count(&self) -> usize {
        self.words.len() + self.inner().iter().map(Self::word_count).sum::<usize>()
    }

    /// The only word behind its name.
    ///
    /// # Errors
    /// If there is none, or more than one because a `;` is missing.
    pub fn value(&self) -> Result<&Word, ParseError> {
        match self.arguments() {
            [value] => Ok(value),
            [] => {
                let message = format!("`{}` has no value", short(self.name()));
                Err(ParseError::new(
                    self.at(),
                    message,
                    "write it after this word",
                ))
            }
            [_, next, ..] => {
                let message = format!("`{}` has more than one value", short(self.name()));
                Err(ParseError::new(
                    next.at,
                    message,
                    "is there a `;` missing before it?",
                ))
            }
        }
    }
}
