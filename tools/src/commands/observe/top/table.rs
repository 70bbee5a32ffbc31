//! The table of resources in `twinadm top`: one row for each, with role, disk states, resync progress, write rate,
//! latency and guest. A narrow terminal loses the least important columns, which are on the right. Does no I/O.

use std::time::Duration;

use ratatui::style::Modifier;
use ratatui::text::{Line as Row, Span};
use replicator::types::{ConnectionState, DiskState, GuestPhase, Role};
use twinblk_api::{PeerStatus, ResourceStatus, ResyncStatus};

use super::draw::{Theme, Tone};
use super::model::Model;
use super::pages::millis;
use twinblk_api::text::{duration, size_word};

/// A column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Column {
    Name,
    Role,
    Local,
    Peer,
    Sync,
    Written,
    Latency,
    Guest,
}

/// All columns, in the order of the screen.
const COLUMNS: [Column; 8] = [
    Column::Name,
    Column::Role,
    Column::Local,
    Column::Peer,
    Column::Sync,
    Column::Written,
    Column::Latency,
    Column::Guest,
];

const NAME_MAX: usize = 24;

impl Column {
    /// The width in characters; `names` is the length of the longest resource name.
    fn width(self, names: usize) -> usize {
        match self {
            Self::Name => names.clamp(8, NAME_MAX),
            Self::Role => 9,
            Self::Local | Self::Peer => 12,
            Self::Sync => 16,
            Self::Written => 7,
            Self::Latency => 6,
            Self::Guest => 12,
        }
    }

    /// Whether the column is aligned to the right.
    fn is_number(self) -> bool {
        matches!(self, Self::Written | Self::Latency)
    }
}

/// The heading and up to `lines` resources, among them the selected one.
pub(super) fn rows(model: &Model, theme: Theme, width: usize, lines: usize) -> Vec<Row<'static>> {
    let resources = model.rows();
    let names = resources.iter().map(|it| it.name.chars().count()).max();
    let columns = fitting(width, names.unwrap_or(0));
    let mut rows = vec![heading(&resources, &columns, theme)];
    if resources.is_empty() {
        rows.push(Row::from(theme.span(Tone::Quiet, empty_words(model))));
        return rows;
    }
    let selected = resources
        .iter()
        .position(|resource| Some(&resource.name) == model.selected.as_ref());
    let selected = selected.unwrap_or(0);
    let first = (selected + 1).saturating_sub(lines.max(1));
    let shown = resources.iter().enumerate().skip(first).take(lines.max(1));
    rows.extend(shown.map(|(nr, resource)| row(model, resource, nr == selected, &columns, theme)));
    rows
}

fn empty_words(model: &Model) -> &'static str {
    match (&model.status, model.problems_only, model.filter.is_empty()) {
        (Some(status), ..) if status.resources.is_empty() => " no resource is configured",
        (_, true, true) => " no resource has a problem",
        _ => " no resource matches",
    }
}

/// The columns that fit, with their widths.
fn fitting(width: usize, names: usize) -> Vec<(Column, usize)> {
    let mut columns: Vec<_> = COLUMNS
        .iter()
        .map(|column| (*column, column.width(names)))
        .collect();
    let needed = |columns: &[(Column, usize)]| columns.iter().map(|it| it.1 + 1).sum::<usize>();
    // The least important columns are on the right. The name always stays.
    while columns.len() > 1 && needed(&columns) > width {
        columns.pop();
    }
    // The last column gets the remaining width.
    let left = width.saturating_sub(needed(&columns));
    if let Some((Column::Guest, width)) = columns.last_mut() {
        *width += left;
    }
    columns
}

fn heading(
    resources: &[&ResourceStatus],
    columns: &[(Column, usize)],
    theme: Theme,
) -> Row<'static> {
    let mut peers: Vec<_> = resources
        .iter()
        .flat_map(|resource| resource.peers.iter().map(|peer| peer.node.as_str()))
        .collect();
    peers.dedup();
    let peer = match peers.as_slice() {
        [one] => format!("PEER {one}"),
        _ => "PEER".to_owned(),
    };
    let cells = columns.iter().map(|(column, width)| {
        let text = match column {
            Column::Name => "RESOURCE",
            Column::Role => "ROLE",
            Column::Local => "LOCAL",
            Column::Peer => &peer,
            Column::Sync => "SYNC",
            Column::Written => "W MiB/s",
            Column::Latency => "p99 ms",
            Column::Guest => "GUEST",
        };
        theme.span(Tone::Strong, cell(text, *width, column.is_number()))
    });
    Row::from_iter(std::iter::once(Span::raw(" ")).chain(cells))
}

fn row(
    model: &Model,
    resource: &ResourceStatus,
    selected: bool,
    columns: &[(Column, usize)],
    theme: Theme,
) -> Row<'static> {
    let mark = if selected {
        theme.sign("▸", ">")
    } else {
        " "
    };
    let cells = columns.iter().map(|(column, width)| {
        let (tone, text) = content(model, resource, *column, theme);
        theme.span(tone, cell(&text, *width, column.is_number()))
    });
    let row = Row::from_iter(std::iter::once(Span::raw(mark)).chain(cells));
    match selected {
        true => row.style(ratatui::style::Style::new().add_modifier(Modifier::REVERSED)),
        false => row,
    }
}

/// The text with exactly this width, followed by a space.
fn cell(text: &str, width: usize, right: bool) -> String {
    let text: String = text.chars().take(width).collect();
    match right {
        true => format!("{text:>width$} "),
        false => format!("{text:<width$} "),
    }
}

/// The text of one cell, and its emphasis. With several volumes, a disk column shows the worst state.
fn content(
    model: &Model,
    resource: &ResourceStatus,
    column: Column,
    theme: Theme,
) -> (Tone, String) {
    let rates = model.rates.of(&resource.name);
    let nothing = (Tone::Quiet, "-".to_owned());
    match column {
        Column::Name => {
            let tone = match (&resource.suspended, &resource.problem) {
                (Some(_), _) => Tone::Bad,
                (None, Some(_)) => Tone::Warn,
                (None, None) => Tone::Plain,
            };
            (tone, resource.name.clone())
        }
        Column::Role => match resource.role {
            None => (Tone::Quiet, "down".to_owned()),
            // The resource's I/O is suspended, as without quorum. That matters more than its role.
            Some(_) if resource.suspended.is_some() => (Tone::Bad, "held".to_owned()),
            Some(Role::Primary) => (Tone::Strong, "Primary".to_owned()),
            Some(role) => (Tone::Plain, role.to_string()),
        },
        Column::Local => disks_cell(resource.volumes.iter().filter_map(|volume| volume.disk)),
        Column::Peer => resource.peers.first().map_or(nothing, peer_cell),
        Column::Sync => sync_cell(resource, theme),
        Column::Written => match rates.and_then(|rates| rates.written_per_second()) {
            Some(rate) => (Tone::Plain, format!("{:.1}", rate / 1_048_576.0)),
            None => nothing,
        },
        Column::Latency => match rates.and_then(|rates| rates.stages().total) {
            Some(p99) if p99 >= Duration::from_millis(100) => (Tone::Warn, millis(p99)),
            Some(p99) => (Tone::Plain, millis(p99)),
            None => nothing,
        },
        Column::Guest => resource.guest.as_ref().map_or(nothing, |guest| {
            let node = guest
                .node
                .as_ref()
                .map_or_else(String::new, |node| format!("@{node}"));
            match guest.phase() {
                GuestPhase::Running => (Tone::Plain, format!("{}{node}", guest.domain)),
                _ if guest.is_unknown() => (Tone::Plain, format!("{}{node}(?)", guest.domain)),
                _ => (
                    Tone::Warn,
                    format!("{}{node}({})", guest.domain, guest.state),
                ),
            }
        }),
    }
}

/// The emphasis of a disk state. [`Tone`] is declared from harmless to bad, so its highest value marks the worst disk.
fn disk_tone(disk: DiskState) -> Tone {
    match disk {
        DiskState::UpToDate => Tone::Plain,
        DiskState::Failed => Tone::Bad,
        _ => Tone::Warn,
    }
}

/// The state of the worst of `disks`.
fn disks_cell(disks: impl Iterator<Item = DiskState>) -> (Tone, String) {
    match disks.max_by_key(|disk| disk_tone(*disk) as u8) {
        Some(worst) => (disk_tone(worst), worst.to_string()),
        None => (Tone::Quiet, "-".to_owned()),
    }
}

fn peer_cell(peer: &PeerStatus) -> (Tone, String) {
    match peer.connection {
        ConnectionState::Connected => disks_cell(peer.volumes.iter().map(|volume| volume.disk)),
        connection => (Tone::Warn, connection.to_string()),
    }
}

/// The state of replication: `███░░░ 37% 2m01s`, `paused 37%`, `verify 12%`, `behind 1.2GiB`, `ok`.
fn sync_cell(resource: &ResourceStatus, theme: Theme) -> (Tone, String) {
    let volumes = || resource.peer_volumes();
    if let Some(resync) = volumes().find_map(|volume| volume.resync.as_ref()) {
        let percent = percent(resync);
        return match (resync.standstill(), resync.eta_seconds) {
            (Some(word), _) => (Tone::Warn, format!("{word} {percent}%")),
            (None, eta) => {
                let eta = eta.map_or_else(String::new, duration);
                (
                    Tone::Warn,
                    format!("{} {percent:>2}% {eta}", bar(resync, theme)),
                )
            }
        };
    }
    if let Some(verify) = volumes().find_map(|volume| volume.verify.as_ref()) {
        return (
            Tone::Plain,
            format!("verify {}%", percent(&verify.progress)),
        );
    }
    let behind: u64 = volumes().filter_map(|it| it.out_of_sync_bytes).sum();
    if behind > 0 {
        return (Tone::Warn, format!("behind {}", size_word(behind)));
    }
    match resource.connected_peer().is_some() {
        true => (Tone::Plain, "ok".to_owned()),
        false => (Tone::Quiet, "-".to_owned()),
    }
}

/// Progress in whole percent, rounded down: 100 only at the end.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "0 to 100"
)]
fn percent(resync: &ResyncStatus) -> u8 {
    (resync.done_ratio.clamp(0.0, 1.0) * 100.0) as u8
}

fn bar(resync: &ResyncStatus, theme: Theme) -> String {
    const LEN: usize = 6;
    let full = usize::from(percent(resync)) * LEN / 100;
    let (done, left) = (theme.sign("█", "#"), theme.sign("░", "."));
    done.repeat(full) + &left.repeat(LEN - full)
}
