//! Reads values out of the released messages, which are closed and carry them only as sentences.
//!
//! Nodes of every version send these sentences, so their key words never change. No other module looks into them.

mod advice;
mod problem;
mod reasons;
mod report;

pub use self::advice::command_spans;
pub(super) use self::reasons::DiskFault;
pub use self::reasons::GuestObstacle;
