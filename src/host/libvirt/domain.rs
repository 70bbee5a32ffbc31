//! Queries and changes the state, the definition and the lifecycle of one libvirt domain, and passes QMP commands to
//! its QEMU.
//!
//! Each method runs `virsh`. A *verb* is a `virsh` command with its options, and a [`Timeout`] class says how long it
//! may take.

use std::io;
use std::process::Child;

use serde_json::{Value, json};

use super::{Launcher, Libvirt, LibvirtError, Result, field, flag, words};
use crate::qemu_disks::QemuMonitor;
use crate::wait::{Timeout, detached};
use twinblk_policy::guests::condition::{Condition, DomainStatus};
use twinblk_policy::guests::{DomainState, Fault, IoErrors, PauseReason};

/// Prints state and reason as numbers, which no locale or release words differently. It needs no answer from QEMU.
pub(super) const STATUS: &str = "domstats --state";

/// A libvirt domain, which need not exist.
#[derive(Clone, Debug)]
pub struct Domain {
    pub(super) libvirt: Libvirt,
    name: String,
}

/// One of a domain's definitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Xml {
    /// The one that it runs with; the same as [`Self::Next`] while it is off.
    Live,
    /// The one for its next start.
    Next,
    /// [`Self::Next`] with its passwords, so that it can be written back.
    Editable,
    /// The one in its managed save, with which it is restored whatever the others say.
    Saved,
}

/// How a domain is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// It runs at once.
    Running,
    /// It waits to be resumed.
    Paused,
}

/// A domain at about one moment.
#[derive(Debug)]
pub struct Description {
    /// Its state as libvirt has recorded it, without asking QEMU.
    pub status: DomainStatus,
    /// Changes with each start; `None` while it is off.
    pub id: Option<u32>,
    /// It stays defined when it stops.
    pub is_persistent: bool,
    /// libvirt starts it when the host boots.
    pub autostarts: bool,
    /// Its next start restores saved memory.
    pub has_managed_save: bool,
    /// The definition that it runs with.
    pub live_xml: String,
    /// The definition for its next start, with passwords.
    pub editable_xml: String,
}

impl Xml {
    pub(super) fn verb(self) -> &'static str {
        match self {
            Self::Live => "dumpxml",
            Self::Next => "dumpxml --inactive",
            Self::Editable => "dumpxml --inactive --security-info",
            Self::Saved => "managedsave-dumpxml",
        }
    }
}

impl Libvirt {
    /// The domain with this name or UUID.
    pub fn domain(&self, name: &str) -> Domain {
        Domain {
            libvirt: self.clone(),
            name: name.to_owned(),
        }
    }
}

impl Domain {
    /// The name or UUID by which it is looked up.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The libvirt that has it.
    pub fn libvirt(&self) -> &Libvirt {
        &self.libvirt
    }

    /// Its status. If libvirt knows no reason for a pause, the disks are asked for errors.
    pub fn status(&self) -> Result<DomainStatus> {
        let reply = self.query(STATUS, &[])?;
        let (state, reason) = codes_in(&reply)?;
        // A pause without a reason is taken for an I/O error, unless no disk reports one.
        if DomainStatus::is_io_error_guessed(state, reason) && matches!(self.disk_error(), Ok(None))
        {
            return Ok(DomainState::Paused(PauseReason::Other).into());
        }
        status_in(&reply)
    }

    /// Its status, even while QEMU does not answer. A pause without a reason counts as an I/O error.
    pub fn recorded_status(&self) -> Result<DomainStatus> {
        status_in(&self.query(STATUS, &[])?)
    }

    /// Its condition, as far as libvirt knows it.
    pub fn condition(&self) -> Result<Condition> {
        Ok(self.status()?.condition)
    }

    /// Whether it runs, and libvirt is not waiting for its QEMU. This needs no answer from QEMU.
    pub fn is_running_undisturbed(&self) -> Result<bool> {
        let [control, status] = self.run_each(["domcontrol", STATUS])?;
        Ok(control.trim() == "ok" && status_in(&status)?.condition == Condition::Running)
    }

    /// Which disks have which error, such as `vda: no space`.
    pub fn disk_error(&self) -> Result<Option<IoErrors>> {
        Ok(disk_error_in(&self.query("domblkerror", &[])?))
    }

    /// One of its definitions.
    pub fn xml(&self, which: Xml) -> Result<String> {
        // `dumpxml` can block while the QEMU process is stopped by a signal. `Halted` then answers from libvirt's
        // files.
        super::Halted::around(&self.libvirt, |halted| {
            let known = halted.reply_to(&self.words(which.verb(), &[]));
            known.map_or_else(|| self.query(which.verb(), &[]), Ok)
        })
    }

    /// Its status, settings and definitions, from one process.
    pub fn describe(&self) -> Result<Description> {
        let verbs = [STATUS, "dominfo", Xml::Live.verb(), Xml::Editable.verb()];
        let [status, info, live_xml, editable_xml] = self.run_each(verbs)?;
        Ok(Description {
            status: status_in(&status)?,
            id: field(&info, "Id:"),
            is_persistent: flag(&info, "Persistent:")?,
            autostarts: flag(&info, "Autostart:")?,
            has_managed_save: flag(&info, "Managed save:")?,
            live_xml,
            editable_xml,
        })
    }

    /// Whether libvirt starts it when the host boots.
    pub fn autostarts(&self) -> Result<bool> {
        flag(&self.query("dominfo", &[])?, "Autostart:")
    }

    /// Whether its next start restores saved memory.
    pub fn has_managed_save(&self) -> Result<bool> {
        flag(&self.query("dominfo", &[])?, "Managed save:")
    }

    /// Whether libvirt keeps snapshots of it.
    pub fn has_snapshots(&self) -> Result<bool> {
        Ok(!self.query("snapshot-list --name", &[])?.trim().is_empty())
    }

    /// Whether libvirt keeps checkpoints of it, for incremental backups.
    pub fn has_checkpoints(&self) -> Result<bool> {
        Ok(!self.query("checkpoint-list --name", &[])?.trim().is_empty())
    }

    /// Discards its saved memory, and returns whether there was any.
    pub fn discard_managed_save(&self) -> Result<bool> {
        let is_saved = self.has_managed_save()?;
        if is_saved {
            self.change("managedsave-remove", &[], Timeout::Disk)?;
        }
        Ok(is_saved)
    }

    /// Sets twinblk's `element` of this `namespace` in the `<metadata>` of the running domain, until that ends.
    pub fn set_live_metadata(&self, namespace: &str, element: &str) -> Result<()> {
        let verb = "metadata --live --key twinblk";
        self.change(verb, &[namespace, element], Timeout::Query)
    }

    /// Starts its QEMU.
    pub fn start(&self, how: Start) -> Result<()> {
        let verb = match how {
            Start::Running => "start",
            Start::Paused => "start --paused",
        };
        self.change(verb, &[], Timeout::Guest)
    }

    /// Pauses the guest, and returns once it has no disk request in flight.
    pub fn pause(&self) -> Result<()> {
        self.change("suspend", &[], Timeout::Query)
    }

    /// Starts a `virsh event` process that exits with success when this guest is next started, stopped, paused or
    /// resumed. It fails at once if libvirt ends before.
    pub fn await_lifecycle_event(&self, launcher: Launcher) -> io::Result<Child> {
        let words = ["event", "--event", "lifecycle", "--domain", &self.name];
        self.libvirt.spawn(launcher, &words)
    }

    /// Ends a pause, even after the caller's deadline.
    pub fn resume(&self) -> Result<()> {
        detached(|| self.change("resume", &[], Timeout::Query))
    }

    /// Wakes a guest that has suspended itself to RAM.
    pub fn wake(&self) -> Result<()> {
        self.change("dompmwakeup", &[], Timeout::Query)
    }

    /// Asks the guest to shut down, without waiting for that.
    pub fn shutdown(&self) -> Result<()> {
        self.change("shutdown", &[], Timeout::Query)
    }

    /// Ends its QEMU.
    pub fn destroy(&self) -> Result<()> {
        self.change("destroy", &[], Timeout::Change)
    }

    /// Keeps libvirt from starting it when the host boots.
    pub fn disable_autostart(&self) -> Result<()> {
        self.change("autostart --disable", &[], Timeout::Change)
    }

    /// Removes its definition, saved memory, UEFI variables and TPM state. libvirt refuses if it has snapshots.
    pub fn undefine(&self) -> Result<()> {
        self.change("undefine --nvram --managed-save", &[], Timeout::Change)
    }

    /// Like [`Self::undefine`], and forgets its snapshots. libvirt before 8.9 cannot remove a persistent TPM state.
    pub fn delete(&self, keeps_nvram: bool, has_persistent_tpm: bool) -> Result<()> {
        let nvram = if keeps_nvram {
            "--keep-nvram"
        } else {
            "--nvram"
        };
        let tpm = if has_persistent_tpm { " --tpm" } else { "" };
        let verb = format!(
            "undefine {nvram}{tpm} --managed-save --snapshots-metadata --checkpoints-metadata"
        );
        self.change(&verb, &[], Timeout::Change)
    }

    /// Gives it another name. It must be off, and none of its files moves.
    pub fn rename(&self, name: &str) -> Result<()> {
        self.change("domrename", &[name], Timeout::Change)
    }

    /// Like [`Self::undefine`] for a throwaway guest: its snapshots are forgotten, and the caller owns its NVRAM file.
    pub fn undefine_scratch(&self) -> Result<()> {
        self.delete(
            /* keeps_nvram */ true, /* has_persistent_tpm */ false,
        )
    }

    /// The arguments of `virsh` for running `verb` on this domain.
    pub(super) fn words<'a>(&'a self, verb: &'a str, operands: &[&'a str]) -> Vec<&'a str> {
        words(verb, &[&[self.name()], operands].concat())
    }

    pub(super) fn query(&self, verb: &str, operands: &[&str]) -> Result<String> {
        self.libvirt.query(&self.words(verb, operands))
    }

    /// Runs a verb that changes this domain, with the timeout of `class`.
    pub(super) fn change(&self, verb: &str, operands: &[&str], class: Timeout) -> Result<()> {
        let words = self.words(verb, operands);
        self.libvirt.execute(&words, None, class).map(drop)
    }

    /// Runs several verbs in one process. Only a refusal of the last one is an error.
    pub(super) fn run_each<const N: usize>(&self, verbs: [&str; N]) -> Result<[String; N]> {
        let commands = verbs.map(|verb| self.words(verb, &[]));
        let replies = self.libvirt.run_script(&commands)?;
        replies.try_into().or(Err(LibvirtError::Incomplete))
    }

    /// Executes a QMP command. From then until the domain ends, libvirt lists that as a taint.
    pub fn monitor(&self, command: &str, arguments: &Value) -> Result<Value> {
        self.pass_through("qemu-monitor-command", command, arguments)
    }

    /// Passes a JSON command on to QEMU or the guest's agent, and returns its result.
    pub(super) fn pass_through(
        &self,
        verb: &str,
        command: &str,
        arguments: &Value,
    ) -> Result<Value> {
        let line = json!({ "execute": command, "arguments": arguments }).to_string();
        let reply = self.query(verb, &[&line])?;
        let mut reply: Value = serde_json::from_str(&reply).unwrap_or_default();
        if let Some(why) = reply["error"]["desc"].as_str() {
            return Err(LibvirtError::refused(verb, format!("{command}: {why}")));
        }
        let result = reply.get_mut("return").map(Value::take);
        result.ok_or(LibvirtError::Incomplete)
    }
}

impl QemuMonitor for Domain {
    fn execute(&self, command: &str, arguments: &Value) -> Result<Value, Fault> {
        Ok(self.monitor(command, arguments)?)
    }
}

/// The numeric state and reason in a reply to [`STATUS`].
fn codes_in(reply: &str) -> Result<(u32, u32)> {
    let codes = field(reply, "state.state=").zip(field(reply, "state.reason="));
    codes.ok_or(LibvirtError::Incomplete)
}

pub(super) fn status_in(reply: &str) -> Result<DomainStatus> {
    let (state, reason) = codes_in(reply)?;
    let unknown = || format!("libvirt reports the unknown state {state}");
    DomainStatus::of_codes(state, reason)
        .ok_or_else(|| LibvirtError::refused("domstats", unknown()))
}

/// `domblkerror` prints a line like `vda: no space` for each disk that has an error.
fn disk_error_in(reply: &str) -> Option<IoErrors> {
    let errors: Vec<&str> = reply.lines().filter(|line| line.contains(": ")).collect();
    (!errors.is_empty()).then(|| IoErrors {
        text: errors.join(", "),
        is_out_of_space: errors.iter().any(|line| line.contains(": no space")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_are_read_whatever_the_domain_is_called() {
        let reply = "Domain: 'state.state=5'\n  state.state=7\n  state.reason=0\n\n";
        assert_eq!(status_in(reply).ok(), Some(DomainStatus::SUSPENDED));
        assert_eq!(status_in("Domain: 'web'\n  state.state=1\n").ok(), None);
        assert_eq!(status_in("").ok(), None);
    }

    #[test]
    fn the_disk_that_stopped_a_guest_is_named() {
        assert_eq!(disk_error_in("No errors found\n"), None);
        let errors = disk_error_in("vda: no space\nvdb: unspecified error\n\n").unwrap();
        assert_eq!(errors.text, "vda: no space, vdb: unspecified error");
        assert!(errors.is_out_of_space);
        assert!(
            !disk_error_in("vdb: unspecified error")
                .unwrap()
                .is_out_of_space
        );
    }
}
