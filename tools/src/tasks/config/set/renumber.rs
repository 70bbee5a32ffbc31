//! For `twinadm set node.NAME.address … --restart`: moves nodes to other IP addresses while guests run.
//!
//! A node that started with only new addresses would be cut off from those that know only its old ones. So all nodes
//! first get both, and the old ones go once the new ones answer.
//!
//! Invariant: after a failure, the files have addresses that are known to work.

use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{Config, NodeConfig};
use twinblk_host::wait::{Timeout, Wait};

use super::super::apply::waits_for_restart;
use super::super::{reexec, rolling};
use super::{edit_and_apply, plan};
use crate::client::orders::snapshot;
use crate::context::{Context, Failure};

/// The nodes whose addresses change, each before and after.
pub(super) struct Renumbering<'a> {
    nodes: Vec<[&'a NodeConfig; 2]>,
    after: &'a Config,
}

/// Which addresses the nodes get.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addresses {
    Old,
    Both,
}

impl<'a> Renumbering<'a> {
    /// `None` unless a node loses all of its addresses.
    pub(super) fn of(before: &'a Config, after: &'a Config) -> Option<Self> {
        let pairs = before.nodes.iter().zip(&after.nodes);
        let changed = pairs.filter(|(old, new)| old.written_addresses != new.written_addresses);
        let nodes = Vec::from_iter(changed.map(<[_; 2]>::from));
        let loses_all = |[old, new]: &[&NodeConfig; 2]| {
            let mut addresses = old.written_addresses.iter();
            addresses.all(|address| !new.written_addresses.contains(address))
        };
        nodes.iter().any(loses_all).then_some(Self { nodes, after })
    }

    /// Gives the nodes both sets of addresses, restarts the daemons one by one, and then calls `finish`, which removes
    /// the old addresses. A failure in either phase restores the addresses from before that phase.
    pub(super) fn around(
        &self,
        context: &Context,
        finish: impl FnOnce() -> Result<u8, Failure>,
    ) -> Result<u8, Failure> {
        context.tell("adding the new addresses beside the old ones");
        // `true`: refuse the edit unless a rolling restart can follow.
        let restarts = self.assign(context, Addresses::Both, true)?;
        let added = rolling::restart(context, |node| restarts.iter().any(|name| name == node));
        if let Err(failure) = added.and_then(|_| Ok(self.await_new_paths(context)?)) {
            context.tell("going back to the old addresses");
            self.roll_back(context, Addresses::Old);
            return Err(failure);
        }
        context.tell("removing the old addresses");
        finish().inspect_err(|_| {
            context.tell("going back to both the old and the new addresses");
            self.roll_back(context, Addresses::Both);
        })
    }

    /// Restores the addresses `which`, and restarts the daemons that need it. Skips the health checks of a rolling
    /// restart, which may fail precisely because a node lacks these addresses.
    fn roll_back(&self, context: &Context, which: Addresses) {
        let restarts = match self.assign(context, which, false) {
            Ok(restarts) => restarts,
            Err(failure) => {
                if let Failure::Report(report) = failure {
                    context.tell_warning(&report);
                }
                context.tell("that has failed: compare the addresses in twinblk.toml with `twinadm status` before any reboot");
                return;
            }
        };
        for node in restarts {
            if let Err(report) = reexec::restart(&context.at(&node)) {
                context.tell_warning(&report.next(format!("later: twinadm reexec --node {node}")));
            }
        }
    }

    /// Writes and applies these addresses, and returns the nodes that need a restart for them. With `will_restart`, it
    /// refuses unless a rolling restart could begin.
    fn assign(
        &self,
        context: &Context,
        which: Addresses,
        will_restart: bool,
    ) -> Result<Vec<String>, Failure> {
        let pairs = Vec::from_iter(self.nodes.iter().map(|[old, new]| {
            let (old_ones, new_ones) = (&old.written_addresses, new.written_addresses.iter());
            let added = new_ones.filter(|it| which == Addresses::Both && !old_ones.contains(it));
            let all = Vec::from_iter(old_ones.iter().chain(added).map(ToString::to_string));
            (format!("node.{:?}.address", old.name), format!("{all:?}"))
        }));
        let assignments = Vec::from_iter(pairs.iter().map(|(key, it)| (&key[..], Some(&it[..]))));
        let planned = plan(context, &assignments)?;
        let (_, report) = edit_and_apply(context, will_restart, &assignments, &planned)?;
        let nodes = report.into_iter().flat_map(|node| node.nodes);
        Ok(nodes.filter(waits_for_restart).map(|it| it.node).collect())
    }

    /// Waits until each of the two data hosts, which come first in the configuration, has measured a round trip to a
    /// new address of each other renumbered node.
    fn await_new_paths(&self, context: &Context) -> Result<(), ErrorReport> {
        let check = || {
            for host in self.after.nodes.iter().take(2) {
                let paths = snapshot(&context.at(&host.name), None)?.paths;
                for [_, new] in self.nodes.iter().filter(|[old, _]| old.name != host.name) {
                    let answers = paths.iter().any(|path| {
                        let address = path.address.parse::<std::net::SocketAddr>();
                        let is_new = address.is_ok_and(|at| {
                            let mut written = new.written_addresses.iter().map(|it| it.socket);
                            written.any(|own| (own.ip(), own.port()) == (at.ip(), at.port()))
                        });
                        is_new && path.round_trip_seconds.is_some()
                    });
                    if !answers {
                        let why = format!("{} does not reach {} at a new one", host.name, new.name);
                        let what = "the addresses are not changed";
                        return Err(Code::RestartRefused.error( what, why).next(
                            "check the new addresses, routes and firewalls; then run the command again",
                        ));
                    }
                }
            }
            Ok(())
        };
        Wait::new(Timeout::Query).slow().retry(|_| true, check)
    }
}
