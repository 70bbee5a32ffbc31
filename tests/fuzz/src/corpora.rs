//! Runs every target on the inputs that the tree keeps for it: those that reached most of the code in earlier campaigns
//! (`cargo xtask run fuzz --keep-corpora`). The next campaign begins with them.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use xtask::packed_corpus::inputs;

/// Runs a target on one input.
type Body = fn(&[u8]);

/// All targets, by the names of their files in `fuzz_targets/` and `corpora/`.
const TARGETS: [(&str, Body); 26] = [
    ("backup_digests", crate::backup::digests),
    ("backup_image", crate::backup::image),
    ("backup_manifest", crate::backup::manifest),
    ("bitmap", crate::marks::bitmap),
    ("config", crate::configuration::file),
    ("control_answer", crate::control::answer),
    ("control_line", crate::control::line),
    ("drbd_config", crate::drbd::import),
    ("drbd_superblock", crate::drbd::superblock),
    ("join_token", crate::joining::join),
    ("metadata_open", crate::metadata::open),
    ("nbd_client", crate::nbd::client),
    ("nbd_differential", crate::nbd_model::compare),
    ("nbd_handshake", crate::nbd::handshake),
    ("nbd_transmission", crate::nbd::transmission),
    ("peer_frame", crate::peer::frame),
    ("peer_messages", crate::engine::messages),
    ("peer_pieces", crate::pieces::frame),
    ("peer_session", crate::engine::session),
    ("sealed_datagram", crate::controllers::sealed),
    ("sim_plan", crate::plans::plan),
    ("vhost_chains", crate::vhost::chains),
    ("vhost_messages", crate::vhost::messages),
    ("voter_datagrams", crate::controllers::datagrams),
    ("voter_record", crate::controllers::record),
    ("voter_store", crate::voter_store::open),
];

fn here() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn what_earlier_campaigns_kept_breaks_nothing() {
    let mut count = 0;
    for (target, body) in TARGETS {
        let packed = fs::read(here().join("corpora").join(target));
        let packed = packed.unwrap_or_else(|error| panic!("corpora/{target}: {error}"));
        let inputs = inputs(&packed);
        assert!(!inputs.is_empty(), "{target}");
        count += inputs.len();
        inputs.into_iter().for_each(body);
    }
    assert!(count > 150, "{count}");
}

#[test]
fn no_target_is_left_out() {
    let entries = fs::read_dir(here().join("fuzz_targets")).unwrap();
    let files = entries.map(|entry| entry.unwrap().path());
    let sources = files.filter(|path| path.extension().is_some_and(|it| it == "rs"));
    let names = sources.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned());
    let listed = TARGETS.map(|(name, _)| name.to_owned());
    assert_eq!(names.collect::<BTreeSet<_>>(), BTreeSet::from(listed));
}
