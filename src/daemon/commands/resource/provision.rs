//! Makes this node's part of a new resource: volumes, file, metadata, `up`. A separate `twinadm` process does it, so
//! that an LVM that hangs cannot block a thread that the daemon needs. Its answers are passed on to the client.
//!
//! Invariant: another node can have disks created or extended here, but these requests give it no existing data, and
//! no file of its choice. That does not confine a data node: with `apply` it can replace this node's configuration.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use replicator::admin::{
    DiskOrder, DiskOrigin, ErrorId, ErrorReport, NodePath, PartOrder, PartStep, REQUEST_LEN_MAX,
    RememberedView, Response,
};
use replicator::types::{NodeId, ResourceId};

use crate::daemon::commands::checks::asker_words;
use crate::daemon::commands::query::why::controller_silent;
use crate::daemon::net::request::{Answers, Asker};
use crate::daemon::os::subprocess;
use crate::daemon::quorum::handle::{Answer, Question, QuorumHandle};
use crate::daemon::report::status::in_sync_names;
use crate::daemon::state::settings::Settings;

/// The command of `twinadm` that does it. No help shows it.
const WORD: &str = "make-half";
/// Likewise for a [`DiskOrder`].
const DISKS_WORD: &str = "disks-half";

/// Directories in /dev that belong to other devices, so no volume group is called like them.
const OF_DEVICES: [&str; 18] = [
    "block", "bsg", "bus", "char", "cpu", "disk", "dri", "drbd", "input", "loop", "mapper", "md",
    "net", "pts", "shm", "snd", "vfio", "zvol",
];

/// Longest answer line that is read from `twinadm`: steps and paths.
const LINE_LEN_MAX: u64 = 4 * REQUEST_LEN_MAX as u64;

/// Has `twinadm` carry out the order, and passes its answers on.
///
/// # Errors
/// If the client is gone. What was begun is finished all the same.
pub(crate) fn make_node_part(
    settings: &Settings,
    quorum: &QuorumHandle,
    order: &PartOrder,
    asker: Asker,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let own = order.disks.iter().find(|disk| disk.node == settings.name());
    let Some(own) = own.filter(|_| settings.node().is_data()) else {
        let what = format!("{} has no part in {}", settings.name(), order.resource);
        let why = "the command names the disks of other nodes";
        let report = ErrorReport::new(ErrorId::UnknownNode, what, why);
        return answers.send(&Response::Error(report));
    };
    // Nodes on one machine have the same user, and nothing to protect from each other.
    if let Some(from) = asker.relayed_by
        && !settings.config().is_loopback()
        && let Err(why) = may_come_from_elsewhere(from, order, own)
    {
        let what = format!("a command from another node may not use {}", own.path);
        let next = match order.origin {
            DiskOrigin::Data => format!("run the command on {}", settings.name()),
            DiskOrigin::New | DiskOrigin::Named => {
                "name a path like /dev/vg0/vm-web or /srv/images/vm-web.img".to_owned()
            }
        };
        let report = ErrorReport::new(ErrorId::NotFromElsewhere, what, why).next(next);
        return answers.send(&Response::Error(report));
    }
    let step = match order.step {
        PartStep::Look => "checking whether the resource can be created",
        PartStep::Claim => "writing the file of the new resource",
        PartStep::Make => "creating the disks and metadata of the new resource",
        PartStep::Finish => "finishing the creation of the resource",
    };
    tracing::info!(
        resource = order.resource,
        "{step}, requested by {}",
        asker_words(settings, asker)
    );
    let Some(Answer::Why(why)) = quorum.ask(Question::Why(ResourceId::of_name(&order.resource)))
    else {
        return answers.send(&Response::Error(controller_silent(settings)));
    };
    let view = why.and_then(|why| why.view);
    let order = PartOrder {
        remembered: view.map(|view| RememberedView {
            number: view.number.0,
            in_sync: in_sync_names(settings.config(), &view),
        }),
        ..order.clone()
    };
    run_twinadm(settings, WORD, serde_json::to_vec(&order), answers)
}

/// Has `twinadm` create or extend disks, and passes its answers on.
///
/// # Errors
/// If the client is gone. What was begun is finished all the same.
pub(crate) fn provide_disks(
    settings: &Settings,
    order: &DiskOrder,
    asker: Asker,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    if let Err(report) = check_disk_order(settings, order, asker) {
        return answers.send(&Response::Error(report));
    }
    if order.step == PartStep::Make {
        tracing::info!(
            resource = order.resource,
            "creating or extending disks, requested by {}",
            asker_words(settings, asker)
        );
    }
    run_twinadm(settings, DISKS_WORD, serde_json::to_vec(order), answers)
}

fn check_disk_order(
    settings: &Settings,
    order: &DiskOrder,
    asker: Asker,
) -> Result<(), ErrorReport> {
    if !settings.node().is_data() {
        let what = format!("{} has no part in {}", settings.name(), order.resource);
        let why = "it is the arbitrator: it votes and holds no data";
        return Err(ErrorReport::new(ErrorId::UnknownNode, what, why));
    }
    let Some(from) = asker
        .relayed_by
        .filter(|_| !settings.config().is_loopback())
    else {
        return Ok(());
    };
    let refused = |path: &str, why| {
        let what = format!("a command from another node may not use {path}");
        ErrorReport::new(ErrorId::NotFromElsewhere, what, why)
    };
    check_data_node(from).map_err(|why| refused("disks", why))?;
    let mut paths = order.create.iter().map(|it| it.path.as_str());
    paths.try_for_each(|path| {
        check_path(path).map_err(|why| {
            refused(path, why).next("name a pool like vg0 or /srv/images with --pool")
        })
    })
}

fn run_twinadm(
    settings: &Settings,
    word: &str,
    order: serde_json::Result<Vec<u8>>,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let response = match start_twinadm(settings, &[word], order) {
        Ok(child) => hand_on(child, answers)?,
        Err(error) => Some(failed(&format!("it cannot be run: {error}"))),
    };
    response.map_or(Ok(()), |response| answers.send(&response))
}

/// A command for the `twinadm` that belongs to this daemon, set up for this node.
pub(crate) fn own_twinadm(settings: &Settings) -> Command {
    let beside = settings.program_path().with_file_name("twinadm");
    let program = match beside.is_file() {
        true => beside,
        false => PathBuf::from("twinadm"),
    };
    let mut command = subprocess::command(program);
    command.arg("--config").arg(settings.config_dir());
    command.arg("--run-dir").arg(settings.run_dir());
    command.args(["--node", settings.name()]);
    command
}

/// Starts `twinadm` with these words, and `order` on its standard input.
pub(crate) fn start_twinadm(
    settings: &Settings,
    words: &[&str],
    order: serde_json::Result<Vec<u8>>,
) -> io::Result<Child> {
    let mut child = own_twinadm(settings)
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        // A signal that ends the daemon must not end it in the middle of a step.
        .process_group(0)
        .spawn()?;
    if let Some(mut pipe) = child.stdin.take() {
        // If it does not read its input, its answer says what is wrong.
        pipe.write_all(&order?).ok();
    }
    Ok(child)
}

/// Passes the answers of `child` on until it ends. If none of them was final, returns the one that is missing.
pub(crate) fn hand_on(mut child: Child, answers: &mut dyn Answers) -> io::Result<Option<Response>> {
    let mut gone = Ok(());
    let mut is_answered = false;
    if let Some(stdout) = child.stdout.take() {
        let mut lines = BufReader::new(stdout);
        let mut line = Vec::new();
        while !is_answered
            && (&mut lines)
                .take(LINE_LEN_MAX)
                .read_until(b'\n', &mut line)?
                > 0
        {
            let Ok(response) = serde_json::from_slice::<Response>(&line) else {
                break;
            };
            is_answered = response.is_final();
            // Even if the client is gone, keep reading, so that the child ends after a whole step.
            gone = gone.and_then(|()| answers.send(&response));
            line.clear();
        }
    }
    let status = child.wait()?;
    gone?;
    Ok((!is_answered).then(|| failed(&format!("it ended with {status}"))))
}

pub(crate) fn failed(why: &str) -> Response {
    let what = "twinadm could not do this node's part";
    let report = ErrorReport::new(ErrorId::PartFailed, what, why);
    Response::Error(report)
}

/// Checks whether another node may give this order. The error says why not.
fn may_come_from_elsewhere(
    from: NodeId,
    order: &PartOrder,
    own: &NodePath,
) -> Result<(), &'static str> {
    check_data_node(from)?;
    if order.origin == DiskOrigin::Data || order.size.is_none() {
        return Err("it holds data, which would be copied to the other node");
    }
    check_path(&own.path)
}

fn check_data_node(from: NodeId) -> Result<(), &'static str> {
    match from.is_data() {
        true => Ok(()),
        false => Err("the arbitrator may not use disks"),
    }
}

/// Checks that another node may have a disk created at `path`.
fn check_path(path: &str) -> Result<(), &'static str> {
    let is_name = |part: &str| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+_.-".contains(&byte);
        !part.is_empty() && !part.starts_with(['-', '.']) && part.bytes().all(allowed)
    };
    let is_file_name = |part: &str| {
        // The configuration gives braces a meaning.
        let is_odd = |it: char| it.is_control() || "{}".contains(it);
        !["", ".", ".."].contains(&part) && !part.contains(is_odd)
    };
    let Some(parts) = path.strip_prefix('/') else {
        return Err("its path is not absolute");
    };
    let parts: Vec<&str> = parts.split('/').collect();
    match parts.as_slice() {
        all if !all.iter().all(|part| is_file_name(part)) => {
            Err("its path contains unusual characters")
        }
        // Everything else below /dev is an existing device, or memory.
        ["dev", group, name] if is_name(group) && is_name(name) && !OF_DEVICES.contains(group) => {
            Ok(())
        }
        ["dev", ..] => Err("below /dev, only logical volumes are allowed, as /dev/VG/LV"),
        [.., name] if name.ends_with(".img") => Ok(()),
        _ => Err("only logical volumes and files named *.img are allowed"),
    }
}

#[cfg(test)]
mod tests {
    use replicator::admin::PartStep;

    use super::*;

    #[test]
    fn another_node_gets_new_volumes_and_images_and_no_data() {
        let judge = |from, origin, path: &str, size| {
            let disk = |node: &str| NodePath {
                node: node.to_owned(),
                path: path.to_owned(),
            };
            let order = PartOrder {
                step: PartStep::Make,
                resource: "vm-web".to_owned(),
                prefer: None,
                size,
                disks: [disk("kvm-a"), disk("kvm-b")],
                origin,
                copy_of: None,
                remembered: None,
                thin_pool: None,
            };
            may_come_from_elsewhere(from, &order, &order.disks[1]).is_ok()
        };
        let size = Some(1 << 20);
        for path in [
            "/dev/vg0/vm-web",
            "/srv/images/vm-web.img",
            "/srv/.local/Jo's Büro (2)/vm-web.img",
        ] {
            assert!(judge(NodeId::A, DiskOrigin::New, path, size), "{path}");
            assert!(judge(NodeId::A, DiskOrigin::Named, path, size), "{path}");
            assert!(!judge(NodeId::A, DiskOrigin::Data, path, size), "{path}");
            assert!(!judge(NodeId::A, DiskOrigin::New, path, None), "{path}");
            assert!(
                !judge(NodeId::ARBITRATOR, DiskOrigin::New, path, size),
                "{path}"
            );
        }
        for path in [
            "/etc/cron.d/vm-web",
            "/dev/../etc/nologin",
            "/srv/../etc/x.img",
            "vm-web.img",
            "/dev/watchdog",
            "/dev/shm/vm-web",
            "/dev/mapper/----config=log{file=x}-y",
            "/dev/--config=x/y",
            "/dev/vg0/-x",
            "/srv//x.img",
            "/srv/a\nb/x.img",
            "/dev/vg0/a b",
        ] {
            assert!(!judge(NodeId::A, DiskOrigin::New, path, size), "{path}");
        }
    }
}
