//! `[resource.NAME.guest]`: which guest has the resource as its disk, and how it is started, stopped and migrated.
//!
//! This file parses and checks that table. A `Section` is the TOML table being read, and `Findings` collects the
//! errors, each with its position (*span*) in the file. A key's `written` method returns its value if present, and
//! `read` falls back to the default.

use std::net::IpAddr;

use twinblk_api::{Code, RestartPolicy};

use super::diagnostic::Findings;
use super::keys::{GuestConfig, guest as keys};
use super::reader::{Section, shown};
use super::rules::path;
use super::types::QemuConfig;

/// Options of `virsh migrate` that are refused, by a part of their name, and what each would do.
const HARMFUL_OPTIONS: [(&str, &str); 7] = [
    ("--copy-storage", "copy the volume onto itself"),
    ("postcopy", "run the guest on a host that does not serve it"),
    ("--unsafe", "leave the guest's other disks behind"),
    ("--offline", "leave the guest running where it is"),
    ("--undefinesource", "keep the guest from failing over"),
    ("--dname", "rename the guest"),
    ("--timeout", "pause the guest for as long as the rest takes"),
];

/// How a guest is migrated live. In both fields, `{node}` stands for the name of the target, and `{address}` for its
/// first address that is not link-local.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationConfig {
    /// `migrate-to`: [`Self::PEER`], or the URI at which the other host reaches the libvirt of the target.
    pub to: String,
    /// `migrate-options`: further arguments of `virsh migrate`.
    pub options: Vec<String>,
}

impl MigrationConfig {
    /// The value of `migrate-to` for the tunnel through the cluster's own TLS.
    pub const PEER: &str = "peer";

    /// Whether the guest migrates through that tunnel.
    pub fn is_tunnelled(&self) -> bool {
        self.to == Self::PEER
    }

    /// The URI and then the options, for the target `node` at `address`.
    pub fn arguments(&self, node: &str, address: IpAddr) -> Vec<String> {
        let address = match address {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("[{address}]"),
        };
        let words = [&self.to].into_iter().chain(&self.options);
        let fill = |word: &String| word.replace("{node}", node).replace("{address}", &address);
        words.map(fill).collect()
    }
}

/// The address that `{address}` stands for. A link-local one is useless without its interface, so it comes last.
pub fn migration_address(addresses: &[std::net::SocketAddr]) -> IpAddr {
    let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let addresses = addresses.iter().map(std::net::SocketAddr::ip);
    let first = addresses.min_by_key(is_link_local);
    first.expect("a node has an address")
}

/// Whether virsh(1) would not take `name` for the name of a domain. It looks a domain up by id, then by UUID, then by
/// name.
pub fn is_ambiguous_domain_name(name: &str) -> bool {
    let digits = name.bytes().all(|byte| byte.is_ascii_digit());
    let hex = |byte: u8| byte.is_ascii_hexdigit() || byte == b'-';
    let uuid = name.len() >= 32 && name.bytes().all(hex);
    name.is_empty() || digits || uuid || name.starts_with('-')
}

/// Reads `qemu` and `qmp`, which describe a guest without libvirt. Either both or neither must be present.
fn read_qemu(section: &mut Section<'_>, found: &mut Findings) -> Option<QemuConfig> {
    let [program, monitor] = [keys::QEMU.name, keys::QMP.name].map(|key| {
        let text = section.string(key, found)?;
        path(&text, key, found)
    });
    match (section.key_span("qemu"), section.key_span("qmp")) {
        (Some(_), None) => section.require("qmp", "qmp = \"/run/NAME.qmp\"", found),
        (None, Some(_)) => section.require("qemu", "qemu = \"/PROGRAM\"", found),
        (Some(_), Some(_)) | (None, None) => {}
    }
    Some(QemuConfig {
        program: program?.value,
        monitor: monitor?.value,
    })
}

/// Reads the guest's table, and reports keys that contradict each other. `None` without a valid `domain`.
pub(super) fn read_guest(mut section: Section<'_>, found: &mut Findings) -> Option<GuestConfig> {
    let domain = keys::DOMAIN.written(&mut section, found);
    if let Some(at) = section.key_span("domain")
        && let Some(name) = domain.as_deref()
        && is_ambiguous_domain_name(name)
    {
        let message = format!("{} cannot be used as the name of a domain", shown(name));
        let label = "virsh reads it as an option, an id or a UUID: rename the domain";
        found.at(Code::BadValue, at, message, label);
    }
    let guest = GuestConfig::read(&mut section, found);
    let qemu = read_qemu(&mut section, found);
    if let Some(at) = section.value_span("restart")
        && guest.restart == RestartPolicy::Always
        && !guest.start_on_failover
    {
        let message = "a guest with on-failover = \"leave\" is never started automatically";
        let label = "remove this key, or `on-failover`";
        found.at(Code::BadValue, at, message, label);
    }
    let migration = read_migration(&mut section, found);
    if let Some(at) = section.key_span("replicate-state")
        && guest.replicate_state
        && qemu.is_some()
    {
        let message = "the state of a guest without libvirt cannot be replicated";
        let label = "remove this key, or `qemu` and `qmp`";
        found.at(Code::BadValue, at, message, label);
    }
    let after = keys::AFTER.read(&mut section, found);
    let apart_from = keys::APART_FROM.read(&mut section, found);
    section.finish(found);
    Some(GuestConfig {
        domain: domain?,
        qemu,
        migration,
        after,
        apart_from,
        ..guest
    })
}

/// Reads `migrate-to` and `migrate-options`. `None` if live migration is not configured.
fn read_migration(section: &mut Section<'_>, found: &mut Findings) -> Option<MigrationConfig> {
    let to = keys::MIGRATE_TO.written(section, found);
    let options = keys::MIGRATE_OPTIONS.read(section, found);
    if section.key_span("migrate-options").is_some() {
        let example = "migrate-to = \"peer\"";
        section.require("migrate-to", example, found);
    }
    if let (Some(at), Some(_)) = (section.key_span("migrate-to"), section.key_span("qemu")) {
        let message = "a guest without libvirt cannot be migrated";
        let label = "remove this key, or `qemu` and `qmp`";
        found.at(Code::BadValue, at, message, label);
    }
    // A `--migrateuri tcp://…` would bypass the tunnel. Files written by version 0.2.0 may contain one.
    let is_clear_text = |options: &[String]| {
        options.iter().any(|word| word.contains("tcp://"))
            && !options.iter().any(|word| word == "--tls")
    };
    if let Some(at) = section.key_span("migrate-options")
        && to.as_deref() == Some(MigrationConfig::PEER)
        && is_clear_text(&options)
    {
        let message = "the guest's memory would bypass the cluster's TLS, in clear text";
        let label = "remove --migrateuri: \"peer\" uses the replication link already";
        found.at(Code::BadValue, at, message, label);
    }
    Some(MigrationConfig { to: to?, options })
}

/// Parses `migrate-to`: `peer`, or a libvirt URI with a placeholder for the target.
pub(super) fn parse_target(text: &str) -> Result<String, String> {
    if text == MigrationConfig::PEER {
        return Ok(text.to_owned());
    }
    let is_uri = text.starts_with("qemu") && text.contains("://");
    // Both hosts have the same file, so a fixed URI would be that of the source on one of them.
    let names_target = text.contains("{node}") || text.contains("{address}");
    if !is_uri || !names_target || text.contains(char::is_whitespace) {
        return Err(
            "write \"peer\", or a URI with {node} or {address}: \"qemu+ssh://{node}/system\""
                .to_owned(),
        );
    }
    check_placeholders(text)?;
    Ok(text.to_owned())
}

/// Splits `migrate-options` into words, and refuses the [`HARMFUL_OPTIONS`].
pub(super) fn parse_options(text: &str) -> Result<Vec<String>, String> {
    check_placeholders(text)?;
    let words = text.split_whitespace();
    for option in words.clone().filter(|word| word.starts_with("--")) {
        let name = option.split('=').next().unwrap_or(option);
        if let Some((_, harm)) = HARMFUL_OPTIONS.iter().find(|(part, _)| name.contains(part)) {
            return Err(format!("remove {}: it would {harm}", shown(name)));
        }
    }
    Ok(words.map(str::to_owned).collect())
}

fn check_placeholders(text: &str) -> Result<(), String> {
    let rest = text.replace("{node}", "").replace("{address}", "");
    match rest.contains(['{', '}']) {
        true => Err("only {node} and {address} may stand in braces".to_owned()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_is_filled_in() {
        let migration = MigrationConfig {
            to: parse_target("qemu+ssh://{node}/system").unwrap(),
            options: parse_options(" --tls  --migrateuri tcp://{address}").unwrap(),
        };
        let line = |address: &str| migration.arguments("kvm-b", address.parse().unwrap());
        let wanted = "qemu+ssh://kvm-b/system --tls --migrateuri tcp://";
        assert_eq!(line("10.9.0.2").join(" "), format!("{wanted}10.9.0.2"));
        assert_eq!(line("fd00::2").join(" "), format!("{wanted}[fd00::2]"));
        let addresses = ["[fe80::2%3]:7790", "10.9.0.2:7790", "10.8.0.2:7790"];
        let chosen = migration_address(&addresses.map(|it| it.parse().unwrap()));
        assert_eq!(chosen.to_string(), "10.9.0.2");
    }

    #[test]
    fn a_target_is_a_uri_that_differs_by_host() {
        for wrong in [
            "",
            "{node}",
            "qemu+ssh://kvm-b/system",
            "qemu+ssh://{host}/system",
            "qemu+ssh://{node}/system --tls",
            "--xml=qemu://{node}",
        ] {
            assert!(parse_target(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn options_that_would_cost_data_or_failover_are_refused() {
        for harmful in [
            "--copy-storage-all",
            "--tls --copy-storage-inc",
            "--postcopy",
            "--timeout=5 --timeout-postcopy",
            "--undefinesource",
        ] {
            assert!(parse_options(harmful).is_err(), "{harmful}");
        }
        assert!(parse_options("--xml /etc/postcopy.xml --compressed").is_ok());
    }
}
