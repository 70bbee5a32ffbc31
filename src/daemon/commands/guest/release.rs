//! The target of a live migration as its source ([`super::migrate`]) sees it: has it await the guest, releases the
//! guest there, and finds out whether it continues.
//!
//! A timeout is no outcome. If the target's libvirt takes a minute to resume the guest, the guest still has its memory.
//! So the release is repeated, which the target answers by what has become of the process.

use replicator::io::clock;
use replicator::types::ViewNumber;
use twinblk_api::{Code, Verb};

use crate::commands::guest::migration_error::MigrationError;
use crate::peer::relay::PeerClient;
use crate::state::daemon::Daemon;
use twinblk_host::rpc::{self, Done, RpcError};
use twinblk_host::wait::Timeout;
use twinblk_net::request::ClientStream;
use twinblk_net::wire::Wire;

/// The other node, while it awaits a guest.
pub(super) struct Target<'a> {
    daemon: &'a Daemon,
    peers: &'a PeerClient,
    resource: &'a str,
    ticket: u64,
    /// It awaits the guest for as long as this is open.
    awaited: Wire,
    /// Whether it would leave the guest paused; `None` if its daemon is older, and resumes every guest.
    leaves_paused: Option<bool>,
}

/// Why the guest is not known to continue.
pub(super) enum Unreleased {
    /// Its process on the other node has ended, or is killed.
    Lost(MigrationError),
    /// It may still continue.
    Unknown(MigrationError),
}

/// What one answer to a release says.
#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Continues,
    Lost(RpcError),
    Pending,
    Silent,
}

impl<'a> Target<'a> {
    /// Asks the other node to await the guest, and to leave it paused if `is_paused`.
    pub(super) fn have_await(
        daemon: &'a Daemon,
        peers: &'a PeerClient,
        resource: &'a str,
        is_paused: bool,
    ) -> Result<Self, MigrationError> {
        let ticket = clock::now().0;
        let verb = Verb::AwaitGuest {
            resource: resource.to_owned(),
            ticket,
        };
        let awaited = peers.open(&rpc::stream(verb))?;
        let mut target = Self {
            daemon,
            peers,
            resource,
            ticket,
            awaited,
            leaves_paused: None,
        };
        target.set_paused(is_paused)?;
        Ok(target)
    }

    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Whether it leaves the guest paused, as things stand.
    pub(super) fn leaves_paused(&self) -> bool {
        self.leaves_paused == Some(true)
    }

    /// Fails if it has killed what it had of the guest. It may be about to be switched off.
    pub(super) fn check_awaits(&self) -> Result<(), MigrationError> {
        let peer = self.daemon.peer_name();
        match self.awaited.is_gone() {
            true => Err(MigrationError::NotAwaited(peer.to_owned())),
            false => Ok(()),
        }
    }

    /// Lets the guest continue, paused if `is_paused`. `view` is the one that names the other node. `wait` is called
    /// between two attempts, and may end them.
    pub(super) fn release(
        &mut self,
        view: ViewNumber,
        is_paused: bool,
        mut wait: impl FnMut() -> Result<(), Unreleased>,
    ) -> Result<(), Unreleased> {
        let peer = self.daemon.peer_name();
        let (began, mut heard_at) = (clock::now(), clock::now());
        loop {
            match self.release_once(view, is_paused) {
                Answer::Continues => return Ok(()),
                Answer::Lost(why) => return Err(Unreleased::Lost(why.into())),
                Answer::Pending => heard_at = clock::now(),
                Answer::Silent => {}
            }
            if clock::now().since(heard_at) >= Timeout::Cluster.get() {
                return Err(Unreleased::Unknown(MigrationError::PeerSilent(peer.into())));
            }
            if clock::now().since(began) >= Timeout::Guest.get() {
                let why = MigrationError::NotResumed(peer.to_owned());
                return Err(Unreleased::Unknown(why));
            }
            wait()?;
        }
    }

    fn release_once(&mut self, view: ViewNumber, is_paused: bool) -> Answer {
        if self.leaves_paused == Some(!is_paused)
            && let Err(error) = self.set_paused(is_paused)
        {
            return judge(Err(error), true);
        }
        let verb = Verb::ReleaseGuest {
            resource: self.resource.to_owned(),
            ticket: self.ticket,
            view: view.0,
        };
        let response = self.peers.ask(rpc::verb(verb));
        // An older daemon also refuses when its libvirt is slow, but then it still awaits the guest.
        judge(
            response,
            self.leaves_paused.is_some() || self.awaited.is_gone(),
        )
    }

    fn set_paused(&mut self, paused: bool) -> Result<(), RpcError> {
        let command = Verb::ArrivePaused {
            resource: self.resource.to_owned(),
            ticket: self.ticket,
            paused,
        };
        self.peers.ask(rpc::verb(command))?;
        self.leaves_paused = Some(paused);
        Ok(())
    }
}

fn judge(response: Result<Done, RpcError>, is_refusal_final: bool) -> Answer {
    match response {
        Ok(_) => Answer::Continues,
        Err(error) if error.is(Code::GuestNotMigrated) => match is_refusal_final {
            true => Answer::Lost(error),
            false => Answer::Pending,
        },
        Err(error) if error.is(Code::TimedOut) => Answer::Pending,
        Err(_) => Answer::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_refusal_says_that_the_guest_is_lost() {
        let error = |id: Code| Err(id.error("what", "why").into());
        let refusal = || error(Code::GuestNotMigrated);
        assert_eq!(judge(refusal(), true), Answer::Lost(refusal().unwrap_err()));
        assert_eq!(judge(refusal(), false), Answer::Pending);
        assert_eq!(judge(error(Code::TimedOut), true), Answer::Pending);
        assert_eq!(judge(error(Code::NodeUnreachable), true), Answer::Silent);
        assert_eq!(judge(Err(RpcError::garbled("")), true), Answer::Silent);
    }
}
