//! The released paths of what is defined in the crate `twinblk-control`.

pub mod bridge {
    pub use twinblk_control::bridge::{Order, StatusQuestion, completion, order, sparse};
}

pub mod controller {
    pub use twinblk_control::controller::{
        ARBITRATOR_BEACON, Action, Automation, BOOT_PATIENCE, Blocker, Check, CodecError,
        Configured, Controller, ControllerEvent, ControllerSettings, DATAGRAM_LEN_MAX, Datagram,
        Done, EngineCommand, EngineReport, Evidence, Fate, ForceLoss, GrantFacts, Header, Health,
        Input, Keeper, LeaseFacts, NodeSnapshot, Order, OrderId, OrderRefusal, PeerClaim,
        Precondition, RESOURCES_MAX, ReplicaFacts, ReplicaMark, ResourceSnapshot, Rules,
        StepDownReason, Timing, TimingError, Versions, VoterRecord, VoterSnapshot, VotersSnapshot,
        Why,
    };

    pub mod consensus {

        pub mod decision {
            pub use twinblk_control::controller::consensus::decision::{
                Candidate, Knowledge, News, Outcome, Step, answer_beacon, has_left,
            };
        }

        pub mod record {
            pub use twinblk_control::controller::consensus::record::{Life, VoterRecord};
        }

        pub mod register {
            pub use twinblk_control::controller::consensus::register::{
                Acceptor, Promise, Read, Round, VoteResult,
            };
        }

        pub mod view {
            pub use twinblk_control::controller::consensus::view::{
                Abort, Alone, Change, FORCE_ALONE_STEP, Proposal, ProposalKind, alone_number,
                alone_round, era,
            };
        }
    }

    pub mod input {
        pub use twinblk_control::controller::input::{
            Automation, EngineReport, Input, Order, OrderId, ReplicaFacts, ReplicaMark,
        };
    }

    pub mod lease {
        pub use twinblk_control::controller::lease::{
            Grant, GrantAnswer, Lease, RATE_ERROR_PERCENT, Timing, TimingError,
        };
    }

    pub mod order {
        pub use twinblk_control::controller::order::{Done, OrderRefusal};
    }

    pub mod output {
        pub use twinblk_control::controller::output::{
            Action, Blocker, ControllerEvent, EngineCommand, Evidence, Keeper, NodeSnapshot,
            PeerClaim, ResourceSnapshot, StepDownReason, VoterSnapshot, VotersSnapshot,
        };
    }

    pub mod placement {
        pub use twinblk_control::controller::placement::{
            ASK_AGAIN_MAX, ASK_AGAIN_MIN, ASKED_FOR, Away, BACK_OFF_MAX, BACK_OFF_MIN, Busy,
            Clocks, Ended, FAILBACKS_MAX, FLAP_WINDOW, Facts, PAUSE, Placement, PlacementState,
            Stay, UNREACHED_MAX, Wish, flap_limit,
        };

        pub mod reach {
            pub use twinblk_control::controller::placement::reach::{
                DOUBT, FOUND_AFTER, LOST_AFTER, ROUND, Seen, Target, is_reason_to_leave, lost,
                may_go_back,
            };
        }
    }

    pub mod promotion {

        pub mod consent {
            pub use twinblk_control::controller::promotion::consent::{Occasion, Question, Reply};
        }

        pub mod precondition {
            pub use twinblk_control::controller::promotion::precondition::{Check, Precondition};
        }

        pub mod what_if {
            pub use twinblk_control::controller::promotion::what_if::Fate;
        }

        pub mod why {
            pub use twinblk_control::controller::promotion::why::{
                ForceLoss, GrantFacts, LeaseFacts, Why,
            };
        }
    }

    pub mod rules {
        pub use twinblk_control::controller::rules::Rules;
    }

    pub mod wire {

        pub mod header {
            pub use twinblk_control::controller::wire::header::{HEADER_LEN, Header, Versions};
        }

        pub mod health {
            pub use twinblk_control::controller::wire::health::{AILING_REPLICAS_MAX, Health};
        }

        pub mod message {
            pub use twinblk_control::controller::wire::message::{
                BEACON_ENTRIES_MAX, BeaconEntry, DATAGRAM_LEN_MAX, Datagram, Part, SKIPPABLE, pack,
            };
        }
    }

    #[doc(hidden)]
    pub use self::{
        consensus::{decision, record, register, view},
        placement::reach,
        promotion::{consent, precondition, what_if, why},
        wire::{header, health, message},
    };
}

pub mod dialer {
    pub use twinblk_control::dialer::{Attempt, Dialer};
}

pub mod explorer {
    pub use twinblk_control::explorer::{
        Found, ReplicationProtocol, Report, Rules, Scope, Start, Violation, compare, mutants, run,
        run_plain, run_with, walk,
    };
}

pub mod guests {
    pub use twinblk_control::guests::{
        ActivationFacts, Arrival, Attempt, Blocked, Bound, CRASHES_MAX, DomainState, Ended, Fault,
        Feeder, Fence, Guest, GuestSettings, GuestTiming, KillReason, Memo, Obstacle, Order,
        OrderId, PauseReason, PeerSays, PrimaryChange, ProcessId, ResourceRole, Room, SETTLED,
        STARTS_MAX, Seen, Shortage, State, Step, Stillness, Stop, StopStep, Tenant, Trial, WayBack,
        watchdog_timeout,
    };

    pub mod definition {
        pub use twinblk_control::guests::definition::{
            Backing, Behind, Build, Disk, Inventory, LEN_MAX, Layer, LocalDevice, Mirror, Source,
            StateFiles, UnsupportedState, VHOST_USER, WritableDisk, XmlError, allows_snapshots,
            attribute, behind, build_of, check_disk, check_xml, disk_of, disk_with, disks_needed,
            escaped, names_export, paths_behind, pool_path, security_label, shares_memory, sources,
            state_files, vhost_user_obstacle, with_backing, with_shared_memory, with_snapshots,
            with_volume_path, without_address, without_encryption,
        };

        pub mod isolated {
            pub use twinblk_control::guests::definition::isolated::{Isolated, Isolation, Network};
        }
    }
}

pub mod policy {

    pub mod fencing {
        pub use twinblk_control::policy::fencing::{
            ArbitratorReport, Contact, Fencing, Method, PeerProcess, Step, Witness,
        };
    }

    pub mod first_promotion {
        pub use twinblk_control::policy::first_promotion::{
            Approval, NewDisk, PeerDisks, Refusal, decide,
        };
    }

    pub mod newer_data {
        pub use twinblk_control::policy::newer_data::{GuestReport, NewestData, locate};
    }

    pub mod ownership {
        pub use twinblk_control::policy::ownership::{
            Claim, ClaimState, Loss, LossDetector, Ownership, Process, Processes, Program, Sharing,
            Staleness,
        };
    }

    pub mod preconditions {
        pub use twinblk_control::policy::preconditions::{
            invalidate, known_peer, known_volume, mirrored, repair, suspend_on_secondary,
        };
    }

    pub mod succession {
        pub use twinblk_control::policy::succession::{Predecessor, Succession, Successions};
    }
}

pub mod seam {
    pub use twinblk_control::engine_adapter::{input_of, lease_of, report_of};
}
