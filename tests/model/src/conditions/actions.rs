//! The command of each action, and what it must have made besides the guest's fate.

use std::fs;
use std::path::{Path, PathBuf};

use testkit::cluster::{A, B, Cluster, HOSTS, NAMES};
use testkit::error::{Result, ensure, unexpected};
use testkit::guest::{Condition, Key, Record};
use testkit::scratch::{entries, system};
use testkit::wait::eventually;

use crate::conditions::TIMEOUT;
use crate::conditions::subject::Subject;
use crate::conditions::table::{Action, Fate, State, Transfer};
use crate::transport::Transport;

const GROWN_LEN: u64 = 4 << 20;

/// The guest maps its first disk, in PCI slot 2, to the ports from 0xe100. The capacity follows 20 bytes of header.
const CAPACITY_PORT: u16 = 0xe114;

fn backups(cluster: &Cluster, subject: &Subject) -> PathBuf {
    cluster
        .dir
        .join(format!("xfs/backups-{}", subject.resource))
}

/// The arguments of `twinadm` on `kvm-a`; a host-wide action ignores `subject`.
pub(crate) fn command(cluster: &Cluster, action: Action, subject: &Subject) -> Option<String> {
    let (name, resource) = (&subject.guest.name, &subject.resource);
    let pools = cluster.pool_flags();
    Some(match action {
        Action::Start => format!("start {name}"),
        Action::Stop => format!("stop {name}"),
        Action::Restart => format!("restart {name}"),
        Action::Move(_) => format!("move {resource} {}", NAMES[B]),
        Action::Drain(_) => format!("node drain {}", NAMES[A]),
        Action::Failback(_) => format!("set {resource}.prefer {}", NAMES[B]),
        // That is what twinblk-drain.service runs.
        Action::HostReboot(_) => "node evacuate".to_owned(),
        Action::ClusterStop => "cluster stop --within 10m".to_owned(),
        Action::Backup(_) => {
            let (to, scratch) = (backups(cluster, subject), cluster.pool(A));
            format!(
                "backup {resource} --to {} --scratch-dir {}",
                to.display(),
                scratch.display()
            )
        }
        Action::Snapshot => format!("snapshot create {resource} cell"),
        Action::Resize => format!("resize {resource} --size {}MiB --extend", GROWN_LEN >> 20),
        Action::Attach => format!("volume add {resource} --size 1MiB --attach {pools}"),
        Action::Reexec => "reexec".to_owned(),
        Action::Protect => format!("guest protect {name} {pools}"),
        Action::Release => format!("guest release {name} --to {}", cluster.pool(A).display()),
        Action::Failover => return None,
    })
}

/// Follows the guest to its new disk after its command has succeeded.
pub(crate) fn follow_disk(cluster: &Cluster, action: Action, subject: &mut Subject) -> Result<()> {
    match action {
        Action::Protect => subject.switch_disk(cluster.replica(B, &subject.resource), true),
        Action::Release => {
            let first = sources(cluster, subject, &["--inactive"])?
                .into_iter()
                .next();
            subject.switch_disk(first.unwrap_or_default().into(), false);
        }
        _ => {}
    }
    Ok(())
}

pub(crate) fn check_product(
    cluster: &Cluster,
    action: Action,
    subject: &Subject,
    fate: Fate,
) -> Result<()> {
    let check_copy = |copy: &Path| {
        let (record, before) = (Record::read(copy)?, subject.before);
        let is_current = record.boots == before.boots && record.writes >= before.writes;
        ensure(
            is_current,
            format!("{} has {record:?}, after {before:?}", copy.display()),
        )
    };
    // In the process, if there is one, and in the definition.
    let check_source = |index: usize, wanted: &str| {
        for options in [&[][..], &["--inactive"]] {
            let all = sources(cluster, subject, options)?;
            let has_it = all.iter().skip(index).any(|source| source == wanted);
            ensure(has_it, format!("no {wanted} in {all:?} ({options:?})"))?;
        }
        Ok(())
    };
    let resource = &subject.resource;
    let is_vhost_user = subject.transport == Transport::VhostUser;
    let second_volume = match subject.transport {
        Transport::Nbd => format!("{resource}/1"),
        Transport::VhostUser => format!("{}/vhost/{resource}.1.sock", cluster.run_dir(A).display()),
    };
    match action {
        Action::Backup(_) => {
            let image = find(&backups(cluster, subject), ".qcow2")?;
            let raw = cluster.dir.join("restored");
            system("qemu-img convert -O raw", &[&image, &raw])?;
            check_copy(&raw)
        }
        Action::Snapshot => HOSTS.into_iter().try_for_each(|host| {
            check_copy(&find(
                &cluster.pool(host),
                &format!("{resource}.img.snap.cell"),
            )?)
        }),
        Action::Resize
            if fate.state == State::Off || is_vhost_user && fate.state == State::Crashed =>
        {
            let len = fs::metadata(cluster.replica(B, resource))?.len();
            ensure(len == GROWN_LEN, format!("its replica has {len} bytes"))
        }
        // QEMU takes a new size only while the disk is active. This guest resets it after each request, so one is held.
        Action::Resize if is_vhost_user => {
            subject.check_alive(cluster, fate)?;
            let keys = subject.guest.record()?.keys;
            cluster.run_line(A, &format!("suspend-io {resource}"))?;
            subject.guest.press(cluster.try_libvirt(A)?, Key::Write)?;
            let grown = eventually(TIMEOUT, || {
                let capacity = virtio_capacity(cluster, subject)?;
                ensure(
                    capacity == Some(GROWN_LEN),
                    format!("its disk has {capacity:?} bytes"),
                )
            });
            cluster.run_line(A, &format!("resume-io {resource}"))?;
            subject
                .guest
                .wait_record("answers a key", |it| it.keys != keys)?;
            grown
        }
        Action::Resize => {
            let info = cluster
                .try_libvirt(A)?
                .run(&["domblkinfo", &subject.guest.name, "vda"])?;
            let capacity = info.split_whitespace().nth(1);
            ensure(
                capacity == Some(&GROWN_LEN.to_string()),
                format!("its disk has {capacity:?} bytes"),
            )
        }
        // QEMU leaves the disks of a guest that arrives paused inactive, and may abort if they are used.
        Action::Move(Transfer::Live) if subject.condition == Condition::Paused => {
            if let Some(resize) = command(cluster, Action::Resize, subject) {
                cluster.run_line(B, &resize)?;
            }
            subject.migrate_to(cluster, A)?;
            subject.migrate_to(cluster, B)?;
            let found = subject.fate(cluster)?;
            ensure(
                found == fate,
                format!("after a resize and two more moves: {found:?}"),
            )
        }
        Action::Attach => check_source(1, &second_volume),
        // QEMU copies the disk through NBD, and keeps that until the guest's next start.
        Action::Protect if is_vhost_user => {
            let (now, next) = (
                sources(cluster, subject, &[])?,
                sources(cluster, subject, &["--inactive"])?,
            );
            let has_it = now.contains(&format!("{resource}/1")) && next.contains(&second_volume);
            ensure(has_it, format!("its disks are {now:?}, and then {next:?}"))
        }
        Action::Protect if subject.condition == Condition::Disconnected => {
            check_source(1, &second_volume)
        }
        Action::Protect => check_source(0, resource),
        Action::Release => {
            let disk = &subject.guest.disk;
            ensure(
                disk.starts_with(cluster.pool(A)),
                format!("its disk is {}", disk.display()),
            )?;
            check_source(0, &disk.display().to_string())
        }
        _ => Ok(()),
    }
}

/// The size that the guest would read from the registers of its first disk. libvirt knows none for vhost-user.
fn virtio_capacity(cluster: &Cluster, subject: &Subject) -> Result<Option<u64>> {
    let line = format!(
        "qemu-monitor-command {} --hmp i/w {CAPACITY_PORT}",
        subject.guest.name
    );
    let answer = cluster.try_libvirt(A)?.run(&[&line])?;
    let sectors = answer
        .rsplit_once("0x")
        .and_then(|(_, hex)| u64::from_str_radix(hex, 16).ok());
    Ok(sectors.map(|sectors| sectors * 512))
}

/// The files, exports or sockets of the guest's disks on `kvm-a`.
fn sources(cluster: &Cluster, subject: &Subject, options: &[&str]) -> Result<Vec<String>> {
    let definition = cluster
        .try_libvirt(A)?
        .run(&[&["dumpxml", &subject.guest.name], options].concat())?;
    let source = |disk: &str| {
        let element = disk.split_once("<source")?.1.lines().next()?;
        let keys = [" file='", " name='", " path='"];
        let (_, value) = keys.iter().find_map(|key| element.split_once(key))?;
        Some(value.split_once('\'')?.0.to_owned())
    };
    Ok(definition
        .split("<disk ")
        .skip(1)
        .filter_map(source)
        .collect())
}

/// A file in `dir` whose name ends with `end`.
fn find(dir: &Path, end: &str) -> Result<PathBuf> {
    let all = entries(dir)?;
    let found = all.keys().find(|name| name.ends_with(end));
    Ok(dir.join(found.ok_or(unexpected(format!("no *{end} among {all:?}")))?))
}
