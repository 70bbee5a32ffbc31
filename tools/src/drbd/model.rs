//! Interprets the parsed [`Statement`]s of DRBD's configuration, for `twinadm import-drbd`. The result, [`Drbd`], has
//! the resources with their hosts, addresses, volumes and options. A volume inherits its disk and metadata from the
//! surrounding sections, as in `drbd.conf(5)`.
//!
//! Features that twinblk lacks are recorded as [`UnsupportedFeature`], not refused here. Invalid input gives a
//! [`ParseError`], an error with its [`Span`] in the file.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use twinblk_host::config::is_same_host;

use super::options::{self, Scope};
use super::statement::{ParseError, Span, Statement, Word, short};

/// Limits that bound the time and memory of an import. That of the hosts is DRBD's own.
const RESOURCES_MAX: usize = 1024;
const HOSTS_MAX: usize = 32;
const VOLUMES_MAX: usize = 256;
const ADDRESSES_MAX: usize = 32;
/// Most backing disks of all resources on all hosts together.
const ALL_VOLUMES_MAX: usize = 16_384;

/// Everything the files say.
#[derive(Clone, Debug, Default)]
pub struct Drbd {
    /// Options of the `common` sections.
    pub common: Vec<Setting>,
    /// In the order of the files.
    pub resources: Vec<Resource>,
    /// Options of `global`, and the versions that the files require.
    pub(crate) global: Vec<Setting>,
    /// The options of each template file, which the caller reads.
    pub(crate) templates: Vec<Vec<Setting>>,
    has_common: bool,
    /// Disks of all resources so far, for [`ALL_VOLUMES_MAX`].
    volume_count: usize,
}

/// One option: `protocol C;` in `net { }`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// `net`, `disk`, `options`, `handlers`, `startup`; empty for a statement of no section.
    pub section: String,
    /// Its name.
    pub key: Word,
    /// Its value; `yes` when there is none, or `no` if its name begins with `no-`.
    pub value: String,
    pub(crate) scope: Scope,
}

/// One resource.
#[derive(Clone, Debug)]
pub struct Resource {
    /// Its name.
    pub name: Word,
    /// Its options, including those of its volumes and connections.
    pub settings: Vec<Setting>,
    /// Its `on` sections.
    pub hosts: Vec<Host>,
    /// Features that a pair of hosts with a disk each cannot have, and where they stand.
    pub unsupported: Vec<(UnsupportedFeature, Span)>,
    pub(crate) template: Option<Template>,
}

/// `template-file`: its options take the place of `common`.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    pub(crate) path: Word,
    /// Index into [`Drbd::templates`], once the caller has read the file.
    pub(crate) index: Option<usize>,
}

/// A feature of DRBD that a pair does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsupportedFeature {
    /// `floating`: hosts that are known by address, not by name.
    Floating,
    /// `stacked-on-top-of`, or one side that consists of several hosts.
    Stacked,
    /// DRBD Proxy.
    Proxy,
}

/// One `on` section.
#[derive(Clone, Debug)]
pub struct Host {
    /// Its name, as `uname -n` prints it there.
    pub name: Word,
    /// Addresses at which its peers reach it, without duplicates.
    pub addresses: Vec<SocketAddr>,
    /// Its volumes by number, except those without a disk (`disk none`).
    pub volumes: BTreeMap<u16, Volume>,
    /// The interface of each link-local address.
    pub(crate) interfaces: BTreeMap<IpAddr, String>,
}

/// A volume on one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The backing device.
    pub disk: String,
    /// Where its metadata are.
    pub meta: MetaDisk,
}

/// `meta-disk`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaDisk {
    /// At the end of the backing device.
    Internal,
    /// On this device.
    External(String),
    /// On a part of this device, which others share.
    Indexed(String),
}

/// A volume, as far as one section describes it.
#[derive(Clone, Debug, Default)]
struct Draft {
    has_device: bool,
    disk: Option<String>,
    meta: Option<MetaDisk>,
}

type Drafts = BTreeMap<u16, Draft>;

impl Drbd {
    /// Adds what one file says. The caller has to read included files.
    ///
    /// # Errors
    /// The first statement that is not valid.
    pub fn take(&mut self, statements: &[Statement]) -> Result<(), ParseError> {
        for statement in statements {
            let at = statement.at();
            match statement.name() {
                "common" if self.has_common => return Err(twice(at, "`common`")),
                "common" => (self.common, self.has_common) = (read_common(statement)?, true),
                "resource" => self.add(read_resource(statement)?)?,
                "global" => options::read(statement, &Scope::default(), &mut self.global)?,
                name if name.starts_with("require-drbd-module-version-") => {
                    options::read(statement, &Scope::default(), &mut self.global)?;
                }
                "include" | "skip" => {}
                name => {
                    let message = format!("`{}` is not a section of DRBD's files", short(name));
                    let label = "expected: global, common, resource, include or skip";
                    return Err(ParseError::new(at, message, label));
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, resource: Resource) -> Result<(), ParseError> {
        let Word { text: name, at } = &resource.name;
        if self.resources.iter().any(|other| other.name.text == *name) {
            return Err(twice(*at, &format!("resource {}", short(name))));
        }
        if self.resources.len() == RESOURCES_MAX {
            return Err(ParseError::too_many(*at, RESOURCES_MAX, "resources"));
        }
        let volumes = resource.hosts.iter().map(|host| host.volumes.len());
        self.volume_count += volumes.sum::<usize>();
        if self.volume_count > ALL_VOLUMES_MAX {
            return Err(ParseError::too_many(*at, ALL_VOLUMES_MAX, "disks"));
        }
        self.resources.push(resource);
        Ok(())
    }

    /// The options that a resource inherits.
    pub(crate) fn inherited_by(&self, resource: &Resource) -> &[Setting] {
        let Some(template) = &resource.template else {
            return &self.common;
        };
        let read = template.index.and_then(|index| self.templates.get(index));
        read.map_or(&[], Vec::as_slice)
    }
}

impl Resource {
    /// Index of the `on` section of the host that is called `name`.
    pub(crate) fn host_index(&self, name: &str) -> Option<usize> {
        let names = || self.hosts.iter().map(|host| host.name.text.as_str());
        let exact = names().position(|own| own == name);
        // As for drbdadm, case does not matter, nor does the domain unless both names have one.
        exact.or_else(|| names().position(|own| is_same_host(own, name)))
    }
}

fn twice(at: Span, what: &str) -> ParseError {
    let label = "DRBD refuses that, too: remove one";
    ParseError::new(at, format!("{what} is defined twice"), label)
}

/// The options of a `common` section.
pub(crate) fn read_common(statement: &Statement) -> Result<Vec<Setting>, ParseError> {
    let mut settings = Vec::new();
    check_sections_are_unique(statement)?;
    for inner in statement.inner() {
        options::read(inner, &Scope::default(), &mut settings)?;
    }
    Ok(settings)
}

fn check_sections_are_unique(parent: &Statement) -> Result<(), ParseError> {
    for name in ["net", "disk", "syncer", "options", "startup", "handlers"] {
        let is_named = |inner: &&Statement| inner.block.is_some() && inner.name() == name;
        if let Some(second) = parent.inner().iter().filter(is_named).nth(1) {
            return Err(twice(second.at(), &format!("`{name}`")));
        }
    }
    Ok(())
}

/// Reads a `resource` section. Its hosts are read after the shared volumes, which they inherit, and its connections
/// last.
fn read_resource(statement: &Statement) -> Result<Resource, ParseError> {
    let mut resource = Resource {
        name: statement.value()?.clone(),
        settings: Vec::new(),
        hosts: Vec::new(),
        unsupported: Vec::new(),
        template: None,
    };
    check_sections_are_unique(statement)?;
    let (mut shared, whole) = (Drafts::new(), Scope::default());
    let (mut hosts, mut connections) = (Vec::new(), Vec::new());
    for inner in statement.inner() {
        let at = inner.at();
        match inner.name() {
            "on" if inner.arguments().len() > 1 => {
                resource.unsupported.push((UnsupportedFeature::Stacked, at))
            }
            "on" => hosts.push(inner),
            "connection" | "connection-mesh" => connections.push(inner),
            "stacked-on-top-of" => resource.unsupported.push((UnsupportedFeature::Stacked, at)),
            "floating" => resource
                .unsupported
                .push((UnsupportedFeature::Floating, at)),
            "proxy" => resource.unsupported.push((UnsupportedFeature::Proxy, at)),
            "template-file" => {
                let path = inner.value()?.clone();
                resource.template = Some(Template { path, index: None });
            }
            _ => read_part(inner, &whole, &mut shared, &mut resource.settings)?,
        }
    }
    for host in hosts {
        let host = read_host(host, &shared, &mut resource)?;
        resource.hosts.push(host);
    }
    // The hosts of the other kinds are not read, so their names cannot be looked up.
    if resource.unsupported.is_empty() {
        read_connections(&connections, &mut resource)?;
    }
    Ok(resource)
}

/// Reads an `on` section. What its volumes do not set comes from `shared`, the volumes at the level of the resource.
fn read_host(
    statement: &Statement,
    shared: &Drafts,
    resource: &mut Resource,
) -> Result<Host, ParseError> {
    let mut host = Host {
        name: statement.value()?.clone(),
        addresses: Vec::new(),
        volumes: BTreeMap::new(),
        interfaces: BTreeMap::new(),
    };
    let (at, name) = (host.name.at, short(&host.name.text));
    if resource
        .hosts
        .iter()
        .any(|other| other.name.text == host.name.text)
    {
        return Err(twice(at, &format!("host {name}")));
    }
    if resource.hosts.len() == HOSTS_MAX {
        return Err(ParseError::too_many(at, HOSTS_MAX, "hosts"));
    }
    let scope = Scope {
        host: Some(resource.hosts.len()),
        ..Scope::default()
    };
    let mut own = Drafts::new();
    for inner in statement.inner() {
        match inner.name() {
            "address" => {
                if let Some(address) = read_address(inner.arguments(), &mut resource.settings)? {
                    host.add(address, inner.at())?;
                }
            }
            "proxy" => resource
                .unsupported
                .push((UnsupportedFeature::Proxy, inner.at())),
            _ => read_part(inner, &scope, &mut own, &mut resource.settings)?,
        }
    }
    for number in shared.keys().chain(own.keys()) {
        let drafts = || [own.get(number), shared.get(number)].into_iter().flatten();
        let meta = drafts().find_map(|draft| draft.meta.clone());
        let disk = match drafts().find_map(|draft| draft.disk.clone()) {
            Some(disk) if disk == "none" => continue,
            Some(disk) => disk,
            // A device alone is another way to write `disk none`.
            None if meta.is_none() && drafts().any(|draft| draft.has_device) => continue,
            None => {
                let resource = short(&resource.name.text);
                let message = format!("volume {number} of {resource} has no disk on {name}");
                let label = "write `disk` here, or beside the hosts";
                return Err(ParseError::new(at, message, label));
            }
        };
        let meta = meta.unwrap_or(MetaDisk::Internal);
        host.volumes.insert(*number, Volume { disk, meta });
    }
    Ok(host)
}

/// Reads a whole `volume`, a statement about volume 0, or options.
fn read_part(
    statement: &Statement,
    scope: &Scope,
    drafts: &mut Drafts,
    settings: &mut Vec<Setting>,
) -> Result<(), ParseError> {
    let volume = scope.volume.unwrap_or_default();
    match statement.name() {
        "volume" => {
            let (number, at) = (volume_number(statement)?, statement.at());
            if drafts.insert(number, Draft::default()).is_some() {
                return Err(twice(at, &format!("volume {number}")));
            }
            if drafts.len() > VOLUMES_MAX {
                return Err(ParseError::too_many(at, VOLUMES_MAX, "volumes"));
            }
            let scope = Scope {
                volume: Some(number),
                ..scope.clone()
            };
            for inner in statement.inner() {
                read_part(inner, &scope, drafts, settings)?;
            }
        }
        // The name or minor of DRBD's device is only checked for its syntax, since twinblk does not use it.
        "device" => {
            let words = statement.arguments();
            let minor = words.iter().take(2).position(|word| word.text == "minor");
            check_ends_before(statement, minor.map_or(1, |at| at + 2))?;
            drafts.entry(volume).or_default().has_device = true;
        }
        "disk" if statement.block.is_none() => {
            drafts.entry(volume).or_default().disk = Some(statement.value()?.text.clone());
        }
        "meta-disk" | "flexible-meta-disk" => {
            drafts.entry(volume).or_default().meta = Some(read_meta_disk(statement)?);
        }
        _ => options::read(statement, scope, settings)?,
    }
    Ok(())
}

/// Refuses more than `count` words after the name, and a block: they would be the next statement.
fn check_ends_before(statement: &Statement, count: usize) -> Result<(), ParseError> {
    let extra = statement.arguments().get(count);
    let Some(extra) = extra.or(statement.block.as_ref().and(statement.words.last())) else {
        return Ok(());
    };
    let message = format!("`{}` does not end", statement.name());
    let label = "is there a `;` missing before it?";
    Err(ParseError::new(extra.at, message, label))
}

fn volume_number(statement: &Statement) -> Result<u16, ParseError> {
    let number = statement.value()?;
    let error = |_| ParseError::new(number.at, "a volume has a number", "such as `volume 0`");
    number.text.parse().map_err(error)
}

fn read_meta_disk(statement: &Statement) -> Result<MetaDisk, ParseError> {
    let Some((device, rest)) = statement.arguments().split_first() else {
        return statement.value().map(|_| MetaDisk::Internal);
    };
    // An index such as `[0]` may follow, if several volumes share a device.
    let is_index = |word: &&Word| word.text.bytes().all(|it| b"[]0123456789".contains(&it));
    check_ends_before(statement, 1 + rest.iter().take_while(is_index).count())?;
    Ok(match device.text.clone() {
        device if device == "internal" => MetaDisk::Internal,
        device if rest.is_empty() => MetaDisk::External(device),
        device => MetaDisk::Indexed(device),
    })
}

/// An address, and its interface if it is link-local.
type Address = (SocketAddr, Option<String>);

impl Host {
    fn add(&mut self, (address, interface): Address, at: Span) -> Result<(), ParseError> {
        if !self.addresses.contains(&address) {
            self.addresses.push(address);
        }
        self.interfaces
            .extend(interface.map(|name| (address.ip(), name)));
        match self.addresses.len() > ADDRESSES_MAX {
            true => Err(ParseError::too_many(
                at,
                ADDRESSES_MAX,
                "addresses of a host",
            )),
            false => Ok(()),
        }
    }
}

/// Reads the connections and meshes, which may have their own addresses and options.
fn read_connections(connections: &[&Statement], resource: &mut Resource) -> Result<(), ParseError> {
    // For each host, the addresses by which data are replicated.
    let mut replicating = vec![Vec::new(); resource.hosts.len()];
    let hosts = resource.hosts.iter();
    let own: Vec<_> = hosts.map(|host| host.addresses.first().copied()).collect();
    for connection in connections {
        let paths = connection.inner().iter().filter(|it| it.name() == "path");
        // `hosts` has a bit for the index of each host that takes part. `ends` has each host with its address on a
        // path.
        let (mut hosts, mut ends) = (0_u64, Vec::new());
        for inner in connection
            .inner()
            .iter()
            .chain(paths.flat_map(Statement::inner))
        {
            match inner.name() {
                "hosts" => {
                    for name in inner.arguments() {
                        hosts |= 1 << named_host(name, resource)?;
                    }
                }
                "host" | "address" => ends.extend(read_end(inner, &own, resource)?),
                _ => {}
            }
        }
        // A connection to a diskless host, such as a tiebreaker, is not the replication link.
        let has_disk = |(host, _): &(usize, _)| !resource.hosts[*host].volumes.is_empty();
        let carries_data = ends.iter().all(has_disk);
        for (host, address) in ends {
            hosts |= 1 << host;
            replicating[host].extend(address.filter(|_| carries_data));
        }
        for inner in connection.inner() {
            let (volume, sections) = match inner.name() {
                "hosts" | "host" | "address" | "path" => continue,
                "volume" => (Some(volume_number(inner)?), inner.inner()),
                _ => (None, std::slice::from_ref(inner)),
            };
            let scope = Scope {
                host: None,
                volume,
                connection: Some(hosts),
            };
            for section in sections {
                options::read(section, &scope, &mut resource.settings)?;
            }
        }
    }
    // Each host's addresses that carry data come first, since twinblk prefers paths in their order.
    for (host, first) in resource.hosts.iter_mut().zip(replicating) {
        let rank = |address: &SocketAddr| first.iter().position(|other| other == address);
        host.addresses
            .sort_by_cached_key(|address| rank(address).unwrap_or(usize::MAX));
    }
    Ok(())
}

fn named_host(name: &Word, resource: &Resource) -> Result<usize, ParseError> {
    resource.host_index(&name.text).ok_or_else(|| {
        let message = format!("there is no host {}", short(&name.text));
        ParseError::new(name.at, message, "it needs an `on` section")
    })
}

/// Reads one end of a path: `host NAME`, with `address` or `port` if these are not the host's; or only `address`.
/// Returns the index of the host, and its address on this path; `None` for a proxy. `own`: the address in each host's
/// `on` section.
fn read_end(
    statement: &Statement,
    own: &[Option<SocketAddr>],
    resource: &mut Resource,
) -> Result<Option<(usize, Option<SocketAddr>)>, ParseError> {
    let at = statement.at();
    if statement.words.iter().skip(2).any(|it| it.text == "proxy") {
        resource.unsupported.push((UnsupportedFeature::Proxy, at));
        return Ok(None);
    }
    if statement.name() == "address" {
        let address = read_address(statement.arguments(), &mut resource.settings)?;
        let address = address.map(|(address, _)| address);
        let has_address =
            |host: &Host| address.is_some_and(|address| host.addresses.contains(&address));
        let host = resource.hosts.iter().position(has_address);
        let unknown = || {
            ParseError::new(
                at,
                "no host has this address",
                "write `host NAME` before it",
            )
        };
        return Ok(Some((host.ok_or_else(unknown)?, address)));
    }
    let Some((name, rest)) = statement.arguments().split_first() else {
        return statement.value().map(|_| None);
    };
    let index = named_host(name, resource)?;
    let own = own[index];
    let address = match rest {
        [word, address @ ..] if word.text == "address" => {
            read_address(address, &mut resource.settings)?
        }
        [word, port] if word.text == "port" => {
            let error = |_| ParseError::new(port.at, "this is not a port", "such as 7788");
            let port = port.text.parse().map_err(error)?;
            own.map(|own| (SocketAddr::new(own.ip(), port), None))
        }
        _ => check_ends_before(statement, 1).map(|()| own.map(|own| (own, None)))?,
    };
    let used = address.as_ref().map(|(address, _)| *address);
    if let Some(address) = address {
        resource.hosts[index].add(address, at)?;
    }
    Ok(Some((index, used)))
}

/// Parses an address such as `ipv4 10.9.0.1:7788` or `[fe80::1%eth1]:7788`; `None` if `dump-xml` wrote that there is
/// none. A family other than IP is added to `settings`, so that it is reported.
fn read_address(
    words: &[Word],
    settings: &mut Vec<Setting>,
) -> Result<Option<Address>, ParseError> {
    let words = match words {
        [family, rest @ ..] if ["ipv4", "ipv6"].contains(&&*family.text) => rest,
        [family, rest @ ..] if ["sdp", "ssocks", "sci"].contains(&&*family.text) => {
            let option = Statement {
                words: vec![family.clone()],
                block: None,
            };
            options::read(&option, &Scope::default(), settings)?;
            rest
        }
        all => all,
    };
    let Some(first) = words.first().filter(|it| !it.text.starts_with("(null)")) else {
        return Ok(None);
    };
    let text: String = words.iter().map(|word| word.text.as_str()).collect();
    let scoped = text.split_once('%');
    let (text, interface) = match scoped.and_then(|(ip, rest)| Some((ip, rest.split_once(']')?))) {
        Some((ip, (interface, port))) => (format!("{ip}]{port}"), Some(interface.to_owned())),
        None => (text.clone(), None),
    };
    let address = text.parse().map_err(|_| {
        let label = "an address is an IP and a port: 10.9.0.1:7788";
        ParseError::new(first.at, "this is not an address", label)
    })?;
    Ok(Some((address, interface)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drbd::text;

    fn read(text: &str) -> Result<Drbd, ParseError> {
        let mut drbd = Drbd::default();
        drbd.take(&text::parse(0, text)?).map(|()| drbd)
    }

    #[test]
    fn a_host_has_its_own_disk_or_that_of_all() {
        let drbd = read(
            "resource r { disk /dev/x; meta-disk internal; device /dev/drbd1; net { protocol B; }
               on a { address 10.0.0.1:7; }
               on b { address ipv4 10.0.0.2:7; disk /dev/y; flexible-meta-disk /dev/m; }
               on c { volume 0 { disk none; } } }",
        );
        let drbd = drbd.unwrap();
        let [a, b, c] = drbd.resources[0].hosts.as_slice() else {
            panic!("{drbd:?}");
        };
        assert_eq!(
            (a.volumes[&0].disk.as_str(), &a.volumes[&0].meta),
            ("/dev/x", &MetaDisk::Internal)
        );
        assert_eq!(b.volumes[&0].disk, "/dev/y");
        assert_eq!(b.volumes[&0].meta, MetaDisk::External("/dev/m".to_owned()));
        assert_eq!(b.addresses, ["10.0.0.2:7".parse().unwrap()]);
        assert!(c.volumes.is_empty());
        let text = "resource r { on a { disk /dev/x; meta-disk /dev/m [1]; } }";
        let shared = &read(text).unwrap().resources[0].hosts[0].volumes[&0].meta;
        assert_eq!(*shared, MetaDisk::Indexed("/dev/m".to_owned()));
        assert_eq!(drbd.resources[0].settings[0].key.text, "protocol");
    }

    #[test]
    fn addresses_and_options_of_connections_are_those_of_the_hosts_and_the_resource() {
        let drbd = read(
            "resource r { volume 0 { disk /dev/x; meta-disk internal; } on a { } on b { }
               connection { net { protocol A; }
                 path { host a address 10.0.0.1:7; host b address 10.0.0.2:7; }
                 path { host a address [fd00::1]:7; host b port 8; } } }",
        );
        let resource = &drbd.unwrap().resources[0];
        assert_eq!(resource.hosts[0].addresses.len(), 2);
        assert_eq!(resource.hosts[1].addresses.len(), 1);
        assert_eq!(resource.settings[0].value, "A");
    }

    #[test]
    fn what_a_pair_cannot_be_is_noted_where_it_stands() {
        let text =
            "resource r { floating 10.0.0.1:7; stacked-on-top-of q { } on a b { } proxy { } }";
        let drbd = read(text).unwrap();
        let found = drbd.resources[0].unsupported.iter();
        let found: Vec<_> = found
            .map(|(what, at)| (*what, &text[at.start..at.end]))
            .collect();
        let expected = [
            (UnsupportedFeature::Floating, "floating"),
            (UnsupportedFeature::Stacked, "stacked-on-top-of"),
            (UnsupportedFeature::Stacked, "on"),
            (UnsupportedFeature::Proxy, "proxy"),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_missing_end_is_found_by_the_value_behind_it() {
        for (text, message) in [
            (
                "resource r { disk /dev/x meta-disk internal; }",
                "`disk` has more than one value",
            ),
            ("resource { }", "`resource` has no value"),
            (
                "resorce r { }",
                "`resorce` is not a section of DRBD's files",
            ),
            (
                "resource r { device minor 1 protocol A; }",
                "`device` does not end",
            ),
            (
                "resource r { meta-disk internal protocol A; }",
                "`meta-disk` does not end",
            ),
            (
                "common { net { protocol A ko-count 3; } }",
                "`protocol` has more than one value",
            ),
            ("common { net { protocol D; } }", "`protocol` cannot be `D`"),
            (
                "common { protocol A net { } }",
                "`protocol` is not a section with a name",
            ),
            (
                "common { net { disk { } } }",
                "`disk` cannot be within `net`",
            ),
            (
                "resource r { } resource r { }",
                "resource r is defined twice",
            ),
            (
                &format!(
                    "resource r {{ on {} {{ volume 0 {{ }} }} }}",
                    "é".repeat(200)
                ),
                &format!("volume 0 of r has no disk on {}…", "é".repeat(60)),
            ),
            ("resource r { meta-disk; }", "`meta-disk` has no value"),
            ("resource r { volume x { } }", "a volume has a number"),
            (
                "resource r { on a { address kvm-a:7; } }",
                "this is not an address",
            ),
            (
                "resource r { volume 1 { meta-disk internal; } on a { } }",
                "volume 1 of r has no disk on a",
            ),
        ] {
            assert_eq!(read(text).unwrap_err().message, message, "{text}");
        }
    }
}
