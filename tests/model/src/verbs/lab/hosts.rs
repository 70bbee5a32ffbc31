//! Fills the state directories of hosts, and replaces hosts.

use std::fs::{self, File};
use std::io::{self, Read};
use std::time::Duration;

use testkit::cluster::{Cluster, NAMES};
use testkit::error::Result;
use testkit::scratch::entries;
use testkit::wait::holds_within;

use super::{Status, commands, domains, files, peer, system};

/// A host that does not serve alone by then is taken to lack a current replica.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(8);

/// The file that fills a state directory.
const BALLAST: &str = "ballast";
const BALLAST_LEN_MAX: u64 = 64 << 20;

/// Returns whether `survivor` has come to serve everything alone.
pub(crate) fn await_takeover(cluster: &Cluster, survivor: usize) -> bool {
    holds_within(TAKEOVER_TIMEOUT, || {
        Status::of(cluster).serves_alone(survivor)
    })
}

/// Takes all free space of the host's state directory, as a runaway log would.
pub(crate) fn fill_state_dir(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.note(format!("the state directory of {} is full", NAMES[host]));
    let mut ballast = File::create(cluster.state_dir(host).join(BALLAST))?;
    match io::copy(&mut io::repeat(0).take(BALLAST_LEN_MAX), &mut ballast) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        other => Err(io::Error::other(format!("it does not fill up: {other:?}")).into()),
    }
}

pub(crate) fn free_state_dir(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.note(format!("the state directory of {} has space", NAMES[host]));
    Ok(fs::remove_file(cluster.state_dir(host).join(BALLAST))?)
}

/// Leaves a host that has crashed with the files of its peer, and without votes or snapshots.
fn wipe(cluster: &Cluster, host: usize, keeps_disks: bool) -> Result<()> {
    let config = cluster.config_dir(host);
    // The keys stay, as if from a backup: one host has the only key of the CA.
    for path in entries(&cluster.state_dir(host))?.into_values() {
        match path.is_dir() {
            _ if path.ends_with("keys") => {}
            true => fs::remove_dir_all(path)?,
            false => fs::remove_file(path)?,
        }
    }
    fs::remove_dir_all(&config)?;
    system("cp -a", &[&cluster.config_dir(peer(host)), &config])?;
    for (file, path) in entries(&cluster.pool(host))? {
        if !keeps_disks || file.contains(".snap.") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Puts a machine in the place of a host that has crashed, as `twinadm join` leaves it for `node replace`.
pub(crate) fn swap_machine(cluster: &mut Cluster, host: usize, keeps_disks: bool) -> Result<()> {
    wipe(cluster, host, keeps_disks)?;
    cluster.note(format!("{} is a new machine", NAMES[host]));
    for name in files::configured(cluster, host)? {
        fs::remove_file(cluster.definition(host, &name))?;
    }
    for name in domains::GUEST_NAMES {
        drop(fs::remove_file(domains::file(cluster, host, name)));
    }
    cluster.boot(host)
}

/// Replaces a host that has crashed by hand, with the steps of `node replace`.
pub(crate) fn replace(cluster: &mut Cluster, host: usize, keeps_disks: bool) -> Result<()> {
    wipe(cluster, host, keeps_disks)?;
    files::provide_disks(cluster, host)?;
    cluster.boot(host)?;
    for name in files::configured(cluster, host)? {
        // The crash may have interrupted a `replace-disk`.
        if !keeps_disks || !commands::attempt(cluster, host, &format!("up {name}"))? {
            commands::insist(cluster, host, &format!("create-md {name}"))?;
            commands::insist(cluster, host, &format!("up {name}"))?;
        }
    }
    commands::insist(cluster, host, &format!("voter readmit {}", NAMES[host]))
}
