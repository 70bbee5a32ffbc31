//! The snapshots of a resource as both hosts report them, and the lookup of one by its name.
//!
//! Each host keeps its own copy of a snapshot; the two copies share an id. A host that was away may lack a copy, or may
//! have a different snapshot under the same name.

use twinblk_api::{Code, ErrorReport, SnapshotInfo, rfc3339_seconds};

/// The snapshots of a resource on both hosts.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    /// The node whose daemon answers here.
    pub(crate) here: String,
    /// Each copy with its node, oldest first.
    pub(crate) copies: Vec<(String, SnapshotInfo)>,
    /// The nodes that do not answer, or are too old.
    pub(crate) away: Vec<String>,
}

impl Listing {
    /// This host's copy, if it is usable.
    pub(crate) fn local(&self, name: &str) -> Option<&SnapshotInfo> {
        let own = self.named(name).find(|(node, _)| *node == self.here);
        own.map(|(_, info)| info)
            .filter(|copy| copy.state.is_usable())
    }

    /// The copies with this name, each with its node.
    pub(crate) fn named(&self, name: &str) -> impl Iterator<Item = &(String, SnapshotInfo)> {
        let name = name.to_owned();
        self.copies
            .iter()
            .filter(move |(_, copy)| copy.name == name)
    }

    /// The other host's copy of the same snapshot, if it is usable.
    pub(super) fn twin(&self, info: &SnapshotInfo) -> Option<&(String, SnapshotInfo)> {
        self.copies
            .iter()
            .find(|(node, copy)| *node != self.here && copy.id == info.id && copy.state.is_usable())
    }

    /// Both hosts' copies of `name`, if they are different snapshots. That happens when the name is used again while
    /// one host is away. Nothing tells which is the later one, since a clock may have been wrong.
    pub(super) fn namesakes(&self, name: &str) -> Option<[&(String, SnapshotInfo); 2]> {
        // A damaged record has no id.
        let mut copies = self.named(name).filter(|(_, copy)| !copy.id.is_empty());
        let (one, other) = (copies.next()?, copies.next()?);
        (one.1.id != other.1.id).then_some([one, other])
    }

    /// Refuses if both hosts have a usable snapshot of this name, but not the same. `what` is the headline of the
    /// refusal.
    pub(super) fn check_unambiguous(
        &self,
        resource: &str,
        name: &str,
        what: &str,
    ) -> Result<(), ErrorReport> {
        let both = self.namesakes(name);
        let Some(both) = both.filter(|both| both.iter().all(|(_, copy)| copy.state.is_usable()))
        else {
            return Ok(());
        };
        let [one, other] = both.map(|(node, copy)| {
            format!("{node} has one dated {}", rfc3339_seconds(copy.unix_millis))
        });
        let why = format!("two snapshots have that name: {one}, and {other}");
        let steps = both.map(|(node, _)| {
            format!(
                "to remove the one of {node}: twinadm snapshot remove {resource} {name} --on {node}"
            )
        });
        let look = format!(
            "to see the data of one, on its host: twinadm snapshot clone {resource} {name} NEW"
        );
        Err(Code::SnapshotExists
            .error(what, why)
            .steps(steps)
            .next(look))
    }

    /// Whether the copy `info` lacks the guest's saved definition, UEFI variables and TPM state, while the other host's
    /// copy of the same snapshot has them.
    pub(super) fn lacks_guest_state(&self, info: &SnapshotInfo) -> bool {
        let mut copies = self.named(&info.name).map(|(_, copy)| copy);
        !info.has_guest_state && copies.any(|copy| copy.id == info.id && copy.has_guest_state)
    }

    /// This host's copy of a snapshot, or why it cannot be used.
    pub(super) fn usable(&self, resource: &str, name: &str) -> Result<&SnapshotInfo, ErrorReport> {
        self.local(name).ok_or_else(|| {
            let copies = self.named(name);
            let states = Vec::from_iter(
                copies.map(|(node, copy)| format!("{} on {node}", copy.state.word())),
            );
            if states.is_empty() {
                return self.missing(resource, name);
            }
            let what = format!("{} has no usable copy of the snapshot {name}", self.here);
            let why = format!("it is {}", states.join(", and "));
            let clone = format!("twinadm snapshot clone {resource} {name} NEW");
            let next = format!("a host with a usable copy can clone it: {clone}");
            Code::NoSuchSnapshot.error(what, why).next(next)
        })
    }

    pub(super) fn missing(&self, resource: &str, name: &str) -> ErrorReport {
        let why = match self.away.first() {
            Some(node) => format!("{} has none of that name, and {node} is away", self.here),
            None => "neither host has one of that name".to_owned(),
        };
        Code::NoSuchSnapshot
            .error(format!("{resource} has no snapshot {name}"), why)
            .next(format!("twinadm snapshot list {resource}"))
    }
}
