//! Changes what a dead node has stored, for situations that need a real boot, or a fault within a millisecond.

use std::collections::BTreeMap;
use std::fs;

use replicator::meta::layout::SUPERBLOCK_OFFSETS;
use replicator::meta::{PAGE_LEN, Superblock};
use replicator::types::{ResourceId, VoterId};
use twinblk_host::voter_store::{OpenStoreError, StoreIdentity, VoterStore};
use twinblk_quorum::controller::VoterRecord;

use crate::support::cluster::{Cluster, NAMES, RES, TIMEOUT};
use crate::support::programs::wait_for;

/// Reads or changes the record of a node whose daemon does not run.
pub(crate) fn with_record<T>(
    cluster: &Cluster,
    node: usize,
    change: impl FnOnce(&mut VoterRecord) -> T,
) -> T {
    let identity = StoreIdentity {
        cluster: "lab".to_owned(),
        node: NAMES[node].to_owned(),
        fresh_voter: VoterId(1),
    };
    // A child of the killed daemon shares its lock until it has executed its program.
    let open = || match VoterStore::open(&cluster.state_dir(node), &identity) {
        Err(OpenStoreError::Locked { .. }) => None,
        opened => Some(opened.unwrap()),
    };
    let mut store = wait_for("the voter store is free", TIMEOUT, open);
    let resource = ResourceId::of_name(RES);
    let mut record = *store.record(resource).expect("it has voted");
    let result = change(&mut record);
    store.write(BTreeMap::from([(resource, record)])).unwrap();
    result
}

/// Makes the metadata of `node` those of another boot, as after a restart of its host. Its daemon must
/// not run. Returns whether the replica had been closed in order.
pub(crate) fn reboot(cluster: &Cluster, node: usize) -> bool {
    assert!(cluster.process_id(node).is_none(), "{} runs", NAMES[node]);
    let path = cluster.meta(node);
    let mut bytes = fs::read(&path).unwrap();
    let mut newest: Option<Superblock> = None;
    for offset in SUPERBLOCK_OFFSETS {
        let at = usize::try_from(offset.0).unwrap();
        let page = &mut bytes[at..at + PAGE_LEN];
        let before: &[u8; PAGE_LEN] = (&*page).try_into().unwrap();
        let Ok(mut superblock) = Superblock::decode(before) else {
            continue;
        };
        superblock.boot_id ^= 1;
        page.copy_from_slice(&superblock.encode());
        if newest
            .as_ref()
            .is_none_or(|it| it.sequence < superblock.sequence)
        {
            newest = Some(superblock);
        }
    }
    fs::write(&path, bytes).unwrap();
    !newest.expect("a superblock").open
}
