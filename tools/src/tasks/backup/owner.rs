//! Decides whether the backups in a directory belong to the resource that wants to use it. Does no I/O.
//!
//! A recovery drill that is set up from the saved configuration has the names, the directory and the schedule of the
//! real cluster. By names alone it would continue the real backups, and its retention would delete them. So a directory
//! belongs to the resource whose *identity* its newest backup records, and changes hands only by `backup --adopt` (B6).
//!
//! An identity is a set of random ids: those of the resource's data generation, its replicas, and the cluster's nodes.
//! A forced promotion, a new disk or a new node each change one of them, so two identities are compared by the ids that
//! they still share.

use twinblk_api::ResourceIdentity;
use twinblk_api::text::quoted;

use super::manifest::Manifest;

/// The resource that wants to use a directory.
#[derive(Clone, Copy)]
pub(super) struct Claimant<'a> {
    pub(super) cluster: &'a str,
    pub(super) resource: &'a str,
    /// `None` if the daemon's version reports no identity.
    pub(super) identity: Option<&'a ResourceIdentity>,
}

/// The other resource that a backup is of.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Foreign<'a> {
    #[error("{resource} in the cluster {cluster}")]
    OtherName { resource: &'a str, cluster: &'a str },
    #[error("another cluster, named {0}")]
    OtherCluster(&'a str),
    #[error("an earlier resource of that name in this cluster")]
    Predecessor,
}

impl Foreign<'_> {
    /// Whether `--adopt` may take the directory over. It may not if the resource's name differs, since a mistyped
    /// directory is then far more likely than a replaced resource.
    pub(super) fn is_adoptable(&self) -> bool {
        !matches!(self, Self::OtherName { .. })
    }
}

impl Claimant<'_> {
    /// The other resource that owns the directory; `None` if the claimant does. `manifests` are listed oldest first.
    ///
    /// The newest backup with an identity decides. A backup without one, from an older version, must have the
    /// claimant's names, and then leaves the decision to the backups before it: that version continued any chain
    /// without a check.
    pub(super) fn foreign_owner<'m>(self, manifests: &'m [Manifest]) -> Option<Foreign<'m>> {
        for manifest in manifests.iter().rev() {
            let Manifest {
                cluster, resource, ..
            } = manifest;
            match self.identity.zip(manifest.identity.as_ref()) {
                _ if resource != self.resource => {
                    return Some(Foreign::OtherName { resource, cluster });
                }
                Some((own, theirs)) if own.is_same_resource(theirs) => return None,
                Some((own, theirs)) if own.is_same_cluster(theirs) => {
                    return Some(Foreign::Predecessor);
                }
                None if cluster == self.cluster => {}
                _ => return Some(Foreign::OtherCluster(cluster)),
            }
        }
        None
    }

    /// The other resource that backup `number` was made of; `None` if it is the claimant's. Over the years all ids of a
    /// resource may change, so its identity at that time is traced back through the newer backups.
    pub(super) fn foreign_origin<'m>(
        self,
        manifests: &'m [Manifest],
        number: u32,
    ) -> Option<Foreign<'m>> {
        let (older, newer) =
            manifests.split_at(manifests.partition_point(|it| it.number <= number));
        let mut identity = self.identity;
        for earlier in newer.iter().rev().filter_map(|it| it.identity.as_ref()) {
            if identity.is_some_and(|it| it.is_same_resource(earlier)) {
                identity = Some(earlier);
            }
        }
        Claimant { identity, ..self }.foreign_owner(older)
    }
}

/// The next step for a resource that is to take over the backups in `directory`.
pub(super) fn how_to_adopt(resource: &str, directory: &str) -> String {
    format!(
        "if this resource replaces the other one, whose backups then count for its retention: \
         twinadm backup {resource} --to {} --adopt",
        quoted(directory)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Foreign::{OtherCluster, OtherName, Predecessor};
    use super::*;

    /// From a character each for the lineage, two replicas and three voters; `-` for none.
    fn ids(text: &str) -> Value {
        let ids = Vec::from_iter(text.chars().map(|id| (id != '-').then_some(id)));
        json!({ "lineage": ids[0], "replicas": ids[1..3], "voters": ids[3..] })
    }

    /// Each backup is a cluster's name, and its ids unless an older version has made it.
    fn chain(backups: &[(&str, Option<&str>)]) -> Vec<Manifest> {
        let manifest = |(number, (cluster, identity)): (u32, &(&str, Option<&str>))| {
            let manifest = json!({
                "schema": "", "number": number, "cluster": cluster, "resource": "db", "identity": identity.map(ids),
                "node": "a", "time": "", "consistency": "crash", "volumes": [],
            });
            serde_json::from_value(manifest).unwrap()
        };
        (1..).zip(backups).map(manifest).collect()
    }

    fn with_claimant<T>(own: &str, ask: impl FnOnce(Claimant<'_>) -> T) -> T {
        let identity = serde_json::from_value(ids(own)).unwrap();
        ask(Claimant {
            cluster: "site",
            resource: "db",
            identity: Some(&identity),
        })
    }

    #[test]
    fn a_resource_keeps_its_backups_through_repairs_and_no_namesake_gets_them() {
        let backups = chain(&[("site", Some("Lab123"))]);
        for (event, own, expected) in [
            ("all disks and nodes were replaced", "Lcd456", None),
            ("forced, and the lost host replaced", "Mcb423", None),
            ("forced as the only node left", "Mab-2-", None),
            ("removed and created again", "Mcd123", Some(Predecessor)),
            ("a second site", "Mcd456", Some(OtherCluster("site"))),
            (
                "a drill on copies of the disks",
                "Mab456",
                Some(OtherCluster("site")),
            ),
        ] {
            assert_eq!(
                with_claimant(own, |it| it.foreign_owner(&backups)),
                expected,
                "{event}"
            );
        }
        let alone = chain(&[("site", Some("La-1--"))]);
        assert!(with_claimant("Mc-4--", |it| it.foreign_owner(&alone)).is_some());
    }

    #[test]
    fn the_newest_identity_decides_and_older_versions_are_judged_by_name() {
        let (own, other) = (Some("Lab123"), Some("Mcd456"));
        for (backups, expected) in [
            (&[][..], None),
            (&[("site", None)], None),
            (&[("site", own), ("site", None)], None),
            (
                &[("site", other), ("site", None)],
                Some(OtherCluster("site")),
            ),
            (&[("old", None)], Some(OtherCluster("old"))),
            (&[("old", None), ("old", other), ("site", own)], None),
            (&[("site", own), ("new", other)], Some(OtherCluster("new"))),
        ] {
            let manifests = chain(backups);
            assert_eq!(
                with_claimant("Lab123", |it| it.foreign_owner(&manifests)),
                expected,
                "{backups:?}"
            );
        }
        let mut renamed = chain(&[("site", own)]);
        renamed[0].resource = "web".to_owned();
        let found = with_claimant("Lab123", |it| it.foreign_owner(&renamed));
        assert!(matches!(
            found,
            Some(OtherName {
                resource: "web",
                ..
            })
        ));
    }

    #[test]
    fn an_old_backup_is_known_through_the_newer_ones_but_an_adopted_one_stays_foreign() {
        let ids = ["Kxy789", "Lab123", "Lcd123", "Mcd123"];
        let backups = chain(&ids.map(|it| ("site", Some(it))));
        let origins = [1, 2, 3, 4]
            .map(|number| with_claimant("Mef123", |it| it.foreign_origin(&backups, number)));
        assert_eq!(origins, [Some(OtherCluster("site")), None, None, None]);
    }
}
