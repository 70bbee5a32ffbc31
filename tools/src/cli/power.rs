//! Arguments of the `twinadm` commands that start and stop *workloads*, the guests and services that twinblk manages:
//! single ones, or those of the whole cluster.

use std::time::Duration;

use clap::{Args, Subcommand};

const TIME_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PowerCommand {
    /// Start a guest or service on its Primary, and wait until it runs
    ///
    /// A paused guest is resumed, and a suspended one is woken. One that has crashed is killed, and boots anew.
    Start(Workloads),
    /// Shut a guest or service down, and keep it off until `start`
    ///
    /// It stays off through moves, failovers and reboots, and its volumes stay replicated. It gets the shutdown time of
    /// `on-demote`, or that of --timeout. If it still runs then, the command fails and leaves it running. Without
    /// either time, as with `on-demote = "destroy"`, it is ended at once.
    Stop(Shutdown),
    /// Shut a guest or service down, and start it again with its present definition
    Restart(Shutdown),
    /// Stop everything before a power cut, or start it again
    #[command(subcommand)]
    Cluster(ClusterSubcommand),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Workloads {
    /// A resource, the name of its guest, or `all`
    #[arg(required = true, value_name = "RES")]
    pub(crate) names: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Shutdown {
    #[command(flatten)]
    pub(crate) workloads: Workloads,
    /// Kill it at once, like a power cut
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ClusterSubcommand {
    /// Shut down the guests and services of both hosts, and leave the replicas in sync
    ///
    /// For a UPS: run it on either host or on both, then power them off in any order. Workloads stop in the reverse of
    /// their start order, and nothing is migrated. Everything starts again, with failover on, when any two nodes are back.
    /// Each guest has until shortly before the deadline, unless its `on-demote` allows less than 60 s.
    Stop {
        /// The deadline, such as 2m; whatever still runs shortly before it is killed
        #[arg(long, value_name = "TIME", value_parser = time)]
        within: Duration,
        /// Start again if the hosts are still on this long after the stop
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = time)]
        resume_after: Duration,
    },
    /// End a cluster stop without a reboot
    Start,
}

fn time(text: &str) -> Result<Duration, String> {
    let time = super::duration(text)?;
    match (Duration::from_secs(1)..=TIME_MAX).contains(&time) {
        true => Ok(time),
        false => Err("write a time from 1s to 168h".to_owned()),
    }
}
