//! Draws the state of `twinadm top`, the [`Model`], into a ratatui buffer. Does no I/O. This file has the layout, the
//! first and the last line, and the colours; the other parts come from `table`, `pane` and `pages`.
//!
//! ```text
//! header     cluster name, the node that is asked, quorum, number of problems
//! body       the table of resources and, below it, details of the selected one; or a page of text
//! last line  the keys, a command that awaits confirmation, or a command's result
//! ```

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line as Row, Span};

use super::model::{Line, Model, Page, QUESTION};
use super::{pages, pane, table};

/// What the terminal can show.
#[derive(Clone, Copy, Debug)]
pub(super) struct Theme {
    pub(super) color: bool,
    pub(super) ascii: bool,
}

/// How text is emphasised, so that it can be judged at a glance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Plain,
    /// Names and headings.
    Strong,
    /// Of minor interest.
    Quiet,
    /// Something is wrong, but nothing waits.
    Warn,
    /// Something waits, or data are in danger.
    Bad,
}

impl Theme {
    /// The style of a tone: one of the 16 colours that every terminal has, or another emphasis without
    /// colour.
    pub(super) fn style(self, tone: Tone) -> Style {
        let style = Style::new();
        match (tone, self.color) {
            (Tone::Plain, _) => style,
            (Tone::Strong, _) => style.add_modifier(Modifier::BOLD),
            (Tone::Quiet, true) => style.fg(Color::DarkGray),
            (Tone::Quiet, false) => style,
            (Tone::Warn, true) => style.fg(Color::Yellow),
            (Tone::Warn, false) => style.add_modifier(Modifier::UNDERLINED),
            (Tone::Bad, true) => style.fg(Color::Red).add_modifier(Modifier::BOLD),
            (Tone::Bad, false) => style.add_modifier(Modifier::REVERSED),
        }
    }

    pub(super) fn span(self, tone: Tone, text: impl Into<String>) -> Span<'static> {
        Span::styled(text.into(), self.style(tone))
    }

    /// Chooses between a Unicode and an ASCII form.
    pub(super) fn sign(self, unicode: &'static str, plain: &'static str) -> &'static str {
        if self.ascii { plain } else { unicode }
    }
}

/// Columns and lines that a page of text has on a screen of this size.
pub(super) fn page_size(screen: (u16, u16)) -> (usize, usize) {
    (screen.0.into(), screen.1.saturating_sub(2).into())
}

/// Draws the model into the buffer.
pub(super) fn draw(model: &Model, theme: Theme, buffer: &mut Buffer) {
    let area = buffer.area;
    let Some(last) = area.height.checked_sub(1) else {
        return;
    };
    let mut rows = vec![header(model, theme, area.width.into())];
    let room = usize::from(last).saturating_sub(1);
    match model.page {
        Page::List => rows.extend(list(model, theme, (area.width.into(), room))),
        _ => {
            let text = pages::text(model).into_iter().skip(model.scroll).take(room);
            rows.extend(text.map(Row::from));
        }
    }
    rows.truncate(last.into());
    for (nr, row) in (0..last).zip(&rows) {
        let place = Rect::new(area.x, area.y + nr, area.width, 1);
        buffer.set_line(place.x, place.y, row, place.width);
        if row.style.add_modifier.contains(Modifier::REVERSED) {
            buffer.set_style(place, row.style);
        }
    }
    buffer.set_line(
        area.x,
        area.y + last,
        &bottom(model, theme, area.width.into()),
        area.width,
    );
}

/// The first line, such as ` twinblk lab ▸ kvm-a    quorum 3/3  arb ok    20:04:11  1 problem`.
fn header(model: &Model, theme: Theme, width: usize) -> Row<'static> {
    let Some(status) = &model.status else {
        return Row::from(theme.span(Tone::Strong, " twinblk"));
    };
    let cluster = &status.cluster;
    let name = format!(
        " twinblk {} {} {}",
        cluster.name,
        theme.sign("▸", ">"),
        status.node
    );
    let quorum = format!("quorum {}/{}", cluster.voters_seen, cluster.voters);
    let tone = match (cluster.quorum, cluster.voters_seen < cluster.voters) {
        (false, _) => Tone::Bad,
        (true, true) => Tone::Warn,
        (true, false) => Tone::Plain,
    };
    let mut middle = vec![theme.span(tone, quorum)];
    if let Some(arbitrator) = &cluster.arbitrator {
        let (tone, word) = match arbitrator.seen {
            true => (Tone::Plain, "ok"),
            false => (Tone::Warn, "silent"),
        };
        middle.push(theme.span(tone, format!("  {} {word}", arbitrator.node)));
    }
    for (word, on) in [
        ("standby", cluster.standby),
        ("maintenance", cluster.maintenance),
        ("clear text", cluster.insecure),
        ("files differ", !cluster.config_drift.is_empty()),
    ] {
        if on {
            middle.push(theme.span(Tone::Plain, "  "));
            middle.push(theme.span(Tone::Warn, word));
        }
    }
    // The time of day within an RFC 3339 time stamp.
    let time = status.generated.get(11..19).unwrap_or_default();
    let (tone, problems) = match status.cause_count(&status.problems_by_cause()) {
        0 => (Tone::Plain, "no problem".to_owned()),
        1 => (Tone::Warn, "1 problem".to_owned()),
        count => (Tone::Warn, format!("{count} problems")),
    };
    let right = vec![
        theme.span(Tone::Plain, format!("{time}  ")),
        theme.span(tone, problems),
    ];
    let wide = |spans: &[Span<'_>]| spans.iter().map(Span::width).sum::<usize>();
    let (left, end) = (name.chars().count(), wide(&right) + 1);
    let free = width.saturating_sub(left + wide(&middle) + end);
    let mut spans = vec![theme.span(Tone::Strong, name)];
    spans.push(Span::raw(" ".repeat((free / 2).max(2))));
    spans.extend(middle);
    spans.push(Span::raw(" ".repeat((free - free / 2).max(2))));
    spans.extend(right);
    Row::from(spans)
}

/// The table of resources, and below it as much about the selected one as there is room for.
fn list(model: &Model, theme: Theme, (width, room): (usize, usize)) -> Vec<Row<'static>> {
    let mut rows = Vec::new();
    if let Some(why) = &model.query_error {
        rows.push(Row::from(theme.span(Tone::Bad, format!(" {why}"))));
    }
    if model.status.is_none() {
        return rows;
    }
    let pane_rows = pane::rows(model, theme, width);
    // On a low screen the list gets most lines: everything in the pane is on the detail page, too.
    let left = room.saturating_sub(rows.len() + 1);
    let needed = model.rows().len();
    let least = needed.min(left.div_ceil(2).max(3));
    let pane_len = pane_rows.len().min(left.saturating_sub(least));
    rows.extend(table::rows(model, theme, width, left - pane_len));
    rows.extend(pane_rows.into_iter().take(pane_len));
    rows.resize(room, Row::default());
    rows
}

/// The last line: the filter being typed, a command to confirm, a message, or the keys.
fn bottom(model: &Model, theme: Theme, width: usize) -> Row<'static> {
    let reversed = Style::new().add_modifier(Modifier::REVERSED);
    match &model.line {
        Line::Filter => Row::from(format!(" /{}{}", model.filter, theme.sign("▏", "_"))),
        Line::Question(command) => {
            let line = model.command_line(command);
            let words = line.strip_prefix("twinadm ").unwrap_or(&line);
            Row::from(Span::styled(format!("{QUESTION}{words} "), reversed))
        }
        Line::Message(text) => Row::from(theme.span(Tone::Strong, format!(" {text}"))),
        Line::Keys => match (&model.running, model.page) {
            (Some(command), _) => Row::from(format!(" running: {command}")),
            (None, Page::List) => keys(model, theme, width),
            (None, _) => Row::from(theme.span(Tone::Quiet, " [j k]scroll [q]back")),
        },
    }
}

/// The line with the active filters and the keys, in a shorter form if the screen is narrow.
fn keys(model: &Model, theme: Theme, width: usize) -> Row<'static> {
    let mut text = String::new();
    if !model.filter.is_empty() {
        text += &format!(" filter: {}", model.filter);
    }
    if model.problems_only {
        text += " problems only";
    }
    if !text.is_empty() {
        text += " ([esc] all)";
    }
    let commands = match model.read_only {
        true => "",
        false => "[p]romote [m]ove [v]erify [z]pause ",
    };
    let all = format!(" [enter]detail [/]filter [!]problems {commands}[e]vents [?]help [q]uit");
    let short = match model.read_only {
        true => " [/]filter [!]problems [e]vents [?]help [q]uit",
        false => " [/]filter [!]problems [m]ove [v]erify [z]pause [e]vents [?]help [q]uit",
    };
    let fits = text.chars().count() + all.len() <= width;
    text += if fits { &all } else { short };
    Row::from(theme.span(Tone::Quiet, text))
}

#[cfg(test)]
mod tests;
