//! Why the run of a cluster ends early.

use testkit::error::TestError;
use testkit::nbd::NbdError;

use crate::verbs::model::Difference;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Differs(#[from] Difference),
    #[error("verbs have succeeded that cannot succeed in any order")]
    Impossible,
    #[error("the guest has run on both hosts at once")]
    RunsTwice,
    #[error("`{0}` keeps failing, although nothing disturbs it")]
    Refused(String),
    #[error("`{0}` does not end")]
    Hangs(String),
    #[error("the cluster does not recover: {0}")]
    Unhealthy(String),
    #[error("cannot understand {0}")]
    Unreadable(String),
    #[error(transparent)]
    Nbd(#[from] NbdError),
    #[error(transparent)]
    Cluster(#[from] TestError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
