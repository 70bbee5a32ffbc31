//! The released paths of what is defined in the crate `twinblk-host`.

pub mod config {
    pub use twinblk_host::config::{
        AttributeKind, CertificateSubject, Checked, Config, Configuration, DemoteStep, Diagnostic,
        Difference, Earlier, FileKind, FurtherCluster, GuestConfig, IGNORED_BECAUSE, LogConfig,
        LogTarget, MetaPlace, MetricsConfig, MigrationConfig, NAME_LEN_MAX, NbdAllow, NbdConfig,
        NetConfig, NodeAddress, NodeConfig, NodeRole, OnNoQuorum, QemuConfig, QuorumConfig, Rate,
        RefusedFile, ReplicaPaths, ResourceConfig, ResyncConfig, ResyncSnapshot, Schedule, Scope,
        ServiceConfig, SourceFile, SourceSpan, TimingProfile, Tls, Usable, UsedTwice, VerifyConfig,
        VolumeConfig, WatchdogMode, device_used_twice, did_you_mean, duration_text, failback_text,
        is_live_cluster_key, is_no_domain_name, layout_text, load, load_file, load_usable,
        load_with, name_fault, parse, parse_duration, parse_log_level, parse_rate, parse_size,
        read_source, read_sources, size_text, sparse_marker,
    };

    pub mod canonical {
        pub use twinblk_host::config::canonical::{Entry, Table, Value, key_text, toml_text};
    }
}

pub mod host {

    pub mod bad_sectors {
        pub use twinblk_host::bad_sectors::{read, read_by};
    }

    pub mod config_editor {
        pub use twinblk_host::config_editor::{ConfigEditor, EditError};
    }

    pub mod disk_identity {
        pub use twinblk_host::disk_identity::{
            Identified, at, has_snapshot, of, of_all, path_of, sysfs,
        };
    }

    pub mod disk_owner {
        pub use twinblk_host::disk_owner::{
            Content, Facts, Neighbour, Owner, Ownership, content_of, is_still_zero, likeness_of,
            neighbours, owner_among, replica_ids_in, superblock_copies, superblock_in,
        };
    }

    pub mod disk_users {
        pub use twinblk_host::disk_users::{
            Holders, guest_or_loop, how_to_end, is_device, is_partition_of, is_same,
            lvm_filter_step, may_be_scanned_by_lvm, reader, why_taken, writer,
        };
    }

    pub mod files {
        pub use twinblk_host::files::{
            Durability, create_dir_all, create_shared_dir_all, free_bytes, is_too_large,
            nearest_existing, remove, rename, replace, replace_private, replace_volatile,
            replace_with, sync_parent, try_reflink, unnamed, with_suffix,
        };
    }

    pub mod image {
        pub use twinblk_host::image::{CHUNK_LEN, RawImage, chunk_len, coalesce, digest};
    }

    pub mod input_file {
        pub use twinblk_host::input_file::{
            Cause, ReadError, Text, decode, open, read_argument, read_bytes, read_stream, read_text,
        };
    }

    pub mod libvirt {
        pub use twinblk_host::libvirt::compat::{AGENT_TIMEOUT, Libvirt};
        pub use twinblk_host::libvirt::{BACKUP_PREFIX, LibvirtError, SYSTEM_URI};
    }

    pub mod lvm {
        pub use twinblk_host::lvm::{
            Found, LvmError, PoolDefect, Volume, check_room, groups, is_filtered, is_name,
            physical_volumes, split_path, thin_pools,
        };

        pub mod thin {
            pub use twinblk_host::lvm::thin::ThinVolume;
        }
    }

    pub mod meta_area {
        pub use twinblk_host::meta_area::MetaArea;
    }

    pub mod output_file {
        pub use twinblk_host::output_file::replace_text;
    }

    pub mod program {
        pub use twinblk_host::program::{
            NO_TIMEOUT, Output, Program, ProgramError, Running, is_installed,
        };
    }

    pub mod snapshot {
        pub use twinblk_host::snapshot::{Obstacle, SnapshotError};

        pub mod named {
            pub use twinblk_host::snapshot::named::{FULL_PERCENT, execute};
        }

        pub mod resync {
            pub use twinblk_host::snapshot::resync::{
                Health, SUFFIX, health, remove_all, take, volumes_of,
            };

            pub mod merge {
                pub use twinblk_host::snapshot::resync::merge::{
                    begin, end, is_possible, prepare, remaining,
                };
            }
        }
    }

    pub mod system_error {
        pub use twinblk_host::system_error::{attribute, remedy, report, without_device};
    }
}

pub mod identity {
    pub use twinblk_host::identity::SECRET_LEN;

    pub mod authority {
        pub use twinblk_host::identity::authority::{
            Authority, IssueError, NodeKey, fingerprint, name_of,
        };
    }

    pub mod files {
        pub use twinblk_host::identity::files::{
            DAEMONS_LOCK, KEYS_DIR, KeysError, KeysStamp, NodeKeys, complete_replacement,
            has_authority, has_next_authority, is_in_use, remove, replace, sync_dir, was_replaced,
        };
    }

    pub mod joining {
        pub use twinblk_host::identity::joining::{JoinError, Joiner, fetch_configuration, join};
    }

    pub mod message {
        pub use twinblk_host::identity::message::{
            Admission, JoinAnswer, JoinRefusal, JoinRequest, MESSAGE_LEN_MAX, PUBLIC_KEY_LEN,
            encode_answer, parse_answer,
        };
    }

    pub mod peers {
        pub use twinblk_host::identity::peers::{
            PeerTls, PeerTlsError, check_admission, join_client, join_server,
        };
    }

    pub mod sealing {
        pub use twinblk_host::identity::sealing::{
            DatagramKeys, Seals, TAG_LEN, named_cluster, named_sender, split,
        };
    }

    pub mod stream {
        pub use twinblk_host::identity::stream::SecureStream;
    }

    pub mod token {
        pub use twinblk_host::identity::token::{
            ADDRESSES_MAX, NAME_LEN_MAX, TOKEN_LEN_MAX, TOKEN_SECRET_LEN, Token, TokenError,
        };
    }

    pub mod tokens {
        pub use twinblk_host::identity::tokens::{Redeemed, TOKEN_LIFE, TOKENS_MAX, add, redeem};
    }
}

pub mod voter_store {
    pub use twinblk_host::voter_store::{
        NodeRecord, OpenStoreError, RESOURCES_MAX, StoreIdentity, VoterStore,
    };
}

pub use host::{
    bad_sectors, disk_identity, disk_owner, disk_users, input_file, meta_area, output_file,
    system_error,
};
