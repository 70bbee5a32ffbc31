//! The record of what was done to a cluster, for whoever looks into a failure.

use std::fmt::Display;
use std::path::Path;
use std::sync::MutexGuard;
use std::{fs, io};

use super::{Cluster, NAMES};
use crate::error::Result;
use crate::parallel::lock;
use crate::scratch::system;

impl Cluster {
    /// Adds an entry with its time.
    pub fn note(&self, text: impl Display) {
        let dir = format!("{}/", self.dir.display());
        let text = text.to_string().replace(&dir, "");
        let text = text.trim_end().replace('\n', "\n            ");
        *self.transcript() += &format!("{:7.2} {text}\n", self.begun.elapsed().as_secs_f64());
    }

    pub fn transcript(&self) -> MutexGuard<'_, String> {
        lock(&self.transcript)
    }

    /// Like [`Self::run`], with the words of `line`, which is noted.
    pub fn run_line(&self, node: usize, line: &str) -> Result<String> {
        self.note(format!("{}$ {line}", NAMES[node]));
        self.run(node, &Vec::from_iter(line.split(' ')))
    }

    /// Replaces `dir` by one with the transcript, the logs and all other files. Returns a line that says where they are.
    pub fn save(&self, dir: &Path) -> String {
        let copy = || -> io::Result<()> {
            fs::remove_dir_all(dir).ok();
            fs::create_dir_all(dir)?;
            fs::write(dir.join("transcript"), &*self.transcript())?;
            let all = fs::read_dir(&self.dir)?.flatten().map(|entry| entry.path());
            all.filter(|path| !path.ends_with("xfs.raw"))
                .try_for_each(|path| system("cp -a", &[&path, dir]))
        };
        match copy() {
            Ok(()) => format!("logs: {}", dir.display()),
            Err(error) => format!("no logs: {error}"),
        }
    }
}
