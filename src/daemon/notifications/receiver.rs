//! The receivers of notifications, as the `[notify]` table configures them: a list of mail addresses, and webhooks.
//!
//! Mail is sent with `sendmail`, and a webhook is called with `curl`. A webhook's URL and headers are secret, so they
//! are in a file of their own below `webhooks/` in the configuration directory. This file also has the errors of a
//! delivery, and runs those two programs with a timeout.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::format::FormatAdvice;
use super::mail::{self, Envelope};
use super::message::Message;
use super::webhook::{Webhook, curl_failure};
use twinblk_host::config::NotifyConfig;
use twinblk_host::input_file::ReadError;
use twinblk_host::program::{Output, Program, ProgramError};
use twinblk_host::wait::fixed;
use twinblk_os::subprocess::tied_command;
use twinblk_policy::notify::outbox::Failure;

/// How many bytes of a program's output are kept.
pub(super) const OUTPUT_LEN_MAX: usize = 4096;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Receiver {
    Mail(Envelope),
    Webhook { name: String, file: PathBuf },
}

/// Why a delivery has failed. These errors appear in the log and in the status, so none of them quotes the content of a
/// webhook's file or its response, which may have secrets.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("{0} is not installed")]
    NotInstalled(&'static str),
    #[error("no answer within {} s", fixed::HOOK.as_secs())]
    TimedOut,
    #[error("sendmail failed: {0}")]
    Sendmail(String),
    #[error("twinblk-sendmail.socket does not answer: {0}")]
    MailSocket(io::Error),
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    #[error("other users have access to {}; it needs mode 600", .0.display())]
    NotPrivate(PathBuf),
    #[error("{} does not begin with an HTTP or HTTPS URL", .0.display())]
    NoUrl(PathBuf),
    #[error("line {line} of {} is not a header of the form `Name: value`", file.display())]
    BadHeader { file: PathBuf, line: usize },
    #[error("line {line} of {} names none of the formats {}", file.display(), super::format::names())]
    UnknownFormat { file: PathBuf, line: usize },
    #[error("the URL in {} needs the chat, as in `/sendMessage?chat_id=-1001234`", .0.display())]
    NoChat(PathBuf),
    #[error("{} (curl exit code {code})", curl_failure(*code))]
    Curl { code: i32 },
    #[error("it answers with HTTP status {0}")]
    Http(u16),
    #[error("it rejects the message with HTTP status {0}")]
    Rejected(u16),
    #[error("it rejects the message with HTTP status {0}; {1}")]
    WrongFormat(u16, FormatAdvice),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<DeliveryError> for Failure {
    fn from(error: DeliveryError) -> Self {
        Self {
            // A rejection means that the receiver works but refuses this message, so the outbox may give it up.
            is_rejection: matches!(
                error,
                DeliveryError::Rejected(_) | DeliveryError::WrongFormat(..)
            ),
            reason: error.to_string(),
        }
    }
}

impl Receiver {
    pub(super) fn all(table: &NotifyConfig, config_dir: &Path) -> Vec<Self> {
        let mail = (!table.mail.is_empty()).then(|| {
            Self::Mail(Envelope {
                from: table.from.clone(),
                to: table.mail.clone(),
            })
        });
        let webhooks = table.webhooks.iter().map(|name| Self::Webhook {
            name: name.clone(),
            file: config_dir.join("webhooks").join(name),
        });
        mail.into_iter().chain(webhooks).collect()
    }

    /// Finds what this node lacks, without sending anything.
    pub(super) fn check(&self) -> Result<(), DeliveryError> {
        match self {
            Self::Mail(_) => locate("sendmail").map(drop),
            Self::Webhook { file, .. } => Webhook::read(file).and(locate("curl")).map(drop),
        }
    }

    /// Makes one attempt. The advice is for a receiver that accepts the message, but cannot show it properly.
    pub(super) fn deliver(&self, message: &Message) -> Result<Option<FormatAdvice>, DeliveryError> {
        self.check()?;
        match self {
            Self::Mail(envelope) => mail::send(envelope, message).map(|()| None),
            Self::Webhook { file, .. } => Webhook::read(file)?.post(message),
        }
    }
}

impl fmt::Display for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mail(_) => f.write_str("mail"),
            Self::Webhook { name, .. } => write!(f, "webhook {name}"),
        }
    }
}

fn locate(program: &'static str) -> Result<PathBuf, DeliveryError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    dirs.map(|dir| dir.join(program))
        .find(|path| path.is_file())
        .ok_or(DeliveryError::NotInstalled(program))
}

/// Runs `program` with `input` on its standard input, under the timeout for hooks.
pub(super) fn run(
    program: &'static str,
    arguments: &[&str],
    input: String,
) -> Result<Output, DeliveryError> {
    let program = Program::from(tied_command(locate(program)?))
        .c_locale()
        .args(arguments)
        .input(input);
    program
        .keep_tail(OUTPUT_LEN_MAX)
        .process_group()
        .run(fixed::HOOK)
        .map_err(|error| match error {
            ProgramError::TimedOut { .. } => DeliveryError::TimedOut,
            error => io::Error::other(error).into(),
        })
}
