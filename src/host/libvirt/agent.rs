//! Freezes and thaws a guest's filesystems, and sets its clock, through its QEMU guest agent.
//!
//! libvirt passes a refusal of the agent on as a sentence without a code. So the agent is asked for its state, but only
//! after something has failed: libvirt lists a command that is passed through as a taint of the domain.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Domain, LibvirtError, Result, Xml, if_defined};
use crate::wait::{Timeout, detached, within};
use twinblk_policy::guests::condition::{Action, Condition, Treatment, treatment};
use twinblk_policy::guests::definition::is_agent_connected;

/// Why a freeze did not succeed.
#[derive(Debug)]
pub enum FreezeError {
    /// This call has frozen nothing, and the caller must not thaw. If another program has frozen the filesystems, a
    /// thaw would spoil its snapshot.
    Refused(LibvirtError),
    /// The outcome is unknown: filesystems may be frozen, or become so later. The caller must thaw them.
    Failed(LibvirtError),
}

impl Domain {
    /// Whether an agent in the guest has opened its channel.
    pub fn has_agent(&self) -> Result<bool> {
        is_agent_connected(&self.xml(Xml::Live)?).or(Err(LibvirtError::Incomplete))
    }

    /// Whether the guest is in a state in which `action` can proceed, and has a connected agent. The channel alone is
    /// not enough, since it stays open while a guest is paused, asleep or crashed.
    pub fn can_ask_agent(&self, action: Action) -> Result<bool> {
        Ok(treatment(self.condition()?, action) == Treatment::Proceed && self.has_agent()?)
    }

    /// The guest's time, in whole seconds since 1970.
    pub fn unix_seconds(&self) -> Result<u64> {
        super::field(&self.query("domtime", &[])?, "Time:").ok_or(LibvirtError::Incomplete)
    }

    /// Sets the guest's clock to the beginning of the host's present second.
    pub fn set_time(&self) -> Result<()> {
        self.change("domtime --now", &[], Timeout::Query)
    }

    /// Freezes the filesystems. On Windows the agent waits for VSS, which needs up to [`Timeout::Storage`].
    pub fn freeze(&self, timeout: Duration) -> Result<(), FreezeError> {
        let ask = |command| {
            let ask = || self.pass_through("qemu-agent-command", command, &json!({}));
            within(timeout, ask).unwrap_or_default()
        };
        // Check first whether another program has frozen the filesystems, since afterwards that looks like an own
        // freeze whose reply was lost. `domtime` is the probe: it causes no taint, and the agent refuses it while
        // filesystems are frozen.
        let time = within(timeout, || self.query("domtime", &[]));
        if matches!(time, Err(LibvirtError::Failed { .. }))
            && ask("guest-fsfreeze-status") == "frozen"
        {
            let why = "they are frozen already, as by another backup program";
            return Err(FreezeError::Refused(LibvirtError::refused(
                "domfsfreeze",
                why,
            )));
        }
        let words = self.words("domfsfreeze", &[]);
        let frozen = self.libvirt.execute(&words, None, timeout).map(drop);
        // An agent that cannot thaw has frozen nothing either.
        frozen.map_err(|error| match error {
            LibvirtError::Failed { .. } if lacks_thaw(&ask("guest-info")) => {
                FreezeError::Refused(error)
            }
            _ => FreezeError::Failed(error),
        })
    }

    /// Thaws the filesystems, even after the caller's deadline. If a freeze is still running, libvirt sends the thaw
    /// only after the agent has answered that.
    pub fn thaw(&self) -> Result<()> {
        detached(|| self.change("domfsthaw", &[], Timeout::Storage))
    }

    /// Like [`Self::thaw`], after a freeze whose outcome is unknown. If the agent still tells the time, nothing is
    /// frozen yet, but the freeze may be queued in libvirt. So this first waits briefly, to keep the thaw from
    /// overtaking it.
    pub fn thaw_unconfirmed(&self) -> Result<()> {
        if self.query("domtime", &[]).is_ok() {
            super::await_overtaken();
        }
        self.thaw()
    }

    /// Whether it is certain that the guest can never run again, so that nothing is left to thaw.
    pub fn has_ended(&self) -> bool {
        use Condition::{Crashed, Exiting, Off};
        matches!(
            if_defined(self.condition()),
            Ok(None | Some(Crashed | Exiting | Off))
        )
    }
}

/// Whether the result of `guest-info` shows an agent that was built or configured without freezing.
fn lacks_thaw(info: &Value) -> bool {
    let is_thaw =
        |command: &Value| command["name"] == "guest-fsfreeze-thaw" && command["enabled"] == true;
    (info["supported_commands"].as_array()).is_some_and(|commands| !commands.iter().any(is_thaw))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thaw_is_owed_unless_the_agent_says_that_it_has_none() {
        let info =
            |name, enabled| json!({ "supported_commands": [{ "name": name, "enabled": enabled }] });
        assert!(!lacks_thaw(&info("guest-fsfreeze-thaw", true)));
        assert!(!lacks_thaw(&Value::Null));
        assert!(lacks_thaw(&info("guest-fsfreeze-thaw", false)));
        assert!(lacks_thaw(&info("guest-ping", true)));
    }
}
