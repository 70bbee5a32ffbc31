//! The copies of a resource's snapshots on both hosts.

use replicator::admin::{ErrorId, ErrorReport, SnapshotInfo};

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
        own.map(|(_, info)| info).filter(|it| it.state.is_usable())
    }

    pub(super) fn named(&self, name: &str) -> impl Iterator<Item = &(String, SnapshotInfo)> {
        let name = name.to_owned();
        self.copies.iter().filter(move |(_, it)| it.name == name)
    }

    /// The other host's copy of the same snapshot, if it is usable.
    pub(super) fn twin(&self, info: &SnapshotInfo) -> Option<&(String, SnapshotInfo)> {
        self.copies
            .iter()
            .find(|(node, it)| *node != self.here && it.id == info.id && it.state.is_usable())
    }

    /// The host with a later snapshot of the same name. A host that is away cannot keep a name from being used again.
    pub(super) fn host_of_newer(&self, info: &SnapshotInfo) -> Option<&String> {
        // A damaged record has neither id nor time.
        let is_newer = |copy: &SnapshotInfo| {
            !info.id.is_empty() && copy.id != info.id && copy.unix_millis > info.unix_millis
        };
        let mut usable = self
            .named(&info.name)
            .filter(|(_, copy)| copy.state.is_usable());
        usable.find_map(|(node, copy)| is_newer(copy).then_some(node))
    }

    /// Whether only the other copy has the guest's state.
    pub(super) fn lacks_guest_state(&self, info: &SnapshotInfo) -> bool {
        !info.has_guest_state
            && self
                .named(&info.name)
                .any(|(_, copy)| copy.id == info.id && copy.has_guest_state)
    }

    /// This host's copy of a snapshot, or why it cannot be used.
    pub(super) fn usable(&self, resource: &str, name: &str) -> Result<&SnapshotInfo, ErrorReport> {
        self.local(name).ok_or_else(|| {
            let states = self
                .named(name)
                .map(|(node, it)| format!("{} on {node}", it.state.word()));
            let states: Vec<_> = states.collect();
            if states.is_empty() {
                return self.missing(resource, name);
            }
            let what = format!("{} has no usable copy of the snapshot {name}", self.here);
            ErrorReport::new(
            ErrorId::NoSuchSnapshot,
            what,
            format!("it is {}", states.join(", and ")),
        )
        .next(format!(
            "a host with a usable copy can clone it: twinadm snapshot clone {resource} {name} NEW"
        ))
        })
    }

    pub(super) fn missing(&self, resource: &str, name: &str) -> ErrorReport {
        let why = match self.away.first() {
            Some(node) => format!("{} has none of that name, and {node} is away", self.here),
            None => "neither host has one of that name".to_owned(),
        };
        ErrorReport::new(
            ErrorId::NoSuchSnapshot,
            format!("{resource} has no snapshot {name}"),
            why,
        )
        .next(format!("twinadm snapshot list {resource}"))
    }
}
