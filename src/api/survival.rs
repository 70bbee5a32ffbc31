//! The answer to "would this guest survive its host?", and the guests that twinblk does not protect at all.
//!
//! A guest or service *survives* if the other host would start it without a command after its own host has died.
//!
//! A *resource* is a set of replicated volumes, and its configuration names the guest or service that fails over with
//! it. Standby, maintenance and frozen automation are modes in which an operator has switched automatic takeovers off
//! on a host. The *hook* `pre-promote` is a program of the administrator that may veto a takeover.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a guest or service would survive its host. Both hosts give the same answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Survival {
    /// The short answer.
    pub verdict: SurvivalVerdict,
    /// What stands against it, or limits a `yes`. `None` if nothing does.
    pub reason: Option<SurvivalReason>,
    /// The same in one sentence, without a full stop.
    pub text: String,
}

/// The short answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SurvivalVerdict {
    Yes,
    No,
    #[serde(other)]
    Unknown,
}

/// What stands against the survival of a guest or service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SurvivalReason {
    /// No resource names it.
    Unprotected,
    /// No host serves its resource.
    Unserved,
    /// The hosts do not hear each other.
    HostAway,
    /// The other host has no up-to-date replica.
    Replica,
    /// The other host would get no majority.
    Quorum,
    /// The other host is in standby.
    Standby,
    /// Maintenance is on there.
    Maintenance,
    /// Automation is frozen there.
    Frozen,
    /// `failover = "manual"`.
    Manual,
    /// Protocol A: a takeover may lose acknowledged writes.
    Protocol,
    /// `on-failover = "leave"`.
    Leave,
    /// The other host lacks something that it needs.
    NotReady,
    /// It is stopped on purpose, and stays off.
    Stopped,
    /// The other host has too little memory for it.
    Memory,
    /// The hook `pre-promote` decides.
    Hook,
    /// The other host has not checked it, or has not reported the result.
    Unchecked,
    /// Another reason, or one that only another version knows.
    #[serde(other)]
    Other,
}

impl Survival {
    /// The values of [`Self::word`].
    pub const WORDS: [&str; 4] = ["yes", "no", "unknown", "stopped"];

    /// The verdict in a word. A guest that is only stopped has a word of its own, since that is no fault.
    pub fn word(&self) -> &'static str {
        match self.verdict {
            SurvivalVerdict::Yes => "yes",
            SurvivalVerdict::No if self.reason == Some(SurvivalReason::Stopped) => "stopped",
            SurvivalVerdict::No => "no",
            SurvivalVerdict::Unknown => "unknown",
        }
    }

    /// The sentence, unless the verdict says it all.
    pub fn remark(&self) -> Option<&str> {
        self.reason.map(|_| self.text.as_str())
    }
}

/// The libvirt guests of one host that no resource names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnprotectedGuests {
    /// The host.
    pub node: String,
    /// `false`: the host is silent, and this is its last known list.
    pub current: bool,
    /// Ordered by name. `None` if they are not known.
    pub guests: Option<Vec<UnprotectedGuest>>,
}

/// A guest that goes down with its host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnprotectedGuest {
    /// Name of the libvirt domain.
    pub domain: String,
    /// Whether it has a process, even a paused one.
    pub running: bool,
}
