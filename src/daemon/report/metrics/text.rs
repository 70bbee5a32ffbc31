//! Metrics in Prometheus' text format 0.0.4: base units, and `_total` only on counters. A state has one series for
//! each possible value, of which exactly one is 1, so that no alert needs a magic number. Unknown values have no
//! series.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::ops::RangeInclusive;
use std::time::Duration;

use replicator::admin::{
    CompressionStatus, LatencyStatus, Metric, PeerStatus, PeerVolumeStatus, ResourceStatus, Status,
    StatusReport, VERIFY_DONE, VolumeStatus, unix_seconds,
};
use replicator::protocol::frame::PROTOCOL_VERSION;
use replicator::types::{CompressionState, ConnectionState, DiskState, ReplicationState, Role};

use super::About;
use crate::daemon::state::replicas::is_lost;

/// Encodes all numbers of `report`.
pub(super) fn encode(
    report: &StatusReport,
    about: About,
    last_backup: impl Fn(&str) -> Option<u64>,
) -> String {
    let (status, mut families) = (&report.status, Families::default());
    families.of_process(about);
    families.of_cluster(status);
    for resource in &status.resources {
        families.of_resource(resource, &status.node);
        families.of_compression(resource, &report.compression);
        if let Some(time) = last_backup(&resource.name) {
            let labels = [("resource", resource.name.as_str())];
            families.count(
                "twinblk_backup_last_success_timestamp_seconds",
                &labels,
                time,
            );
        }
    }
    families.to_string()
}

/// Upper bounds of the histogram buckets, as powers of two in microseconds: from 32 µs to 8.4 s. Their counts are
/// exact, since latencies are counted at four times this resolution.
const BUCKETS: RangeInclusive<u32> = 5..=23;

struct Family {
    metric: &'static Metric,
    /// Suffix of the metric's name, labels, and value of each sample.
    samples: Vec<(&'static str, String, f64)>,
}

/// Metric families in the order of their first sample. All samples of a family stand together, as the format
/// requires.
#[derive(Default)]
struct Families(Vec<Family>);

type Labels<'a> = &'a [(&'static str, &'a str)];

impl Families {
    fn put(&mut self, name: &'static str, labels: Labels<'_>, value: f64) {
        self.put_part(name, "", labels, value);
    }

    fn count(&mut self, name: &'static str, labels: Labels<'_>, value: u64) {
        self.put(name, labels, number(value));
    }

    fn put_part(
        &mut self,
        name: &'static str,
        suffix: &'static str,
        labels: Labels<'_>,
        value: f64,
    ) {
        let known = self.0.iter().position(|family| family.metric.name == name);
        let at = known.unwrap_or_else(|| {
            let metric = Metric::named(name).expect("a test has them all in the list");
            self.0.push(Family {
                metric,
                samples: Vec::new(),
            });
            self.0.len() - 1
        });
        let mut text = String::new();
        for (nr, (label, value)) in labels.iter().enumerate() {
            let comma = if nr == 0 { "" } else { "," };
            _ = write!(text, "{comma}{label}=\"{}\"", Escaped(value));
        }
        self.0[at].samples.push((suffix, text, value));
    }

    fn histogram(&mut self, name: &'static str, labels: Labels<'_>, counted: &LatencyStatus) {
        let mut labels = labels.to_vec();
        let bounds = BUCKETS.map(|power| Duration::from_micros(1 << power).as_secs_f64());
        for bound in bounds {
            let within = counted.buckets.iter().filter(|(below, _)| *below <= bound);
            let count = within.map(|(_, count)| count).sum();
            let text = bound.to_string();
            let mut labels = labels.clone();
            labels.push(("le", &text));
            self.put_part(name, "_bucket", &labels, number(count));
        }
        labels.push(("le", "+Inf"));
        self.put_part(name, "_bucket", &labels, number(counted.count));
        labels.pop();
        self.put_part(name, "_sum", &labels, counted.sum_seconds);
        self.put_part(name, "_count", &labels, number(counted.count));
    }

    fn of_process(&mut self, about: About) {
        let labels = [
            ("version", env!("CARGO_PKG_VERSION")),
            ("program", about.program),
            ("protocol", &PROTOCOL_VERSION.to_string()),
            (
                "commit",
                replicator::admin::version::commit().unwrap_or("unknown"),
            ),
        ];
        self.put("twinblk_build_info", &labels, 1.0);
        self.put("twinblk_start_time_seconds", &[], about.started);
    }

    fn of_cluster(&mut self, status: &Status) {
        let cluster = &status.cluster;
        let quorum = truth(cluster.quorum);
        self.put("twinblk_quorum", &[], quorum);
        let voters = f64::from(cluster.voters);
        self.put("twinblk_voters", &[], voters);
        let seen = f64::from(cluster.voters_seen);
        self.put("twinblk_voters_seen", &[], seen);
        let problems = f64::from(cluster.problems);
        self.put("twinblk_problems", &[], problems);
        self.of_problems(status);
        let peers = status.resources.iter().flat_map(|it| &it.peers);
        let peers = peers.map(|it| &it.node);
        let others: BTreeSet<_> = cluster
            .arbitrator
            .iter()
            .map(|it| &it.node)
            .chain(peers)
            .chain(cluster.other_nodes.iter().map(|it| &it.node))
            .filter(|name| **name != status.node)
            .collect();
        for peer in others {
            let differs = cluster.config_drift.contains(peer);
            self.put("twinblk_config_drift", &[("peer", peer)], truth(differs));
        }
        if let Some(leases) = &cluster.leases {
            self.put("twinblk_lease_least_seconds", &[], leases.least_day_seconds);
            self.count("twinblk_lease_narrow_total", &[], leases.narrow);
            self.histogram("twinblk_beacon_gap_seconds", &[], &leases.gaps);
        }
        let certificate = cluster.nbd_certificate.as_ref();
        let name = "twinblk_nbd_certificate_expiry_timestamp_seconds";
        self.moment(name, &[], certificate.map(|it| it.expires.as_str()));
        for ping in &cluster.ping {
            let labels = [("address", ping.address.as_str())];
            self.put("twinblk_ping_reached", &labels, truth(ping.reached));
        }
    }

    fn of_problems(&mut self, status: &Status) {
        self.put("twinblk_health", &[], f64::from(status.severity().level()));
        let problems = status.problems();
        // Problems with the same id, about two files for example, are one series.
        let series: BTreeSet<_> = problems
            .iter()
            .map(|it| {
                let resource = it.resource.as_deref();
                (resource.map(|name| (name, it.severity)), it.id.as_str())
            })
            .collect();
        for (resource, id) in series {
            match resource {
                Some((name, severity)) => {
                    let labels = [
                        ("resource", name),
                        ("id", id),
                        ("severity", severity.word()),
                    ];
                    self.put("twinblk_problem", &labels, 1.0);
                }
                None => self.put("twinblk_node_problem", &[("id", id)], 1.0),
            }
        }
    }

    fn of_resource(&mut self, resource: &ResourceStatus, node: &str) {
        let name = resource.name.as_str();
        let labels = [("resource", name)];
        self.put("twinblk_resource_up", &labels, truth(resource.up));
        let primary = resource.role == Some(Role::Primary);
        self.put("twinblk_resource_primary", &labels, truth(primary));
        if let Some(role) = resource.role {
            self.states(
                "twinblk_resource_role",
                &labels,
                "role",
                Role::ALL,
                role,
                Role::word,
            );
        }
        if let Some(prefer) = &resource.prefer {
            self.put("twinblk_resource_preferred", &labels, truth(prefer == node));
        }
        self.put(
            "twinblk_resource_may_promote",
            &labels,
            truth(resource.may_promote),
        );
        self.put("twinblk_resource_held", &labels, truth(resource.held));
        self.put("twinblk_resource_lossy", &labels, truth(resource.lossy));
        if let Some(guest) = &resource.guest {
            let here = guest.node.as_deref() == Some(node) && guest.phase().is_running();
            self.put(
                "twinblk_guest_up",
                &[("resource", name), ("domain", &guest.domain)],
                truth(here),
            );
        }
        if let Some(left) = resource.lease_remaining_seconds {
            self.put("twinblk_lease_remaining_seconds", &labels, left);
        }
        self.waits(resource);
        for failover in &resource.failovers {
            let labels = [("resource", name), ("reason", failover.reason.as_str())];
            self.count("twinblk_failovers_total", &labels, failover.took.count);
            self.histogram("twinblk_failover_duration_seconds", &labels, &failover.took);
        }
        self.count(
            "twinblk_doctor_stuck_total",
            &[("resource", name), ("kind", "disk")],
            resource.disk_hangs,
        );
        self.count(
            "twinblk_nbd_reconnects_total",
            &labels,
            resource.nbd_reconnects,
        );
        if let Some(view) = resource.view {
            self.put("twinblk_view_number", &labels, number(view));
        }
        self.put(
            "twinblk_in_sync_replicas",
            &labels,
            number(resource.in_sync.len() as u64),
        );
        for reason in [
            "quorum", "io-error", "peer", "no-data", "disk", "quiesce", "user",
        ] {
            let labels = [("resource", name), ("reason", reason)];
            let held = resource.suspended.as_deref() == Some(reason);
            self.put("twinblk_resource_suspended", &labels, truth(held));
        }
        for volume in &resource.volumes {
            self.of_volume(name, volume);
            self.copies(resource, volume);
        }
        for peer in &resource.peers {
            self.of_peer(name, peer);
        }
    }

    fn waits(&mut self, resource: &ResourceStatus) {
        let Some(waits) = &resource.waits else { return };
        let stages = [
            ("total", &waits.total),
            ("local", &waits.local),
            ("wire", &waits.wire),
            ("peer_disk", &waits.peer_disk),
        ];
        for (stage, counted) in stages {
            self.histogram(
                "twinblk_write_latency_seconds",
                &[("resource", &resource.name), ("stage", stage)],
                counted,
            );
        }
        self.histogram(
            "twinblk_flush_latency_seconds",
            &[("resource", &resource.name)],
            &waits.flush,
        );
    }

    /// Number of up-to-date copies of a volume: what operators care about most.
    fn copies(&mut self, resource: &ResourceStatus, volume: &VolumeStatus) {
        let Some(own) = volume.disk else { return };
        let peers = resource.peers.iter().flat_map(|peer| &peer.volumes);
        let theirs = peers
            .filter(|it| it.volume == volume.volume)
            .map(|it| it.disk);
        let copies = std::iter::once(own).chain(theirs);
        let number_of = volume.volume.to_string();
        self.put(
            "twinblk_volume_uptodate_copies",
            &[("resource", &resource.name), ("volume", &number_of)],
            number(copies.filter(|disk| *disk == DiskState::UpToDate).count() as u64),
        );
    }

    fn of_volume(&mut self, resource: &str, volume: &VolumeStatus) {
        let number_of = volume.volume.to_string();
        let labels = [("resource", resource), ("volume", number_of.as_str())];
        if let Some(disk) = volume.disk {
            self.states(
                "twinblk_volume_disk_state",
                &labels,
                "state",
                DiskState::ALL,
                disk,
                DiskState::word,
            );
        }
        if let Some(size) = volume.size_bytes {
            self.put("twinblk_volume_size_bytes", &labels, number(size));
        }
        let clients = f64::from(volume.nbd_clients);
        self.put("twinblk_nbd_clients", &labels, clients);
        if let Some(waiting) = volume.inflight_requests {
            self.put("twinblk_volume_inflight_requests", &labels, number(waiting));
        }
        let Some(counts) = volume.statistics else {
            return;
        };
        let all = [
            ("twinblk_volume_read_bytes_total", counts.read_bytes),
            ("twinblk_volume_written_bytes_total", counts.written_bytes),
            ("twinblk_volume_read_ops_total", counts.reads),
            ("twinblk_volume_write_ops_total", counts.writes),
            ("twinblk_volume_flush_ops_total", counts.flushes),
            (
                "twinblk_volume_discarded_bytes_total",
                counts.discarded_bytes,
            ),
            ("twinblk_volume_mended_blocks_total", counts.mended_blocks),
            (
                "twinblk_volume_checksum_errors_total",
                counts.checksum_errors,
            ),
        ];
        for (name, value) in all {
            self.count(name, &labels, value);
        }
        let errors = [
            ("read", counts.read_errors),
            ("write", counts.io_errors.saturating_sub(counts.read_errors)),
        ];
        for (op, value) in errors {
            let labels = [
                ("resource", resource),
                ("volume", number_of.as_str()),
                ("op", op),
            ];
            self.count("twinblk_volume_io_errors_total", &labels, value);
        }
        let kinds = [
            ("activity_log", counts.activity_log_writes),
            ("bitmap", counts.bitmap_writes),
            ("superblock", counts.superblock_writes),
            ("integrity", counts.integrity_writes),
        ];
        for (kind, value) in kinds {
            let labels = [
                ("resource", resource),
                ("volume", number_of.as_str()),
                ("kind", kind),
            ];
            self.count("twinblk_metadata_writes_total", &labels, value);
        }
    }

    fn of_peer(&mut self, resource: &str, peer: &PeerStatus) {
        let labels = [("resource", resource), ("peer", peer.node.as_str())];
        self.states(
            "twinblk_peer_connection_state",
            &labels,
            "state",
            ConnectionState::ALL,
            peer.connection,
            ConnectionState::word,
        );
        if let Some(rtt) = peer.rtt_seconds {
            self.put("twinblk_peer_rtt_seconds", &labels, rtt);
        }
        self.count("twinblk_peer_reconnects_total", &labels, peer.reconnects);
        for path in &peer.paths {
            let labels = [
                ("resource", resource),
                ("peer", peer.node.as_str()),
                ("path", path.address.as_str()),
            ];
            self.put(
                "twinblk_peer_path_up",
                &labels,
                f64::from(u8::from(path.up)),
            );
            self.put(
                "twinblk_peer_path_used",
                &labels,
                f64::from(u8::from(path.used)),
            );
            self.count("twinblk_peer_sent_bytes_total", &labels, path.sent_bytes);
            self.count(
                "twinblk_peer_received_bytes_total",
                &labels,
                path.received_bytes,
            );
            self.count(
                "twinblk_peer_invalid_frames_total",
                &labels,
                path.invalid_frames,
            );
        }
        for volume in &peer.volumes {
            self.of_peer_volume(resource, &peer.node, volume);
        }
    }

    fn of_compression(&mut self, resource: &ResourceStatus, all: &[CompressionStatus]) {
        let known = all.iter().find(|it| it.resource == resource.name);
        let state = known.map_or(CompressionState::Off, |it| it.state);
        let saved = known.map(|it| it.saved).unwrap_or_default();
        for peer in &resource.peers {
            let labels = [
                ("resource", resource.name.as_str()),
                ("peer", peer.node.as_str()),
            ];
            self.states(
                "twinblk_peer_compression_state",
                &labels,
                "state",
                CompressionState::ALL,
                state,
                CompressionState::word,
            );
            for (name, bytes) in [
                ("twinblk_peer_zero_bytes_total", saved.zero_bytes),
                (
                    "twinblk_peer_compression_input_bytes_total",
                    saved.input_bytes,
                ),
                (
                    "twinblk_peer_compression_output_bytes_total",
                    saved.output_bytes,
                ),
            ] {
                self.count(name, &labels, bytes);
            }
        }
    }

    fn of_peer_volume(&mut self, resource: &str, peer: &str, volume: &PeerVolumeStatus) {
        let number_of = volume.volume.to_string();
        let labels = [
            ("resource", resource),
            ("volume", number_of.as_str()),
            ("peer", peer),
        ];
        self.states(
            "twinblk_peer_disk_state",
            &labels,
            "state",
            DiskState::ALL,
            volume.disk,
            DiskState::word,
        );
        self.states(
            "twinblk_peer_replication_state",
            &labels,
            "state",
            ReplicationState::ALL,
            volume.replication,
            ReplicationState::word,
        );
        if let Some(bytes) = volume.out_of_sync_bytes {
            self.put("twinblk_peer_out_of_sync_bytes", &labels, number(bytes));
        }
        self.put("twinblk_peer_lag_bytes", &labels, number(volume.lag_bytes));
        self.put("twinblk_peer_lag_seconds", &labels, volume.lag_seconds);
        if let Some(resync) = &volume.resync {
            self.put(
                "twinblk_resync_done_bytes",
                &labels,
                number(resync.done_bytes),
            );
            self.put(
                "twinblk_resync_total_bytes",
                &labels,
                number(resync.total_bytes),
            );
            let waits = resync.is_queued();
            for (reason, held) in [("user", resync.is_paused()), ("waiting", waits)] {
                let mut labels = labels.to_vec();
                labels.push(("reason", reason));
                self.put("twinblk_resync_paused", &labels, truth(held));
            }
            if let Some(rate) = resync.rate_bytes_per_second {
                self.put(
                    "twinblk_resync_rate_bytes_per_second",
                    &labels,
                    number(rate),
                );
            }
            if let Some(eta) = resync.eta_seconds {
                self.put("twinblk_resync_eta_seconds", &labels, number(eta));
            }
        }
        if volume.last_resync.ended.is_some() {
            self.put(
                "twinblk_resync_last_duration_seconds",
                &labels,
                volume.last_resync.seconds,
            );
        }
        self.moment(
            "twinblk_resync_last_end_timestamp_seconds",
            &labels,
            volume.last_resync.ended.as_deref(),
        );
        let verify = volume.last_verify.as_ref();
        self.moment(
            "twinblk_verify_last_end_timestamp_seconds",
            &labels,
            verify
                .filter(|it| it.why.as_deref() == Some(VERIFY_DONE))
                .and_then(|it| it.ended.as_deref()),
        );
        if let Some(verify) = &volume.verify {
            self.put(
                "twinblk_verify_progress_ratio",
                &labels,
                verify.progress.done_ratio,
            );
        }
        if let Some(verify) = verify.filter(|verify| !is_lost(verify)) {
            self.put(
                "twinblk_verify_out_of_sync_bytes",
                &labels,
                number(verify.unrepaired_bytes()),
            );
        }
    }

    fn moment(&mut self, name: &'static str, labels: Labels<'_>, at: Option<&str>) {
        if let Some(seconds) = at.and_then(unix_seconds) {
            self.put(name, labels, number(seconds));
        }
    }

    #[allow(
        clippy::too_many_arguments,
        reason = "a family and its state, in one line each"
    )]
    fn states<S: Copy + PartialEq>(
        &mut self,
        name: &'static str,
        labels: Labels<'_>,
        label: &'static str,
        all: &[S],
        is: S,
        word: fn(S) -> &'static str,
    ) {
        for state in all {
            let mut labels = labels.to_vec();
            labels.push((label, word(*state)));
            self.put(name, &labels, truth(*state == is));
        }
    }
}

impl fmt::Display for Families {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for family in &self.0 {
            let Metric {
                name, kind, help, ..
            } = family.metric;
            writeln!(f, "# HELP {name} {help}")?;
            writeln!(f, "# TYPE {name} {}", kind.word())?;
            for (suffix, labels, value) in &family.samples {
                match labels.is_empty() {
                    true => writeln!(f, "{name}{suffix} {value}")?,
                    false => writeln!(f, "{name}{suffix}{{{labels}}} {value}")?,
                }
            }
        }
        Ok(())
    }
}

/// The value of a label, escaped.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for char in self.0.chars() {
            match char {
                '\\' => f.write_str("\\\\")?,
                '"' => f.write_str("\\\"")?,
                '\n' => f.write_str("\\n")?,
                char => f.write_char(char)?,
            }
        }
        Ok(())
    }
}

fn truth(value: bool) -> f64 {
    f64::from(u8::from(value))
}

#[allow(
    clippy::cast_precision_loss,
    reason = "samples are floating point numbers"
)]
fn number(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use replicator::admin::{
        CertificateStatus, FailoverStatus, GuestStatus, LastVerify, LeasesStatus, METRICS,
        MetricKind, PingStatus, ResyncStatus, VerifyStatus,
    };

    use crate::daemon::report::status::tests::of_a_serving_primary;

    use super::*;

    const ABOUT: About = About {
        program: "twinblkd",
        started: 1.5,
    };

    #[test]
    fn the_text_keeps_the_format() {
        let text = encode(&of_a_serving_primary().into(), ABOUT, |_| Some(1));
        let (mut families, mut series) = (BTreeSet::new(), BTreeSet::new());
        let mut family = "";
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').unwrap();
                assert!(families.insert(name), "{name} twice");
                assert_eq!(kind == "counter", name.ends_with("_total"), "{name}");
                family = name;
            } else if !line.starts_with('#') {
                let (name, value) = line.rsplit_once(' ').unwrap();
                assert!(value.parse::<f64>().is_ok(), "{line}");
                let of = name
                    .split('{')
                    .next()
                    .and_then(|it| it.strip_prefix(family));
                let known = ["", "_bucket", "_sum", "_count"];
                assert!(of.is_some_and(|it| known.contains(&it)), "{line}");
                assert!(series.insert(name), "{name} twice");
            }
        }
        assert!(families.len() > 20, "{text}");
    }

    #[test]
    fn one_state_of_each_set_is_true() {
        let text = encode(&of_a_serving_primary().into(), ABOUT, |_| Some(1));
        let of = |what: &str| {
            text.lines()
                .filter(|line| line.starts_with(what) && line.ends_with(" 1"))
                .count()
        };
        let resources = of_a_serving_primary().resources.len();
        assert_eq!(of("twinblk_resource_role{"), resources);
        assert_eq!(of("twinblk_volume_disk_state{"), resources);
    }

    #[test]
    fn copies_are_counted_on_both_sides() {
        let mut status = of_a_serving_primary();
        let copies = |status: &Status| {
            let text = encode(&status.clone().into(), ABOUT, |_| Some(1));
            let mut lines = text.lines();
            let line = lines.find(|line| line.starts_with("twinblk_volume_uptodate_copies{"));
            line.and_then(|it| it.rsplit(' ').next()).map(str::to_owned)
        };
        let resource = &mut status.resources[0];
        resource.volumes[0].disk = Some(DiskState::UpToDate);
        resource.peers[0].volumes[0].disk = DiskState::UpToDate;
        assert_eq!(copies(&status).as_deref(), Some("2"));
        status.resources[0].peers[0].volumes[0].disk = DiskState::DUnknown;
        assert_eq!(copies(&status).as_deref(), Some("1"));
        status.resources[0].volumes[0].disk = None;
        assert_eq!(copies(&status), None, "not up");
    }

    /// A status that has a value for every metric.
    fn of_everything() -> Status {
        let mut status = of_a_serving_primary();
        let at = Some("2026-11-21T20:04:11Z".to_owned());
        status.cluster.ping = vec![PingStatus {
            address: "192.168.1.1".to_owned(),
            reached: true,
            seconds: 5.0,
        }];
        status.cluster.nbd_certificate = Some(CertificateStatus::new(&(0..1_795_291_451), 0));
        status.cluster.leases = Some(LeasesStatus {
            timing: "default".to_owned(),
            lease_seconds: 2.5,
            least_seconds: 1.5,
            least_day_seconds: 1.6,
            gaps: LatencyStatus {
                count: 3,
                sum_seconds: 0.6,
                buckets: vec![(0.229_376, 3)],
            },
            gap_p9999_seconds: None,
            narrow: 1,
            suggested: None,
        });
        let resource = &mut status.resources[0];
        resource.prefer = Some("kvm-a".to_owned());
        resource.problem = Some("W0107".to_owned());
        resource.lease_remaining_seconds = Some(0.4);
        resource.guest = Some(GuestStatus {
            can_start: None,
            domain: "web".to_owned(),
            node: None,
            state: "off".to_owned(),
            why: None,
            ..GuestStatus::default()
        });
        resource.failovers = vec![FailoverStatus {
            reason: "silence".to_owned(),
            took: LatencyStatus {
                count: 3,
                sum_seconds: 4.5,
                buckets: vec![(0.000_04, 1), (1.310_72, 1), (3.145_728, 1)],
            },
        }];
        let volume = &mut resource.peers[0].volumes[0];
        let resync = volume
            .resync
            .get_or_insert_with(|| ResyncStatus::new(1, 9, None, None));
        (resync.rate_bytes_per_second, resync.eta_seconds) = (Some(2), Some(4));
        volume.verify = Some(VerifyStatus {
            progress: ResyncStatus::new(1, 9, None, None),
            repair: false,
            differing_bytes: 0,
        });
        volume.last_resync.ended = at.clone();
        volume.last_verify = Some(LastVerify {
            ended: at,
            why: Some(VERIFY_DONE.to_owned()),
            ..LastVerify::default()
        });
        status
    }

    #[test]
    fn what_is_promised_is_told_with_the_labels_that_are_promised() {
        let text = encode(&of_everything().into(), ABOUT, |_| Some(1));
        for metric in METRICS {
            let suffix = match metric.kind {
                MetricKind::Histogram => "_sum",
                _ => "",
            };
            let name = format!("{}{suffix}", metric.name);
            let series = text.lines().find(|line| {
                let rest = line.strip_prefix(&name);
                rest.is_some_and(|rest| rest.starts_with(['{', ' ']))
            });
            let series = series.unwrap_or_else(|| panic!("no {name} in {text}"));
            let labels = series.split_once('{').map_or("", |it| it.1);
            let labels: Vec<_> = labels
                .split(',')
                .filter_map(|it| Some(it.split_once('=')?.0))
                .collect();
            assert_eq!(labels.join(","), metric.labels, "{name}");
        }
    }

    /// A metric that is missing in the list is found here, and not by a scrape that gets no answer.
    #[test]
    fn no_metric_is_told_that_is_not_in_the_list() {
        let code = include_str!("text.rs").split("#[cfg(test)]").next();
        let parts: Vec<&str> = code.unwrap_or_default().split("\"twinblk_").collect();
        assert!(parts.len() > 50);
        for part in &parts[1..] {
            let end = part.find(|it: char| !it.is_ascii_lowercase() && it != '_');
            let name = format!("twinblk_{}", &part[..end.unwrap_or(0)]);
            assert!(Metric::named(&name).is_some(), "{name}");
        }
    }

    #[test]
    fn buckets_add_up() {
        let text = encode(&of_everything().into(), ABOUT, |_| Some(1));
        let bucket = |le: &str| {
            let line = text.lines().find(|line| {
                line.starts_with("twinblk_failover_duration_seconds_bucket{")
                    && line.contains(&format!("le=\"{le}\""))
            });
            line.and_then(|it| it.rsplit(' ').next()).map(str::to_owned)
        };
        let wanted = [
            ("0.000032", "0"),
            ("0.000064", "1"),
            ("2.097152", "2"),
            ("+Inf", "3"),
        ];
        for (le, count) in wanted {
            assert_eq!(bucket(le).as_deref(), Some(count), "{le}");
        }
    }

    #[test]
    fn labels_are_escaped() {
        assert_eq!(Escaped("a\\b\"c\nd").to_string(), "a\\\\b\\\"c\\nd");
    }
}
