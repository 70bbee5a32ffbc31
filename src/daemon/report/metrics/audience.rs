//! Decides who may read the status over HTTP.
//!
//! The status names guests, disks and paths, so the control socket shows it only to root and the group `twinblk`. The
//! HTTP listener is on by default, on a loopback address that every local user can reach. At that address it therefore
//! applies the same restriction. An administrator who configures another address opens it to all clients.

use std::net::{SocketAddr, TcpStream};

use nix::unistd::{Group, Uid, User};
use twinblk_host::config::METRICS_LISTEN_DEFAULT;

use twinblk_net::origin::Origin;
use twinblk_os::socket_group::OF_READERS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The users who may read the status from the control socket.
    Readers,
    /// Every client that reaches the address, which an administrator has chosen.
    Everybody,
}

impl Audience {
    /// The audience of a listener at `address`. The default address is restricted even if the configuration names it
    /// explicitly.
    pub(crate) fn at(address: SocketAddr) -> Self {
        match METRICS_LISTEN_DEFAULT.parse() == Ok(address) {
            true => Self::Readers,
            false => Self::Everybody,
        }
    }

    pub(super) fn includes(self, client: &TcpStream) -> bool {
        self == Self::Everybody || Origin::of(client).is_ok_and(is_reader)
    }
}

/// Whether the client is a local process of root, of the daemon's own user, or of a member of the group `twinblk`.
fn is_reader(origin: Origin) -> bool {
    let Origin::Here { uid } = origin else {
        return false;
    };
    // For a local client, `speaks_for_its_node` checks for root or the daemon's user. `OF_READERS` is the group's name.
    origin.speaks_for_its_node() || is_member(uid, OF_READERS)
}

fn is_member(uid: u32, group: &str) -> bool {
    match (User::from_uid(Uid::from_raw(uid)), Group::from_name(group)) {
        (Ok(Some(user)), Ok(Some(group))) => {
            user.gid == group.gid || group.mem.contains(&user.name)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_root_the_daemons_user_and_the_group_are_readers() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (client, _) = listener.accept().unwrap();
        assert!(Audience::Readers.includes(&client));
        // The owner of a closed socket is unknown.
        drop(own);
        assert!(!Audience::Readers.includes(&client));
        assert!(Audience::Everybody.includes(&client));

        let at = |address: &str| Audience::at(address.parse().unwrap());
        assert_eq!(at("127.0.0.1:9943"), Audience::Readers);
        assert_eq!(at("0.0.0.0:9943"), Audience::Everybody);

        let stranger = Uid::effective().as_raw() + 4711;
        assert!(is_reader(Origin::Here { uid: 0 }));
        assert!(!is_reader(Origin::Here { uid: stranger }));
        assert!(!is_reader(Origin::Elsewhere { port: 80 }));
        assert!(is_member(0, "root") && !is_member(stranger, "root"));
    }
}
