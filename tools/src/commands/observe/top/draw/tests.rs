//! Compares whole screens.

use std::time::Duration;

use ratatui::crossterm::event::KeyCode;
use twinblk_api::{
    HistoryEntry, HistoryReport, LatencyStatus, PathStatus, Status, VolumeStatistics, WaitsStatus,
};

use super::super::model::Moment;
use super::*;
use crate::render::samples::{healthy, quorum_lost, resyncing};

const PLAIN: Theme = Theme {
    color: false,
    ascii: true,
};

fn at(second: u64) -> Moment {
    Moment {
        since_start: Duration::from_secs(second),
        unix_millis: 1_795_291_451_000 + second * 1000,
    }
}

fn screen(model: &mut Model, theme: Theme, width: u16, height: u16) -> Vec<String> {
    model.size = page_size((width, height));
    let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
    draw(model, theme, &mut buffer);
    let line = |row: u16| {
        let cells = (0..width).map(|column| buffer[(column, row)].symbol());
        cells.collect::<String>().trim_end().to_owned()
    };
    (0..height).map(line).collect()
}

/// A model in which vm-web is under load, after two samples.
fn loaded(mut status: Status) -> Model {
    let counted = |slow: u64| {
        let of = |bound: f64| LatencyStatus {
            count: slow,
            sum_seconds: 0.0,
            buckets: vec![(bound, slow)],
        };
        WaitsStatus {
            total: of(0.003_072),
            local: of(0.000_384),
            wire: of(0.000_096),
            peer_disk: of(0.002_56),
            flush: of(0.004),
        }
    };
    let mut model = Model::new(false, Vec::new());
    for second in [0, 2] {
        let web = status.resources.last_mut().expect("vm-web is last");
        web.waits = Some(counted(second * 1000));
        web.volumes[0].statistics = Some(VolumeStatistics {
            written_bytes: second * (48 << 20),
            ..VolumeStatistics::default()
        });
        let path = |address: &str, used| PathStatus {
            address: address.to_owned(),
            up: true,
            used,
            sent_bytes: 0,
            received_bytes: 0,
            invalid_frames: 0,
            fault: None,
        };
        web.peers[0].paths = vec![
            path("10.9.0.2:7790", true),
            path("192.168.1.12:7790", false),
        ];
        model.note_status(at(second), status.clone(), None);
    }
    model.press(KeyCode::End);
    model.history = Some(HistoryReport {
        schema: String::new(),
        node: "kvm-a".to_owned(),
        resource: "vm-web".to_owned(),
        entries: vec![HistoryEntry {
            unix_millis: 1_795_291_330_000,
            kind: "view".to_owned(),
            view: Some(7),
            by: None,
            text: "kvm-a continues without kvm-b".to_owned(),
        }],
        more: false,
    });
    model
}

#[test]
fn a_resync_under_load_on_80_by_24() {
    let screen = screen(&mut loaded(resyncing()), PLAIN, 80, 24);
    let shown = screen.join("\n");
    assert_eq!(
        shown,
        include_str!("resync-80x24.txt").trim_end(),
        "\n{shown}\n"
    );
}

#[test]
fn a_wide_screen_has_room_for_guests() {
    let theme = Theme {
        ascii: false,
        ..PLAIN
    };
    let screen = screen(&mut loaded(healthy()), theme, 120, 14);
    let shown = screen.join("\n");
    assert_eq!(
        shown,
        include_str!("healthy-120x14.txt").trim_end(),
        "\n{shown}\n"
    );
}

#[test]
fn no_size_is_too_small_and_no_page_too_long() {
    for status in [healthy(), resyncing(), quorum_lost()] {
        let mut model = loaded(status);
        for keys in ["", "\n", "q?", "qe", "q/web", "\nm"] {
            for letter in keys.chars() {
                model.press(match letter {
                    '\n' => KeyCode::Enter,
                    letter => KeyCode::Char(letter),
                });
            }
            for (width, height) in [(0, 0), (1, 1), (3, 2), (20, 5), (80, 3), (300, 90)] {
                let lines = screen(&mut model, PLAIN, width, height).len();
                assert_eq!(lines, usize::from(height));
            }
        }
    }
}

#[test]
fn without_colour_and_beyond_ascii_nothing_is_used() {
    let mut model = loaded(quorum_lost());
    let mut buffer = Buffer::empty(Rect::new(0, 0, 80, 24));
    draw(&model, PLAIN, &mut buffer);
    for cell in &buffer.content {
        assert!(cell.symbol().is_ascii(), "{:?}", cell.symbol());
        assert_eq!((cell.fg, cell.bg), (Color::Reset, Color::Reset));
    }
    model.press(KeyCode::Char('z'));
    let last = screen(&mut model, PLAIN, 80, 24).pop();
    assert_eq!(
        last.as_deref(),
        Some(" [y]es [n]o  run: twinadm pause-sync vm-web")
    );
}
