//! The start order (`after`) and anti-affinity (`apart-from`) of *workloads*, which are guests and services.
//!
//! Builds both graphs from the configuration and answers questions about them. The check refuses cycles in `after`, and
//! `apart-from` rules that two hosts cannot satisfy or that contradict `prefer`.

use std::collections::{BTreeMap, BTreeSet};

use replicator::types::NodeId;
use twinblk_api::Code;

use super::diagnostic::Findings;
use super::keys::ResourceConfig;
use super::reader::shown;
use super::source::Located;

/// The placement rules of one guest or service: the workloads that it starts `after`, those that it must run
/// `apart_from`, the host that it would `prefer`, and its resource's `priority`.
#[derive(Clone, Copy, Debug)]
struct Workload<'a> {
    after: &'a [String],
    apart_from: &'a [String],
    prefer: Option<NodeId>,
    priority: u32,
}

/// A sort key for the start order. The first number is the highest `priority` value among a workload and its
/// predecessors, and the second is the number of those predecessors. So a workload always sorts after each workload
/// that it waits for.
pub type Rank = (u32, usize);

/// All workloads, by name.
#[derive(Clone, Debug)]
pub struct Workloads<'a>(BTreeMap<&'a str, Workload<'a>>);

impl<'a> Workloads<'a> {
    /// Collects those of `resources` that have a guest or a service.
    pub fn of(resources: impl Iterator<Item = &'a ResourceConfig>) -> Self {
        let all = resources.filter_map(|resource| {
            let guest = resource.guest.as_ref()?;
            let workload = Workload {
                after: &guest.after,
                apart_from: &guest.apart_from,
                prefer: resource.prefer,
                priority: resource.priority,
            };
            Some((guest.domain.as_str(), workload))
        });
        Self(all.collect())
    }

    /// The workloads that must not share a host with `name`. The rule is symmetric: either of the two may state it.
    pub fn partners(&self, name: &str) -> Vec<&'a str> {
        let own = self.0.get(name).map_or(&[][..], |own| own.apart_from);
        let names = |list: &[String], name: &str| list.iter().any(|listed| listed == name);
        let all = self.0.iter();
        all.filter(|(other, rules)| names(own, other) || names(rules.apart_from, name))
            .map(|(other, _)| *other)
            .collect()
    }

    /// Two-colours the workloads that `apart-from` connects with `name`: `true` for those that belong on the other
    /// host. `None` if two hosts are not enough.
    pub fn sides(&self, name: &'a str) -> Option<BTreeMap<&'a str, bool>> {
        let (mut sides, mut to_visit) = (BTreeMap::from([(name, false)]), vec![(name, false)]);
        while let Some((one, side)) = to_visit.pop() {
            for other in self.partners(one) {
                match sides.insert(other, !side) {
                    None => to_visit.push((other, !side)),
                    Some(known) if known == side => return None,
                    Some(_) => {}
                }
            }
        }
        Some(sides)
    }

    /// All workloads that `name` starts after, directly or transitively.
    pub fn predecessors(&self, name: &'a str) -> Vec<&'a str> {
        let (mut found, mut seen, mut to_visit) = (Vec::new(), BTreeSet::new(), vec![name]);
        while let Some(one) = to_visit.pop() {
            for other in self.0.get(one).map_or(&[][..], |rules| rules.after) {
                if seen.insert(other) {
                    found.push(other.as_str());
                    to_visit.push(other);
                }
            }
        }
        found
    }

    /// The place of the workload `name` in the start order.
    pub fn rank(&self, name: &'a str) -> Rank {
        let earlier = self.predecessors(name);
        let known = earlier
            .iter()
            .chain([&name])
            .filter_map(|name| self.0.get(name));
        let priority = known.map(|rules| rules.priority).fold(0, u32::max);
        (priority, earlier.len())
    }

    /// Two workloads whose `prefer` contradicts `sides` (from [`Self::sides`]): they prefer the same host although they
    /// are on different sides, or the reverse.
    fn conflicting_preferences(&self, sides: &BTreeMap<&'a str, bool>) -> Option<[&'a str; 2]> {
        // Each preference implies which side belongs on node A, and all must agree on that.
        let mut implied = sides.iter().filter_map(|(name, side)| {
            let prefer = self.0.get(name)?.prefer?;
            Some((*name, (prefer == NodeId::A) == *side))
        });
        let (first, side_of_a) = implied.next()?;
        let (other, _) = implied.find(|(_, side)| *side != side_of_a)?;
        Some([first, other])
    }
}

/// Reports unknown names, cycles in `after`, and `apart-from` rules that cannot be satisfied.
pub(super) fn check(resources: &[Located<ResourceConfig>], found: &mut Findings) {
    let all = Workloads::of(resources.iter().map(|resource| &resource.value));
    for Located { value, span } in resources {
        let Some(guest) = &value.guest else {
            continue;
        };
        let name = guest.domain.as_str();
        for (key, others) in [("after", &guest.after), ("apart-from", &guest.apart_from)] {
            for other in others
                .iter()
                .filter(|other| !all.0.contains_key(other.as_str()))
            {
                // This is a warning, which only a strict load of all files turns into an error. Otherwise one broken
                // file would also disable the resources that refer to its guest.
                let message = format!("`{key}` of {name}: no guest is named {}", shown(other));
                found.at(
                    Code::UnknownGuest,
                    *span,
                    message,
                    "write the `domain` of a guest, or the resource of a service",
                );
            }
        }
        if all.predecessors(name).contains(&name) {
            let message = format!("`after` has a cycle: {name} would wait for itself");
            found.at(
                Code::BadValue,
                *span,
                message,
                "remove one name of the cycle",
            );
        }
        let reason = match all.sides(name) {
            _ if guest.apart_from.is_empty() => continue,
            None => "two hosts are not enough".to_owned(),
            Some(sides) => match all.conflicting_preferences(&sides) {
                Some([one, other]) => format!("it contradicts `prefer` of {one} and {other}"),
                None => continue,
            },
        };
        let message = format!("`apart-from` of {name} cannot hold: {reason}");
        found.at(Code::BadValue, *span, message, "remove one of these rules");
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{FileKind, SourceFile, parse};

    /// Comparing each name with all earlier ones would take minutes.
    #[test]
    fn a_long_start_order_is_followed_at_once() {
        let after = Vec::from_iter((0..200_000).map(|number| format!("g{}", number / 2)));
        let workload = super::Workload {
            after: &after,
            apart_from: &[],
            prefer: None,
            priority: 0,
        };
        let all = super::Workloads([("last", workload)].into());
        assert_eq!(all.predecessors("last").len(), 100_000);
    }

    #[test]
    fn rules_that_cannot_hold_are_refused() {
        let (a, b) = ("prefer = 'a'", "prefer = 'b'");
        let (apart_y, apart_z) = ("apart-from = ['y']", "apart-from = ['z']");
        for (prefers, rules, wanted) in [
            ([""; 3], ["after = ['y', 'z']", "after = ['z']", ""], ""),
            (
                [""; 3],
                ["after = ['y']", "after = ['z']", "after = ['x']"],
                "cycle",
            ),
            ([""; 3], ["after = ['x']", "", ""], "cycle"),
            ([""; 3], ["after = ['w']", "", ""], "no guest is named w"),
            ([""; 3], ["apart-from = ['x']", "", ""], "not enough"),
            (
                [""; 3],
                [apart_y, apart_z, "apart-from = ['x']"],
                "not enough",
            ),
            ([a, b, a], [apart_y, apart_z, ""], ""),
            ([a, a, ""], [apart_y, "", ""], "contradicts"),
            ([a, "", b], [apart_y, apart_z, ""], "contradicts"),
        ] {
            let mut text = "[cluster]\nname = 'lab'\n[node.a]\naddress = ['10.0.0.1:1']\n\
                            [node.b]\naddress = ['10.0.0.2:1']\n\
                            [node.c]\nrole = 'arbitrator'\naddress = ['10.0.0.3:1']\n"
                .to_owned();
            for ((name, prefer), rule) in ["x", "y", "z"].into_iter().zip(prefers).zip(rules) {
                text += &format!(
                    "[resource.{name}]\n{prefer}\n[[resource.{name}.volume]]\nid = 0\ndisk = '/{name}'\n\
                     meta = '/{name}.md'\n[resource.{name}.guest]\ndomain = '{name}'\n{rule}\n"
                );
            }
            let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
            let found = parse(&[SourceFile { kind, path, text }]);
            let found = found.map_or_else(|errors| errors, |it| it.warnings);
            let said: String = found.into_iter().map(|it| it.message).collect();
            assert!(said.contains(wanted), "{rules:?}: {said}");
            assert_eq!(said.is_empty(), wanted.is_empty(), "{rules:?}: {said}");
        }
    }
}
