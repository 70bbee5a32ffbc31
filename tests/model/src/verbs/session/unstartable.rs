//! A round that sets a value with which a daemon could not do all of its start, such as a port that is in use.
//!
//! `set` may refuse it, and then changes no file. If it accepts the value, both hosts must still boot and serve.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use testkit::cluster::{A, ARBITRATOR, B, HOSTS};

use super::judge::Judge;
use crate::verbs::error::Result;
use crate::verbs::lab::Lab;
use crate::verbs::model::Difference;
use crate::verbs::schedule::Dice;

pub(super) fn play(judge: &mut Judge<'_>, dice: &mut Dice) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let taken = format!("\"{}\"", listener.local_addr()?);
    let mut addresses = ["\"\""; 2];
    addresses[dice.below(2)] = &taken;
    let on_hosts = format!("kvm-a={},kvm-b={}", addresses[A], addresses[B]);
    let below_file = judge.lab.cluster.log(ARBITRATOR).join("{node}");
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
    let (key, value, undo) = cases.swap_remove(dice.below(cases.len()));
    let (host, before) = (dice.below(2), cluster_files(judge.lab)?);
    if judge.lab.attempt(host, &format!("set {key} {value}"))? {
        judge.reboot(&HOSTS)?;
        judge.lab.insist(host, &format!("set {undo}"))?;
        return judge.reboot(&HOSTS);
    }
    judge.settle()?;
    match cluster_files(judge.lab)? {
        after if after == before => Ok(()),
        after => Err(Difference::new("twinblk.toml after a refused `set`", after, before).into()),
    }
}

fn cluster_files(lab: &Lab) -> Result<Vec<String>> {
    let read = |node| {
        Ok(fs::read_to_string(
            lab.cluster.config_dir(node).join("twinblk.toml"),
        )?)
    };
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
