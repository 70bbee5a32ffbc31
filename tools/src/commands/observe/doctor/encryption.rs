//! The check of `twinadm doctor` that a volume which lies on dm-crypt on one host does so on the other one, too.
//! Otherwise replication copies its data to a disk in clear text. A [`Check`] has the problems found (*findings*), and
//! a summary that is printed if there are none.

use std::collections::{BTreeMap, BTreeSet};

use twinblk_api::{Code, ErrorReport};

use super::judge::{Check, Facts, data_hosts};
use crate::client;
use crate::context::Context;
use twinblk_host::rpc;

/// A host, and whether each of its volumes is encrypted, as far as it knows.
struct Host<'a> {
    name: &'a str,
    volumes: BTreeMap<String, Option<bool>>,
}

/// Asks each data host which of its volumes are encrypted, and compares the answers; `None` if no host reports a
/// volume. A host that does not answer leaves its volumes unknown.
pub(super) fn check(context: &Context, facts: &Facts) -> Option<Check> {
    let hosts = data_hosts(&facts.reports()).into_iter().map(|host| {
        let name = host.daemon.node.as_str();
        let volumes = client::send(context, Some(name), rpc::encryption()).unwrap_or_default();
        Host { name, volumes }
    });
    compare(&Vec::from_iter(hosts))
}

fn compare(hosts: &[Host<'_>]) -> Option<Check> {
    let volumes = BTreeSet::from_iter(hosts.iter().flat_map(|host| host.volumes.keys()));
    let (mut both, mut neither, mut unknown, mut findings) = (0, 0, 0, Vec::new());
    for &volume in &volumes {
        let hosts_where = |is_encrypted: bool| {
            let is_match = |host: &&Host<'_>| host.volumes.get(volume) == Some(&Some(is_encrypted));
            Vec::from_iter(hosts.iter().filter(is_match).map(|host| host.name))
        };
        match (hosts_where(true).as_slice(), hosts_where(false).as_slice()) {
            ([_, _], []) => both += 1,
            ([], [_, _]) => neither += 1,
            ([encrypted], [plain]) => findings.push(finding(volume, encrypted, plain)),
            _ => unknown += 1,
        }
    }
    let counts = [
        (both, "encrypted on both hosts"),
        (neither, "in clear text on both hosts"),
        (unknown, "not known for one host or both"),
    ];
    let shown = counts.iter().filter(|entry| entry.0 > 0);
    let shown = Vec::from_iter(shown.map(|(count, words)| format!("{count} {words}")));
    let summary = format!("volumes: {}", shown.join(", "));
    (!volumes.is_empty()).then(|| Check::new("encryption", summary, findings))
}

/// The finding for a volume that is encrypted on one host only. It is a note, which does not change the exit code: one
/// host may stand in a safer place, or have self-encrypting disks.
fn finding(volume: &str, encrypted: &str, plain: &str) -> ErrorReport {
    let what = format!("{volume} is encrypted on {encrypted}, but not on {plain}");
    let why = format!(
        "not all of its disks on {plain} are on dm-crypt: whoever takes them can read the data, unless they encrypt \
         by themselves"
    );
    let next =
        format!("on {plain}, with a pool on LUKS: twinadm replace-disk {volume} --pool POOL --yes");
    Code::EncryptionDiffers.error(what, why).next(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &'static str, volumes: &[Option<bool>]) -> Host<'static> {
        let named = volumes.iter().enumerate();
        let named = named.map(|(number, it)| (format!("vm-web/{number}"), *it));
        Host {
            name,
            volumes: named.collect(),
        }
    }

    #[test]
    fn each_volume_that_only_one_host_encrypts_is_a_note() {
        let check = compare(&[
            host("kvm-a", &[Some(true), Some(true), Some(false)]),
            host("kvm-b", &[Some(false), Some(true), Some(true)]),
        ]);
        let findings = check.unwrap().findings;
        let found = findings.iter().map(|it| (it.what.as_str(), it.exit));
        let wanted = [
            ("vm-web/0 is encrypted on kvm-a, but not on kvm-b", 0),
            ("vm-web/2 is encrypted on kvm-b, but not on kvm-a", 0),
        ];
        assert_eq!(Vec::from_iter(found), wanted);
        assert!(findings[0].next[0].starts_with("on kvm-b"));
    }

    #[test]
    fn a_locked_disk_or_an_older_daemon_counts_neither_as_encrypted_nor_as_clear_text() {
        let words = |theirs: &[Option<bool>]| {
            let own = host("kvm-a", &[Some(true), Some(false), Some(true)]);
            let check = compare(&[own, host("kvm-b", theirs)]).unwrap();
            assert!(check.findings.is_empty());
            check.summary
        };
        assert_eq!(
            words(&[Some(true), Some(false), None]),
            "volumes: 1 encrypted on both hosts, 1 in clear text on both hosts, 1 not known for one host or both"
        );
        assert_eq!(words(&[]), "volumes: 3 not known for one host or both");
        assert!(compare(&[host("kvm-a", &[]), host("kvm-b", &[])]).is_none());
    }
}
