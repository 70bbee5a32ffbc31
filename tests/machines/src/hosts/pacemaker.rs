//! The story `pacemaker`: PostgreSQL on a mapped volume fails over under Pacemaker, by the commands of the manual.

use anyhow::Result;

use super::lab::{Lab, each};
use super::machine::DATA_DISK;
use super::network::HOSTS;
use super::network::Node::{Arbitrator, KvmA};
use super::pages::Page;
use super::steps::expect;

const PACEMAKER: Page = Page {
    text: include_str!("../../../../docs/pacemaker.md"),
    differences: &[("40GiB", "256MiB"), ("/17/", "/$(ls /usr/lib/postgresql)/")],
};

/// The timeouts allow for emulated machines, which stall for seconds.
const COROSYNC: &str = "totem {
  version: 2
  cluster_name: lab
  token: 20000
}
quorum {
  provider: corosync_votequorum
  two_node: 1
}
logging {
  to_syslog: yes
}
nodelist {
  node {
    name: kvm-a
    nodeid: 1
    ring0_addr: 192.168.1.11
  }
  node {
    name: kvm-b
    nodeid: 2
    ring0_addr: 192.168.1.12
  }
}";

/// The client on the third machine. Debian's `psql` is a wrapper that takes seconds to start.
const PSQL: &str = "env PGCONNECT_TIMEOUT=10 /usr/lib/postgresql/*/bin/psql -qAt -v ON_ERROR_STOP=1 \
    'host=192.168.1.50 user=postgres sslmode=disable tcp_user_timeout=10000 keepalives_idle=5 keepalives_interval=2'";

pub(super) fn set_up(lab: &Lab) -> Result<()> {
    lab.run_on(&HOSTS, &format!("vgcreate vg0 {DATA_DISK}"))?;
    let prepare = format!(
        "echo \"listen_addresses = '*'\" >> /etc/postgresql/*/main/postgresql.conf
        echo 'host all all 192.168.1.0/24 trust' >> /etc/postgresql/*/main/pg_hba.conf
        echo '{COROSYNC}' > /etc/corosync/corosync.conf
        systemctl start corosync pacemaker"
    );
    lab.run_on(&HOSTS, &prepare)?;
    lab.run(KvmA, &PACEMAKER.block("twinadm create")?)?;
    // The machines have no fencing device.
    lab.retry(KvmA, "crm_attribute --name stonith-enabled --update false")?;
    lab.run(KvmA, &PACEMAKER.block("map=true")?)?;
    let create = "CREATE TABLE IF NOT EXISTS entries (id bigint PRIMARY KEY)";
    lab.retry(Arbitrator, &format!("{PSQL} -c '{create}'"))?;
    // Each number is printed after its commit. A new connection continues with numbers that were never tried.
    let client = format!(
        "cat > ~/client <<'END'
        for round in $(seq 1000); do
          seq ${{round}}000000 ${{round}}999999 |
            sed 's/.*/INSERT INTO entries VALUES (&); SELECT &; SELECT pg_sleep(0.2) \\\\g \\/dev\\/null/' |
            {PSQL} >> ~/committed
          sleep 2
        done\nEND
        touch ~/committed; systemd-run --unit client bash ~/client"
    );
    lab.run(Arbitrator, &client)?;
    lab.run_on(&HOSTS, "sync")?;
    check_rows(lab)
}

/// Waits for new commits, then looks for every row that the client was told is committed.
fn check_rows(lab: &Lab) -> Result<()> {
    let before = lab.run(Arbitrator, "wc -l < ~/committed")?;
    let more = format!(
        "test $(wc -l < ~/committed) -ge $(({} + 10))",
        before.trim()
    );
    lab.retry(Arbitrator, &more)?;
    let compare = format!(
        "sort ~/committed > told; {PSQL} -c 'SELECT id FROM entries' | sort > found
        echo $(wc -l < told) rows were committed, missing: $(comm -23 told found | wc -l)"
    );
    let verdict = lab.run(Arbitrator, &compare)?;
    print!("{verdict}");
    expect(verdict.trim().ends_with("missing: 0"), &verdict)
}

/// PostgreSQL does not notice, and Pacemaker restarts nothing.
pub(super) fn restart_daemon(lab: &Lab) -> Result<()> {
    let host = lab.primary_of("data")?;
    let postmaster = "head -n 1 /var/lib/postgresql/*/main/postmaster.pid";
    let before = lab.run(host, postmaster)?;
    lab.run(host, "twinadm reexec")?;
    check_rows(lab)?;
    expect(
        lab.run(host, postmaster)? == before,
        "PostgreSQL was restarted",
    )
}

pub(super) fn cut_power(lab: &Lab) -> Result<()> {
    let host = lab.primary_of("data")?;
    lab.run(host, "twinadm wait-sync data")?;
    lab.cut_power(&[host])?;
    lab.retry(host.peer(), "mountpoint /var/lib/postgresql")?;
    check_rows(lab)?;
    lab.power_on(&[host])?;
    lab.run(host, "systemctl start corosync pacemaker")?;
    each(&HOSTS, |host| lab.retry(host, "twinadm wait-sync data"))
}

/// Unmounts, unmaps and demotes in order, onto the replica that was resynced.
pub(super) fn standby(lab: &Lab) -> Result<()> {
    let host = lab.primary_of("data")?;
    lab.run(host, &format!("pcs node standby {host}"))?;
    lab.retry(host.peer(), "mountpoint /var/lib/postgresql")?;
    lab.run(
        host,
        &format!("test ! -e /dev/twinblk/data/0; pcs node unstandby {host}"),
    )?;
    check_rows(lab)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The machines are not part of CI, so this is what notices a page that the story no longer fits.
    #[test]
    fn the_manual_has_the_commands_that_the_story_runs() {
        for (words, command) in [
            ("twinadm create", "--size 256MiB"),
            ("map=true", "pcs cluster cib-push"),
        ] {
            assert!(PACEMAKER.block(words).unwrap().contains(command), "{words}");
        }
    }
}
