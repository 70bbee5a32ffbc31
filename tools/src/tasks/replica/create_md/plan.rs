//! Plans `twinadm create-md` for one replica: locks and examines its disks and its metadata area, decides what to
//! write, and refuses what would lose data. Writes nothing.
//!
//! If an administrator has typed the command (`terms.typed`), all checks against data loss run here. Other commands
//! that create metadata have made those checks themselves. A resource is "founded" once it has been served; a new
//! replica of it is then overwritten by a resync.

use twinblk_api::ErrorReport;

use super::decide::{MetaFacts, Recipe, Sizes, check_founded, decide, sizes};
use super::forgotten::Forgotten;
use super::overwritten::{Fate, check_disks, check_internal_meta_disk_empty, holds_data};
use super::probe::{Disk, Meta};
use super::{CreateTerms, KnownContent, ReplicaToCreate, fingerprint};
use crate::client::standing::{Standing, agreed_size, stored_size, was_ever_served};
use crate::context::Context;

/// The disks of a replica and its metadata area. They stay locked while this exists.
pub(super) struct LockedStorage {
    pub(super) disks: Vec<Disk>,
    sizes: Sizes,
    /// The opened metadata area.
    pub(super) meta: Meta,
    /// The length and content of the metadata area.
    pub(super) area: MetaFacts,
}

impl LockedStorage {
    /// Opens and locks the disks and the metadata area, and checks their sizes.
    pub(super) fn look(
        context: &Context,
        to: &ReplicaToCreate<'_>,
        terms: CreateTerms<'_>,
    ) -> Result<Self, ErrorReport> {
        let wanted = &to.wanted;
        let disks = wanted.volumes.iter();
        let disks: Vec<_> = disks
            .map(|volume| Disk::open(&volume.disk, wanted.place.before(&volume.disk)))
            .collect::<Result<_, _>>()?;
        let meta = Meta::open(&wanted.place)?;
        let facts: Vec<_> = disks.iter().map(Disk::facts).collect();
        let sizes = sizes(wanted, &facts)?;
        // If the daemon does not run, read the recorded size from its state directory. That is needed only for internal
        // metadata, which at a wrong offset would lie in the guest's data.
        let stored = || {
            let typed = terms.typed.filter(|_| wanted.place.is_internal())?;
            let replica = (to.resource, wanted.node);
            stored_size(&typed.state_dir.state_dir, to.config, replica)
        };
        let founded = agreed_size(context, &to.resource.name).or_else(stored);
        check_founded(wanted, sizes, founded)?;
        let area = meta.facts(sizes.meta)?;
        Ok(Self {
            disks,
            sizes,
            meta,
            area,
        })
    }
}

/// The metadata that will be written, and what becomes of what was there.
pub(super) struct Plan<'c> {
    pub(super) recipe: Recipe,
    /// The replica whose metadata are overwritten.
    pub(super) forgotten: Option<Forgotten<'c>>,
    /// What becomes of the data on the disks.
    pub(super) fate: Fate,
}

impl<'c> Plan<'c> {
    /// Decides what to write, and makes the checks against data loss.
    pub(super) fn new(
        context: &Context,
        to: &ReplicaToCreate<'c>,
        terms: CreateTerms<'_>,
        found: &LockedStorage,
    ) -> Result<Self, ErrorReport> {
        let (config, resource, wanted) = (to.config, to.resource, &to.wanted);
        let LockedStorage { disks, area, .. } = found;
        let facts = &Vec::from_iter(disks.iter().map(Disk::facts));
        // Refuse internal metadata on a new resource's disk that has data. This comes before `decide`, which would
        // advise erasing the area.
        if let Some(typed) = terms.typed.filter(|_| !area.has_ours()) {
            let replica = (resource, wanted.node);
            if !was_ever_served(context, &typed.state_dir.state_dir, config, replica) {
                check_internal_meta_disk_empty(wanted)?;
            }
        }
        let mut recipe = decide(wanted, found.sizes, facts, area, terms.may_forget)?;
        let forgotten = recipe.forget.then(|| Forgotten::of(to, area));
        if let (Some(forgotten), Some(typed)) = (&forgotten, terms.typed) {
            forgotten.check(context, to, typed)?;
        }
        let fate = match terms.holds {
            // Nothing is copied to a disk that is said to hold the same already.
            KnownContent::Same => Fate::Kept,
            _ => fate_of(context, to, terms),
        };
        if let Some(typed) = terms.typed {
            let force = if typed.force { " --force" } else { "" };
            let again = format!("twinadm create-md {}{force}", resource.name);
            check_disks(to, fate, (&again, &typed.yes_overwrite), None)?;
            let given_up = (typed.yes_overwrite.as_slice(), typed.force);
            recipe.protects = fate == Fate::Kept && holds_data(wanted, disks, given_up)?;
        }
        // A resync may overwrite unrecognized data without a further question if that was checked or allowed here.
        recipe.is_expendable = match terms.typed {
            Some(typed) => {
                fate == Fate::Overwritten || (typed.force && !typed.yes_overwrite.is_empty())
            }
            None => terms.holds != KnownContent::Data,
        };
        // If the caller says what the disks hold, zeroes are data like any other. With `Same` the other disk may hold
        // data that this one has lost.
        recipe.zero_proven &=
            matches!(terms.holds, KnownContent::Unknown | KnownContent::LeftOvers);
        if terms.holds == KnownContent::Same {
            recipe.same = Some(fingerprint::of_disks(wanted, disks)?);
        }
        Ok(Self {
            recipe,
            forgotten,
            fate,
        })
    }
}

/// Whether a resync will overwrite the disks: it does if the resource was served before, unless this replica is
/// `alone`, the only up-to-date one. Such a replica is refused at attach with new metadata (E0429), so nothing is
/// copied over it. The result is always `Kept` if another command calls, which checks the disks itself.
fn fate_of(context: &Context, to: &ReplicaToCreate<'_>, terms: CreateTerms<'_>) -> Fate {
    let Some(typed) = terms.typed else {
        return Fate::Kept;
    };
    let (state_dir, replica) = (&typed.state_dir.state_dir, (to.resource, to.wanted.node));
    let alone =
        Standing::of(context, state_dir, to.config, replica).is_some_and(|standing| standing.alone);
    match !alone && was_ever_served(context, state_dir, to.config, replica) {
        true => Fate::Overwritten,
        false => Fate::Kept,
    }
}
