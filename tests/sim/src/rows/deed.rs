//! The words for what happens in a story: mostly a fault that plans have, too.

use replicator::types::NodeId;
use twinblk_quorum::controller::Command;

use crate::clock::{MILLIS, SECS};
use crate::net::Path;
use crate::plan::{DiskOp, FaultWhat, Mischief, Program, Restored, all_wires};

use super::setup::DEVICE_BLOCKS;
use super::story::{range, time};

/// Something that is done. It lasts until `end` or `heal`, unless it is over at once.
#[derive(Clone, Debug)]
pub struct Deed {
    /// What it is to the world and its checkers.
    pub fault: Option<FaultWhat>,
    /// What no plan can say.
    pub act: Option<Act>,
}

/// What only happens in stories.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// An operator's order, whose answer is kept.
    Order(NodeId, Command),
    /// `move` to the peer, with the guest.
    Move {
        /// The Primary.
        from: NodeId,
        /// The guest is migrated, not shut down.
        live: bool,
    },
    /// The guest is shut down and the resource handed over, as by a daemon that stops.
    HandOver(NodeId),
    /// The daemon announces its restart, and its next process is a re-executed one. `kill` ends the present one.
    Announce(NodeId),
    /// The next process is a re-executed one without an announcement, as after an older version.
    Exec(NodeId),
    /// The machine is suspended: nothing runs, and its clock stands still.
    Suspend(NodeId),
    /// The machine is full.
    Load(NodeId, Load),
    /// Automation is frozen.
    Freeze(NodeId),
    /// The node is parked, as by a stop of the whole cluster.
    Park(NodeId),
    /// All ports go down, and each returns after its own time in this range of nanoseconds.
    Switch([u64; 2]),
    /// A process, port, link or voter store is away for up to this many nanoseconds.
    AnyFault(u64),
    /// Somebody sends SIGCONT to the guest on this host.
    ContinueGuest(NodeId),
    /// The guest on this host crashes.
    CrashGuest(NodeId),
    /// A guest that twinblk does not manage runs on this host, with this process id.
    Qemu(NodeId, u8),
    /// The guest on this host writes to an external snapshot, which is merged back at the end.
    Snapshot(NodeId),
    /// Something is wrong with what runs the guests of this host, or with its hooks.
    Trouble(NodeId, Trouble),
    /// Datagrams in which this node asks to accept a view are held back.
    HoldAccepts(NodeId),
    /// They arrive.
    DeliverAccepts,
    /// A block that no client has written cannot be read on this host, until it is written.
    BadSector(NodeId),
    /// The host gets a new, empty replica.
    NewDisks(NodeId),
    /// The node's file names the disks of another resource.
    ForeignDisks(NodeId),
    /// Every wire loses packets, and delays each by any time up to `jitter` nanoseconds.
    BadNet {
        /// Of 1000.
        loss: u64,
        /// In nanoseconds.
        jitter: u64,
    },
    /// A host loses power in the middle of a write. The story is played once for each write of any disk or voter store.
    CrashAtEachWrite,
}

/// What a full machine does to its daemon.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Its disks and its voter store take this many times longer.
    pub slowness: u64,
    /// Again and again it waits for a processor, for up to this many nanoseconds.
    pub wait_max: u64,
}

/// What can be wrong with a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The hypervisor answers nothing.
    Hangs,
    /// It cannot create a guest.
    NoStart,
    /// A unit of each service fails soon after every start.
    UnitFails,
    /// Guests run on, whatever signal they get.
    Unkillable,
    /// No freeze is ever confirmed.
    Unfreezable,
    /// Guardians stand still.
    NoGuardian,
    /// Nothing shows that the machine was suspended. That is outside the failure model.
    NoticesNoSleep,
    /// The hook `pre-promote` never ends.
    HookHangs,
    /// It says no.
    HookRefuses,
    /// The hook `fence` fails.
    AgentFails,
    /// It never ends.
    AgentHangs,
    /// It reports success, and does nothing.
    AgentLies,
}

impl Deed {
    /// Reads a step such as `off A` or `cut A-B lan`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split(' ').collect();
        let (fault, act) = match words[..] {
            // The least delay with which a Primary may lose its lease.
            ["bad-net", loss, jitter] => {
                let loss = 10 * number(loss.trim_end_matches('%'))?;
                let (extra, jitter) = (21 * MILLIS, time(jitter)?);
                (
                    Some(FaultWhat::Slow { extra }),
                    Some(Act::BadNet { loss, jitter }),
                )
            }
            // Nothing else is late, but the checkers know that something is wrong.
            ["hold-accepts", at] => (
                Some(FaultWhat::Slow { extra: 0 }),
                Some(Act::HoldAccepts(node(at)?)),
            ),
            // The same: guests may wait for longer than after a single failure.
            ["hang-hook" | "veto" | "announce" | "exec", _] => {
                (Some(FaultWhat::Slow { extra: 0 }), act(&words)?)
            }
            ["suspend", at] => (Some(fault(&["pause", at])?), Some(Act::Suspend(node(at)?))),
            ["park", at] => (
                Some(FaultWhat::Slow { extra: 0 }),
                Some(Act::Park(node(at)?)),
            ),
            ["freeze", at] => (
                Some(fault(&["maintenance", at])?),
                Some(Act::Freeze(node(at)?)),
            ),
            _ => match act(&words)? {
                Some(act) => (None, Some(act)),
                None => (Some(fault(&words)?), None),
            },
        };
        Ok(Self { fault, act })
    }

    /// Whether it is over at once.
    #[must_use]
    pub fn is_momentary(&self) -> bool {
        let grows = matches!(self.fault, Some(FaultWhat::Grow { .. }));
        grows || matches!(self.fault, Some(FaultWhat::Restore(_)))
    }
}

fn act(words: &[&str]) -> Result<Option<Act>, String> {
    Ok(Some(match *words {
        ["primary", at] => Act::Order(node(at)?, Command::Primary),
        ["force", at] => Act::Order(node(at)?, Command::Force),
        ["confirm-fenced", at] => Act::Order(node(at)?, Command::Fenced),
        ["readmit", voter, "at", at] => Act::Order(node(at)?, Command::ReadmitVoter(node(voter)?)),
        [word @ ("move" | "migrate"), "from", at] => Act::Move {
            from: node(at)?,
            live: word == "migrate",
        },
        ["hand-over", "from", at] => Act::HandOver(node(at)?),
        ["announce", at] => Act::Announce(node(at)?),
        ["exec", at] => Act::Exec(node(at)?),
        ["load", at, slowness, wait_max] => {
            let (slowness, wait_max) = (number(slowness.trim_end_matches('x'))?, time(wait_max)?);
            Act::Load(node(at)?, Load { slowness, wait_max })
        }
        ["hide-sleep", at] => Act::Trouble(node(at)?, Trouble::NoticesNoSleep),
        ["hang-hook", at] => Act::Trouble(node(at)?, Trouble::HookHangs),
        ["veto", at] => Act::Trouble(node(at)?, Trouble::HookRefuses),
        ["fail-agent", at] => Act::Trouble(node(at)?, Trouble::AgentFails),
        ["hang-agent", at] => Act::Trouble(node(at)?, Trouble::AgentHangs),
        ["lying-agent", at] => Act::Trouble(node(at)?, Trouble::AgentLies),
        ["snapshot", at] => Act::Snapshot(node(at)?),
        ["qemu", pid, "on", at] => {
            let pid = pid
                .parse()
                .map_err(|_| format!("`{pid}` is no id below 256"))?;
            Act::Qemu(node(at)?, pid)
        }
        ["switch", lengths] => Act::Switch(range(lengths)?),
        ["any-fault", most] => Act::AnyFault(time(most)?),
        ["continue-guest", at] => Act::ContinueGuest(node(at)?),
        ["unfreezable", at] => Act::Trouble(node(at)?, Trouble::Unfreezable),
        ["crash-guest", at] => Act::CrashGuest(node(at)?),
        ["hang-hypervisor", at] => Act::Trouble(node(at)?, Trouble::Hangs),
        ["fail-starts", at] => Act::Trouble(node(at)?, Trouble::NoStart),
        ["failing-unit", at] => Act::Trouble(node(at)?, Trouble::UnitFails),
        ["unkillable", at] => Act::Trouble(node(at)?, Trouble::Unkillable),
        ["pause-guardian", at] => Act::Trouble(node(at)?, Trouble::NoGuardian),
        ["deliver-accepts"] => Act::DeliverAccepts,
        ["bad-sector", at] => Act::BadSector(node(at)?),
        ["new-disks", at] => Act::NewDisks(node(at)?),
        ["foreign-disks", at] => Act::ForeignDisks(node(at)?),
        ["crash-at-each-write"] => Act::CrashAtEachWrite,
        _ => return Ok(None),
    }))
}

fn fault(words: &[&str]) -> Result<FaultWhat, String> {
    Ok(match *words {
        ["off", at] => FaultWhat::Power(node(at)?),
        ["kill", at] => FaultWhat::Kill(node(at)?),
        ["pause", at] => FaultWhat::Pause(node(at)?),
        ["stop", at] => FaultWhat::Stop(node(at)?),
        ["cut", ends] => cut(ends, &Path::ALL)?,
        ["cut", ends, "lan"] => cut(ends, &[Path::Lan])?,
        ["cut", ends, "backplane"] => cut(ends, &[Path::Backplane])?,
        ["narrow", kilobytes, "kB/s"] => FaultWhat::Narrow {
            per_byte: SECS / (1000 * number(kilobytes)?.max(1)),
        },
        ["garble", at] => FaultWhat::Wire(Mischief::Garble(node(at)?)),
        ["replay", at] => FaultWhat::Wire(Mischief::Replay(node(at)?)),
        ["upgrade", at] => FaultWhat::Wire(Mischief::Install {
            node: node(at)?,
            program: Program::Next,
        }),
        ["fail-disk", at, ref volume @ ..] => FaultWhat::DiskError {
            node: node(at)?,
            op: DiskOp::Any,
            per_mille: 1000,
            on: volume
                .first()
                .map(|it| number(it))
                .transpose()?
                .and_then(|it| it.try_into().ok()),
        },
        ["hang-disk", at] => FaultWhat::DiskHang {
            node: node(at)?,
            on: None,
        },
        ["detach", at] => FaultWhat::Detach(node(at)?),
        ["slow-store", at, extra] => FaultWhat::StoreStall {
            node: node(at)?,
            extra: time(extra)?,
        },
        ["full-store", at] => FaultWhat::StoreFull(node(at)?),
        ["wipe-store", at] => FaultWhat::Forget(node(at)?),
        ["backup", "T"] => FaultWhat::BackupArbitrator,
        ["restore", "T"] => FaultWhat::Restore(Restored::Arbitrator),
        ["backup", at] => FaultWhat::Backup(node(at)?),
        ["restore", at] => FaultWhat::PutBack(node(at)?),
        ["pace", at, kilobytes, "kB/s"] => FaultWhat::PaceResync {
            node: node(at)?,
            rate: 1000 * number(kilobytes)?,
        },
        ["grow"] => FaultWhat::Grow { to: DEVICE_BLOCKS },
        [word @ ("standby" | "maintenance"), at] => FaultWhat::Automation {
            node: node(at)?,
            maintenance: word == "maintenance",
        },
        _ => return Err("no such fault or order; tests/sim/README.md lists them".into()),
    })
}

/// `A`: all wires of that node. `A-B`: those between two. `A>B`: one direction of them.
fn cut(ends: &str, paths: &[Path]) -> Result<FaultWhat, String> {
    let (one, other) = match ends.split_once(['-', '>']) {
        Some((one, other)) => (node(one)?, Some(node(other)?)),
        None => (node(ends)?, None),
    };
    let leads = |from, to| from == one && other.is_none_or(|it| it == to);
    let mut wires = all_wires(|from, to| leads(from, to) || !ends.contains('>') && leads(to, from));
    wires.retain(|wire| paths.contains(&wire.path));
    Ok(FaultWhat::Cut(wires))
}

/// The names of the nodes, by [`NodeId`]; `T` is the arbitrator.
pub const NAMES: [&str; 3] = ["A", "B", "T"];

/// The node of this name.
pub(crate) fn node(name: &str) -> Result<NodeId, String> {
    let mut nodes = NodeId::ALL.into_iter();
    (nodes.find(|it| NAMES[it.index()] == name)).ok_or(format!("`{name}` is not A, B or T"))
}

pub(super) fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("`{text}` is no number"))
}
