//! Transports between the nodes: UDP, TCP and TLS, and the keys and certificates that they use.

pub(crate) mod accept;
pub(crate) mod binding;
pub(crate) mod certificates;
pub(crate) mod dial;
pub(crate) mod duplex;
pub(crate) mod forward;
pub(crate) mod incoming;
pub(crate) mod isolation;
pub(crate) mod origin;
pub(crate) mod path_probe;
pub(crate) mod prober;
pub(crate) mod request;
pub(crate) mod route;
pub(crate) mod scopes;
pub(crate) mod security;
mod traffic;
pub(crate) mod udp;
pub(crate) mod wire;
