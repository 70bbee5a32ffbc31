//! Reads and sets the queue depth of a disk in a guest's *definition*, its libvirt domain XML.
//!
//! A Linux guest holds a flush behind the writeback that is already in its disk's queue. With QEMU's defaults,
//! replicating that writeback takes most of a second at 1 Gbit/s, before the daemon even sees the flush. So on a slow
//! replication link the queue must hold fewer bytes. A disk is identified by its `target`, its name in the guest, and a
//! *volume* is a replicated disk.
//!
//! Invariant: the definition alone decides which device a guest sees. QEMU asks a vhost-user server for its request
//! limits before it tells the server the queue's size. So the daemon cannot derive the limits from that size, and
//! offers the small limits on a second socket.

use roxmltree::Node;

use super::edit::{edited, set_attribute};
use super::xml::{Tree, child, read, target_of, value_in};
use super::{Source, VHOST_USER};

/// Appended to the path of a volume's usual vhost-user socket to name its socket for a short queue. A search for the
/// usual path in a command line thus finds both sockets, as does a rule for `*.sock`. No resource has a `+` in its
/// name.
pub const SHORT_SOCKET_SUFFIX: &str = "+short.sock";

/// The number of segments in a request, and the bytes in each, on that socket. OpenBSD needs 17 segments, and Windows
/// needs as many for 64 KiB. Running guests have read these values: other ones need another socket.
pub const SHORT_SEGMENT_LIMITS: (u32, u32) = (17, 8 << 10);

/// The length of [`Queue::Medium`]. QEMU allows a request two segments fewer.
const MEDIUM_LEN: &str = "32";

/// Parts of the names of machine types before QEMU 5.0, whose disks offer 126 segments however short their queue is.
const OLD_MACHINES: &str = "-0. -1. -2. -3. -4. rhel6 rhel7 rhel8.0 rhel8.1. rhel8.2 \
                            trusty wily xenial yakkety zesty artful bionic cosmic disco eoan focal";

/// Parts of libosinfo's ids of operating systems other than Linux.
const OTHER_SYSTEMS: [&str; 4] = ["bsd", "microsoft.com/win", "solaris", "haiku"];

/// The longest path of a Unix socket that the kernel accepts, in bytes.
const SOCKET_PATH_MAX: usize = 107;

/// What a definition says about a disk's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// Nothing, so QEMU's default applies.
    Unset,
    /// The values for a slow link.
    Short,
    /// The shortest queue over NBD that OpenBSD accepts, for a guest whose operating system is unknown.
    Medium,
    /// Another length. [`with_queue`] writes QEMU's default, which records that the administrator wants it.
    Custom,
}

impl Queue {
    /// Whether it is one of those for a slow link.
    pub fn is_shortened(self) -> bool {
        matches!(self, Self::Short | Self::Medium)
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

/// The kind of virtual device whose settings bound a disk's queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Device {
    Virtio,
    VhostUser,
    ScsiController,
}

impl Device {
    /// The attributes of its `<driver>` for a short queue, of which the first is the length; and QEMU's default length.
    fn settings(self) -> ([(&'static str, &'static str); 2], &'static str) {
        match self {
            Self::Virtio => ([("queue_size", "16"), ("queues", "1")], "256"),
            Self::VhostUser => ([("queue_size", "32"), ("queues", "1")], "128"),
            Self::ScsiController => ([("cmd_per_lun", "32"), ("max_sectors", "1024")], "128"),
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
        let ([(name, short), (other, short_value)], _) = self.settings();
        let socket = value_in(element, "source", "path").unwrap_or_default();
        match value_in(element, "driver", name) {
            _ if socket.ends_with(SHORT_SOCKET_SUFFIX) => Queue::Short,
            Some(length) if length == short && self != Self::VhostUser => Queue::Short,
            Some(MEDIUM_LEN)
                if self == Self::Virtio
                    && value_in(element, "driver", other) == Some(short_value) =>
            {
                Queue::Medium
            }
            Some(_) => Queue::Custom,
            None => Queue::Unset,
        }
    }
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

/// The queue that `target` gets on a slow link, unless it has a [`queue_obstacle`]. That is the short one, except for a
/// virtio disk over NBD in a guest whose operating system is unknown and that has no such short queue yet. A fragment
/// of disks without a `<domain>` gets the short queue, since the administrator tries it at once.
pub fn safe_queue(domain: &str, target: &str) -> Queue {
    let may_refuse_short_queue = |tree: &Tree<'_>| {
        let is_short = |disk| {
            Device::Virtio.queue(disk) == Queue::Short && value_in(disk, "source", "path").is_none()
        };
        matches!(Device::of(tree, target), Some((Device::Virtio, _)))
            && child(tree.top, "domain").is_some()
            && system_id(tree).is_none()
            && !tree.elements("disk").any(is_short)
    };
    match read(domain, may_refuse_short_queue) {
        Ok(false) => Queue::Short,
        _ => Queue::Medium,
    }
}

/// The path of a volume's usual vhost-user socket, given either of its two.
pub fn usual_socket(socket: &str) -> &str {
    socket.strip_suffix(SHORT_SOCKET_SUFFIX).unwrap_or(socket)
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
        let is_not_linux =
            system_id(tree).is_some_and(is_other) || tree.elements("hyperv").next().is_some();
        let socket = value_in(element, "source", "path").unwrap_or_default();
        // A SCSI controller's limits apply to all of its devices. Find those that are not replicated, and would be
        // slowed down for nothing.
        let disks = tree.elements("disk").filter(|disk| {
            let source = child(*disk, "source").and_then(Source::of);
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
            _ if socket.len() + SHORT_SOCKET_SUFFIX.len() > SOCKET_PATH_MAX => {
                Some(QueueObstacle::SocketPath)
            }
            // Linux refuses segments that are smaller than its pages.
            Device::VhostUser => (!system("arch")?.contains("86")).then_some(QueueObstacle::Driver),
            Device::Virtio => is_old(system("machine")?).then_some(QueueObstacle::OldMachine),
            Device::ScsiController => is_shared.then_some(QueueObstacle::SharedController),
        }
    };
    read(domain, find).ok()?
}

/// The domain with this queue for the disk `target`; `None` if its bus has no such setting. Only the length replaces a
/// value of the administrator.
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
        let ([(length, short), (other, short_value)], default) = device.settings();
        let driver = child(element, "driver")?;
        let set = |name, value| Some(set_attribute(tree, driver, name, value));
        let remove = |name| {
            let range = tree.locate(driver.attribute_node(name)?.range());
            Some((range.start - 1..range.end, String::new()))
        };
        let length = match queue {
            Queue::Unset => remove(length),
            Queue::Short => set(length, short),
            Queue::Medium => set(length, MEDIUM_LEN),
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
        let socket = child(element, "source").and_then(|source| {
            let mut path = usual_socket(source.attribute("path")?).to_owned();
            path.extend((queue == Queue::Short).then_some(SHORT_SOCKET_SUFFIX));
            Some(set_attribute(tree, source, "path", &path))
        });
        Some([length, other, socket].into_iter().flatten().collect())
    })
}
