//! What other threads ask of the thread of the guests. The board only shows it.
//!
//! This lock is taken before the board's.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use replicator::types::ResourceId;

use super::board::{Board, GuestBoard};
use twinblk_control::guests::Stop;

/// Clones share their requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct GuestRequests(Arc<Mutex<BTreeMap<ResourceId, Requests>>>);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Requests {
    pub(crate) stops: Stops,
    /// Repeat at once a check that the guest could not start here.
    pub(crate) recheck: bool,
    /// libvirt's hook has reported a start.
    pub(crate) has_started: bool,
    /// An operator wants it started.
    pub(crate) start: bool,
}

/// The commands that want a guest stopped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stops {
    /// The strongest of their requests.
    pub(crate) stop: Stop,
    holders: usize,
    /// Grows whenever a first one begins.
    pub(crate) serial: u64,
}

impl Stops {
    pub(crate) fn shown_on(guest: &GuestBoard) -> Self {
        Self {
            stop: guest.stop,
            holders: guest.stoppers,
            serial: guest.wish,
        }
    }

    pub(crate) fn begin(&mut self, stop: Stop, guest: &mut GuestBoard) -> u64 {
        let is_first = self.stop == Stop::No;
        self.holders += 1;
        self.serial += u64::from(is_first);
        self.stop = self.stop.and(stop);
        guest.ran = guest.is_wanted() || guest.ran && !is_first;
        self.show(guest);
        self.serial
    }

    pub(crate) fn end(&mut self, guest: &mut GuestBoard) {
        self.holders -= 1;
        if self.holders == 0 {
            self.stop = Stop::No;
        }
        self.show(guest);
    }

    fn show(self, guest: &mut GuestBoard) {
        (guest.stop, guest.stoppers, guest.wish) = (self.stop, self.holders, self.serial);
    }
}

impl GuestRequests {
    /// Keeps the guest stopped until [`Self::end_stop`]. Returns the serial of the request.
    pub(crate) fn begin_stop(&self, board: &Board, id: ResourceId, stop: Stop) -> u64 {
        self.send(board, id, |it, guest| it.stops.begin(stop, guest))
    }

    pub(crate) fn end_stop(&self, board: &Board, id: ResourceId) {
        self.send(board, id, |it, guest| it.stops.end(guest));
    }

    pub(crate) fn start(&self, board: &Board, id: ResourceId) {
        self.send(board, id, |it, _| it.start = true);
    }

    pub(crate) fn recheck(&self, board: &Board, id: ResourceId) {
        self.send(board, id, |it, _| it.recheck = true);
    }

    pub(crate) fn note_started(&self, board: &Board, id: ResourceId) {
        self.send(board, id, |it, _| it.has_started = true);
    }

    /// Takes the requests. None begins or ends during `read`, so they match what it finds on the board: a stop that
    /// has ended after a demotion is never seen together with the role of Primary.
    pub(crate) fn receive<T>(&self, id: ResourceId, read: impl FnOnce() -> T) -> (Requests, T) {
        self.with(id, |it| {
            let taken = *it;
            (it.recheck, it.has_started, it.start) = (false, false, false);
            (taken, read())
        })
    }

    /// The update of the board also wakes the thread.
    fn send<T>(
        &self,
        board: &Board,
        id: ResourceId,
        edit: impl FnOnce(&mut Requests, &mut GuestBoard) -> T,
    ) -> T {
        self.with(id, |it| {
            board.update(|board| edit(it, &mut board.resource(id).guest))
        })
    }

    fn with<T>(&self, id: ResourceId, edit: impl FnOnce(&mut Requests) -> T) -> T {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        edit(all.entry(id).or_default())
    }
}
