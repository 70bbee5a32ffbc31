//! Checks of `twinadm doctor` for whether one host could carry everything after a failover: memory for all guests, room
//! in the thin pools for a full resync, and equal guest definitions on both hosts.
//!
//! A [`Check`] has the problems found (*findings*), and a summary that is printed if there are none.

use twinblk_api::text::{quoted, size};
use twinblk_api::{Code, GuestReport, HostReport};

use super::judge::{Check, listed};

/// Whether each host has enough memory for all guests; `None` if no host reports guests of a known size. The limit is
/// the host's setting `guest-memory`. Without that setting it is the host's whole memory, which the guests must stay
/// below, since the host's own system needs some, too.
pub(super) fn memory(hosts: &[&HostReport]) -> Option<Check> {
    let known = hosts.iter().filter_map(|host| {
        let needs = host.guests.iter().filter_map(|guest| guest.memory_bytes);
        let needs: u64 = needs.fold(0, u64::saturating_add);
        let has = host.guest_memory_bytes.or(host.memory_bytes)?;
        (needs > 0).then_some((host, needs, has))
    });
    let known: Vec<_> = known.collect();
    let scarce = known
        .iter()
        .filter(|(host, needs, has)| match host.guest_memory_bytes {
            Some(_) => needs > has,
            None => needs >= has,
        });
    let findings = scarce.map(|(host, needs, has)| {
        let what = format!(
            "{} has too little memory for all {} guests: they need {}, and it has {}",
            host.daemon.node,
            host.guests.len(),
            size(*needs),
            size(*has)
        );
        let then = match host.guest_memory_bytes {
            Some(_) => "the guests that do not fit into `guest-memory` stay off",
            None => "a guest stays off until the memory that it really uses is available",
        };
        let why = format!(
            "if the other host dies, {then}. Guests of resources with a lower `priority` number start first"
        );
        Code::GuestsDoNotFit.error( what, why)
    });
    let shown = known.iter().map(|(host, needs, has)| {
        format!("{} of {} on {}", size(*needs), size(*has), host.daemon.node)
    });
    let summary = format!("all guests need {}", listed(shown));
    (!known.is_empty()).then(|| Check::new("memory", summary, findings))
}

/// Whether the thin pools below the replicas have room for a full resync, which writes the free space of a guest's
/// filesystem, too.
pub(super) fn pools(hosts: &[&HostReport]) -> Check {
    // Each daemon lists in `thin_disks` only the disks whose pool a full resync may fill.
    let crowded = hosts.iter().filter(|host| !host.thin_disks.is_empty());
    let findings = crowded.map(|host| { let (node, disks) = (&host.daemon.node, listed(&host.thin_disks));
        let what = format!("a full resync may fill the thin pool of {disks} on {node}");
        let why = "the pool does not zero new chunks, or ignores discards. So a resync writes every block there, \
                   zeroes too, and the pool has less room than its volumes need together; a full pool stops all \
                   of them, also those of other guests";
        Code::ThinPoolCrowded.error(what, why)
    });
    let summary = "no full resync fills one";
    Check::new("thin pools", summary, findings)
}

/// Whether each guest is defined the same on both hosts: if not, a failover changes it.
pub(super) fn definitions(hosts: &[&HostReport]) -> Option<Check> {
    let data = Vec::from_iter(hosts.iter().filter(|host| !host.guests.is_empty()));
    let [one, other] = data[..] else {
        return None;
    };
    let (here, there) = (&one.daemon.node, &other.daemon.node);
    let sorted = |guest: &GuestReport| {
        let mut guest = guest.clone();
        guest.cards.sort();
        guest
    };
    let mut findings = Vec::new();
    for guest in &one.guests {
        let same = |twin: &&GuestReport| twin.domain == guest.domain;
        let Some(twin) = other.guests.iter().find(same) else {
            continue;
        };
        // Another check reports definitions that could not be read.
        if guest.memory_bytes.is_none()
            || twin.memory_bytes.is_none()
            || sorted(guest) == sorted(twin)
        {
            continue;
        }
        let what = format!(
            "{} is defined differently on {here} and {there}",
            guest.domain
        );
        let why = format!("{here}: {}; {there}: {}", words(guest), words(twin));
        let next = format!(
            "correct the definition on its Primary; then there, to keep the other host's equal: twinadm guest protect {}",
            quoted(&guest.domain)
        );
        findings.push(Code::GuestsDiffer.error(what, why).next(next));
    }
    Some(Check::new(
        "domains",
        "defined the same on both hosts",
        findings,
    ))
}

fn words(guest: &GuestReport) -> String {
    let cards = match guest.cards.is_empty() {
        true => "no network card".to_owned(),
        false => guest.cards.join(", "),
    };
    format!(
        "{}, {} processors, {cards}",
        size(guest.memory_bytes.unwrap_or(0)),
        guest.processors.unwrap_or(0)
    )
}
