//! The result of a command, as its client receives it.

use twinblk_api::{ErrorReport, Reply};

/// How a command ended, as the client sees it.
pub(crate) type Outcome = Result<Reply, ErrorReport>;

/// The outcome of a successful command; `changed` is false if nothing had to be done.
pub(crate) fn done(changed: bool, message: impl Into<String>) -> Outcome {
    Ok(Reply::Done {
        changed,
        message: message.into(),
    })
}
