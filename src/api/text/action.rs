//! Wraps advice without breaking the commands in it, so that each can be pasted into a shell.

use super::status::WIDTH;
use crate::Advice;

/// The `action:` lines for `advice`. A command is never split, even if its line becomes too long.
pub(super) fn action_lines(advice: &Advice, full_stop: &str) -> Vec<String> {
    const HEAD: &str = "action:";
    let mut lines = Vec::new();
    let mut line = HEAD.to_owned();
    for (nr, unit) in units(advice, full_stop).iter().enumerate() {
        if nr > 0 && line.chars().count() + 1 + unit.chars().count() > WIDTH {
            lines.push(core::mem::replace(&mut line, " ".repeat(HEAD.len())));
        }
        line.push(' ');
        line.push_str(&super::printable(unit));
    }
    lines.push(line);
    lines
}

/// Splits `advice` into the units between which a line may break. A unit is a word of prose, or a whole command with
/// the rest of its clause, such as "on both nodes". `full_stop` is appended to the last unit, unless that contains a
/// command, of which the stop could seem to be a part.
fn units(advice: &Advice, full_stop: &str) -> Vec<String> {
    let (mut units, mut unit, mut has_command) = (Vec::new(), String::new(), false);
    for (offset, char) in advice.char_indices() {
        has_command |= advice.is_in_command(offset);
        let is_in_clause = has_command && !unit.ends_with([';', ',', '.', ':', ')', '`']);
        if !char.is_whitespace() || is_in_clause || advice.is_in_command(offset) {
            unit.push(char);
        } else if !unit.is_empty() {
            units.push(core::mem::take(&mut unit));
            has_command = false;
        }
    }
    units.push(if has_command { unit } else { unit + full_stop });
    units
}

#[cfg(test)]
mod tests {
    use super::super::quoted;
    use super::*;

    #[test]
    fn a_command_stays_on_one_line_with_its_quoted_words() {
        let command = format!(
            "virsh dumpxml --inactive --security-info {} | ssh kvm-b virsh define /dev/stdin",
            quoted("Anna's  web; old, and. new")
        );
        let text = format!("run on the other node: {command}; then wait for it");
        assert_eq!(
            action_lines(&Advice::from(text), "."),
            [
                "action: run on the other node:".to_owned(),
                format!("        {command};"),
                "        then wait for it.".to_owned(),
            ]
        );
    }

    #[test]
    fn no_full_stop_follows_a_command() {
        let as_sentence = |text: &str| units(&Advice::from(text), ".").join(" ");
        assert_eq!(as_sentence("then: twinadm adjust"), "then: twinadm adjust");
        assert_eq!(as_sentence("twinadm adjust; wait"), "twinadm adjust; wait.");
    }
}
