//! The pane below the resource list of `twinadm top`. For the selected resource it shows its problem and the advised
//! action, sparklines of write latency and resync rate, the network paths, and the newest *decisions* (entries of its
//! history). Does no I/O.

use ratatui::text::Line as Row;
use twinblk_api::{ResourceStatus, rfc3339_seconds};

use super::draw::{Theme, Tone};
use super::model::Model;
use super::pages::{path_text, stages_text};
use twinblk_api::text::size;

/// How many of the newest decisions are shown.
const DECISIONS: usize = 3;

/// Small bars, from low to high.
const BARS: [&str; 8] = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];
const PLAIN_BARS: [&str; 8] = ["_", ".", ":", "-", "=", "+", "*", "#"];

/// The lines of the pane; none if no resource is selected.
pub(super) fn rows(model: &Model, theme: Theme, width: usize) -> Vec<Row<'static>> {
    let Some(resource) = model.resource() else {
        return Vec::new();
    };
    let dash = theme.sign("─", "-");
    let title = format!(" {dash}{dash} {} ", resource.name);
    let rest = dash.repeat(width.saturating_sub(title.chars().count() + 1));
    let mut rows = vec![Row::from(theme.span(Tone::Quiet, title + &rest))];
    if let Some(why) = &resource.status {
        let tone = match resource.suspended {
            Some(_) => Tone::Bad,
            None => Tone::Warn,
        };
        rows.push(Row::from(theme.span(tone, format!(" status     {why}"))));
        let action = resource
            .action
            .as_deref()
            .unwrap_or("none; it continues automatically");
        rows.push(Row::from(format!(" action     {action}")));
    }
    rows.extend(rate_rows(model, resource, theme));
    let peer = resource.peers.first().filter(|peer| !peer.paths.is_empty());
    if let Some(peer) = peer {
        let paths: Vec<_> = peer.paths.iter().map(path_text).collect();
        let dot = theme.sign(" · ", ", ");
        rows.push(Row::from(format!(" paths      {}", paths.join(dot))));
    }
    let entries = model.decisions(resource).take(DECISIONS);
    rows.extend(entries.map(|entry| {
        let at = rfc3339_seconds(entry.unix_millis);
        // The time of day within the RFC 3339 time stamp.
        let time = at.get(11..19).unwrap_or_default();
        Row::from(format!(" {time}   {}", entry.text))
    }));
    rows
}

/// Where writes wait, and how their latency and the resync have developed.
fn rate_rows(model: &Model, resource: &ResourceStatus, theme: Theme) -> Vec<Row<'static>> {
    let Some(rates) = model.rates.of(&resource.name) else {
        return Vec::new();
    };
    let latencies: Vec<u64> = rates
        .latencies
        .iter()
        .map(|latency| u64::try_from(latency.as_micros()).unwrap_or(u64::MAX))
        .collect();
    let mut text = format!(" write p99  {}", stages_text(rates.stages()));
    if latencies.len() > 1 && latencies.iter().any(|latency| *latency > 0) {
        text += &format!("  {}", sparkline(&latencies, theme));
    }
    let mut rows = vec![Row::from(text)];
    if let Some(rate) = rates.resync.back().filter(|rate| **rate > 0) {
        let all: Vec<u64> = rates.resync.iter().copied().filter(|it| *it > 0).collect();
        let text = format!(" resync     {}/s  {}", size(*rate), sparkline(&all, theme));
        rows.push(Row::from(text));
    }
    rows
}

/// The last 12 values as bars; the highest of them is a full bar.
fn sparkline(values: &[u64], theme: Theme) -> String {
    let newest = &values[values.len().saturating_sub(12)..];
    let highest = newest.iter().copied().max().unwrap_or(0).max(1);
    let bars = if theme.ascii { PLAIN_BARS } else { BARS };
    let bar = |value: &u64| {
        let step = u128::from(*value) * 7 / u128::from(highest);
        bars[usize::try_from(step).unwrap_or(7).min(7)]
    };
    newest.iter().map(bar).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trail_is_as_high_as_its_highest() {
        let theme = |ascii| Theme {
            color: false,
            ascii,
        };
        assert_eq!(sparkline(&[0, 50, 100], theme(false)), "▁▄█");
        assert_eq!(sparkline(&[0, 50, 100], theme(true)), "_-#");
        assert_eq!(sparkline(&[0, 0], theme(true)), "__");
        assert_eq!(sparkline(&[], theme(true)), "");
        assert_eq!(sparkline(&[u64::MAX; 40], theme(true)).len(), 12);
    }
}
