//! Bar charts as SVG, for the manual.

/// In the units of the picture.
const WIDTH: usize = 800;
const ROW: usize = 22;
/// Where bars begin, and the length of a panel's longest one.
const LEFT: usize = 440;
const BAR_MAX: f64 = 300.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Colour {
    Blue,
    Orange,
    Grey,
}

#[derive(Clone, Debug)]
pub struct Bar {
    pub label: String,
    pub value: f64,
    pub colour: Colour,
}

/// Bars on one linear scale from 0.
#[derive(Clone, Debug)]
pub struct Panel {
    pub title: String,
    /// Prints the value behind each bar.
    pub number: fn(f64) -> String,
    /// Whether a line marks the value 1.
    pub marks_one: bool,
    pub bars: Vec<Bar>,
}

impl Panel {
    /// Its elements, from the height `top` down.
    fn draw(&self, top: usize) -> String {
        let least = if self.marks_one {
            1.0
        } else {
            f64::MIN_POSITIVE
        };
        let scale = BAR_MAX / self.bars.iter().map(|it| it.value).fold(least, f64::max);
        let mut svg = text(10.0, top, r#" font-weight="bold""#, &self.title);
        if self.marks_one {
            let (x, y, height) = (
                LEFT as f64 + scale,
                top + ROW - 3,
                self.bars.len() * ROW + 1,
            );
            svg += &format!("<path d=\"M{x:.0} {y}v{height}\" stroke=\"#aaa\"/>\n");
        }
        for (row, bar) in (1..).zip(&self.bars) {
            let (y, width) = (top + row * ROW, (bar.value * scale).max(1.0));
            let fill = match bar.colour {
                Colour::Blue => "#4a86c5",
                Colour::Orange => "#d9822b",
                Colour::Grey => "#999",
            };
            svg += &text(LEFT as f64 - 8.0, y, r#" text-anchor="end""#, &bar.label);
            svg += &format!(
                "<rect x=\"{LEFT}\" y=\"{y}\" width=\"{width:.0}\" height=\"17\" fill=\"{fill}\"/>\n"
            );
            // Beside the line, not across it.
            let end = if self.marks_one {
                width.max(scale)
            } else {
                width
            };
            svg += &text(LEFT as f64 + end + 6.0, y, "", &(self.number)(bar.value));
        }
        svg
    }
}

fn text(x: f64, top: usize, attributes: &str, words: &str) -> String {
    let words = words.replace('&', "&amp;").replace('<', "&lt;");
    format!(
        "<text x=\"{x:.0}\" y=\"{}\"{attributes}>{words}</text>\n",
        top + 13
    )
}

/// The panels that have bars, one below the other.
pub fn svg(panels: &[Panel]) -> String {
    let (mut body, mut height) = (String::new(), 10);
    for panel in panels.iter().filter(|it| !it.bars.is_empty()) {
        body += &panel.draw(height);
        height += (panel.bars.len() + 1) * ROW + 10;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"{WIDTH}\" height=\"{height}\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn panel(marks_one: bool, values: &[f64]) -> Panel {
        let bar = |&value: &f64| Bar {
            label: "a < b & c".to_owned(),
            value,
            colour: Colour::Blue,
        };
        Panel {
            title: "title".to_owned(),
            number: crate::report::figures::ratio,
            marks_one,
            bars: values.iter().map(bar).collect(),
        }
    }

    fn widths(svg: &str) -> Vec<&str> {
        let bars = svg.lines().filter(|it| it.starts_with("<rect x="));
        bars.filter_map(|it| it.split('"').nth(5)).collect()
    }

    #[test]
    fn each_panel_has_its_own_scale_which_includes_its_line() {
        let svg = svg(&[panel(false, &[600.0, 150.0, 0.1]), panel(true, &[0.5])]);
        assert_eq!(widths(&svg), ["300", "75", "1", "150"]);
        assert!(svg.contains("<path d=\"M740 "), "{svg}");
    }

    #[test]
    fn labels_are_escaped_and_empty_panels_left_out() {
        let full = svg(&[panel(false, &[2.0])]);
        assert!(
            full.contains(">a &lt; b &amp; c<") && full.contains(">2.00<"),
            "{full}"
        );
        assert_eq!(svg(&[panel(true, &[]), panel(false, &[2.0])]), full);
    }
}
