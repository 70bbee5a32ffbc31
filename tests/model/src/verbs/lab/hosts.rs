//! Crashes, boots and replaces hosts.

use std::fs::{self, File};
use std::io::{self, Read};
use std::time::Duration;

use testkit::cluster::NAMES;
use testkit::wait::holds_within;

use super::guest::DOMAIN;
use super::{Lab, entries, file_name, peer, system};
use crate::verbs::error::Result;
use crate::verbs::model::Upset;

/// A host that does not serve alone by then is taken to lack a current replica.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(8);

/// The file that fills a state directory.
const BALLAST: &str = "ballast";
const BALLAST_LEN_MAX: u64 = 64 << 20;

impl Lab {
    /// Crashes a host, and tells the model.
    pub(crate) fn crash(&mut self, host: usize) {
        self.cluster.crash(host);
        self.upsets.note(host, Upset::Failure);
    }

    /// Returns whether `survivor` has come to serve everything alone.
    pub(crate) fn await_takeover(&self, survivor: usize) -> bool {
        holds_within(TAKEOVER_TIMEOUT, || self.status().serves_alone(survivor))
    }

    /// Takes all free space of the host's state directory, as a runaway log would.
    pub(crate) fn fill_state_dir(&self, host: usize) -> Result<()> {
        self.cluster
            .note(format!("the state directory of {} is full", NAMES[host]));
        let mut ballast = File::create(self.cluster.state_dir(host).join(BALLAST))?;
        match io::copy(&mut io::repeat(0).take(BALLAST_LEN_MAX), &mut ballast) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            other => Err(io::Error::other(format!("it does not fill up: {other:?}")).into()),
        }
    }

    pub(crate) fn free_state_dir(&self, host: usize) -> Result<()> {
        self.cluster
            .note(format!("the state directory of {} has space", NAMES[host]));
        Ok(fs::remove_file(self.cluster.state_dir(host).join(BALLAST))?)
    }

    /// Leaves a host that has crashed with the files of its peer, and without votes or snapshots.
    fn wipe(&mut self, host: usize, keeps_disks: bool) -> Result<()> {
        let config = self.cluster.config_dir(host);
        // The keys stay, as if from a backup: one host has the only key of the CA.
        for path in entries(&self.cluster.state_dir(host))? {
            match path.is_dir() {
                _ if path.ends_with("keys") => {}
                true => fs::remove_dir_all(path)?,
                false => fs::remove_file(path)?,
            }
        }
        fs::remove_dir_all(&config)?;
        system("cp -a", &[&self.cluster.config_dir(peer(host)), &config])?;
        for path in entries(&self.cluster.pool(host))? {
            if !keeps_disks || file_name(&path).contains(".snap.") {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Puts a machine in the place of a host that has crashed, as `twinadm join` leaves it for `node replace`.
    pub(crate) fn swap_machine(&mut self, host: usize, keeps_disks: bool) -> Result<()> {
        self.wipe(host, keeps_disks)?;
        self.cluster
            .note(format!("{} is a new machine", NAMES[host]));
        for name in self.configured(host)? {
            fs::remove_file(self.cluster.definition(host, &name))?;
        }
        let definition = format!("libvirt-{host}/etc/libvirt/qemu/{DOMAIN}.xml");
        drop(fs::remove_file(self.cluster.dir.join(definition)));
        Ok(self.cluster.boot(host)?)
    }

    /// Replaces a host that has crashed by hand, with the steps of `node replace`.
    pub(crate) fn replace(&mut self, host: usize, keeps_disks: bool) -> Result<()> {
        self.wipe(host, keeps_disks)?;
        self.upsets.note(host, Upset::Amnesia);
        self.provide_disks(host)?;
        self.cluster.boot(host)?;
        for name in self.configured(host)? {
            // The crash may have interrupted a `replace-disk`.
            if !keeps_disks || !self.attempt(host, &format!("up {name}"))? {
                self.insist(host, &format!("create-md {name}"))?;
                self.insist(host, &format!("up {name}"))?;
            }
        }
        self.insist(host, &format!("voter readmit {}", NAMES[host]))
    }
}
