//! A libvirt that accepts a connection and never answers permits no change of a disk.

use std::os::unix::net::UnixListener;

use replicator::admin::ErrorId;
use replicator::types::NodeId;
use test_common::{TestDir, require, skip};
use twinblk_host::config::{FileKind, SourceFile, parse};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::program::is_installed;
use twinblk_host::wait::simulated;

use super::defined::{check_no_snapshot, check_not_saved, defined_with_export};
use crate::operations::replica::whose::{self, Heir, Order};

#[test]
fn no_disk_is_adopted_bound_or_overwritten_while_libvirt_hangs() {
    require!(is_installed("virsh") || skip("virsh is not installed"));
    let dir = TestDir::new("hung");
    let (socket, disk) = (dir.join("socket"), dir.join("disk"));
    let _never_accepts = UnixListener::bind(&socket).unwrap();
    std::fs::write(&disk, vec![7; 1 << 20]).unwrap();
    let text = "[cluster]\nname = 'lab'\n[node.a]\naddress = ['127.0.0.1:1']\n\
                [node.b]\naddress = ['127.0.0.1:2']\n";
    let file = SourceFile {
        kind: FileKind::Cluster,
        path: String::new(),
        text: text.to_owned(),
    };
    let mut config = parse(&[file]).unwrap().config;
    for node in &mut config.nodes {
        node.libvirt = format!("test+unix:///default?socket={}", socket.display());
    }
    let node = config.node(NodeId::A);
    let libvirt = Libvirt::of(node);
    let heir = Heir {
        config: &config,
        node: NodeId::A,
        resource: None,
    };
    let confirmed = Order {
        with: "a copy",
        again: "",
        yes_overwrite: std::slice::from_ref(&disk),
    };
    let results = simulated(|| {
        [
            check_not_saved(&libvirt, &disk),
            check_no_snapshot(&libvirt, &disk),
            defined_with_export(node, "web", "web").map(drop),
            whose::check(heir, &disk, confirmed),
        ]
    });
    for refusal in results.map(Result::unwrap_err) {
        assert_eq!(refusal.id, ErrorId::LibvirtFailed.code());
        assert!(refusal.why.contains("did not answer"), "{refusal:?}");
    }
}
