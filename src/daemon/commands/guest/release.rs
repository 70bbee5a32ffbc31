//! The source's client for the target host of a live migration.
//!
//! Before the migration, the source asks the target to *await* the guest: to admit its QEMU and keep it paused. After
//! the memory and the Primary role have moved, the source *releases* the guest, which lets the target resume it. A
//! *ticket* identifies the migration in these requests.
//!
//! A timeout is no outcome. If the target's libvirt takes a minute to resume the guest, the guest still has its memory.
//! So the release is repeated, and the target answers each time by what has become of the process.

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
    /// The connection of the request to await the guest. The target awaits it for as long as this is open.
    awaited: Wire,
    /// Whether the target was last told to leave the guest paused after the release.
    leaves_paused: bool,
}

/// Why the guest is not known to continue.
pub(super) enum Unreleased {
    /// The guest's process on the target has ended, or is being killed.
    Lost(MigrationError),
    /// The guest may still continue on the target.
    Unknown(MigrationError),
}

/// The target's answer to one attempt to release the guest. `Pending` means that the target has answered, but has not
/// resumed the guest yet. `Silent` stands for any other failure of the request.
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
        // The ticket only has to differ from those of earlier migrations, so the time will do.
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
            leaves_paused: false,
        };
        target.set_paused(is_paused)?;
        Ok(target)
    }

    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Fails if the target has closed the connection. It then no longer awaits the guest, and kills the incoming QEMU.
    /// Its host may be about to be switched off.
    pub(super) fn check_awaits(&self) -> Result<(), MigrationError> {
        let peer = self.daemon.peer_name();
        match self.awaited.is_gone() {
            true => Err(MigrationError::NotAwaited(peer.to_owned())),
            false => Ok(()),
        }
    }

    /// Lets the guest continue, paused if `is_paused`. `view` is the number of the voters' record that has made the
    /// target Primary. `wait` is called between two attempts, and may end them with an error. The attempts also end if
    /// the target stays silent, or takes too long to resume the guest.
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
        if self.leaves_paused != is_paused
            && let Err(error) = self.set_paused(is_paused)
        {
            return judge(Err(error));
        }
        let verb = Verb::ReleaseGuest {
            resource: self.resource.to_owned(),
            ticket: self.ticket,
            view: view.0,
        };
        debug_assert_eq!(
            self.leaves_paused, is_paused,
            "the target knows whether to resume the guest"
        );
        judge(self.peers.ask(rpc::verb(verb)))
    }

    fn set_paused(&mut self, paused: bool) -> Result<(), RpcError> {
        let command = Verb::ArrivePaused {
            resource: self.resource.to_owned(),
            ticket: self.ticket,
            paused,
        };
        self.peers.ask(rpc::verb(command))?;
        self.leaves_paused = paused;
        Ok(())
    }
}

fn judge(response: Result<Done, RpcError>) -> Answer {
    match response {
        Ok(_) => Answer::Continues,
        Err(error) if error.is(Code::GuestNotMigrated) => Answer::Lost(error),
        Err(error) if error.is(Code::TimedOut) => Answer::Pending,
        Err(_) => Answer::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_says_that_the_guest_is_lost() {
        let error = |id: Code| Err(id.error("what", "why").into());
        let refusal = || error(Code::GuestNotMigrated);
        assert_eq!(judge(refusal()), Answer::Lost(refusal().unwrap_err()));
        assert_eq!(judge(error(Code::TimedOut)), Answer::Pending);
        assert_eq!(judge(error(Code::NodeUnreachable)), Answer::Silent);
        assert_eq!(judge(Err(RpcError::garbled(""))), Answer::Silent);
    }
}
