//! The datagrams between controllers, and their encoding.

pub mod codec;
pub mod header;
pub mod health;
pub mod message;
