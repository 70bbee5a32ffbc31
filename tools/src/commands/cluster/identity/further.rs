//! `twinadm join --add-cluster`: makes an arbitrator, the third voter of a pair of hosts, serve one more cluster
//! (docs/dev/design.md#shared-arbitrator). It exchanges a one-time join token for that cluster's keys, and installs a
//! copy of its `twinblk.toml` below `clusters.d`.
//!
//! The running arbitrator begins to serve a cluster as soon as its configuration directory appears. So the directory is
//! written under a hidden name, and renamed last, when the keys are there. A [`LocalNode`] is a cluster's configuration
//! together with this machine's node in it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use replicator::types::ResourceId;
use serde_json::json;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{FileKind, FurtherCluster, parse, read_source};
use twinblk_host::config_editor::ConfigEditor;
use twinblk_host::files::create_dirs;
use twinblk_host::identity::token::Token;
use twinblk_host::{input_file, system_error};

use super::{LocalNode, first_file, get_keys};
use crate::context::{Context, Failure};

const FILE: &str = "twinblk.toml";

/// Longest file that is read, as for any configuration.
const FILE_LEN_MAX: u64 = 4 << 20;

/// Joins the cluster that `file` describes. `first` and `state_dir` are those of the arbitrator's first cluster.
pub(super) fn join(
    context: &Context,
    token: &Token,
    first: &LocalNode,
    file: &Path,
    state_dir: &Path,
) -> Result<u8, Failure> {
    let read = input_file::read_argument(file, FILE_LEN_MAX);
    let text = read
        .map_err(|error| {
            let what = format!("cannot read {}", file.display());
            Code::ConfigUnreadable
                .error(what, error.cause.to_string())
                .next("name a copy of that cluster's twinblk.toml")
        })?
        .text;
    let source = first_file::source(&file.display().to_string(), &text);
    let checked = parse(&[source]).map_err(|found| context.refuse(&found))?;
    let here = LocalNode::within(checked.config, context)?;
    let name = here.config.cluster.clone();
    let cluster = FurtherCluster { name };
    check(context, first, &here, &cluster, &text)?;
    let config_dir = cluster.config_dir(&context.config_dir);
    let keys_at = cluster.dir(state_dir);
    // If the directory exists, the arbitrator serves this cluster already, and at most gets new keys.
    if context.dry_run || config_dir.exists() {
        return get_keys(context, token, &here, &keys_at);
    }
    // The directories are written first, so that a failure here does not use up the token.
    let hidden = config_dir.with_file_name(format!(".{}.new", cluster.name));
    write(&hidden, &text)?;
    create_owned_dirs(state_dir, &keys_at).map_err(unusable(&keys_at))?;
    let exit = get_keys(context, token, &here, &keys_at).inspect_err(|_| {
        // A hidden directory that stays does no harm.
        fs::remove_dir_all(&hidden).ok();
    })?;
    fs::rename(&hidden, &config_dir).map_err(unusable(&config_dir))?;
    // Makes the rename durable: the cluster's directory, `clusters.d`, and the directory above that.
    for dir in config_dir.ancestors().take(3) {
        sync(dir).map_err(unusable(dir))?;
    }
    // The configuration is new, so this run has changed something even if an interrupted run has got the keys already.
    context.note(json!({ "changed": true }));
    context.tell(&format!(
        "its configuration is in {}; a running arbitrator begins to serve it by itself",
        config_dir.display()
    ));
    Ok(exit)
}

/// Refuses unless this node is the arbitrator of both clusters, and can tell the new one from all others.
fn check(
    context: &Context,
    first: &LocalNode,
    here: &LocalNode,
    cluster: &FurtherCluster,
    text: &str,
) -> Result<(), ErrorReport> {
    let (node, name) = (&here.name, &cluster.name);
    let what = format!("{node} cannot join {name} as a further cluster");
    if let Some(data) = [first, here].into_iter().find(|node| node.node.is_data()) {
        let why = format!(
            "only an arbitrator can be in several clusters, and it is a data node of {}",
            data.config.cluster
        );
        let next = "run this command on the arbitrator";
        return Err(Code::ClusterShape.error(what, why).next(next));
    }
    let all = FurtherCluster::all(&context.config_dir).map_err(unusable(&context.config_dir))?;
    // With the same file this is the same cluster, which gets new keys.
    let is_same_cluster = |other: &FurtherCluster| {
        let file = other.config_dir(&context.config_dir).join(FILE);
        read_source(FileKind::Cluster, &file).is_ok_and(|known| known.text == text)
    };
    let others = all
        .iter()
        .filter(|other| !is_same_cluster(other))
        .map(|other| &other.name);
    // Datagrams identify their cluster by a hash of its name, the same hash that gives a resource its id. So two
    // clusters of one arbitrator must not have the same hash.
    let has_same_hash = |other: &&String| ResourceId::of_name(other) == ResourceId::of_name(name);
    match others.chain([&first.config.cluster]).find(has_same_hash) {
        None => Ok(()),
        Some(other) => {
            let why =
                format!("it serves a cluster called {other}, and could not tell the two apart");
            let next = "give the new cluster another [cluster] name, before `twinadm init`";
            let same = "if it is that cluster and needs new keys, name its twinblk.toml in clusters.d here";
            Err(Code::JoinRefused.error(what, why).next(next).next(same))
        }
    }
}

fn write(dir: &Path, text: &str) -> Result<(), ErrorReport> {
    Ok(ConfigEditor::lock(dir)?.write(&dir.join(FILE), text)?)
}

/// Makes the directories from `state_dir` down to `dir`, durably, for the owner of `state_dir`: that is the user of the
/// arbitrator, while this program may run as root.
fn create_owned_dirs(state_dir: &Path, dir: &Path) -> io::Result<()> {
    create_dirs(dir, 0o700)?;
    let owner = fs::metadata(state_dir)?;
    let below: Vec<_> = dir.ancestors().take_while(|it| *it != state_dir).collect();
    for made in below.into_iter().rev() {
        // The arbitrator's user could have put a symlink there, to redirect what root writes.
        if fs::symlink_metadata(made)?.is_symlink() {
            return Err(io::Error::other(format!(
                "{} is a symbolic link",
                made.display()
            )));
        }
        lchown(made, Some(owner.uid()), Some(owner.gid()))?;
        sync(made)?;
    }
    sync(state_dir)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

pub(super) fn unusable(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| system_error::unwritable(format!("cannot use {}", path.display()), &error)
}
