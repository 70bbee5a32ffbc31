//! Keeps commands that suspend a resource's writes apart from commands that give up its Primary role.
//!
//! For example, after a `move` the next Primary would accept writes, although `suspend-io` has just reported them as
//! suspended. A [`Passage`] works like a one-lane road: any number of commands (orders) may go the same [`Way`] at
//! once, and the other way is refused meanwhile.

/// Who has ended a suspension of writes with `resume-io`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resumer {
    /// The user's description, for messages.
    pub(crate) user: String,
    /// The parent process and session of the client, if its command has succeeded. They identify the calling shell or
    /// script, which may repeat `resume-io` without an error.
    pub(crate) caller: Option<(u64, u64)>,
}

/// Counts the orders under way of two kinds that would undo each other. Without force only one kind runs at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Passage {
    suspending: u32,
    leaving: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// Guests' writes are being suspended.
    Suspending,
    /// The node gives up its role, and the guest is stopped for that; or a suspension is being ended.
    Leaving,
}

impl Passage {
    /// Begins an order, unless one of the other kind is under way and `force` is not set. Returns whether it may go on;
    /// if so, [`Self::end`] must follow.
    pub(crate) fn begin(&mut self, way: Way, force: bool) -> bool {
        let (own, other) = self.sides(way);
        let free = force || *other == 0;
        *own += u32::from(free);
        free
    }

    /// Whether nothing of either kind is under way.
    pub(crate) fn is_free(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving > 0
    }

    pub(crate) fn end(&mut self, way: Way) {
        *self.sides(way).0 -= 1;
    }

    /// For a `suspend-io` that has timed out and withdraws: moves it from [`Way::Suspending`] to [`Way::Leaving`],
    /// which it must then end. Returns whether it may resume writes, which it may unless another order still waits for
    /// the suspension.
    pub(crate) fn give_up(&mut self) -> bool {
        self.end(Way::Suspending);
        self.leaving += 1;
        self.suspending == 0
    }

    /// The counter of `way`, and that of the opposite way.
    fn sides(&mut self, way: Way) -> (&mut u32, &mut u32) {
        match way {
            Way::Suspending => (&mut self.suspending, &mut self.leaving),
            Way::Leaving => (&mut self.leaving, &mut self.suspending),
        }
    }
}
