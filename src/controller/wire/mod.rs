//! The datagrams between controllers, and their encoding.

pub(crate) mod codec;
pub mod header;
pub mod health;
pub mod message;
