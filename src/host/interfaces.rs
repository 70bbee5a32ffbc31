//! Finds the network interface that has an address, the physical cards below it, and the speed that these and any `tc`
//! rate limit allow.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use nix::ifaddrs::getifaddrs;
use serde_json::Value;

use crate::program::Program;
use crate::sysfs::{DEPTH_MAX, attribute};
use crate::wait::Timeout;

/// The name of the interface that has `address`, as it is in `/sys/class/net`.
pub fn interface_with(address: IpAddr) -> Option<String> {
    let found = getifaddrs().ok()?.find(|interface| {
        let own = interface.address.as_ref();
        let four = own
            .and_then(|own| own.as_sockaddr_in())
            .map(|socket| IpAddr::V4(socket.ip()));
        let six = own
            .and_then(|own| own.as_sockaddr_in6())
            .map(|socket| IpAddr::V6(socket.ip()));
        four.or(six) == Some(address)
    });
    // The label of an alias, such as `eth0:1`, names no interface.
    Some(found?.interface_name.split(':').next()?.to_owned())
}

/// The network cards at or below the interface that sysfs describes at `place`. A bridge reports the speed of its
/// fastest port, which may be a guest's, so only real cards count.
pub fn cards(place: &Path) -> Vec<PathBuf> {
    cards_below(place, 0)
}

fn cards_below(place: &Path, depth: usize) -> Vec<PathBuf> {
    if place.join("device").exists() {
        return vec![place.to_owned()];
    }
    let entries = fs::read_dir(place).into_iter().flatten().flatten();
    let lower = entries.filter(|entry| {
        depth < DEPTH_MAX && entry.file_name().to_string_lossy().starts_with("lower_")
    });
    let mut cards = Vec::from_iter(lower.flat_map(|entry| cards_below(&entry.path(), depth + 1)));
    cards.sort();
    cards
}

/// The negotiated speed of one of the [`cards`] in Mbit/s; `None` without a carrier, and for virtio.
pub fn card_speed(card: &Path) -> Option<u32> {
    attribute(card, "speed")?.parse().ok()
}

/// The most that one connection can send through an interface: the speed of its fastest card, or a lower limit that was
/// set with `tc`. `None` if neither is known.
pub fn megabits_per_second(interface: &str) -> Option<u32> {
    let cards = cards(&Path::new("/sys/class/net").join(interface));
    let speed = cards.iter().filter_map(|card| card_speed(card)).max();
    let tc = Program::new("tc").args(["-j", "qdisc", "show", "dev", interface]);
    let qdiscs = tc.try_stdout(Timeout::Brief);
    let limit = qdiscs.as_deref().and_then(rate_limit);
    speed
        .into_iter()
        .chain(limit)
        .filter(|rate| *rate > 0)
        .min()
}

/// The lowest rate of a tbf, netem or cake queueing discipline that all packets pass, in Mbit/s.
fn rate_limit(qdiscs: &str) -> Option<u32> {
    let qdiscs: Vec<Value> = serde_json::from_str(qdiscs).ok()?;
    let root = qdiscs.iter().find(|qdisc| qdisc["root"] == true)?;
    // All packets pass the children of a tbf or netem root. Below any other root, a child's limit may apply to only one
    // class of packets, so only the root counts.
    let is_chain = root["kind"] == "tbf" || root["kind"] == "netem";
    let passed = qdiscs.iter().filter(|qdisc| is_chain || *qdisc == root);
    // These are the keys of tbf, netem and cake. Their values are in bytes a second, of which 125,000 are 1 Mbit/s.
    let rates = passed.flat_map(|qdisc| {
        ["/rate", "/rate/rate", "/bandwidth"].map(|key| qdisc["options"].pointer(key)?.as_u64())
    });
    u32::try_from(rates.flatten().min()?.div_ceil(125_000)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_for_all_packets_counts() {
        let below = |root| {
            rate_limit(&format!(
                r#"[{{"kind":"{root}","root":true}},{{"kind":"tbf","options":{{"rate":125000000}}}}]"#
            ))
        };
        assert_eq!(
            [below("netem"), below("prio"), rate_limit("")],
            [Some(1000), None, None]
        );
    }

    #[test]
    fn the_interface_of_an_address_is_found() {
        assert!(interface_with(IpAddr::from([127, 0, 0, 1])).is_some());
        assert_eq!(interface_with(IpAddr::from([192, 0, 2, 1])), None);
    }
}
