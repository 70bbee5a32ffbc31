//! Reads and sets the queue depth of a disk in a guest's *definition*, its libvirt domain XML.
//!
//! A Linux guest holds a flush behind the writeback that is already in its disk's queue. With QEMU's defaults,
//! replicating that writeback takes most of a second at 1 Gbit/s, before the daemon even sees the flush. So the queue
//! must hold fewer bytes; `queue_length.rs` says how many. A disk is identified by its `target`, its name in the guest,
//! and a *volume* is a replicated disk.
//!
//! A short queue takes two attributes of a `<driver>`: the length, and a second one that limits the number of queues or
//! the size of requests. A vhost-user disk must also use its volume's *short* socket ([`SocketKind`]), on which twinblk
//! asks the guest for small requests. [`Link`] is the speed and latency of the replication link.

use roxmltree::Node;

use super::cache::CacheMode;
use super::edit::{edited, set_attribute};
use super::queue_length::{Device, Link, queue_length};
use super::socket::SocketKind;
use super::xml::{Tree, child, read, target_of, value_in};
use super::{Source, VHOST_USER};

/// Parts of the names of machine types before QEMU 5.0, whose disks offer 126 segments however short their queue is.
const OLD_MACHINES: &str = "-0. -1. -2. -3. -4. rhel6 rhel7 rhel8.0 rhel8.1. rhel8.2 \
                            trusty wily xenial yakkety zesty artful bionic cosmic disco eoan focal";

/// Parts of libosinfo's ids of operating systems other than Linux.
const OTHER_SYSTEMS: [&str; 4] = ["bsd", "microsoft.com/win", "solaris", "haiku"];

/// What a definition says about a disk's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// The definition sets no length, so QEMU's default applies.
    Unset,
    /// The definition has twinblk's settings for a short queue of this length.
    Short(u16),
    /// The definition has a length that twinblk has not chosen. For this variant [`with_queue`] writes QEMU's default
    /// explicitly, to record that the administrator wants no short queue.
    Custom,
}

impl Queue {
    /// The shortest queue of any device. [`with_queue`] raises it to the minimum of the device at hand.
    pub const SHORTEST: Self = Self::Short(16);
    /// The shortest queue that OpenBSD accepts.
    const PORTABLE_LEN: u16 = 32;

    /// Whether twinblk has shortened the queue.
    pub fn is_shortened(self) -> bool {
        matches!(self, Self::Short(_))
    }
}

/// Why a disk gets no short queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueObstacle {
    #[error("only virtio and virtio-scsi disks have such a setting")]
    Bus,
    #[error("its SCSI controller has other disks or devices, too")]
    SharedController,
    #[error("a machine type before QEMU 5.0 allows requests that do not fit a short queue")]
    OldMachine,
    #[error("a short one is tested only with Linux on x86, and some other drivers refuse it")]
    Driver,
    #[error("the path of the socket for a short one would be too long")]
    SocketPath,
}

impl Device {
    /// Two attributes of the device's `<driver>`: the queue length with QEMU's default value, and the second attribute
    /// with the value that it has in a short queue.
    fn settings(self) -> [(&'static str, &'static str); 2] {
        match self {
            Self::Virtio => [("queue_size", "256"), ("queues", "1")],
            Self::VhostUser => [("queue_size", "128"), ("queues", "1")],
            Self::ScsiController => [("cmd_per_lun", "128"), ("max_sectors", "1024")],
        }
    }

    /// The device that has the queue of the disk `target`, and its element.
    fn of<'a>(tree: &Tree<'a>, target: &str) -> Option<(Self, Node<'a, 'a>)> {
        let disk = tree.disk(target)?;
        match value_in(disk, "target", "bus")? {
            _ if disk.attribute("type") == Some(VHOST_USER) => Some((Self::VhostUser, disk)),
            "virtio" => Some((Self::Virtio, disk)),
            "scsi" => Some((Self::ScsiController, controller_of(tree, disk)?)),
            _ => None,
        }
    }

    /// Classifies the queue settings of this device's `element`. A vhost-user disk counts as short only by its socket.
    fn queue<'a>(self, element: Node<'a, 'a>) -> Queue {
        let ([(name, _), (other, short_value)], lengths) = (self.settings(), self.lengths());
        let text = value_in(element, "driver", name);
        let length = text.and_then(|text| text.parse::<u16>().ok());
        let has_other = value_in(element, "driver", other) == Some(short_value);
        match (self, length) {
            (Self::VhostUser, _) if SocketKind::of(socket_of(element)).is_short => {
                Queue::Short(length.unwrap_or(lengths[0]))
            }
            // The shortest length counts as twinblk's by itself. A longer one does only together with the second
            // attribute.
            (Self::Virtio | Self::ScsiController, Some(length))
                if length == lengths[0] || has_other && lengths.contains(&length) =>
            {
                Queue::Short(length)
            }
            _ => text.map_or(Queue::Unset, |_| Queue::Custom),
        }
    }
}

/// The path of a vhost-user disk's socket; empty for any other device.
fn socket_of<'a>(element: Node<'a, 'a>) -> &'a str {
    value_in(element, "source", "path").unwrap_or_default()
}

/// The path of the same volume's short or ordinary socket, with the cache mode of `socket`. `None` if that path is too
/// long for a Unix socket.
fn socket_for(socket: &str, is_short: bool) -> Option<String> {
    let cache = SocketKind::of(socket).cache;
    SocketKind { is_short, cache }.beside(socket)
}

/// The controller of a SCSI device, if that is virtio-scsi.
fn controller_of<'a>(tree: &Tree<'a>, device: Node<'a, 'a>) -> Option<Node<'a, 'a>> {
    let index = value_in(device, "address", "controller").unwrap_or("0");
    tree.elements("controller").find(|controller| {
        let text = |name| controller.attribute(name).unwrap_or_default();
        text("type") == "scsi" && text("index") == index && text("model").starts_with("virtio")
    })
}

/// libosinfo's id of the operating system, which virt-install and virt-manager note in the metadata.
fn system_id<'a>(tree: &Tree<'a>) -> Option<&'a str> {
    let mut systems = tree
        .top
        .descendants()
        .filter(|node| node.has_tag_name("os"));
    systems
        .find_map(|node| node.attribute("id"))
        .filter(|id| !id.contains("unknown"))
}

/// The queue that suits the disk `target` on `link`, or the shortest safe one if the link is unknown. `None` if the
/// disk's bus has no such setting. The caller checks [`queue_obstacle`] separately.
///
/// A guest whose operating system is unknown may be OpenBSD, and gets a queue that OpenBSD accepts. There are two
/// exceptions. If one of its disks has [`Queue::SHORTEST`] already, it evidently copes with that. And bare `<disk>`
/// elements without a `<domain>` are assumed to be for Linux, since the administrator tries them at once.
pub fn fitting_queue(domain: &str, target: &str, link: Option<Link>) -> Option<Queue> {
    let fit = |tree: &Tree<'_>| {
        let (device, _) = Device::of(tree, target)?;
        let cache = CacheMode::of(tree.disk(target)?);
        let length = link.map_or(Some(device.lengths()[0]), |link| {
            queue_length(device, link, cache)
        });
        let is_shortest = |disk| Device::Virtio.queue(disk) == Queue::SHORTEST;
        let may_be_openbsd = child(tree.top, "domain").is_some()
            && system_id(tree).is_none()
            && !tree.elements("disk").any(is_shortest);
        Some(match length {
            None => Queue::Unset,
            Some(length) if may_be_openbsd => Queue::Short(length.max(Queue::PORTABLE_LEN)),
            Some(length) => Queue::Short(length),
        })
    };
    read(domain, fit).ok()?
}

/// The queue of the disk `target`; `None` if its bus has no such setting.
pub fn queue_of(domain: &str, target: &str) -> Option<Queue> {
    let queue =
        |tree: &Tree<'_>| Device::of(tree, target).map(|(device, element)| device.queue(element));
    read(domain, queue).ok()?
}

/// What in the definition advises against a short queue for `target`. The disks `volumes` count as replicated.
pub fn queue_obstacle(domain: &str, target: &str, volumes: &[String]) -> Option<QueueObstacle> {
    let find = |tree: &Tree<'_>| {
        let (device, element) = Device::of(tree, target)?;
        let system = |name| value_in(tree.elements("os").next()?, "type", name);
        let is_old = |machine: &str| OLD_MACHINES.split(' ').any(|part| machine.contains(part));
        let is_other = |id: &str| OTHER_SYSTEMS.iter().any(|part| id.contains(part));
        // Hyper-V features indicate Windows.
        let is_not_linux =
            system_id(tree).is_some_and(is_other) || tree.elements("hyperv").next().is_some();
        // A SCSI controller's limits apply to all of its devices. Find those that are not replicated, and would be
        // slowed down for nothing.
        let disks = tree.elements("disk").filter(|disk| {
            let source = Source::within(*disk);
            value_in(*disk, "target", "bus") == Some("scsi")
                && disk.attribute("device") != Some("cdrom")
                && !matches!(source, Some(Source::Export { .. }))
                && volumes.iter().all(|own| target_of(*disk) != Some(own))
        });
        let is_scsi = |device: &Node<'_, '_>| device.attribute("type") == Some("scsi");
        let mut others = disks.chain(tree.elements("hostdev").filter(is_scsi));
        let is_shared = others.any(|other| controller_of(tree, other) == Some(element));
        match device {
            _ if is_not_linux => Some(QueueObstacle::Driver),
            _ if socket_for(socket_of(element), /* is_short */ true).is_none() => {
                Some(QueueObstacle::SocketPath)
            }
            // The short socket limits the size of segments, and Linux refuses segments that are smaller than its pages.
            // Only on x86 are the pages known to be small enough.
            Device::VhostUser => (!system("arch")?.contains("86")).then_some(QueueObstacle::Driver),
            Device::Virtio => is_old(system("machine")?).then_some(QueueObstacle::OldMachine),
            Device::ScsiController => is_shared.then_some(QueueObstacle::SharedController),
        }
    };
    read(domain, find).ok()?
}

/// The domain with this queue for the disk `target`; `None` if its bus has no such setting. The length is always
/// replaced, but an existing value of the second attribute is kept.
pub fn with_queue(domain: &str, target: &str, queue: Queue) -> Option<String> {
    // The first pass only makes sure that the device has a `<driver>` element.
    let domain = edited(domain, |tree| {
        let (_, element) = Device::of(tree, target)?;
        let first = tree.locate(element.first_element_child()?.range()).start;
        let lacks_driver = child(element, "driver").is_none();
        Some(Vec::from_iter(
            lacks_driver.then(|| (first..first, "<driver/>".to_owned())),
        ))
    })?;
    edited(&domain, |tree| {
        let (device, element) = Device::of(tree, target)?;
        let [(length, default), (other, short_value)] = device.settings();
        let driver = child(element, "driver")?;
        let set = |name, value: &str| Some(set_attribute(tree, driver, name, value));
        let remove = |name| {
            let range = tree.locate(driver.attribute_node(name)?.range());
            Some((range.start - 1..range.end, String::new()))
        };
        let length = match queue {
            Queue::Unset => remove(length),
            Queue::Short(short) => set(length, &short.max(device.lengths()[0]).to_string()),
            Queue::Custom => set(length, default),
        };
        let other = match (queue.is_shortened(), driver.attribute(other)) {
            // Each of several I/O threads needs a queue.
            (true, None) if child(driver, "iothreads").is_none() => set(other, short_value),
            (true, _) => None,
            // When a short queue is undone, also remove the second attribute that came with it.
            (_, old) if old == Some(short_value) && device.queue(element).is_shortened() => {
                remove(other)
            }
            _ => None,
        };
        let socket = match socket_of(element) {
            "" => None,
            old => {
                let (source, path) = (
                    child(element, "source")?,
                    socket_for(old, queue.is_shortened())?,
                );
                Some(set_attribute(tree, source, "path", &path))
            }
        };
        Some([length, other, socket].into_iter().flatten().collect())
    })
}
