//! Decides what a guest's trim does (docs/dev/design.md#trim-and-thin-volumes).
//!
//! A trim says that these blocks are not needed any more. If the disks of *both* replicas free the space and then read
//! zeroes, it is carried out as a write of zeroes that may unmap. Otherwise zeroes would have to be written, to a disk
//! that gains nothing by it, so the trim does nothing: no block is marked as dirty, and nothing is sent.
//!
//! Invariant: the Primary decides, and both replicas hold the same afterwards. What is known of the disks only
//! says whether a trim is worthwhile; one that is carried out reads as zeroes on any disk.
//!
//! A resource can have several volumes, each with its own disk. `Places` is a set of these volumes, and `config.row`
//! maps the resource's blocks to them.

use super::GuestIo;
use crate::engine::EngineConfig;
use crate::types::{ByteLen, ByteOffset, ByteRange, Places};

/// The volumes on whose disks unmapping frees space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unmapping {
    own: Places,
    /// What the peer last reported. It counts while the peer is away, too, since the peer gets everything when it
    /// is back.
    peer: Places,
}

impl Default for Unmapping {
    /// Disks of which nothing is known yet count as able to unmap.
    fn default() -> Self {
        Self {
            own: Places::ALL,
            peer: Places::ALL,
        }
    }
}

impl GuestIo {
    /// The volumes on whose disks here unmapping frees space.
    pub(crate) fn own_unmaps(&self) -> Places {
        self.unmapping.own
    }

    pub(crate) fn set_own_unmaps(&mut self, own: Places) {
        self.unmapping.own = own;
    }

    pub(crate) fn peer_unmaps(&self) -> Places {
        self.unmapping.peer
    }

    pub(crate) fn set_peer_unmaps(&mut self, peer: Places) {
        self.unmapping.peer = peer;
    }

    /// Whether a trim of these bytes is carried out: on both replicas, or on none.
    pub(crate) fn trims(&self, config: &EngineConfig, offset: ByteOffset, len: ByteLen) -> bool {
        let Unmapping { own, peer } = self.unmapping;
        let Some(range) = ByteRange::new(offset, len).filter(|range| range.len().0 > 0) else {
            return false;
        };
        let mut pieces = config.row.pieces(range.blocks_outward());
        pieces.all(|(place, _)| own.has(place) && peer.has(place))
    }
}
