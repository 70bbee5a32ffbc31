//! Describes this host and its guests to the other host, which judges whether they could migrate live to it.
//!
//! libvirt supplies most of the description. This file adds what libvirt does not report: the `migration_host` of
//! `qemu.conf`, the processor's features, and the time zone, which matters for a guest whose clock keeps local time.

use twinblk_api::MigrationSource;

use super::kernel::{processor, text};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::program::Program;
use twinblk_host::wait::{Timeout, time_left};
use twinblk_policy::guests::Fault;

/// This host, and those of `domains` that it knows.
pub(super) fn describe(libvirt: &Libvirt, domains: &[&str]) -> Result<MigrationSource, Fault> {
    let mut source = libvirt.migration_source(domains)?;
    if let Some(name) = migration_host(&text("/etc/libvirt/qemu.conf")) {
        name.clone_into(&mut source.host.migration_host);
    }
    source.host.processor = processor();
    source.host.utc_offsets = utc_offsets("/etc/localtime").unwrap_or_default();
    Ok(source)
}

fn migration_host(qemu_conf: &str) -> Option<&str> {
    let mut daemon = qemu_conf.lines().filter_map(|line| line.split_once('='));
    let (_, value) = daemon.find(|(key, _)| key.trim() == "migration_host")?;
    value.split(['"', '\'']).nth(1)
}

/// The zone's offsets from UTC in January and in July. `date` is run because this process may have an outdated zone or
/// its own `TZ`, while QEMU reads the file anew at each start.
fn utc_offsets(zone_file: &str) -> Option<Vec<String>> {
    let date = Program::new("date")
        .c_locale()
        .env("TZ", format!(":{zone_file}"));
    let date = date.args(["--file=-", "+%:z"]).input("Jan 15\nJul 15\n");
    let output = date.run(time_left(Timeout::Query)).ok()?.success().ok()?;
    Some(output.lines().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_for_migrations_is_read() {
        assert_eq!(migration_host("#migration_host = \"example\"\n"), None);
        assert_eq!(
            migration_host("migration_host = \"kvm-b\" # LAN\n"),
            Some("kvm-b")
        );
    }

    #[test]
    fn a_zone_is_described_in_winter_and_in_summer() {
        let zone = "/usr/share/zoneinfo/Europe/London";
        test_common::require!(
            std::fs::exists(zone).unwrap() || test_common::skip("tzdata is not installed")
        );
        assert_eq!(utc_offsets(zone).unwrap(), ["+00:00", "+01:00"]);
    }
}
