//! Who is Primary, and which replicas the view counts on.

pub(super) mod activation;
pub(super) mod add;
pub(super) mod authority;
pub(super) mod leave;
pub(super) mod quiesce;
pub(super) mod reports;
pub(super) mod split_brain;
