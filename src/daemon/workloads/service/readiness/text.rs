//! Says why a host is not ready for a service, and what to do about it.
//!
//! A service is a set of mounts, IP addresses and systemd units that fails over with its resource. Each
//! [`ServiceFinding`] of the readiness check becomes a cause and a [`Remedy`]; the `of_` functions have the words for
//! each kind of finding.

use std::net::IpAddr;

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use twinblk_policy::readiness::service::network::AddressFault;
use twinblk_policy::readiness::service::{Effect, Lack, MountFault, ServiceFinding, UnitFault};

/// How an operator fixes a finding.
enum Remedy {
    /// A command for the host.
    Run(String),
    /// Other work on the host.
    Do(String),
    /// A setting for `sysctl -w`.
    Sysctl(String),
    /// A change to the service's configuration.
    Configure(String),
}

use Remedy::{Configure, Do, Run, Sysctl};

/// The `status` problem for a finding on `node`. `is_here`: the service runs there now.
pub(super) fn problem(
    finding: &ServiceFinding,
    node: &str,
    resource: &str,
    is_here: bool,
) -> Problem {
    let (cause, remedy) = describe(finding, is_here);
    let state = match (finding.effect(), is_here) {
        (Effect::NoStart, false) => "could not be started",
        (Effect::NoStart, true) => "could not be started again",
        (Effect::Unreachable, false) => "would be unreachable",
        (Effect::Unreachable, true) => "is unreachable",
        (Effect::NoStartAfterBoot, _) => "could not be started after a reboot",
        (Effect::Impaired, _) => "is not set up correctly",
    };
    let steps = match remedy {
        Run(step) | Do(step) => vec![format!("on {node}: {step}")],
        Sysctl(setting) => vec![
            format!("on {node}: sysctl -w {}", quoted(&setting)),
            "if /etc/sysctl.d has the old value, change it there, too".to_owned(),
        ],
        Configure(change) => vec![format!(
            "in [resource.{resource}.service], {change}, then: twinadm apply"
        )],
    };
    let what = format!("the service {resource} {state} on {node}: {cause}");
    Problem::new(Code::HostNotReady, what)
        .about(resource)
        .steps(steps)
}

/// Why a start is refused, in one line.
pub(in super::super) fn refusal(finding: &ServiceFinding) -> String {
    match describe(finding, false) {
        (cause, Run(command)) => format!("{cause} ({command})"),
        (cause, _) => cause,
    }
}

fn describe(finding: &ServiceFinding, is_here: bool) -> (String, Remedy) {
    match finding {
        ServiceFinding::Lacks(lack) => of_lack(lack),
        ServiceFinding::Unit(unit, fault) => of_unit(unit, fault, is_here),
        ServiceFinding::Address(ip, fault) => of_address(*ip, fault),
        ServiceFinding::Mount(path, fault) => of_mount(path, fault),
    }
}

fn of_lack(lack: &Lack) -> (String, Remedy) {
    let modules = || Do("install the modules of the running kernel".to_owned());
    match lack {
        Lack::Systemd => ("its units need systemd, with cgroup v2".to_owned(), Do("boot with systemd.unified_cgroup_hierarchy=1".to_owned())),
        Lack::NbdDriver => ("the kernel has no NBD driver".to_owned(), modules()),
        Lack::Filesystem(name) => (format!("the kernel has no driver for {name}"), modules()),
        Lack::Fsck(name) => (format!("fsck.{name} is not installed"), Do(format!("install the programs for {name}"))),
        Lack::HostMounts => (
            "twinblkd has a mount namespace of its own, so the host would not see its mounts".to_owned(),
            Do("remove settings such as ProtectSystem= and PrivateTmp= from its unit, and restart it".to_owned()),
        ),
    }
}

fn of_unit(unit: &str, fault: &UnitFault, is_here: bool) -> (String, Remedy) {
    let systemctl = |verb| Run(format!("systemctl {verb} {}", quoted(unit)));
    match fault {
        UnitFault::Masked { is_runtime } => (
            format!("systemd cannot load {unit}: masked"),
            systemctl(if *is_runtime {
                "unmask --runtime"
            } else {
                "unmask"
            }),
        ),
        UnitFault::NotLoaded(state) => (
            format!("systemd cannot load {unit}: {state}"),
            Do("install or repair the unit, and leave it disabled".to_owned()),
        ),
        UnitFault::Enabled => (
            format!("{unit} is enabled, so it starts at boot on any host"),
            systemctl(if is_here { "disable" } else { "disable --now" }),
        ),
        UnitFault::Runs => (
            format!("{unit} runs outside of the service"),
            systemctl("stop"),
        ),
        UnitFault::VolatileFile(file) => (
            format!("{unit} is defined only in {file}"),
            Run(format!(
                "cp {} /etc/systemd/system/ && systemctl daemon-reload",
                quoted(file)
            )),
        ),
        UnitFault::UnknownUser(user) => (
            format!("{unit} needs the user {user}, who does not exist"),
            Do("add that user, with the same numeric id as on the other host".to_owned()),
        ),
        UnitFault::UnboundHelper(helper) => (
            format!("{helper} would keep running when {unit} stops"),
            Do("follow the section NFS of /usr/share/doc/twinblk/services.md".to_owned()),
        ),
    }
}

fn of_mount(path: &str, fault: &MountFault) -> (String, Remedy) {
    match fault {
        MountFault::Busy(source) => (
            format!("the mount point {path} is busy: {source} is mounted there"),
            Run(format!("umount {}", quoted(path))),
        ),
        MountFault::NoDirectory => (
            format!("the mount point {path} is not a directory"),
            Do("move that file away".to_owned()),
        ),
        MountFault::MountedAtBoot => (
            format!("/etc/fstab mounts {path} at boot"),
            Do("remove that line".to_owned()),
        ),
    }
}

fn of_address(ip: IpAddr, fault: &AddressFault) -> (String, Remedy) {
    let set_link = |name, what| Run(format!("ip link set dev {} {what}", quoted(name)));
    let set_dev = |name| Configure(format!("set dev = \"{name}\" for {ip}"));
    // With slashes, since the name of a VLAN device has a dot.
    let answer_arp = |scope| Sysctl(format!("net/ipv4/conf/{scope}/arp_ignore=1"));
    match fault {
        AddressFault::NoInterface(name) => (
            format!("there is no network interface {name}"),
            Do("give the interface the same name as on the other host".to_owned()),
        ),
        AddressFault::IsLocal(name) => (
            format!("{ip} is already an address of this host, on {name}"),
            Do(format!(
                "remove it from {name} and from the network's configuration"
            )),
        ),
        AddressFault::NoEthernet(name) => (
            format!("{name} is no Ethernet interface"),
            Configure(format!("remove the mac of {ip}")),
        ),
        AddressFault::MacIsLocal(name) => (
            format!("the mac of {ip} is that of {name}"),
            Configure("choose an unused mac".to_owned()),
        ),
        AddressFault::NoIpv6(name) => (
            format!("{name} has no IPv6"),
            Do("boot without ipv6.disable=1, and use an MTU of at least 1280".to_owned()),
        ),
        AddressFault::Ipv6Disabled(name) => (
            format!("IPv6 is disabled on {name}"),
            Sysctl(format!("net/ipv6/conf/{name}/disable_ipv6=0")),
        ),
        AddressFault::Port { port, master } => {
            (format!("{port} is a port of {master}"), set_dev(master))
        }
        AddressFault::Down(name) => (format!("{name} is down"), set_link(name, "up")),
        AddressFault::NoCarrier(name) => (
            format!("{name} has no carrier"),
            Do(format!("check the cable and the switch port of {name}")),
        ),
        AddressFault::ArpOff(name) => (format!("ARP is off on {name}"), set_link(name, "arp on")),
        AddressFault::Broadcast => (
            format!("{ip} is the broadcast address of its network"),
            Configure("choose another address".to_owned()),
        ),
        AddressFault::ArpIgnored { scope, value } => (
            format!("with {scope}.arp_ignore = {value}, ARP requests for {ip} get no answer"),
            answer_arp(scope),
        ),
        AddressFault::ArpFlux { scope, value } => (
            format!("with {scope}.arp_ignore = {value}, two MAC addresses answer for {ip}"),
            answer_arp(scope),
        ),
        AddressFault::OtherNetwork(name) => (
            format!("the network of {ip} is on {name}, which is not its dev"),
            set_dev(name),
        ),
        AddressFault::NoNetwork(name) => (
            format!("{ip}/32 has no route to clients on {name}"),
            Configure(format!("give {ip} the prefix of its network")),
        ),
        AddressFault::Hides { own, holder } => (
            format!("the mac of {ip} needs arp_ignore, which hides the host's {own} on {holder}"),
            Do(format!("move {own} to the interface of its network")),
        ),
    }
}
