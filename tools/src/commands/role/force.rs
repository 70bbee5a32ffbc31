//! `twinadm primary --force`: promotes this node although the usual rules forbid it, which can lose acknowledged
//! writes.
//!
//! The daemon first refuses, and describes the loss. On a terminal the user can then confirm it by typing `RES@VIEW`,
//! and the request is sent again. A *view* is the numbered record of a resource's Primary and in-sync replicas. Its
//! number ties the confirmation to the state that the user has seen. Scripts pass the same word as `--yes-lose`.

use twinblk_api::{Code, Verb, exit};

use crate::cli;
use crate::client::orders::{self, send_order};
use crate::context::{Context, Failure};

/// Forces one resource after the other; the first failure decides the exit code. `--yes` does not answer this
/// question.
///
/// # Errors
/// If the daemon cannot be reached or a selector fits nothing.
pub(crate) fn primary(context: &Context, arguments: &cli::PrimaryArgs) -> Result<u8, Failure> {
    let mut code = exit::OK;
    for name in orders::names(context, &arguments.resources)? {
        let this = match send_order(context, &name, force(&name, arguments.yes_lose.clone())) {
            Err(Failure::Report(report)) => {
                context.tell_error(&report);
                let would_lose = report.id == Code::WouldLose;
                match would_lose.then(|| ask(context, &name)).flatten() {
                    Some(typed) => send_order(context, &name, force(&name, Some(typed))),
                    None => Ok(report.exit),
                }
            }
            done => done,
        };
        code = orders::after(context, code, this)?;
    }
    Ok(code)
}

/// The request, with what was typed to accept the loss.
fn force(name: &str, yes_lose: Option<String>) -> Verb {
    Verb::Primary {
        resource: name.to_owned(),
        force: true,
        yes_lose,
    }
}

/// The resource's name and a view, if a person typed exactly that; `None` if nobody can be asked.
fn ask(context: &Context, name: &str) -> Option<String> {
    let answer = context.prompt(&format!(
        "to accept this loss, type {name}@VIEW, with the view's number as printed above; anything else changes \
         nothing: "
    ))?;
    // The daemon compares the number with that of the current view.
    let view = answer.strip_prefix(name)?.strip_prefix('@')?;
    let digits = !view.is_empty() && view.bytes().all(|byte| byte.is_ascii_digit());
    digits.then_some(answer)
}
