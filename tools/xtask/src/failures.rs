//! Picks from the output of `cargo test` why tests failed, so that the summary can repeat it. A log is often read only
//! from its end. Pure: lines in, lines out.

/// Most failures that are kept, lines of each, and characters of a line.
const FAILURES_MAX: usize = 5;
const LINES_MAX: usize = 6;
const WIDTH_MAX: usize = 600;

/// The beginnings of the messages with which tests failed.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    messages: Vec<Vec<String>>,
    place: Place,
}

/// Where in the output the last line was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    /// Not in what a failed test printed. A test that passes may tell of a panic, too.
    #[default]
    Outside,
    /// In what a failed test printed, before its first panic.
    Output,
    /// In the message of that panic.
    Message,
}

impl Failures {
    /// Takes the next line of the output.
    pub(crate) fn note_line(&mut self, line: &str) {
        if line.starts_with("---- ") && line.ends_with(" stdout ----") {
            self.place = Place::Output;
            return;
        }
        let begins = line.starts_with("thread '") && line.contains(" panicked at ");
        if self.place == Place::Output && begins && self.messages.len() < FAILURES_MAX {
            self.messages.push(Vec::new());
            self.place = Place::Message;
        }
        if self.place == Place::Message
            && let Some(message) = self.messages.last_mut()
        {
            match line.is_empty() || message.len() == LINES_MAX {
                true => self.place = Place::Outside,
                false => message.push(line.chars().take(WIDTH_MAX).collect()),
            }
        }
    }

    /// The lines to repeat.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &str> {
        self.messages.iter().flatten().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picked(output: &str) -> Vec<String> {
        let mut failures = Failures::default();
        output.lines().for_each(|line| failures.note_line(line));
        failures.lines().map(str::to_owned).collect()
    }

    #[test]
    fn only_the_messages_of_failed_tests_are_repeated() {
        let output = "thread 'expected' panicked at a.rs:1:1:\nit passes\n\nfailures:\n\n\
                      ---- slow stdout ----\nprinted before\n\nthread 'slow' (7) panicked at b.rs:2:2:\n\
                      too slow\n\nthe log of a daemon\n\nfailures:\n    slow\n";
        let message = ["thread 'slow' (7) panicked at b.rs:2:2:", "too slow"];
        assert_eq!(picked(output), message);
    }

    #[test]
    fn many_and_long_messages_are_cut() {
        let long = format!("{}\n", "é".repeat(2 * WIDTH_MAX)).repeat(2 * LINES_MAX);
        let one = format!("---- t stdout ----\nthread 't' panicked at c.rs:3:3:\n{long}");
        let lines = picked(&one.repeat(2 * FAILURES_MAX));
        assert_eq!(lines.len(), FAILURES_MAX * LINES_MAX);
        assert_eq!(lines[1].chars().count(), WIDTH_MAX);
    }
}
