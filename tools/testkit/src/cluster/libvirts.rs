//! Hosts with a libvirt each, which crash and boot together with their guests.

use std::fs;
use std::path::PathBuf;

use nix::sys::signal::Signal;

use super::{Cluster, HOSTS, NAMES};
use crate::Random;
use crate::cgroup::GuestCgroups;
use crate::error::{Result, TestError};
use crate::libvirt::{Libvirt, install_hook};
use crate::process::kill_tree;

impl Cluster {
    /// The daemons must not run yet.
    pub fn install_libvirts(&mut self) -> Result<()> {
        for host in HOSTS {
            self.libvirts[host] = Some(Libvirt::install(self, host)?);
        }
        Ok(())
    }

    /// Each guest gets a cgroup of its own, as on a real host. The libvirts must not run yet.
    pub fn give_guests_cgroups(&mut self) -> Result<()> {
        let cgroups = GuestCgroups::make()?;
        for host in HOSTS {
            install_hook(&self.libvirt_dir(host), "cgroup", &cgroups.hook())?;
        }
        self.guards.insert(0, Box::new(cgroups));
        Ok(())
    }

    pub fn libvirt_dir(&self, host: usize) -> PathBuf {
        self.dir.join(format!("libvirt-{host}"))
    }

    pub fn try_libvirt(&self, host: usize) -> Result<&Libvirt> {
        let is_down = || TestError::Unexpected(format!("the libvirt of {} is down", NAMES[host]));
        self.libvirts[host].as_ref().ok_or_else(is_down)
    }

    /// The hosts whose libvirt runs.
    pub fn hosts_on(&self) -> impl Iterator<Item = usize> {
        HOSTS
            .into_iter()
            .filter(|host| self.libvirts[*host].is_some())
    }

    pub fn guest_process(&self, host: usize, domain: &str) -> Option<i32> {
        self.libvirts[host].as_ref()?.process(domain)
    }

    /// The hosts on which the guest has a process.
    pub fn guest_hosts(&self, domain: &str) -> Vec<usize> {
        let has_process = |host: &usize| self.guest_process(*host, domain).is_some();
        HOSTS.into_iter().filter(has_process).collect()
    }

    /// Kills the daemon, its workers, libvirt and the guests. The host's next start is in a new boot.
    pub fn crash(&mut self, host: usize) {
        self.note(format!("{} crashes", NAMES[host]));
        self.process_id(host).into_iter().for_each(kill_tree);
        self.kill(host);
        self.kill_libvirt(host);
        self.lose_caches(&[host], &mut Random::new(0));
        drop(fs::remove_dir_all(self.run_dir(host)));
    }

    pub(super) fn kill_libvirt(&mut self, host: usize) {
        if let Some(libvirt) = self.libvirts[host].take() {
            libvirt.signal(Signal::SIGKILL);
            libvirt.kill_guests();
            drop(fs::remove_dir_all(libvirt.dir().join("run")));
        }
    }

    /// Starts a host's libvirt if that is down, and its daemon. Waits until the daemon answers.
    pub fn boot(&mut self, host: usize) -> Result<()> {
        self.note(format!("the daemon of {} starts", NAMES[host]));
        if self.libvirts[host].is_none() && self.libvirt_dir(host).exists() {
            self.libvirts[host] = Some(Libvirt::of_node(self, host)?);
        }
        self.start(host)?;
        self.wait("the daemon answers", |cluster| {
            cluster
                .ask_about(host, "status", None)?
                .get("resources")
                .map(drop)
        })
    }
}
