//! The warden's state, in a file beside its socket, so that it can be read without asking the warden.
//!
//! The warden is the process that feeds the host's watchdog. The daemon reads this file for `status`, and to find a
//! watchdog that a killed warden has left running.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use twinblk_host::files::{Durability, replace_with};

/// The file's name.
const NAME: &str = "warden.state";

/// Length in bytes to which the text is padded. Longer than any text, except a reason that names several devices.
const LEN: usize = 200;

/// State of the host's watchdog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// There is no watchdog that can be used.
    None {
        /// Why there is none.
        why: String,
    },
    /// The warden has one.
    Held {
        /// The warden's process.
        pid: i32,
        /// It is counting down.
        running: bool,
        /// Its timeout, in seconds.
        timeout: u32,
        /// Path of its device.
        device: String,
        /// Its name, according to its driver.
        identity: String,
    },
}

impl State {
    /// The text of the file, padded so that it can be overwritten in place.
    fn text(&self) -> String {
        let text = match self {
            Self::None { why } => format!("none {why}"),
            Self::Held {
                pid,
                running,
                timeout,
                device,
                identity,
            } => format!("held {pid} {running} {timeout} {device} {identity}"),
        };
        format!("{text:LEN$}\n")
    }

    fn parse(text: &str) -> Option<Self> {
        let (word, rest) = text.trim_end().split_once(' ')?;
        if word == "none" {
            return Some(Self::None {
                why: rest.to_owned(),
            });
        }
        let mut parts = rest.splitn(5, ' ');
        Some(Self::Held {
            pid: parts.next()?.parse().ok()?,
            running: parts.next()?.parse().ok()?,
            timeout: parts.next()?.parse().ok()?,
            device: parts.next()?.to_owned(),
            identity: parts.next()?.to_owned(),
        })
    }

    /// Replaces the file: readers see either the old state or this one.
    pub(super) fn write(&self, dir: &Path) -> io::Result<File> {
        let new = dir.join(format!("{NAME}.new"));
        replace_with(&dir.join(NAME), &new, Durability::Volatile, |new| {
            let file = File::create(new)?;
            self.write_again(&file).map(|()| file)
        })
    }

    /// Overwrites the previous state in place. That takes no memory, for which a host without any would make the
    /// warden wait.
    pub(super) fn write_again(&self, file: &File) -> io::Result<()> {
        file.write_all_at(self.text().as_bytes(), 0)
    }

    /// The state that the warden wrote last; it may have died since.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        Self::parse(&fs::read_to_string(dir.join(NAME)).ok()?)
    }

    /// The device of the watchdog that a warden has, or had when it was killed.
    pub(super) fn device_in(dir: &Path) -> Option<PathBuf> {
        match Self::read(dir)? {
            Self::Held { device, .. } => Some(device.into()),
            Self::None { .. } => None,
        }
    }

    /// The device of a watchdog that was left counting down. `is_there`: a warden still listens, so there is none.
    pub(super) fn orphan(self, is_there: bool) -> Option<PathBuf> {
        match self {
            Self::Held {
                running: true,
                device,
                ..
            } if !is_there => Some(device.into()),
            _ => None,
        }
    }

    pub(super) fn remove(dir: &Path) {
        fs::remove_file(dir.join(NAME)).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_come_back_as_they_went() {
        let held = State::Held {
            pid: 7,
            running: true,
            timeout: 3,
            device: "/dev/watchdog0".to_owned(),
            identity: "i6300ESB timer".to_owned(),
        };
        let why = "this host has none".to_owned();
        let none = State::None { why };
        for state in [&held, &none] {
            assert_eq!(State::parse(&state.text()).as_ref(), Some(state));
        }
        assert_eq!(held.clone().orphan(true), None);
        assert_eq!(held.orphan(false), Some("/dev/watchdog0".into()));
        assert_eq!(none.orphan(false), None);
        assert_eq!(State::parse("held 7 maybe 3 x"), None);
        assert_eq!(State::parse(""), None);
    }
}
