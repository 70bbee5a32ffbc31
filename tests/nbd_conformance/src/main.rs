//! Judges any NBD server by the specification (`doc/proto.md` of NetworkBlockDevice/nbd): one case per
//! sentence with MUST or SHOULD, cited by the heading it stands under.
//!
//! Builds the messages of the protocol itself and uses no code of this project, so that it cannot share its
//! mistakes. Writes to the export: point it at one that may be lost. Only TLS is a library's.
//!
//! ```text
//! main ─▶ Target::probe (what the server offers) ─▶ cases::all(), each in its reply styles ─▶ report
//!              └─ uri, Stream                         └─ Conn (handshake), Attached (transmission)
//! ```

// SPDX-License-Identifier: MIT OR Apache-2.0

mod attached;
mod case;
mod cases;
mod conn;
mod report;
mod target;
mod tls;
mod uri;
mod wire;

use std::process::ExitCode;

use clap::Parser;

use report::Report;
use target::Target;
use uri::Uri;

/// Judges an NBD server by its specification. WRITES TO THE EXPORT. Exits 1 if a MUST is breached.
#[derive(Parser)]
struct Arguments {
    /// `nbd://HOST[:PORT]/EXPORT`, `nbd+unix:///EXPORT?socket=PATH`, or `nbds://HOST[:PORT]/EXPORT?tls-certificates=DIR`
    /// with ca-cert.pem, client-cert.pem and client-key.pem in DIR
    #[arg(long, value_parser = Uri::parse)]
    uri: Uri,
    /// An export that exists, and that its server refuses by policy. Some cases are skipped without it
    #[arg(long = "refused-uri", value_parser = Uri::parse)]
    refused: Option<Uri>,
    /// For sh: shuts the server or the export down. The last case is skipped without it
    #[arg(long)]
    stop_command: Option<String>,
    /// Exit 1 for a breached SHOULD, too
    #[arg(long)]
    strict: bool,
    /// Only the cases with this word in their name
    #[arg(long, default_value = "")]
    only: String,
    /// None with this word, for a server that does not survive them; may be repeated
    #[arg(long)]
    skip: Vec<String>,
    /// Print only failed cases and the totals
    #[arg(long)]
    quiet: bool,
}

impl Arguments {
    fn wants(&self, name: &str) -> bool {
        let skipped = self.skip.iter().any(|word| name.contains(word));
        name.contains(&self.only) && !skipped
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let target = match Target::probe(
        arguments.uri.clone(),
        arguments.refused.clone(),
        arguments.stop_command.clone(),
    ) {
        Ok(target) => target,
        Err(stop) => {
            eprintln!("nbd-conformance: cannot even attach: {stop}");
            return ExitCode::from(2);
        }
    };
    let mut report = Report::new(arguments.quiet);
    for case in cases::all() {
        for style in case.styles() {
            let name = case.name_in(style);
            if arguments.wants(&name) {
                let verdict = (case.run)(&target.context(style));
                report.note(case, &name, verdict);
            }
        }
    }
    report.finish();
    if report.is_conforming(arguments.strict) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
