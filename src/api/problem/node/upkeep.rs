//! Rules that find a node's housekeeping problems: a voter whose disk cannot record quorum votes, a copied arbitrator,
//! an unfinished replacement of the cluster's keys, an expiring certificate, and configuration files that are not used.
//!
//! Each rule is a pure function of the node's status. A problem keeps the general advice of its error id, unless the
//! advice has to name a node. `advice!` then builds it from prose and `[node => "command"]`.
//!
//! The arbitrator is the third voter, which holds no data. A copy of it, such as a restored virtual machine, may have
//! forgotten votes that it has cast, so the hosts ignore it until an operator readmits it.

use crate::problem::advice::advice;
use crate::{
    AilingStore, ArbitratorStatus, CertificateStatus, ClusterStatus, Code, Place, Problem,
    UnusedFile,
};
use replicator::types::Ailment;

/// A certificate is reported this long before it expires. That leaves time for a manual renewal, while automatic
/// renewals happen at least four weeks before the expiry and so cause no warning.
const EXPIRES_SOON_SECONDS: u64 = 21 * 86_400;

/// A short-lived certificate becomes a problem only in the last quarter of its lifetime, since the usual programs renew
/// it after two thirds. This is the divisor.
const LAST_PART: u64 = 4;

pub(crate) fn all(node: &str, cluster: &ClusterStatus) -> Vec<Problem> {
    let arbitrator = cluster
        .arbitrator
        .as_ref()
        .and_then(|voter| arbitrator_copied(node, voter));
    let certificate = cluster
        .nbd_certificate
        .as_ref()
        .and_then(|own| certificate_expires(node, own));
    let single = [arbitrator, certificate, old_keys_accepted(node, cluster)];
    let ailing = cluster.ailing_stores.iter().map(voter_ailing);
    let files = cluster
        .unused_files
        .iter()
        .map(|file| file_unused(node, file));
    single
        .into_iter()
        .flatten()
        .chain(ailing)
        .chain(files)
        .collect()
}

fn file_unused(node: &str, unused: &UnusedFile) -> Problem {
    let UnusedFile { file, message, .. } = unused;
    let (id, verb) = match unused.refused {
        true => (Code::FileRefused, "refuses"),
        false => (Code::FileIgnored, "ignores"),
    };
    Problem::new(id, format!("{node} {verb} {file}: {message}"))
        .why("after a reboot it would serve no resource of that file")
}

fn voter_ailing(AilingStore { node, ailment }: &AilingStore) -> Problem {
    Problem::new(
        Code::VoterAiling,
        format!("the disk on which {node} records its votes {ailment}"),
    )
    .why(match ailment {
        Ailment::Full => "it has no vote on new resources",
        Ailment::Hangs | Ailment::Fails => "it cannot vote, so the loss of another node holds I/O",
    })
    .steps([advice!(
        "repair that disk, or free space on it; the log of {node} says more"
    )])
}

fn arbitrator_copied(node: &str, arbitrator: &ArbitratorStatus) -> Option<Problem> {
    let name = &arbitrator.node;
    let (what, why) = if arbitrator.two_run {
        (
            format!("two copies of the arbitrator {name} run"),
            "each host could get a majority from a different copy, and both would become Primary",
        )
    } else if arbitrator.from_copy {
        (
            format!("{node} ignores the arbitrator {name}"),
            "it runs from an older copy of its state directory or machine, so it has no vote",
        )
    } else {
        return None;
    };
    let choose =
        (arbitrator.two_run).then(|| advice!("switch off the one that is not needed, for good"));
    let renew = [
        advice!("on {name}: " [name.as_str() => "systemctl stop twinblk-arbitrator && rm /var/lib/twinblk/voter-store && \
                                                 systemctl start twinblk-arbitrator"]
            "; if it serves several clusters, use the state directory of this one \
             (/usr/share/doc/twinblk/arbitrator.md)"),
        advice!("then, on a data node: " [Place::Chosen => "twinadm voter readmit {name}"]),
    ];
    Some(
        Problem::new(Code::ArbitratorCopied, what)
            .why(why)
            .steps(choose.into_iter().chain(renew)),
    )
}

fn certificate_expires(node: &str, certificate: &CertificateStatus) -> Option<Problem> {
    let date = certificate.expires.split('T').next().unwrap_or_default();
    let soon = EXPIRES_SOON_SECONDS.min(certificate.valid_seconds / LAST_PART);
    let (id, verb, why) = match certificate.remaining_seconds {
        0 => (
            Code::CertificateExpired,
            "expired",
            "clients refuse it, so none can connect by TCP",
        ),
        left if left < soon => (
            Code::CertificateExpires,
            "expires",
            "from then on no client can connect by TCP",
        ),
        _ => return None,
    };
    Some(
        Problem::new(
            id,
            format!("the certificate of {node} for NBD over TCP {verb} on {date}"),
        )
        .why(why),
    )
}

fn old_keys_accepted(node: &str, cluster: &ClusterStatus) -> Option<Problem> {
    let missing = cluster.without_new_keys.join(", ");
    let joins = cluster.without_new_keys.iter().map(|other| {
        advice!("on the node that began the rotation: " [Place::Chosen => "twinadm init --token {other}"]
            "; then, on {other}, with the token that this prints: " [other.as_str() => "twinadm join TOKEN"])
    });
    let finish = advice!("if {missing} is lost or stolen, on each of the others: "
        [Place::Chosen => "twinadm identity finish --yes"]);
    (!missing.is_empty()).then(|| {
        Problem::new(Code::OldKeysAccepted, format!(
            "{node} still accepts the old keys, since it has not heard {missing} with the new ones"
        )).why("until then, anybody who has an old key can act as a node").steps(joins.chain([finish]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Status;
    use crate::samples::healthy;

    /// The ids of all problems, and the sentences of those that are described.
    fn found(change: impl FnOnce(&mut ClusterStatus)) -> (Vec<Code>, String) {
        let mut status = healthy();
        change(&mut status.cluster);
        let Status { node, cluster, .. } = status.concluded();
        let ids: Vec<_> = cluster
            .node_problems
            .iter()
            .map(|problem| problem.id)
            .collect();
        assert_eq!(usize::try_from(cluster.problems).unwrap(), ids.len());
        let described = all(&node, &cluster);
        let sentences: Vec<_> = described.into_iter().map(|it| it.what).collect();
        (ids, sentences.join("; "))
    }

    /// Story: the certificate was made for 825 days, and nobody remembers where. A live guest on another machine keeps
    /// its connection, and loses its disk at the next failover.
    #[test]
    fn a_certificate_is_a_problem_three_weeks_before_it_expires() {
        const EXPIRES: u64 = 1_795_291_451;
        let at = |seconds: u64| {
            let valid = EXPIRES - 825 * 86_400..EXPIRES;
            let certificate = CertificateStatus::new(&valid, seconds * 1000);
            found(|it| it.nbd_certificate = Some(certificate))
        };
        assert_eq!(at(EXPIRES - 21 * 86_400), (Vec::new(), String::new()));
        let text = "the certificate of kvm-a for NBD over TCP expires on 2026-11-21";
        assert_eq!(
            at(EXPIRES - 21 * 86_400 + 1),
            (vec![Code::CertificateExpires], text.to_owned())
        );
        assert_eq!(at(EXPIRES - 1).0, [Code::CertificateExpires]);
        for seconds in [EXPIRES, EXPIRES + 86_400] {
            let (ids, text) = at(seconds);
            assert_eq!(ids, [Code::CertificateExpired]);
            assert!(text.contains("expired on 2026-11-21"), "{text}");
        }
    }

    /// Story: an authority issues certificates for a day, and a program renews each after 16 hours. The cluster must
    /// not look degraded all the time.
    #[test]
    fn a_certificate_that_is_renewed_in_time_is_no_problem_however_short_it_is_valid() {
        let ids = |valid: u64, left: u64| {
            let certificate = CertificateStatus::new(&(0..valid), (valid - left) * 1000);
            found(|it| it.nbd_certificate = Some(certificate)).0
        };
        let (hour, day) = (3600, 86_400);
        for (valid, renewed, late) in [(day, 8 * hour, 5 * hour), (90 * day, 30 * day, 20 * day)] {
            assert!(ids(valid, renewed).is_empty(), "{valid}");
            assert_eq!(ids(valid, late), [Code::CertificateExpires], "{valid}");
        }
    }

    /// Story: a host was stolen and all keys were replaced, but nobody said that this host will not come back.
    #[test]
    fn old_keys_that_are_still_accepted_are_a_problem() {
        let waiting = found(|it| it.without_new_keys = vec!["kvm-b".to_owned()]);
        let text =
            "kvm-a still accepts the old keys, since it has not heard kvm-b with the new ones";
        assert_eq!(waiting, (vec![Code::OldKeysAccepted], text.to_owned()));
    }

    /// Story: the arbitrator's machine was put back to a backup. It runs, so "bring it back" would help nobody.
    #[test]
    fn an_arbitrator_that_was_copied_is_not_called_silent() {
        let restored = found(|it| {
            let arbitrator = it.arbitrator.as_mut().unwrap();
            (arbitrator.seen, arbitrator.from_copy) = (false, true);
        });
        let text = "kvm-a ignores the arbitrator arb".to_owned();
        assert_eq!(restored, (vec![Code::ArbitratorCopied], text));
        let doubled = found(|it| it.arbitrator.as_mut().unwrap().two_run = true);
        let text = "two copies of the arbitrator arb run".to_owned();
        assert_eq!(doubled, (vec![Code::ArbitratorCopied], text));
        let silent = found(|it| it.arbitrator.as_mut().unwrap().seen = false);
        assert_eq!(silent, (vec![Code::ArbitratorLost], String::new()));
    }
}
