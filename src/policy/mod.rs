//! Decisions about safety that lie outside the engine and the controller. Pure: the daemon and the simulator both run them.

pub mod ownership;
