//! What is done to the machines, and what has to be true afterwards. The commands are those of the manual.
//!
//! A new step is a function, a line in [`STEPS`], and a place in [`STORIES`]. A step that disturbs the cluster starts
//! from whichever host runs the guest, and ends with [`settle`], so that such steps work in any order.

use anyhow::{Result, bail, ensure};

use super::guest::{BLOCK_LEN, BLOCKS, DOMAIN_HEAD, DOMAIN_TAIL};
use super::lab::{Lab, Start, each};
use super::machine::DATA_DISK;
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::network::{HOSTS, NODES};
use super::payload::{CURRENT, GUEST, RELEASED};
use super::{
    ansible, backups, container, conversion, daily, defaults, disaster, encryption, import, kvm,
    nfs, pacemaker, protection, qualify, readme, recovery, services, switch, ups, wait,
};

pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) summary: &'static str,
    pub(super) run: fn(&Lab) -> Result<()>,
    /// Whether later steps are pointless if it fails.
    pub(super) is_vital: bool,
}

const fn step(name: &'static str, summary: &'static str, run: fn(&Lab) -> Result<()>) -> Step {
    Step {
        name,
        summary,
        run,
        is_vital: true,
    }
}

/// A step that leaves the cluster as it is.
const fn check(name: &'static str, summary: &'static str, run: fn(&Lab) -> Result<()>) -> Step {
    Step {
        is_vital: false,
        ..step(name, summary, run)
    }
}

#[rustfmt::skip]
pub(super) const STEPS: &[Step] = &[
    step("image", "only build the root image; needs root", Lab::build_image),
    step("boot", "boot three new machines without twinblk", |lab| boot(lab, Start::Bare)),
    step("boot-installed", "boot three new machines from saved images with the packages", |lab| boot(lab, Start::Installed)),
    step("install", "install the packages", |lab| install(lab, CURRENT)),
    step("install-released", "install the released packages", |lab| install(lab, RELEASED)),
    step("cluster", "write the configuration, make the keys, start the daemons", cluster),
    step("guest", "create a volume, and a guest that journals its writes", guest),
    step("upgrade", "upgrade to the packages while the guest runs", upgrade),
    step("migrate", "migrate the guest live, there and back", migrate),
    step("migrate-paused", "migrate the guest while it is paused; it stays paused", migrate_paused),
    step("kill", "kill -9 the Primary's daemon", kill),
    step("cut-primary", "cut the Primary's power; the guest fails over, and later back", cut_primary),
    step("cut-all", "cut the power of all three", cut_all),
    step("remove", "remove the packages, which is refused while the guest runs; erase the cluster", remove),
    step("uefi-guest", "install a guest with UEFI, a TPM and two disks, without twinblk", protection::uefi_guest),
    step("init", "make the cluster with `init` and two `join`s", protection::init),
    step("relax", "`apply` the timing that emulated machines need", protection::relax),
    step("protect", "`guest protect` the running guest", protection::protect),
    step("cut-with-state", "set a boot entry and a TPM value, cut the power, find both on the peer", protection::cut_with_state),
    step("grow", "`resize --extend` the first disk while the guest writes", protection::grow),
    step("reboot-live", "reboot the guest's host, which moves it away and back", protection::reboot_live),
    step("readme-site", "give each host a volume group and a running guest, without twinblk", readme::site),
    step("readme-install", "install the packages with the README's command", readme::install),
    step("readme", "paste the README's commands; they end with the status that it shows", readme::commands),
    step("readme-cut", "cut the power of each host; the other one runs both guests", readme::cut_power),
    step("defaults-guest", "install a guest with a qcow2 image, the default network and an ISO image", defaults::guest),
    step("defaults-protect", "`guest protect --yes` it, which also prepares the peer", defaults::protect),
    step("defaults-refusals", "libvirt may not restore it, migrate it or start it on the peer", defaults::refusals),
    step("defaults-reboot", "reboot the peer", defaults::reboot_peer),
    step("defaults-disk", "`virsh attach-disk` is reported, and `guest protect` takes the disk in", defaults::add_disk),
    step("defaults-cut", "cut the power, and find every write of both disks on the peer", defaults::cut_power),
    step("defaults-thin", "`create` a volume in a thin pool", defaults::thin_pool),
    step("daily-site", "turn ssh and name resolution off, set libvirtd to Russian, and set up a mail server", daily::site),
    step("daily-relax", "`set --restart` the timing that emulated machines need", daily::relax),
    step("daily-set", "`set` the backups' schedule and the address for mail", daily::configure),
    check("daily-notify", "`notify test`: mail from each node arrives", daily::test_mail),
    check("daily-backup", "the scheduled backup is made", daily::backup),
    check("daily-migrate", "migrate the guest through the tunnel, there and back, under AppArmor", daily::migrate),
    step("daily-cut", "cut the Primary's power until that is reported by mail", daily::cut_power),
    check("daily-mail", "there is one message for the cut, and one for the recovery", daily::count_mail),
    step("daily-wipe", "wipe the host with the CA key, and install the packages", daily::wipe),
    step("daily-replace", "`node replace` and `join`", daily::replace),
    step("site-luks", "set up tang on the third machine, and LUKS with clevis on both hosts", encryption::set_up),
    step("site-encrypt", "`replace-disk` onto it while the guest writes; `doctor` notes the half-way state", encryption::move_disks),
    step("site-ups-shared", "one UPS for all runs low: the hosts are off before NUT's primary shuts down", ups::drain_shared),
    step("site-return", "cut all power; the hosts boot and vote while locked, and unlock once tang is back", encryption::restore_power),
    step("site-ups-first", "one UPS for each host, and the Primary's runs low: the guest migrates live", ups::drain_first),
    step("site-ups-second", "the other one runs low, too: `cluster stop` shuts the paused guest down", ups::drain_second),
    step("kvm-boot", "like `boot-installed`, the hosts with a processor for KVM", kvm::boot),
    check("kvm-qualify", "`qualify` runs its guest under KVM, and cuts whole nodes off", qualify::pass_under_kvm),
    step("kvm-guest", "install a Linux guest with its agent under KVM, without twinblk", kvm::guest),
    step("kvm-protect", "`guest protect` it onto logical volumes", kvm::protect),
    check("kvm-backup", "back it up on the Secondary; its agent freezes its filesystem", kvm::back_up),
    check("kvm-migrate", "migrate it live, there and back; it keeps its memory", kvm::migrate),
    step("kvm-stop", "pause it; `stop` shuts it down cleanly, and `start` boots it", kvm::stop),
    step("kvm-card", "give it a network card on the LAN", switch::add_card),
    step("kvm-switch", "switch the network off for 60 s; it keeps its uptime and a TCP connection", switch::power_cycle),
    step("kvm-vhost-user", "`guest transport` it to vhost-user", switch::use_vhost_user),
    step("kvm-fence", "cut its host off, which freezes it before the peer boots it", kvm::fence),
    step("kvm-cut", "cut its host's power; it fails over", kvm::cut_power),
    check("import", "map a volume, fill its partition by rsync, boot a guest from it", import::run),
    step("services", "set up Samba and PostgreSQL by the manual, and a client that writes to both", services::set_up),
    step("services-restart", "`reexec` and kill -9 a daemon under its service", services::restart_daemon),
    step("services-cut", "cut the power of each host; its service fails over, and later back", services::cut_each),
    step("services-fence", "cut a host off, then stop its daemon: only one host answers for the address", services::fence),
    step("services-reboot", "reboot a host with a service", services::reboot),
    step("services-refusals", "a service does not start on a busy mount point, a damaged filesystem, and more", services::refusals),
    step("container", "a systemd-nspawn container on XFS moves off a busy filesystem, and fails over", container::run),
    step("services-backup", "back a running service up, and restore it", services::back_up),
    step("nfs", "set up the kernel's NFS server by the manual, and a client that writes under a lock", nfs::set_up),
    step("nfs-move", "move it to kvm-b: the lock follows, and nothing stays behind", nfs::move_away),
    step("nfs-fence", "cut kvm-b off: its exports end", nfs::fence),
    step("nfs-cut", "cut the power of kvm-a", nfs::cut_power),
    check("new-guest", "`create`, `virt-install`, `guest protect`, `guest release`", protection::new_guest),
    step("pcs", "put PostgreSQL under Pacemaker, and start a client", pacemaker::set_up),
    step("pcs-reexec", "`reexec` the daemon under PostgreSQL", pacemaker::restart_daemon),
    step("pcs-cut", "cut the power under PostgreSQL, and find every committed row", pacemaker::cut_power),
    step("pcs-standby", "put PostgreSQL's host in standby", pacemaker::standby),
    step("apt", "install the packages with the manual's commands", recovery::install),
    step("create", "`create` a volume, and write a pattern to it", recovery::create),
    step("replace-disks", "replace the Primary's disk, then the Secondary's", recovery::replace_disks),
    step("replace-nodes", "replace a host, then the arbitrator", recovery::replace_nodes),
    step("split-brain", "force a stale replica, and resolve the split brain", recovery::split_brain),
    step("lose-metadata", "erase the metadata of the only good copy, and repair it", recovery::lose_metadata),
    step("invalidate", "write to a backing disk, and have it copied again", recovery::invalidate),
    step("copy-disk", "`guest migrate-in` and `migrate-out` under a running guest", conversion::copy_disk),
    step("vhost-user", "bind the guest's disk over vhost-user", conversion::vhost_user),
    step("virsh-migrate", "migrate the guest with virsh, then move its volume", conversion::virsh_migrate),
    step("adopt", "`adopt` a guest's disk, protect it, `drill` a failover, and go back", conversion::adopt),
    step("backup-guest", "back the guest on ext4 files up while it writes, also to an NFS share", disaster::back_up),
    step("wipe", "wipe both hosts, and install only twinadm on one", disaster::wipe),
    step("backup-boot", "`backup boot` the guest there, and find every record", disaster::boot),
    step("backup", "back a thin and a thick resource up, to an SMB share", backups::full),
    step("backup-cut", "write, cut the Primary's power, write, back up on the survivor", backups::incremental),
    step("restore", "restore the first backups", backups::restore),
    step("backup-timer", "the timers of both hosts fire, and make one backup", backups::schedule),
    step("rollback-cut", "cut the Primary's power in the middle of a rollback", backups::roll_back),
    step("delete-guest", "`guest delete` on thin and thick volumes leaves only the backups", backups::delete_guest),
    step("qualify-pool", "scale the timeouts, and make a volume group on a disk with a volatile cache", qualify::pool),
    check("qualify", "`qualify` passes in its planned time, and does not hold the guest up", qualify::pass),
    check("qualify-packets", "it names a link that drops large packets", qualify::drop_large_packets),
    check("qualify-qemu", "it names a host whose QEMU has no firmware", qualify::break_qemu),
    check("qualify-voter", "it names the arbitrator's slow disk", qualify::slow_voter),
    step("qualify-cut", "`qualify --power-cut` passes with an honest disk", qualify::honest_disk),
    step("qualify-lie", "it names a disk that acknowledges flushes which it has not made", qualify::lying_disk),
    step("qualify-end", "remove that volume group and the scale", qualify::remove_pool),
    step("ansible-boot", "like `boot`, with KVM, and with each sshd on a port of loopback", ansible::boot),
    step("ansible-prepare", "give the machines a key and updates; `site` refuses mail without a sendmail, and checks", ansible::prepare),
    step("ansible-site", "the playbook `site` ends with a protected Linux guest", ansible::site),
    check("ansible-repeat", "its second run and its check mode report no change", ansible::repeat),
    check("ansible-refusal", "the playbook `patch` stops before it would reboot a guest", ansible::refusal),
    step("ansible-patch", "`patch` is interrupted and repeated; kvm-a stays off for five minutes", ansible::patch),
    check("doctor", "`twinadm doctor` finds nothing", doctor),
    check("demo", "`twinadm demo` runs with the packages of a host", demo),
    step("stop", "power everything off", Lab::stop),
];

/// The names of the stories, and their steps. Each begins with new machines; the first one is the default.
pub(super) const STORIES: &[(&str, &str)] = &[
    // The failures hit a cluster that was set up by the released version and then upgraded. It is then set up by hand
    // once more with the new packages, on the same machines, which saves three boots.
    (
        "failures",
        "boot install-released cluster guest upgrade migrate migrate-paused kill cut-primary reboot-live cut-all \
         doctor remove install demo cluster guest doctor",
    ),
    // The part of `failures` that depends on the release.
    (
        "upgrade",
        "boot install-released cluster guest upgrade migrate migrate-paused kill cut-primary reboot-live cut-all doctor",
    ),
    // These two install the packages beside a running guest, and libvirt has to find the new hook.
    (
        "protect",
        "boot uefi-guest install init relax protect cut-with-state grow reboot-live doctor new-guest",
    ),
    (
        "defaults",
        "boot defaults-guest install init relax defaults-protect backup-guest defaults-refusals defaults-reboot \
         defaults-disk defaults-cut defaults-thin doctor wipe backup-boot",
    ),
    (
        "readme",
        "boot readme-site readme-install readme readme-cut",
    ),
    (
        "daily",
        "boot-installed daily-site defaults-guest init daily-relax defaults-protect daily-set daily-notify \
         daily-backup daily-migrate daily-cut daily-mail daily-wipe daily-replace daily-migrate",
    ),
    (
        "site",
        "boot-installed defaults-guest init daily-relax defaults-protect qualify-pool qualify qualify-packets \
         qualify-qemu qualify-voter qualify-cut qualify-lie qualify-end site-luks site-encrypt site-ups-shared \
         site-return site-ups-first site-ups-second site-return",
    ),
    (
        "kvm",
        "kvm-boot init relax kvm-qualify kvm-guest kvm-protect kvm-backup kvm-migrate kvm-stop kvm-fence \
         kvm-cut kvm-card kvm-switch kvm-vhost-user kvm-switch import",
    ),
    (
        "recovery",
        "boot apt init relax create replace-disks replace-nodes split-brain lose-metadata invalidate \
         copy-disk vhost-user virsh-migrate adopt",
    ),
    (
        "pacemaker",
        "boot-installed cluster pcs pcs-reexec pcs-cut pcs-standby",
    ),
    (
        "services",
        "boot-installed cluster services doctor services-restart services-fence services-cut services-reboot \
         services-refusals container services-backup",
    ),
    (
        "nfs",
        "boot-installed cluster nfs nfs-move nfs-fence nfs-cut",
    ),
    (
        "backup-lvm",
        "boot-installed cluster backup backup-cut restore backup-timer rollback-cut delete-guest",
    ),
    (
        "ansible",
        "ansible-boot ansible-prepare ansible-site ansible-repeat ansible-refusal ansible-patch",
    ),
];

pub(super) const RESOURCE_FILE: &str = "/etc/twinblk/resources.d/vm-web.toml";

/// The package and the unit of a node's daemon. Its program is named like the unit.
pub(super) fn daemon_of(node: Node) -> (&'static str, &'static str) {
    match node.is_host() {
        true => ("twinblk", "twinblkd"),
        false => ("twinblk-arbitrator", "twinblk-arbitrator"),
    }
}

pub(super) fn expect(holds: bool, otherwise: &str) -> Result<()> {
    ensure!(holds, "{otherwise}");
    Ok(())
}

/// Waits until the guest writes and both hosts call the cluster healthy, then judges the disks.
pub(super) fn settle(lab: &Lab) -> Result<()> {
    lab.wait_for_writes(&HOSTS)?;
    lab.wait_in_sync()?;
    lab.wait_for_writes(&HOSTS)?;
    lab.judge()
}

/// Does something that the running guest has to survive.
pub(super) fn without_guest_boot<T>(lab: &Lab, action: impl FnOnce() -> Result<T>) -> Result<()> {
    let boots = lab.guest_boots()?;
    action()?;
    lab.wait_for_writes(&HOSTS)?;
    expect(lab.guest_boots()? == boots, "the guest was restarted")
}

/// Has `host` command the migration of the running guest.
pub(super) fn move_live(lab: &Lab, host: Node, target: Node) -> Result<()> {
    without_guest_boot(lab, || {
        lab.run(host, &format!("twinadm move vm-web {target}"))?;
        lab.wait_for_writes(&[target])
    })
}

fn boot(lab: &Lab, start: Start) -> Result<()> {
    lab.create(start)?;
    lab.power_on(&NODES)?;
    let versions = lab.run(KvmA, "aa-enabled --quiet; uname -sr; virsh version")?;
    print!("{versions}");
    Ok(())
}

fn install(lab: &Lab, dir: &str) -> Result<()> {
    each(&NODES, |node| install_on(lab, node, dir))
}

pub(super) fn install_on(lab: &Lab, node: Node, dir: &str) -> Result<()> {
    let (package, _) = daemon_of(node);
    let apt = "apt-get install -qy --reinstall -o Dpkg::Use-Pty=0";
    let script = format!("{apt} {dir}/{package}.deb {dir}/twinblk-tools.deb");
    lab.run(node, &script).map(drop)
}

fn configuration() -> String {
    let mut text = String::from("config-version = 1\n[cluster]\nname = \"lab\"\n");
    for node in NODES {
        let addresses: Vec<String> = node.addresses().map(|it| it + ":7790").collect();
        text += &format!("[node.{node}]\naddress = {addresses:?}\n");
        if !node.is_host() {
            text += "role = \"arbitrator\"\n";
        }
    }
    // Emulated machines on a shared processor stall for seconds.
    text + "[quorum]\ntiming = \"relaxed\"\n"
}

/// docs/installing.md, from the configuration to the quorum.
fn cluster(lab: &Lab) -> Result<()> {
    let text = configuration();
    let script = format!("cat > /etc/twinblk/twinblk.toml <<'END'\n{text}END\ntwinadm check");
    lab.run_on(&NODES, &script)?;
    lab.run(KvmA, "twinadm init lab > tokens; systemctl start twinblkd")?;
    let tokens = lab.run(KvmA, "cat tokens")?;
    let [for_host, for_arbitrator] = tokens.lines().collect::<Vec<_>>()[..] else {
        bail!("`twinadm init` did not print two tokens");
    };
    each(&[KvmB, Arbitrator], |node| {
        let token = if node == KvmB {
            for_host
        } else {
            for_arbitrator
        };
        let (_, unit) = daemon_of(node);
        let script = format!("twinadm join {token}; systemctl start {unit}");
        lab.run(node, &script).map(drop)
    })?;
    each(&HOSTS, |host| lab.retry(host, "twinadm status --check"))
}

/// A guest that is set up by hand, with live migration. Copying the boot sector stands in for the guest's installer.
fn guest(lab: &Lab) -> Result<()> {
    lab.clear_journals()?;
    lab.run_on(&HOSTS, &format!("vgcreate vg0 {DATA_DISK}"))?;
    let mebibytes = (BLOCKS * BLOCK_LEN) >> 20;
    let define = format!(
        "twinadm create vm-web --size {mebibytes}MiB
        qemu-img convert -n -f raw -O raw {GUEST} 'nbd+unix:///vm-web?socket=/run/twinblk/nbd/vm-web.sock'
        disk=$(twinadm guest xml vm-web)
        echo \"{DOMAIN_HEAD}$disk{DOMAIN_TAIL}\" | tee web.xml
        virsh define web.xml
        virsh dumpxml --inactive --security-info web | ssh kvm-b virsh define /dev/stdin"
    );
    lab.run(KvmA, &define)?;
    let table =
        "[resource.vm-web.guest]\ndomain = \"web\"\nmigrate-to = \"qemu+ssh://{node}/system\"";
    let script = format!("virsh autostart --disable web; echo '{table}' >> {RESOURCE_FILE}");
    lab.run_on(&HOSTS, &script)?;
    for host in [KvmB, KvmA] {
        lab.run(host, "twinadm reexec; twinadm wait-sync all")?;
    }
    // An administrator's edits are on disk long before the first power cut.
    lab.run_on(&NODES, "sync")?;
    settle(lab)
}

fn upgrade(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    without_guest_boot(lab, || {
        install(lab, CURRENT)?;
        for node in [primary.peer(), primary, Arbitrator] {
            let (_, unit) = daemon_of(node);
            let restart = match node.is_host() {
                true => "twinadm reexec; twinadm wait-sync all",
                false => "systemctl try-restart twinblk-arbitrator",
            };
            let is_new =
                format!("test /proc/$(systemctl show -P MainPID {unit})/exe -ef /usr/sbin/{unit}");
            let was_restarted = lab.attempt(node, &is_new)?.exit == Some(0);
            expect(!was_restarted, "the installation restarted a daemon")?;
            lab.run(node, &format!("{restart}; {is_new}"))?;
            lab.wait_for_writes(&[primary])?;
        }
        Ok(())
    })?;
    settle(lab)
}

fn migrate(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    for target in [primary.peer(), primary] {
        move_live(lab, primary, target)?;
        settle(lab)?;
    }
    Ok(())
}

fn migrate_paused(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    let target = primary.peer();
    let writes = || anyhow::Ok(lab.journals()?.map(|it| it.acknowledged.len()));
    without_guest_boot(lab, || {
        // The last report may still be on its way through the serial port.
        lab.run(primary, "virsh suspend web; sleep 1")?;
        let mut before = writes()?;
        lab.run(primary, &format!("twinadm move vm-web {target}"))?;
        // Before 10.0, QEMU takes its disks over only by running for a moment (docs/guests.md#live-migration).
        let version =
            "dpkg --compare-versions $(dpkg-query -Wf '${Version}' qemu-system-x86) ge 1:10";
        if lab.attempt(target, version)?.exit == Some(1) {
            lab.run(target, "sleep 1")?;
            before = writes()?;
        }
        // The daemon has several looks at the guest meanwhile.
        lab.run(target, "sleep 10; virsh domstate web | grep -x paused")?;
        expect(writes()? == before, "the paused guest has run")?;
        lab.run(target, "virsh resume web")?;
        lab.wait_for_writes(&[target])
    })?;
    settle(lab)
}

fn kill(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    let script = "pid=$(systemctl show -P MainPID twinblkd); test $pid -gt 0; kill -9 $pid";
    lab.run(primary, script)?;
    settle(lab)
}

fn cut_primary(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    let edit = |sed: &str| {
        lab.run_on(&HOSTS, &format!("sed -i '{sed}' {RESOURCE_FILE}; sync"))?;
        lab.run_on(&HOSTS, "twinadm adjust all")
    };
    edit(&format!(
        "/^\\[resource.vm-web\\]/a prefer = \"{primary}\"\\nhold-down = \"10s\""
    ))?;
    lab.cut_power(&[primary])?;
    lab.wait_for_writes(&[primary.peer()])?;
    let status = lab.attempt(primary.peer(), "twinadm status --check")?;
    expect(
        status.exit == Some(12),
        "one copy is not reported as degraded",
    )?;
    without_guest_boot(lab, || {
        lab.power_on(&[primary])?;
        lab.wait_for_writes(&[primary])
    })?;
    // A failback would race with the next step.
    edit("/^prefer/d; /^hold-down/d")?;
    settle(lab)
}

fn cut_all(lab: &Lab) -> Result<()> {
    lab.wait_for_writes(&HOSTS)?;
    lab.cut_power(&NODES)?;
    lab.power_on(&NODES)?;
    settle(lab)?;
    // Until this, doctor notes that writes without a flush may have been lost (W0245).
    let primary = lab.wait_for_writes(&HOSTS)?;
    without_guest_boot(lab, || {
        lab.run(primary, "twinadm primary all --accept-loss")
    })?;
    settle(lab)
}

fn remove(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    without_guest_boot(lab, || {
        let removal = lab.attempt(primary, "apt-get remove -qy twinblk")?;
        let is_refused = removal.exit != Some(0) && removal.output.contains("vm-web");
        expect(is_refused, "the removal was not refused, naming the volume")
    })?;
    // Unlike `virsh shutdown`, this holds when the daemon that stops first hands the volume over.
    lab.run(primary, "twinadm stop web")?;
    lab.retry(primary, "test \"$(virsh domstate web)\" = 'shut off'")?;
    each(&NODES, |node| {
        let (package, unit) = daemon_of(node);
        let script = format!(
            "apt-get purge -qy -o Dpkg::Use-Pty=0 {package} twinblk-tools
            test ! -L /etc/systemd/system/multi-user.target.wants/{unit}.service
            test -f /etc/twinblk/twinblk.toml"
        );
        lab.run(node, &script)?;
        lab.retry(node, "! pgrep -a ^twinblk")
    })?;
    lab.judge()?;
    // The packages leave the data, the keys and the configuration to the administrator.
    let erase = format!("virsh undefine web; vgremove -y vg0; blkdiscard -f {DATA_DISK}");
    lab.run_on(&HOSTS, &erase)?;
    lab.run_on(&NODES, "rm -rf /etc/twinblk /var/lib/twinblk /run/twinblk")
}

fn doctor(lab: &Lab) -> Result<()> {
    each(&HOSTS, |host| {
        // This note advises to run the command again.
        let reply = wait::until("libvirt answers doctor in time", || {
            let reply = lab.attempt(host, "twinadm doctor -o json 2> /dev/null")?;
            Ok((!reply
                .output
                .contains("not all guests of this host were checked"))
            .then_some(reply))
        })?;
        let json: serde_json::Value = reply.output.parse().unwrap_or_default();
        let checks = json["checks"].as_array().filter(|all| !all.is_empty());
        let is_clean = checks.is_some_and(|all| all.iter().all(|check| check["ok"] == true));
        // Findings that are only notes leave the exit code at 0.
        if reply.exit == Some(0) && is_clean {
            return Ok(());
        }
        let findings = lab.attempt(host, "twinadm doctor")?.output;
        bail!("doctor is not clean on {host}:\n{findings}")
    })
}

fn demo(lab: &Lab) -> Result<()> {
    lab.run(KvmA, "twinadm demo").map(drop)
}
