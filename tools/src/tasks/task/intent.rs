//! Describes a long command before it begins as a task: its kind, its resource, and the command line that would resume
//! it.
//!
//! The daemons store that in the task's durable record. They use it to hold conflicting
//! commands back, and to recognize a later command as the resumption of an interrupted one.

use twinblk_api::{TaskKind, TaskRecord};

use crate::cli::guest_names::RESOLVED_LINE;

/// A task that has not begun.
#[derive(Clone, Debug)]
pub(crate) struct Intent {
    pub(super) record: TaskRecord,
    /// Id of the record that the daemon wants recovered.
    pub(super) recovers: Option<String>,
}

impl Intent {
    /// A task that the command line of this process resumes.
    pub(crate) fn new(kind: TaskKind, resource: &str) -> Self {
        let mut record = TaskRecord::new(kind, resource);
        // This is the process's command line with guest names resolved to resources, since a guest may be renamed
        // before the task is resumed.
        let arguments = RESOLVED_LINE.get().into_iter().flatten().skip(1);
        record.command = portable(arguments.map(|word| word.to_string_lossy().into_owned()));
        let directory = std::env::current_dir().ok();
        record.directory = directory.map(|path| path.display().to_string());
        Self {
            record,
            recovers: None,
        }
    }

    /// The task in which a worker process of the daemon finishes or undoes `interrupted`. It leaves no record of its
    /// own unless it changes something.
    pub(crate) fn recovery(interrupted: &TaskRecord) -> Self {
        let mut record = TaskRecord::new(interrupted.kind.clone(), &interrupted.resource);
        record.is_recovery = true;
        record.subject.clone_from(&interrupted.subject);
        record.command.clone_from(&interrupted.command);
        record.directory.clone_from(&interrupted.directory);
        record.started_unix_millis = interrupted.started_unix_millis;
        Self {
            record,
            recovers: Some(interrupted.id.clone()),
        }
    }

    /// Sets what distinguishes this task from others of its kind on the same resource, such as a snapshot's name.
    pub(crate) fn subject(mut self, subject: impl ToString) -> Self {
        self.record.subject = subject.to_string();
        self
    }

    /// Sets the arguments that resume it.
    pub(crate) fn command(mut self, words: impl IntoIterator<Item = impl ToString>) -> Self {
        self.record.command = words.into_iter().map(|word| word.to_string()).collect();
        self
    }
}

/// The arguments without the directories of this host and the form of the output, and with `--node` in front.
fn portable(mut arguments: impl Iterator<Item = String>) -> Vec<String> {
    let (mut node, mut words) = (Vec::new(), Vec::new());
    while let Some(word) = arguments.next() {
        let (flag, value) = match word.split_at_checked(2) {
            Some((flag @ ("-C" | "-o"), value)) if !value.is_empty() => (flag, Some(value)),
            _ => match word.split_once('=') {
                Some((flag, value)) => (flag, Some(value)),
                None => (word.as_str(), None),
            },
        };
        let mut value = || value.map(str::to_owned).or_else(|| arguments.next());
        match flag {
            "-C" | "--config" | "--run-dir" | "-o" | "--output" => drop(value()),
            "--node" => node = [flag.to_owned()].into_iter().chain(value()).collect(),
            "--" => words.extend([word].into_iter().chain(&mut arguments)),
            _ => words.push(word),
        }
    }
    [node, words].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_loses_only_the_options_of_its_host_and_terminal() {
        for (typed, kept) in [
            (
                "-C /e --run-dir=/r restore d --into=r -ojson",
                "restore d --into=r",
            ),
            ("resize r --node=b -o json -y", "--node b resize r -y"),
            ("guest protect -- --config", "guest protect -- --config"),
        ] {
            assert_eq!(
                portable(typed.split(' ').map(str::to_owned)).join(" "),
                kept
            );
        }
    }
}
