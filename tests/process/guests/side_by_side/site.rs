//! Two hosts with a libvirt each, and what can happen to them.
//!
//! Each host sees its own storage at `images`, as real hosts do at `/var/lib/libvirt/images`. So equal paths on the
//! two hosts are unrelated files.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use testkit::cluster::HOSTS;
use testkit::scratch::{entries, system};

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES};
use crate::support::concurrency::Turn;
use crate::support::programs::{hold_for, twinadm, wait_until};

/// For any step. It only ends a row that has failed, so it allows for a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// Longer than the delay after which a new Primary starts its guests.
const START_DELAY: Duration = Duration::from_secs(5);
/// How long a crashed daemon stays away: `RestartSec` of its unit.
const RESTART_DELAY: Duration = Duration::from_secs(1);

const WITH_OWN_STORAGE: &str = r#"mount --bind "$0" "$1" && shift && exec "$@""#;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// The resource of the protected guest of the present row.
    pub(super) resource: String,
    /// How many pairs of guests were made.
    pub(super) pairs: usize,
}

impl Site {
    pub(super) fn start() -> Self {
        let turn = Turn::take();
        // A stall of a busy machine must not move anything.
        let mut cluster = Cluster::in_memory(twinadm().parent().unwrap(), "relaxed", true).unwrap();
        cluster.guards.push(Box::new(turn));
        // Only the modes of the guests' own files keep other users out.
        fs::set_permissions(&cluster.dir, Permissions::from_mode(0o755)).unwrap();
        let images = cluster.dir.join("images");
        fs::create_dir(&images).unwrap();
        // The test itself sees that of kvm-a, where the backing files of overlays are.
        system("mount --bind", &[&cluster.pool(A), &images]).unwrap();
        for host in HOSTS {
            fs::create_dir_all(cluster.run_dir(host)).unwrap();
            let paths = [&cluster.pool(host), &images].map(|path| path.display().to_string());
            let wrapper = ["unshare", "--mount", "sh", "-c", WITH_OWN_STORAGE].map(String::from);
            cluster.wrappers[host] = [&wrapper[..], &paths].concat();
        }
        cluster.make_keys().unwrap();
        cluster.install_libvirts().unwrap();
        for host in HOSTS {
            let [own, peer] = [host, 1 - host].map(|host| cluster.libvirt(host).uri());
            let profile = format!(
                "export SITE='{}' LIBVIRT_DEFAULT_URI='{own}' PEER='{peer}'\n{}",
                cluster.dir.display(),
                include_str!("profile.sh")
            );
            let file = cluster.dir.join(format!("{}.profile", NAMES[host]));
            fs::write(file, profile).unwrap();
        }
        cluster.start_nodes().unwrap();
        Self {
            cluster,
            resource: String::new(),
            pairs: 0,
        }
    }

    pub(super) fn primary(&self, resource: &str) -> Option<usize> {
        HOSTS.into_iter().find(|host| {
            let status = self.cluster.resource_status(*host, resource);
            status.is_some_and(|status| status["role"] == "Primary")
        })
    }

    /// Waits until either host may fail: the replicas are in sync, and the peer has the guest's definition.
    pub(super) fn wait_redundant(&self) {
        self.wait_in_sync(true);
    }

    fn wait_in_sync(&self, needs_state: bool) {
        let is_redundant = || {
            let primary = self.primary(&self.resource)?;
            let status = self.cluster.resource_status(primary, &self.resource)?;
            let peer = self.cluster.resource_status(1 - primary, &self.resource)?;
            let is_in_sync = |status: &serde_json::Value| {
                status["in_sync"].as_array().map(Vec::len) == Some(2)
                    && status["peers"][0]["volumes"][0]["disk"] == "UpToDate"
            };
            let has_state = status["guest"]["state_copy"]["current"] == true;
            Some(is_in_sync(&status) && is_in_sync(&peer) && (has_state || !needs_state))
        };
        wait_until("the guest is redundant", TIMEOUT, || {
            is_redundant() == Some(true)
        });
    }

    fn power_on(&mut self, host: usize) {
        self.cluster.boot(host).unwrap();
        self.cluster.start_nodes().unwrap();
    }

    fn boot(&mut self, host: usize) {
        self.power_on(host);
        self.wait_redundant();
    }

    pub(super) fn daemon_is_killed(&mut self) {
        self.cluster.kill(A);
        hold_for(RESTART_DELAY, || {});
        self.boot(A);
    }

    pub(super) fn daemon_is_upgraded(&mut self) {
        self.cluster.adm(A, &["reexec", "--all"]).ok();
        self.wait_redundant();
    }

    pub(super) fn libvirt_restarts(&mut self) {
        self.cluster.libvirts[A] = None;
        self.cluster.start_libvirt(A);
    }

    /// `kvm-a` returns after its peer has had the time to start guests.
    pub(super) fn host_loses_power(&mut self) {
        self.host_with_an_overlay_loses_power();
        self.wait_redundant();
    }

    /// `kvm-a` keeps the definition that names its overlay, so it accepts no other one.
    pub(super) fn host_with_an_overlay_loses_power(&mut self) {
        self.cluster.crash(A);
        wait_until("kvm-b takes over", TIMEOUT, || {
            self.primary(&self.resource) == Some(B)
        });
        hold_for(START_DELAY, || {});
        self.power_on(A);
        self.wait_in_sync(false);
    }

    pub(super) fn other_machines_fail_in_turn(&mut self) {
        self.cluster.crash(B);
        wait_until("kvm-a continues alone", TIMEOUT, || {
            let status = self.cluster.resource_status(A, &self.resource);
            status.is_some_and(|status| status["in_sync"].as_array().map(Vec::len) == Some(1))
        });
        self.boot(B);
        self.cluster.restart(ARBITRATOR);
        self.cluster.start_nodes().unwrap();
    }

    /// The files in the storage of both hosts whose names contain `name`.
    pub(super) fn stored_files(&self, name: &str) -> Vec<String> {
        let pools = HOSTS.map(|host| entries(&self.cluster.pool(host)).unwrap());
        let files = pools.into_iter().flatten();
        let own = files.filter(|(file, _)| file.contains(name));
        own.map(|(_, path)| path.display().to_string()).collect()
    }
}
