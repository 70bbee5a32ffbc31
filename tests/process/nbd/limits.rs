//! What clients hold without using it has a limit. Unlike those of `nbd_abuse`, these tests measure no times.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nbd_frontend::ClientCommand;
use testkit::nbd::Nbd;

use crate::alone::nbd_abuse::{
    LIMIT, Memory, SLACK, attach, begin_handshake, descriptors, may_connect, no_descriptor_is_left,
};
use crate::nbd::tcp::{Site, option, reply};
use crate::support::cluster::{A, Cluster, RES, Setup};
use crate::support::programs::{now, wait_for};

/// Replies without data take memory, too: these clients only send requests that are refused.
#[test]
fn clients_that_never_read_their_errors_cost_little() {
    const CLIENTS: u64 = 100;
    let cluster = Setup::default().serving();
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
    let cluster = Setup::default().serving();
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

/// Story: four backups were stopped. A guest got one request at a time from then on, so its reads stood behind its
/// writes. Here those wait for `resume-io`.
#[test]
fn clients_that_never_read_leave_others_their_queues() {
    const WRITES: u64 = 31;
    let cluster = Setup::default().serving();
    let mut guest = attach(&cluster);
    guest.write(0, &vec![0x11; 1 << 20]).unwrap();
    // Long reads, and short ones for the memory that is left then. Each client knows that it has what it can get when its
    // first answer comes.
    let come = |len| {
        let mut stream = attach_bare(&cluster);
        stream.write_all(&request(0, len).repeat(96)).unwrap();
        stream.read_exact(&mut [0; 16]).unwrap();
        stream
    };
    let _stopped = [1 << 20, 1 << 20, 1 << 20, 1 << 20, 4096, 4096].map(come);
    cluster.adm(A, &["suspend-io", RES]).ok();
    for nr in 0..WRITES {
        let (offset, data, fua) = ((1 << 20) + nr * 4096, &[0x22; 4096], false);
        guest
            .submit(ClientCommand::Write { offset, data, fua })
            .unwrap();
    }
    assert_eq!(guest.read(0, 512).unwrap(), [0x11; 512]);
    assert!(!cluster.logs().contains("takes no answers"));
}

/// Story: three clients sent a little of a long write every few seconds. No other long write was ever begun.
#[test]
fn a_client_that_crawls_gives_way_to_one_that_writes() {
    let cluster = Setup::default().serving();
    expect_crawlers_cut_off(&cluster, [(); 3].map(|()| attach_bare(&cluster)));
}

/// Here the little that they send is decrypted in several rounds.
#[test]
fn a_client_that_crawls_within_tls_gives_way_too() {
    let site = Site::serving("");
    let client = site.client("crawler");
    let crawlers = [(); 3].map(|()| {
        let mut stream = site.secured(&client);
        let name_len = u32::try_from(RES.len()).unwrap().to_be_bytes();
        let go = [&name_len, RES.as_bytes(), &[0; 2]].concat();
        stream.write_all(&option(7, &go)).unwrap();
        while reply(&mut stream) != 1 {}
        stream
    });
    expect_crawlers_cut_off(&site.cluster, crawlers);
}

fn expect_crawlers_cut_off(cluster: &Cluster, mut crawlers: [impl Write; 3]) {
    const PAUSE: Duration = Duration::from_secs(3);
    // Behind a flush, and more than a socket holds: the daemon has given them their memory.
    let begun = [request(3, 0), request(1, 32 << 20), vec![0; 16 << 20]].concat();
    for stream in &mut crawlers {
        stream.write_all(&begun).unwrap();
    }
    let mut guest = Nbd::attach(&cluster.nbd_socket(A), RES, 2 * LIMIT).unwrap();
    let mut sent_at = now();
    std::thread::scope(|scope| {
        let write = scope.spawn(|| guest.write(0, &vec![0x11; 8 << 20]).unwrap());
        wait_for("the guest's write is answered", 2 * LIMIT, || {
            if now() >= sent_at + PAUSE {
                sent_at = now();
                for stream in &mut crawlers {
                    // Fails once it is cut off.
                    stream.write_all(&vec![0; 200 << 10]).ok();
                }
            }
            write.is_finished().then_some(())
        });
    });
    assert!(cluster.logs().contains("too slowly"));
}

/// A request about the first `len` bytes. Commands: 0 reads, 1 writes, 3 flushes.
fn request(command: u8, len: u32) -> Vec<u8> {
    let head = [0x25, 0x60, 0x95, 0x13, 0, 0, 0, command];
    [&head[..], b"cookie!!", &[0; 8], &len.to_be_bytes()].concat()
}

/// These no longer count as attached.
#[test]
fn clients_that_have_said_goodbye_have_a_limit() {
    const KEPT: usize = 1024;
    if !may_connect(KEPT + 200) {
        return;
    }
    let cluster = Setup::default().serving();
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
