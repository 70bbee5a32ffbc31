//! For the report of `twinadm import-drbd`: the *fate* of each DRBD option. It is mapped to a twinblk setting, dropped
//! as unnecessary, or refused because it has no equivalent. This table has only the wording; `options.rs` converts the
//! values, and reports as an [`Effect`] whether a mapped option was really applied.

use super::options::Effect;
use Fate::{Dropped, Mapped, Refused};

/// What becomes of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It has a counterpart. Other code writes that into the new files, if it differs from the default.
    Mapped(&'static str),
    /// It is not needed, for this reason.
    Dropped(&'static str),
    /// It did something that cannot be taken over. Says what to do instead.
    Refused(&'static str),
}

/// Each entry has a section of DRBD's configuration, names of options in it, and their fate. The empty section stands
/// for statements outside the option sections. A name that ends with `*` stands for all options with that beginning,
/// and the first entry that matches counts.
const FATES: &[(&str, &[&str], Fate)] = &[
    (
        "global",
        &["*"],
        Dropped("it only concerns DRBD's own programs"),
    ),
    (
        "",
        &["require-drbd-module-*"],
        Dropped("it only concerns DRBD's own programs"),
    ),
    ("", &["node-id"], Dropped("nodes are known by their names")),
    (
        "",
        &["sdp", "ssocks", "sci"],
        Dropped("twinblk uses TCP at the same IP address"),
    ),
    // A resource with `allow-two-primaries yes` is refused as a whole, so this entry is for the cases in which the
    // option has no effect.
    (
        "net",
        &["allow-two-primaries"],
        Dropped("only one node serves a volume at a time"),
    ),
    (
        "net",
        &["protocol"],
        Mapped("`protocol` of each resource, where it is not C"),
    ),
    (
        "net",
        &["verify-alg"],
        Mapped("twinadm verify; there is no algorithm to choose"),
    ),
    (
        "net",
        &["csums-alg"],
        Mapped("[resync] checksum-first, for all resources"),
    ),
    (
        "net",
        &["csums-after-crash-only"],
        Dropped("after a crash blocks are always compared before they are copied"),
    ),
    (
        "net",
        &["shared-secret", "cram-hmac-alg", "tls*"],
        Dropped("the nodes get keys of their own: twinadm init, then twinadm join"),
    ),
    (
        "net",
        &["after-sb-*", "always-asbp", "rr-conflict"],
        Dropped(
            "no replica is discarded automatically; the newest one is on record: twinadm split-brain",
        ),
    ),
    (
        "net",
        &["fencing"],
        Dropped("leases fence the data, guardians the guests; there is nothing to configure"),
    ),
    (
        "net",
        &["ping-*", "socket-check-timeout"],
        Dropped("[quorum] timing sets all deadlines of heartbeats at once"),
    ),
    (
        "net",
        &["timeout", "connect-int", "ko-count"],
        Dropped("[net] timeout has a default, and the other deadlines of a link are fixed"),
    ),
    (
        "net",
        &["data-integrity-alg"],
        Dropped("everything that is sent has a checksum"),
    ),
    (
        "net",
        &["on-congestion"],
        Mapped("`policy` in [resource.NAME.congestion] under protocol A"),
    ),
    (
        "net",
        &["congestion-*"],
        Dropped("`bytes` and `age` of [resource.NAME.congestion] say when, and have defaults"),
    ),
    (
        "net",
        &[
            "max-*",
            "sndbuf-size",
            "rcvbuf-size",
            "unplug-watermark",
            "tcp-cork",
            "use-rle",
            "transport",
            "load-balance-paths",
            "allow-remote-read",
            "rdma-*",
        ],
        Dropped("twinblk chooses this automatically"),
    ),
    (
        "disk",
        &["al-extents"],
        Mapped("`al-extents` beside volume 0"),
    ),
    (
        "disk",
        &["disk-timeout"],
        Mapped("`disk-timeout` beside volume 0"),
    ),
    (
        "disk",
        &["c-max-rate", "resync-rate"],
        Mapped("[resync] max-rate"),
    ),
    (
        "disk",
        &["c-*"],
        Dropped("a resync slows down when guests wait too long: [resync] guest-latency-target"),
    ),
    (
        "disk",
        &["resync-after"],
        Dropped("[resync] parallel and `priority` of the resources set the order"),
    ),
    (
        "disk",
        &["on-io-error"],
        Dropped("a disk that fails is detached, and the other node's disk is used"),
    ),
    (
        "disk",
        &["size"],
        Dropped("DRBD's metadata says how large each device is"),
    ),
    (
        "disk",
        &["fencing"],
        Dropped("leases fence the data, guardians the guests; there is nothing to configure"),
    ),
    (
        "disk",
        &["disk-barrier", "disk-flushes", "disk-drain", "md-flushes"],
        Dropped("a flush always reaches the disk; a cache with a battery makes it cheap"),
    ),
    (
        "disk",
        &["al-updates"],
        Mapped("`no` is `al-extents = 0` beside volume 0"),
    ),
    (
        "disk",
        &["verify-alg", "csums-alg", "use-rle"],
        Dropped("it belongs in `net` since DRBD 8.4"),
    ),
    (
        "disk",
        &[
            "read-balancing",
            "rs-discard-granularity",
            "discard-zeroes-if-aligned",
            "disable-write-same",
            "max-bio-bvecs",
            "bitmap",
            "cpu-mask",
            "block-size",
        ],
        Dropped("twinblk chooses this automatically"),
    ),
    (
        "options",
        &["on-no-quorum"],
        Mapped("[quorum] on-no-quorum"),
    ),
    (
        "options",
        &["quorum"],
        Dropped("a majority of the voters always decides"),
    ),
    (
        "options",
        &["quorum-minimum-redundancy"],
        Refused(
            "guests go on with one up-to-date copy, and nothing can make them wait for a second one; `twinadm status` \
             and the alerts say so",
        ),
    ),
    (
        "options",
        &["auto-promote"],
        Dropped("opening a volume does not promote it: twinadm primary, or a takeover, does"),
    ),
    ("options", &["*"], Dropped("twinblk has no such option")),
    ("startup", &["become-primary-on"], Mapped("`prefer`")),
    (
        "startup",
        &["*"],
        Dropped("a node that starts waits for the voters, not for a fixed time"),
    ),
    (
        "handlers",
        &["fence-peer", "unfence-peer", "before-resync-source"],
        Refused(
            "twinblk does fencing and snapshots around a resync itself; for other programs: /usr/share/doc/twinblk/hooks.md",
        ),
    ),
    (
        "handlers",
        &["before-resync-target", "after-resync-target"],
        Refused(
            "for snapshots around a resync: resync-snapshot = \"lvm\" in the resource; for other programs: \
             /usr/share/doc/twinblk/hooks.md",
        ),
    ),
    (
        "handlers",
        &["*"],
        Refused(
            "twinblk can call programs when the status changes, under other names: /usr/share/doc/twinblk/hooks.md",
        ),
    ),
];

/// What becomes of an option; `None` if it is unknown.
pub(super) fn fate(section: &str, key: &str) -> Option<Fate> {
    let fits = |name: &&str| match name.strip_suffix('*') {
        Some(begin) => key.starts_with(begin),
        None => *name == key,
    };
    let found = FATES
        .iter()
        .find(|(of, names, _)| *of == section && names.iter().any(fits));
    found.map(|(_, _, fate)| *fate)
}

/// Why a setting that has a counterpart is not taken over; `None` if it is.
pub(super) fn reason(effect: Effect) -> Option<&'static str> {
    Some(match effect {
        Effect::Applied => return None,
        Effect::Overridden => {
            "another section overrides it, or it applies to nothing that is imported"
        }
        Effect::ControllerOn => "it does not limit DRBD either, unless c-plan-ahead is 0",
        Effect::ControllerOff => "it has no effect with c-plan-ahead 0",
        Effect::QuorumOff => {
            "it has no effect while `quorum` is off; without quorum twinblk suspends I/O"
        }
        Effect::Synchronous => "it only applies to protocol A",
        Effect::LogOff => "`al-updates no` switches the activity log off",
        Effect::NoSingleNode => "`prefer` needs the name of one of the two data nodes",
        Effect::DiffersInResource => {
            "a resource has one value for all hosts and volumes, and that of another one was taken"
        }
        Effect::DiffersInCluster => {
            "the cluster has one value, and resources or hosts differ: the fastest resync and suspend-io are taken"
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_is_found_before_what_stands_for_many() {
        assert_eq!(
            fate("disk", "c-max-rate"),
            Some(Mapped("[resync] max-rate"))
        );
        assert!(matches!(fate("disk", "c-fill-target"), Some(Dropped(_))));
        assert!(matches!(fate("handlers", "split-brain"), Some(Refused(_))));
        let redundancy = fate("options", "quorum-minimum-redundancy");
        assert!(matches!(redundancy, Some(Refused(_))));
        assert_eq!(fate("net", "frobnicate"), None);
        assert_eq!(fate("", "c-max-rate"), None);
    }
}
