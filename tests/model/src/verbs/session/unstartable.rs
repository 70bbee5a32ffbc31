//! A round that sets a value with which a daemon could not do all of its start, such as a port that is in use.
//!
//! `set` may refuse it, and then changes no file. If it accepts the value, both hosts must still boot and serve.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use testkit::cluster::{A, ARBITRATOR, B, Cluster, HOSTS};
use testkit::error::Result;

use super::Session;
use crate::verbs::lab::commands;
use crate::verbs::model::same;

pub(super) fn play(session: &mut Session<'_>) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let taken = format!("\"{}\"", listener.local_addr()?);
    let mut addresses = ["\"\""; 2];
    addresses[session.dice.below(2)] = &taken;
    let on_hosts = format!("kvm-a={},kvm-b={}", addresses[A], addresses[B]);
    let below_file = session.cluster.log(ARBITRATOR).join("{node}");
    // Each key with its value, and the arguments of `set` that undo it.
    let mut cases = vec![
        (
            "metrics.listen",
            format!("{{{on_hosts},arb=\"\"}}"),
            "metrics.listen \"\"",
        ),
        (
            "nbd.listen",
            format!("{{{on_hosts}}}"),
            "--unset nbd.listen",
        ),
        (
            "nbd.socket-dir",
            below_file.display().to_string(),
            "--unset nbd.socket-dir",
        ),
    ];
    // A real one would reset this machine.
    if !has_watchdog() {
        cases.push((
            "quorum.watchdog",
            "required".to_owned(),
            "quorum.watchdog off",
        ));
    }
    let (key, value, undo) = cases.swap_remove(session.dice.below(cases.len()));
    let (host, before) = (session.dice.below(2), cluster_files(session.cluster)?);
    if commands::attempt(session.cluster, host, &format!("set {key} {value}"))? {
        session.reboot(&HOSTS)?;
        commands::insist(session.cluster, host, &format!("set {undo}"))?;
        return session.reboot(&HOSTS);
    }
    session.settle()?;
    let after = cluster_files(session.cluster)?;
    same("twinblk.toml after a refused `set`", after, before)
}

fn cluster_files(cluster: &Cluster) -> std::io::Result<Vec<String>> {
    let read = |node| fs::read_to_string(cluster.config_dir(node).join("twinblk.toml"));
    [A, B, ARBITRATOR].into_iter().map(read).collect()
}

fn has_watchdog() -> bool {
    let devices = [
        "/dev/watchdog",
        "/dev/watchdog0",
        "/sys/class/watchdog/watchdog0",
    ];
    devices.iter().any(|it| Path::new(it).exists())
}
