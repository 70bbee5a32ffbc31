//! `[net] compression`, switched on and off while a volume is in use.

use nbd_frontend::ClientCommand;
use serde_json::Value;

use crate::support::cluster::{A, B, Cluster, Setup, TIMEOUT};
use crate::support::programs::wait_for;

/// Data that LZ4 shrinks, and of which no two blocks are equal.
fn log_lines(len: usize) -> Vec<u8> {
    let lines = (0..len / 32).map(|nr| format!("{nr:08} nothing has happened..\n"));
    String::from_iter(lines).into_bytes()
}

/// Waits until `status` on `node` has the resource's entry under `compression` as wanted.
#[track_caller]
fn wait_compression(cluster: &Cluster, node: usize, is_wanted: impl Fn(&Value) -> bool) {
    wait_for("status shows the compression", TIMEOUT, || {
        let status = cluster.ask_status(node)?;
        is_wanted(&status["compression"][0]).then_some(())
    });
}

#[test]
fn writes_that_wait_for_the_link_are_compressed_from_one_command_to_the_next() {
    let setup = Setup::default().timing("default").tls("required");
    let mut cluster = setup.disk_len(16 << 20).serving();
    let mut guest = cluster.attach(A);
    assert!(!cluster.adm(A, &["status"]).ok().contains("compression: "));
    cluster.adm(A, &["set", "net.compression=lz4"]).ok();

    // A peer that does not read is the slowest link.
    let data = log_lines(4 << 20);
    cluster.pause(B, true);
    let write = ClientCommand::Write {
        offset: 0,
        data: &data,
        fua: false,
    };
    guest.submit(write).unwrap();
    guest.send().unwrap();
    wait_compression(&cluster, A, |it| it["input_bytes"].as_u64() > Some(0));
    cluster.pause(B, false);
    guest.success().unwrap();
    cluster.wait_both_up_to_date(A);
    let status = cluster.adm(A, &["status"]).ok();
    assert_contains!(status, "compression: on; this node has sent ");

    cluster.adm(A, &["set", "--unset", "net.compression"]).ok();
    guest.write(1 << 20, &vec![0; 1 << 20]).unwrap();
    wait_compression(&cluster, A, |it| {
        it["state"] == "off" && it["zero_bytes"].as_u64() >= Some(1 << 20)
    });
    guest.flush().unwrap();
    let mut expected = data;
    expected[1 << 20..2 << 20].fill(0);
    assert!(cluster.kill_and_compare_disks()[..expected.len()] == expected);
}
