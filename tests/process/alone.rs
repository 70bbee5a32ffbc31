//! Tests that run alone, since they measure time or keep both cores busy (`turn.rs`).
//!
//! Tests begin in the order of their names. Here they follow one another; elsewhere each would keep the others from
//! beginning until all that run had ended.

#[path = "ahead.rs"]
mod ahead;
#[path = "demo.rs"]
mod demo;
#[path = "failover.rs"]
mod failover;
#[path = "guest.rs"]
mod guest;
#[path = "guests/failing.rs"]
mod guests_failing;
#[path = "guests/guarding.rs"]
mod guests_guarding;
#[path = "guests/returning.rs"]
mod guests_returning;
#[path = "isolation.rs"]
mod isolation;
#[path = "nbd_abuse.rs"]
pub(crate) mod nbd_abuse;
#[path = "resync_orders.rs"]
mod resync_orders;
