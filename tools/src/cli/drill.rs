//! Arguments of `twinadm drill`, which tests a failover by cutting a node off from the others.

use std::time::Duration;

use clap::Subcommand;
use twinblk_api::drill_time_is_sane;

/// `drill`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Drill {
    /// Cut NODE off from the other nodes for a while, and report what happened
    ///
    /// For that time NODE's own daemon sends nothing to the others and ignores everything from them, as if
    /// every cable between them were cut. The command first shows what would happen, and asks you to confirm
    /// it unless you add --yes. What NODE serves moves to the other node: guests are stopped on NODE and
    /// started there, as after a real failure, and nothing acknowledged is lost. Refused if no node would
    /// then serve a resource, or if the time is too short for a takeover. The drill always ends by itself; afterwards the replicas are resynced.
    Isolate {
        /// The node to cut off; the command can be run on any node
        #[arg(value_name = "NODE")]
        isolated: String,
        /// For how long, 100ms to 60s; a takeover needs 2s with fast timing, 5s with default, 14s with relaxed
        #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = drill_time)]
        time: Duration,
    },
}

fn drill_time(text: &str) -> Result<Duration, String> {
    let time = super::duration(text)?;
    match drill_time_is_sane(time) {
        true => Ok(time),
        false => Err("write a time from 100ms to 60s".to_owned()),
    }
}
