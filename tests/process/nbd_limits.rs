//! What clients hold without using it has a limit. Unlike those of `nbd_abuse`, these tests measure no times.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nbd_frontend::ClientCommand;

use crate::alone::nbd_abuse::{
    LIMIT, Memory, SLACK, attach, begin_handshake, descriptors, may_connect, no_descriptor_is_left,
};
use crate::cluster::{A, Cluster, RES, Setup};
use crate::nbd_tcp::{option, reply};

/// Replies without data take memory, too: these clients only send requests that are refused.
#[test]
fn clients_that_never_read_their_errors_cost_little() {
    const CLIENTS: u64 = 100;
    let cluster = Cluster::serving(&Setup::default());
    let (memory, before) = (Memory::of(&cluster), descriptors(&cluster));
    // A read at an offset that no export has.
    let head = b"\x25\x60\x95\x13\0\0\0\0cookie!!\x7f\0\0\0\0\0\0\0\0\0\x10\0";
    let requests = head.repeat(4096);
    let come = |_| {
        let mut stream = attach_bare(&cluster);
        stream
            .set_write_timeout(Some(Duration::from_millis(20)))
            .unwrap();
        // As much as the daemon takes.
        (0..100).find(|_| stream.write_all(&requests).is_err());
        stream
    };
    let deaf: Vec<_> = (0..CLIENTS).map(come).collect();
    attach(&cluster).write(0, &[1; 512]).unwrap();
    // Each has a long receive buffer.
    memory.stayed_within(CLIENTS * (320 << 10) + SLACK);
    drop(deaf);
    no_descriptor_is_left(&cluster, before);
}

/// Attaches with simple replies, for a test that makes its requests itself.
fn attach_bare(cluster: &Cluster) -> UnixStream {
    let stream = UnixStream::connect(cluster.nbd_socket(A)).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    let mut stream = begin_handshake(stream, 4);
    stream.write_all(&option(7, &[0; 6])).unwrap();
    while reply(&mut stream) != 1 {}
    stream
}

/// Story: three backups were stopped with Ctrl-Z. Their answers held all the memory, and a guest's long read waited
/// for ever.
#[test]
fn a_client_that_never_reads_gives_way_to_one_that_does() {
    let cluster = Cluster::serving(&Setup::default());
    let mut guest = attach(&cluster);
    let len = 8 << 20;
    guest.write(0, &vec![0x11; len as usize]).unwrap();
    let come = |_| {
        let mut client = attach(&cluster);
        for _ in 0..12 {
            client
                .submit(ClientCommand::Read { offset: 0, len })
                .unwrap();
        }
        client.send().unwrap();
        client
    };
    let _stopped: Vec<_> = (0..4).map(come).collect();
    assert!(guest.read(0, len).unwrap().iter().all(|it| *it == 0x11));
    assert!(cluster.logs().contains("takes no answers"));
}

/// These no longer count as attached.
#[test]
fn clients_that_have_said_goodbye_have_a_limit() {
    const KEPT: usize = 1024;
    if !may_connect(KEPT + 200) {
        return;
    }
    let cluster = Cluster::serving(&Setup::default());
    let before = descriptors(&cluster);
    // So that their last requests are not answered.
    cluster.adm(A, &["suspend-io", RES]).ok();
    let zeroes = b"\x25\x60\x95\x13\0\0\0\x06cookie!!\0\0\0\0\0\0\0\0\0\0\x10\0";
    let goodbye = b"\x25\x60\x95\x13\0\0\0\x02cookie!!\0\0\0\0\0\0\0\0\0\0\0\0";
    let come = |_| {
        let mut stream = attach_bare(&cluster);
        stream.write_all(&[*zeroes, *goodbye].concat()).unwrap();
        stream
    };
    let _leavers: Vec<_> = (0..KEPT + 150).map(come).collect();
    let kept = descriptors(&cluster) - before;
    assert!((KEPT - 50..KEPT + 50).contains(&kept), "{kept}");
}
