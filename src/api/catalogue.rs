//! All errors and warnings that users can meet: stable id, exit code, and general next steps.
//!
//! An id never changes its meaning, and a retired one is never reused. The text of a report is written where the
//! error occurs, with its own numbers; the next steps here hold for every case of the id.
//!
//! Each entry of `catalogue!` reads `Variant = "id", exit code, [next steps];`, and becomes a variant of [`Code`]. Its
//! doc comment is the explanation that users see.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::report::exit;

macro_rules! catalogue {
    ($($(#[doc = $doc:literal])+ $variant:ident = $code:literal, $exit:expr, [$($next:literal),+ $(,)?];)+) => {
        /// One kind of error or warning. In JSON it is its id, such as `"W0108"`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(into = "String", try_from = "String")]
        pub enum Code {
            $($(#[doc = $doc])+ $variant,)+
            /// An id that only another version knows, in ASCII.
            Unknown([u8; 5]),
        }

        impl Code {
            /// All entries.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The stable id: `E` (an error) or `W` (a warning) and four digits.
            pub fn code(&self) -> &str {
                match self {
                    $(Self::$variant => $code,)+
                    Self::Unknown(id) => str::from_utf8(id).unwrap_or_default(),
                }
            }

            /// What it means in general, in one sentence. This is the doc comment of the variant, so users read it.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),+).trim_ascii(),)+
                    Self::Unknown(_) => "Only another version of twinblk knows this id.",
                }
            }

            /// Exit code of a command that ends with this error.
            pub fn exit(self) -> u8 {
                match self {
                    $(Self::$variant => $exit,)+
                    Self::Unknown(_) if self.is_warning() => exit::DEGRADED,
                    Self::Unknown(_) => exit::UNAVAILABLE,
                }
            }

            /// What to do next in every case; empty only for an unknown id.
            pub fn next(self) -> &'static [&'static str] {
                match self {
                    $(Self::$variant => &[$($next),+],)+
                    Self::Unknown(_) => &[],
                }
            }
        }
    };
}

impl Code {
    /// The entry with this id.
    pub fn from_code(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|entry| entry.code() == code)
    }

    /// Whether it is a warning.
    pub fn is_warning(self) -> bool {
        self.code().starts_with('W')
    }
}

impl fmt::Display for Code {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.code())
    }
}

impl From<Code> for String {
    fn from(code: Code) -> Self {
        code.to_string()
    }
}

impl TryFrom<String> for Code {
    type Error = &'static str;

    fn try_from(id: String) -> Result<Self, Self::Error> {
        let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let unknown = id.as_bytes().try_into().ok().filter(|_| is_plain);
        let code = Self::from_code(&id).or(unknown.map(Self::Unknown));
        code.ok_or("an id is a letter and four digits")
    }
}

impl PartialEq<&str> for Code {
    fn eq(&self, id: &&str) -> bool {
        self.code() == *id
    }
}

catalogue! {
    /// A configuration file or directory cannot be read.
    ConfigUnreadable = "E0101", exit::CONFIG,
        ["name the right directory with --config DIR, or make the file readable"];
    /// A file is not valid TOML.
    ConfigSyntax = "E0102", exit::CONFIG,
        ["correct the marked place; /usr/share/doc/twinblk/examples has a complete configuration"];
    /// A key that twinblk does not know.
    UnknownKey = "E0103", exit::CONFIG, ["remove the key or correct its spelling"];
    /// A value has the wrong type, such as a string instead of a table.
    WrongType = "E0104", exit::CONFIG, ["write the value in the form that the message names"];
    /// A required key is missing.
    MissingKey = "E0105", exit::CONFIG, ["add the key"];
    /// The value has the right type, but is not allowed.
    BadValue = "E0106", exit::CONFIG, ["write one of the values that the message names"];
    /// Degraded: a resync is under way.
    Resyncing = "W0107", exit::DEGRADED, ["none; it continues automatically"];
    /// Degraded: no connection to the peer.
    PeerAway = "W0108", exit::DEGRADED, ["bring back the peer or the link to it"];
    /// Degraded: the local replica is not attached or not up to date.
    LocalDiskAway = "W0109", exit::DEGRADED, ["fix the disk, then: twinadm attach RES"];
    /// The files have a `config-version` that this program does not know.
    ConfigVersion = "E0110", exit::CONFIG, ["write config-version = 1, or install a newer twinblk"];
    /// A resource, volume or node is defined twice.
    DefinedTwice = "E0111", exit::CONFIG, ["keep one of the definitions"];
    /// Two nodes have the same address, or one node has it twice.
    AddressTwice = "E0112", exit::CONFIG, ["give each node its own IP:port"];
    /// Clear text beyond loopback addresses needs `insecure = true`.
    TlsOffNotAllowed = "E0113", exit::CONFIG, [
        "use loopback addresses only, or write insecure = true on a dedicated network",
    ];
    /// TLS is required, and this node has no keys.
    TlsKeysMissing = "E0114", exit::CONFIG, [
        "on the first node: twinadm init CLUSTER; on each other one: twinadm join TOKEN",
        "to try things out on one machine: [net] tls = \"off\" with loopback addresses",
    ];
    /// NBD over TCP needs certificates, and there are none.
    NbdCertificates = "E0120", exit::CONFIG, [
        "put ca-cert.pem, server-cert.pem and server-key.pem where [nbd] tls-dir says (/usr/share/doc/twinblk/nbd.md \
         has the commands), or listen on a loopback address, or write listen = \"\"",
    ];
    /// The certificate for NBD over TCP expires soon.
    CertificateExpires = "W0149", exit::DEGRADED, [
        "put a new server-cert.pem and its key into [nbd] tls-dir (/usr/share/doc/twinblk/nbd.md has the commands), \
         then: systemctl reload twinblkd",
    ];
    /// The certificate for NBD over TCP has expired, so no client can connect by TCP.
    CertificateExpired = "E0124", exit::UNAVAILABLE, [
        "put a new server-cert.pem and its key into [nbd] tls-dir (/usr/share/doc/twinblk/nbd.md has the commands), \
         then: systemctl reload twinblkd",
    ];
    /// No node with this name is configured.
    UnknownNode = "E0115", exit::CONFIG, ["name one of the configured data nodes"];
    /// Two volumes, or data and metadata, are on the same device.
    DeviceTwice = "E0116", exit::CONFIG, ["give each volume and each metadata area its own device"];
    /// A backing device is smaller than the volume.
    DeviceTooSmall = "E0117", exit::CONFIG, ["enlarge the device, or write a smaller `size`"];
    /// Two resource names have the same internal id.
    ResourceIdClash = "E0118", exit::CONFIG, ["rename one of the two resources"];
    /// Each of two settings is valid, but this version does not support them together.
    NotInThisVersion = "E0119", exit::CONFIG, ["change one of those that the message names"];
    /// An automatic takeover could lose acknowledged writes.
    ProtocolALossy = "E0121", exit::CONFIG, ["protocol = \"C\""];
    /// The keys of this node are damaged, or belong to another node, to another cluster or to an earlier `init`.
    KeysUnusable = "E0123", exit::CONFIG, [
        "on a node that was away while all keys were replaced: twinadm join TOKEN (twinadm init --token NODE where identity rotate was run)",
        "on a node that joined: twinadm leave, then twinadm join with a new token (twinadm init --token NODE on the first node)",
        "on the first node: put its keys back, as /usr/share/doc/twinblk/security.md says; leave would delete the key \
         that admits nodes",
    ];
    /// A cluster needs two data nodes and at most one arbitrator.
    ClusterShape = "E0122", exit::CONFIG, ["configure two data nodes and at most one arbitrator"];
    /// There are two data nodes and no arbitrator.
    NoArbitrator = "W0130", exit::OK, [
        "add a [node.NAME] with role = \"arbitrator\" on any third machine",
    ];
    /// Data travels in clear text beyond loopback addresses.
    Insecure = "W0132", exit::OK, ["make sure that only the cluster uses that network"];
    /// Both nodes are on one machine and use the same path.
    SharedPath = "W0133", exit::OK, ["give each node its own path: { NODE = \"...\", NODE = \"...\" }"];
    /// Both nodes should serve NBD on one address, which only one of them can have.
    ListenShared = "W0148", exit::OK, [
        "give each node its own address: listen = { NODE = \"IP:PORT\", NODE = \"IP:PORT\" }",
        "nothing, if the address moves between the hosts",
    ];
    /// A key that applies to the whole resource is written beside a volume other than the first.
    NoEffectHere = "W0134", exit::OK, ["write it beside volume 0, or leave it out"];
    /// Degraded: the peer's replica is not up to date and no resync runs.
    PeerDiskAway = "W0136", exit::DEGRADED, ["check the other node: twinadm status RES there"];
    /// Degraded: the node was made Primary by force, and the other replica may hold data that is nowhere else.
    Forced = "W0141", exit::DEGRADED, ["bring the other node back, then: twinadm split-brain show RES"];
    /// The node is in standby: it takes nothing over automatically.
    Standby = "W0142", exit::DEGRADED, ["unless it is rebooting: twinadm node resume NODE"];
    /// Maintenance is on: the node takes nothing over automatically.
    Maintenance = "W0143", exit::DEGRADED, ["twinadm maintenance off"];
    /// Automation is frozen: the node starts nothing automatically.
    AutomationFrozen = "W0144", exit::DEGRADED, ["twinadm freeze-automation off"];
    /// The data nodes run with different timing profiles.
    OtherTiming = "W0154", exit::OK, [
        "on the node whose file has the right [quorum] timing: twinadm apply --restart",
    ];
    /// The arbitrator does not answer.
    ArbitratorLost = "W0137", exit::DEGRADED, ["bring back the arbitrator or the link to it"];
    /// The arbitrator runs from an older copy of its state directory or machine, or two copies of it run.
    ArbitratorCopied = "W0156", exit::DEGRADED, [
        "if two run: switch off the one that is not needed, for good",
        "on the one that stays: systemctl stop twinblk-arbitrator, then rm /var/lib/twinblk/voter-store, then \
         systemctl start twinblk-arbitrator",
        "if it is the arbitrator of several clusters, use the state directory of this one \
         (/usr/share/doc/twinblk/arbitrator.md)",
        "on a data node: twinadm voter readmit NODE",
    ];
    /// The node cannot record its votes, so it has no vote.
    StoreUnwritable = "W0138", exit::DEGRADED, [
        "free space on the disk of the state directory, or repair that disk, and then the vote returns",
    ];
    /// Degraded: a resync waits, because an operator paused it.
    SyncPaused = "W0139", exit::DEGRADED, ["twinadm resume-sync RES"];
    /// The guest does not run as it should.
    GuestTrouble = "W0145", exit::DEGRADED, ["for the reason: twinadm status RES; virsh domstate DOMAIN --reason"];

    /// A voter's store is new: the voter has no vote until an operator readmits it.
    VoterForgot = "W0155", exit::DEGRADED, ["twinadm voter readmit NODE"];
    /// Guests' writes wait for a snapshot, or because of `suspend-io`.
    WritesSuspended = "W0150", exit::UNAVAILABLE, ["after suspend-io, once your snapshots are taken: twinadm resume-io RES"];
    /// A volume was resized, and the files still have the old `size`.
    SizeDiffers = "W0151", exit::OK, ["twinadm set RES.volume.VOL.size SIZE"];
    /// Degraded: one of several paths to the peer does not work.
    PathAway = "W0152", exit::DEGRADED, ["repair that link; traffic returns to it automatically"];
    /// A DRBD configuration file has a syntax error.
    DrbdSyntax = "E0160", exit::CONFIG, ["correct the marked place, or import the output of `drbdadm dump-xml`"];
    /// The DRBD configuration cannot be imported.
    NothingImported = "E0161", exit::REFUSED, ["change what the report names, then import it again"];
    /// The nodes run with different configuration files.
    ConfigDrift = "W0162", exit::DEGRADED, [
        "on the node with the right files: twinadm apply",
        "if a change needs a restart: twinadm apply --restart",
    ];
    /// A configuration file was edited on both data nodes, so neither gets the other's.
    FileConflict = "W0280", exit::DEGRADED, [
        "to see the difference: twinadm apply --force --dry-run",
        "merge the edits on one node, then there: twinadm apply --force",
        "that replaces every file that differs; to replace only one, name its resource after `apply`",
    ];
    /// Guests' writes wait for the network.
    WireSlow = "W0163", exit::DEGRADED, ["twinadm bench net NODE measures that connection"];
    /// An address in the guests' network does not answer this host.
    NetworkLost = "W0164", exit::DEGRADED, [
        "check this host's link to that network, and the address itself: twinadm status",
    ];
    /// The keys of the cluster are being replaced, and the old ones are still accepted.
    OldKeysAccepted = "W0165", exit::DEGRADED, [
        "for each node that is named, where `identity rotate` was run: twinadm init --token NODE",
        "then on that node: twinadm join TOKEN",
        "if such a node is lost or stolen, on each of the others: twinadm identity finish --yes",
    ];
    /// No watchdog is armed, so a host that hangs while it runs guests is not reset.
    NoWatchdog = "W0170", exit::OK, [
        "to arm it, load the driver of its watchdog (iTCO_wdt, sp5100_tco, hpwdt, ipmi_watchdog), then: twinadm set \
         quorum.timing relaxed --restart",
        "to load it at each boot: systemctl edit twinblkd, and below [Service] write ExecStartPre=-+/sbin/modprobe \
         DRIVER (Ubuntu skips these drivers in /etc/modules)",
        "with other timings: watchdog = \"required\", which may also reset a host that is only busy \
         (/usr/share/doc/twinblk/guests.md)",
        "to run without one and hide this warning: twinadm set quorum.watchdog off --restart",
    ];
    /// The peer is heard and connects, but data do not get through.
    LinkStalled = "W0270", exit::DEGRADED, [
        "give both hosts and every switch between them the same MTU; ping -M do -s 8972 ADDRESS tests jumbo frames",
        "look for a firewall that resets connections, and for a congested or lossy link",
    ];
    /// The connection to the peer breaks again and again.
    Flapping = "W0172", exit::DEGRADED, [
        "check that link, and whether a daemon keeps restarting: journalctl -u twinblkd",
    ];
    /// The replicas were not compared for a long time, so they may differ.
    VerifyStale = "W0173", exit::DEGRADED, ["twinadm verify RES"];
    /// A resource is not on its preferred node.
    NotAtHome = "W0182", exit::OK, [
        "twinadm status RES says why it does not go back; to move it now: twinadm move RES NODE",
    ];
    /// The node still has data of a resource that was removed while the node was away.
    LeftOver = "W0185", exit::DEGRADED, ["twinadm status RES gives the commands that clear exactly this"];
    /// A resync makes no progress, or blocks are marked and nothing copies them.
    StandsStill = "W0183", exit::DEGRADED, [
        "twinadm status RES says what holds it: an unreadable sector, guests that have priority, or a command",
        "if it names nothing: twinadm disconnect RES, then twinadm connect RES: it continues with the blocks that \
         are still marked",
    ];
    /// The clocks of the nodes differ.
    ClocksDiffer = "W0192", exit::DEGRADED, [
        "synchronise them by NTP (systemd-timesyncd, chrony): histories, schedules and certificates depend on them",
    ];
    /// io_uring, the fast interface to the kernel, is disabled or too old.
    NoRing = "W0193", exit::DEGRADED, [
        "sysctl kernel.io_uring_disabled=0, or use kernel 6.1 or newer; then restart the daemon",
    ];
    /// The kernel does not give the daemon the real-time priority or the locked memory that it needs on a busy machine.
    NotOnTime = "W0194", exit::OK, [
        "set LimitRTPRIO=99 and LimitMEMLOCK=infinity in its unit, as the packages do; a container also needs \
         CAP_SYS_NICE",
    ];
    /// The host is itself a virtual machine whose clock stops during a pause, so it may outlast its lease.
    PauseUnnoticed = "W0195", exit::OK, [
        "never pause that machine; if its processor has a stable TSC, add clocksource=tsc to its kernel's command line",
    ];
    /// Both paths to the peer use the same interface.
    PathsShared = "W0204", exit::OK, ["give the second path an interface, a cable and a switch of its own"];
    /// The peer answers so late that the nodes nearly lose each other.
    LeaseNarrow = "W0205", exit::DEGRADED, [
        "with the profile that doctor names: twinadm set quorum.timing PROFILE --restart",
    ];
    /// The arbitrator runs on the machine of a data node, or in a guest there.
    ArbitratorBeside = "W0214", exit::DEGRADED, [
        "run it on a third machine, for which any small x86-64 or arm64 system is enough: twinadm node replace NODE",
    ];
    /// A node records votes so slowly that guests may be killed when the other host dies.
    VotesSlow = "W0215", exit::DEGRADED, [
        "put that node's state directory on a faster disk, such as an SSD; or: twinadm set quorum.timing relaxed --restart",
    ];
    /// A vote that a node has recorded may not survive a power cut or a reboot.
    VotesNotDurable = "W0216", exit::DEGRADED, [
        "stop that node's daemon, and move its state directory to an ordinary filesystem with barriers, on a disk \
         that obeys flushes",
    ];
    /// A voter is heard, but the disk of its state directory hangs, is full or has failed.
    VoterAiling = "W0219", exit::DEGRADED, [
        "repair that disk, or free space on it; twinadm status --node NODE and the log there say more",
    ];
    /// The two ends of a path have different MTUs.
    MtuDiffers = "W0202", exit::DEGRADED, ["set the same MTU on both hosts and on the switch between them"];
    /// The filesystem with the state directory is almost full.
    StateDirFull = "W0203", exit::DEGRADED, ["free space there: when it is full, the node loses its vote"];
    /// A thin pool, its metadata, or a filesystem with replicas is nearly full, or will be full soon.
    PoolFilling = "W0865", exit::DEGRADED, ["extend it, or free some space in it; twinadm status gives the command"];
    /// The free space of a thin pool or a filesystem with replicas cannot be read.
    PoolUnknown = "W0866", exit::DEGRADED, ["repair the storage; lvs or df on its host shows what is wrong"];
    /// The directory for a new disk does not exist, or its filesystem is not mounted.
    NoSuchPool = "E0867", exit::REFUSED, ["correct --pool, or mount or create the directory on the host that the message names"];
    /// The place for a new disk is in memory, so a reboot would erase it.
    PoolInMemory = "E0868", exit::REFUSED, ["name a place on a disk with --pool"];
    /// A command is repeated with another pool than the one that has the disks.
    OtherPool = "E0870", exit::REFUSED, ["name the pool that has the disks, or move them with replace-disk"];
    /// A full resync may fill a thin pool, which then stops all its volumes.
    ThinPoolCrowded = "W0206", exit::OK, [
        "let the pool zero new chunks: lvchange --zero y VG/POOL; or give it room for all its volumes: lvextend",
    ];
    /// A disk has a write cache, but the kernel does not flush it.
    CacheNotFlushed = "W0212", exit::DEGRADED, [
        "echo 'write back' > /sys/block/DISK/queue/write_cache: then the kernel flushes it",
    ];
    /// The nodes run different versions.
    VersionsDiffer = "W0213", exit::DEGRADED, ["install the same version on every node, then: twinadm reexec --all"];
    /// QEMU does not reconnect a guest's disk automatically.
    NoReconnectDelay = "W0222", exit::OK, [
        "put <reconnect delay='30'/> into its disk's <source> (twinadm guest xml RES prints all of it), then shut \
         the guest down and start it again",
        "libvirt before 9.2 (Debian 12) has no such setting: there error_policy='stop' in <driver> is enough",
    ];
    /// libvirt starts a guest when its host boots, even if the other host serves its volume.
    GuestAutostarts = "W0224", exit::DEGRADED, ["on both hosts: virsh autostart --disable DOMAIN"];
    /// One host alone does not have enough memory for the guests of both.
    GuestsDoNotFit = "W0225", exit::OK, [
        "give some of them less memory, or that host more; for guests that can wait: on-failover = \"leave\" in \
         their [guest] table",
    ];
    /// The two hosts have different definitions of a guest.
    GuestsDiffer = "W0226", exit::OK, [
        "correct the definition on the Primary; then there, to keep the other host's equal: twinadm guest protect DOMAIN",
    ];
    /// The Secondary lacks the present definition, UEFI variables or TPM state of a guest.
    GuestStateStale = "W0285", exit::DEGRADED, ["fix what the message names; the transfer is repeated automatically"];
    /// A guest's definition was changed on the Secondary, and the Primary's has replaced it.
    DefinitionReplaced = "W0286", exit::OK, ["repeat the change on the Primary"];
    /// `after` or `apart-from` names a guest that is not configured. The daemon ignores the name; `check` refuses it.
    UnknownGuest = "W0287", exit::OK, ["write the `domain` of a guest, or remove the name"];
    /// QEMU has no permission to open the socket of a resource.
    SocketNotForQemu = "W0223", exit::DEGRADED, [
        "give the nbd directory QEMU's group and the set-group-ID bit, then twinadm reexec \
         (/usr/share/doc/twinblk/guests.md)",
    ];
    /// A hook cannot be run.
    HookUnusable = "W0260", exit::DEGRADED, ["repair the file, or remove it (/usr/share/doc/twinblk/hooks.md)"];
    /// The host's LVM scans the disk of a replica, and can activate a guest's volume group on it.
    DiskVisibleToLvm = "W0261", exit::DEGRADED, ["reject the disk in `global_filter` in /etc/lvm/lvm.conf, on both hosts"];
    /// AppArmor or SELinux does not let QEMU connect to the socket of a resource.
    SocketConfined = "W0262", exit::DEGRADED, ["allow it in the security policy of both hosts \
     (/usr/share/doc/twinblk/guests.md)"];
    /// A resource has no activity log, so all of it is compared after each crash.
    NoActivityLog = "W0227", exit::OK, ["remove `al-extents`, unless the volume is small, or such a wait is acceptable"];
    /// A resource file has an error, so the daemon runs without the resources in it.
    FileRefused = "W0240", exit::DEGRADED, [
        "correct the file (twinadm check shows the place), then: twinadm adjust",
    ];
    /// A file in `resources.d` is ignored, because its name does not end in `.toml`.
    FileIgnored = "W0241", exit::OK, [
        "if it defines a resource, rename it to NAME.toml, then: twinadm adjust; otherwise move it elsewhere",
    ];
    /// Another node answers by TCP but not by UDP, which heartbeats and votes use.
    UdpBlocked = "W0242", exit::DEGRADED, [
        "allow UDP as well as TCP on the cluster's port, in both directions, in the firewalls of both nodes",
    ];
    /// Another node answers by UDP but not by TCP, which replication and commands use.
    TcpBlocked = "W0243", exit::DEGRADED, [
        "allow TCP as well as UDP on the cluster's port, in both directions, in the firewalls of both nodes",
    ];
    /// The other data node could not take over if this one failed.
    NoFailover = "W0244", exit::DEGRADED, ["fix the problem that the other node reports: twinadm status --node NODE"];
    /// The last writes before the present Primary began to serve may have been lost (`lossy:yes`). After a power cut of
    /// both hosts these are only writes that guests had not flushed.
    Lossy = "W0245", exit::OK, [
        "once all clients from before have been restarted and their data is fine: twinadm primary RES --accept-loss",
    ];
    /// A resource was up on this node, but no usable file defines it any more. The other node has the only copy.
    FileMissing = "W0246", exit::DEGRADED, ["put its file back, then: twinadm up RES"];
    /// A data node runs from an older copy of its state directory or machine, so the other nodes ignore it.
    NodeRestored = "W0247", exit::DEGRADED, [
        "on that node: systemctl stop twinblkd && rm /var/lib/twinblk/voter-store && systemctl start twinblkd && \
         twinadm up all",
        "then, on the other data node: twinadm voter readmit NODE",
    ];
    /// A disk or metadata file was deleted, renamed, replaced or truncated while it is open. A restart would not find it.
    DiskUnlinked = "W0248", exit::DEGRADED, [
        "do not stop the daemon before there is another copy; twinadm status gives the commands",
    ];
    /// With the present files, the daemon or one of its resources would not come back after a restart.
    RestartUnsafe = "W0249", exit::DEGRADED, ["fix what the message names before the next restart"];
    /// The daemon's service is not enabled, so it does not start when the host boots.
    ServiceDisabled = "W0250", exit::DEGRADED, ["systemctl enable twinblkd"];
    /// The NBD socket of a served resource was deleted, so no guest can start or reconnect.
    SocketMissing = "W0251", exit::UNAVAILABLE, ["twinadm reexec"];
    /// A snapshot is filling up, invalid or incomplete.
    SnapshotAtRisk = "W0310", exit::DEGRADED, ["twinadm snapshot list RES"];
    /// A rollback or a restore has not ended, so no guest or client can use the resource.
    BeingReplaced = "W0311", exit::UNAVAILABLE, ["wait for it, or run it again on the Primary"];
    /// A guest's agent has not confirmed that its filesystems are thawed after a snapshot.
    GuestFrozen = "W0312", exit::DEGRADED, ["check the agent in the guest, then: virsh domfsthaw DOMAIN"];
    /// Under protocol A guests' flushes do not wait for the peer.
    FlushHereOnly = "W0157", exit::OK, ["remove `flush-sync`, unless you accept that loss"];
    /// Degraded: the peer could not keep up with the guests' writes, so they continue without it for now.
    LeftBehind = "W0158", exit::DEGRADED, ["none; it catches up automatically"];
    /// A key that only protocol A uses is written beside another protocol.
    OnlyUnderA = "W0159", exit::OK, ["remove it, or write protocol = \"A\""];
    /// Degraded: both copies count as equal because `--assume-clean` said so, and were not compared yet.
    EqualityAssumed = "W0147", exit::DEGRADED, [
        "none; they are compared automatically. To start now: twinadm verify RES",
    ];
    /// Degraded: the last verify found differences that were not repaired.
    VerifyFound = "W0140", exit::DEGRADED, [
        "if the Primary's copy is the good one: twinadm verify RES --repair",
    ];
    /// The command line is not valid.
    BadCommandLine = "E0464", exit::USAGE, ["twinadm --help, or twinadm VERB --help"];
    /// The command needs a terminal.
    NoTerminal = "E0462", exit::USAGE, ["without a terminal: twinadm status --watch prints one line for each change"];
    /// Data that only this replica has would be lost.
    WouldDiscard = "E0203", exit::REFUSED, [
        "if this data may be lost, say how much: twinadm invalidate RES --from PEER --yes-discard=SIZE",
    ];
    /// The two replicas have different histories: each was served without the other, and you must give one up.
    Diverged = "E0301", exit::UNAVAILABLE, ["twinadm split-brain show RES"];
    /// New replicas were declared equal (`--assume-clean`), and something contradicts it.
    EqualityDoubtful = "E0447", exit::REFUSED, [
        "create the metadata of both again without --assume-clean: then everything is copied from the first Primary",
    ];
    /// The other copy was only declared equal, and was not compared yet.
    NotCompared = "E0448", exit::REFUSED, ["wait until they are compared: twinadm verify RES --wait"];
    /// The disk is not the one that the metadata belongs to, or an older state of disk and metadata was restored.
    OtherDisk = "E0449", exit::REFUSED, [
        "name the old disk in `disk` again; or, if this one holds the same data: twinadm repair-md RES --yes, then: \
         twinadm up RES",
    ];
    /// A disk that would be overwritten or deleted belongs to another resource or to a guest.
    DiskOfOthers = "E0466", exit::REFUSED, [
        "name the right disk; names in /dev/disk/by-id stay the same after a restart",
    ];
    /// The first Primary would copy its disk over data that only the other node has, or may have.
    DataElsewhere = "E0467", exit::REFUSED, [
        "twinadm primary RES on the node that has the data",
    ];
    /// The device already has metadata of twinblk.
    MetadataExists = "E0401", exit::REFUSED, [
        "keep it; or, if this replica's data may be lost: twinadm create-md RES --force",
    ];
    /// The replica has metadata already, which was made for another disk or size, or with other options.
    MetadataDiffers = "E0861", exit::REFUSED, ["keep it; or, while the resource is down here: twinadm create-md RES --force"];
    /// The node has its replicas already, in another place than --pool names.
    ReplicasElsewhere = "E0862", exit::REFUSED, ["leave --pool out; to move a disk, on that node: twinadm replace-disk RES --pool POOL"];
    /// The device holds data of another program.
    ForeignSignature = "E0402", exit::REFUSED, [
        "name another device, or, if you need nothing on this one, wipe it yourself",
    ];
    /// The metadata area is too small.
    MetadataTooSmall = "E0403", exit::REFUSED, ["enlarge it, or name a path that does not exist yet"];
    /// Another process uses the device.
    DeviceInUse = "E0404", exit::REFUSED, ["stop the process that uses the device; if that is twinblkd: twinadm down RES"];
    /// The resource is not up.
    NotUp = "E0405", exit::REFUSED, ["twinadm up RES"];
    /// There is no metadata of twinblk where it should be.
    NoMetadata = "E0406", exit::REFUSED, ["twinadm create-md RES on this node"];
    /// The metadata belongs to another resource, node or device.
    MetadataForeign = "E0407", exit::REFUSED, ["check `disk` and `meta` of this node: they may be swapped"];
    /// The replica is in use, or is the only up-to-date one.
    LastGoodCopy = "E0408", exit::REFUSED, ["wait for the other replica: twinadm wait-sync RES"];
    /// NBD clients are attached.
    ClientsAttached = "E0409", exit::REFUSED, [
        "stop the clients, or use --force to disconnect them: this also kills the guest",
    ];
    /// A backing device is missing or cannot be used.
    DeviceUnusable = "E0410", exit::FAILED, ["create the device, or correct its path in the resource's file"];
    /// The data on this node is not the newest.
    NotUpToDate = "E0411", exit::REFUSED, ["twinadm primary RES on the node that is up to date"];
    /// Another node is Primary and alive.
    PeerIsPrimary = "E0412", exit::REFUSED, [
        "move it here: twinadm move RES NODE",
    ];
    /// The histories of the two replicas do not match.
    Unrelated = "E0413", exit::REFUSED, ["twinadm status RES on both nodes"];
    /// The arbitrator holds no data, so it cannot do this.
    ArbitratorHoldsNoData = "E0414", exit::REFUSED, ["run the command on a data node"];
    /// Another command for the same resource is still running.
    OrderUnderWay = "E0415", exit::REFUSED, ["wait for it to end, then try again"];
    /// The voter has no vote until it is readmitted.
    VoterNotAdmitted = "E0416", exit::REFUSED, ["on the other data node: twinadm voter readmit NODE"];
    /// A new disk was put in the place of the only up-to-date copy.
    OnlyCopyMissing = "E0429", exit::REFUSED, [
        "bring the old disk back: name it in `disk` and `meta` again, then: twinadm up RES",
        "if this is the old disk, and only its metadata are new: twinadm repair-md RES",
        "if it is lost permanently, see on the other node what force would lose: twinadm primary RES --force",
    ];
    /// A resource cannot be removed while a node serves it or may start to serve it automatically, nor a volume while a
    /// guest has it.
    StillServed = "E0486", exit::REFUSED, [
        "shut down what uses it, then: twinadm secondary RES, and run the command again",
        "for a volume: detach it from its guest, and run the command again",
    ];
    /// No backing device is attached.
    NotAttached = "E0417", exit::REFUSED, ["fix the disk, then: twinadm attach RES"];
    /// No node is Primary, so there is nothing to move.
    NobodyServes = "E0418", exit::REFUSED, ["twinadm primary RES on the node that should serve it"];
    /// The replica on the node that should become Primary is not up to date, or not up.
    PeerCannotFollow = "E0419", exit::REFUSED, [
        "twinadm wait-sync RES, then try again; twinadm status RES says what is missing",
    ];
    /// The metadata was made by a newer version.
    MetadataTooNew = "E0421", exit::REFUSED, ["use the twinblk that made it, or a newer one"];
    /// This needs a Primary, and no node is Primary.
    NoPrimary = "E0423", exit::REFUSED, ["twinadm primary RES on the node with the good data"];
    /// Something would be lost permanently, and this was not confirmed.
    NeedsYes = "E0422", exit::REFUSED, ["if that may be lost, repeat the command with --yes"];
    /// The command needs a confirmation, because it would permanently discard writes or other nodes' votes.
    WouldLose = "E0424", exit::REFUSED, [
        "if that may be lost: twinadm primary RES --force --yes-lose=RES@VIEW, as printed",
    ];
    /// The replica cannot go back to its state before the resync.
    NoWayBack = "E0490", exit::REFUSED, ["twinadm status RES; for other ways: twinadm why RES"];
    /// The `pre-promote` hook has vetoed the promotion.
    HookRefused = "E0495", exit::REFUSED, ["remove the cause that the hook has printed, then run the command again; more: \
     /usr/share/doc/twinblk/hooks.md"];
    /// The node that should be confirmed as dead is alive.
    StillAlive = "E0426", exit::REFUSED, ["power it off first"];
    /// The node was made Primary by force without the other voters, which may have continued without it.
    DecidedAlone = "E0428", exit::REFUSED, [
        "if no other node has served it since: twinadm primary RES; to see which voters answer: twinadm quorum show",
    ];
    /// Not everything that the node serves can be moved.
    NotDrained = "E0427", exit::REFUSED, ["fix what the message names, then: twinadm node drain NODE"];
    /// The replica never held data of the resource.
    NoDataHere = "E0425", exit::REFUSED, ["attach the replica that was in use: twinadm attach RES"];
    /// Guests' writes are suspended.
    IoSuspended = "E0450", exit::REFUSED, ["twinadm resume-io RES, then try again"];
    /// Guests wrote again before `resume-io`.
    NotSuspended = "E0453", exit::REFUSED, [
        "discard the snapshots taken since suspend-io, as they may differ; then suspend again",
    ];
    /// The daemon would not start again with the present files.
    RestartRefused = "E0454", exit::REFUSED, ["fix what the message names, then: twinadm reexec"];
    /// A volume cannot get smaller.
    WouldShrink = "E0451", exit::REFUSED, [
        "create a new, smaller volume, and copy the data into it from within the guest",
    ];
    /// A disk or a metadata area has no room for a larger volume.
    NoRoom = "E0452", exit::REFUSED, ["extend it (lvextend, truncate -s), then run the command again"];
    /// The volume cannot be enlarged or removed in this way.
    NotTheLast = "E0455", exit::REFUSED, [
        "to enlarge any volume: twinadm resize RES/VOL --size SIZE --extend",
    ];
    /// A disk that would be overwritten is not empty.
    DiskNotEmpty = "E0457", exit::REFUSED, [
        "see what is on it: blkid -p DISK; if that may be overwritten, repeat the command with the printed option",
    ];
    /// Files, nodes and the running resource disagree about its volumes or their sizes.
    VolumesDiffer = "E0458", exit::REFUSED, [
        "write the same volumes on both nodes, each with the size that twinadm status --json shows",
    ];
    /// The volume is configured, but does not belong to its resource yet.
    VolumeWaits = "E0459", exit::REFUSED, ["twinadm volume add RES/VOL"];
    /// The volume could not be enlarged, and keeps its size.
    NotResized = "E1012", exit::FAILED, ["twinadm status RES, then run the command again"];
    /// A disk ends with DRBD's metadata, which the volume would overwrite.
    DrbdMetadata = "E0461", exit::REFUSED, [
        "write the size of DRBD's device as `size`; or, if DRBD's metadata is not needed, wipe it: wipefs -a -t drbd \
         DEVICE",
    ];
    /// According to DRBD, the data on a disk is incomplete or not the newest.
    DrbdNotUpToDate = "E0470", exit::REFUSED, [
        "let DRBD finish its resync first: drbdadm status must say UpToDate on both sides",
    ];
    /// A file with other content already exists.
    FileExists = "E0460", exit::REFUSED, ["name another directory, or use --force to overwrite the files of resources"];
    /// A disk with this name already exists, and an earlier run of this command did not create it.
    DiskExists = "E0471", exit::REFUSED, [
        "give the resource another name, or, if you need nothing on that disk, remove it yourself",
    ];
    /// The guest's disk cannot be changed as requested.
    GuestDiskUnfit = "E0484", exit::REFUSED, ["fix what the message names; the guest and its disk were not changed"];
    /// A guest cannot be protected or released as it is.
    GuestUnfit = "E0476", exit::REFUSED, ["fix what the message names, then run the command again; the guest was not changed"];
    /// Encrypted data would be copied to a place that is not known to be encrypted.
    WouldDecrypt = "E0840", exit::REFUSED, ["choose a place on dm-crypt; or, to store clear text, add --yes-decrypt"];
    /// The disk that a guest has left cannot be renamed, so a backup job would go on copying its stale data.
    OldDiskKeepsName = "W0841", exit::OK, ["stop every job that reads it, and use twinadm backup instead"];
    /// The other host lacks something that the guest needs.
    PeerCannotRunGuest = "E0477", exit::REFUSED, ["follow the advice of the message, or take that out of the guest: virsh edit DOMAIN"];
    /// This request, or this disk, is not open to the node that asks.
    NotFromElsewhere = "E0481", exit::REFUSED, ["run the command on the node that is to carry it out"];
    /// The resource exists already, but differs from what this command would create.
    ResourceExists = "E0480", exit::REFUSED, ["twinadm status RES on both nodes; or give the new one another name"];
    /// The guest that uses the resource could not be stopped.
    GuestStays = "E0430", exit::REFUSED, ["shut the guest down, or use --force to kill it"];
    /// The definition, UEFI variables or TPM state of a guest cannot be copied or removed.
    GuestStateRefused = "E0540", exit::REFUSED, ["fix what the message names, then run the command again"];
    /// The daemon cannot use the kernel's NBD driver.
    NoNbdDriver = "E0560", exit::REFUSED, ["modprobe nbd says why; the driver must be that of Linux 5.14 or later"];
    /// A guest, a service or another client has the volume, so it cannot be mapped or unmapped.
    VolumeTaken = "E0561", exit::REFUSED, ["shut the guest down, or end the client; then run the command again"];
    /// The device of a mapped volume is mounted or open.
    MappedInUse = "E0562", exit::REFUSED, ["unmount it, or stop what uses it; then run the command again"];
    /// The kernel or the daemon failed to set up or remove a block device.
    MappingFailed = "E0563", exit::FAILED, ["see dmesg and twinadm status; then run the command again"];
    /// Only the Primary can map a volume.
    NotServedHere = "E0564", exit::REFUSED, ["run the command on the Primary"];
    /// A disk is neither a logical volume nor a file on a filesystem with reflinks.
    SnapshotUnsupported = "E0575", exit::REFUSED, ["move the replica to LVM, XFS or btrfs: twinadm replace-disk RES --pool PLACE"];
    /// A snapshot, or a file or logical volume with its name, is in the way.
    SnapshotExists = "E0576", exit::REFUSED, ["choose another name, or remove what is there"];
    /// A snapshot could not be taken, read or removed.
    SnapshotFailed = "E0577", exit::FAILED, ["fix what the message names, then run the command again"];
    /// There is no usable snapshot with that name.
    NoSuchSnapshot = "E0578", exit::NOT_FOUND, ["twinadm snapshot list RES"];
    /// A restore, rollback or clone cannot get exclusive use of the resource, or is still using it.
    NotReplaced = "E0579", exit::REFUSED, [
        "stop its guest and other clients, wait for what twinadm tasks lists, then run the command again",
    ];
    /// A file of a backup is missing, damaged, or not what twinblk has written.
    BackupDamaged = "E0585", exit::FAILED, [
        "twinadm backup verify DIR shows which backups are good",
        "to begin a new chain: twinadm backup RES --to DIR --full",
    ];
    /// The directory has the backups of another resource or cluster, which may have the same name.
    BackupForeign = "E0586", exit::REFUSED, [
        "give each resource its own directory",
        "if this resource replaces the other one: twinadm backup RES --to DIR --adopt",
    ];
    /// Another command uses the directory of the backups.
    BackupBusy = "E0587", exit::REFUSED, ["wait for it to end, then run the command again"];
    /// The backup directory cannot be written. The backups that were finished earlier stay valid.
    BackupUnwritable = "E0588", exit::FAILED, ["check that it is mounted, writable and not full, then run the command again"];
    /// This host has no consistent image of the resource to back up.
    BackupRefused = "E0589", exit::REFUSED, ["fix what the message names, then run the command again"];
    /// The mount of the backup directory ignores file modes, so other users could read the backup.
    BackupExposed = "E0851", exit::REFUSED, ["mount it so that only root has access, as with file_mode=0600,dir_mode=0700 for SMB"];
    /// A clone, rollback or restore has not taken the guest's definition, UEFI variables or TPM state along.
    GuestStateLeftOut = "W0850", exit::OK, ["the message says what is missing, and how to get it"];
    /// The resource lacks room for a volume of the backup.
    BackupDoesNotFit = "E0590", exit::REFUSED, ["create or enlarge the volumes, then run the command again"];
    /// There is no such backup.
    NoSuchBackup = "E0591", exit::NOT_FOUND, ["check that the directory is mounted; twinadm backup list DIR shows what it has"];
    /// The backup directory cannot be read, so it is not known which backups it has.
    BackupUnreadable = "E0875", exit::FAILED, ["check that it is mounted, and run the command as root"];
    /// A host has not said which backups it has, or whether it can write them.
    BackupsUnknown = "E0876", exit::UNREACHABLE, ["run the command again once that host and its backup storage answer"];
    /// A schedule is not set, because a host could not write its backups.
    BackupTargetRefused = "E0877", exit::REFUSED, ["correct backup.directory or mount it; if it is mounted later, add --yes"];
    /// This host could not write its next scheduled backup.
    BackupTargetUnusable = "W0878", exit::DEGRADED, ["mount the backup directory, or correct backup.directory"];
    /// Each host has its own disk at the backup directory, and the backup to restore is on that of the other host.
    BackupOnOtherHost = "E0879", exit::REFUSED, ["move the resource to that host, and restore it there"];
    /// The off-site copy of the backups has failed, or is overdue.
    OffsiteCopyStale = "W0879", exit::DEGRADED, ["fix what the message names; the copy is repeated automatically"];
    /// A scheduled backup has failed, or is overdue.
    BackupStale = "W0315", exit::DEGRADED, [
        "on both hosts: journalctl -u twinblkd -u twinblk-backup@RES",
        "if it needs no more backups, remove its schedule or disable its timer, then: twinadm backup unschedule RES",
    ];
    /// The drill would interrupt guests or risk data.
    DrillRefused = "E0434", exit::REFUSED, ["fix what the message names; twinadm what-if kill NODE shows it"];
    /// A configuration file was edited on two nodes.
    FilesConflict = "E0510", exit::REFUSED, [
        "to see the difference: twinadm apply --force --dry-run",
        "merge the edits on one node, then there: twinadm apply --force",
    ];
    /// Another node runs a version that cannot receive or read the configuration files.
    CannotReceiveFiles = "E0511", exit::REFUSED, ["upgrade that node, then run the command again"];
    /// This node already has keys.
    KeysExist = "E0440", exit::REFUSED, [
        "keep them; to replace all keys of the cluster while it runs: twinadm identity rotate",
        "to give only this node new ones: twinadm leave, then twinadm join TOKEN",
    ];
    /// The issuer of the token refuses it, or refuses this node.
    JoinRefused = "E0441", exit::REFUSED, [
        "make another token on the node where twinadm init was run: twinadm init --token NODE",
    ];
    /// The text is not a valid token.
    TokenUnreadable = "E0442", exit::USAGE, [
        "copy all of it, from tbj1. to its end, or read it from a file: twinadm join - < FILE",
    ];
    /// Only the node with the cluster's authority can do this.
    NotTheAuthority = "E0443", exit::REFUSED, ["run it on the node where twinadm init was run", "if that node is lost: twinadm node replace NODE"];
    /// The node that answers is not the one that issued the token.
    IssuerNotTrusted = "E0444", exit::REFUSED, [
        "check which machine has that address now; then make another token: twinadm init --token NODE",
    ];
    /// The keys are in use by resources that are up.
    KeysInUse = "E0445", exit::REFUSED, ["twinadm down all, or stop the daemon, then try again"];

    /// Too few voters answer.
    NoQuorum = "E0501", exit::QUORUM, ["bring back the arbitrator, the peer or the link to them"];
    /// The lease of the old Primary may not be over yet.
    NoLease = "E0502", exit::QUORUM, ["wait until the lease is over, then try again"];
    /// Guests' requests are held.
    Held = "E0503", exit::UNAVAILABLE, ["repair the link to the peer or to the arbitrator"];
    /// As far as this node knows, no node serves the resource, and none will take it over automatically.
    Unserved = "E0504", exit::UNAVAILABLE, ["twinadm why RES says what is missing"];

    /// No daemon answers on the control socket.
    DaemonUnreachable = "E0601", exit::UNREACHABLE, [
        "start twinblkd, or name its run directory with --run-dir DIR",
    ];
    /// This node cannot reach another node.
    NodeUnreachable = "E0602", exit::UNREACHABLE, ["run the command on that node"];
    /// The connection to the daemon ended before its reply was complete.
    DaemonGone = "E0603", exit::UNREACHABLE, [
        "the command may have been carried out: check twinadm status and the daemon's log before you repeat it",
    ];

    /// No such resource.
    NoSuchResource = "E0701", exit::NOT_FOUND, ["twinadm status lists all resources"];
    /// No such node.
    NoSuchNode = "E0702", exit::NOT_FOUND, ["name a configured node with --node NAME"];
    /// No such volume or peer.
    NoSuchPart = "E0703", exit::NOT_FOUND, ["twinadm status RES lists all volumes and peers"];
    /// No such guest, or it has no such disk.
    NoSuchGuest = "E0704", exit::NOT_FOUND, [
        "on the guest's host, virsh list --all shows all guests, and virsh domblklist DOMAIN the disks of one",
    ];

    /// The kernel or the daemon does not permit this.
    Permission = "E0801", exit::PERMISSION, ["run it as root or as the daemon's user"];

    /// The time for waiting is over.
    TimedOut = "E0901", exit::TIMEOUT, ["twinadm status says what is missing; wait longer with --timeout"];

    /// The node that should become Primary did not take over; the old Primary serves again.
    NotTaken = "E0902", exit::TIMEOUT, ["check that node: twinadm status RES --node NODE"];

    /// A device or file failed.
    DeviceFailed = "E1001", exit::FAILED, ["see the kernel log; replace the device"];
    /// LVM could not do what was requested.
    VolumeManager = "E1020", exit::FAILED, [
        "fix what it says, then run the command again: it continues where it stopped",
    ];
    /// A resource was moved, and its guest did not start on the new node.
    GuestNotStarted = "E1015", exit::FAILED, ["fix what the message names, then run the command again"];
    /// A guest could not be migrated live. It runs where it was, and its resource was not moved.
    GuestNotMigrated = "E1016", exit::FAILED, ["fix what the message names, or stop the guest for the move: --restart"];
    /// A live migration failed after the guest had left its host. The guest boots again, as after a power cut: no
    /// acknowledged write is lost, but what it had only in its memory is.
    GuestRestarted = "E1017", exit::FAILED, ["see where it runs now: twinadm status"];
    /// libvirt could not do what was requested.
    LibvirtFailed = "E1014", exit::FAILED, ["see what virsh says about the guest: virsh domstate --reason DOMAIN"];
    /// One node could not do its part of a command for both nodes.
    PartFailed = "E1021", exit::FAILED, [
        "see the log of its daemon, then run the command again: it continues where it stopped",
    ];
    /// Another program uses the address.
    AddressTaken = "E1002", exit::FAILED, ["stop the program that listens there, or configure another address"];
    /// A daemon cannot say what a command would do, because it is older than `twinadm`.
    CannotCheck = "E0880", exit::FAILED, [
        "finish the upgrade: install the same version on all nodes, then: twinadm reexec --all",
        "or run the command without -n",
    ];
    /// With `--live-only`, a guest that runs would not go on running.
    NotLive = "E0881", exit::REFUSED, [
        "shut those guests down first, or protect them and give them migrate-to",
        "or accept their downtime, and leave --live-only out",
    ];
    /// The daemon cannot use one of its directories.
    DirectoryUnusable = "E1003", exit::FAILED, ["make the directory writable for the daemon's user"];
    /// The daemon does not understand the request, or its answer makes no sense.
    BadRequest = "E1004", exit::FAILED, ["finish the upgrade: install the same version on all nodes, then: twinadm reexec --all"];
    /// Another daemon uses these directories.
    AlreadyRunning = "E1005", exit::FAILED, ["stop the other daemon, or use other directories"];
    /// The voter store is damaged.
    StoreDamaged = "E1006", exit::FAILED, ["keep the file for analysis; a node without its store has no vote"];
    /// There are too many requests at the same time.
    Busy = "E1007", exit::FAILED, ["try again"];
    /// The demo could not finish.
    DemoUnfinished = "E1008", exit::FAILED, [
        "see the logs in the directory that the message names",
        "run it again with --keep",
    ];
    /// The metadata is damaged.
    MetadataDamaged = "E1009", exit::FAILED, [
        "twinadm dump-md RES shows what is left of it",
        "copy it before you try anything else",
    ];
    /// The two replicas differ.
    ReplicasDiffer = "E1010", exit::FAILED, [
        "if the Primary's copy is the good one: twinadm verify RES --repair",
    ];
    /// A verify did not finish.
    VerifyUnfinished = "E1011", exit::FAILED, ["once both are up to date: twinadm verify RES"];
    /// The system refused memory, a thread or a file descriptor, or the output could not be written.
    SystemRefused = "E1030", exit::FAILED, ["free that resource or raise its limit, then run the command again"];
    /// The command is undecided: a voter may have accepted its change, so it may still take effect.
    Undecided = "E0610", exit::QUORUM, [
        "bring back the other voters, see the result in twinadm history RES, and repeat the command if you still want it",
    ];
    /// The command is undecided: its result did not come in time, and it may still take effect.
    Unconfirmed = "E0611", exit::TIMEOUT, [
        "see the result in twinadm status RES, and repeat the command if you still want it",
    ];
    /// A network path loses or delays packets, or fails again and again.
    PathUnreliable = "W0432", exit::DEGRADED, [
        "check the cables, ports, network cards and MTU of that path; the warning ends a minute after the repair",
    ];
    /// The hosts have only one network path between them.
    SinglePath = "W0439", exit::OK, [
        "connect the hosts by a direct cable, and list its address first for each of them in twinblk.toml",
    ];
    /// A guest's disk has a queue that does not fit the link, or a cache mode that does not fit the replicas.
    GuestDiskSlow = "W0445", exit::OK, ["twinadm guest transport DOMAIN --queue auto --cache auto"];
    /// The shared memory of a guest with vhost-user gets no transparent huge pages.
    SmallPages = "W0446", exit::OK, ["write advise to /sys/kernel/mm/transparent_hugepage/shmem_enabled at each boot"];
    /// A guest lacks something that its vhost-user disks need.
    TransportUnfit = "W0660", exit::DEGRADED, ["twinadm guest transport DOMAIN vhost-user"];
    /// A guest with vhost-user cannot be backed up while it runs, because its disks cannot have snapshots.
    NoLiveBackup = "W0661", exit::DEGRADED, ["twinadm guest transport DOMAIN nbd"];
    /// The host's QEMU is older than 9.1, and can lose a guest's vhost-user disks when the daemon restarts.
    QemuLosesDisks = "W0663", exit::DEGRADED, ["twinadm guest transport DOMAIN nbd"];
    /// A host lacks something that a guest or service needs, now or after the host's next boot.
    HostNotReady = "W0320", exit::DEGRADED, ["provide what the message names; it is checked again within 30 s"];
    /// The last live migration of a guest failed, for a reason that may still hold.
    MigrationFailed = "W0319", exit::DEGRADED, ["fix what the message names, then: twinadm move RES NODE"];
    /// A guest is set to migrate live, but the migration would fail, or the guest would not survive it.
    MigrationBlocked = "W0330", exit::DEGRADED, ["fix what the message names, or remove `migrate-to` from the guest's table"];
    /// A running guest would get I/O errors if the daemon crashed.
    GuestGetsErrors = "W0333", exit::DEGRADED, ["give its disks error_policy='stop', as `guest protect` does; then: twinadm restart RES"];
    /// A host has memory for each guest of its peer, but not for all of them together.
    GuestsCrowdedOut = "W0860", exit::DEGRADED, ["give guests less memory, or stop one; `priority` chooses which start first", "or raise the limit: twinadm set node.NODE.guest-memory SIZE"];
    /// A guest uses a volume, but would not fail over.
    GuestUnprotected = "W0334", exit::DEGRADED, ["on the guest's host: twinadm guest protect DOMAIN", "or, if that is intended: twinadm set RES.unmanaged true"];
    /// A guest was paused for a planned interruption or because its I/O is held, and does not have its disks back yet.
    GuestAwaitsDisks = "W0343", exit::DEGRADED, ["twinadm why RES"];
    /// A guest on the Secondary would get I/O errors if the Primary or the link to it failed.
    ForwardedGuestGetsErrors = "W0344", exit::DEGRADED, ["give its disks error_policy='stop', shut it down, and start it again"];
    /// libvirt does not answer on a host that runs managed guests.
    LibvirtSilent = "W0345", exit::DEGRADED, ["on that host, check the load and libvirt's daemon: virsh list"];
    /// A restart or a move is refused, because a guest may get I/O errors and cannot be paused.
    GuestNotPaused = "E0623", exit::REFUSED, ["if libvirt runs that guest, check that it answers: virsh list", "or shut the guest down; then run the command again"];
    /// A command needs an answer from a guest that is frozen, or is paused because its I/O is held.
    GuestHalted = "E0625", exit::REFUSED, ["it continues by itself; to see what it waits for: twinadm status RES", "or, to kill it: twinadm stop RES --force"];
    /// A guest has a writable disk that is not replicated, so a failover or a restore loses what is on it.
    DiskNotReplicated = "W0321", exit::DEGRADED, ["on the guest's host: twinadm guest protect DOMAIN"];
    /// A volume is encrypted on one host only, so the other host's disk has the same data in clear text.
    EncryptionDiffers = "W0425", exit::OK, ["to encrypt it, on the other host: twinadm replace-disk RES --pool POOL, with a pool on LUKS"];
    /// A backup has met damage in earlier ones, or could not freeze the guest.
    BackupDegraded = "W0326", exit::DEGRADED, ["fix what the message names; twinadm backup verify DIR shows which backups are good"];
    /// The directory of a booted backup cannot be written, so a prune does not know that the guest needs its backup.
    BackupNotPinned = "W0378", exit::OK, ["if you need the guest's writes, run the same command with --copy"];
    /// A disk that is in use fails its test reads, or does not answer them.
    DiskDead = "W0431", exit::DEGRADED, ["repair the disk, and the warning ends; for a new one, on its host: twinadm replace-disk RES --pool PLACE"];
    /// A disk is far slower than it used to be, and than the peer's. It stays in use.
    DiskSlow = "W0438", exit::DEGRADED, ["repair the disk, and the warning ends; for a new one, on its host: twinadm replace-disk RES --pool PLACE"];
    /// The storage below a replica or a voter store is set up or used in a way that loses data, or cannot be checked.
    StorageUnsafe = "W0218", exit::DEGRADED, ["twinadm status gives the remedy; the storage is checked again within a minute"];
    /// A resource was restored from a directory that belongs to another one of its name.
    BackupsNotAdopted = "W0375", exit::DEGRADED, ["if this resource replaces the other one: twinadm backup RES --to DIR --adopt"];
    /// The times of the backups contradict their order, so a time does not say which one is meant.
    BackupTimeInDoubt = "E0636", exit::REFUSED, ["twinadm backup list DIR shows them in order; choose one with --at NUMBER"];
    /// A volume, or its snapshot or backup, begins with the marker of an unfinished rollback or restore.
    HalfWritten = "E0635", exit::REFUSED, ["restore a backup, or roll back to a snapshot, from before that"];
    /// A new node has joined, but something still prevents a failover.
    NotProtected = "E0556", exit::FAILED, ["fix what the message names, then: twinadm node replace NODE"];
    /// A replica would not attach with a changed resource file, so `apply` refuses that.
    FileMisfit = "E0551", exit::REFUSED, ["correct the file, then: twinadm apply"];
    /// With changed files, a node would not start, or would then lack something that it has now.
    WouldNotStart = "E0615", exit::REFUSED, ["correct the value, or provide what the message names on that node"];
    /// A node cannot listen for metrics or for NBD over TCP. It serves its Unix sockets, and keeps trying.
    ListenerClosed = "W0355", exit::DEGRADED, ["free the address, or provide the certificates that the message names"];
    /// A node refuses configuration files that were applied on another one.
    FilesNotTaken = "W0327", exit::DEGRADED, ["correct the files, then: twinadm apply"];
    /// A node could not deliver a notification, or lacks a program or file to do so.
    NotificationFailed = "W0329", exit::DEGRADED, ["fix what the message names, then: twinadm notify test"];
    /// Another node has W0329: it could not deliver a notification, or lacks a program or file to do so.
    OtherNodeCannotNotify = "W0365", exit::DEGRADED, ["fix that on the node that is named, then: twinadm notify test"];
    /// A daemon was restarted, but a resource has moved or a guest was killed meanwhile.
    RestartDisrupted = "E0620", exit::FAILED, ["twinadm status shows where each guest runs now"];
    /// A test notification was not sent.
    NotNotified = "E0553", exit::FAILED, ["fix that on the node that is named, then: twinadm notify test"];
    /// libvirt could start, save or restore a managed guest in a way that damages its disks.
    LibvirtUnguarded = "W0322", exit::DEGRADED, ["twinadm doctor names the cause and the remedy"];
    /// A snapshot of libvirt lacks the guest's replicated disks, so the guest cannot return to it.
    SnapshotWithoutDisks = "W0475", exit::DEGRADED, ["take one with twinadm snapshot create RES NAME, and delete that of libvirt"];
    /// A guest's UEFI variables or TPM state are missing or damaged, or do not belong to its definition.
    GuestStateLost = "W0720", exit::DEGRADED, ["while the guest is off: twinadm guest state DOMAIN --restore"];
    /// The files name a new disk that has no data yet, and the only reachable copy is on the previous disk.
    FormerDiskNeeded = "W0721", exit::DEGRADED, ["bring the other host back, or return to the previous disk as twinadm status says"];
    /// A command that paused a guest was interrupted, and the daemon has not resumed the guest yet.
    GuestLeftPaused = "W0323", exit::DEGRADED, ["twinadm tasks shows the cause"];
    /// A managed guest has ended or crashed without `twinadm stop`, and is not started again.
    GuestStaysOff = "W0340", exit::DEGRADED, ["twinadm start RES", "or, if it is meant to be off: twinadm stop RES"];
    /// A disk has failed again after each automatic attach, and is no longer tried.
    DiskLeftOut = "W0430", exit::DEGRADED, [
        "twinadm replace-disk RES --pool PLACE",
        "or, once the cause is fixed: twinadm attach RES"
    ];
    /// `cluster stop` is in effect: no guest or service runs, and nothing fails over.
    ClusterStopped = "W0328", exit::OK, ["to start it now: twinadm cluster start"];
    /// The cluster is stopped, or the peer's version cannot take part in a stop.
    PowerRefused = "E0552", exit::REFUSED, ["use the command that the message names"];
    /// A host cannot write to its state directory, and keeps recent changes only in memory.
    StateUnsaved = "W0370", exit::DEGRADED, [
        "on that host, free space on the filesystem of the state directory, or repair it; the daemon keeps trying",
    ];
    /// A file in the state directory of a host is damaged or unreadable, so its records are unknown.
    StateUnreadable = "W0372", exit::DEGRADED, ["check the disk of the state directory; twinadm status gives the remedy"];
    /// The peer has not confirmed that a guest or service was started or stopped, so a failover could undo that.
    IntentUnconfirmed = "W0371", exit::DEGRADED, [
        "check the peer's state directory, and the connection to it; the daemon keeps trying",
    ];
    /// The peer has not confirmed a start, and would leave the guest or service off after a failover.
    StartUnconfirmed = "E0630", exit::REFUSED, ["fix what the message names, then run the command again"];
    /// A command that changes disks or files was interrupted halfway.
    TaskInterrupted = "W0324", exit::DEGRADED, ["resume or abandon it: twinadm tasks"];
    /// A conflicting operation is running on the resource, on this host or the other.
    TaskRunning = "E0546", exit::REFUSED, ["twinadm tasks shows how far it is"];
    /// An interrupted rollback or restore has left volumes half written.
    VolumesIncomplete = "E0547", exit::REFUSED, ["finish it: twinadm tasks shows how"];
    /// A task has made no progress for 90 s: its storage hangs, or its process is suspended.
    TaskStalled = "W0385", exit::DEGRADED, ["repair what it waits for, or end it: twinadm tasks --cancel ID"];
    /// A task cannot be cancelled.
    TaskNotCancelled = "E0645", exit::REFUSED, ["twinadm tasks shows how far it is"];
    /// A power cut of that host would stop guests, or risk the only up-to-date replica of a resource.
    PowerCutRefused = "E0685", exit::REFUSED, ["twinadm node drain HOST, then on the other host: twinadm qualify --power-cut HOST"];
    /// There is no stored result of `qualify`.
    NoQualification = "E0660", exit::NOT_FOUND, ["twinadm qualify"];
    /// The name or the disk of the scratch resource belongs to something that `qualify` has not created.
    ScratchTaken = "E0661", exit::REFUSED, [
        "if nothing on it is needed: twinadm secondary twinblk-qualify on its Primary, then twinadm remove twinblk-qualify",
    ];
    /// A check of `qualify` has failed.
    NotQualified = "E0662", exit::FAILED, ["follow the advice of its checks, then run it again; twinadm qualify --last shows them"];
    /// `qualify` has skipped a requested stage, or a part of one.
    QualificationIncomplete = "E0665", exit::FAILED, ["follow the advice of the skipped checks; twinadm qualify --last shows them"];
    /// `qualify` needs two hosts that have the same version, and runs on one of them.
    CannotQualify = "E0663", exit::REFUSED, ["upgrade both hosts, and run it on either of them"];
    /// `qualify` was interrupted, and its scratch resource is not removed yet.
    ScratchLeft = "W0400", exit::DEGRADED, ["bring both hosts back; the daemon keeps trying"];
    /// The other host has a problem that only it can see.
    PeerProblem = "W0420", exit::DEGRADED, ["fix the problem that it reports: twinadm status --node NODE"];
    /// Requests of clients were answered with I/O errors. This is critical for a minute, and then a note for a day.
    ClientErrors = "W0421", exit::UNAVAILABLE, [
        "remove the cause, then check the filesystems of the clients, which may have become read-only",
    ];
    /// No task has that id.
    NoSuchTask = "E0548", exit::REFUSED, ["twinadm tasks lists them"];
    /// libvirt was about to start, restore or migrate a managed guest in a way that could damage its disks.
    LibvirtActionRefused = "E0545", exit::REFUSED, ["use the command that the message names"];
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_id_has_a_next_step_and_its_own_code() {
        let mut seen = BTreeSet::new();
        for id in Code::ALL {
            assert!(!id.next().is_empty(), "{} has no next step", id.code());
            assert!(
                id.next().iter().all(|step| !step.trim().is_empty()),
                "{}",
                id.code()
            );
            assert!(id.meaning().ends_with('.'), "{}", id.code());
            assert!(seen.insert(id.code()), "{} is given twice", id.code());
            assert_eq!(Code::from_code(id.code()), Some(*id));
        }
    }

    #[test]
    fn codes_are_a_letter_and_four_digits() {
        for id in Code::ALL {
            let code = id.code();
            let digits = code.strip_prefix(['E', 'W']).expect(code);
            assert!(
                digits.len() == 4 && digits.bytes().all(|b| b.is_ascii_digit()),
                "{code}"
            );
        }
    }

    #[test]
    fn exit_codes_avoid_those_of_drbdadm() {
        for id in Code::ALL {
            assert!(![10, 17, 20].contains(&id.exit()), "{}", id.code());
        }
    }
}
