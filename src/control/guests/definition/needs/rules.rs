//! The places in libvirt's domain schema that name something of the host. A test holds them against the schema.

/// How a value is to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file that is only read.
    Input,
    /// An input that usually comes with a package.
    Firmware,
    /// A path that has to exist, and that no copy replaces.
    Existing,
    /// A file or socket that is created at the start.
    Output,
    /// The host's end of a character device: an output, or an existing path.
    Endpoint,
    Share,
    PersistentMemory,
    PoolVolume,
    Secret,
    Cpus,
    NumaNodes,
    HugePages,
    /// The size of the pages behind one memory module.
    ModulePages,
    Network,
    Interface,
    /// An interface, if libvirt does not create it.
    OwnTap,
    Address,
    Port,
    /// A word that may select a program or a driver of the host.
    Backend,
    /// The element itself needs this path.
    Facility(&'static str),
    Hardware,
    Arguments,
}

const CHARDEVS: &str = "serial parallel console channel redirdev smartcard backend";
const IMAGES: &str = "disk backingStore dataStore";

/// Parents, elements, attributes (none: the element and its text), and what they name.
#[rustfmt::skip]
const RULES: &[(&str, &str, &str, Kind)] = &[
    ("top", "domain", "type", Kind::Backend),
    ("domain", "commandline", "", Kind::Arguments),
    ("domain", "launchSecurity", "type", Kind::Backend),
    ("domain", "vcpu", "cpuset", Kind::Cpus),
    ("cputune", "vcpupin emulatorpin iothreadpin", "cpuset", Kind::Cpus),
    ("cputune", "cachetune memorytune", "", Kind::Facility("/sys/fs/resctrl/info")),
    ("numatune", "memory memnode", "nodeset", Kind::NumaNodes),
    ("source", "nodemask", "", Kind::NumaNodes),
    ("memoryBacking", "hugepages", "", Kind::HugePages),
    ("source", "pagesize", "", Kind::ModulePages),
    ("device", "path", "", Kind::Existing),
    ("os", "loader", "", Kind::Firmware),
    ("os", "nvram varstore", "template", Kind::Firmware),
    ("os", "kernel initrd dtb shim", "", Kind::Input),
    ("acpi", "table", "", Kind::Input),
    ("sysinfo", "entry", "file", Kind::Input),
    ("devices", "emulator", "", Kind::Existing),
    ("devices", "vsock", "", Kind::Facility("/dev/vhost-vsock")),
    ("devices", "audio", "path", Kind::Output),
    ("devices", "audio", "runtimeDir", Kind::Existing),
    ("audio", "input output", "dev", Kind::Existing),
    (IMAGES, "source", "file", Kind::Input),
    (IMAGES, "source", "dev dir path", Kind::Existing),
    (IMAGES, "source", "pool", Kind::PoolVolume),
    ("auth encryption", "secret", "uuid usage", Kind::Secret),
    ("source", "config", "file", Kind::Existing),
    ("source", "identity", "keyfile agentsock", Kind::Existing),
    ("source", "knownHosts", "path", Kind::Existing),
    ("source", "path", "", Kind::PersistentMemory),
    ("filesystem", "source", "dir", Kind::Share),
    ("filesystem", "source", "socket file dev", Kind::Existing),
    ("filesystem", "binary", "path", Kind::Existing),
    ("filesystem", "driver", "type", Kind::Backend),
    ("hostdev interface", "source", "", Kind::Hardware),
    ("hostdev interface", "rom", "file", Kind::Firmware),
    ("input", "source", "dev evdev", Kind::Existing),
    ("interface", "source", "dev", Kind::Existing),
    ("interface reservations", "source", "path", Kind::Endpoint),
    ("interface", "target", "dev", Kind::OwnTap),
    ("interface", "script downscript", "path", Kind::Existing),
    ("interface", "backend", "tap vhost", Kind::Existing),
    ("interface", "backend", "logFile", Kind::Output),
    ("interface", "backend", "type", Kind::Backend),
    ("interface", "portForward", "dev", Kind::Interface),
    ("interface source", "portForward local", "address", Kind::Address),
    (CHARDEVS, "source", "path", Kind::Endpoint),
    (CHARDEVS, "source", "host", Kind::Address),
    (CHARDEVS, "source", "service", Kind::Port),
    (CHARDEVS, "log", "file", Kind::Output),
    ("smartcard", "database", "", Kind::Existing),
    ("rng", "backend", "", Kind::Existing),
    ("backend", "device", "path", Kind::Existing),
    ("backend", "encryption", "secret", Kind::Secret),
    ("devices", "graphics", "port tlsPort", Kind::Port),
    ("devices graphics", "graphics listen", "socket", Kind::Output),
    ("graphics", "listen", "address", Kind::Address),
    ("graphics", "listen", "network", Kind::Network),
    ("graphics model", "gl acceleration", "rendernode", Kind::Existing),
    ("shmem lease", "server target", "path", Kind::Existing),
    ("pstore", "path", "", Kind::Output),
];

/// The rules of an element: each with its attribute, or `""` for the element itself.
pub fn rules_of(parent: &str, element: &str) -> impl Iterator<Item = (&'static str, Kind)> {
    let has = |list: &str, name: &str| list.split(' ').any(|it| it == name);
    let rules = RULES
        .iter()
        .filter(move |it| has(it.1, element) && has(it.0, parent));
    rules.flat_map(|&(_, _, attributes, kind)| attributes.split(' ').map(move |it| (it, kind)))
}
