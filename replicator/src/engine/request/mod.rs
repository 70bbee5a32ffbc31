//! Guests' requests on the Primary, from admission to the answer.

pub(super) mod admission;
pub(super) mod alignment;
pub(super) mod flush;
pub(super) mod gate;
pub(super) mod latency;
pub(super) mod no_quorum;
pub(super) mod overlap;
pub(super) mod queues;
pub(super) mod read;
pub(super) mod suspend;
pub(super) mod trim;
pub(super) mod write;
pub(super) mod zeroing;
