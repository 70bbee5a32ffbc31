//! Converts a Markdown document of `docs/` into roff for a manual page, so that both say the same. Does no I/O.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::fmt::Write;

use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};

/// The body of a page: everything below the document's title.
pub(super) fn roff(markdown: &str) -> String {
    // `line` collects the text of the current heading, paragraph, code block or table cell. `number` is that of the
    // next item of a numbered list, and `is_in_section` is set within a second-level heading.
    let (mut out, mut line) = (String::new(), String::new());
    let (mut number, mut cells) = (None, Vec::new());
    let (mut is_in_item, mut is_in_code, mut is_in_section) = (false, false, false);
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { level, .. }) => is_in_section = level == HeadingLevel::H2,
            Event::Text(title) if is_in_section => line += &escaped(&title.to_uppercase()),
            Event::End(TagEnd::Heading(level)) => {
                match level {
                    HeadingLevel::H1 => {}
                    HeadingLevel::H2 => _ = writeln!(out, ".SH {line}"),
                    _ => _ = writeln!(out, ".SS {line}"),
                }
                (line, is_in_section) = (String::new(), false);
            }
            Event::Start(Tag::Paragraph) if !is_in_item => out += ".PP\n",
            Event::Start(Tag::List(first)) => {
                push_line(&mut out, &mut line);
                number = first;
            }
            Event::Start(Tag::Item) => {
                match &mut number {
                    Some(number) => {
                        _ = writeln!(out, ".IP {}. 4", std::mem::replace(number, *number + 1))
                    }
                    None => out += ".IP \\(bu 2\n",
                }
                is_in_item = true;
            }
            Event::End(TagEnd::Paragraph | TagEnd::Item) => {
                push_line(&mut out, &mut line);
                is_in_item = false;
            }
            Event::Start(Tag::CodeBlock(_)) => {
                push_line(&mut out, &mut line);
                is_in_code = true;
            }
            Event::Text(code) if is_in_code => line += &code,
            Event::End(TagEnd::CodeBlock) => {
                push_code(&mut out, std::mem::take(&mut line).lines());
                is_in_code = false;
            }
            Event::Start(Tag::Table(columns)) => {
                let [bold, plain] = ["lbx", "lx"].map(|style| vec![style; columns.len()].join(" "));
                // `.na` turns justification off, which would leave large gaps in narrow columns. Cells are separated by
                // the BEL character, which no text contains.
                _ = writeln!(out, ".PP\n.na\n.TS\ntab(\u{7});\n{bold}\n{plain}.");
            }
            Event::End(TagEnd::TableCell) => cells.push(std::mem::take(&mut line)),
            Event::End(TagEnd::TableHead) => {
                _ = writeln!(out, "{}", std::mem::take(&mut cells).join("\u{7}"))
            }
            Event::End(TagEnd::TableRow) => {
                let blocks = cells
                    .drain(..)
                    .map(|cell| format!("T{{\n{}\nT}}", guarded(&cell)));
                _ = writeln!(out, "{}", Vec::from_iter(blocks).join("\u{7}"));
            }
            Event::End(TagEnd::Table) => out += ".TE\n.ad\n",
            event => line += &inline(&event),
        }
    }
    out
}

/// Moves `line` to the end of `out`.
fn push_line(out: &mut String, line: &mut String) {
    if !line.is_empty() {
        _ = writeln!(out, "{}", guarded(&std::mem::take(line)));
    }
}

/// Adds lines of code, unchanged.
pub(super) fn push_code<'a>(out: &mut String, lines: impl Iterator<Item = &'a str>) {
    out.push_str(".PP\n.RS 4\n.nf\n");
    for line in lines {
        _ = writeln!(out, "{}", guarded(&escaped(line)));
    }
    out.push_str(".fi\n.RE\n");
}

/// Converts the inline Markdown of one line, such as code and emphasis, to roff.
pub(super) fn text(line: &str) -> String {
    Parser::new(line).map(|event| inline(&event)).collect()
}

/// Code becomes bold, and a link becomes its text.
fn inline(event: &Event<'_>) -> String {
    match event {
        Event::Text(text) | Event::InlineHtml(text) => escaped(text),
        Event::Code(code) => format!("\\fB{}\\fR", escaped(code)),
        Event::SoftBreak => " ".to_owned(),
        Event::Start(Tag::Strong) => "\\fB".to_owned(),
        Event::Start(Tag::Emphasis) => "\\fI".to_owned(),
        Event::End(TagEnd::Strong | TagEnd::Emphasis) => "\\fR".to_owned(),
        _ => String::new(),
    }
}

/// Escapes backslashes and hyphens, which would otherwise be lost.
pub(super) fn escaped(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-")
}

/// Guards a line that begins like a command to the formatter.
fn guarded(line: &str) -> String {
    match line.starts_with(['.', '\'']) {
        true => format!("\\&{line}"),
        false => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_documents_use_becomes_what_pages_use() {
        let page = roff(
            "# Title\n\nA `code-word` and\n**much** *or* [more](x.md).\n\n## Part one\n- first\n  goes on\n- second\n\n\
             1. step\n\n```\n.hidden \\n\n```\n\n| a | b |\n|---|---|\n| `x` | .y |\n",
        );
        let wanted = ".PP\nA \\fBcode\\-word\\fR and \\fBmuch\\fR \\fIor\\fR more.\n.SH PART ONE\n.IP \\(bu 2\nfirst goes on\n\
            .IP \\(bu 2\nsecond\n.IP 1. 4\nstep\n.PP\n.RS 4\n.nf\n\\&.hidden \\en\n.fi\n.RE\n.PP\n.na\n.TS\ntab(\u{7});\n\
            lbx lbx\nlx lx.\na\u{7}b\nT{\n\\fBx\\fR\nT}\u{7}T{\n\\&.y\nT}\n.TE\n.ad\n";
        assert_eq!(page, wanted);
    }
}
