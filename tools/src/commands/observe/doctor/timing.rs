//! Checks of `twinadm doctor` for causes of a needless or failed failover: late heartbeats, pauses that go unnoticed,
//! slow votes, and machines or cables that fail together.
//!
//! While both replicas are in sync, the Primary serves only with a *lease*, which each answered heartbeat renews;
//! `[quorum] timing` sets its length. If a data host dies, the survivor and the arbitrator must each write their
//! *votes* to disk in time. A [`Check`] has the problems found, and a summary that is printed if there are none.

use std::collections::BTreeMap;

use twinblk_api::{Code, ErrorReport, HostReport, LeasesStatus, Status};

use super::judge::{Check, data_hosts};
use crate::render::network::single_path;

/// The timing profiles, from fast to slow.
const TIMINGS: [&str; 3] = ["fast", "default", "relaxed"];

/// Whether the daemons got their real-time priority and locked memory from the kernel.
pub(super) fn priority(hosts: &[&HostReport]) -> Check {
    let findings = hosts.iter().flat_map(|host| {
        let node = &host.daemon.node;
        host.refused.iter().map(move |refused| {
            let what = match refused.as_str() {
                "priority" => format!("the daemon of {node} has no real-time priority"),
                "memory" => format!("the memory of the daemon of {node} may be paged out"),
                other => format!("the daemon of {node} was refused its {other}"),
            };
            let why = "when that machine is busy it answers late: guests stall, or change hosts";
            Code::NotOnTime.error(what, why)
        })
    });
    let summary = "real-time priority and locked memory";
    Check::new("priority", summary, findings)
}

/// Whether each data host would notice that it was suspended. A host that is itself a virtual machine with `kvm-clock`
/// would not: all its clocks stand still while its hypervisor pauses it, so it takes an expired lease for valid.
pub(super) fn pauses(hosts: &[&HostReport]) -> Check {
    let data = data_hosts(hosts);
    // With everything on one machine this is a trial, on which no real guests depend.
    let is_trial = match data[..] {
        [one, other] => one.boot_id.is_some() && one.boot_id == other.boot_id,
        _ => false,
    };
    let uses_kvm_clock = |host: &&&HostReport| host.clock_source.as_deref() == Some("kvm-clock");
    let blind = data.iter().filter(|host| uses_kvm_clock(host) && !is_trial);
    let findings = blind.map(|host| {
        let node = &host.daemon.node;
        let what = format!("{node} is a virtual machine, and does not notice when it is paused");
        let why = "the other node takes over meanwhile, and guests that go on here read old data for a moment; under \
                   protocol A they also lose what they write then";
        Code::PauseUnnoticed.error( what, why)
    });
    Check::new("pauses", "would be noticed", findings)
}

/// Whether each node records votes on all resources fast enough: the arbitrator and the survivor have to do so twice
/// when a host dies. `None` if no node has been tested yet.
pub(super) fn votes(hosts: &[&HostReport]) -> Option<Check> {
    let known = hosts
        .iter()
        .filter_map(|host| Some((&host.daemon.node, host.votes?)));
    let known: Vec<_> = known.collect();
    let slow = known
        .iter()
        .filter(|(_, votes)| votes.seconds > votes.seconds_max);
    let findings = slow.map(|(node, votes)| {
        let what = format!(
            "{node} needs {:.1} s to record a vote on all resources, and has {:.1} s for it",
            votes.seconds, votes.seconds_max
        );
        let why = "if a data host dies, guests on the other one may be killed, too, and boot again";
        Code::VotesSlow.error(what, why)
    });
    let slowest = known.iter().map(|(_, it)| it.seconds).fold(0.0, f64::max);
    let summary = format!("recorded within {slowest:.2} s, for all resources at once");
    (!known.is_empty()).then(|| Check::new("votes", summary, findings))
}

/// Whether `[quorum] timing` fits what each data node measured; `None` before one of them has served.
pub(super) fn leases<'a>(all: impl Iterator<Item = &'a Status>) -> Option<Check> {
    let known =
        all.filter_map(|status| Some((status.node.as_str(), status.cluster.leases.as_ref()?)));
    let known: Vec<_> = known.collect();
    let findings = known
        .iter()
        .filter_map(|(node, leases)| timing_too_short(node, leases));
    let words = known.iter().map(|(node, leases)| {
        let suggested = match &leases.suggested {
            Some(timing) if *timing == leases.timing => "; it fits".to_owned(),
            Some(timing) => format!("; {timing} would be enough"),
            None => String::new(),
        };
        format!(
            "{node}: at least {:.2} s of {:.1} s were left during the last day, with \"{}\"{suggested}",
            leases.least_day_seconds, leases.lease_seconds, leases.timing
        )
    });
    let summary = words.collect::<Vec<_>>().join("; ");
    (!known.is_empty()).then(|| Check::new("leases", summary, findings))
}

/// A finding if the node suggests a slower timing profile than the configured one, because of the delays it has
/// measured.
fn timing_too_short(node: &str, leases: &LeasesStatus) -> Option<ErrorReport> {
    let rank = |word: &str| TIMINGS.iter().position(|timing| *timing == word);
    let suggested = leases.suggested.as_deref()?;
    let is_slower = rank(suggested)? > rank(&leases.timing)?;
    let gap = leases.gap_p9999_seconds?;
    is_slower.then(|| {
        let what = format!(
            "timing = \"{}\" is too short for the delays that {node} sees",
            leases.timing
        );
        let why = format!(
            "one in 10000 answers of its peer comes {gap:.2} s after the previous one: on a busier day the nodes \
             lose each other, and guests stall"
        );
        Code::LeaseNarrow.error( what, why).next(format!(
            "twinadm set quorum.timing {suggested} --restart"
        ))
    })
}

/// Whether the arbitrator runs on the machine of a data node, or in a guest there: if that machine dies, two votes are
/// lost and nobody can decide. `None` if no arbitrator reports where it runs.
pub(super) fn arbitrator(hosts: &[&HostReport]) -> Option<Check> {
    let data = data_hosts(hosts);
    // Data nodes run `twinblkd`, so a node with another program is the arbitrator.
    let arbitrator = hosts.iter().find(|host| host.daemon.program != "twinblkd");
    let arbitrator = arbitrator.filter(|host| host.boot_id.is_some())?;
    // Nodes with the same boot id run on the same kernel.
    let shares_kernel = |host: &HostReport| host.boot_id == arbitrator.boot_id;
    let mut beside = data
        .iter()
        .filter(|host| shares_kernel(host) || has_guest(host, arbitrator));
    let (first, second) = (beside.next(), beside.next());
    let name = &arbitrator.daemon.node;
    // With everything on one machine this is a trial, on which no real guests depend.
    let colocated_host = first.filter(|_| second.is_none() && data.len() > 1);
    let finding = colocated_host.map(|host| {
        let node = &host.daemon.node;
        let what = match shares_kernel(host) {
            true => format!("the arbitrator {name} runs on the machine of {node}"),
            false => format!("the arbitrator {name} is a guest of {node}"),
        };
        let why = format!(
            "if that machine dies, two of three votes are lost, and no node takes over what {node} served"
        );
        Code::ArbitratorBeside.error( what, why).next(format!(
            "switch it off, and write the address of a third machine into the files of all nodes; then: twinadm node \
             replace {name}"
        ))
    });
    let summary = match first {
        None => format!("{name} has a machine of its own"),
        Some(_) => "everything is on one machine, for a trial".to_owned(),
    };
    Some(Check::new("arbitrator", summary, finding))
}

/// Whether `guest` is a virtual machine on `host`. For each network card of a guest, libvirt gives the host a tap
/// interface with the card's MAC address, except that it begins with `fe`.
fn has_guest(host: &HostReport, guest: &HostReport) -> bool {
    let ends = host.cards.iter().filter_map(|it| it.strip_prefix("fe:"));
    let mut cards = guest.cards.iter().filter_map(|card| card.split_once(':'));
    // An `fe` address that `guest` reports is the tap interface of a nested guest, not one of its own cards.
    cards.any(|(first, rest)| first != "fe" && ends.clone().any(|end| end == rest))
}

/// Whether the hosts have several paths, and each has an interface of its own.
pub(super) fn shared_paths(hosts: &[&HostReport]) -> Check {
    let findings = hosts.iter().flat_map(|host| {
        let mut by_interface = BTreeMap::<&str, Vec<&str>>::new();
        for address in &host.addresses {
            if let Some(interface) = address.interface.as_deref().filter(|name| *name != "lo") {
                let all = by_interface.entry(interface).or_default();
                all.push(&address.address);
            }
        }
        let node = &host.daemon.node;
        let shared = by_interface.into_iter().filter(|(_, all)| all.len() > 1);
        shared.map(move |(interface, all)| {
            let what = format!("{} of {node} are all on {interface}", all.join(" and "));
            let why = "if one cable or port fails, all paths are lost at once";
            Code::PathsShared.error(what, why)
        })
    });
    // A single path gets a warning, too, unless it is the loopback interface of a trial on one machine.
    let has_one = |host: &HostReport| matches!(&host.addresses[..], [only] if only.interface.as_deref().is_some_and(|name| name != "lo"));
    let single = data_hosts(hosts).into_iter().any(has_one).then(single_path);
    Check::new("paths", "each on its own interface", findings.chain(single))
}
