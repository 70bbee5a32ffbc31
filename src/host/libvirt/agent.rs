//! Freezes and thaws a guest's filesystems through its QEMU guest agent.

use std::time::Duration;

use super::{AGENT_TIMEOUT, Libvirt, LibvirtError};

const CHANNEL: &str = "org.qemu.guest_agent.0";

impl Libvirt {
    /// Whether an agent in the guest has opened its channel.
    pub fn has_agent(&self, domain: &str) -> Result<bool, LibvirtError> {
        let definition = self.run(&["dumpxml", domain])?;
        Ok(
            roxmltree::Document::parse(&definition).is_ok_and(|document| {
                document.descendants().any(|it| {
                    it.has_tag_name("target")
                        && it.attribute("name") == Some(CHANNEL)
                        && it.attribute("state") == Some("connected")
                })
            }),
        )
    }

    /// Freezes the filesystems. After an error they may be frozen, or become so later, unless
    /// [`LibvirtError::is_refused_by_agent`].
    pub fn freeze(&self, domain: &str, timeout: Duration) -> Result<(), LibvirtError> {
        self.with_timeout(timeout)
            .run(&["domfsfreeze", domain])
            .map(drop)
    }

    /// Thaws them. libvirt passes this on only when an earlier freeze has been answered.
    pub fn thaw(&self, domain: &str) -> Result<(), LibvirtError> {
        self.with_timeout(AGENT_TIMEOUT)
            .run(&["domfsthaw", domain])
            .map(drop)
    }
}

impl LibvirtError {
    /// Whether the agent did nothing: another program has frozen the filesystems, or the command is disabled.
    #[must_use]
    pub fn is_refused_by_agent(&self) -> bool {
        matches!(self, Self::Failed { message, .. } if message.contains("has been disabled"))
    }
}
