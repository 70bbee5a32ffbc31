//! Guards the first `twinadm primary` of a new resource. The first Primary's disks are copied over the peer's, so
//! promoting the wrong node would destroy data.
//!
//! This file examines the local disks (known signatures, all zeroes or not, size), asks the peer for the same, and
//! words the refusals. The pure module [`twinblk_policy::first_promotion`] decides. If the operator accepts that the
//! peer's data is overwritten, the peer records that permission in its metadata; without it, the peer refuses the
//! resync.
//!
//! A `RoomReport` is the peer's description of its disks. A view is the voters' record of the Primary; a resource that
//! has one is not new.

use std::path::PathBuf;

use replicator::engine::AdminRequest;
use replicator::meta::{ReplicaState, Superblock};
use replicator::types::{ByteLen, DiskIndex};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, NewDisk, RoomReport};

use crate::commands::checks::check_running;
use crate::commands::local::Local;
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::state::board::Presence;
use crate::state::daemon::{Daemon, timing};
use crate::state::guest_state::is_heard;
use crate::state::shards::Shards;
use twinblk_datapath::offline_metadata::change_superblock;
use twinblk_host::config::{MetaPlace, ResourceConfig, size_text};
use twinblk_host::disk_owner::{
    Content, content_of, is_blank, is_still_zero, sample_checksum, superblock_in,
};
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_net::request::Asker;
use twinblk_os::threads::in_pool;
use twinblk_policy::first_promotion::{self, Approval, FirstPromotionRefusal, PeerDisks};

/// Reads the peer's answer. `is_alive`: whether the peer is still heard. Asked only if it did not answer.
fn peer_disks(answer: Result<RoomReport, RpcError>, is_alive: impl Fn() -> bool) -> PeerDisks {
    match answer {
        Ok(room) if room.disks_silent => PeerDisks::TimedOut,
        Ok(room) => PeerDisks::Listed(room.new_disks),
        Err(error) if error.is(Code::NoSuchResource) => PeerDisks::Absent,
        Err(RpcError::Unknown(..)) if !is_alive() => PeerDisks::Absent,
        Err(RpcError::Refused(report) | RpcError::Unknown(_, report)) => {
            PeerDisks::Unknown(format!("{} ({})", report.what, report.why))
        }
    }
}

/// Refuses the first Primary of a resource if that could lose data that the operator did not mention.
pub(crate) fn check_first_primary(
    local: Local<'_>,
    peers: &PeerClient,
    force: bool,
    asker: Asker,
) -> Result<(), ErrorReport> {
    let daemon = local.daemon;
    let peer = daemon.peer();
    if local.view().is_some() || check_running(local).is_err() {
        return Ok(());
    }
    let heard = local.daemon.wait(Timeout::Brief.get() / 2, |board| {
        is_heard(board, daemon.peer()).then_some(())
    });
    // `ask(false)` only fetches the peer's disks. `ask(true)` also has the peer record that they may be overwritten.
    let ask = |allows_overwrite| {
        peers.ask_as(asker, peer, rpc::room(local.name(), None, allows_overwrite))
    };
    let there = match heard {
        Some(()) => peer_disks(ask(false), || still_hears_peer(daemon)),
        None => PeerDisks::Absent,
    };
    let here = new_disks(daemon, local.resource);
    let approval = first_promotion::decide(here.as_deref(), &there, force)
        .map_err(|refusal| first_promotion_error(daemon, local.name(), refusal))?;
    if approval == Approval::OverwritesPeer && !local.is_dry_run {
        // Without an answer the peer refuses to have its data overwritten, and `status` says what to do.
        ask(true).ok();
    }
    Ok(())
}

/// Whether the peer, which did not answer, is alive all the same. One that has just died still counts as seen, so
/// this waits until it would be lost.
fn still_hears_peer(daemon: &Daemon) -> bool {
    let timeout = timing(daemon.config().quorum.timing).suspicion + Timeout::Brief.get();
    let lost = daemon.wait(timeout, |board| {
        (!is_heard(board, daemon.peer())).then_some(())
    });
    lost.is_none()
}

/// Lets the data of the peer, which becomes the first Primary, be copied over those on this node's new disks.
pub(crate) fn allow_overwrite_by_peer(local: Local<'_>, shards: &Shards) -> Outcome {
    let daemon = local.daemon;
    let (name, node) = (local.name(), local.node_name());
    match local.presence() {
        Presence::Away => {
            let names = local.resource.replica_ids();
            let change = |superblock: &mut Superblock| {
                if superblock.node == daemon.node() && names.contains(&superblock.resource) {
                    superblock.allow_overwrite_by_peer();
                }
            };
            change_superblock(&local.resource.meta(daemon.node()), change).map_err(|error| {
                let what = format!("the metadata of {name} on {node} cannot be changed");
                twinblk_host::system_error::report(what, &error)
            })?;
        }
        _ => shards.admin(local.resource, AdminRequest::GiveWay),
    }
    done(true, format!("{name} on {node} may be overwritten"))
}

/// What is on this node's disks of a new resource. Empty if the replica is not new or was declared equal; `None`
/// if a disk does not answer in time.
pub(crate) fn new_disks(daemon: &Daemon, resource: &ResourceConfig) -> Option<Vec<NewDisk>> {
    let meta = resource.meta(daemon.node());
    let disks: Vec<_> = resource.data_disks(daemon.node()).cloned().collect();
    // On a thread of its own, so that this one can give up on a disk that hangs.
    let results = in_pool(
        "examine-disks",
        1,
        [move || examine_new_disks(&meta, &disks)],
    );
    Wait::new(Timeout::Disk).recv(&results[0]).known()
}

fn first_promotion_error(
    daemon: &Daemon,
    name: &str,
    refusal: FirstPromotionRefusal<'_>,
) -> ErrorReport {
    let (node, peer) = (daemon.name(), daemon.peer_name());
    let what = format!("{node} does not become the first Primary of {name}");
    let describe_content = |it: &NewDisk, on: &str| {
        let content = it.content.as_deref().unwrap_or("something");
        format!("{content} is on {} of {on}", it.disk)
    };
    let primary = format!("twinadm primary {name}");
    let not_yet = |id: Code, why: String| {
        let force = format!(
            "if the data of {node} is good, and that of the other node may be lost: {primary} --force"
        );
        let report = id.error(format!("{what} yet"), why);
        report.next(format!("try again: {primary}")).next(force)
    };
    match refusal {
        FirstPromotionRefusal::TimedOut { here } => {
            let on = if here { node } else { peer };
            let why = format!(
                "a disk of {on} does not answer in time, so it is not known whether it holds data"
            );
            not_yet(Code::TimedOut, why)
        }
        FirstPromotionRefusal::PeerUnknown(reason) => {
            let why = format!(
                "{peer} is alive, but does not say whether its disk holds data, which could be overwritten: {reason}"
            );
            not_yet(Code::DataElsewhere, why)
        }
        FirstPromotionRefusal::Written { here, disk } => {
            let on = if here { node } else { peer };
            let why = format!(
                "{disk} of {on} was all zeroes when it was attached, but was written to since: this data would \
                 not be copied"
            );
            Code::DataElsewhere.error(what, why)
                .next(format!(
                    "on {on}, so that the disk is checked again: twinadm down {name}; twinadm up {name}"
                ))
                .next(format!("then, on the node that has the data: {primary}"))
        }
        FirstPromotionRefusal::There(there) => {
            let why = format!(
                "{}, but no data is recognised on the disk here, which would be copied over it",
                describe_content(there, peer)
            );
            Code::DataElsewhere
                .error(what, why)
                .next(format!("on {peer}: twinadm up {name}"))
                .next(format!("then, on {peer}: {primary}"))
                .next(format!(
                    "if you need nothing on {} of {peer}: {primary} --force",
                    there.disk
                ))
        }
        FirstPromotionRefusal::Both { here, there } => {
            let why = format!(
                "{}, and {}: one would be copied over the other",
                describe_content(here, node),
                describe_content(there, peer)
            );
            Code::DataElsewhere.error(what, why)
                .next(format!(
                    "if the data of {node} is good, and that of {peer} may be lost: {primary} --force"
                ))
                .next(format!(
                    "if the data of {peer} is good, and that of {node} may be lost, on {peer}: {primary} --force"
                ))
        }
        FirstPromotionRefusal::Shorter { here, there } => {
            let why = format!(
                "{}, which has {}, and {} of {peer} has only {}: the end of the data would be cut off",
                describe_content(here, node),
                size_text(here.volume_bytes),
                there.disk,
                size_text(there.volume_bytes)
            );
            let (bytes, disk) = (here.volume_bytes, quoted(&there.disk));
            Code::DataElsewhere.error(what, why)
                .next(format!(
                    "on {peer}: lvextend -L {bytes}b {disk} (a file: truncate -s {bytes} {disk})"
                ))
                .next(format!(
                    "then, on {peer}: twinadm down {name}; twinadm create-md {name} --force; twinadm up {name}"
                ))
                .next(format!("then, on {node}: {primary}"))
                .next(format!(
                    "if that disk cannot be enlarged: shrink the data on {node}, write size = \"{}B\" in the file \
                     on both nodes, then, on {node}: twinadm down {name}; twinadm wipe-md {name} --yes; twinadm \
                     create-md {name} --yes-overwrite={}; twinadm up {name}; {primary}",
                    there.volume_bytes, quoted(&here.disk)
                ))
        }
    }
}

/// Reads the disks of a new replica, and describes their content. Empty if the replica is not new, or was declared
/// equal to the peer's. May block on a hanging disk.
fn examine_new_disks(meta: &MetaPlace, disks: &[PathBuf]) -> Vec<NewDisk> {
    let own = superblock_in(meta);
    let own = own.filter(|it| it.is_new() && !it.assumed_equal);
    let Some(own) = own else {
        return Vec::new();
    };
    // `zero_proven`: the disk was all zeroes at its attach, which lets the first sync be skipped. After a disk failure
    // everything is copied anyway, so the flag counts only for a blank replica.
    let zero_proven = own.zero_proven && own.state == ReplicaState::Blank;
    let disk = |(index, disk): (usize, &PathBuf)| {
        let (found, end) = (content_of(disk), meta.before(disk));
        let content = match found {
            Ok(Content::Known(what)) => Some(what),
            _ => {
                let is_blank = is_blank(disk, end).ok().into();
                first_promotion::may_hold_data(own.is_protected(), own.is_expendable(), is_blank)
                    .then_some("data")
            }
        };
        // `likeness` is a fingerprint of sampled blocks. Omit it if the disk has data but the samples found none, since
        // all such disks would look equal.
        let is_comparable = content.is_none() || !matches!(found, Ok(Content::Nothing));
        NewDisk {
            disk: disk.display().to_string(),
            content: content.map(str::to_owned),
            likeness: sample_checksum(disk, end).ok().filter(|_| is_comparable),
            // Counts as written to only if a block is certainly not zero: the attach has examined the disk, too.
            still_zeroes: zero_proven.then(|| is_still_zero(disk, end).unwrap_or(true)),
            volume_bytes: volume_len(&own, DiskIndex(index)).0,
        }
    };
    disks.iter().enumerate().map(disk).collect()
}

/// Length of the volume on one of the replica's disks.
fn volume_len(own: &Superblock, index: DiskIndex) -> ByteLen {
    // The row lists the volumes of a resource that has several. Removed volumes keep their place with size 0, and have
    // no disk index.
    let mut sizes = match &own.row {
        Some(row) => Vec::from_iter((0..row.count()).map(|place| row.size_of(place, own.size))),
        None => vec![own.size],
    };
    sizes.retain(|size| size.0 > 0);
    sizes.get(index.0).map_or(ByteLen(0), |size| size.bytes())
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use std::fs::{self, File};
    use std::os::unix::fs::FileExt;

    use replicator::meta::{NewReplica, format};
    use replicator::types::{BlockCount, ReplicaId, ResourceId, VolumeId};

    use super::*;
    use replicator::types::NodeId;
    use test_common::TestDir;

    fn disk(content: Option<&str>, still_zeroes: Option<bool>) -> [NewDisk; 1] {
        [NewDisk {
            disk: "/dev/vg0/vm-web".to_owned(),
            content: content.map(str::to_owned),
            likeness: None,
            still_zeroes,
            volume_bytes: 40 << 30,
        }]
    }

    fn error(id: Code) -> Result<RoomReport, RpcError> {
        let report = id.error("vm-web is not up on kvm-b", "its disk hangs");
        Err(report.into())
    }

    fn room(disks_silent: bool) -> Result<RoomReport, RpcError> {
        Ok(RoomReport {
            disk: String::new(),
            disk_bytes: 0,
            meta: String::new(),
            meta_bytes: 0,
            meta_needed_bytes: None,
            volumes: 0,
            occupied: Vec::new(),
            new_disks: disk(Some("a partition table"), None).to_vec(),
            disks_silent,
        })
    }

    /// Story: kvm-b is alive and its disk has the data, but its daemon refuses to say so. kvm-a must not begin with an
    /// empty disk as if kvm-b were off.
    #[test]
    fn only_a_peer_that_is_away_or_has_no_such_resource_has_no_say() {
        let unclear = |answer: Result<RoomReport, RpcError>| match peer_disks(answer, || true) {
            PeerDisks::Unknown(reason) => reason,
            other => panic!("its disk may hold data: {other:?}"),
        };
        for id in [
            Code::Busy,
            Code::NotUp,
            Code::NotAttached,
            Code::Permission,
            Code::NodeUnreachable,
            Code::DaemonGone,
            Code::BadRequest,
        ] {
            assert!(unclear(error(id)).contains("its disk hangs"), "{id:?}");
        }
        assert!(unclear(Err(RpcError::garbled("half a line"))).contains("half a line"));

        // Its disk is not used for the resource yet, and `create-md` will find what is on it.
        let unknown = error(Code::NoSuchResource);
        assert_eq!(peer_disks(unknown, || true), PeerDisks::Absent);
        // It has died since it was last heard.
        for answer in [
            Err(RpcError::garbled("")),
            error(Code::NodeUnreachable),
            error(Code::DaemonGone),
        ] {
            assert_eq!(peer_disks(answer, || false), PeerDisks::Absent);
        }
        // It was alive when it refused.
        let refused = peer_disks(error(Code::NotUp), || false);
        assert!(matches!(refused, PeerDisks::Unknown(_)));
    }

    #[test]
    fn what_the_peer_says_of_its_disks_counts() {
        let alive = || -> bool { panic!("it has answered") };
        let disks = disk(Some("a partition table"), None).to_vec();
        assert_eq!(peer_disks(room(false), alive), PeerDisks::Listed(disks));
        assert_eq!(peer_disks(room(true), alive), PeerDisks::TimedOut);
    }

    /// Story: kvm-b's disk failed while the resource was new, and works again. Somebody has put data on it, and a first
    /// `primary` on kvm-a would copy an empty disk over them.
    #[test]
    fn a_new_disk_that_has_failed_is_examined_too() {
        let directory = TestDir::new("failed-new");
        let [meta, image] = ["meta", "image"].map(|name| directory.join(name));
        let mut begin = vec![0; 1 << 20];
        begin[510..512].copy_from_slice(b"\x55\xaa");
        fs::write(&image, begin).unwrap();
        let mut own = Superblock::blank(NewReplica {
            resource: ResourceId(7),
            volume: VolumeId(0),
            node: NodeId::B,
            replica: ReplicaId(9),
            size: BlockCount(256),
            options: MetaOptions::with_slots(67),
            zero_proven: true,
        });
        own.note_failed();
        let plan = format(&own).unwrap();
        let file = File::create(&meta).unwrap();
        file.set_len(plan.zero.len().0).unwrap();
        for page in plan.pages {
            file.write_all_at(&page.bytes, page.offset.0).unwrap();
        }
        let there = examine_new_disks(&MetaPlace::external(meta), &[image]);
        // Everything will be copied, so it does not matter what the disk held when it was made.
        assert_eq!(there[0].still_zeroes, None);
        let here = disk(None, Some(true));
        let there = PeerDisks::Listed(there);
        let found = first_promotion::decide(Some(&here), &there, false);
        assert!(matches!(found, Err(FirstPromotionRefusal::There(_))));
    }

    #[test]
    fn a_disk_behind_a_removed_volume_has_the_length_of_its_own_volume() {
        use replicator::types::{BlockIndex, Segment, VolumePlace, VolumeRow};
        let table = [(0, 0, false), (1, 8, false), (5, 24, false), (1, 56, true)];
        let row = VolumeRow::from_segments(table.map(|(id, start, is_tombstone)| Segment {
            volume: VolumeId(id),
            start: BlockIndex(start),
            is_tombstone,
        }));
        let row = row.unwrap().without_disk(1).unwrap();
        let index = row.index_of(VolumeId(5)).unwrap();
        assert_eq!(row.place_at(index), Some(VolumePlace(2)));
        assert_eq!(
            [1, 2].map(|place| row.index_at(VolumePlace(place))),
            [None, Some(DiskIndex(1))]
        );
        let mut own = Superblock::blank(NewReplica {
            resource: ResourceId(7),
            volume: VolumeId(0),
            node: NodeId::B,
            replica: ReplicaId(9),
            size: row.end_with_growing_size(BlockCount(0)),
            options: MetaOptions::with_slots(67),
            zero_proven: true,
        });
        own.row = Some(row);
        assert_eq!(volume_len(&own, index), BlockCount(32).bytes());
    }
}
