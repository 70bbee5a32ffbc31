//! Words the reasons why a host could not run a guest after a failover, each with the steps that fix it.
//!
//! [`twinblk_policy::readiness::guest`] compares a guest's libvirt definition with a host, and returns findings. Most
//! pair a [`Need`] of the guest, such as a bridge or a file, with the host's [`Lack`], such as "missing". Others name a
//! *store*: a disk or directory to which the guest writes, and which is not replicated with it. A [`Remedy`] is a fix
//! that twinblk can apply by itself.

pub(crate) mod migration;

use std::collections::BTreeSet;

use twinblk_api::text::{quoted, size};
use twinblk_api::{Code, Problem};

use twinblk_host::libvirt::remedy_words;
use twinblk_policy::guests::definition::needs::{Need, StoreKind};
use twinblk_policy::readiness::guest::{GuestFinding, Lack, Remedy};

/// Whom a finding is about.
pub(crate) struct Subject<'a> {
    pub(crate) domain: &'a str,
    /// The host that was assessed.
    pub(crate) node: &'a str,
    /// The host on which the guest is edited.
    pub(crate) home: &'a str,
    /// Whether to advise `guest protect` for a missing file.
    pub(crate) offers_copy: bool,
}

/// Turns a finding into a problem for `status`: its effect on the guest, and the steps that fix it.
pub(crate) fn problem(finding: &GuestFinding, subject: &Subject<'_>) -> Problem {
    let Subject {
        domain, node, home, ..
    } = subject;
    let word = quoted(domain);
    let edit = format!("on {home}: virsh edit {word}");
    match finding {
        GuestFinding::NotReplicated {
            store, is_local, ..
        } => {
            let what = format!(
                "{domain} writes to {} ({}), which is not replicated",
                store.target, store.place
            );
            let why = match is_local {
                true => {
                    "the guest runs only on the host that has those data: a move is refused, and a failover leaves it blocked; backups leave them out"
                }
                false => "the guest depends on that storage, and backups leave it out",
            };
            let step = match store.kind {
                StoreKind::Disk => format!("on {home}: twinadm guest protect {word}"),
                StoreKind::Device => {
                    format!("make it read-only or an ordinary disk, or remove it; {edit}")
                }
                StoreKind::Directory => format!(
                    "mount it from a file server on both hosts, or make it read-only; {edit}"
                ),
            };
            Problem::new(Code::DiskNotReplicated, what)
                .why(why)
                .steps([step].into_iter().chain((*is_local && store.place.starts_with("/dev/")).then(|| {
                    "if it is a LUN that both hosts reach, <shareable/> in its <disk> lets the guest move".to_owned()
                })))
        }
        GuestFinding::OtherResource(store) => {
            let what = format!(
                "{} of {domain} is {}, which belongs to another resource",
                store.target, store.place
            );
            Problem::new(Code::DiskNotReplicated, what)
                .why("it does not move with the guest, and the guest's backups leave it out")
                .steps(["give the guest a new disk by `twinadm volume add RES --size SIZE --attach`, copy the data inside the guest, and detach the old one"])
        }
        GuestFinding::NotPersistent(store) => {
            let what = format!(
                "{domain} runs with {} ({}), which its definition lacks",
                store.target, store.place
            );
            Problem::new(Code::DiskNotReplicated, what)
                .why("after a failover the guest would not have that disk")
                .steps([
                    format!("add the <disk> that `virsh dumpxml {word}` shows; {edit}"),
                    format!(
                        "or, on {home}: virsh detach-disk {word} {} --live",
                        quoted(&store.target)
                    ),
                ])
        }
        GuestFinding::Unmet {
            need,
            lack,
            prevents_start,
        } => {
            let effect = match lack {
                _ if *prevents_start => format!("{node} cannot start {domain}"),
                Lack::LostAtBoot => format!("after its next boot {node} cannot start {domain}"),
                Lack::Differs => format!("{node} would start {domain} with other data"),
                Lack::OtherZone { .. } => format!("{node} would start {domain} with a wrong clock"),
                Lack::NoLink => format!("{domain} has no network on {node}"),
                Lack::Unknown if matches!(need, Need::Interface(_)) => {
                    format!("{domain} may have no network on {node}")
                }
                _ => format!("{node} may be unable to start {domain}"),
            };
            let what = format!("{effect}: {} {}", name(need), state(need, lack));
            // `|_| false`: leave out copies of files, since only remedies with a `virsh` command are shown here.
            let remedies = finding.remedies(|_| false);
            let commands = Vec::from_iter(remedies.iter().filter_map(command));
            let step = match commands.is_empty() {
                true => manual_step(need, lack, subject),
                false => format!("on {node}: {}", commands.join(" && ")),
            };
            Problem::new(Code::HostNotReady, what)
                .steps([step, format!("or change the guest; {edit}")])
        }
    }
}

/// Why a guest is not started on a host that lacks the data at `places`.
pub(crate) fn foreign_storage(places: &[String]) -> String {
    format!(
        "it writes to {}, which is not replicated, and this host does not have its data there",
        places.join(", ")
    )
}

/// The two ways to start a guest whose unreplicated data at `places` are on another host.
pub(crate) fn foreign_storage_advice(
    resource: &str,
    places: &[String],
    allowed: &[String],
) -> [String; 2] {
    [
        format!("move {resource} back to the host that has them, or mount their file server"),
        step_to_allow(resource, places, allowed),
    ]
}

/// The command that adds `places` to `allow-unreplicated`. `twinadm set` replaces the whole list, so it repeats the
/// places that are `allowed` already.
pub(crate) fn step_to_allow(resource: &str, places: &[String], allowed: &[String]) -> String {
    let all = [allowed, places].concat();
    let value = match all.iter().any(|place| place.contains([',', '='])) {
        true => serde_json::json!(all).to_string(),
        false => all.join(","),
    };
    format!(
        "or, if both hosts have the same data there, or the guest may lose them and overwrite what it finds: \
         twinadm set {resource}.guest.allow-unreplicated {}",
        quoted(&value)
    )
}

/// For a host that lacks a directory to which the guest writes. An empty one of its own would not have the data.
pub(crate) fn step_to_share(path: &str, node: &str) -> String {
    format!(
        "mount {path} from one file server on both hosts; with a directory of its own there, {node} starts the guest \
         only once `allow-unreplicated` names it"
    )
}

/// Names a need as the subject of a sentence, which [`state`] completes.
fn name(need: &Need) -> String {
    let list = |ids: &BTreeSet<u32>| match (ids.first(), ids.last()) {
        (Some(first), Some(last)) if first != last => format!("among {first} to {last}"),
        (first, _) => first.map_or_else(String::new, u32::to_string),
    };
    let pages = |page_bytes: &Option<u64>| {
        page_bytes.map_or("huge pages".to_owned(), |bytes| {
            format!("huge pages of {}", size(bytes))
        })
    };
    match need {
        Need::Identity { name, .. } => format!("the domain name {name}"),
        Need::Machine(platform) => format!(
            "the machine type {} with {}",
            platform.machine.as_deref().unwrap_or("by default"),
            platform.virt_type.as_deref().unwrap_or("qemu")
        ),
        Need::Uefi(_) => "UEFI firmware".to_owned(),
        Need::CpuModel { .. } => "its CPU model".to_owned(),
        Need::HyperV { .. } => "its set of Hyper-V features".to_owned(),
        Need::Memory { bytes } => format!("its memory of {}", size(*bytes)),
        Need::HugePages {
            page_bytes,
            bytes,
            nodes,
        } => {
            let nodes = nodes.iter().flatten().map(u32::to_string);
            let place = match Vec::from_iter(nodes).join(", ") {
                nodes if nodes.is_empty() => nodes,
                nodes => format!(" on NUMA node {nodes}"),
            };
            format!(
                "its memory of {} in {}{place}",
                size(*bytes),
                pages(page_bytes)
            )
        }
        Need::HugePageMount { page_bytes } => {
            format!("a hugetlbfs mount for {}", pages(page_bytes))
        }
        Need::TimeZone => "the guest keeps local time, and the time zone".to_owned(),
        Need::Cpus(ids) => format!("a pinned CPU ({})", list(ids)),
        Need::NumaNodes(ids) => format!("a NUMA node ({})", list(ids)),
        Need::Interface(name) => format!("the bridge or interface {name}"),
        Need::Address(address) => format!("the listen address {address}"),
        Need::Port(port) => format!("TCP port {port}"),
        Need::Network(name) => format!("the network {name}"),
        Need::NetworkFilter(name) => format!("the network filter {name}"),
        Need::Pool(name) => format!("the storage pool {name}"),
        Need::PoolVolume { pool, volume } => format!("the volume {volume} of the pool {pool}"),
        Need::Secret(id) => format!("libvirt's secret {id}"),
        Need::File { path, .. } => format!("the file {path}"),
        Need::Directory(path) => format!("the directory {path}"),
        Need::Path(path) => path.clone(),
        Need::Program(name) => format!("the program {name}"),
        Need::Usb { vendor, product } => format!("the USB device {vendor:04x}:{product:04x}"),
    }
}

/// What is wrong with a need, to follow its name.
pub(crate) fn state(need: &Need, lack: &Lack) -> String {
    match (lack, need) {
        (Lack::Missing, _) => "is missing".to_owned(),
        (Lack::Inactive, _) => "is not started".to_owned(),
        (Lack::LostAtBoot, Need::File { .. } | Need::Directory(_)) => {
            "is in a temporary directory".to_owned()
        }
        (Lack::LostAtBoot, Need::HugePages { .. }) => "is not reserved at boot".to_owned(),
        (Lack::LostAtBoot, _) => "has no autostart".to_owned(),
        (Lack::NoLink, _) => "is down or has no carrier".to_owned(),
        (Lack::Unknown, Need::Interface(_)) => "has a state that cannot be read".to_owned(),
        (Lack::Unknown, _) => "cannot be checked".to_owned(),
        (Lack::Differs, _) => "differs between the hosts".to_owned(),
        (Lack::OtherZone { here, home }, _) => {
            let zone = |offsets: &[String]| {
                let mut offsets = offsets.to_vec();
                offsets.dedup();
                offsets.join("/")
            };
            format!("is UTC{} instead of UTC{}", zone(here), zone(home))
        }
        (Lack::Unreachable { directory, .. }, _) => {
            format!("is below {directory}, which QEMU's user may not enter")
        }
        (Lack::InUse, _) => "is in use".to_owned(),
        (Lack::Silent, _) => "is on a filesystem that does not answer".to_owned(),
        (Lack::Rejected(why), _) => format!("is not usable: {why}"),
        (Lack::TooLittle { available }, _) => format!("exceeds the {} available", size(*available)),
        (Lack::Contended { available, wanted }, _) => {
            format!(
                "does not fit beside the other guests: all need {}, and {} are free",
                size(*wanted),
                size(*available)
            )
        }
    }
}

/// The advice for an unmet need that no `virsh` command fixes.
fn manual_step(need: &Need, lack: &Lack, subject: &Subject<'_>) -> String {
    let Subject { node, home, .. } = subject;
    let domain = quoted(subject.domain);
    let define = |kind: &str, name: &str| {
        format!(
            "save `virsh {kind}-dumpxml {}` of the other host as FILE; then, on {node}: virsh {kind}-define FILE",
            quoted(name)
        )
    };
    match (need, lack) {
        (Need::File { .. }, Lack::Missing) if subject.offers_copy => {
            format!("to copy it, on {home}: twinadm guest protect {domain} --yes")
        }
        (Need::Directory(_), Lack::Missing) if subject.offers_copy => format!(
            "to create it with its owner and mode, on {home}: twinadm guest protect {domain} --yes"
        ),
        (Need::Directory(path), Lack::Missing) => format!("on {node}: mkdir -p {}", quoted(path)),
        (Need::File { .. }, Lack::LostAtBoot) => {
            "move it to a lasting directory, and name that in the guest".to_owned()
        }
        (Need::File { path, .. }, Lack::Differs) if subject.offers_copy => format!(
            "on {node}: mv --backup=numbered {} {}; then, on {home}: twinadm guest protect {domain} --yes",
            quoted(path),
            quoted(&format!("{path}.old"))
        ),
        (Need::Directory(_), Lack::LostAtBoot) => {
            format!("let {node} create it at boot, by a line in /etc/tmpfiles.d/")
        }
        (_, Lack::Unreachable { directory, uid }) => {
            format!("on {node}: setfacl -m u:{uid}:x {}", quoted(directory))
        }
        (Need::Network(name), _) => define("net", name),
        (Need::NetworkFilter(name), _) => define("nwfilter", name),
        (Need::Pool(name), _) => define("pool", name),
        (Need::Secret(_), _) => {
            format!("give {node} the same secret, by virsh secret-define and secret-set-value")
        }
        (Need::HyperV { .. }, _) => format!(
            "on {home}, remove those features from <hyperv>: virsh edit {domain}; they end with the guest's next start"
        ),
        (Need::TimeZone, _) => {
            format!(
                "on {node}: timedatectl set-timezone ZONE, with the zone that `timedatectl` shows on {home}"
            )
        }
        (Need::HugePageMount { page_bytes }, _) => {
            let option = page_bytes.map_or("defaults".to_owned(), |bytes| {
                format!("pagesize={}K", bytes >> 10)
            });
            format!(
                "on {node}: add `hugetlbfs DIR hugetlbfs {option} 0 0` to /etc/fstab, create and mount DIR, and restart libvirtd"
            )
        }
        (
            Need::HugePages { nodes: Some(_), .. },
            Lack::TooLittle { .. } | Lack::Contended { .. },
        ) => format!(
            "reserve enough on {node}: set nr_hugepages below /sys/devices/system/node/nodeN/hugepages/, also at boot"
        ),
        (Need::HugePages { .. }, _) => format!(
            "reserve enough on {node}: set vm.nr_hugepages in /etc/sysctl.d/ and run sysctl --system, or boot with hugepagesz= and hugepages="
        ),
        (Need::Program("swtpm_setup"), _) => format!("on {node}: apt install swtpm-tools"),
        (Need::Program(name), _) => format!("on {node}: apt install {name}"),
        (Need::Interface(name), Lack::NoLink | Lack::Unknown) => {
            format!("bring {name} up on {node}, and check its cables")
        }
        (_, Lack::Unknown) => format!("let the daemon on {node} read /proc, and call sysinfo"),
        (Need::Port(_), _) => format!("free that port on {node}"),
        (_, Lack::Silent) => format!("repair that mount on {node}"),
        _ => format!("provide it on {node}"),
    }
}

/// The `virsh` command that applies a remedy, if there is one.
fn command(remedy: &Remedy) -> Option<String> {
    remedy_words(remedy).map(|(verb, name)| format!("virsh {verb} {}", quoted(name)))
}

/// A remedy as a step of a plan.
pub(crate) fn step(remedy: &Remedy, node: &str) -> String {
    match remedy {
        Remedy::StartNetwork(name) => format!("start the network {name} on {node}"),
        Remedy::AutostartNetwork(name) => format!("autostart the network {name} on {node}"),
        Remedy::StartPool(name) => format!("start the storage pool {name} on {node}"),
        Remedy::AutostartPool(name) => format!("autostart the storage pool {name} on {node}"),
        Remedy::RefreshPool(name) => format!("refresh the storage pool {name} on {node}"),
        Remedy::CreateDirectory(path) => format!("create the directory {path} on {node}"),
        Remedy::CopyFile(path) => format!("copy {path} to {node}"),
    }
}
