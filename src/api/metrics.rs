//! All metrics that a daemon offers to Prometheus. Tests compare the scrape, the manual page and the alerts with
//! this list. A name never changes its meaning.

/// What kind of series a metric has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that goes up and down.
    Gauge,
    /// A count since the daemon started, or since the resource is up.
    Counter,
    /// Counts of measured values, by size.
    Histogram,
}

impl MetricKind {
    /// The word for it in the text format.
    pub fn word(self) -> &'static str {
        match self {
            Self::Gauge => "gauge",
            Self::Counter => "counter",
            Self::Histogram => "histogram",
        }
    }
}

/// One metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its name.
    pub name: &'static str,
    /// Its kind.
    pub kind: MetricKind,
    /// Its labels, separated by commas.
    pub labels: &'static str,
    /// Its meaning, in one sentence.
    pub help: &'static str,
    /// The metric of drbd-reactor with the same or nearly the same meaning.
    pub drbd: Option<&'static str>,
}

// An entry reads `name Kind ["labels"] "help"`, optionally followed by `= "the matching metric of drbd-reactor"`.
macro_rules! metrics {
    ($($name:ident $kind:ident [$labels:literal] $help:literal $(= $drbd:literal)?;)+) => {
        /// All metrics.
        pub const METRICS: &[Metric] = &[$(Metric {
            name: stringify!($name),
            kind: MetricKind::$kind,
            labels: $labels,
            help: $help,
            drbd: metrics!(@ $($drbd)?),
        }),+];
    };
    (@) => { None };
    (@ $drbd:literal) => { Some($drbd) };
}

metrics! {
    twinblk_build_info Gauge ["version,program,protocol,commit"] "Program that answers, and its version."
        = "drbd_version";
    twinblk_start_time_seconds Gauge [""] "When the daemon started, in seconds since 1970-01-01 UTC.";
    twinblk_quorum Gauge [""] "1 if this node sees a majority of the voters." = "drbd_device_quorum";
    twinblk_voters Gauge [""] "Number of configured voters.";
    twinblk_voters_seen Gauge [""] "Number of voters heard recently, including this node.";
    twinblk_problems Gauge [""] "Number of problems: resources with a problem, and problems of the cluster itself.";
    twinblk_health Gauge [""]
        "Severity of the worst problem, as the exit code of `status --nagios`: 0 none, 1 warning, 2 critical.";
    twinblk_node_problem Gauge ["id"] "Problems of the node itself, by error id.";
    twinblk_node_problem_level Gauge ["id"] "Severity of each `twinblk_node_problem`: 0 note, 1 warning, 2 critical.";
    twinblk_config_drift Gauge ["peer"] "1 if that node runs with other configuration files than this one.";
    twinblk_lease_least_seconds Gauge [""]
        "Least time that was left on a lease of this node when its peer renewed it, within the last day.";
    twinblk_lease_narrow_total Counter [""]
        "How often the peer used more than two thirds of the time allowed for an answer, and was nearly left behind.";
    twinblk_beacon_gap_seconds Histogram [""]
        "Time from one beacon that the peer answered to the next, while this node serves.";
    twinblk_nbd_certificate_expiry_timestamp_seconds Gauge [""]
        "When this node's certificate for NBD over TCP expires, in seconds since 1970-01-01 UTC.";
    twinblk_ping_reached Gauge ["address"] "1 if this address of [quorum] ping answers this host.";

    twinblk_pool_readable Gauge ["pool"] "1 if the space of this volume group, thin pool or filesystem is known.";
    twinblk_pool_size_bytes Gauge ["pool"] "Size of the pool, without blocks that are reserved for root.";
    twinblk_pool_free_bytes Gauge ["pool"] "Free space in the pool.";
    twinblk_pool_promised_bytes Gauge ["pool"] "Space that the pool's volumes may still take.";
    twinblk_pool_metadata_used_ratio Gauge ["pool"] "How full the metadata of a thin pool are, 0 to 1.";
    twinblk_pool_full_in_seconds Gauge ["pool"] "Time until the pool is full at its present rate.";
    twinblk_pool_filling Gauge ["pool"] "1 if the pool is nearly full, or will be full soon (W0865).";

    twinblk_problem Gauge ["resource,id,severity"] "Problems of the resource, by error id.";
    twinblk_resource_up Gauge ["resource"] "1 if the resource is up on this node.";
    twinblk_resource_role Gauge ["resource,role"] "Role of this node for the resource." = "drbd_resource_role";
    twinblk_resource_primary Gauge ["resource"] "1 if this node serves the resource.";
    twinblk_resource_preferred Gauge ["resource"] "1 if this node is the preferred one.";
    twinblk_resource_may_promote Gauge ["resource"] "1 if `primary` would succeed on this node, as far as it knows."
        = "drbd_resource_maypromote";
    twinblk_resource_suspended Gauge ["resource,reason"] "1 if guests' requests are held, for this reason."
        = "drbd_resource_suspended";
    twinblk_resource_held Gauge ["resource"] "1 if the resource was demoted by hand: no node promotes itself.";
    twinblk_resource_lossy Gauge ["resource"]
        "1 if the resource is served although acknowledged writes may be missing.";
    twinblk_view_number Gauge ["resource"] "Number of the newest view that this node knows.";
    twinblk_in_sync_replicas Gauge ["resource"] "Number of replicas that the newest known view names in sync.";
    twinblk_lease_remaining_seconds Gauge ["resource"]
        "How long this Primary may still answer guests without hearing from its peer.";
    twinblk_failovers_total Counter ["resource,reason"]
        "How often this node became Primary in place of the other one.";
    twinblk_failover_duration_seconds Histogram ["resource,reason"]
        "How long no node served the resource before this node took over.";
    twinblk_doctor_stuck_total Counter ["resource,kind"]
        "How often something did not answer in time; `disk`: an operation of this node's disk.";
    twinblk_guest_up Gauge ["resource,domain"] "1 if the resource's guest runs on this node.";
    twinblk_guest_survival Gauge ["resource,domain,state"]
        "Whether the guest or service would survive its host: `yes`, `no`, `unknown` or `stopped`.";
    twinblk_unprotected_guests Gauge ["node"] "Number of a host's guests that no resource names, as last known.";
    twinblk_backup_offsite_timestamp_seconds Gauge ["resource"]
        "Instant that the newest backup off site shows, in seconds since 1970-01-01 UTC; 0 if none is copied yet.";
    twinblk_backup_last_success_timestamp_seconds Gauge ["resource"]
        "Instant that the newest complete backup shows, in seconds since 1970-01-01 UTC; 0 if none has succeeded.";

    twinblk_volume_uptodate_copies Gauge ["resource,volume"]
        "Number of up-to-date replicas that this node knows of: 2, 1 or 0.";
    twinblk_volume_disk_state Gauge ["resource,volume,state"] "State of this node's replica." = "drbd_device_state";
    twinblk_volume_size_bytes Gauge ["resource,volume"] "Size of the volume." = "drbd_device_size_bytes";
    twinblk_volume_read_bytes_total Counter ["resource,volume"] "Bytes read by guests."
        = "drbd_device_read_bytes_total";
    twinblk_volume_written_bytes_total Counter ["resource,volume"] "Bytes written by guests."
        = "drbd_device_written_bytes_total";
    twinblk_volume_discarded_bytes_total Counter ["resource,volume"] "Bytes discarded by guests.";
    twinblk_volume_read_ops_total Counter ["resource,volume"] "Read requests of guests.";
    twinblk_volume_write_ops_total Counter ["resource,volume"] "Write requests of guests.";
    twinblk_volume_flush_ops_total Counter ["resource,volume"] "Flush requests of guests.";
    twinblk_volume_inflight_requests Gauge ["resource,volume"]
        "Requests of guests without an answer yet; those of all volumes count for the first volume."
        = "drbd_device_upperpending";
    twinblk_volume_io_errors_total Counter ["resource,volume,op"]
        "Failed operations of the local disk; flushes count as writes.";
    twinblk_volume_mended_blocks_total Counter ["resource,volume"]
        "Blocks that the local disk could not read, and that were rewritten with the peer's data.";
    twinblk_volume_checksum_errors_total Counter ["resource,volume"]
        "Reads for which the local disk returned other data than were written; needs `integrity`.";
    twinblk_metadata_writes_total Counter ["resource,volume,kind"] "Writes to the metadata area."
        = "drbd_device_alwrites_total, drbd_device_bmwrites_total";
    twinblk_write_latency_seconds Histogram ["resource,stage"]
        "Where guests' writes wait, from their admission on; the local disk and the peer work in parallel.";
    twinblk_flush_latency_seconds Histogram ["resource"] "How long flushes of guests take.";
    twinblk_disk_latency_seconds Gauge ["resource,disk,op"]
        "Mean latency of a disk's recent requests; `disk` is the number of a volume, `metadata` or `system`.";
    twinblk_disk_service_seconds Gauge ["resource,disk,op"]
        "That latency, divided by the work that the disk has completed meanwhile, so that load does not raise it.";
    twinblk_nbd_clients Gauge ["resource,volume"] "Number of connected NBD clients.";
    twinblk_nbd_reconnects_total Counter ["resource"]
        "How often NBD clients came back after the last one had disconnected.";

    twinblk_peer_connection_state Gauge ["resource,peer,state"] "State of this resource's connection to the peer."
        = "drbd_connection_state";
    twinblk_peer_reconnects_total Counter ["resource,peer"]
        "How often the connection was made again without a change of the Primary.";
    twinblk_peer_rtt_seconds Gauge ["resource,peer"] "Round-trip time of the last ping to the peer.";
    twinblk_path_loss_ratio Gauge ["peer,path"] "Share of the last minute's probes that this path lost, apart from outages.";
    twinblk_path_round_trip_seconds Gauge ["peer,path"] "Round-trip time of the newest probe of this path.";
    twinblk_path_unreliable Gauge ["peer,path"] "1 if this path loses packets or flaps.";
    twinblk_peer_path_up Gauge ["resource,peer,path"] "1 if data arrives from the peer by this path.";
    twinblk_peer_path_used Gauge ["resource,peer,path"] "1 if the resource's data uses this path.";
    twinblk_peer_sent_bytes_total Counter ["resource,peer,path"] "Bytes sent to the peer by this path."
        = "drbd_peerdevice_sent_bytes";
    twinblk_peer_received_bytes_total Counter ["resource,peer,path"] "Bytes received from the peer by this path."
        = "drbd_peerdevice_received_bytes";
    twinblk_peer_invalid_frames_total Counter ["resource,peer,path"]
        "Frames that came damaged by this path; each has ended a connection.";
    twinblk_peer_zero_bytes_total Counter ["resource,peer"]
        "Zeroes in payloads of which only the length was sent to the peer.";
    twinblk_peer_compression_state Gauge ["resource,peer,state"]
        "Whether this node compresses for the peer: on, or else off, fast-link, old-peer or disconnected.";
    twinblk_peer_compression_input_bytes_total Counter ["resource,peer"]
        "Bytes that were sent to the peer compressed, counted before the compression.";
    twinblk_peer_compression_output_bytes_total Counter ["resource,peer"]
        "Bytes that were sent to the peer compressed, counted after the compression.";
    twinblk_peer_disk_state Gauge ["resource,volume,peer,state"] "State of the peer's replica.";
    twinblk_peer_replication_state Gauge ["resource,volume,peer,state"] "Replication state between the two replicas.";
    twinblk_peer_out_of_sync_bytes Gauge ["resource,volume,peer"]
        "Bytes that the peer's replica lacks, as marked on this node." = "drbd_peerdevice_outofsync_bytes";
    twinblk_peer_lag_bytes Gauge ["resource,volume,peer"]
        "Bytes acknowledged to guests, but not yet on the peer's disk." = "drbd_connection_apinflight_bytes";
    twinblk_peer_lag_seconds Gauge ["resource,volume,peer"]
        "Age of the oldest write that was acknowledged, but is not yet on the peer's disk.";

    twinblk_resync_total_bytes Gauge ["resource,volume,peer"] "Size of the running resync.";
    twinblk_resync_done_bytes Gauge ["resource,volume,peer"] "Bytes that the running resync has finished.";
    twinblk_resync_rate_bytes_per_second Gauge ["resource,volume,peer"]
        "Mean rate of the running resync over the last 30 s.";
    twinblk_resync_eta_seconds Gauge ["resource,volume,peer"]
        "Time until the running resync ends at its present rate.";
    twinblk_resync_paused Gauge ["resource,volume,peer,reason"]
        "1 if the resync is held: by an operator, or until another resync ends.";
    twinblk_resync_last_duration_seconds Gauge ["resource,volume,peer"] "How long the last resync took.";
    twinblk_resync_last_end_timestamp_seconds Gauge ["resource,volume,peer"]
        "When the last resync ended, in seconds since 1970-01-01 UTC.";
    twinblk_verify_progress_ratio Gauge ["resource,volume,peer"] "Progress of the running verify, 0 to 1.";
    twinblk_verify_last_end_timestamp_seconds Gauge ["resource,volume,peer"]
        "When the last complete verify ended, in seconds since 1970-01-01 UTC.";
    twinblk_verify_out_of_sync_bytes Gauge ["resource,volume,peer"]
        "Bytes that differed in the last verify and were not repaired.";
}

impl Metric {
    /// The metric of that name.
    pub fn named(name: &str) -> Option<&'static Self> {
        METRICS.iter().find(|metric| metric.name == name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_keep_the_rules_of_prometheus() {
        let mut names = BTreeSet::new();
        for metric in METRICS {
            let name = metric.name;
            assert!(names.insert(name), "{name} twice");
            let counter = metric.kind == MetricKind::Counter;
            assert_eq!(counter, name.ends_with("_total"), "{name}");
            assert!(metric.help.ends_with('.'), "{name}");
        }
    }
}
