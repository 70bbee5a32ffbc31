//! Runs the administrator's hook programs. `monitors` and `commands` decide when.

pub(crate) mod ask;
pub(crate) mod defect;
pub(crate) mod run;

/// Directory of the hooks, beside `twinblk.toml`. Nodes may have different ones.
pub(crate) const DIRECTORY: &str = "hooks";

/// Name and version of what hooks read from their standard input.
pub(crate) const SCHEMA: &str = "twinblk.hook/1";
