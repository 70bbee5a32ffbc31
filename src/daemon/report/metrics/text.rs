//! Metrics in Prometheus' text format 0.0.4: base units, and `_total` only on counters. A state has one series for
//! each possible value, of which exactly one is 1, so that no alert needs a magic number. Unknown values have no
//! series.
//!
//! Each `of_` function writes the metrics of one object. On a `Series`, `with` adds a label, `put` writes a sample,
//! `flag` writes 0 or 1, and `known` writes a sample only if there is a value.

use std::collections::BTreeSet;

use replicator::protocol::frame::PROTOCOL_VERSION;
use replicator::types::{CompressionState, ConnectionState, DiskState, ReplicationState, Role};
use twinblk_api::{
    CompressionStatus, PathQuality, PeerStatus, PeerVolumeStatus, ResourceStatus, Status,
    VERIFY_DONE, VolumeStatus, unix_seconds, version,
};

use super::About;
use super::exposition::{Series, collect};
use crate::state::replicas::is_lost;

/// Encodes all numbers of `status`.
pub(super) fn encode(
    status: &Status,
    about: About,
    last_backup: impl Fn(&str) -> Option<u64>,
) -> String {
    collect(|out| {
        of_process(out, about);
        of_cluster(out, status);
        for speed in &status.disks {
            let out = out.with("resource", speed.resource.as_deref().unwrap_or_default());
            let out = out.with("disk", &speed.disk).with("op", &speed.op);
            out.put("twinblk_disk_latency_seconds", speed.latency_seconds);
            out.put("twinblk_disk_service_seconds", speed.service_seconds);
        }
        of_paths(out, &status.paths);
        of_pools(out, status);
        of_guests(out, status);
        for resource in &status.resources {
            let out = &out.with("resource", &resource.name);
            of_resource(out, resource, &status.node);
            of_compression(out, resource, &status.compression);
            let time = last_backup(&resource.name);
            out.known("twinblk_backup_last_success_timestamp_seconds", time);
            out.known(
                "twinblk_backup_offsite_timestamp_seconds",
                resource.offsite_backup_unix_seconds,
            );
        }
    })
}

fn of_process(out: &Series<'_>, about: About) {
    out.with("version", env!("CARGO_PKG_VERSION"))
        .with("program", about.program)
        .with("protocol", PROTOCOL_VERSION)
        .with("commit", version::commit().unwrap_or("unknown"))
        .put("twinblk_build_info", 1);
    out.put("twinblk_start_time_seconds", about.started);
}

fn of_guests(out: &Series<'_>, status: &Status) {
    for resource in &status.resources {
        if let Some((guest, survival)) =
            resource.guest.as_ref().zip(status.survival(&resource.name))
        {
            out.with("resource", &resource.name)
                .with("domain", &guest.domain)
                .states(
                    "twinblk_guest_survival",
                    &twinblk_api::Survival::WORDS,
                    survival.word(),
                );
        }
    }
    for host in &status.unprotected {
        out.with("node", &host.node).known(
            "twinblk_unprotected_guests",
            host.guests.as_ref().map(Vec::len),
        );
    }
}

/// Only this host's pools, since both hosts are scraped.
fn of_pools(out: &Series<'_>, status: &Status) {
    for pool in status.pools.iter().filter(|pool| pool.node == status.node) {
        let out = out.with("pool", &pool.name);
        out.flag("twinblk_pool_readable", pool.why_unknown.is_none());
        out.known("twinblk_pool_size_bytes", pool.size_bytes);
        out.known("twinblk_pool_free_bytes", pool.free_bytes);
        out.known("twinblk_pool_promised_bytes", pool.promised_bytes);
        out.known("twinblk_pool_metadata_used_ratio", pool.metadata_used_ratio);
        out.known("twinblk_pool_full_in_seconds", pool.full_in_seconds);
        let is_filling = pool.problem == Some(twinblk_api::Code::PoolFilling);
        out.flag("twinblk_pool_filling", is_filling);
    }
}

fn of_paths(out: &Series<'_>, paths: &[PathQuality]) {
    for path in paths {
        let out = out.with("peer", &path.node).with("path", &path.address);
        out.known("twinblk_path_loss_ratio", path.loss_ratio);
        out.known("twinblk_path_round_trip_seconds", path.round_trip_seconds);
        out.flag("twinblk_path_unreliable", path.unreliable);
    }
}

fn of_cluster(out: &Series<'_>, status: &Status) {
    let cluster = &status.cluster;
    out.flag("twinblk_quorum", cluster.quorum);
    out.put("twinblk_voters", cluster.voters);
    out.put("twinblk_voters_seen", cluster.voters_seen);
    out.put("twinblk_problems", cluster.problems);
    of_problems(out, status);
    let peers = status.resources.iter().flat_map(|resource| &resource.peers);
    let others = (cluster.arbitrator.iter().map(|voter| &voter.node))
        .chain(peers.map(|peer| &peer.node))
        .chain(cluster.other_nodes.iter().map(|other| &other.node))
        .filter(|name| **name != status.node);
    for peer in BTreeSet::from_iter(others) {
        out.with("peer", peer)
            .flag("twinblk_config_drift", cluster.config_drift.contains(peer));
    }
    if let Some(leases) = &cluster.leases {
        out.put("twinblk_lease_least_seconds", leases.least_day_seconds);
        out.put("twinblk_lease_narrow_total", leases.narrow);
        out.histogram("twinblk_beacon_gap_seconds", &leases.gaps);
    }
    if let Some(certificate) = &cluster.nbd_certificate {
        let time = unix_seconds(&certificate.expires);
        out.known("twinblk_nbd_certificate_expiry_timestamp_seconds", time);
    }
    for ping in &cluster.ping {
        out.with("address", &ping.address)
            .flag("twinblk_ping_reached", ping.reached);
    }
}

fn of_problems(out: &Series<'_>, status: &Status) {
    out.put("twinblk_health", status.severity().level());
    let problems = status.problems();
    let level = |id| {
        let same = problems
            .iter()
            .filter(|problem| problem.is(id) && problem.resource.is_none());
        same.map(|problem| problem.severity.level()).max()
    };
    let series = problems.iter().map(|problem| {
        let resource = problem
            .resource
            .clone()
            .map(|name| (name, problem.severity));
        (resource, problem.id)
    });
    // Problems with the same id, about two files for example, are one series.
    for (resource, id) in BTreeSet::from_iter(series) {
        match resource {
            Some((name, severity)) => out
                .with("resource", name)
                .with("id", id)
                .with("severity", severity.word())
                .put("twinblk_problem", 1),
            None => {
                out.with("id", id).put("twinblk_node_problem", 1);
                out.with("id", id)
                    .known("twinblk_node_problem_level", level(id));
            }
        }
    }
}

fn of_resource(out: &Series<'_>, resource: &ResourceStatus, node: &str) {
    out.flag("twinblk_resource_up", resource.up);
    let has_role = |role| resource.role.map(|own| own == role);
    let is_primary = resource.is_primary();
    out.flag("twinblk_resource_primary", is_primary);
    for role in Role::ALL {
        out.with("role", role)
            .flag("twinblk_resource_role", has_role(*role));
    }
    let is_preferred = resource.prefer.as_ref().map(|prefer| prefer == node);
    out.flag("twinblk_resource_preferred", is_preferred);
    out.flag("twinblk_resource_may_promote", resource.may_promote);
    out.flag("twinblk_resource_held", resource.held);
    out.flag("twinblk_resource_lossy", resource.lossy);
    if let Some(guest) = &resource.guest {
        let is_here = guest.node.as_deref() == Some(node) && guest.phase().is_running();
        out.with("domain", &guest.domain)
            .flag("twinblk_guest_up", is_here);
    }
    let lease = resource.lease_remaining_seconds;
    out.known("twinblk_lease_remaining_seconds", lease);
    if let Some(waits) = &resource.waits {
        for (stage, counted) in [
            ("total", &waits.total),
            ("local", &waits.local),
            ("wire", &waits.wire),
            ("peer_disk", &waits.peer_disk),
        ] {
            out.with("stage", stage)
                .histogram("twinblk_write_latency_seconds", counted);
        }
        out.histogram("twinblk_flush_latency_seconds", &waits.flush);
    }
    for failover in &resource.failovers {
        let out = out.with("reason", &failover.reason);
        out.put("twinblk_failovers_total", failover.took.count);
        out.histogram("twinblk_failover_duration_seconds", &failover.took);
    }
    out.with("kind", "disk")
        .put("twinblk_doctor_stuck_total", resource.disk_hangs);
    out.put("twinblk_nbd_reconnects_total", resource.nbd_reconnects);
    out.known("twinblk_view_number", resource.view);
    out.put("twinblk_in_sync_replicas", resource.in_sync.len());
    for reason in [
        "quorum", "io-error", "peer", "no-data", "disk", "quiesce", "user",
    ] {
        let is_held = resource.suspended.as_deref() == Some(reason);
        out.with("reason", reason)
            .flag("twinblk_resource_suspended", is_held);
    }
    for volume in &resource.volumes {
        let out = &out.with("volume", volume.volume);
        of_volume(out, volume);
        out.known("twinblk_volume_uptodate_copies", copies(resource, volume));
    }
    for peer in &resource.peers {
        of_peer(&out.with("peer", &peer.node), peer);
        for volume in &peer.volumes {
            let out = out.with("volume", volume.volume).with("peer", &peer.node);
            of_peer_volume(&out, volume);
        }
    }
}

/// Number of up-to-date copies of a volume: what operators care about most.
fn copies(resource: &ResourceStatus, volume: &VolumeStatus) -> Option<usize> {
    let peers = resource.peer_volumes();
    let theirs = peers.filter(|theirs| theirs.volume == volume.volume);
    let disks = theirs.map(|theirs| theirs.disk).chain([volume.disk?]);
    Some(disks.filter(|disk| *disk == DiskState::UpToDate).count())
}

fn of_volume(out: &Series<'_>, volume: &VolumeStatus) {
    if let Some(disk) = volume.disk {
        out.states("twinblk_volume_disk_state", DiskState::ALL, disk);
    }
    out.known("twinblk_volume_size_bytes", volume.size_bytes);
    out.put("twinblk_nbd_clients", volume.nbd_clients);
    out.known("twinblk_volume_inflight_requests", volume.inflight_requests);
    let Some(sums) = volume.statistics else {
        return;
    };
    out.put("twinblk_volume_read_bytes_total", sums.read_bytes);
    out.put("twinblk_volume_written_bytes_total", sums.written_bytes);
    out.put("twinblk_volume_read_ops_total", sums.reads);
    out.put("twinblk_volume_write_ops_total", sums.writes);
    out.put("twinblk_volume_flush_ops_total", sums.flushes);
    out.put("twinblk_volume_discarded_bytes_total", sums.discarded_bytes);
    out.put("twinblk_volume_mended_blocks_total", sums.mended_blocks);
    out.put("twinblk_volume_checksum_errors_total", sums.checksum_errors);
    let write_errors = sums.io_errors.saturating_sub(sums.read_errors);
    for (op, count) in [("read", sums.read_errors), ("write", write_errors)] {
        out.with("op", op)
            .put("twinblk_volume_io_errors_total", count);
    }
    for (kind, count) in [
        ("activity_log", sums.activity_log_writes),
        ("bitmap", sums.bitmap_writes),
        ("superblock", sums.superblock_writes),
        ("integrity", sums.integrity_writes),
    ] {
        out.with("kind", kind)
            .put("twinblk_metadata_writes_total", count);
    }
}

fn of_peer(out: &Series<'_>, peer: &PeerStatus) {
    out.states(
        "twinblk_peer_connection_state",
        ConnectionState::ALL,
        peer.connection,
    );
    out.known("twinblk_peer_rtt_seconds", peer.rtt_seconds);
    out.put("twinblk_peer_reconnects_total", peer.reconnects);
    for path in &peer.paths {
        let out = out.with("path", &path.address);
        out.flag("twinblk_peer_path_up", path.up);
        out.flag("twinblk_peer_path_used", path.used);
        out.put("twinblk_peer_sent_bytes_total", path.sent_bytes);
        out.put("twinblk_peer_received_bytes_total", path.received_bytes);
        out.put("twinblk_peer_invalid_frames_total", path.invalid_frames);
    }
}

fn of_compression(out: &Series<'_>, resource: &ResourceStatus, all: &[CompressionStatus]) {
    let known = all.iter().find(|known| known.resource == resource.name);
    let state = known.map_or(CompressionState::Off, |known| known.state);
    let saved = known.map(|known| known.saved).unwrap_or_default();
    let words = Vec::from_iter(CompressionState::ALL.iter().map(|state| state.word()));
    for peer in &resource.peers {
        let out = out.with("peer", &peer.node);
        out.states("twinblk_peer_compression_state", &words, state.word());
        out.put("twinblk_peer_zero_bytes_total", saved.zero_bytes);
        let (input, output) = (saved.input_bytes, saved.output_bytes);
        out.put("twinblk_peer_compression_input_bytes_total", input);
        out.put("twinblk_peer_compression_output_bytes_total", output);
    }
}

fn of_peer_volume(out: &Series<'_>, volume: &PeerVolumeStatus) {
    out.states("twinblk_peer_disk_state", DiskState::ALL, volume.disk);
    out.states(
        "twinblk_peer_replication_state",
        ReplicationState::ALL,
        volume.replication,
    );
    out.known("twinblk_peer_out_of_sync_bytes", volume.out_of_sync_bytes);
    out.put("twinblk_peer_lag_bytes", volume.lag_bytes);
    out.put("twinblk_peer_lag_seconds", volume.lag_seconds);
    if let Some(resync) = &volume.resync {
        out.put("twinblk_resync_done_bytes", resync.done_bytes);
        out.put("twinblk_resync_total_bytes", resync.total_bytes);
        out.with("reason", "user")
            .flag("twinblk_resync_paused", resync.is_paused());
        out.with("reason", "waiting")
            .flag("twinblk_resync_paused", resync.is_queued());
        let rate = resync.rate_bytes_per_second;
        out.known("twinblk_resync_rate_bytes_per_second", rate);
        out.known("twinblk_resync_eta_seconds", resync.eta_seconds);
    }
    if let Some(ended) = &volume.last_resync.ended {
        let (seconds, ended) = (volume.last_resync.seconds, unix_seconds(ended));
        out.put("twinblk_resync_last_duration_seconds", seconds);
        out.known("twinblk_resync_last_end_timestamp_seconds", ended);
    }
    // Skip the placeholder that stands for an unreadable verify record: its result is unknown.
    let last = volume.last_verify.as_ref().filter(|last| !is_lost(last));
    let complete = last.filter(|last| last.why.as_deref() == Some(VERIFY_DONE));
    let ended = complete.and_then(|last| unix_seconds(last.ended.as_ref()?));
    out.known("twinblk_verify_last_end_timestamp_seconds", ended);
    if let Some(verify) = &volume.verify {
        out.put("twinblk_verify_progress_ratio", verify.progress.done_ratio);
    }
    let differing = last.map(|last| last.unrepaired_bytes());
    out.known("twinblk_verify_out_of_sync_bytes", differing);
}

#[cfg(test)]
mod tests {
    use crate::report::status::tests::of_a_serving_primary;

    use super::super::exposition::escaped;
    use super::*;
    use twinblk_api::{
        CertificateStatus, Code, FailoverStatus, GuestStatus, LastVerify, LatencyStatus,
        LeasesStatus, METRICS, Metric, MetricKind, PingStatus, ResyncStatus, VerifyStatus,
    };

    const ABOUT: About = About {
        program: "twinblkd",
        started: 1.5,
    };

    #[test]
    fn the_text_keeps_the_format() {
        let text = encode(&of_a_serving_primary(), ABOUT, |_| Some(1));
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
        let text = encode(&of_a_serving_primary(), ABOUT, |_| Some(1));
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
            let text = encode(&status.clone(), ABOUT, |_| Some(1));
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
        resource.problem = Some(Code::Resyncing);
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
        let mut report = of_everything();
        report.disks.push(Default::default());
        report.resources[0].offsite_backup_unix_seconds = Some(1);
        report.pools.push(twinblk_api::PoolStatus {
            node: report.node.clone(),
            size_bytes: Some(9),
            free_bytes: Some(1),
            promised_bytes: Some(2),
            metadata_used_ratio: Some(0.1),
            full_in_seconds: Some(60),
            ..twinblk_api::PoolStatus::new("vg0/thin", twinblk_api::PoolKind::ThinPool)
        });
        let mut path = PathQuality::default();
        (path.loss_ratio, path.round_trip_seconds) = (Some(0.1), Some(0.001));
        report.paths.push(path);
        report.workloads.push(twinblk_api::WorkloadStatus {
            resource: report.resources[0].name.clone(),
            survival: Some(twinblk_api::Survival {
                verdict: twinblk_api::SurvivalVerdict::Yes,
                reason: None,
                text: String::new(),
            }),
            ..Default::default()
        });
        report.unprotected.push(twinblk_api::UnprotectedGuests {
            node: report.node.clone(),
            current: true,
            guests: Some(Vec::new()),
        });
        let text = encode(&report, ABOUT, |_| Some(1));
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
        let text = encode(&of_everything(), ABOUT, |_| Some(1));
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
        assert_eq!(escaped("a\\b\"c\nd"), "a\\\\b\\\"c\\nd");
    }
}
