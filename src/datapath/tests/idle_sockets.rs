//! NBD sockets that existed before the process.

use std::io::Read;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;

use super::rig::{Node, TIMEOUT, backends};
use crate::api::InheritedSocket;
use test_common::TestDir;

#[test]
fn who_waits_for_a_resource_that_does_not_come_is_turned_away() {
    for backend in backends() {
        for awaited in [true, false] {
            let dir = Arc::new(TestDir::new("shard"));
            let path = dir.join("idle.sock");
            let listener = UnixListener::bind(&path).unwrap();
            let mut client = UnixStream::connect(&path).unwrap();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            let inherited = InheritedSocket {
                path,
                socket: listener.into(),
                own: true,
                awaited,
            };
            let _node = Node::with_inherited(&dir, backend, vec![inherited]);
            assert_eq!(client.read(&mut [0]).unwrap(), 0);
        }
    }
}
