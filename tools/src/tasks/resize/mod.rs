//! `resize` and `volume del`: change the volumes of a resource that is served.

mod grow;
mod remove_volume;

pub(crate) use grow::resize;
pub(crate) use remove_volume::volume_del;
