//! Named snapshots of a resource (docs/snapshots.md).
//!
//! ```text
//! verbs → requests to the daemons (here) → each daemon's own twinadm: storage → LVM, reflinks
//!       └ replace: writes new content through NBD, for rollback, clone and restore
//! ```

mod omissions;
mod replace;
mod storage;
mod verbs;

use std::time::Duration;

use replicator::admin::{
    ErrorId, ErrorReport, GuestStateReport, NewSnapshot, Request, Response, SnapshotInfo,
    SnapshotStep, Verb,
};
use replicator::types::Role;

pub(crate) use self::omissions::{omissions, warn_of_omissions};
pub(crate) use self::replace::{Reservation, Source, confirm};
pub(crate) use self::storage::run as run_storage;
pub(crate) use self::verbs::{finish, snapshot};
use crate::client::orders::{self, unexpected};
use crate::client::{CONNECT_PATIENCE, Conversation};
use crate::context::Context;

/// How long the daemon may be silent. It has shorter timeouts for each of its steps.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(600);

/// The snapshots of a resource on both hosts.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    /// The node whose daemon answers here.
    pub(crate) here: String,
    /// Each copy with its node, oldest first.
    pub(crate) copies: Vec<(String, SnapshotInfo)>,
    /// The nodes that do not answer, or are too old.
    pub(crate) away: Vec<String>,
}

impl Listing {
    /// This host's copy, if it is usable.
    pub(crate) fn local(&self, name: &str) -> Option<&SnapshotInfo> {
        let own = self.named(name).find(|(node, _)| *node == self.here);
        own.map(|(_, info)| info).filter(|it| it.state.is_usable())
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &(String, SnapshotInfo)> {
        let name = name.to_owned();
        self.copies.iter().filter(move |(_, it)| it.name == name)
    }
}

/// The data nodes of a resource.
struct Nodes {
    /// The one whose daemon answers here comes first.
    names: Vec<String>,
    primary: Option<String>,
}

impl Nodes {
    fn of(context: &Context, resource: &str) -> Result<Self, ErrorReport> {
        let here = Context {
            node: None,
            ..context.clone()
        };
        let status = orders::snapshot(&here, Some(resource))?;
        let known = status.resources.first().ok_or_else(unexpected)?;
        let peers = known.peers.iter();
        let mut roles = vec![(&status.node, known.role == Some(Role::Primary))];
        roles.extend(peers.map(|it| (&it.node, it.role == Role::Primary)));
        let primary = roles.iter().find(|(_, is_primary)| *is_primary);
        let primary = primary.map(|(node, _)| (*node).clone());
        // A resource that is down shows no peer.
        let usable = context.load_usable().ok();
        let config = usable.as_ref().map(|it| &it.checked.config);
        let own = config
            .and_then(|it| it.node_id(&status.node))
            .filter(|it| it.is_data());
        let configured = config.zip(own).map(|(it, own)| it.node_name(own.peer()));
        let peer = known
            .peers
            .first()
            .map(|it| it.node.as_str())
            .or(configured);
        let names = [status.node.as_str()].into_iter().chain(peer);
        Ok(Self {
            names: names.map(str::to_owned).collect(),
            primary,
        })
    }
}

/// Has the Primary take a snapshot, and returns its copies.
pub(crate) fn create(
    context: &Context,
    resource: &str,
    new: NewSnapshot,
) -> Result<Listing, ErrorReport> {
    let (primary, name) = (Nodes::of(context, resource)?.primary, new.name.clone());
    let step = SnapshotStep::Create(new);
    if let Response::Done { message, .. } = ask(context, primary.as_deref(), resource, step)? {
        context.tell(&format!("{resource}: {message}"));
    }
    let mut listing = list(context, resource)?;
    listing.copies.retain(|(_, it)| it.name == name);
    Ok(listing)
}

pub(crate) fn list(context: &Context, resource: &str) -> Result<Listing, ErrorReport> {
    let nodes = Nodes::of(context, resource)?.names;
    let mut listing = Listing {
        here: nodes[0].clone(),
        copies: Vec::new(),
        away: Vec::new(),
    };
    for node in nodes {
        match ask(context, Some(&node), resource, SnapshotStep::List) {
            Ok(Response::Snapshots(report)) => {
                let copies = report.snapshots.into_iter();
                listing.copies.extend(copies.map(|it| (node.clone(), it)));
            }
            Ok(_) => return Err(unexpected()),
            Err(report) if node != listing.here && is_away(&report) => listing.away.push(node),
            Err(report) => return Err(report),
        }
    }
    (listing.copies).sort_by(|a, b| (a.1.unix_millis, &a.0).cmp(&(b.1.unix_millis, &b.0)));
    Ok(listing)
}

/// Removes the copies that exist. Returns the nodes that are away.
pub(crate) fn remove(
    context: &Context,
    resource: &str,
    name: &str,
) -> Result<Vec<String>, ErrorReport> {
    let mut away = Vec::new();
    for (nr, node) in Nodes::of(context, resource)?.names.into_iter().enumerate() {
        match remove_on(context, resource, name, &node) {
            Err(report) if nr > 0 && is_away(&report) => away.push(node),
            removed => removed?,
        }
    }
    Ok(away)
}

/// Removes the copy of `node`, if it has one.
pub(crate) fn remove_on(
    context: &Context,
    resource: &str,
    name: &str,
    node: &str,
) -> Result<(), ErrorReport> {
    let (name, id) = (name.to_owned(), None);
    ask(
        context,
        Some(node),
        resource,
        SnapshotStep::Remove { name, id },
    )
    .map(drop)
}

/// The guest's state in this host's copy of a snapshot.
pub(crate) fn guest_state(
    context: &Context,
    resource: &str,
    name: &str,
) -> Result<Option<GuestStateReport>, ErrorReport> {
    let name = name.to_owned();
    match ask(context, None, resource, SnapshotStep::GuestState { name })? {
        Response::GuestState(state) => Ok(Some(*state)),
        _ => Ok(None),
    }
}

/// Refuses to remove a resource that has snapshots on this node: afterwards no command would find them.
pub(crate) fn check_none(context: &Context, node: &str, resource: &str) -> Result<(), ErrorReport> {
    let report = match ask(context, Some(node), resource, SnapshotStep::List) {
        Ok(Response::Snapshots(report)) => report,
        // Any user may ask what `remove` would do.
        Err(report) if !is_away(&report) && report.id != ErrorId::Permission.code() => {
            return Err(report);
        }
        _ => return Ok(()),
    };
    if report.snapshots.is_empty() {
        return Ok(());
    }
    let (what, why) = (
        format!("{resource} is not removed"),
        format!("it has snapshots on {node}"),
    );
    let steps = report.snapshots.iter();
    let steps = steps.map(|it| format!("twinadm snapshot remove {resource} {}", it.name));
    Err(steps.fold(
        ErrorReport::new(ErrorId::SnapshotExists, what, why),
        ErrorReport::next,
    ))
}

fn is_away(report: &ErrorReport) -> bool {
    let ids = [
        ErrorId::NodeUnreachable,
        ErrorId::BadRequest,
        ErrorId::NoSuchResource,
    ];
    ids.iter().any(|id| report.id == id.code())
}

/// Sends a step to `node`, or to the daemon here.
fn begin(
    context: &Context,
    node: Option<&str>,
    resource: &str,
    step: SnapshotStep,
) -> Result<Conversation, ErrorReport> {
    let resource = resource.to_owned();
    let request = Request {
        verb: Verb::Snapshot { resource, step },
        node: node.map(str::to_owned),
        timeout_ms: (context.timeout).map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
    };
    let wait = ANSWER_TIMEOUT.saturating_add(context.timeout.unwrap_or_default());
    Conversation::begin(&context.run_dir, CONNECT_PATIENCE, &request, Some(wait))
}

fn ask(
    context: &Context,
    node: Option<&str>,
    resource: &str,
    step: SnapshotStep,
) -> Result<Response, ErrorReport> {
    let conversation = begin(context, node, resource, step)?;
    let answer = conversation.finish(|it| context.tell_result(&format!("{resource}: {it}")));
    answer.map_err(|report| match report.id == ErrorId::BadRequest.code() {
        true => report
            .next("install this version of twinblk on both hosts, and run on each: twinadm reexec"),
        false => report,
    })
}
