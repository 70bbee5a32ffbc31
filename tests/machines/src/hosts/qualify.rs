//! The first part of the story `site`: `twinadm qualify` passes beside a protected guest, which it does not hold up, and
//! then names each of four faults. No run leaves anything behind.

use std::time::Duration;

use anyhow::Result;
use xtask::files;
use xtask::report::now;

use super::defaults::wait_healthy;
use super::lab::{Lab, each};
use super::machine::DATA_DISK;
use super::network::HOSTS;
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::pauses::longest_pause;
use super::steps::{expect, without_guest_boot};
use super::wait;

/// An emulated host takes up to 100 s to start a guest.
const TIMEOUT_SCALE: u64 = 4;

/// What the manual promises for a run without a power cut, at that scale.
const TIME_MAX: Duration = Duration::from_secs(TIMEOUT_SCALE * 600);

/// By how much two longest pauses under equal load may differ here. A lost lease or peer costs several times as much.
const NOISE: Duration = Duration::from_secs(1);

/// The same loads as those of `qualify`, on a volume of their own.
const PLAIN_LOAD: &str = "twinadm create load --size 256MiB
    twinadm bench net kvm-b --time 5s
    twinadm bench volume load --time 500ms --yes
    twinadm secondary load
    twinadm remove load --yes";

/// The volume group lies on a loop device, whose cache is the machine's memory: a power cut empties it.
const POOL: &str = "cat > /etc/systemd/system/pool.service <<END
[Unit]
Before=twinblkd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=udevadm wait $disk
ExecStart=losetup --offset 1M /dev/loop7 $disk
ExecStart=vgchange -ay
[Install]
WantedBy=multi-user.target
END
    systemctl enable --now pool
    vgcreate vg0 /dev/loop7
    sync";

/// The kernel then answers flushes without passing them on, and the cache holds the last few seconds.
const LIE: &str = "sysctl vm.dirty_expire_centisecs=500 vm.dirty_writeback_centisecs=100
    echo 'write through' > /sys/block/loop7/queue/write_cache";

const BLACK_HOLE: &str =
    "nft 'add table ip hole; add chain ip hole in { type filter hook input priority 0; }
    add rule ip hole in ip saddr 10.9.0.1 meta length > 1200 drop'";

const FIRMWARE: &str = "/usr/share/seabios";

/// Moves the arbitrator's state to a device that can be slowed down. Without the record of its origin, the moved store
/// is not taken for one from a backup.
const VOTER_DISK: &str = "systemctl stop twinblk-arbitrator
    rm /var/lib/twinblk/voter-store.origin
    modprobe dm-delay
    dmsetup create voter --table \"0 131072 delay $disk 0 0\"
    mke2fs -q -t ext4 -d /var/lib/twinblk /dev/mapper/voter
    mount /dev/mapper/voter /media
    chown --reference /var/lib/twinblk /media; chmod --reference /var/lib/twinblk /media
    umount /media
    mount /dev/mapper/voter /var/lib/twinblk
    systemctl start twinblk-arbitrator";

const VOTER_HOME: &str = "systemctl stop twinblk-arbitrator
    rm /var/lib/twinblk/voter-store.origin
    cp -a /var/lib/twinblk /var/lib/voter
    umount /var/lib/twinblk; dmsetup remove --retry voter
    rm -r /var/lib/twinblk; mv /var/lib/voter /var/lib/twinblk; sync
    systemctl start twinblk-arbitrator";

/// Prints a line for each check: verdict, stage, id, subject and message.
const LIST_CHECKS: &str = r#"
import json
for stage in json.load(open("result.json"))["stages"]:
    for it in stage["checks"]:
        print(it["verdict"], stage["name"], it["id"], it.get("subject") or "-", repr(it["message"]))
"#;

/// Prints whatever has the name of the scratch resource.
const LEFTOVERS: &str = "(lvs; virsh list --all; twinadm dump; dmsetup ls; pgrep -a qemu
    find /etc /run /tmp /var -path /run/udev -prune -o -path /run/systemd -prune -o -print) 2> /dev/null |
        grep twinblk-qualify || true";

/// The daemon's `virsh` waits for libvirt's events.
const ONLY_THE_DAEMON_HAS_PRECEDENCE: &str =
    "test $(ps -o ni= $(systemctl show -P MainPID twinblkd)) = -10
    test $(ps -o ni= -C virsh | sort -u) = 0";

const PULL_THE_PLUG: &str = "grep 'pull the plug of kvm-b now' progress";

/// What a run has found.
struct Findings {
    has_passed: bool,
    checks: String,
}

impl Findings {
    fn expect_pass(&self) -> Result<()> {
        expect(self.has_passed, "qualify has failed, or is incomplete")
    }

    /// Expects a check whose line has all these words.
    fn expect_check(&self, verdict: &str, words: &[&str]) -> Result<()> {
        let fits =
            |line: &str| line.starts_with(verdict) && words.iter().all(|it| line.contains(it));
        let otherwise = format!("no check is {verdict} with {words:?}");
        expect(self.checks.lines().any(fits), &otherwise)
    }

    fn expect_failure(&self, words: &[&str]) -> Result<()> {
        expect(!self.has_passed, "qualify has passed despite the fault")?;
        self.expect_check("failed", words)
    }
}

/// In the background, since a run may take longer than a script may.
fn begin(lab: &Lab, options: &str) -> Result<()> {
    let script = format!(
        "rm -f exit progress result.json report.html
        (code=0; twinadm qualify --yes -o json --report report.html {options} > result.json 2> progress || code=$?
        echo $code > exit) > /dev/null 2>&1 &"
    );
    lab.run(KvmA, &script).map(drop)
}

/// Waits for the end, and keeps the report under `name` beside the transcript.
fn end(lab: &Lab, name: &str) -> Result<Findings> {
    let poll = "for _ in $(seq 30); do test -s exit && exec cat exit; sleep 2; done";
    let exit = wait::within(2 * TIME_MAX, "qualify has ended", || {
        Ok(Some(lab.run(KvmA, poll)?).filter(|it| !it.is_empty()))
    })?;
    lab.run(KvmA, "cat progress result.json")?;
    let page = lab.transcript().with_file_name(format!("{name}.html"));
    files::write(&page, lab.run(KvmA, "cat report.html")?)?;
    let checks = lab.run(KvmA, &format!("python3 -c '{LIST_CHECKS}'"))?;
    print!("{checks}");
    let has_passed = exit.trim() == "0";
    let last = lab.run(
        KvmA,
        "twinadm qualify --last > /dev/null 2>&1 && echo 0 || echo $?",
    )?;
    // After a pass, it still fails for a stage of an earlier run.
    expect(has_passed || last.trim() != "0", "--last hides the failure")?;
    Ok(Findings { has_passed, checks })
}

fn qualify(lab: &Lab, name: &str, options: &str) -> Result<Findings> {
    begin(lab, options)?;
    end(lab, name)
}

fn expect_nothing_left(lab: &Lab, host: Node) -> Result<()> {
    let left = lab.run(host, LEFTOVERS)?;
    expect(left.is_empty(), &format!("left on {host}:\n{left}"))
}

/// Checks that nothing is left, and that the protected guest has all its records.
fn settle(lab: &Lab) -> Result<()> {
    super::daily::settle(lab)?;
    each(&HOSTS, |host| expect_nothing_left(lab, host))
}

fn scale_timeouts(lab: &Lab) -> Result<()> {
    lab.run(
        KvmA,
        &format!("twinadm set cluster.timeout-scale {TIMEOUT_SCALE}"),
    )
    .map(drop)
}

pub(super) fn pool(lab: &Lab) -> Result<()> {
    scale_timeouts(lab)?;
    lab.run_on(&HOSTS, &format!("disk={DATA_DISK}\n{POOL}"))
}

pub(super) fn remove_pool(lab: &Lab) -> Result<()> {
    lab.run(KvmA, "twinadm set --unset cluster.timeout-scale")?;
    let script = format!(
        "vgremove vg0; systemctl disable --now pool; losetup -d /dev/loop7; blkdiscard -f {DATA_DISK}; sync"
    );
    lab.run_on(&HOSTS, &script)
}

pub(super) fn pass(lab: &Lab) -> Result<()> {
    lab.retry(KvmA, ONLY_THE_DAEMON_HAS_PRECEDENCE)?;
    without_guest_boot(lab, || {
        let (_, plain) = longest_pause(lab, || lab.run(KvmA, PLAIN_LOAD))?;
        lab.run_on(&HOSTS, "lvremove -y vg0")?;
        wait_healthy(lab)?;
        let begun = now();
        let (findings, pause) = longest_pause(lab, || qualify(lab, "passed", "--pool vg0"))?;
        let took = begun.elapsed();
        println!(
            "qualify took {took:.0?}; longest pause {pause:.2?}, under plain load {plain:.2?}"
        );
        findings.expect_pass()?;
        for stage in [" readiness ", " speed ", " guest ", " failures "] {
            findings.expect_check("passed", &[stage])?;
        }
        expect(took <= TIME_MAX, "qualify took too long")?;
        expect(pause <= plain + NOISE, "the protected guest was held up")
    })?;
    lab.run(
        KvmA,
        r"! grep -E '192\.168\.|10\.9\.0\.|52:54:00' report.html",
    )?;
    settle(lab)
}

/// A step of the story `kvm`. Its cluster has no resource yet, so the daemon is restarted and whole nodes are cut off.
pub(super) fn pass_under_kvm(lab: &Lab) -> Result<()> {
    scale_timeouts(lab)?;
    let options = "--pool /var/lib/libvirt/images --only guest,failures";
    let findings = qualify(lab, "kvm", options)?;
    findings.expect_pass()?;
    findings.expect_check("passed", &[" acceleration ", "the guest uses it"])?;
    findings.expect_check("passed", &[" records after the migration "])?;
    findings.expect_check("passed", &[" failover ", "the whole node"])?;
    each(&HOSTS, |host| expect_nothing_left(lab, host))
}

pub(super) fn drop_large_packets(lab: &Lab) -> Result<()> {
    lab.run(KvmB, BLACK_HOLE)?;
    let findings = qualify(lab, "large-packets", "--pool vg0 --only speed");
    lab.run(KvmB, "nft delete table ip hole")?;
    findings?.expect_failure(&["kvm-b", "large packets"])?;
    settle(lab)
}

pub(super) fn break_qemu(lab: &Lab) -> Result<()> {
    lab.run(KvmB, &format!("mount -t tmpfs none {FIRMWARE}"))?;
    let findings = qualify(lab, "no-guests", "--pool vg0 --only guest");
    lab.run(KvmB, &format!("umount {FIRMWARE}"))?;
    findings?.expect_failure(&["kvm-b", "BIOS"])?;
    settle(lab)
}

pub(super) fn slow_voter(lab: &Lab) -> Result<()> {
    let delay = |millis: u32| {
        let table = format!("0 131072 delay {DATA_DISK} 0 0 {DATA_DISK} 0 {millis}");
        let script = format!("dmsetup load voter --table '{table}'; dmsetup resume voter");
        lab.run(Arbitrator, &script)
    };
    lab.run(Arbitrator, &format!("disk={DATA_DISK}\n{VOTER_DISK}"))?;
    wait_healthy(lab)?;
    delay(2500)?;
    let findings = qualify(lab, "slow-voter", "--pool vg0 --only speed");
    delay(0)?;
    lab.run(Arbitrator, VOTER_HOME)?;
    findings?.expect_failure(&[" voter-disk arb "])?;
    settle(lab)
}

fn cut_power(lab: &Lab, name: &str) -> Result<Findings> {
    lab.run(KvmA, "twinadm node drain kvm-b")?;
    begin(lab, "--pool vg0 --power-cut kvm-b")?;
    lab.retry(KvmA, &format!("sleep 2; test -s exit || {PULL_THE_PLUG}"))?;
    lab.run(KvmA, &format!("cat progress result.json; {PULL_THE_PLUG}"))?;
    lab.cut_power(&[KvmB])?;
    lab.retry(KvmA, "sleep 2; grep 'kvm-b is gone' progress")?;
    lab.power_on(&[KvmB])?;
    let findings = end(lab, name)?;
    lab.run(KvmA, "twinadm node resume kvm-b")?;
    Ok(findings)
}

pub(super) fn honest_disk(lab: &Lab) -> Result<()> {
    let findings = cut_power(lab, "power-cut")?;
    findings.expect_pass()?;
    findings.expect_check("passed", &[" flushed-records "])?;
    findings.expect_check("passed", &[" votes "])?;
    settle(lab)
}

pub(super) fn lying_disk(lab: &Lab) -> Result<()> {
    lab.run(KvmB, LIE)?;
    cut_power(lab, "lying-disk")?.expect_failure(&[" flushed-records kvm-b ", "flush"])?;
    settle(lab)
}
