//! The paths under which the released version exports parts of the daemon. Nothing in this tree uses them.

#[doc(hidden)]
pub mod args {
    pub use crate::daemon::runtime::args::{Command, Flags, help, parse};
}

#[doc(hidden)]
pub mod beacon_io {
    pub use crate::daemon::net::udp::{Carrier, DATAGRAM_LEN_MAX};
}

#[doc(hidden)]
pub mod board {
    pub use crate::daemon::state::board::released::Board;
    pub use crate::daemon::state::board::{
        ActivationBoard, BoardState, GuestBoard, GuestShown, Incoming, PlacementShown, Presence,
        RateMeter, ResourceBoard, WayBackShown,
    };

    use crate::daemon::state::workload_handle::Stops;
    use twinblk_control::controller::{Done, OrderId, OrderRefusal};
    use twinblk_control::guests::Stop;

    impl GuestBoard {
        /// Records that one more order wants the guest stopped. Returns the number of the wish.
        pub fn begin_stop(&mut self, stop: Stop) -> u64 {
            Stops::shown_on(self).begin(stop, self)
        }

        /// Records that an order no longer wants the guest stopped.
        pub fn end_stop(&mut self) {
            Stops::shown_on(self).end(self);
        }
    }

    impl BoardState {
        /// Records how an order ended.
        pub fn note_outcome(&mut self, order: OrderId, result: Result<Done, OrderRefusal>) {
            self.outcomes.push(order, result);
        }

        /// Takes the outcome of an order, if it ended.
        pub fn take_outcome(&mut self, order: OrderId) -> Option<Result<Done, OrderRefusal>> {
            self.outcomes.take(order)
        }
    }
}

#[doc(hidden)]
pub mod control_socket {
    pub use crate::daemon::net::request::{Answers, Asker};
    pub use crate::daemon::rpc::control_socket::{
        CLIENTS_MAX, CONTROL_SOCKET, ControlHandler, ControlServer,
    };
}

#[doc(hidden)]
pub mod force_order {}

#[doc(hidden)]
pub mod incoming_calls {
    pub use crate::daemon::net::incoming::{Call, INCOMING_CALLS_MAX, IncomingCall};
    pub use crate::daemon::rpc::incoming_calls::{CallPolicy, IncomingCalls};
}

#[doc(hidden)]
pub mod join_issuer {
    pub use crate::daemon::rpc::join_issuer::Issuer;
}

#[doc(hidden)]
pub mod listeners {
    pub use crate::daemon::os::listeners::{
        Inherited, InheritedSockets, KeptListeners, ListenAddress, become_again,
    };
}

#[doc(hidden)]
pub mod mailbox {
    pub use crate::daemon::os::mailbox::Mailbox;
}

#[doc(hidden)]
pub mod notify {
    pub use crate::daemon::os::sd_notify::{VARIABLE, forget, keep, notify, tell_manager};
}

#[doc(hidden)]
pub mod resync_snapshots {
    pub use crate::daemon::state::snapshots::Kept;
    pub use crate::daemon::state::snapshots::Question;
}

#[doc(hidden)]
pub mod security {
    pub use crate::daemon::net::security::{Mismatch, Security};
}

#[doc(hidden)]
pub mod shard_api {
    pub use crate::daemon::shard::api::{
        AttachSetup, InheritedSocket, MigrationSide, NbdAccess, NbdTcp, ResourceSetup,
        SHARD_COMMANDS_MAX, ShardCommand, ShardEvent, ShardHandle, ShardSetup, ShardSink,
    };
    pub use crate::daemon::state::shard_snapshot::{
        AttachFailure, NbdClient, OpenDevices, PathTraffic, READ_ONLY_SUFFIX, ShardSnapshot,
        StoredMarks, Traffic, VolumeSnapshot,
    };
}

#[doc(hidden)]
pub mod status {
    pub use crate::daemon::report::status::{Moment, StatusContext, assemble, refusal_words};
}

#[doc(hidden)]
pub mod store_thread {
    pub use crate::daemon::quorum::store::{
        Persisted, STORE_REQUESTS_MAX, StoreRequest, StoreSink, start,
    };
}

#[doc(hidden)]
pub mod wire {
    pub use crate::daemon::net::wire::Wire;
}
