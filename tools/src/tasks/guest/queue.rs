//! Chooses the size of the virtio queue for a guest's replicated disks.
//!
//! On a slow replication link, a long queue fills with large writes, and the guest's small commits (such as an fsync of
//! a database) wait behind them. A short queue bounds that latency, and costs some throughput. `--queue` overrides the
//! automatic choice. Only the definition for the guest's next start is edited.

use replicator::types::NodeId;
use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;
use twinblk_host::config::Config;
use twinblk_host::interfaces::{interface_with, megabits_per_second};
use twinblk_policy::guests::definition::Inventory;
use twinblk_policy::guests::definition::queue::{
    Queue, QueueObstacle, queue_obstacle, queue_of, safe_queue, with_queue,
};

use super::disk::unfit;
use crate::cli::QueueChoice;
use crate::context::Context;

/// Up to this rate, in Mbit/s, the link is slower than any SSD.
const SLOW_LINK_MAX: u32 = 2500;

/// The inputs for the choice of queue sizes: `--queue`, and the speed of the replication link.
pub(crate) struct QueuePolicy {
    choice: QueueChoice,
    /// The link's rate in Mbit/s, if it is known to be slow.
    pub(crate) slow_link: Option<u32>,
}

/// A definition after [`QueuePolicy::fit`].
#[derive(Debug, Default)]
pub(crate) struct Fitted {
    pub(crate) xml: String,
    /// The disks that have got a short queue.
    pub(crate) shortened: Vec<String>,
    /// The disks that should have one, and cannot.
    skipped: Vec<(String, QueueObstacle)>,
}

impl QueuePolicy {
    /// Reads the link's speed from the local interface that has a data node's first address.
    pub(crate) fn new(config: &Config, choice: QueueChoice) -> Self {
        let nodes = [NodeId::A, NodeId::B];
        let interface = |id| interface_with(config.node(id)?.addresses.first()?.ip());
        let interface = nodes.into_iter().find_map(interface);
        let rate = interface.and_then(|name| megabits_per_second(&name));
        Self {
            choice,
            slow_link: rate.filter(|rate| *rate <= SLOW_LINK_MAX),
        }
    }

    /// Sets the queue sizes of the disks `targets` in the domain `xml`.
    ///
    /// `before` is the domain's XML from before the disks' storage was changed, or empty. A disk that had a shortened
    /// queue there gets one again, even if the link is not known to be slow.
    pub(crate) fn fit(&self, before: &str, xml: &str, targets: &[String]) -> Fitted {
        let mut fitted = Fitted {
            xml: xml.to_owned(),
            ..Fitted::default()
        };
        for target in targets {
            let wants_short = self.slow_link.is_some()
                || queue_of(before, target).is_some_and(Queue::is_shortened);
            // `Queue::Custom` is an explicit size that `Auto` leaves alone later. `Auto` only fills in a size that is
            // not set, and takes the shortest one that is known to be safe for this guest.
            let (queue, obstacle) = match (self.choice, queue_of(xml, target)) {
                (QueueChoice::Long, Some(_)) => (Queue::Custom, None),
                (QueueChoice::Short, now) if now != Some(Queue::Short) => (Queue::Short, None),
                (QueueChoice::Auto, None | Some(Queue::Unset)) if wants_short => (
                    safe_queue(xml, target),
                    queue_obstacle(xml, target, targets),
                ),
                _ => continue,
            };
            let new = match obstacle {
                Some(obstacle) => Err(obstacle),
                None => with_queue(&fitted.xml, target, queue).ok_or(QueueObstacle::Bus),
            };
            match new {
                Ok(new) => {
                    fitted.xml = new;
                    (fitted.shortened).extend(queue.is_shortened().then(|| target.clone()));
                }
                Err(obstacle) => fitted.skipped.push((target.clone(), obstacle)),
            }
        }
        fitted
    }

    /// Refuses `--queue short` if none of the `targets` can have it.
    pub(crate) fn check(&self, fitted: &Fitted, targets: &[String]) -> Result<(), ErrorReport> {
        let all_skipped =
            self.choice == QueueChoice::Short && fitted.skipped.len() == targets.len();
        let Some((target, obstacle)) = fitted.skipped.first().filter(|_| all_skipped) else {
            return Ok(());
        };
        let what = format!("{target} cannot have a short queue");
        Err(unfit(&what, &obstacle.to_string()).next("change that, or omit --queue"))
    }

    /// Says what was chosen and why, and how to choose otherwise.
    pub(crate) fn lines(&self, fitted: &Fitted) -> Vec<String> {
        let domain = Inventory::of(&fitted.xml).unwrap_or_default().name;
        let (subject, when, undo) = match domain.as_str() {
            "" => (String::new(), "", "add".to_owned()),
            name => (
                format!("{name}: "),
                " from the next start on",
                format!("twinadm guest transport {}", quoted(name)),
            ),
        };
        let mut lines = Vec::new();
        if !fitted.shortened.is_empty() {
            let link = self
                .slow_link
                .map(|rate| format!(" on this link of {rate} Mbit/s"));
            lines.push(format!(
                "{subject}the queue of {} is short{when}, so that commits do not wait behind large writes{}",
                fitted.shortened.join(", "),
                link.unwrap_or_default()
            ));
            let is_medium = |target: &String| queue_of(&fitted.xml, target) == Some(Queue::Medium);
            if fitted.shortened.iter().any(is_medium) {
                lines.push(format!("{subject}if it runs Linux, a still shorter queue cuts the wait further: {undo} --queue short"));
            }
            // In these cases nothing has checked that the guest can work with a short queue, so name those that cannot.
            let is_unchecked = domain.is_empty() || self.choice == QueueChoice::Short;
            let unfit =
                is_unchecked.then_some(", for OpenBSD, or for a machine type before QEMU 5.0");
            lines.push(format!(
                "{subject}for the highest throughput{}: {undo} --queue long",
                unfit.unwrap_or_default()
            ));
        }
        let skipped = fitted.skipped.iter();
        lines.extend(skipped.map(|(target, why)| format!("{subject}{target} has a long queue, in which commits wait behind large writes: {why}")));
        lines
    }

    pub(crate) fn tell(&self, context: &Context, fitted: &Fitted) {
        for line in self.lines(fitted) {
            context.tell_result(&line);
        }
    }
}

/// A message that names the queue attributes which a disk loses when it moves from a volume to other storage. The
/// administrator may have set them by hand. `None` if its queue is not shortened.
pub(crate) fn removal_note(definition: &str, target: &str) -> Option<String> {
    queue_of(definition, target).filter(|queue| queue.is_shortened())?;
    let after = with_queue(definition, target, Queue::Unset)?;
    let mut lost = Vec::from_iter(
        definition
            .split([' ', '/', '>'])
            .filter(|word| word.contains('=')),
    );
    for kept in after.split([' ', '/', '>']) {
        if let Some(at) = lost.iter().position(|word| *word == kept) {
            lost.remove(at);
        }
    }
    let name = Inventory::of(definition).unwrap_or_default().name;
    Some(format!(
        "{name}: {target} loses the short queue for a slow link ({}) as it leaves its volume; if you had set that yourself, put it back: virsh edit {}",
        lost.join(" "),
        quoted(&name)
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Endpoint, backing_of_path, driver, tests::nbd as export, with_storage};
    use super::*;
    use QueueChoice::{Auto, Long, Short};

    const SHORT: &str = " queue_size='16' queues='1'";

    fn fit(choice: QueueChoice, is_slow: bool, before: &str, xml: &str) -> Fitted {
        let policy = QueuePolicy {
            choice,
            slow_link: is_slow.then_some(1000),
        };
        policy.fit(before, xml, &["a".to_owned()])
    }

    fn disk(bus: &str, attributes: &str) -> String {
        format!(
            "<disk type='network'><driver{attributes}/><source/><target dev='a' bus='{bus}'/></disk>"
        )
    }

    fn scsi(driver: &str) -> String {
        let disk = disk("scsi", "");
        format!(
            "{disk}<controller type='scsi' index='0' model='virtio-scsi'>{driver}<address/></controller>"
        )
    }

    #[test]
    fn only_an_option_replaces_what_the_administrator_has_set() {
        for (choice, is_slow, old, new) in [
            (Auto, false, "", ""),
            (Auto, true, "", SHORT),
            (Auto, false, SHORT, SHORT),
            (Auto, true, " queue_size='256'", " queue_size='256'"),
            (Auto, true, " queues='4'", " queues='4' queue_size='16'"),
            (Short, false, " queue_size='64'", SHORT),
            (Long, true, SHORT, " queue_size='256'"),
            (Long, true, " queues='1'", " queues='1' queue_size='256'"),
        ] {
            let old = disk("virtio", old);
            assert_eq!(fit(choice, is_slow, &old, &old).xml, disk("virtio", new));
        }
        let auto = |xml: String| fit(Auto, true, "", &xml).xml;
        assert_eq!(
            auto(scsi("")),
            scsi("<driver cmd_per_lun='32' max_sectors='1024'/>")
        );
        let system = |id| {
            auto(format!(
                "<domain><metadata><os id='{id}'/></metadata>{}</domain>",
                disk("virtio", "")
            ))
        };
        assert!(system("http://debian.org/debian/12").contains(SHORT));
        let unknown = system("http://libosinfo.org/unknown");
        assert!(unknown.contains("queue_size='32' queues='1'"));
        assert!(fit(Short, true, "", &unknown).xml.contains(SHORT));
        let threads = disk("virtio", "").replace("<driver/>", "<driver><iothreads/></driver>");
        assert!(auto(threads).contains("<driver queue_size='16'>"));
    }

    #[test]
    fn a_guest_that_a_short_queue_could_hurt_keeps_its_own() {
        use QueueObstacle::*;
        let virtio = disk("virtio", "");
        let machine = |name| format!("<os><type machine='{name}'/></os>{virtio}");
        let system = |id| format!("<metadata><libosinfo:os id='{id}'/></metadata>{virtio}");
        let beside = |device| scsi("") + device;
        for (xml, obstacle) in [
            (disk("sata", ""), Some(Bus)),
            (scsi("").replace("virtio-scsi", "lsilogic"), Some(Bus)),
            (machine("pc-i440fx-4.2"), Some(OldMachine)),
            (machine("pc-q35-focal"), Some(OldMachine)),
            (machine("pc-q35-10.0"), None),
            (system("http://openbsd.org/openbsd/7.4"), Some(Driver)),
            (system("http://microsoft.com/win/11"), Some(Driver)),
            (format!("<hyperv/>{virtio}"), Some(Driver)),
            (
                virtio.replace("<source", &format!("<source path='{:97}'", "/")),
                Some(SocketPath),
            ),
            (system("http://debian.org/debian/12"), None),
            (
                "<os><type arch='aarch64'/></os>".to_owned()
                    + &virtio.replace("network", "vhostuser"),
                Some(Driver),
            ),
            (beside("<hostdev type='scsi'/>"), Some(SharedController)),
            (
                beside("<disk><target bus='scsi'/></disk>"),
                Some(SharedController),
            ),
            (
                beside("<disk><target bus='scsi'/><address controller='1'/></disk>"),
                None,
            ),
            (
                beside("<disk device='cdrom'><target bus='scsi'/></disk>"),
                None,
            ),
        ] {
            let fitted = fit(Auto, true, "", &xml);
            assert_eq!(
                fitted.skipped.first().map(|skipped| skipped.1),
                obstacle,
                "{xml}"
            );
            assert_eq!(fitted.xml == xml, obstacle.is_some());
        }
    }

    #[test]
    fn a_short_queue_follows_the_transport_and_ends_with_the_volume() {
        let (socket, raw) = (Path::new("/run/vhost/db.sock"), || driver("raw", ""));
        let switch = |old: &str, backing| {
            fit(Auto, false, old, &with_storage(old, "a", &backing).unwrap()).xml
        };
        let nbd = disk("virtio", SHORT);
        let vhost = switch(&nbd, Endpoint::VhostUser(socket.into()).backing("raw", ""));
        assert!(vhost.contains("queue_size='32'") && vhost.contains("db.sock+short.sock"));
        assert!(switch(&vhost, export("/db").backing("raw", "")).contains(SHORT));
        assert!(!fit(Long, true, "", &vhost).xml.contains("short"));
        // The usual socket allows requests that would not fit a short queue.
        let file = with_storage(&nbd, "a", &backing_of_path(socket, raw())).unwrap();
        let note = removal_note(&nbd, "a").unwrap();
        assert!(note.contains(&format!("({})", SHORT.trim())), "{note}");
        assert_eq!(
            removal_note(&disk("virtio", " queue_size='256'"), "a"),
            None
        );
        assert!(!file.contains("queue") && !file.contains("short"), "{file}");
    }
}
