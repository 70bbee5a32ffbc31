//! The root of the clap tree, from which the parser, the help, the man pages and the completions are all made.
//!
//! Each verb is a variant of [`Command`], a name in [`GROUPS`] and an arm in `run.rs`. Its flags are in the file of its
//! subject: those of `resize` are in `volumes.rs`, for example. A verb with a single argument has it in its variant.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::demo::DemoArgs;
use super::*;

/// Manages twinblk: replicated volumes for KVM guests.
#[derive(Clone, Debug, Parser)]
#[command(name = "twinadm", version = twinblk_api::version::full(), after_help = EXIT_CODES, arg_required_else_help = true, disable_help_subcommand = true)]
pub(crate) struct CommandLine {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// One verb with its arguments. twinadm(1) and usage errors list the verbs in this order.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a test cluster on this machine, make a part of it fail, and check that no data is lost
    Demo(DemoArgs),
    /// Start a cluster: create its authority and this node's keys, and print a token for each other node
    ///
    /// Run this on one node; a repetition makes no keys and no tokens. The authority's key stays in `keys` of the
    /// state directory, mode 0600. The tokens are printed on stdout, one per line. Each one lets the node that it is
    /// for join within 15 minutes, while the daemon here runs. With --node NAME=ADDRESS for both hosts, it first
    /// writes twinblk.toml, and under systemd enables and starts the daemon.
    Init(Init),
    /// Join the cluster with a token from `init`
    ///
    /// Creates this node's key and has it certified by the node that issued the token. The token contains the
    /// fingerprint of the cluster's authority, so that no other machine can pretend to be that node. The new
    /// key never leaves this node. A node without twinblk.toml fetches that, too, and under systemd enables and
    /// starts the daemon.
    Join(Join),
    /// Remove this node's keys; refused while a resource is up here
    Leave(StateDir),
    /// Replace the keys of the cluster while it runs
    #[command(subcommand)]
    Identity(IdentityVerb),
    /// The first process of the arbitrator's container image: join with $TWINBLK_TOKEN if need be, then vote
    #[command(hide = true)]
    Container(StateDir),
    /// Create a resource on both nodes and serve it: disks, configuration file, metadata, export
    ///
    /// Checks both data nodes first, and creates nothing if anything is in the way. Never overwrites what
    /// exists already. If it fails halfway, fix the cause and run the command again: it continues where it
    /// stopped.
    Create(CreateArgs),
    /// Turn a disk that holds data into a resource, in place, and copy it to the other node
    ///
    /// For a guest's disk that is not replicated yet. Shut the guest down first, and run the command on the
    /// node that has the data. The data on the disk is not changed: it is served as it is, and copied to a
    /// new disk on the other node while the guest runs again. Never overwrites data on the other node. If it
    /// fails halfway, fix the cause and run the command again: it continues where it stopped.
    Adopt(Adopt),
    /// Remove a resource permanently from both nodes: erase its metadata, take it out of the files, free its
    /// name
    ///
    /// Refused while a node serves it. The disks are kept; the commands that delete them are printed. A node
    /// that is away now will never serve the resource again. If it fails halfway, fix the cause and run the
    /// command again: it continues where it stopped.
    Remove(Remove),
    /// Translate DRBD's configuration into twinblk's, and report what happens to each setting
    ///
    /// Reads `.res` files or the output of `drbdadm dump-xml`, and changes nothing in DRBD. Run it on one of
    /// the DRBD hosts, so that it can read the exact sizes of DRBD's devices. A resource that twinblk cannot
    /// replace is refused with the reason; the others are printed, and the exit code is 4.
    /// /usr/share/doc/twinblk/migrating.md describes the whole migration.
    ImportDrbd(ImportDrbd),
    /// Create the metadata of this node's replica; needs no daemon
    CreateMd(CreateMd),
    /// Show everything in this node's metadata, even if it is damaged; changes nothing
    DumpMd(Volumes),
    /// Show what decides which replica has the newest data, and what this node's replica reports
    ShowGi(Volumes),
    /// Erase this node's metadata, and with it the record of what is in sync; the data is kept
    WipeMd(WipeMd),
    /// Repair this node's damaged metadata; blocks whose state was lost are marked out of sync
    RepairMd(RepairMd),
    /// Erase the metadata that DRBD has left on this node's disks, behind the end of the volumes
    ///
    /// The resource must be up, and its guest can keep running. Afterwards there is no quick way back to DRBD.
    WipeDrbdMd(Volumes),
    /// Attach, connect and export resources
    Up(Resources),
    /// Stop exporting, disconnect and detach resources; a Primary is demoted first
    ///
    /// If this node was Primary, no node serves the resource until you run `primary`, `move` or `up`. A majority
    /// of the voters must record this: without a majority a Primary stays up, even with --force.
    Down(Forceable),
    /// Attach the backing device
    Attach(Volumes),
    /// Detach the backing device; guests of a Primary continue on the peer's disk, which must be up to date
    Detach(Volumes),
    /// Connect to the peer
    Connect(Peers),
    /// Disconnect from the peer, and stay disconnected; refused while guests use the peer's disk
    Disconnect(Peers),
    /// Pause resyncs of the resources until `resume-sync` on the same node, or until its daemon ends; writes
    /// are still replicated, and a resync that guests wait for continues
    PauseSync(Resources),
    /// Resume resyncs of the resources, unless the other node has paused them, too
    ResumeSync(Resources),
    /// Enlarge a volume while it is in use
    ///
    /// With --extend, this extends the logical volumes or files on both nodes, writes the new size into the
    /// files, and tells the resource's guest; run it on a data node. Without, it only uses space that you have
    /// added to both disks, and only for the volume that was added or enlarged last. The new part is zeroed on
    /// both nodes, so nothing is resynced and no guest waits; then the new size takes effect. If anything fails,
    /// the volume has either the old size or the new one, and you can run the command again.
    Resize(Resize),
    /// Add a volume to a resource while it is in use, or remove one
    #[command(subcommand)]
    Volume(VolumeSubcommand),
    /// Make volumes block devices of this host, which must be their Primary: /dev/twinblk/RES/VOL
    ///
    /// Needs the kernel's NBD driver. Refused while a guest or another client can write to the volume; afterwards
    /// these are refused. The device survives restarts of the daemon and follows `resize`. If the other node
    /// takes over, all I/O on it fails: unmount it. Partitions are /dev/twinblk/RES/VOL-partN.
    Map(Volumes),
    /// Remove the block devices of volumes; refused while one is mounted or open
    Unmap(Unmap),
    /// Take, list and remove snapshots of a resource; roll it back to one, or clone one
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Suspend writes to the resources and make everything written so far durable on both disks, so that you
    /// can take snapshots of them; reads continue
    ///
    /// Run it on the Primary. When it returns with 0, no write is under way, and the backing devices of all
    /// replicas in sync hold the same data on stable storage. Writes wait until `resume-io`, or until the
    /// node stops being Primary for any reason; they never resume on their own. `secondary`, `down` and
    /// `move` are refused meanwhile. A guest may notice if its disk waits too long, so be quick.
    SuspendIo(Resources),
    /// Resume writes to the resources
    ///
    /// Fails if they were no longer suspended, or if another node may have served meanwhile: discard the snapshots
    /// taken since `suspend-io`, since they may differ. Writes are not suspended afterwards, even if it fails.
    /// The shell or script that has resumed them may repeat the command.
    ResumeIo(Resources),
    /// Back up a resource into a directory: in full the first time, then only what has changed
    ///
    /// Reads a snapshot on this host, which may be the Primary or, to spare that, an up-to-date Secondary. Without
    /// snapshots it works only on the Primary, where it reads a running guest's disks through QEMU. The backups are a
    /// chain of qcow2 files that either host can continue, with the guest's definition, UEFI variables and TPM state.
    /// An interrupted backup leaves the earlier ones whole.
    Backup(Box<BackupArgs>),
    /// Overwrite a resource with a backup, on both replicas
    ///
    /// Run it on the Primary, with the guest off. It verifies the backup first, and asks you to type the resource's
    /// name. A guest that this host does not know is defined. If it is interrupted, nothing can use the resource until
    /// you run it again.
    Restore(RestoreArgs),
    /// Limit the speed of resyncs on both nodes, until the resources are down; or resync these resources
    /// first
    Resync(Resync),
    /// Compare both replicas while they are in use; the Primary does it, and `status` shows the result
    Verify(Verify),
    /// Discard this Secondary's data and copy everything from the peer
    Invalidate(Invalidate),
    /// Discard the peer's data and copy everything from this node: `invalidate`, run from the other side
    InvalidateRemote(InvalidateRemote),
    /// Serve the resources from this node
    ///
    /// Waits for voters, for the peer's first message and for the end of its lease. Refuses at once if
    /// waiting cannot help.
    ///
    /// With --force this node serves the data that it has. Use it only if the node with the newer data, or
    /// the other voters, are lost permanently. It first prints what would be lost, and continues only after
    /// you have typed the resource and the view, as printed. From then on the data has a new history: if a
    /// replica with the old history returns, it is refused, and kept until `split-brain resolve`. Nothing is
    /// forced while the other node is heard as Primary. The hook `pre-promote` is not asked; if nothing
    /// else is in the way, nothing is lost, and nothing has to be typed.
    #[command(visible_alias = "promote")]
    Primary(PrimaryArgs),
    /// If two replicas have different histories: compare them, and choose which one to keep
    #[command(subcommand)]
    SplitBrain(SplitBrain),
    /// Stop serving the resources; no node promotes itself until `primary`, `move` or `up`
    #[command(visible_alias = "demote")]
    Secondary(Forceable),
    /// Apply changes of the configuration files, without interruption where possible
    ///
    /// Changes marked with `!` are not applied: each line says what it waits for. As long as there is one,
    /// --dry-run ends with 14.
    Adjust(Adjust),
    /// Check this node's configuration files, send them to the other nodes, and adjust all
    ///
    /// A node that is away gets them when it returns. A file that was edited on both hosts is a conflict, and
    /// nothing is changed. --dry-run shows the difference.
    Apply(ApplyArgs),
    /// Make NODE the Primary instead of the other node, in one step; NBD clients are disconnected, and find
    /// the new Primary when they reconnect
    ///
    /// Can be run on any node. Everything acknowledged is first made durable on both replicas. Then NODE
    /// takes over at once, without waiting for a lease. Unlike `secondary`, this does not stop automatic
    /// takeovers afterwards. The old Primary stays up as Secondary. If NODE does not take over within the
    /// time of an unplanned takeover, the old Primary serves again and the exit code is 9.
    ///
    /// The resource's guest or service is stopped, and started on NODE. A guest with `migrate-to` is migrated
    /// live instead. Ctrl-C does not end a migration; `virsh domjobabort` does.
    Move(Move),
    /// Take a node out of service, put it back, or replace it
    #[command(subcommand)]
    Node(NodeSubcommand),
    /// Stop both data nodes from taking over automatically, or allow it again
    ///
    /// While it is on, a resource changes its node only by a command: no node takes over, and a node that
    /// stops hands nothing over. Each node continues to serve what it serves, also after a restart; leases
    /// and quorum work as usual. The setting is kept across restarts. It applies to both data nodes, or with
    /// --node to that one alone.
    Maintenance(OnOff),
    /// Stop both data nodes from starting anything automatically, or allow it again
    ///
    /// Includes what `maintenance` does. In addition, a guest that stops by itself stays off, and no
    /// scheduled verify begins. Commands work as usual. Volumes are still served, also if a peer is
    /// lost; replicas are still resynced, and everything is still reported.
    FreezeAutomation(OnOff),
    /// Confirm that NODE is dead, powered off or cut off from its disks: the other node need not wait for it
    ///
    /// Ends the wait for NODE's lease, so that a takeover happens at once, and its guests start at once,
    /// also if the hook `fence` fails. Refused while NODE is heard, and forgotten as soon as it is heard
    /// again. If NODE is still running, both nodes may serve at the same time.
    ConfirmFenced {
        /// The node that is dead
        #[arg(value_name = "NODE")]
        dead: String,
    },
    /// Replace a disk of this node, dead or not; the peer copies everything to the new one
    ///
    /// Without --pool, write the new disk into the resource's file first. Guests of a Primary continue on the
    /// peer's disk. The old replica is given up; this is refused if it is the only up-to-date copy.
    /// Everything on the new disk is overwritten; if the disk that you name is in use and works, this needs
    /// --yes.
    ReplaceDisk(ReplaceDiskArgs),
    /// Restore this node's replica to its state before a resync, if the source is lost permanently
    ///
    /// Needs `resync-snapshot = "lvm"`; run it on the node whose disk is Inconsistent. Everything written
    /// since the resync began is lost unless the source comes back; the command says so first. Afterwards
    /// run: `primary RES --force`.
    UndoResync(UndoResync),
    /// Give a voter its vote back after its store was lost, or pass the vote on to a replacement
    #[command(subcommand)]
    Voter(VoterVerb),
    /// Restart the daemon in place, for example after an upgrade; guests keep running
    ///
    /// First the program on disk checks that it can start with the present configuration files; if not,
    /// nothing happens. Then everything acknowledged is made durable, and NBD clients are disconnected
    /// without an error: clients that reconnect wait, since the listening sockets stay open. Give guests a
    /// reconnect delay. The peer takes nothing over for up to 45 s. The command waits until everything is
    /// served again, and fails if a resource has moved or a guest was killed.
    /// With --node, restarts the daemon of that node. Refused while clients reach the Primary through this
    /// node, because they could not reconnect.
    Reexec(Reexec),
    /// Show the state of the cluster and its resources
    Status(Status),
    /// Show the state live on a full screen; keys run commands, after showing them
    ///
    /// `?` lists the keys. To turn colours off, set NO_COLOR or use `--color never`.
    Top(Top),
    /// Explain why a node is Primary or not: which conditions are not met, and what helps
    ///
    /// The node itself answers, with the same checks by which it decides; -v also shows the conditions that
    /// are met.
    Why(Why),
    /// Show the voters
    #[command(subcommand)]
    Quorum(Quorum),
    /// Show what a failure would do now, without causing one
    #[command(subcommand)]
    WhatIf(WhatIfCommand),
    /// Cause a failure on purpose, to test the cluster
    #[command(subcommand)]
    Drill(Drill),
    /// Show what was decided about a resource, when, by whom and why
    ///
    /// Shows what the node that answers has recorded, with the times of its own clock; for the other node use
    /// --node. The record is kept across restarts, in `history.log` of the state directory.
    History(History),
    /// Show the role of this node
    Role(Selected),
    /// Show the state of the connection, one line per peer
    ///
    /// A resource that is down is `Unconfigured`; if it was named, the exit code is 4.
    Cstate(Selected),
    /// Show the disk states as local/peer, one line per volume
    Dstate(Selected),
    /// Wait until the peer is connected
    WaitConnect(Selected),
    /// Wait until both replicas are up to date
    WaitSync(Selected),
    /// Show the states as a stream of events
    Events2(Events2),
    /// Measure performance, and compare results
    #[command(subcommand)]
    Bench(Bench),
    /// Protect a libvirt guest, or release it; move single disks into resources, and back
    #[command(subcommand)]
    Guest(GuestSubcommand),
    /// Check all hosts for problems that are not visible yet, and say how to fix them
    ///
    /// Checks clocks, kernels, MTU at both ends, files and versions that differ, free space, disk caches that
    /// are not flushed, sockets, and how long guests wait for their disks. Changes nothing. The exit codes
    /// are those of `status --check`. -v also shows the results of the checks that find nothing.
    Doctor,
    /// Prove the cluster on its own hardware: speed, a test guest, failovers, and on request a power cut
    ///
    /// Runs `doctor`, measures the network and the disks, starts, migrates, backs up and restores a tiny guest, and
    /// cuts each node off in turn. It works on a scratch resource, announces its load, and asks you to confirm that
    /// unless you add --yes. It takes up to ten minutes, or longer if guests start very slowly. It leaves nothing
    /// behind, even after a crash. A check that would stop other guests is skipped without --disturb. The exit code is
    /// 1 if a check has failed or a requested stage is incomplete, and otherwise 0.
    Qualify(Qualify),
    /// Collect states, decisions, files, logs and metadata for support
    ///
    /// Writes one tar file. It contains no key, no token and no data of the volumes, but it does contain
    /// names, addresses and logs: look through it before you pass it on.
    SupportBundle {
        /// The file to write, or `-` for standard output [default: twinblk-support-NODE-TIME.tar in this
        /// directory]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print the configuration in its canonical form
    Dump(Dump),
    /// Print the names of all resources on one line
    ShResources,
    /// Print the name of each resource
    ShResource(Resources),
    /// Print this node's backing device of each volume
    ShLlDev(Volumes),
    /// Print this node's metadata device of each volume
    ShMdDev(Volumes),
    /// Print `internal` or `flexible` (external) for the metadata of each volume
    ShMdIdx(Volumes),
    /// Print this node's IP addresses
    ShIp(Resources),
    /// Only read the configuration; the exit code says whether it can be used
    ShNop,
    /// Check a configuration and report all mistakes at once
    Check {
        /// A configuration directory or one file of it [default: the configuration directory]
        #[arg(value_name = "FILE|DIR")]
        file: Option<PathBuf>,
    },
    /// Print the JSON Schema of the configuration, for editors, or of the JSON output of `status` or `qualify`
    Schema {
        /// Which schema to print
        #[arg(value_enum, default_value = "config", value_name = "WHAT")]
        of: SchemaSubject,
    },
    /// Print the versions of this program and of the daemon
    Version,
    /// Print the completion script for a shell
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Print the names that fit the last word; used by the completion scripts
    #[command(name = "__complete", hide = true)]
    CompleteNames {
        /// The words typed so far, the last of them maybe empty
        #[arg(last = true, value_name = "WORD")]
        words: Vec<String>,
    },
    /// Write the man pages into a directory
    Man {
        /// An existing directory
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Explain a verb, or what an error means and what to do about it
    Help {
        /// A verb, the id of an error such as E0412, `all` for a list of verbs, or `options` for those of every
        /// verb
        #[arg(value_name = "VERB")]
        topic: Vec<String>,
    },
    /// Change keys of the configuration on all nodes
    ///
    /// Edits the files that have the keys, checks them, and applies them. If a key or value is wrong, or a node would
    /// refuse it, nothing changes.
    ///
    /// A key is its table and its name, such as log.level, backup.schedule, node.kvm-b.guest-memory, vm-web.prefer,
    /// vm-web.guest.on-demote or vm-web.volume.0.integrity. Write a list as a,b, and a table as in TOML.
    Set(Set),
    #[command(flatten)]
    Power(PowerCommand),
    /// Test the notifications by mail and webhook
    #[command(subcommand)]
    Notify(NotifySubcommand),
    /// List running, interrupted and recent tasks of both hosts, or start one in the background
    Tasks(Tasks),
    /// Carry out one job of the daemon
    #[command(hide = true)]
    Worker(Worker),
}

/// A section of the help: the verbs that are needed in the same situation.
pub(crate) struct Group {
    pub(crate) title: &'static str,
    /// The verbs that the first help page names, as they are typed.
    pub(super) common: &'static [&'static str],
    pub(crate) verbs: &'static [&'static str],
}

/// The common tasks at the top of `twinadm help all`: a goal in the user's words, and the command for it.
pub(crate) const TASKS: &[(&str, &str)] = &[
    ("see what is wrong", "twinadm status"),
    ("see the free space of the pools", "twinadm status"),
    ("protect a guest", "twinadm guest protect DOMAIN"),
    ("migrate a guest to the other host", "twinadm move RES NODE"),
    ("shut a guest down", "twinadm stop RES"),
    ("reboot a guest", "twinadm restart RES"),
    (
        "drain a host for a reboot or repair",
        "twinadm node drain NODE",
    ),
    (
        "put that host back into service",
        "twinadm node resume NODE",
    ),
    (
        "give a guest more disk space",
        "twinadm resize RES --size SIZE --extend",
    ),
    ("take a snapshot", "twinadm snapshot create RES NAME"),
    (
        "schedule backups",
        "twinadm set backup.schedule TIME backup.directory DIR",
    ),
    ("restore a backup", "twinadm restore DIR --into RES"),
    (
        "replace a failed disk",
        "twinadm replace-disk RES --pool PLACE",
    ),
    ("replace a lost host", "twinadm node replace NODE"),
    (
        "shut everything down for a power cut",
        "twinadm cluster stop --within TIME",
    ),
];

/// The sections of `twinadm help`. Each verb that is not hidden is in one.
pub(crate) const GROUPS: &[Group] = &[
    Group {
        title: "try it",
        common: &["demo"],
        verbs: &["demo"],
    },
    Group {
        title: "look",
        common: &["status", "top", "why", "history", "doctor"],
        verbs: &[
            "status",
            "top",
            "why",
            "history",
            "tasks",
            "doctor",
            "quorum",
            "support-bundle",
        ],
    },
    Group {
        title: "set up",
        common: &[
            "init",
            "join",
            "create",
            "remove",
            "adopt",
            "import-drbd",
            "guest",
        ],
        verbs: &[
            "init",
            "join",
            "leave",
            "identity",
            "notify",
            "create",
            "adopt",
            "import-drbd",
            "wipe-drbd-md",
            "remove",
            "volume",
            "guest",
        ],
    },
    Group {
        title: "operate",
        common: &[
            "start",
            "stop",
            "move",
            "node drain",
            "set",
            "resize",
            "snapshot",
            "backup",
        ],
        verbs: &[
            "start",
            "stop",
            "restart",
            "move",
            "node",
            "cluster",
            "resize",
            "map",
            "unmap",
            "snapshot",
            "verify",
            "set",
            "apply",
            "backup",
            "restore",
            "adjust",
            "resync",
            "pause-sync",
            "resume-sync",
            "maintenance",
            "freeze-automation",
            "reexec",
        ],
    },
    Group {
        title: "failures",
        common: &[
            "replace-disk",
            "split-brain",
            "primary --force",
            "confirm-fenced",
        ],
        verbs: &[
            "replace-disk",
            "split-brain",
            "confirm-fenced",
            "undo-resync",
            "invalidate",
            "invalidate-remote",
            "voter",
        ],
    },
    Group {
        title: "rehearse",
        common: &["qualify", "what-if kill", "drill isolate", "bench"],
        verbs: &["qualify", "what-if", "drill", "bench"],
    },
    Group {
        title: "files",
        common: &["check", "dump"],
        verbs: &[
            "check",
            "dump",
            "schema",
            "version",
            "completions",
            "man",
            "help",
        ],
    },
    Group {
        title: "for scripts",
        common: &["events2", "wait-sync", "suspend-io"],
        verbs: &[
            "events2",
            "role",
            "cstate",
            "dstate",
            "wait-connect",
            "wait-sync",
            "suspend-io",
            "resume-io",
            "sh-resources",
            "sh-resource",
            "sh-ll-dev",
            "sh-md-dev",
            "sh-md-idx",
            "sh-ip",
            "sh-nop",
        ],
    },
    Group {
        title: "as in DRBD",
        common: &["up", "down", "primary", "secondary", "create-md", "connect"],
        verbs: &[
            "up",
            "down",
            "primary",
            "secondary",
            "attach",
            "detach",
            "connect",
            "disconnect",
            "create-md",
            "dump-md",
            "show-gi",
            "wipe-md",
            "repair-md",
        ],
    },
];
