//! The story `services`: one host serves Samba and the other PostgreSQL, as docs/services.md sets them up, and the
//! arbitrator's machine is their client.

use anyhow::{Result, anyhow};

use super::lab::Lab;
use super::machine::DATA_DISK;
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::network::{HOSTS, NODES};
use super::pages::Page;
use super::steps::expect;

pub(super) const MANUAL: Page = Page {
    text: include_str!("../../../../docs/services.md"),
    differences: &[("100GiB", "256MiB")],
};

/// How the manual's scripts begin, and where they run.
const SCRIPTS: [(&str, &[Node]); 3] = [
    ("# on both hosts", &HOSTS),
    ("# on kvm-a", &[KvmA]),
    ("# on kvm-b", &[KvmB]),
];

/// What the client runs: `rows`, `files` and `echoes`, each until it is stopped, and the checks of their journals.
const CLIENT: &str = include_str!("services_client.sh");

/// How long a client may wait after a takeover, not counting the start of the unit.
const RESUMES_WITHIN_SECONDS: f64 = 10.0;

/// Prints the name of a machine's interface on the LAN.
pub(super) const LAN: &str = "ip -o route show 192.168.1.0/24 | awk '{ print $3; exit }'";

#[derive(Clone, Copy)]
struct Service {
    resource: &'static str,
    home: Node,
    ip: &'static str,
    mac: &'static str,
    /// A pattern for systemctl.
    unit: &'static str,
    /// What the client writes to it.
    records: &'static str,
}

const SERVICES: [Service; 2] = [
    Service {
        resource: "files",
        home: KvmA,
        ip: "192.168.1.50",
        mac: "02:00:00:00:01:50",
        unit: "smbd.service",
        records: "files",
    },
    Service {
        resource: "db",
        home: KvmB,
        ip: "192.168.1.51",
        mac: "02:00:00:00:01:51",
        unit: "postgresql@*-db.service",
        records: "rows",
    },
];

/// Runs the manual's commands with this lab's sizes, interface and version of PostgreSQL, and starts the client.
pub(super) fn set_up(lab: &Lab) -> Result<()> {
    make_volume_group(lab)?;
    let interface = lab.run(KvmA, LAN)?;
    let version = lab.run(KvmA, "ls /usr/lib/postgresql")?;
    let typist = r#"smbpasswd() { printf 'secret\nsecret\n' | command smbpasswd -s "$@"; }"#;
    for (words, hosts) in SCRIPTS {
        let script = MANUAL
            .block(words)?
            .replace("eth0", interface.trim())
            .replace("17", version.trim());
        lab.run_on(hosts, &format!("{typist}\n{script}"))?;
    }
    let hold_down = r#"sed -i '/^prefer/a hold-down = "10s"' /etc/twinblk/resources.d/*.toml"#;
    lab.run(KvmA, &format!("{hold_down}; twinadm apply"))?;
    SERVICES
        .iter()
        .try_for_each(|it| wait_for_service(lab, it.resource, it.home))?;
    lab.run(
        KvmB,
        "runuser -u postgres -- psql -p 5433 -c \"create user office password 'secret'\" \
         -c 'create table rows (nr int)' -c 'grant all on rows to office'",
    )?;
    let start = "for it in rows files; do systemd-run --unit $it bash ~/client $it; done";
    lab.run(
        Arbitrator,
        &format!("cat > client <<'EOF'\n{CLIENT}EOF\n{start}"),
    )?;
    // An administrator's edits are on disk long before the first power cut.
    lab.run_on(&NODES, "sync")?;
    settle(lab)
}

/// Makes the manual's `vg0`, unless an earlier step has.
pub(super) fn make_volume_group(lab: &Lab) -> Result<()> {
    lab.run_on(&HOSTS, &format!("vgs vg0 || vgcreate vg0 {DATA_DISK}"))
}

/// The command that sends a signal to a host's daemon.
pub(super) fn signal_daemon(name: &str) -> String {
    format!("kill -{name} $(systemctl show -P MainPID twinblkd)")
}

/// The command that cuts a host off from the other nodes (`-I`), or ends that (`-D`).
pub(super) fn filter_cluster(verb: &str) -> String {
    format!(
        "for chain in INPUT OUTPUT; do for protocol in tcp udp; do
            iptables {verb} $chain -p $protocol -m multiport --ports 7790 -j DROP
        done; done"
    )
}

pub(super) fn wait_for_service(lab: &Lab, name: &str, host: Node) -> Result<()> {
    let runs = format!("grep -E 'service:{name}@{host}( |$)'");
    lab.retry(host, &format!("(twinadm status {name} || true) | {runs}"))
}

impl Service {
    /// Waits until the client gets a new record acknowledged.
    fn wait_for_client(&self, lab: &Lab) -> Result<()> {
        let script = format!("bash client continues {}", self.records);
        lab.run(Arbitrator, &script).map(drop)
    }

    /// Checks that only the service's MAC address answers for it, and that it has every acknowledged record.
    fn judge(&self, lab: &Lab) -> Result<()> {
        let Self {
            ip, mac, records, ..
        } = self;
        self.wait_for_client(lab)?;
        let script = format!(
            "test \"$(arping -b -c 3 -I $({LAN}) {ip} | grep -o '\\[.*\\]' | sort -u)\" = '[{mac}]'
            ip neighbour show {ip} | grep {mac} > /dev/null
            bash client check-{records}"
        );
        print!("{}", lab.run(Arbitrator, &script)?);
        Ok(())
    }

    /// How long the client has waited since `host` took over, not counting the start of the unit.
    fn client_delay(&self, lab: &Lab, host: Node) -> Result<f64> {
        let Self {
            resource,
            unit,
            records,
            ..
        } = self;
        let number = |node, script: &str| -> Result<f64> {
            let said = lab.run(node, script)?;
            let no_number = |_| anyhow!("`{script}` printed no time: {said}");
            said.trim().parse().map_err(no_number)
        };
        // In this order, the time between the two makes the result longer.
        let client_now = number(Arbitrator, "echo $EPOCHREALTIME")?;
        let ahead = number(host, "echo $EPOCHREALTIME")? - client_now;
        let log = format!("journalctl -u twinblkd -o short-unix | grep -w {resource}");
        let last = "grep waiting-for-fence | tail -1 | cut -d' ' -f1";
        let takeover = number(host, &format!("{log} | {last}"))? - ahead;
        let first = format!("awk '$2 > {takeover} {{ print $2; exit }}' {records}.journal");
        let first = number(Arbitrator, &first)?;
        let uptime = "awk -v now=$EPOCHREALTIME '{ printf \"%.2f\", now - $1 }' /proc/uptime";
        let booted = number(host, uptime)? - ahead;
        let [began, ended] = ["InactiveExit", "ActiveEnter"].map(|event| {
            let show = format!("systemctl show -P {event}TimestampMonotonic '{unit}'");
            number(host, &show).map(|micros| booted + micros / 1e6)
        });
        // PostgreSQL answers before systemd takes it for started.
        Ok(first - takeover - (ended?.min(first) - began?))
    }
}

/// Waits until each service is at home and the cluster healthy, then judges what the client finds.
fn settle(lab: &Lab) -> Result<()> {
    SERVICES
        .iter()
        .try_for_each(|it| wait_for_service(lab, it.resource, it.home))?;
    lab.wait_in_sync()?;
    SERVICES.iter().try_for_each(|it| it.judge(lab))
}

/// Neither a `reexec` nor a `kill -9` of the daemon restarts a unit.
pub(super) fn restart_daemon(lab: &Lab) -> Result<()> {
    let Service { home, unit, .. } = SERVICES[1];
    let invocation = || lab.run(home, &format!("systemctl show -P InvocationID '{unit}'"));
    let before = invocation()?;
    for restart in ["twinadm reexec", &signal_daemon("KILL")] {
        lab.run(home, restart)?;
        settle(lab)?;
        expect(invocation()? == before, "PostgreSQL was restarted")?;
    }
    Ok(())
}

/// Cuts the power of each host in turn.
pub(super) fn cut_each(lab: &Lab) -> Result<()> {
    for service in SERVICES {
        let (name, survivor) = (service.resource, service.home.peer());
        lab.cut_power(&[service.home])?;
        // The client waits without polling the survivor, whose only processor has enough to do.
        lab.run(Arbitrator, "sleep 5")?;
        service.judge(lab)?;
        let delay = service.client_delay(lab, survivor)?;
        println!(
            "{name}: the client continued {delay:.1} s after the takeover, plus the unit's start"
        );
        lab.power_on(&[service.home])?;
        settle(lab)?;
        expect(delay <= RESUMES_WITHIN_SECONDS, "that is too late")?;
    }
    Ok(())
}

/// The host of Samba loses its lease while the client still reaches it: cut off from the other nodes, and then with its
/// daemon stopped.
pub(super) fn fence(lab: &Lab) -> Result<()> {
    let service = SERVICES[0];
    let (host, ip) = (service.home, service.ip);
    for (fault, repair) in [
        (filter_cluster("-I"), filter_cluster("-D")),
        (signal_daemon("STOP"), signal_daemon("CONT")),
    ] {
        let start = format!("systemd-run --unit echoes bash ~/client echoes {ip}");
        lab.run(
            Arbitrator,
            &format!("{start}; bash client continues echoes"),
        )?;
        lab.run(host, &fault)?;
        wait_for_service(lab, service.resource, host.peer())?;
        service.judge(lab)?;
        let end = "systemctl stop echoes; bash client check-echoes";
        print!("{}", lab.run(Arbitrator, end)?);
        // With the daemon stopped, the kernel may hold up the rest.
        let is_silent = format!("test -z \"$(ip -o address show to {ip})$(pgrep -r R,S smbd)\"");
        lab.run(host, &is_silent)?;
        lab.run(host, &repair)?;
        settle(lab)?;
    }
    Ok(())
}

/// A host is rebooted without a drain.
pub(super) fn reboot(lab: &Lab) -> Result<()> {
    let service = SERVICES[1];
    lab.shut_down(service.home)?;
    service.judge(lab)?;
    lab.power_on(&[service.home])?;
    settle(lab)
}

/// Each fault keeps Samba from starting: `status` names it, nothing is half started, and nothing is lost.
pub(super) fn refusals(lab: &Lab) -> Result<()> {
    let service = SERVICES[0];
    let (host, ip) = (service.home, service.ip);
    let disk = "/dev/twinblk/files/0";
    let on_disk = |command: &str| format!("twinadm map files; {command}; twinadm unmap files");
    let magic = |bytes| on_disk(&format!("printf '{bytes}' | dd of={disk} bs=1 seek=1080"));
    let root_mode = |mode| {
        on_disk(&format!(
            "printf 'sif <2> mode {mode}\\nssv state 2\\n' | debugfs -w -f - {disk}"
        ))
    };
    let squatter = |verb| format!("ssh arb <<'END'\nip address {verb} {ip}/24 dev $({LAN})\nEND\n");
    // The command in brackets tells a refused start from a warning of it.
    let faults = [
        (
            "systemctl enable smbd".to_owned(),
            "smbd.service is enabled.*(systemctl disable",
            "systemctl disable smbd".to_owned(),
        ),
        (magic(r"\0\0"), "no filesystem", magic(r"\x53\xef")),
        (
            "mount -t tmpfs other /srv/files".to_owned(),
            "is busy.*(umount",
            "umount /srv/files".to_owned(),
        ),
        (root_mode("0100644"), "check of the", root_mode("040755")),
        (squatter("add"), "in use on the network", squatter("del")),
    ];
    lab.run(
        host,
        "{ twinadm unmap files 2>&1 || true; } | grep 'its service has it'",
    )?;
    // Otherwise the service would move there.
    lab.run(host.peer(), "twinadm down files")?;
    let is_off = format!(
        "test -z \"$(ip -o address show to {ip})$(pgrep smbd)$(findmnt -t ext4 /srv/files)\""
    );
    // Each fault is there before the last one is repaired, so that the service stays off.
    let mut repair_last = "true";
    for (fault, reason, repair) in &faults {
        lab.retry(host, fault)?;
        lab.retry(host, repair_last)?;
        lab.run(host, "twinadm secondary files && twinadm primary files")?;
        let unwrapped = "(twinadm status files || true) | tr -s '[:space:]' ' '";
        let names_it = format!("{unwrapped} | grep '{reason}'");
        lab.retry(host, &names_it)?;
        lab.retry(host, &is_off)?;
        repair_last = repair;
    }
    lab.run(host, repair_last)?;
    wait_for_service(lab, service.resource, host)?;
    lab.run(host.peer(), "twinadm up files")?;
    settle(lab)
}

/// Backs Samba's volume up while it serves, and restores it the manual's way. The client's later files are lost.
pub(super) fn back_up(lab: &Lab) -> Result<()> {
    // An emulated host that also starts or stops PostgreSQL needs longer for a snapshot than writes may be held.
    settle(lab)?;
    let service = SERVICES[0];
    let host = service.home;
    let marker = "/srv/files/marker";
    let restore = "twinadm restore /srv/backup --into files";
    let script = format!(
        "echo old > {marker}; sync {marker}; twinadm backup files --to /srv/backup; echo new > {marker}
        {{ {restore} 2>&1 || true; }} | grep 'its service is stopped'
        grep new {marker}
        {restore} --yes-lose=files"
    );
    lab.run(host, &script)?;
    wait_for_service(lab, service.resource, host)?;
    lab.run(host, &format!("grep old {marker}")).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_sets_up_what_the_story_expects() {
        for service in SERVICES {
            let script = MANUAL.block(&format!("# on {}", service.home)).unwrap();
            for words in [service.resource, service.ip, service.mac] {
                assert!(script.contains(words), "{words}");
            }
        }
    }
}
