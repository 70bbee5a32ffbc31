//! Online verify, and the repair of single blocks.

pub(super) mod assume_clean;
pub(super) mod digest;
pub(super) mod primary;
pub(super) mod read_timeout;
pub(super) mod repair;
pub(super) mod secondary;
