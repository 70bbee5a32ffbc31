//! Transports between the nodes: UDP, TCP and TLS, and the keys and certificates that they use.

pub mod accept;
pub mod binding;
pub mod certificates;
pub mod dial;
pub mod duplex;
pub mod forward;
pub mod incoming;
pub mod isolation;
pub mod origin;
pub mod path_probe;
pub mod prober;
pub mod request;
pub mod route;
pub mod scopes;
pub mod security;
mod traffic;
pub mod udp;
pub mod wire;
