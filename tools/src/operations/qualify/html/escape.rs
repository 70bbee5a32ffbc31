//! Keeps a name such as `<b>web` from becoming markup. Pure.

use std::fmt::{self, Write};

/// Shows its text literally, within an element or a quoted attribute.
pub(super) struct Text<'a>(pub(super) &'a str);

impl fmt::Display for Text<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|character| match character {
            '&' => out.write_str("&amp;"),
            '<' => out.write_str("&lt;"),
            '>' => out.write_str("&gt;"),
            '"' => out.write_str("&quot;"),
            '\'' => out.write_str("&#39;"),
            control if control.is_control() && control != '\n' => out.write_char(' '),
            other => out.write_char(other),
        })
    }
}
