//! One Linux guest from its installation to its deletion and back, by the commands of the manual and those that they
//! print. After each step the guest reads all its files from its disks, and writes further ones.

mod linux;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use testkit::scratch::entries;
use testkit::wait::holds_within;

use self::linux::{Console, TIMEOUT};
use crate::alone::qemu_guest::kernel;
use crate::support::cluster::{A, B, Cluster, NAMES, RES};
use crate::support::programs::{Ran, am_root, have, now, run, twinadm, wait_for};

const MANUAL: [&str; 4] = [
    include_str!("../../../docs/guests.md"),
    include_str!("../../../docs/operations.md"),
    include_str!("../../../docs/backup.md"),
    include_str!("../../../docs/snapshots.md"),
];

/// For a small guest without a screen, on hosts without a network. It is emulated, since a virtual machine may offer a
/// `/dev/kvm` under which no guest boots.
const INSTALL_OPTIONS: &str =
    "--virt-type qemu --vcpus 1 --network none --graphics none --noautoconsole --wait 3";

struct Story {
    cluster: Cluster,
    began: Instant,
    domain: &'static str,
    disks: &'static str,
    /// The lines of `md5sum` for what the guest has written and synced.
    files: BTreeSet<String>,
    /// The first status that has not become healthy. The story goes on, and fails at its end.
    unhealthy: Option<String>,
}

/// The manual's examples are about several guests.
fn about_web(text: &str) -> String {
    text.replace("mail", "web").replace("shop", "web")
}

/// The last command in `text` that begins with `start`.
fn printed<'t>(text: &'t str, start: &str) -> &'t str {
    let at = text
        .rfind(start)
        .unwrap_or_else(|| panic!("no `{start}` in:\n{text}"));
    text[at..].lines().next().unwrap()
}

impl Story {
    fn begin() -> Self {
        let mut cluster = Cluster::in_memory(twinadm().parent().unwrap(), "relaxed", true).unwrap();
        cluster.make_keys().unwrap();
        cluster.install_libvirts().unwrap();
        cluster.start_nodes().unwrap();
        fs::create_dir_all(cluster.dir.join("backup/twinblk")).unwrap();
        Self {
            cluster,
            began: now(),
            domain: "web",
            disks: "vda",
            files: BTreeSet::new(),
            unhealthy: None,
        }
    }

    /// Types a line on `host`, with this test's sizes and directories.
    fn shell(&self, host: usize, line: &str) -> Ran {
        let mut line = line
            .replace("0GiB", "0MiB")
            .replace("/mnt", self.cluster.dir.to_str().unwrap());
        if line.starts_with("twinadm create") {
            line = format!("{line} {}", self.cluster.pool_flags());
        }
        eprintln!("[{:.0?}] {}# {line}", now() - self.began, NAMES[host]);
        let mut shell = self
            .cluster
            .shell(host, &format!("unset -f virsh; {line} >&2"));
        shell.env("LIBVIRT_DEFAULT_URI", self.cluster.libvirt(host).uri());
        let ran = run(shell.env("XDG_CACHE_HOME", self.cluster.dir.join("cache")));
        eprint!("{}", ran.stderr);
        ran
    }

    /// Types a command that stands in the manual, as a line or between backticks.
    fn try_manual(&self, host: usize, command: &str) -> Ran {
        let mut pieces = MANUAL.iter().flat_map(|page| page.split(['\n', '`', '#']));
        let is_there = pieces.any(|piece| about_web(piece.trim()) == about_web(command));
        assert!(is_there, "the manual lacks `{command}`");
        self.shell(host, command)
    }

    fn manual(&self, host: usize, command: &str) -> String {
        self.try_manual(host, command).exits(0)
    }

    /// Types a command of the manual that must ask first, and then adds the confirmation that it has printed.
    fn confirm(&self, host: usize, command: &str) {
        let question = self.try_manual(host, command).exits(4);
        self.shell(
            host,
            &format!("{command} {}", printed(&question, "--yes-lose=")),
        )
        .ok();
    }

    fn console(&self, host: usize) -> Console {
        let terminal = || {
            self.cluster
                .libvirt(host)
                .run(&["ttyconsole", self.domain])
                .ok()
        };
        Console::open(&wait_for("the guest runs", TIMEOUT, terminal))
    }

    /// Checks that the guest runs only on `host` and has exactly its files, and has it write one more on each disk.
    /// Returns the id of its boot.
    fn check(&mut self, host: usize, step: &str) -> Vec<String> {
        let mut console = self.console(host);
        assert_eq!(self.cluster.guest_hosts(self.domain), [host], "{step}");
        let found = console
            .run("echo 3 > /proc/sys/vm/drop_caches; find /vda /vdb -type f | xargs -r md5sum");
        assert_eq!(BTreeSet::from_iter(found), self.files, "{step}");
        for disk in self.disks.split(' ') {
            let file = format!("/{disk}/{step}");
            self.files.extend(console.run(&format!(
                "[ -d /{disk}/lost+found ] && head -c 200000 /dev/urandom > {file} && md5sum {file} && sync"
            )));
        }
        eprintln!(
            "[{:.0?}] {step}: {} files",
            now() - self.began,
            self.files.len()
        );
        console.run("cat /proc/sys/kernel/random/boot_id")
    }

    fn wait_healthy(&mut self) {
        let is_green = |host| self.cluster.adm(host, &["status", "--nagios"]).code == Some(0);
        if self.unhealthy.is_none() && !holds_within(TIMEOUT / 3, || is_green(A) && is_green(B)) {
            let status = [A, B].map(|host| self.shell(host, "twinadm status").stderr);
            self.unhealthy = Some(status.concat());
        }
    }

    fn bring_back(&mut self, host: usize) {
        self.cluster.boot(host).unwrap();
        self.manual(1 - host, "twinadm wait-sync all");
        self.wait_healthy();
    }

    /// Unlike real hosts, the two have their sockets in different directories, so the target needs another definition,
    /// and `protect` has left live migration off.
    fn translate_sockets(&self, from: usize, to: usize) {
        let running = self
            .cluster
            .libvirt(from)
            .virsh(&["dumpxml", "--migratable", self.domain])
            .ok();
        let [old, new] = [from, to].map(|host| self.cluster.run_dir(host).display().to_string());
        let file = self.cluster.dir.join("target.xml");
        fs::write(&file, running.replace(&old, &new)).unwrap();
        self.cluster
            .adm(from, &["set", "vm-web.guest.migrate-to", "peer"])
            .ok();
        let options = format!("\"--xml {}\"", file.display());
        self.cluster
            .adm(from, &["set", "vm-web.guest.migrate-options", &options])
            .ok();
    }

    fn install(&mut self, installer: PathBuf) {
        let advice = self.manual(B, "twinadm create vm-web --size 40GiB");
        let install = printed(&advice, "virt-install --name")
            .replace("--memory 4096", "--memory 512")
            .replace("INSTALLER.iso", installer.to_str().unwrap());
        self.shell(B, &format!("{install} {INSTALL_OPTIONS}")).ok();
        fs::remove_file(installer).unwrap();
        self.check(B, "installed");
        self.manual(B, printed(&advice, "twinadm guest protect"));
        self.check(B, "protected");
        self.wait_healthy();
    }

    fn fail_over(&mut self, to: usize, step: &str) {
        self.cluster.crash(1 - to);
        self.check(to, step);
        self.bring_back(1 - to);
    }

    fn change_disks_and_move(&mut self) {
        self.manual(A, "twinadm guest transport web vhost-user");
        self.manual(A, "twinadm restart web");
        let boot = self.check(A, "on-vhost-user");

        self.manual(A, "twinadm volume add vm-web --size 20GiB --attach");
        self.console(A).run("until [ -b /dev/vdb ]; do sleep 0.2; done; mke2fs -b 4096 /dev/vdb && mount -t ext4 /dev/vdb /vdb");
        self.disks = "vda vdb";
        self.check(A, "with-second-disk");

        self.translate_sockets(A, B);
        self.manual(A, "twinadm move vm-web kvm-b");
        assert_eq!(self.check(B, "moved"), boot, "it has rebooted");
        let running = self.cluster.libvirt(B).virsh(&["dumpxml", "web"]).ok();
        assert_eq!(running.matches("<disk type='vhostuser'").count(), 2);
    }

    fn rename(&mut self) {
        self.manual(B, "twinadm stop web");
        self.manual(B, "virsh domrename web shop");
        self.manual(B, "twinadm guest protect shop");
        self.manual(B, "twinadm start shop");
        self.domain = "shop";
        self.check(B, "renamed");
        assert_eq!(self.domains(), ["shop"; 2]);
    }

    fn domains(&self) -> [String; 2] {
        [A, B].map(|host| {
            self.cluster
                .libvirt(host)
                .run(&["list", "--all", "--name"])
                .unwrap()
        })
    }

    fn roll_back_alone(&mut self) {
        self.cluster.crash(A);
        self.check(B, "alone");
        assert_contains!(
            self.try_manual(B, "twinadm guest delete shop").stderr,
            "needs both hosts"
        );
        self.manual(B, "twinadm snapshot create vm-web before-upgrade");
        let saved = self.files.clone();
        self.check(B, "upgraded");
        self.manual(B, "twinadm stop vm-web");
        self.manual(
            B,
            "twinadm snapshot rollback vm-web before-upgrade --yes-lose=vm-web",
        );
        self.manual(B, "twinadm start vm-web");
        self.files = saved;
        self.check(B, "rolled-back");
        self.bring_back(A);
    }

    /// Leaves the hosts with different snapshots of one name, which the deletion has to remove both.
    fn snapshot_on_the_other_host_alone(&mut self) {
        self.cluster.crash(B);
        self.check(A, "failed-over-again");
        self.manual(A, "twinadm snapshot create vm-web before-upgrade");
        self.bring_back(B);
    }

    fn delete(&self) {
        self.manual(A, "twinadm stop shop");
        self.confirm(A, "twinadm guest delete shop");
        assert_eq!(self.domains(), [""; 2]);
        for host in [A, B] {
            let left = entries(&self.cluster.pool(host)).unwrap();
            assert!(left.is_empty(), "{left:?}");
            self.cluster.adm(host, &["status", RES]).exits(7);
        }
    }

    fn restore(&mut self, saved: BTreeSet<String>) {
        let restore = "twinadm restore /mnt/backup/twinblk/vm-web --into vm-web --at 1";
        let advice = self.try_manual(A, restore).stderr;
        for start in ["twinadm create", "twinadm volume add"] {
            self.shell(A, printed(&advice, start)).ok();
        }
        self.confirm(A, restore);
        self.manual(A, "twinadm guest protect shop");
        self.manual(A, "twinadm start shop");
        self.files = saved;
        self.check(A, "restored");
        assert_eq!(self.domains(), ["shop"; 2]);
        self.wait_healthy();
    }
}

#[test]
#[ignore = "needs virtinst, xorriso, isolinux and syslinux-common, and minutes: cargo xtask test guests::life:: --ignored"]
fn a_linux_guest_keeps_its_files_from_its_installation_to_its_restore() {
    require!(am_root() && have(&["libvirtd", "virt-install", "xorriso", "mkfs.xfs"]));
    let Some(kernel) = kernel() else { return };
    let mut story = Story::begin();
    story.install(linux::make_installer(
        &kernel,
        &story.cluster.dir.join("media"),
    ));
    story.fail_over(A, "failed-over");
    story.change_disks_and_move();
    story.rename();
    story.manual(
        B,
        "twinadm backup vm-web --to /mnt/backup/twinblk/vm-web --keep 14",
    );
    let saved = story.files.clone();
    story.check(B, "backed-up");
    story.roll_back_alone();
    story.snapshot_on_the_other_host_alone();
    story.delete();
    story.restore(saved);
    assert_eq!(story.unhealthy, None);
}
