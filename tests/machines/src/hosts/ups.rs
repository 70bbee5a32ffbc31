//! The last part of the story `site`: NUT, with the lines of docs/operations.md, shuts the hosts down in time.
//!
//! The guest is paused whenever the cluster has to stop. Only `cluster stop` shuts such a guest down cleanly, so its
//! report shows which way the hosts have taken.

use anyhow::Result;

use super::daily::judge;
use super::defaults::wait_healthy;
use super::guest::SHUT_DOWN;
use super::lab::{Lab, each};
use super::network::HOSTS;
use super::network::Node::{self, Arbitrator};
use super::pages::Page;
use super::steps::{expect, without_guest_boot};

const OPERATIONS: Page = Page {
    text: include_str!("../../../../docs/operations.md"),
    differences: &[],
};

/// The UPS itself does not call this low; the manual's threshold does.
const BATTERY_LOW: &str = "sed -i 's/3600/240/; s/OL/OB/' /etc/nut/ups.seq";

/// Connects a UPS to a node. Its driver keeps reading the state from a file. No unit is enabled, so it is gone after a
/// boot.
fn server() -> Result<String> {
    let (threshold, listen) = (OPERATIONS.block("ignorelb")?, OPERATIONS.block("LISTEN")?);
    Ok(format!(
        r"cd /etc/nut
        echo MODE=netserver > nut.conf
        printf 'battery.runtime: 3600\nups.status: OL\nTIMER 1\n' > ups.seq
        printf '[ups]\ndriver = dummy-ups\nport = ups.seq\n{threshold}\n' > ups.conf
        echo '{listen}' > upsd.conf
        printf '[%s]\npassword = lab\nupsmon %s\n' primary primary secondary secondary > upsd.users
        pgrep -x dummy-ups || upsdrvctl start
        systemctl restart nut-server"
    ))
}

/// Has upsmon watch the UPS at `address` in this `role`, with further `lines` in its file.
fn monitor(address: &str, role: &str, lines: &str) -> String {
    format!(
        "cat > /etc/nut/upsmon.conf <<'END'\nMONITOR ups@{address} 1 {role} lab {role}\n{lines}\nEND
        systemctl restart nut-monitor"
    )
}

/// Waits until the UPS of `node` is on line power, and has this many monitors.
fn wait_watched(lab: &Lab, node: Node, monitors: usize) -> Result<()> {
    let script = format!(
        "upsc ups@127.0.0.1 ups.status | grep -x OL
        test $(upsc -c ups@127.0.0.1 | wc -l) = {monitors}"
    );
    lab.retry(node, &script)
}

/// Drains the battery of the UPS at `owner`. The guest on `primary` has to shut down before `hosts` are off.
fn stop_cluster(lab: &Lab, owner: Node, primary: Node, hosts: &[Node]) -> Result<()> {
    let (shutdowns, boots) = (lab.reports(primary, SHUT_DOWN)?.len(), lab.guest_boots()?);
    lab.run(primary, "virsh suspend web")?;
    lab.run(owner, BATTERY_LOW)?;
    each(hosts, |host| lab.wait_until_off(host))?;
    let is_clean = lab.reports(primary, SHUT_DOWN)?.len() > shutdowns;
    expect(is_clean, "the paused guest was killed, not shut down")?;
    expect(lab.guest_boots()? == boots, "the guest was started again")
}

pub(super) fn drain_shared(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    let own = OPERATIONS.block("FINALDELAY")? + "\nSHUTDOWNCMD \"systemctl poweroff\"";
    lab.run(Arbitrator, &server()?)?;
    lab.run(Arbitrator, &monitor("127.0.0.1", "primary", &own))?;
    let command = OPERATIONS.block("SHUTDOWNCMD \"twinadm cluster stop")?;
    let client = monitor("192.168.1.13", "secondary", &command);
    lab.run_on(
        &HOSTS,
        &format!("echo MODE=netclient > /etc/nut/nut.conf\n{client}"),
    )?;
    wait_watched(lab, Arbitrator, 3)?;
    stop_cluster(lab, Arbitrator, primary, &HOSTS)?;
    // NUT's primary has ordered the shutdown, and has not begun its own, which ends with the UPS turning off.
    let still_waits = "upsc ups@127.0.0.1 ups.status | grep FSD; systemctl is-active nut-monitor";
    lab.run(Arbitrator, still_waits).map(drop)
}

pub(super) fn drain_first(lab: &Lab) -> Result<()> {
    let command = OPERATIONS.block("grep -qv FSD")?;
    each(&HOSTS, |host| {
        let command = command.replace("10.9.0.2", &format!("10.9.0.{}", host.peer().number()));
        lab.run(host, &server()?)?;
        lab.run(host, &monitor("127.0.0.1", "primary", &command))?;
        wait_watched(lab, host, 1)
    })?;
    wait_healthy(lab)?;
    let primary = lab.wait_for_writes(&HOSTS)?;
    without_guest_boot(lab, || {
        lab.run(primary, BATTERY_LOW)?;
        lab.wait_until_off(primary)
    })?;
    judge(lab, primary.peer())
}

pub(super) fn drain_second(lab: &Lab) -> Result<()> {
    let survivor = lab.wait_for_writes(&HOSTS)?;
    stop_cluster(lab, survivor, survivor, &[survivor])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_lines_for_nut() {
        let block = |words| OPERATIONS.block(words).unwrap();
        assert!(server().unwrap().contains("battery.runtime.low = 300"));
        assert!(block("FINALDELAY").starts_with("FINALDELAY "));
        assert!(block("SHUTDOWNCMD \"twinadm cluster stop").ends_with("poweroff\""));
        assert!(block("grep -qv FSD").contains("ups@10.9.0.2 "));
    }
}
