//! Formats errors for stderr, as text or JSON. An [`ErrorReport`] says what has failed, why, and what to do next. A
//! [`Diagnostic`] is an error or a warning about a configuration file, and quotes its line.

use serde_json::json;
use twinblk_api::ErrorReport;
use twinblk_api::text::{printable, printable_lines};
use twinblk_host::config::Diagnostic;

/// Most characters of a line that are quoted. Generated files may have everything on one line.
const QUOTED_MAX: usize = 60;

/// The mistake with its place in a file, as people read it. Of a long line only the part around the place is quoted.
pub(crate) fn diagnostic_text(diagnostic: &Diagnostic) -> String {
    let Some(place) = &diagnostic.place else {
        return diagnostic.render();
    };
    let part = place.part(QUOTED_MAX);
    // The caret needs the column within the part; people need the one in the file.
    let headline = |column| format!("{}:{}:{column}\n", place.path, place.line);
    let (shown, real) = (headline(part.column), headline(place.column));
    let quoting_less = Diagnostic {
        place: Some(part),
        ..diagnostic.clone()
    };
    quoting_less.render().replacen(&shown, &real, 1)
}

/// The message for people; each line ends with a newline.
pub fn error_text(report: &ErrorReport) -> String {
    let mut text = format!("error[{}]: {}\n", report.id, printable(&report.what));
    if !report.why.is_empty() {
        text += &format!("  why    {}\n", printable(report.why.trim_end()));
    }
    for (index, step) in report.next.iter().enumerate() {
        text += &format!(
            "  {:<6} {}\n",
            if index == 0 { "next" } else { "" },
            printable(step)
        );
    }
    text += &format!("  more   twinadm help {}\n", report.id);
    text
}

/// The message as one line of JSON, with its newline.
pub fn error_json(report: &ErrorReport) -> String {
    let ErrorReport {
        id,
        what,
        why,
        next,
        ..
    } = report;
    let mut error = json!({ "id": id, "what": what, "why": why, "next": next });
    if report.is_undecided() {
        error["undecided"] = true.into();
    }
    json!({ "error": error }).to_string() + "\n"
}

/// What a verb has achieved, as one line of JSON, with its newline.
pub(crate) fn result_json(text: &str) -> String {
    json!({ "message": text }).to_string() + "\n"
}

/// The text with its first word, `error` or `warning`, in colour. It has no other escape sequences.
pub(crate) fn coloured(text: &str, color: bool) -> String {
    let text = printable_lines(text);
    let code = match text.split('[').next() {
        Some("error") => "31",
        Some("warning") => "33",
        _ => return text,
    };
    match text.split_once(':') {
        Some((head, rest)) if color => format!("\x1b[1;{code}m{head}\x1b[0m:{rest}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::Code;

    use twinblk_host::config::SourceSpan;

    use super::*;

    fn report() -> ErrorReport {
        Code::PeerIsPrimary
            .error(
                "kvm-b may not become Primary for vm-web",
                "kvm-a is Primary in view 7 and is alive: last seen 0.4 s ago",
            )
            .next("first step")
            .next("second step")
    }

    #[test]
    fn a_name_neither_adds_a_line_to_an_error_nor_colours_it() {
        let name = "one\nforged\x1b[31m";
        let text = coloured(
            &error_text(&Code::NoSuchGuest.error(name, name).next(name)),
            false,
        );
        assert_eq!(text.matches(r"one\nforged\u001b[31m").count(), 3, "{text}");
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let name = "a\n\x1b\x7f\u{9b}\u{202e}\\";
        let printed = printable_lines(&result_json(name));
        assert!(printed.is_ascii(), "{printed}");
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&printed).unwrap()["message"],
            name
        );
    }

    #[test]
    fn people_read_what_why_and_next() {
        assert_eq!(
            error_text(&report()),
            "error[E0412]: kvm-b may not become Primary for vm-web\n\
             \x20 why    kvm-a is Primary in view 7 and is alive: last seen 0.4 s ago\n\
             \x20 next   first step\n\
             \x20        second step\n\
             \x20 more   twinadm help E0412\n"
        );
    }

    #[test]
    fn only_the_part_of_a_long_line_around_the_place_is_quoted() {
        let shown = |before: usize, marked: usize, after: usize| {
            let parts = ["a".repeat(before), "é".repeat(marked), "b".repeat(after)];
            let place = SourceSpan {
                path: "r.res".to_owned(),
                line: 3,
                column: before + 1,
                text: parts.concat(),
                marked,
            };
            let text = diagnostic_text(&Diagnostic {
                place: Some(place),
                label: "here".to_owned(),
                ..Diagnostic::nowhere(Code::DrbdSyntax, "wrong")
            });
            text.split_once('\n').unwrap().1.to_owned()
        };
        let expected = |column: usize, quoted: &str, blanks: usize, marked: usize| {
            let mark = " ".repeat(blanks) + &"^".repeat(marked);
            format!("  ┌─ r.res:3:{column}\n3 │ {quoted}\n  │ {mark} here\n")
        };
        let [a20, a58] = [20, 58].map(|len| "a".repeat(len));
        let (b38, marked) = ("b".repeat(38), "é".repeat(60));
        assert_eq!(shown(58, 1, 1), expected(59, &format!("{a58}éb"), 58, 1));
        let (middle, end) = (format!("…{a20}éé{b38}…"), format!("…{a58}éé"));
        assert_eq!(shown(5000, 2, 5000), expected(5001, &middle, 21, 2));
        assert_eq!(shown(5000, 2, 0), expected(5001, &end, 59, 2));
        assert_eq!(shown(0, 5000, 0), expected(1, &format!("{marked}…"), 0, 60));
    }

    #[test]
    fn a_mistake_behind_the_end_of_a_long_line_is_marked_there() {
        let place = SourceSpan {
            path: "r.res".to_owned(),
            line: 1,
            column: 9000,
            text: "a".repeat(100),
            marked: 1,
        };
        let part = place.part(QUOTED_MAX);
        assert_eq!(part.text, format!("…{}", "a".repeat(60)));
        assert_eq!((part.column, part.marked), (62, 1));
    }

    #[test]
    fn programs_read_the_same_as_json() {
        let value: serde_json::Value = serde_json::from_str(&error_json(&report())).unwrap();
        assert_eq!(value["error"]["id"], "E0412");
        assert_eq!(value["error"]["next"][1], "second step");
        assert_eq!(value["error"].as_object().unwrap().len(), 4);
    }

    #[test]
    fn only_the_head_is_coloured_and_only_if_wanted() {
        assert_eq!(
            coloured("error[E1]: a: b", true),
            "\x1b[1;31merror[E1]\x1b[0m: a: b"
        );
        assert_eq!(coloured("error[E1]: a", false), "error[E1]: a");
        assert_eq!(coloured("anything: a", true), "anything: a");
    }

    #[test]
    fn json_tells_an_undecided_command_from_a_refused_one() {
        use twinblk_api::Code;
        for (code, flag) in [
            (Code::Undecided, json!(true)),
            (Code::NoQuorum, json!(null)),
        ] {
            let line = error_json(&code.error("what", "why"));
            let value: serde_json::Value = serde_json::from_str(&line).unwrap();
            assert_eq!(value["error"]["undecided"], flag, "{line}");
        }
    }
}
