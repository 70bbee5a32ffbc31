//! A container as a service, with the table of docs/services.md.

use anyhow::Result;

use super::lab::Lab;
use super::network::HOSTS;
use super::network::Node::{self, KvmA, KvmB};
use super::services::{MANUAL, make_volume_group, signal_daemon};

const ROOT: &str = "/var/lib/machines/box";

/// The machines have no mirror to install a container from, so it borrows the host's programs.
const SETTINGS: &str = "[Exec]
Boot=no
PrivateUsers=no
Parameters=/bin/sh /count-up
[Files]
BindReadOnly=/usr
BindReadOnly=/etc/alternatives
Bind=/var/tmp/box:/host
";

/// What the container runs. It tells the host each number once that is synced.
const COUNTER: &str = "n=$(tail -n 1 /numbers)
while sleep 0.3; do
    n=$((n + 1))
    echo $n >> /numbers && sync /numbers && echo $n >> /host/synced || exit
done
";

pub(super) fn run(lab: &Lab) -> Result<()> {
    set_up(lab)?;
    counts_on(lab, KvmA)?;

    let squat = format!("systemd-run --unit squatter --working-directory {ROOT} sleep infinity");
    lab.run(KvmA, &format!("{squat}; twinadm move box kvm-b"))?;
    has_passed_to(lab, KvmB)?;
    let is_gone = format!("test -z \"$(pgrep -f 'sh /count-u[p]')$(findmnt {ROOT})\"");
    lab.run(KvmA, &format!("{is_gone}; systemctl stop squatter"))?;

    lab.run(KvmB, "twinadm wait-sync all")?;
    lab.run(KvmB, &signal_daemon("STOP"))?;
    has_passed_to(lab, KvmA)?;
    lab.retry(KvmB, &is_gone)?;
    lab.run(KvmB, &signal_daemon("CONT"))?;
    lab.retry(KvmB, "twinadm wait-sync all; twinadm status --check")
}

fn set_up(lab: &Lab) -> Result<()> {
    make_volume_group(lab)?;
    let on_both = format!(
        "mkdir -p /etc/systemd/nspawn /var/tmp/box
        cat > /etc/systemd/nspawn/box.nspawn <<'END'\n{SETTINGS}END"
    );
    lab.run_on(&HOSTS, &on_both)?;
    let table = MANUAL.block("resource.box.service")?;
    let fill = format!(
        "twinadm create box --size 320MiB
        twinadm map box
        mkfs.xfs /dev/twinblk/box/0
        mount --mkdir /dev/twinblk/box/0 {ROOT}
        (cd {ROOT}; mkdir usr etc; ln -s usr/bin usr/lib usr/lib64 .; echo 0 > numbers)
        cat > {ROOT}/count-up <<'END'\n{COUNTER}END
        umount {ROOT}
        twinadm unmap box
        cat >> /etc/twinblk/resources.d/box.toml <<'END'\n{table}\nEND
        twinadm apply"
    );
    lab.run(KvmA, &fill).map(drop)
}

/// Waits until the container on `host` syncs a number.
fn counts_on(lab: &Lab, host: Node) -> Result<()> {
    let last = "$(tail -n 1 /var/tmp/box/synced)";
    let grows = format!("before={last}; sleep 2; test {last} -gt $before");
    lab.retry(host, &grows)
}

/// The container runs on `host`, and has every number that it had synced on the other one.
fn has_passed_to(lab: &Lab, host: Node) -> Result<()> {
    counts_on(lab, host)?;
    let last = lab.run(host.peer(), "tail -n 1 /var/tmp/box/synced")?;
    let last = last.trim();
    // If it had been lost, this host would have counted it again.
    let check = format!(
        "head -n $(({last} + 1)) {ROOT}/numbers | cmp - <(seq 0 {last})
        test -z \"$(grep -x {last} /var/tmp/box/synced)\""
    );
    lab.run(host, &check).map(drop)
}
