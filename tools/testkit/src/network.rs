//! Hosts with networks of their own, in which the kernel drops packets (docs/dev/design.md#test-design).
//!
//! ```text
//!   kvm-a ──┬── backplane ──┬── kvm-b        Each host is a network namespace. The fourth one is the client's: it
//!           └───── LAN ─────┴── arb          has the writer, the relay, a bridge for each network, and the rules of nft.
//! ```
//!
//! No namespace has a name. Each lasts as long as a thread, a process or an open file refers to it, and every process
//! dies with the thread that started it. So nothing is left, however this program ends.

mod cable;
mod chosen;
mod switch;

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{io, thread};

use nix::sched::{CloneFlags, unshare};

use crate::cluster::NODES;
use crate::process;
pub use cable::Cable;
pub use switch::Congestion;

/// Before the id of this process and a command: runs the command, which is killed when the thread ends that started it.
/// The shell notices if that was before the kernel had been told.
const TETHERED: [&str; 5] = [
    "--pdeathsig",
    "KILL",
    "sh",
    "-c",
    "[ \"$PPID\" = \"$0\" ] && exec \"$@\"",
];

/// The rules of nft while nothing is dropped. Packets from host to host are forwarded; those of the relay come in and
/// go out.
const RULES: &str = "table bridge chaos {
    counter dropped { }
    chain losses { }
    chain chosen { }
    chain from_host { type filter hook input priority 0; jump losses; jump chosen; }
    chain between { type filter hook forward priority 0; jump losses; jump chosen; }
    chain to_host { type filter hook output priority 0; jump losses; }
}
";

/// One of the two networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Net {
    /// Between the data nodes, which prefer it.
    Backplane,
    /// Between all nodes.
    Lan,
}

impl Net {
    /// In the order of a node's addresses.
    pub const ALL: [Self; 2] = [Self::Backplane, Self::Lan];

    /// The nodes on it are those below this number.
    pub fn node_count(self) -> usize {
        match self {
            Self::Backplane => 2,
            Self::Lan => NODES,
        }
    }

    /// The address of a node's host.
    pub fn host(self, node: usize) -> IpAddr {
        self.address(1 + node)
    }

    /// The address under which the relay stands in for a node.
    pub fn stand_in(self, node: usize) -> IpAddr {
        self.address(101 + node)
    }

    fn address(self, last: usize) -> IpAddr {
        let last = u8::try_from(last).unwrap_or(u8::MAX);
        match self {
            Self::Backplane => Ipv4Addr::new(10, 9, 0, last).into(),
            Self::Lan => Ipv4Addr::new(192, 168, 1, last).into(),
        }
    }

    /// The networks that a node is on.
    fn of(node: usize) -> impl Iterator<Item = Self> {
        let all = Self::ALL.into_iter();
        all.filter(move |net| node < net.node_count())
    }

    /// The hardware address of a node's host, or with [`NODES`] that of the bridge. It stays when a host is replaced.
    fn hardware(self, node: usize) -> String {
        format!("02:00:00:00:{:02x}:{node:02x}", self.node_count())
    }

    /// Of its bridge, and of each host's interface.
    pub fn name(self) -> &'static str {
        match self {
            Self::Backplane => "backplane",
            Self::Lan => "lan",
        }
    }
}

/// Which of the packets from one node to another are dropped. Nobody is told: TCP sends them again, and a connection
/// stays open at one end when the other one has given it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// `None`: on both networks.
    pub only_on: Option<Net>,
    pub percent: u64,
}

impl Loss {
    /// Nothing arrives.
    pub const CUT: Self = Self {
        only_on: None,
        percent: 100,
    };
}

/// The namespaces of three hosts, and what is dropped between them.
pub struct Network {
    hosts: Vec<File>,
    /// Each with its sender and its receiver.
    losses: Vec<(Loss, usize, usize)>,
    /// The cables that are slow, each with the host at its end, and once for each of its faults.
    slow: Vec<(Net, usize)>,
}

impl Network {
    /// Makes the namespaces. The calling thread is in the client's for the rest of its life, and so are the threads and
    /// processes that it starts. What they mount is seen by nobody else.
    pub fn enter() -> io::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)?;
        run(tethered("mount").args(["--make-rslave", "/"]), "")?;
        let hosts = (0..NODES).map(|_| new_namespace());
        let network = Self {
            hosts: hosts.collect::<io::Result<_>>()?,
            losses: Vec::new(),
            slow: Vec::new(),
        };
        let cables: String = (0..NODES).map(|node| network.cables(node)).collect();
        ip(&(bridges() + &cables))?;
        for node in 0..NODES {
            network.give_addresses(node)?;
        }
        nft(RULES)?;
        Ok(network)
    }

    /// Gives a node a new host with the same addresses. Its kernel knows no earlier connection, and sends nothing that
    /// the old one had left in its buffers.
    pub fn renew_host(&mut self, node: usize) -> io::Result<()> {
        let pulled = Net::of(node).map(|net| format!("link delete {}{node}\n", net.name()));
        ip(&pulled.collect::<String>())?;
        self.slow.retain(|(_, to)| *to != node);
        self.hosts[node] = new_namespace()?;
        ip(&self.cables(node))?;
        self.give_addresses(node)
    }

    /// A command that runs its arguments on a node's host.
    pub fn on_host(&self, node: usize) -> Command {
        within(&self.hosts[node])
    }

    /// Begins or ends a loss on these links. If it began twice, it must also end twice.
    pub fn set(&mut self, loss: Loss, links: &[(usize, usize)], begins: bool) -> io::Result<()> {
        for (from, to) in links {
            let one = (loss, *from, *to);
            if begins {
                self.losses.push(one);
            } else if let Some(at) = self.losses.iter().position(|it| *it == one) {
                self.losses.swap_remove(at);
            }
        }
        // One transaction: no packet passes between the old rules and the new ones.
        let mut script = "flush chain bridge chaos losses\n".to_owned();
        for (loss, from, to) in &self.losses {
            script.extend(rules(*loss, *from, *to));
        }
        nft(&script).map(drop)
    }

    /// How many packets were dropped so far.
    pub fn dropped(&self) -> io::Result<u64> {
        let listed = nft("list counter bridge chaos dropped\n")?;
        let mut words = listed.split_whitespace().skip_while(|it| *it != "packets");
        let count = words.nth(1).and_then(|it| it.parse().ok());
        count.ok_or_else(|| io::Error::other(format!("nft counts no packets: {listed}")))
    }

    /// The orders for ip(8) that make the cables from the bridges to a host.
    fn cables(&self, node: usize) -> String {
        let cable = |net: Net| {
            let (name, hardware, host) =
                (net.name(), net.hardware(node), path_of(&self.hosts[node]));
            format!(
                "link add name {name}{node} master {name} up type veth peer name {name} address {hardware} netns {host}\n"
            )
        };
        Net::of(node).map(cable).collect()
    }

    fn give_addresses(&self, node: usize) -> io::Result<()> {
        let mut on_host = self.on_host(node);
        run(on_host.args(["ip", "-batch", "-"]), &interfaces(node)).map(drop)
    }
}

/// Moves the calling thread, and whatever it starts from now on, into a new namespace that has only loopback.
pub(crate) fn enter_private_loopback() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    ip("link set lo up\n")
}

/// Why hosts cannot have networks of their own on this machine; `None` if they can.
pub fn obstacle() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("needs root".to_owned());
    }
    let tried = in_thread(|| Network::enter().map(drop));
    let needs = "needs network namespaces, veth, bridges, ip, nft and util-linux";
    tried.err().map(|error| format!("{needs}: {error}"))
}

/// A command for a program that does not outlive the thread which starts it.
pub fn tethered(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(TETHERED);
    command.arg(std::process::id().to_string()).arg(program);
    command
}

/// Does `work` in a new thread, which may leave the namespaces of this one.
pub fn in_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let ended = thread::scope(|scope| scope.spawn(work).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn new_namespace() -> io::Result<File> {
    in_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        File::open("/proc/thread-self/ns/net")
    })
}

/// Where other programs find a namespace.
fn path_of(namespace: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd())
}

/// A command that runs its arguments in a namespace.
fn within(namespace: &File) -> Command {
    let mut command = tethered("nsenter");
    command.arg(format!("--net={}", path_of(namespace)));
    command
}

/// The program and the arguments of a command.
pub(crate) fn words_of(command: &Command) -> Vec<String> {
    let all = std::iter::once(command.get_program()).chain(command.get_args());
    all.map(|it| it.to_string_lossy().into_owned()).collect()
}

/// The orders for ip(8) that make the bridges.
fn bridges() -> String {
    let mut orders = "link set lo up\n".to_owned();
    for net in Net::ALL {
        let (name, hardware) = (net.name(), net.hardware(NODES));
        orders += &format!("link add name {name} address {hardware} up type bridge\n");
        for node in 0..net.node_count() {
            orders += &format!("address add {}/24 dev {name}\n", net.stand_in(node));
        }
        orders += &cubic_route(net, net.stand_in(0));
    }
    orders
}

/// The orders for ip(8) that give a host its addresses.
fn interfaces(node: usize) -> String {
    let mut orders = "link set lo up\n".to_owned();
    for net in Net::of(node) {
        let (name, address) = (net.name(), net.host(node));
        orders += &format!("address add {address}/24 dev {name}\nlink set dev {name} up\n");
        orders += &cubic_route(net, address);
    }
    orders
}

/// The order for ip(8) that gives a network Debian's congestion control. This machine's may be BBR, which hides loss.
fn cubic_route(net: Net, source: IpAddr) -> String {
    let (name, prefix) = (net.name(), net.address(0));
    format!("route replace {prefix}/24 dev {name} proto kernel src {source} congctl cubic\n")
}

/// The rules of nft for a loss. With a relay, packets are lost both before and behind it.
fn rules(loss: Loss, from: usize, to: usize) -> impl Iterator<Item = String> {
    let chance = match loss.percent {
        100.. => String::new(),
        percent => format!("numgen random mod 100 < {percent}"),
    };
    let nets = Net::ALL.into_iter();
    nets.filter(move |net| loss.only_on.is_none_or(|only| only == *net))
        .map(move |net| {
            let [from, to] =
                [from, to].map(|node| format!("{{ {}, {} }}", net.host(node), net.stand_in(node)));
            format!(
                "add rule bridge chaos losses ip saddr {from} ip daddr {to} {chance} counter name dropped drop\n"
            )
        })
}

fn ip(orders: &str) -> io::Result<()> {
    run(tethered("ip").args(["-batch", "-"]), orders).map(drop)
}

fn nft(script: &str) -> io::Result<String> {
    run(tethered("nft").args(["--file", "-"]), script)
}

/// Runs a program with this input. Ctrl-C does not reach it, since that is for the trials, which end in order.
fn run(command: &mut Command, input: &str) -> io::Result<String> {
    process::output(command.process_group(0), input)
}
