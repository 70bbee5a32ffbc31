//! The configuration: TOML text in, a checked [`Config`] or every mistake at once out.
//!
//! Owns the file format, its defaults, its rules and the messages about mistakes. Only [`load`] and the rules
//! of time zones touch files.
//!
//! Nothing here knows the node that it runs on, or the state of a disk. A `Config` needs no further checks: names are
//! valid, there are exactly two data nodes, and each resource has one or more volumes. On each data node it has a
//! device for every volume, and one metadata area.
//!
//! ```text
//! load (files) → SourceFile → read (shape: types, keys, units) → rules (cluster) → Config
//!                                         └──────── Diagnostic ────────┘
//! ```

mod address;
mod ahead;
mod backup;
pub mod canonical;
mod diagnostic;
mod difference;
mod failback;
mod guest;
pub mod keys;
mod layout;
mod lexical;
mod load;
mod log_level;
mod meta_place;
mod metrics;
mod nbd;
mod notify;
mod quantity;
mod reader;
mod rules;
mod schedule;
mod service;
mod shape;
mod source;
mod subject;
mod types;
mod units;
mod usable;
mod vhost;
mod volumes;
mod workloads;
mod zone;

use toml::de::DeTable;
use twinblk_api::Code;

pub use address::NodeAddress;
pub use diagnostic::Diagnostic;
use diagnostic::Findings;
pub use difference::{
    Difference, UsedTwice, device_used_twice, is_live_cluster_key, is_same_guest,
};
pub use failback::{failback_text, parse_failback};
pub use guest::{MigrationConfig, is_ambiguous_domain_name, migration_address};
pub use keys::{
    BackupConfig, Config, DiskConfig, GuestConfig, LogConfig, NetConfig, NotifyConfig,
    QuorumConfig, ResourceConfig, ResyncConfig, VerifyConfig,
};
pub use layout::{layout_text, with_layout_of};
pub use load::{
    FurtherCluster, IGNORED_BECAUSE, Scope, load, load_cluster, load_file, load_usable, load_with,
    read_source, read_sources, timeout_scale_in,
};
pub use log_level::parse_log_level;
pub use meta_place::MetaPlace;
pub use metrics::LISTEN_DEFAULT as METRICS_LISTEN_DEFAULT;
pub use nbd::sparse_marker;
pub use quantity::{parse_duration, parse_rate, parse_size};
pub use schedule::{
    Schedule, VerifySchedule, last_due, next_due, parse_schedule, schedule_text, shortest_interval,
    zone_of,
};
pub use service::{Address, Mac, Mount, ServiceDefinition, service_of};
use source::Span;
pub use source::{FileKind, SourceFile, SourceSpan};
pub use subject::{AttributeKind, CertificateSubject, NbdAllow};
pub use types::{
    DemoteStep, LogTarget, MetricsConfig, NbdConfig, NodeConfig, NodeRole, OnNoQuorum, QemuConfig,
    ReplicaPaths, ResyncSnapshot, TimingProfile, Tls, VolumeConfig, WatchdogMode,
};
pub use units::{NAME_LEN_MAX, did_you_mean, duration_text, is_same_host, name_fault, size_text};
pub use usable::{Earlier, RefusedFile, Usable};
pub use vhost::{served_vhost_socket, vhost_path, vhost_socket_of};
pub use workloads::{Rank, Workloads};
pub use zone::{host_zone, local_time_text, parse_zone};

/// A valid configuration and the warnings about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The configuration.
    pub config: Config,
    /// Warnings only, by file and place.
    pub warnings: Vec<Diagnostic>,
}

/// Parses files and checks them together. Pure: equal files give equal answers.
///
/// # Errors
/// Every mistake at once, warnings among them, by file and place; at least one is an error.
pub fn parse(files: &[SourceFile]) -> Result<Checked, Vec<Diagnostic>> {
    let mut found = Findings::default();
    let parsed = files.iter().enumerate();
    let parsed: Vec<_> = parsed
        .map(|(index, file)| parse_toml(index, file, &mut found))
        .collect();
    let mut draft = shape::Draft::default();
    for (index, (file, table)) in files.iter().zip(&parsed).enumerate() {
        if let Some(table) = table {
            shape::read_file(file.kind, index, table, &mut draft, &mut found);
        }
    }
    let all_read = parsed.iter().all(Option::is_some);
    let config = all_read.then(|| rules::check(draft, &mut found)).flatten();
    let failed = found.has_errors();
    let diagnostics = found.into_diagnostics(files);
    match config {
        Some(config) if !failed => {
            let warnings = diagnostics;
            Ok(Checked { config, warnings })
        }
        _ => Err(diagnostics),
    }
}

/// The longest text in which the parser looks for further syntax errors. A longer one with an error may be no TOML at
/// all, and have one in every word.
const RECOVERED_LEN_MAX: usize = 16 << 10;

/// `None` if it is not TOML: what the parser made of a broken file would only give misleading messages.
fn parse_toml<'a>(index: usize, file: &'a SourceFile, found: &mut Findings) -> Option<DeTable<'a>> {
    if lexical::is_too_complex(&file.text) {
        let message = "this file has more keys and values than any configuration";
        let label = "is it the right file? If so, divide it among files in resources.d";
        found.at(Code::ConfigSyntax, Span::new(index, 0..0), message, label);
        return None;
    }
    let errors = match DeTable::parse(&file.text) {
        Ok(table) => return Some(table.into_inner()),
        Err(first) if file.text.len() > RECOVERED_LEN_MAX => vec![first],
        Err(_) => DeTable::parse_recoverable(&file.text).1,
    };
    for error in errors {
        let span = Span::new(index, error.span().unwrap_or(0..0));
        let label = lexical::look_alike_hint(&file.text, span.start).unwrap_or(error.message());
        found.at(Code::ConfigSyntax, span, "this is not TOML", label);
    }
    None
}

impl Config {
    /// Whether everything travels between machines in clear text.
    pub fn is_insecure(&self) -> bool {
        self.net.tls == Tls::Off && self.net.insecure && !self.is_loopback()
    }
}

#[cfg(test)]
mod tests;
