//! The commands by which `twinadm` describes itself: `help`, `completions`, `man` and `version`.

mod complete;
#[cfg(test)]
mod generated;
mod markdown;
mod pages;
#[cfg(test)]
mod reference;

use std::path::Path;
use std::{fs, io};

use clap::CommandFactory;
use serde_json::json;
use twinblk_api::{Code, ErrorReport, exit};

pub(crate) use self::complete::{completions, names};
use crate::cli::{self, CommandLine};
use crate::client;
use crate::context::{Context, Failure};
use twinblk_host::{rpc, system_error};

/// Prints the versions of this program and, if one answers, of the daemon.
///
/// # Errors
/// If the daemon does not reach the node that `--node` names.
pub(crate) fn version(context: &Context) -> Result<u8, Failure> {
    let own = twinblk_api::version::full();
    let daemon = match client::query_if_running(context, rpc::version()) {
        Ok(version) => Some(version),
        // Without a daemon here, only this program's version is printed. But a node that was asked for by
        // name must answer.
        Err(error) if context.node.is_some() && !error.is(Code::DaemonUnreachable) => {
            return Err(error.into());
        }
        _ => None,
    };
    let mut text = format!("twinadm {own}\n");
    if let Some(daemon) = &daemon {
        text += &format!("{} {} on {}\n", daemon.program, daemon.version, daemon.node);
    }
    context.put_line_as(&json!({ "twinadm": own, "daemon": daemon }), &text)
}

/// Writes `twinadm.1`, one `twinadm-VERB.1` for each verb, and the pages of [`pages::all`].
///
/// # Errors
/// If the directory cannot be written.
pub(crate) fn man(context: &Context, directory: &Path) -> Result<u8, Failure> {
    // Only the page of the program itself lists the options of every verb.
    let end = format!(
        "{}\n\nOptions of every verb are in twinadm(1).",
        cli::EXIT_CODES
    );
    let verbs = cli::help::with_own_options(CommandLine::command(), &end);
    clap_mangen::generate_to(verbs, directory)
        .and_then(|()| clap_mangen::Man::new(CommandLine::command()).generate_to(directory))
        .and_then(|_| {
            name_exit_codes(directory)?;
            let mut pages = pages::all().into_iter();
            pages.try_for_each(|(name, text)| fs::write(directory.join(name), text))
        })
        .map_err(|error| unwritable(directory, &error))?;
    context.tell(&format!("man pages are in {}", directory.display()));
    Ok(exit::OK)
}

/// Gives the last section of the pages in `directory` the name by which people look for it. clap calls it EXTRA.
fn name_exit_codes(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let page = entry?.path();
        let name = page.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("twinadm") && name.ends_with(".1") {
            let text = fs::read_to_string(&page)?;
            fs::write(
                &page,
                text.replace("\n.SH EXTRA\n", "\n.SH \"EXIT STATUS\"\n"),
            )?;
        }
    }
    Ok(())
}

/// Prints the first page, or what is known of a topic.
///
/// # Errors
/// If there is no such topic.
pub(crate) fn help(context: &Context, words: &[String]) -> Result<u8, Failure> {
    let topic: Vec<&str> = words.iter().map(String::as_str).collect();
    let text = match topic.as_slice() {
        [] => Some(cli::help::overview()),
        ["all"] => Some(cli::help::all()),
        ["options"] => Some(cli::help::options()),
        [id] if pages::error(id).is_some() => pages::error(id),
        _ => cli::help::of_verb(words),
    };
    let Some(text) = text else {
        let what = format!("there is no verb and no error `{}`", topic.join(" "));
        let mut report = Code::BadCommandLine.error(what, "");
        if let [word] = topic[..]
            && let Some(tip) = cli::near_miss::tip(None, word)
        {
            report = report.next(tip);
        }
        return Err(report.next("twinadm help all").into());
    };
    context.put(&text)?;
    Ok(exit::OK)
}

fn unwritable(directory: &Path, error: &io::Error) -> ErrorReport {
    system_error::unwritable(format!("cannot write into {}", directory.display()), error)
        .next("name an existing directory that you may write")
}
