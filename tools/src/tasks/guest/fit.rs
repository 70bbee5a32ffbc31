//! Fits a guest's replicated disks to their replication: the length of their queue, and whether they have a write
//! cache.
//!
//! A long queue fills with large writes, and the guest's small commits (such as an fsync of a database) wait behind
//! them. A short queue and a write-through disk each cut that latency. `--queue` and `--cache` override the automatic
//! choice. Only the definition for the guest's next start is edited.
//!
//! Invariant: a volume keeps write-through unless `--cache` asks otherwise, since its guest may be set up not to flush.
//!
//! The *link* is the network connection between the two hosts; its rate and round trip decide how short a queue can be.
//! A *target* is a disk's name in the guest, such as `vda`. libvirt has no attributes for the cache mode and the
//! request size of a vhost-user disk. So the daemon serves each volume on several sockets, and the disk's socket path
//! selects both.

use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;
use twinblk_policy::guests::definition::cache::{CacheMode, cache_of, with_cache};
use twinblk_policy::guests::definition::queue::{
    Queue, QueueObstacle, fitting_queue, queue_obstacle, queue_of, with_queue,
};
use twinblk_policy::guests::definition::{Inventory, Link, disk_of, disk_with};

use super::disk::unfit;
use super::replication::Replication;
use crate::cli::{CacheChoice, QueueChoice};
use crate::context::Context;

/// The inputs for fitting the disks of one resource.
pub(crate) struct DiskPolicy {
    /// `--queue`. `None` is like `Auto`, but leaves a queue that is short already as it is.
    queue: Option<QueueChoice>,
    /// `None` if the link's rate is unknown.
    link: Option<Link>,
    /// The mode that the disks get; `None` if they keep theirs.
    pub(crate) cache: Option<CacheMode>,
    /// Whether both daemons are known to have the vhost-user sockets for write-through disks, which older versions
    /// lack.
    has_all_sockets: bool,
}

/// A definition after [`DiskPolicy::fit`].
#[derive(Debug, Default)]
pub(crate) struct Fitted {
    pub(crate) xml: String,
    /// The disks that have got a short queue.
    shortened: Vec<String>,
    /// The disks that should have a short queue but cannot, each with the reason.
    skipped: Vec<(String, QueueObstacle)>,
    /// The disks that have got another cache mode.
    pub(crate) recached: Vec<(String, CacheMode)>,
}

impl DiskPolicy {
    /// The policy that `--queue` and `--cache` ask for. `--queue auto` counts only if the link's rate and round trip
    /// are known.
    pub(crate) fn chosen(
        replication: &Replication,
        resource: &str,
        queue: Option<QueueChoice>,
        cache: Option<CacheChoice>,
    ) -> Self {
        let can_refit = replication.link.is_some() && replication.has_round_trip;
        Self {
            queue: queue.filter(|choice| *choice != QueueChoice::Auto || can_refit),
            link: replication.link,
            cache: cache.and_then(|choice| match choice {
                CacheChoice::Auto => replication.suitable_cache(resource),
                CacheChoice::WriteBack => Some(CacheMode::WriteBack),
            }),
            has_all_sockets: replication.has_all_sockets(resource),
        }
    }

    /// The automatic policy for disks that have just become volumes of `resource`. It may turn write-through on, but
    /// never off (see the invariant).
    pub(crate) fn for_new_volumes(replication: &Replication, resource: &str) -> Self {
        let mut policy = Self::chosen(replication, resource, None, Some(CacheChoice::Auto));
        policy.cache.take_if(|mode| *mode == CacheMode::WriteBack);
        policy
    }

    /// Whether the link or a cache mode is known, to which a disk could be fitted.
    pub(crate) fn may_change_disks(&self) -> bool {
        self.link.is_some() || self.cache.is_some()
    }

    /// Fits the disks `targets` in the domain `xml`.
    ///
    /// `before` is the domain's XML from before the disks' storage was changed, or empty. A disk that had a short queue
    /// there gets one again, even on an unknown link, and one that was write-through stays so.
    pub(crate) fn fit(&self, before: &str, xml: &str, targets: &[String]) -> Fitted {
        let mut fitted = Fitted {
            xml: xml.to_owned(),
            ..Fitted::default()
        };
        for target in targets {
            // The queue depends on the cache mode.
            self.fit_cache(&mut fitted, before, target);
            self.fit_queue(&mut fitted, before, target, targets);
        }
        fitted
    }

    /// Gives the disk the policy's cache mode, or else the one that it had `before`. A vhost-user disk becomes
    /// write-through only if both hosts have the socket for that, since the guest must be able to start on either.
    fn fit_cache(&self, fitted: &mut Fitted, before: &str, target: &str) {
        let Some(mut mode) = cache_of(&fitted.xml, target) else {
            return;
        };
        let old = cache_of(before, target).unwrap_or(mode);
        let wanted = self.cache.unwrap_or(old);
        let is_served = wanted == CacheMode::WriteBack
            || self.has_all_sockets
            || disk_of(&fitted.xml, target).is_some_and(|disk| !disk.is_vhost_user);
        if wanted != mode
            && is_served
            && let Some(new) = with_cache(&fitted.xml, target, wanted)
        {
            (fitted.xml, mode) = (new, wanted);
        }
        (fitted.recached).extend((mode != old).then(|| (target.to_owned(), mode)));
    }

    /// Sets the queue length of one disk, and records in `fitted` whether it was shortened, or why it could not be.
    ///
    /// `--queue long` and `--queue short` are obeyed even if the definition advises against a short queue (the
    /// `obstacle`). `--queue auto` recomputes a short queue for the present link. A queue without a setting is fitted
    /// if the link is known, or if it was short `before`. Any other queue stays as it is.
    fn fit_queue(&self, fitted: &mut Fitted, before: &str, target: &str, targets: &[String]) {
        let xml = &fitted.xml;
        // `None` means that the disk's bus has no queue setting.
        let now = queue_of(xml, target);
        let was_short = queue_of(before, target).is_some_and(Queue::is_shortened);
        let obstacle = queue_obstacle(xml, target, targets);
        // `Queue::Custom` is an explicit size that `Auto` leaves alone later.
        let (queue, obstacle) = match (self.queue, now) {
            (Some(QueueChoice::Long), Some(_)) => (Some(Queue::Custom), None),
            (Some(QueueChoice::Short), _) => (Some(Queue::SHORTEST), None),
            (Some(QueueChoice::Auto), Some(Queue::Short(_))) if obstacle.is_none() => {
                (fitting_queue(xml, target, self.link), None)
            }
            (None | Some(QueueChoice::Auto), None | Some(Queue::Unset))
                if self.link.is_some() || was_short =>
            {
                let queue = fitting_queue(xml, target, self.link);
                (queue, obstacle.filter(|_| queue != Some(Queue::Unset)))
            }
            _ => return,
        };
        let new = queue.and_then(|queue| with_queue(xml, target, queue));
        match (obstacle, new) {
            (None, Some(new)) => {
                let after = queue_of(&new, target);
                if after != now || queue == Some(Queue::Custom) {
                    fitted.xml = new;
                    let is_short = after.is_some_and(Queue::is_shortened);
                    fitted.shortened.extend(is_short.then(|| target.to_owned()));
                }
            }
            (obstacle, _) => {
                // If the edit itself has failed on a bus that has a queue setting, the path of the vhost-user socket
                // for a short queue would be too long.
                let obstacle = obstacle
                    .or(now.map(|_| QueueObstacle::SocketPath))
                    .unwrap_or(QueueObstacle::Bus);
                fitted.skipped.push((target.to_owned(), obstacle));
            }
        }
    }

    /// Refuses a result in which a disk has lost write-through although the policy did not ask for that. Also refuses
    /// `--queue short` if none of the `targets` can have a short queue.
    pub(crate) fn check(&self, fitted: &Fitted, targets: &[String]) -> Result<(), ErrorReport> {
        let mut changes = fitted.recached.iter();
        if let Some((target, _)) = changes.find(|(_, mode)| Some(*mode) != self.cache) {
            let why = "the other host is not known to serve that over vhost-user";
            return Err(unfit(&format!("{target} cannot stay write-through"), why)
                .next("connect both replicas, with this version on both hosts")
                .next("or, if the guest flushes its disks, add --cache write-back"));
        }
        let all_skipped =
            self.queue == Some(QueueChoice::Short) && fitted.skipped.len() == targets.len();
        let Some((target, obstacle)) = fitted.skipped.first().filter(|_| all_skipped) else {
            return Ok(());
        };
        let what = format!("{target} cannot have a short queue");
        Err(unfit(&what, &obstacle.to_string()).next("change that, or omit --queue"))
    }

    /// Says what was chosen and why, and how to choose otherwise.
    pub(crate) fn lines(&self, fitted: &Fitted) -> Vec<String> {
        let domain = Inventory::of(&fitted.xml).unwrap_or_default().name;
        // The XML has no domain name if it consists of bare `<disk>` elements, which are printed for the user.
        let (subject, when, undo) = match domain.as_str() {
            "" => (String::new(), "", "add".to_owned()),
            name => (
                format!("{name}: "),
                " from the next start on",
                format!("twinadm guest transport {}", quoted(name)),
            ),
        };
        let told = |(target, mode): &(String, CacheMode)| match mode {
            CacheMode::WriteThrough => format!(
                "{subject}{target} is write-through{when}: neither replica has a write cache, so the guest need not flush"
            ),
            CacheMode::WriteBack => {
                format!("{subject}{target} has a write cache{when}, which the guest must flush")
            }
        };
        let mut lines = Vec::from_iter(fitted.recached.iter().map(told));
        if !fitted.shortened.is_empty() {
            let link = (self.link).map(|link| format!(" on this link of {}", link_text(link)));
            lines.push(format!(
                "{subject}the queue of {} is short{when}, so that commits do not wait behind large writes{}",
                fitted.shortened.join(", "),
                link.unwrap_or_default()
            ));
            // A guest with an unknown operating system may be OpenBSD, and so gets a somewhat longer queue.
            // `fitting_queue` assumes Linux for a bare `<disk>` element, which shows whether Linux would get less.
            let is_cautious = |target: &String| {
                let alone = disk_with(&fitted.xml, target).unwrap_or_default();
                fitting_queue(alone, target, self.link) == Some(Queue::SHORTEST)
                    && queue_of(&fitted.xml, target) != Some(Queue::SHORTEST)
            };
            if fitted.shortened.iter().any(is_cautious) {
                lines.push(format!("{subject}if it runs Linux, a still shorter queue cuts the wait further: {undo} --queue short"));
            }
            // In these cases nothing has checked that the guest can work with a short queue, so name those that cannot.
            let is_unchecked = domain.is_empty() || self.queue == Some(QueueChoice::Short);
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

/// The rate of a link, and its round trip if that is more than a cable's.
pub(crate) fn link_text(link: Link) -> String {
    match (link.megabits_per_second, link.round_trip.as_millis()) {
        (rate, 0) => format!("{rate} Mbit/s"),
        (rate, millis) => format!("{rate} Mbit/s with a round trip of {millis} ms"),
    }
}

/// The notes for a disk that leaves its volume for other storage, and loses the settings that were fitted to it.
pub(crate) fn removal_notes(definition: &str, target: &str) -> Vec<String> {
    let name = Inventory::of(definition).unwrap_or_default().name;
    let cache = (cache_of(definition, target) == Some(CacheMode::WriteThrough)).then(|| {
        format!(
            "{name}: {target} was write-through; check that its cache mode suits its new storage: virsh edit {}",
            quoted(&name)
        )
    });
    let queue = lost_queue_note(definition, target, &name);
    queue.into_iter().chain(cache).collect()
}

/// Names the queue attributes that the disk loses, which the administrator may have set by hand. `None` if its queue is
/// not shortened.
fn lost_queue_note(definition: &str, target: &str, name: &str) -> Option<String> {
    queue_of(definition, target).filter(|queue| queue.is_shortened())?;
    let after = with_queue(definition, target, Queue::Unset)?;
    let words = definition.split([' ', '/', '>']);
    let mut lost = Vec::from_iter(words.filter(|word| word.contains('=')));
    for kept in after.split([' ', '/', '>']) {
        if let Some(at) = lost.iter().position(|word| *word == kept) {
            lost.remove(at);
        }
    }
    Some(format!(
        "{name}: {target} loses the short queue for the link ({}) as it leaves its volume; if you had set that yourself, put it back: virsh edit {}",
        lost.join(" "),
        quoted(name)
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::super::{Endpoint, backing_of_path, driver, tests::nbd as export, with_storage};
    use super::*;
    use QueueChoice::{Auto, Long, Short};

    const SHORT: &str = " queue_size='16' queues='1'";

    fn policy(queue: Option<QueueChoice>, link: Option<(u32, u64)>) -> DiskPolicy {
        DiskPolicy {
            queue,
            link: link.map(|(megabits_per_second, millis)| Link {
                megabits_per_second,
                round_trip: Duration::from_millis(millis),
            }),
            cache: None,
            has_all_sockets: true,
        }
    }

    /// `Auto` stands for no `--queue`.
    fn fit(choice: QueueChoice, is_slow: bool, before: &str, xml: &str) -> Fitted {
        let choice = (choice != Auto).then_some(choice);
        policy(choice, is_slow.then_some((1000, 0))).fit(before, xml, &["a".to_owned()])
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
        let note = removal_notes(&nbd, "a").concat();
        assert!(note.contains(&format!("({})", SHORT.trim())), "{note}");
        assert!(removal_notes(&disk("virtio", " queue_size='256'"), "a").is_empty());
        assert!(!file.contains("queue") && !file.contains("short"), "{file}");
    }

    #[test]
    fn only_the_option_fits_a_short_queue_to_another_link() {
        let old = disk("virtio", SHORT);
        for (choice, link, new) in [
            (None, (1000, 10), SHORT),
            (Some(Auto), (1000, 0), SHORT),
            (Some(Auto), (1000, 10), " queue_size='64' queues='1'"),
            (Some(Auto), (25_000, 50), ""),
        ] {
            let fitted = policy(choice, Some(link)).fit(&old, &old, &["a".to_owned()]);
            assert_eq!(fitted.xml, disk("virtio", new));
        }
        let by_hand = disk("virtio", " queue_size='128' queues='1'");
        let openbsd = format!("<os id='http://openbsd.org/openbsd/7.4'/>{by_hand}");
        let auto = policy(Some(Auto), Some((1000, 0)));
        assert_eq!(auto.fit("", &openbsd, &["a".to_owned()]).xml, openbsd);
    }

    #[test]
    fn write_through_follows_the_transport_if_both_hosts_serve_it_and_ends_only_by_the_option() {
        let targets = ["a".to_owned()];
        let switch = |policy: &DiskPolicy, old: &str, to: Endpoint| {
            let new = with_storage(old, "a", &to.backing("raw", " cache='none'")).unwrap();
            policy.fit(old, &new, &targets)
        };
        let (keep, vhost) = (
            || policy(None, Some((1000, 10))),
            || Endpoint::VhostUser("/vhost/db.sock".into()),
        );
        let nbd = disk("virtio", " cache='directsync'");
        let there = switch(&keep(), &nbd, vhost());
        assert!(there.xml.contains("db.sock+ssync.sock") && there.recached.is_empty());
        let back = switch(&keep(), &there.xml, export("/db"));
        assert!(back.xml.contains("'directsync'") && back.recached.is_empty());
        assert!(back.xml.contains("queue_size='32'"), "{}", back.xml);
        assert_eq!(removal_notes(&nbd, "a").len(), 1);

        let (mut beside_older, mut by_option) = (keep(), keep());
        beside_older.has_all_sockets = false;
        by_option.cache = Some(CacheMode::WriteBack);
        for (policy, is_refused) in [(beside_older, true), (by_option, false)] {
            let fitted = switch(&policy, &nbd, vhost());
            assert_eq!(policy.check(&fitted, &targets).is_err(), is_refused);
            assert!(fitted.xml.contains("db.sock+short.sock"));
            assert_eq!(fitted.recached, [("a".to_owned(), CacheMode::WriteBack)]);
        }
    }
}
