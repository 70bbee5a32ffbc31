//! How three voters agree on a resource's next view: the register, the changes of a view, and a voter's durable record.

pub mod decision;
pub mod record;
pub mod register;
pub(super) mod store;
pub mod view;
