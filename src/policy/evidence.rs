//! Facts that may be unknown, such as whether the disk of a peer that does not answer is empty.
//!
//! An action that overwrites or deletes data needs its facts to be [`Fact::Yes`]
//! (docs/dev/rules.md#overwriting-and-deleting).

/// The answer to a question that cannot always be answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fact {
    /// It was shown to hold.
    Yes,
    /// It was shown not to hold.
    No,
    /// It was not checked, or the check gave no answer.
    #[default]
    Unknown,
}

impl Fact {
    /// All values, for exhaustive tests.
    pub const ALL: [Self; 3] = [Self::Yes, Self::No, Self::Unknown];
}

impl From<bool> for Fact {
    fn from(holds: bool) -> Self {
        if holds { Self::Yes } else { Self::No }
    }
}

impl From<Option<bool>> for Fact {
    fn from(holds: Option<bool>) -> Self {
        holds.map_or(Self::Unknown, Self::from)
    }
}
