//! Decides whether this node may become the first Primary of a new resource. Its disk is then copied over the peer's
//! (docs/dev/design.md#disk-ownership).
//!
//! Example: an operator wants to mirror an existing guest image on host B, but runs the first promotion on host A,
//! whose disk is empty. That would erase the image, so it is refused unless forced.
//!
//! A promotion is refused only if data could be lost. It is safe if both disks are empty or seem to hold the same data,
//! or if only this node's disk has data. An unreachable peer does not block it: if `create-md` found data on the peer's
//! disk, its metadata protect them until the command is repeated with the peer connected, or the metadata are
//! recreated. A peer that is alive but does not report on its disks does block it, since an operator can find out why.
//!
//! In this file `here` is this node, and `there` is the peer. A *view* is the voters' record of the Primary, the
//! in-sync replicas and the size.

pub use twinblk_api::NewDisk;

use super::evidence::Fact;

/// Whether a new replica's disk without a known signature counts as holding data, as plain dm-crypt or a raw database
/// does. `create-md` has recorded in the metadata whether it found content that must be kept (`is_protected`), or
/// whether the content may be overwritten (`is_expendable`). Otherwise only a disk that was shown to be blank counts as
/// empty.
pub fn may_hold_data(is_protected: bool, is_expendable: bool, is_blank: Fact) -> bool {
    is_protected || (!is_expendable && is_blank != Fact::Yes)
}

/// What the peer says about its disks of a new resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerDisks {
    /// The content of each disk. The list is empty if the peer's replica is not new, was declared equal, or has no
    /// metadata yet.
    Listed(Vec<NewDisk>),
    /// One of its disks timed out while it was examined.
    TimedOut,
    /// The peer is unreachable, or does not have the resource yet. `create-md` protects any data that it finds there.
    Absent,
    /// It is alive, but what is on its disks is not known, for this reason.
    Unknown(String),
}

/// The node may become the first Primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval {
    /// No data of the peer are known to be overwritten.
    Plain,
    /// The peer's disk holds data, so it must be told to give up their protection.
    OverwritesPeer,
}

/// Why a node does not become the first Primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstPromotionRefusal<'d> {
    /// A disk does not answer in time.
    TimedOut {
        /// Whether the disk is on this node.
        here: bool,
    },
    /// The peer is alive, but does not say what its disks hold, for this reason.
    PeerUnknown(&'d str),
    /// The metadata of all disks say that they are zeroed, so nothing would be copied, but one disk was written to
    /// since.
    Written {
        /// Whether the disk is on this node.
        here: bool,
        /// Its path.
        disk: &'d str,
    },
    /// Only the peer's disk holds data.
    There(&'d NewDisk),
    /// Both nodes' disks hold data.
    Both {
        /// This node's.
        here: &'d NewDisk,
        /// The peer's.
        there: &'d NewDisk,
    },
    /// This node's disk holds data, and the peer's is smaller. The first view would have the smaller size: guests
    /// would miss the end of their data, and a later `resize` would overwrite it with zeroes.
    Shorter {
        /// This node's.
        here: &'d NewDisk,
        /// The peer's.
        there: &'d NewDisk,
    },
}

/// Decides about the promotion. `here` lists this node's disks; it is empty if its replica is not new, and `None` if a
/// disk timed out.
///
/// # Errors
/// If data could be lost that the operator has not agreed to discard with `force`.
pub fn decide<'d>(
    here: Option<&'d [NewDisk]>,
    there: &'d PeerDisks,
    force: bool,
) -> Result<Approval, FirstPromotionRefusal<'d>> {
    let there = match there {
        PeerDisks::Listed(disks) => Some(disks.as_slice()),
        PeerDisks::TimedOut if !force => {
            return Err(FirstPromotionRefusal::TimedOut { here: false });
        }
        PeerDisks::Unknown(reason) if !force => {
            return Err(FirstPromotionRefusal::PeerUnknown(reason));
        }
        PeerDisks::Absent | PeerDisks::TimedOut | PeerDisks::Unknown(_) => None,
    };
    let here = match here {
        None if !force => return Err(FirstPromotionRefusal::TimedOut { here: true }),
        here => here.unwrap_or_default(),
    };
    if let Some(refusal) = compare(here, there, force) {
        return Err(refusal);
    }
    // `content` describes the data found on a disk, and is `None` for an empty one.
    let has_data = |disk: &NewDisk| disk.content.is_some();
    match !here.is_empty() && there.is_some_and(|there| there.iter().any(has_data)) {
        true => Ok(Approval::OverwritesPeer),
        false => Ok(Approval::Plain),
    }
}

/// Compares the content of both nodes' disks. `there` is `None` if the peer's is unknown.
fn compare<'d>(
    here: &'d [NewDisk],
    there: Option<&'d [NewDisk]>,
    force: bool,
) -> Option<FirstPromotionRefusal<'d>> {
    // One of the replicas is not new, so the view says whose data count.
    if here.is_empty() || there.is_some_and(<[_]>::is_empty) {
        return None;
    }
    let there = there.unwrap_or_default();
    let mut all = here.iter().chain(there);
    // `still_zeroes` is set for a disk whose metadata declare it zeroed, and says whether it still reads as zeroes.
    if all.all(|disk| disk.still_zeroes.is_some()) {
        let written =
            |disks: &'d [NewDisk]| disks.iter().find(|disk| disk.still_zeroes == Some(false));
        let refusal = |here| {
            move |new: &'d NewDisk| FirstPromotionRefusal::Written {
                here,
                disk: &new.disk,
            }
        };
        let found = written(here).map(refusal(true));
        // `force` does not help here: it decides whose data are copied, and these would not be copied at all.
        return found.or_else(|| written(there).map(refusal(false)));
    }
    let with_data = |disks: &'d [NewDisk]| disks.iter().find(|disk| disk.content.is_some());
    let conflict = match (with_data(here), with_data(there)) {
        _ if force => None,
        (_, None) => None,
        (None, Some(there)) => Some(FirstPromotionRefusal::There(there)),
        // They are clones of one image, or another mirror kept them equal.
        _ if are_alike(here, there) => None,
        (Some(here), Some(there)) => Some(FirstPromotionRefusal::Both { here, there }),
    };
    // `force` chooses the source of the copy, but does not allow truncating its data.
    conflict.or_else(|| shorter(here, there))
}

/// Finds a disk with data whose counterpart on the peer is smaller. A size of 0 means "unknown".
fn shorter<'d>(here: &'d [NewDisk], there: &'d [NewDisk]) -> Option<FirstPromotionRefusal<'d>> {
    let is_truncated = |(here, there): &(&NewDisk, &NewDisk)| {
        here.content.is_some() && (1..here.volume_bytes).contains(&there.volume_bytes)
    };
    let (here, there) = here.iter().zip(there).find(is_truncated)?;
    Some(FirstPromotionRefusal::Shorter { here, there })
}

/// Whether each pair of disks seems to hold the same data, by the fingerprints (`likeness`) of their content.
fn are_alike(here: &[NewDisk], there: &[NewDisk]) -> bool {
    let mut pairs = here.iter().zip(there);
    pairs.all(|(here, there)| here.likeness.is_some() && here.likeness == there.likeness)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(content: Option<&str>, still_zeroes: Option<bool>) -> [NewDisk; 1] {
        [NewDisk {
            disk: "/dev/vg0/vm-web".to_owned(),
            content: content.map(str::to_owned),
            likeness: None,
            still_zeroes,
            volume_bytes: 40 << 30,
        }]
    }

    #[test]
    fn unknown_never_permits_a_first_promotion_over_the_peer() {
        let with = |is_blank| {
            disk(
                may_hold_data(false, false, is_blank).then_some("data"),
                None,
            )
        };
        for here in Fact::ALL.map(with) {
            for is_blank in Fact::ALL {
                let there = PeerDisks::Listed(with(is_blank).to_vec());
                assert_eq!(
                    decide(Some(&here), &there, false).is_ok(),
                    is_blank == Fact::Yes
                );
                assert!(decide(Some(&here), &there, true).is_ok());
                assert!(
                    may_hold_data(true, true, is_blank) && !may_hold_data(false, true, is_blank)
                );
            }
            for silent in [PeerDisks::TimedOut, PeerDisks::Unknown(String::new())] {
                assert!(decide(Some(&here), &silent, false).is_err());
            }
        }
    }

    #[test]
    fn only_what_could_be_lost_or_left_out_is_asked_about() {
        let (empty, table) = (disk(None, None), disk(Some("a partition table"), None));
        let is_refused =
            |here: &[_], there: &[_], force| compare(here, Some(there), force).is_some();
        assert!(!is_refused(&empty, &empty, false));
        assert!(
            !is_refused(&table, &empty, false),
            "`adopt`, and disks by hand"
        );
        assert!(is_refused(&empty, &table, false) && is_refused(&table, &table, false));
        assert!(!is_refused(&empty, &table, true) && !is_refused(&table, &table, true));
        let mut alike = table.clone();
        alike[0].likeness = Some(7);
        assert!(!is_refused(&alike, &alike, false) && is_refused(&alike, &table, false));
        // An empty list stands for a replica that is not new. Right after a start, the view may not say so yet.
        assert!(!is_refused(&empty, &[], false) && !is_refused(&[], &table, false));
        // The peer is away or slow.
        for here in [&empty, &table] {
            assert_eq!(compare(here, None, false), None);
        }
    }

    /// Both disks were made by hand, kvm-b's a little smaller, and the files have no `size`.
    #[test]
    fn data_are_never_cut_to_the_smaller_disk_of_the_peer() {
        let (empty, table) = (disk(None, None), disk(Some("a partition table"), None));
        let with = |disk: &[NewDisk; 1], volume_bytes| {
            let [disk] = disk.clone();
            [NewDisk {
                volume_bytes,
                ..disk
            }]
        };
        for force in [false, true] {
            let small = with(&empty, 39 << 30);
            let found = compare(&table, Some(&small), force);
            assert!(matches!(found, Some(FirstPromotionRefusal::Shorter { .. })));
            // Two new disks have the size of the smaller one. A larger disk, or an old daemon, is no obstacle.
            assert_eq!(compare(&empty, Some(&small), force), None);
            for other in [with(&empty, 41 << 30), with(&empty, 0)] {
                assert_eq!(compare(&table, Some(&other), force), None);
            }
        }
    }

    #[test]
    fn zeroes_that_were_written_to_count_only_where_nothing_would_be_copied() {
        let (zeroes, written) = (disk(None, Some(true)), disk(None, Some(false)));
        for there in [None, Some(&zeroes[..])] {
            assert_eq!(compare(&zeroes, there, false), None);
        }
        for force in [false, true] {
            // The peer's disk may count as zeroed, too, when it appears.
            for there in [None, Some(&zeroes[..])] {
                let found = compare(&written, there, force);
                assert!(matches!(
                    found,
                    Some(FirstPromotionRefusal::Written { here: true, .. })
                ));
            }
            let found = compare(&zeroes, Some(&written), force);
            assert!(matches!(
                found,
                Some(FirstPromotionRefusal::Written { here: false, .. })
            ));
        }
        // The peer's disk does not count as zeroed, so everything is copied to it.
        assert_eq!(compare(&written, Some(&disk(None, None)), false), None);
    }

    #[test]
    fn a_disk_that_is_not_known_counts_as_data_unless_forced() {
        let (empty, table) = (disk(None, None), disk(Some("a partition table"), None));
        let unknown = PeerDisks::Unknown("busy".to_owned());
        for (here, there, wanted) in [
            (
                Some(&empty[..]),
                &unknown,
                FirstPromotionRefusal::PeerUnknown("busy"),
            ),
            (
                Some(&empty[..]),
                &PeerDisks::TimedOut,
                FirstPromotionRefusal::TimedOut { here: false },
            ),
            (
                None,
                &PeerDisks::Absent,
                FirstPromotionRefusal::TimedOut { here: true },
            ),
        ] {
            assert_eq!(decide(here, there, false), Err(wanted));
            assert_eq!(decide(here, there, true), Ok(Approval::Plain));
        }
        let data = PeerDisks::Listed(table.to_vec());
        assert_eq!(
            decide(Some(&empty), &data, true),
            Ok(Approval::OverwritesPeer)
        );
    }
}
