//! Turns a document of `docs/` into a manual page, so that both say the same. Pure.
//!
//! Supports what these documents use: headings, paragraphs, lists, tables, code, and marks within a line.

use std::fmt::Write as _;

/// The body of a page: everything below the document's title.
pub(super) fn roff(markdown: &str) -> String {
    let mut out = String::new();
    let mut lines = markdown.lines().peekable();
    while let Some(line) = lines.next() {
        if line.starts_with("# ") || line.trim().is_empty() {
            continue;
        }
        if let Some(title) = line.strip_prefix("## ") {
            _ = writeln!(out, ".SH {}", text(&title.to_uppercase()));
        } else if let Some(title) = line.strip_prefix("### ") {
            _ = writeln!(out, ".SS {}", text(title));
        } else if line.starts_with("```") {
            let code = lines.by_ref().take_while(|line| !line.starts_with("```"));
            push_code(&mut out, code);
        } else if line.starts_with('|') {
            let mut rows = vec![line];
            while let Some(row) = lines.next_if(|line| line.starts_with('|')) {
                rows.push(row);
            }
            push_table(&mut out, &rows);
        } else {
            let mut whole = line.trim().to_owned();
            while let Some(more) = lines.next_if(|line| goes_on(line)) {
                whole += " ";
                whole += more.trim();
            }
            push_paragraph(&mut out, &whole);
        }
    }
    out
}

/// Adds lines of code, unchanged.
pub(super) fn push_code<'a>(out: &mut String, lines: impl Iterator<Item = &'a str>) {
    out.push_str(".PP\n.RS 4\n.nf\n");
    for line in lines {
        _ = writeln!(out, "{}", guarded(&escaped(line)));
    }
    out.push_str(".fi\n.RE\n");
}

/// Whether a line continues the paragraph or list item before it.
fn goes_on(line: &str) -> bool {
    let begins = ["#", "```", "|", "- ", "* "];
    let trimmed = line.trim_start();
    !trimmed.is_empty()
        && point(trimmed).is_none()
        && !begins.iter().any(|it| trimmed.starts_with(it))
}

/// Number and text of a list item: `3` and `so` of `3. so`.
fn point(line: &str) -> Option<(&str, &str)> {
    let (number, rest) = line.split_once(". ")?;
    let is_number = !number.is_empty() && number.bytes().all(|it| it.is_ascii_digit());
    is_number.then_some((number, rest))
}

fn push_paragraph(out: &mut String, whole: &str) {
    let bullet = whole.strip_prefix("- ").or(whole.strip_prefix("* "));
    let head = match (bullet, point(whole)) {
        (Some(rest), _) => {
            out.push_str(".IP \\(bu 2\n");
            rest
        }
        (None, Some((number, rest))) => {
            _ = writeln!(out, ".IP {number}. 4");
            rest
        }
        (None, None) => {
            out.push_str(".PP\n");
            whole
        }
    };
    _ = writeln!(out, "{}", guarded(&text(head)));
}

/// Adds a table. Its second row only says how the columns are aligned, and is left out.
fn push_table(out: &mut String, rows: &[&str]) {
    let cells = |row: &str| -> Vec<String> {
        let row = row.trim().trim_start_matches('|').trim_end_matches('|');
        // Within code, a bar is written as `\|`.
        let row = row.replace("\\|", "\u{1}");
        let cells = row.split('|');
        cells
            .map(|it| text(&it.trim().replace('\u{1}', "|")))
            .collect()
    };
    let Some(head) = rows.first().map(|row| cells(row)) else {
        return;
    };
    let columns = head.len();
    // Justified text in narrow columns would have large gaps.
    out.push_str(".PP\n.na\n.TS\ntab(\u{7});\n");
    let (bold, plain) = (vec!["lbx"; columns], vec!["lx"; columns]);
    _ = writeln!(out, "{}\n{}.", bold.join(" "), plain.join(" "));
    _ = writeln!(out, "{}", head.join("\u{7}"));
    for row in rows.iter().skip(2) {
        let cells = cells(row);
        let blocks = cells.iter().map(|it| format!("T{{\n{}\nT}}", guarded(it)));
        _ = writeln!(out, "{}", blocks.collect::<Vec<_>>().join("\u{7}"));
    }
    out.push_str(".TE\n.ad\n");
}

/// Converts the marks within a line: code and emphasis become bold, links become their text.
pub(super) fn text(line: &str) -> String {
    let mut out = String::new();
    for (nr, part) in line.split('`').enumerate() {
        if nr % 2 == 1 {
            _ = write!(out, "\\fB{}\\fR", escaped(part));
            continue;
        }
        let mut rest = part;
        while let Some((before, after)) = rest.split_once('[') {
            let Some((words, (target, after))) = after
                .split_once("](")
                .and_then(|(words, after)| Some((words, after.split_once(')')?)))
            else {
                break;
            };
            out += &emphasised(before);
            out += &emphasised(words);
            if target.starts_with("http") {
                _ = write!(out, " ({})", escaped(target));
            }
            rest = after;
        }
        out += &emphasised(rest);
    }
    out
}

fn emphasised(part: &str) -> String {
    let parts = part.split("**").enumerate();
    let parts = parts.map(|(nr, it)| match nr % 2 {
        0 => slanted(it),
        _ => format!("\\fB{}\\fR", escaped(it)),
    });
    parts.collect()
}

/// Converts text between single stars; if their number is odd, they stay as they are.
fn slanted(part: &str) -> String {
    let parts: Vec<&str> = part.split('*').collect();
    if parts.len().is_multiple_of(2) {
        return escaped(part);
    }
    let parts = parts.iter().enumerate().map(|(nr, it)| match nr % 2 {
        0 => escaped(it),
        _ => format!("\\fI{}\\fR", escaped(it)),
    });
    parts.collect()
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
