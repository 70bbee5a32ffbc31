//! Reads, compares and validates the configuration files that `twinadm apply` copies between nodes: `twinblk.toml` and
//! `resources.d/*.toml`. Keys, hooks and `clusters.d` are never copied.
//!
//! To tell which node has edited a file, each node keeps a *ledger* with the digests of the file's versions (`bases`)
//! since both last agreed. A version that descends from the other node's replaces it; if both have changed, that is a
//! conflict. An *offer* is an applied version that the other node has not fetched yet. Sender and receiver both use
//! [`check`] before any file takes effect.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport, FileOffer, FileState, exit};

use super::replica_check;
use crate::commands::node::adjust::{is_away, load_usable};
use crate::peer::relay::PeerClient;
use crate::preflight::rehearsal::rehearse_restart;
use crate::state::daemon::Daemon;
use crate::state::file_ledger::{Direction, FileStates, decide, digest, note_version};
use twinblk_host::config::{self, Config, Diagnostic, FileKind, FurtherCluster, SourceFile};
use twinblk_host::rpc;
use twinblk_net::request::Asker;

pub(super) const CLUSTER_FILE: &str = "twinblk.toml";

/// Texts by the paths of their files below the configuration directory. Lines end with LF.
pub(super) type Texts = BTreeMap<String, String>;

/// The other nodes, the data node first.
pub(crate) fn others(daemon: &Daemon) -> impl Iterator<Item = NodeId> {
    let is_other = |id: &NodeId| *id != daemon.node() && daemon.config().node(*id).is_some();
    NodeId::ALL.into_iter().filter(is_other)
}

/// Whether a file of this name may travel between these nodes. The name may come from the other one.
pub(super) fn is_shared(name: &str, nodes: [NodeId; 2]) -> bool {
    let is_plain = |file: &str| {
        let is_odd = |letter: char| letter == '/' || letter.is_control();
        file.ends_with(".toml") && !file.starts_with('.') && !file.contains(is_odd)
    };
    let of_resources = name.strip_prefix("resources.d/").is_some_and(is_plain);
    name == CLUSTER_FILE || of_resources && nodes.iter().all(|it| it.is_data())
}

/// Reads this node's files.
pub(super) fn read(daemon: &Daemon) -> Result<Texts, ErrorReport> {
    let directory = daemon.config_dir();
    let sources = match daemon.node().is_data() {
        true => config::read_sources(directory),
        false => config::read_source(FileKind::Cluster, &directory.join(CLUSTER_FILE))
            .map(|it| vec![it])
            .map_err(|it| vec![*it]),
    };
    let sources = sources.map_err(|found| invalid(daemon, &found))?;
    let texts = sources.into_iter().filter_map(|file| {
        let name = Path::new(&file.path).strip_prefix(directory).ok()?;
        Some((name.to_str()?.to_owned(), file.text.replace("\r\n", "\n")))
    });
    Ok(texts.collect())
}

/// Remembers the versions that the files have now, so that a later one is known to descend from them.
pub(crate) fn note_versions(daemon: &Daemon) {
    // The arbitrator sends nothing.
    let Some(Ok(texts)) = daemon.node().is_data().then(|| read(daemon)) else {
        return;
    };
    update_ledger(daemon, |nodes| {
        for other in others(daemon) {
            let files = &mut nodes[other.index()];
            let names = texts.keys();
            for name in names.filter(|it| is_shared(it, [daemon.node(), other])) {
                files.entry(name.clone()).or_default();
            }
            for (name, file) in files {
                note_version(file, texts.get(name).map(String::as_str));
            }
        }
    });
}

/// Changes the ledger, which has the states of the files for each node, by that node's index. A failure to store it is
/// only logged, since the change still counts in this process.
pub(super) fn update_ledger(daemon: &Daemon, change: impl FnOnce(&mut [FileStates; 3])) {
    if let Err(error) = daemon.ledger().update(change) {
        tracing::warn!(%error, "the versions of the configuration files cannot be recorded");
    }
}

/// The files that this node shares with `other`.
pub(super) fn states(daemon: &Daemon, texts: &Texts, other: NodeId) -> FileStates {
    let mut files = daemon.ledger().of(other);
    for (name, text) in texts {
        files.entry(name.clone()).or_default().text = Some(text.clone());
    }
    files.retain(|name, _| is_shared(name, [daemon.node(), other]));
    files
}

/// Asks `other` for the files that it shares with this node.
pub(super) fn ask_for_states(
    daemon: &Daemon,
    peers: &PeerClient,
    other: NodeId,
) -> Result<FileStates, ErrorReport> {
    let mut files = peers.ask_as(Asker::DAEMON, other, rpc::list_files())?;
    files.retain(|name, _| is_shared(name, [daemon.node(), other]));
    Ok(files)
}

/// Compares the two nodes' versions of a file by their histories: send ours, take theirs, same, or conflict. `text` is
/// our version; `None` if the file does not exist.
pub(super) fn direction(text: Option<&str>, ours: &FileState, theirs: &FileState) -> Direction {
    let (own, other) = (digest(text), digest(theirs.text.as_deref()));
    decide((&own, &ours.bases), (&other, &theirs.bases))
}

/// Which way the version that `ours` offers has to go. If the other node already has a later version of ours, because
/// somebody copied it by hand, the offer does not replace it.
pub(super) fn direction_of_offer(
    offer: &FileOffer,
    ours: &FileState,
    theirs: &FileState,
) -> Direction {
    let age = |text: Option<&str>| {
        let digest = digest(text);
        ours.bases.iter().rposition(|it| *it == digest)
    };
    match (age(offer.text.as_deref()), age(theirs.text.as_deref())) {
        (Some(offered), Some(there)) if offered < there => Direction::Take,
        _ => direction(offer.text.as_deref(), ours, theirs),
    }
}

/// The resources that a file defines.
pub(super) fn resources_in(text: &str) -> Vec<String> {
    let table = text.parse::<toml::Table>().unwrap_or_default();
    let resources = table.get("resource").and_then(toml::Value::as_table);
    resources.map_or_else(Vec::new, |it| it.keys().cloned().collect())
}

/// Whether a file with this text is part of an `apply`: it defines `resource`, or no resource was named (`None`).
pub(super) fn is_asked(resource: Option<&str>, text: Option<&String>) -> bool {
    resource
        .is_none_or(|asked| text.is_some_and(|it| resources_in(it).iter().any(|it| it == asked)))
}

/// Refuses the files `texts` if with them this node would be in another cluster, lose a resource, or fail at its next
/// start. `concerned` selects the files that are being applied. Any other file that is invalid already is left out, as
/// it would be at a start.
pub(super) fn check(
    daemon: &Daemon,
    texts: &Texts,
    concerned: impl Fn(&str) -> bool,
) -> Result<(), ErrorReport> {
    let path_of = |name: &str| daemon.config_dir().join(name).display().to_string();
    let mut refused = load_usable(daemon).map_or_else(|_| Vec::new(), |it| it.refused);
    let changed = texts.iter().filter(|(name, _)| concerned(name));
    let changed = BTreeMap::from_iter(changed.map(|(name, text)| (path_of(name), text)));
    refused.retain(|file| !changed.contains_key(&file.path));
    // Reversed, since `twinblk.toml` sorts last but must be parsed first.
    let sources = texts.iter().rev().map(|(name, text)| SourceFile {
        kind: match name.as_str() {
            CLUSTER_FILE => FileKind::Cluster,
            _ => FileKind::Resources,
        },
        path: path_of(name),
        text: text.clone(),
    });
    let sources = sources.filter(|file| refused.iter().all(|it| it.path != file.path));
    let checked = config::parse(&sources.collect::<Vec<_>>());
    let new = checked.map_err(|found| invalid(daemon, &found))?.config;
    let what = format!("the files are not applied on {}", daemon.name());
    let keeps_its_name = |id: &NodeId| new.node_name(*id) == daemon.node_name(*id);
    let places = [NodeId::A, NodeId::B, daemon.node()];
    if new.cluster != daemon.config().cluster || !places.iter().all(keeps_its_name) {
        let why = "they give the cluster or one of its nodes another name";
        let next = "restore the name, or copy the file by hand and restart the daemons";
        return Err(Code::ClusterShape.error(what, why).next(next));
    }
    if concerns_other_clusters(daemon, &new) {
        let why = "it is the arbitrator of other clusters, too, and they change its addresses, [log] target or [metrics]";
        let next = "copy the file there by hand, and restart the arbitrator";
        return Err(Code::ClusterShape.error(what, why).next(next));
    }
    // A resource that is still up must not lose its definition. One whose file is invalid already is exempt.
    let lost = daemon.resources().all().into_iter().find(|it| {
        let is_left_out = refused.iter().any(|file| file.resources.contains(&it.name));
        new.resource(&it.name).is_none() && !is_left_out && !is_away(&daemon.board, it, true)
    });
    if let Some(name) = lost.as_ref().map(|resource| &resource.name) {
        let why = format!("{name} is up there, but no file would define it");
        return Err(Code::StillServed
            .error(what, why)
            .next("put its definition back, then run the command again")
            .next(format!("to end the resource: twinadm remove {name}")));
    }
    if concerned(CLUSTER_FILE) {
        check_start(daemon, &new)?;
    }
    if !daemon.node().is_data() {
        return Ok(());
    }
    let names = BTreeSet::from_iter(changed.values().flat_map(|it| resources_in(it)));
    replica_check::check(
        daemon,
        new.resources.iter().filter(|it| names.contains(&it.name)),
    )
}

/// Refuses files with which the next start of the daemon would fail or lack a feature. Such a *setback* is found by
/// rehearsing the start. One that the configuration in force has as well does not count: a host that has lost its keys
/// must still accept an urgent change.
fn check_start(daemon: &Daemon, new: &Config) -> Result<(), ErrorReport> {
    let setbacks = rehearse_restart(daemon, new);
    if setbacks.is_empty() {
        return Ok(());
    }
    let existing_setbacks = rehearse_restart(daemon, &daemon.config_in_force());
    let Some(setback) = setbacks
        .into_iter()
        .find(|it| !existing_setbacks.contains(it))
    else {
        return Ok(());
    };
    let (name, consequence) = (daemon.name(), setback.consequence());
    let what = format!("the files are not applied: {name} would {consequence} with them");
    let cause = setback.into_cause();
    let why = cause.summary();
    Err(
        match cause.exit == exit::CONFIG && daemon.node().is_data() {
            // A configuration error on a data node, such as a missing key or certificate, keeps its own error id, on
            // which scripts rely.
            true => ErrorReport { what, why, ..cause },
            false => ErrorReport {
                next: cause.next,
                ..Code::WouldNotStart.error(what, why)
            },
        },
    )
}

/// Whether `new` changes something that an arbitrator has once for all of its clusters.
fn concerns_other_clusters(daemon: &Daemon, new: &Config) -> bool {
    let (node, directory) = (daemon.node(), daemon.config_dir());
    if node.is_data() {
        return false;
    }
    let old = daemon.config();
    let addresses = |config: &Config| config.node(node).map(|it| it.written_addresses.clone());
    let moves = addresses(old) != addresses(new);
    if daemon.is_additional_cluster() {
        return moves;
    }
    let differs =
        moves || old.log.target != new.log.target || old.metrics_of(node) != new.metrics_of(node);
    differs && !FurtherCluster::all(directory).is_ok_and(|it| it.is_empty())
}

fn invalid(daemon: &Daemon, found: &[Diagnostic]) -> ErrorReport {
    let what = format!("the files are not valid on {}", daemon.name());
    first_config_error(what, found)
}

/// An error report for the first diagnostic that is not a warning.
pub(crate) fn first_config_error(what: String, found: &[Diagnostic]) -> ErrorReport {
    let error = found.iter().find(|it| !it.id.is_warning());
    let id = error.map_or(Code::ConfigSyntax, |it| it.id);
    let why = error.map_or_else(String::new, |it| match &it.place {
        Some(place) => format!("{}:{}: {}", place.path, place.line, it.message),
        None => it.message.clone(),
    });
    id.error(what, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_replaces_only_earlier_versions() {
        let file = |text: &str, bases: &[&str]| FileState {
            text: Some(text.to_owned()),
            bases: bases.iter().map(|it| digest(Some(it))).collect(),
            offer: None,
        };
        let ours = file("4", &["1", "2", "3", "4"]);
        let offer = FileOffer {
            text: Some("2".to_owned()),
            replaces: None,
        };
        let found =
            ["1", "2", "3", "x"].map(|it| direction_of_offer(&offer, &ours, &file(it, &["1"])));
        let wanted = [
            Direction::Send,
            Direction::Same,
            Direction::Take,
            Direction::Conflict,
        ];
        assert_eq!(found, wanted);
    }

    #[test]
    fn no_name_leads_to_another_file() {
        let (hosts, with_arbitrator) = ([NodeId::A, NodeId::B], [NodeId::A, NodeId::ARBITRATOR]);
        assert!(is_shared("resources.d/vm-web.toml", hosts));
        assert!(!is_shared("resources.d/vm-web.toml", with_arbitrator));
        assert!(is_shared(CLUSTER_FILE, with_arbitrator));
        for name in [
            "/etc/x.toml",
            "../twinblk.toml",
            "hooks/fence",
            "clusters.d/lab2/twinblk.toml",
            "resources.d/../x.toml",
            "resources.d/a/b.toml",
            "resources.d/.toml",
            "resources.d/a\n.toml",
            "resources.d/x",
        ] {
            assert!(!is_shared(name, hosts), "{name}");
        }
    }
}
