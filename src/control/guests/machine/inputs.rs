//! Inputs of a guest's state machine that come from operators, the configuration and libvirt's hook.
//!
//! For example, `twinadm stop` sets a [`Hold`], so that the machine does not start the guest again. These inputs are a
//! trait because [`Guest`] is a released type: its own public methods can never change, while these can.

use super::{Guest, GuestSettings};
use crate::guests::Hold;

/// The inputs of a [`Guest`] that only the daemon uses. Each records a fact, and causes no action by itself.
pub trait GuestInputs {
    /// Notes that the hypervisor has started the guest, so that one that was started by hand is guarded at once. Takes
    /// effect with the next [`Guest::handle_role`].
    fn note_started(&mut self);

    /// Sets whether the guest is kept off. This does not stop a running guest. Takes effect with the next
    /// [`Guest::handle_role`].
    fn set_hold(&mut self, hold: Hold);

    /// Handles an operator's command to start the guest, however it ended or failed before. Takes effect with the next
    /// [`Guest::handle_role`].
    fn request_start(&mut self);

    /// Replaces the settings after a configuration change. They apply from the next start or stop.
    fn reconfigure(&mut self, settings: GuestSettings);

    /// Notes that the guest was added to the configuration while the peer is Primary. A process that already exists
    /// here has never been managed by this node, and is left alone. Call this before any other input.
    fn note_added_elsewhere(&mut self);

    /// Sets whether it has to wait for guests that it depends on. Takes effect with the next [`Guest::handle_role`].
    fn set_held(&mut self, waits_for_dependencies: bool);
}

impl GuestInputs for Guest {
    fn note_started(&mut self) {
        if self.process.is_none() && !self.is_made() {
            self.probe.note_started();
        }
    }

    fn set_hold(&mut self, hold: Hold) {
        self.conditions.hold = hold;
        if hold == Hold::Stopped {
            self.starts.reset(false);
        }
    }

    fn request_start(&mut self) {
        if self.process.is_none() {
            self.downtime.reset();
            self.starts.reset(true);
        }
    }

    fn reconfigure(&mut self, settings: GuestSettings) {
        self.settings = settings;
    }

    fn note_added_elsewhere(&mut self) {
        self.conditions.added_elsewhere = true;
    }

    fn set_held(&mut self, waits_for_dependencies: bool) {
        self.conditions.waits_for_dependencies = waits_for_dependencies;
    }
}
