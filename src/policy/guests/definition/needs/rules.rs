//! The table of the places in libvirt's domain XML that refer to something on the host. twinblk uses it to check in
//! advance that the other host could start a guest (a virtual machine) after a failover.
//!
//! For example, the rule `("os", "kernel initrd dtb shim", "", Kind::Input)` says that the text of `<kernel>` inside
//! `<os>` is a file that the guest reads, so both hosts need it. The parent module walks the XML, looks up each element
//! with [`rules_of`], and interprets the value by its [`Kind`]. A test in the daemon compares the table with libvirt's
//! schema.

/// What a value in the XML refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file that is only read.
    Input,
    /// An input that usually comes with a package.
    Firmware,
    /// A path that has to exist and cannot be copied from the other host, such as a device or socket.
    Existing,
    /// A file or socket that is created at the start.
    Output,
    /// The host's end of a character device: an output, or an existing path.
    Endpoint,
    /// A host directory that is shared with the guest, or the socket of a virtiofsd that serves one.
    Share,
    /// The file or device behind persistent memory.
    PersistentMemory,
    /// A libvirt storage pool; the same element names a volume in it.
    PoolVolume,
    /// A libvirt secret, by UUID or usage.
    Secret,
    /// A set of host processors.
    Cpus,
    /// A set of the host's NUMA nodes.
    NumaNodes,
    /// The element describes the huge pages behind the guest's memory.
    HugePages,
    /// The size of the pages behind one memory module.
    ModulePages,
    /// What the guest's clock is relative to.
    ClockBase,
    /// A libvirt network.
    Network,
    /// A network interface of the host.
    Interface,
    /// A tap device, which has to exist if libvirt does not create it.
    OwnTap,
    /// A local IP address to listen on.
    Address,
    /// A TCP port to listen on.
    Port,
    /// A word that may select a program or a driver of the host.
    Backend,
    /// The mere presence of the element requires this path.
    Facility(&'static str),
    /// The element identifies a host device that is passed through.
    Hardware,
    /// The element holds raw arguments for QEMU.
    Arguments,
}

/// The elements that describe a character device.
const CHARDEVS: &str = "serial parallel console channel redirdev smartcard backend";
/// The elements that describe a disk image.
const IMAGES: &str = "disk backingStore dataStore";

/// Each rule has parent names, element names, attribute names, and the kind of the value. Names are separated by
/// spaces. An empty attribute stands for the element and its text, and `top` is the parent of the root element.
#[rustfmt::skip]
const RULES: &[(&str, &str, &str, Kind)] = &[
    ("top", "domain", "type", Kind::Backend),
    ("domain", "commandline", "", Kind::Arguments),
    ("domain", "launchSecurity", "type", Kind::Backend),
    ("domain", "clock", "offset basis", Kind::ClockBase),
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
    ("filesystem", "source", "dir socket", Kind::Share),
    ("filesystem", "source", "file dev", Kind::Existing),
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
    let has = |list: &str, name: &str| list.split(' ').any(|listed| listed == name);
    let rules = RULES
        .iter()
        .filter(move |(parents, elements, _, _)| has(elements, element) && has(parents, parent));
    rules.flat_map(|&(_, _, attributes, kind)| {
        attributes
            .split(' ')
            .map(move |attribute| (attribute, kind))
    })
}
