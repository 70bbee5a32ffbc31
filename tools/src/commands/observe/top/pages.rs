//! The text pages of `twinadm top`: the details of the selected resource, the state changes since the start, and the
//! help. Also formats latencies and network paths for the main screen. Does no I/O.

use std::time::Duration;

use twinblk_api::{ResourceStatus, Status};

use super::model::{Model, Page};
use super::rates::Stages;
use crate::render::history::entry_line;
use twinblk_api::text::{Detail, status_text};

const HELP: &str = "
 j k, arrows   move                    enter   all about the resource
 /             filter by name, guest   !       only what has a problem
               or serving node         e       changes since top was started
 esc           back, or no filter      q       back, or quit

 These keys show their command first, and ask before they run it:
 p   primary RES            serve it from the node that answers here
 m   move RES NODE          have the other node serve it
 v   verify RES [--stop]    compare both replicas, or stop that
 z   pause-sync, resume-sync RES

 W MiB/s is what guests wrote in the last seconds, and 99 of 100 writes took
 less than p99; both come from the node that serves them. Below the list you
 see where writes waited. This node's disk and the peer (the wire, then its
 disk) work at the same time, so the total is not their sum.";

/// The lines of the page, none longer than the screen.
pub(super) fn text(model: &Model) -> Vec<String> {
    let lines = match model.page {
        Page::List => Vec::new(),
        Page::Help => HELP.lines().map(str::to_owned).collect(),
        Page::Events if model.events.is_empty() => vec!["nothing changed yet".to_owned()],
        Page::Events => model.events.iter().cloned().collect(),
        Page::Detail => match (&model.status, model.resource()) {
            (Some(status), Some(resource)) => detail(model, status, resource),
            _ => vec!["no resource is selected".to_owned()],
        },
    };
    let width = model.size.0;
    lines.iter().flat_map(|line| wrapped(line, width)).collect()
}

/// The page of one resource: its verbose status, write latencies, network paths, placement, and history, newest first.
fn detail(model: &Model, status: &Status, resource: &ResourceStatus) -> Vec<String> {
    let mut only = status.clone();
    only.resources = vec![resource.clone()];
    let shown = Detail {
        verbose: true,
        ..Detail::default()
    };
    let mut lines: Vec<String> = status_text(&only, shown)
        .lines()
        .map(str::to_owned)
        .collect();
    lines.push(String::new());
    if let Some(rates) = model.rates.of(&resource.name) {
        lines.push(format!("write p99  {}", stages_text(rates.stages())));
    }
    for peer in &resource.peers {
        let rtt = peer
            .rtt_seconds
            .map(|seconds| millis(Duration::from_secs_f64(seconds.clamp(0.0, 1e6))));
        let rtt = rtt.map_or_else(String::new, |rtt| format!("  rtt {rtt} ms"));
        let paths: Vec<_> = peer.paths.iter().map(path_text).collect();
        let (node, paths) = (&peer.node, paths.join(", "));
        lines.push(format!(
            "{node}  {paths}{rtt}  reconnects {}",
            peer.reconnects
        ));
    }
    if let Some(placement) = &resource.placement {
        lines.push(format!("place  {}", placement.text));
    }
    lines.push(String::new());
    lines.extend(model.decisions(resource).map(entry_line));
    lines
}

/// A path and its state: `10.9.0.2:7790 used`, `192.168.1.12:7790 standby`, `… down`.
pub(super) fn path_text(path: &twinblk_api::PathStatus) -> String {
    let state = match (path.used, path.up) {
        (true, _) => "used",
        (false, true) => "standby",
        (false, false) => "down",
    };
    format!("{} {state}", path.address)
}

/// The write latency of each stage: `total 3.1  local 0.4  wire 0.1  peer-disk 2.6 ms`.
pub(super) fn stages_text(stages: Stages) -> String {
    let all = [
        ("total", stages.total),
        ("local", stages.local),
        ("wire", stages.wire),
        ("peer-disk", stages.peer_disk),
    ];
    let known = all
        .iter()
        .filter_map(|(name, time)| Some(format!("{name} {}", millis((*time)?))));
    let known: Vec<_> = known.collect();
    match known.is_empty() {
        true => "no writes lately".to_owned(),
        false => format!("{} ms", known.join("  ")),
    }
}

/// Milliseconds with about two digits: `0.04`, `3.1`, `120`.
pub(super) fn millis(time: Duration) -> String {
    let millis = time.as_secs_f64() * 1000.0;
    let digits = match millis {
        ..0.0095 => 3,
        ..0.095 => 2,
        ..9.95 => 1,
        _ => 0,
    };
    format!("{millis:.digits$}")
}

/// Wraps a line; all lines but the first are indented.
fn wrapped(line: &str, width: usize) -> Vec<String> {
    let options = textwrap::Options::new(width.max(10))
        .subsequent_indent("    ")
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    Vec::from_iter(textwrap::wrap(line, options).into_iter().map(String::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_is_longer_than_the_screen_and_no_word_is_lost() {
        let line =
            "a line of some words, and averylongwordthatfitsnowherewhateverisdoneaboutit end";
        for width in [1, 12, 20, 40, 200] {
            let wrapped = wrapped(line, width);
            let longest = wrapped.iter().map(|it| it.trim_end().chars().count()).max();
            assert!(longest <= Some(width.max(10)), "{width}: {wrapped:?}");
            let letters = |text: &str| text.replace(' ', "");
            assert_eq!(letters(&wrapped.concat()), letters(line));
        }
    }

    #[test]
    fn times_have_two_digits_or_so() {
        let micros = [4, 41, 99, 400, 3_100, 26_400, 1_200_000];
        let shown = micros.map(|it| millis(Duration::from_micros(it)));
        assert_eq!(shown, ["0.004", "0.04", "0.1", "0.4", "3.1", "26", "1200"]);
    }
}
