//! `twinadm init`, `join` and `leave`: create, install and remove the TLS keys by which a node belongs to the cluster.
//!
//! `init`, on the first node, creates the cluster's certificate *authority* and that node's keys. For each other node
//! it prints a *token*: a short-lived secret that also has the addresses of the *issuer*, the node with the authority's
//! key, and the authority's fingerprint. `join TOKEN` creates a private key, and has the issuer's daemon certify it. On
//! a node without `twinblk.toml`, `init` generates that file and `join` fetches it. During a key rotation
//! (`rotation.rs`), `join` installs the new keys beside the old ones.
//!
//! These commands work on this node's state directory; only `join` contacts another node. The only secrets that are
//! printed are the tokens, on stdout.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

use replicator::types::NodeId;
use serde_json::json;
use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::config::{Config, Scope, load};
use twinblk_host::identity::authority::fingerprint;
use twinblk_host::identity::files::{self, KEYS_DIR, KeysError, NodeKeys};
use twinblk_host::identity::joining::{
    JoinError, Joiner, fetch_configuration, join as join_cluster,
};
use twinblk_host::identity::message::JoinRefusal;
use twinblk_host::identity::token::{NAME_LEN_MAX, TOKEN_LEN_MAX, Token};
use twinblk_host::identity::tokens::{self, TOKEN_LIFE};
use twinblk_host::input_file;
use twinblk_host::living_cluster::{living_node, steps_to_join};
use twinblk_host::wait::{Timeout, Wait};

use crate::cli;
use crate::client::keys::{keys_report, new_keys, no_randomness, random_bytes};
use crate::client::orders::put_plan;
use crate::client::{self, local};
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure, Output};

mod addresses;
mod container;
mod first_file;
mod further;
mod repetition;
mod rotation;
mod service;

pub(crate) use self::container::container;
pub(crate) use self::rotation::{finish, rotate};

/// This node and its configuration, as `init` and `join` need them.
struct LocalNode {
    config: Config,
    node: NodeId,
    name: String,
}

impl LocalNode {
    /// Loads `twinblk.toml`, and finds this node in it.
    fn find(context: &Context) -> Result<Self, Failure> {
        // The arbitrator has no files of resources, and these verbs need none.
        let checked =
            load(&context.config_dir, Scope::Cluster).map_err(|found| context.refuse(&found))?;
        Self::within(checked.config, context)
    }

    /// Finds this node in `config`, by `--node` or else by the local name.
    fn within(config: Config, context: &Context) -> Result<Self, Failure> {
        let name = local::named_node(context);
        let Some(node) = config.node_id(&name) else {
            return Err(local::no_such_node(&config, &name).into());
        };
        if name.len() > NAME_LEN_MAX {
            let what = format!("{name} is too long a name for a certificate");
            let why = format!("it has more than {NAME_LEN_MAX} bytes");
            return Err(Code::BadValue.error(what, why).into());
        }
        Ok(Self { config, node, name })
    }

    /// The nodes that can join by tokens of this one.
    fn others(&self) -> Vec<&str> {
        let names = self.config.nodes.iter().map(|node| node.name.as_str());
        names.filter(|name| *name != self.name).collect()
    }

    /// The token with the scope ids of its IPv6 link-local addresses. A token has no room for those, so they are taken
    /// from the configuration.
    fn with_scopes(&self, token: &Token, issuer: NodeId) -> Token {
        let mut config = self.config.clone();
        config.resolve_interfaces(self.node, |name| nix::net::if_::if_nametoindex(name).ok());
        let mut known = config.node(issuer).into_iter().flat_map(|it| &it.addresses);
        let mut token = token.clone();
        for address in &mut token.addresses {
            let written = known
                .next()
                .filter(|known| (known.ip(), known.port()) == (address.ip(), address.port()));
            *address = *written.unwrap_or(address);
        }
        token
    }

    fn addresses(&self) -> &[std::net::SocketAddr] {
        self.config
            .node(self.node)
            .map_or(&[], |node| node.addresses.as_slice())
    }
}

/// Makes the cluster's authority here and this node's keys, or one more token.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn init(context: &Context, arguments: &cli::Init) -> Result<u8, Failure> {
    let nodes = arguments.nodes.iter().map(String::as_str);
    // `--node NAME=ADDRESS` describes a host for a new `twinblk.toml`; a bare `--node NAME` names this node.
    let (hosts, own): (Vec<_>, Vec<_>) = nodes.partition(|word| word.contains('='));
    let arbitrator = arguments.arbitrator.as_deref();
    let has_node_list = !hosts.is_empty() || arbitrator.is_some() || own.len() > 1;
    let context = &Context {
        node: own.first().map(|name| (*name).to_owned()),
        ..context.clone()
    };
    let (here, new_file) = match arguments.cluster.as_deref().filter(|_| has_node_list) {
        Some(cluster) => {
            resolve_generated_file(context, first_file::text(cluster, &hosts, arbitrator)?)?
        }
        None => (LocalNode::find(context)?, None),
    };
    let state_dir = &arguments.state_dir.state_dir;
    if let Some(node) = &arguments.token {
        return issue_one_token(context, &here, state_dir, node);
    }
    let Some(cluster) = &arguments.cluster else {
        let what = "the name of the cluster is missing";
        return Err(Code::BadValue.error(what, "`init` needs it").into());
    };
    if *cluster != here.config.cluster {
        let what = format!("the configuration is not that of {cluster}");
        let why = format!(
            "[cluster] name is {} in {}",
            here.config.cluster,
            context.config_dir.display()
        );
        let next = format!("twinadm init {}", here.config.cluster);
        return Err(Code::BadValue.error(what, why).next(next).into());
    }
    // A user who writes the configuration by hand may not be done with it, so the daemon is not started then.
    let starts = has_node_list && !arguments.no_start;
    let unit = service::unit(context, &here, state_dir).filter(|_| starts);
    // On a node that has its keys, `init` is a harmless repetition. That does not hold if `twinblk.toml` is missing: a
    // generated file would lack the settings of the cluster that the keys belong to, so the command is refused below.
    if new_file.is_none() && repetition::is_member(&here, state_dir) {
        return repetition::init(context, &here, state_dir, unit);
    }
    refuse_existing(state_dir)?;
    // If another node's daemon already runs with keys of this cluster, a second authority would split the cluster.
    if let Some(other) = living_node(&here.config, here.node) {
        let what = format!("{cluster} exists already");
        let why = format!("{} runs with its keys", here.config.node_name(other));
        let report = Code::KeysExist.error(what, why);
        return Err(report
            .steps(steps_to_join(&here.name))
            .next("to form the cluster anew, first stop the daemons of all its nodes")
            .into());
    }
    match new_file {
        Some(_) => addresses::check(context, &here, "correct it in this command")?,
        None => addresses::warn(context, &here),
    }
    addresses::note_single_path(context, &here);
    let keys_dir = state_dir.join(KEYS_DIR);
    let others = here.others();
    if context.dry_run {
        let step = format!(
            "create the authority of {cluster} and the keys of {} in {}, and {} tokens",
            here.name,
            keys_dir.display(),
            others.len()
        );
        let write = new_file.map(|_| format!("write {}", first_file::path(context).display()));
        let start = unit.map(|unit| format!("enable and start {unit}"));
        let steps = [write, Some(step), start].into_iter().flatten();
        return put_plan(context, &steps.collect::<Vec<_>>());
    }
    if let Some(text) = new_file {
        first_file::write(context, &text)?;
    }
    let (keys, authority) = new_keys(cluster, u128::from_le_bytes(random_bytes()?), &here.name)?;
    keys.write(state_dir, Some(&authority))?;
    context.tell(&format!(
        "{cluster}: its authority and the keys of {} are in {}",
        here.name,
        keys_dir.display()
    ));
    let code = issue_tokens(context, &here, state_dir, &keys, &others)?;
    unit.map_or(Ok(()), |unit| service::start(context, unit))?;
    Ok(code)
}

/// Handles the `twinblk.toml` that `init` has generated as `text`. Returns this node's place in it, and the text if the
/// file still has to be written. An existing file is kept if it has the same nodes, and is an error otherwise.
fn resolve_generated_file(
    context: &Context,
    text: String,
) -> Result<(LocalNode, Option<String>), Failure> {
    let config = first_file::check(context, &text)?;
    if context.node.is_none() {
        first_file::check_host_name(&config, &local::named_node(context))?;
    }
    let here = LocalNode::within(config, context)?;
    if first_file::is_missing(context) {
        return Ok((here, Some(text)));
    }
    let known = LocalNode::find(context)?;
    let nodes = |here: &LocalNode| {
        let nodes = here.config.nodes.iter();
        Vec::from_iter(nodes.map(|node| (node.name.clone(), node.written_addresses.clone())))
    };
    if nodes(&known) != nodes(&here) {
        let what = format!("{} is not overwritten", first_file::path(context).display());
        let report = Code::FileExists.error(what, "it describes other nodes");
        return Err(report
            .next("to keep it, leave --node and --arbitrator out")
            .next("to change an address in a cluster that runs: twinadm set node.NODE.address IP:PORT --restart")
            .next("if no cluster uses it yet, delete the file")
            .into());
    }
    Ok((known, None))
}

/// `init --token NODE`: prints one more token, for `node`.
fn issue_one_token(
    context: &Context,
    here: &LocalNode,
    state_dir: &Path,
    node: &str,
) -> Result<u8, Failure> {
    let others = here.others();
    if !others.contains(&node) {
        let what = format!("{node} cannot join with a token from {}", here.name);
        let why = format!("the other nodes are {}", others.join(", "));
        return Err(Code::NoSuchNode.error(what, why).into());
    }
    let keys = NodeKeys::open_newest(state_dir)?;
    let authority = keys.authority(state_dir).map_err(|error| {
        let report = keys_report(&error);
        match error {
            // The usual advice for damaged keys ends with `leave`. Here that would delete the authority, without which
            // this node cannot join again.
            KeysError::Damaged { .. } => report
                .next("put the newest copy of ca-key.der there")
                .next("if there is none: twinadm identity rotate"),
            _ => report,
        }
    });
    if authority?.is_none() {
        let what = format!("{} cannot make tokens", here.name);
        let why = format!(
            "the key of the authority of {} is on another node",
            keys.cluster
        );
        return Err(Code::NotTheAuthority.error(what, why).into());
    }
    if context.dry_run {
        return put_plan(context, &[format!("create a token for {node}")]);
    }
    issue_tokens(context, here, state_dir, &keys, &[node])
}

/// Creates a token for each of `nodes`, and prints them. As text, stdout gets only the tokens.
fn issue_tokens(
    context: &Context,
    here: &LocalNode,
    state_dir: &Path,
    keys: &NodeKeys,
    nodes: &[&str],
) -> Result<u8, Failure> {
    let now = unix_millis() / 1000;
    let mut issued = Vec::new();
    for node in nodes {
        let token = tokens::add(state_dir, keys, node, here.addresses(), now)?;
        issued.push((node, token.encode()));
    }
    let (issuer, minutes) = (&here.name, TOKEN_LIFE.as_secs() / 60);
    let record = |(node, token): &(_, String)| json!({ "node": node, "token": token });
    let document = json!({
        "cluster": here.config.cluster,
        "node": issuer,
        "authority": true,
        "tokens": Vec::from_iter(issued.iter().map(record)),
        "valid_seconds": TOKEN_LIFE.as_secs(),
    });
    let usage = format!(
        "each token is for one node, and valid for {minutes} minutes while the daemon of {issuer} runs; on that \
         node: twinadm join TOKEN"
    );
    context.tell_as(document, &usage)?;
    for (node, token) in issued.iter().filter(|_| context.output == Output::Plain) {
        context.tell(&format!("for {node}:"));
        context.put(&format!("{token}\n"))?;
    }
    Ok(exit::OK)
}

/// Makes this node's key and has it certified by the token's issuer.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn join(context: &Context, arguments: &cli::Join) -> Result<u8, Failure> {
    let token = read_token(&arguments.token)?;
    let state_dir = &arguments.state_dir.state_dir;
    if let Some(file) = &arguments.add_cluster {
        let here = LocalNode::find(context)?;
        return further::join(context, &token, &here, file, state_dir);
    }
    let fetches_config = first_file::is_missing(context);
    let here = match fetches_config {
        true if context.dry_run => {
            let (issuer, file) = (&token.issuer, first_file::path(context));
            let step = format!("fetch {} from {issuer}, then join", file.display());
            return put_plan(context, &[step]);
        }
        true => fetch_first_file(context, &token)?,
        false => LocalNode::find(context).inspect(|here| addresses::warn(context, here))?,
    };
    // A node that only gets new keys may have been stopped on purpose.
    let is_new = !files::exists(&state_dir.join(KEYS_DIR))?;
    let is_repeated = repetition::has_joined(&here, state_dir, &token);
    let code = get_keys(context, &token, &here, state_dir)?;
    if fetches_config {
        context.note(json!({ "changed": true }));
    }
    match service::unit(context, &here, state_dir).filter(|_| !context.dry_run) {
        Some(unit) if is_new && fetches_config && !arguments.no_start => {
            service::start(context, unit)?
        }
        Some(unit) if is_new || is_repeated && !service::is_active(unit) => {
            context.tell(&format!("next: systemctl enable --now {unit}"));
        }
        _ => {}
    }
    Ok(code)
}

/// Writes the `twinblk.toml` of the token's issuer. The token stays valid.
fn fetch_first_file(context: &Context, token: &Token) -> Result<LocalNode, Failure> {
    let name = context.local_node();
    let fetched = until_reachable(context, || fetch_configuration(token, &name));
    let text = fetched.map_err(|error| join_report(context, &name, token, &error))?;
    let here = LocalNode::within(first_file::check(context, &text)?, context)?;
    let correction = format!(
        "correct it in twinblk.toml on {}, and run there: twinadm apply && twinadm reexec; then repeat this command, \
         whose token is still valid",
        token.issuer
    );
    addresses::check(context, &here, &correction)?;
    first_file::write(context, &text)?;
    Ok(here)
}

/// Repeats a call while the issuer does not answer: its daemon may be about to start.
fn until_reachable<T>(
    context: &Context,
    call: impl Fn() -> Result<T, JoinError>,
) -> Result<T, JoinError> {
    let wait = Wait::new(context.timeout.unwrap_or(Timeout::Thread.get()));
    wait.retry(|error| matches!(error, JoinError::Unreachable(_)), call)
}

/// Has the issuer of `token` certify a new key of this node, and writes the keys to `state_dir`.
fn get_keys(
    context: &Context,
    token: &Token,
    here: &LocalNode,
    state_dir: &Path,
) -> Result<u8, Failure> {
    let has_joined = repetition::has_joined(here, state_dir, token);
    let renews = !has_joined && is_renewal(state_dir, token, &here.name)?;
    let issuer = here.config.node_id(&token.issuer);
    let Some(issuer) = issuer.filter(|issuer| *issuer != here.node) else {
        let what = format!("{} cannot join with this token", here.name);
        let why = format!(
            "it was issued by {}, which is not another node in the configuration here",
            token.issuer
        );
        return Err(Code::JoinRefused.error(what, why).into());
    };
    let scoped = here.with_scopes(token, issuer);
    if has_joined {
        return repetition::join(context, here, &scoped);
    }
    let keys_dir = state_dir.join(KEYS_DIR);
    if context.dry_run {
        let step = format!(
            "create the key of {} in {}, and have {} certify it",
            here.name,
            keys_dir.display(),
            token.issuer
        );
        return put_plan(context, &[step]);
    }
    let joiner = Joiner {
        cluster: &here.config.cluster,
        node: &here.name,
        id: here.node,
        issuer,
    };
    let keys = until_reachable(context, || join_cluster(&scoped, joiner));
    let keys = keys.map_err(|error| join_report(context, &here.name, token, &error))?;
    match renews {
        true => keys.write_next(state_dir, None)?,
        false => keys.write(state_dir, None)?,
    }
    let (name, cluster) = (&here.name, &here.config.cluster);
    let text = match renews {
        true => format!(
            "{name} has the new keys of {cluster}; the old ones are deleted when all nodes have the new ones"
        ),
        false => format!(
            "{name} has joined {cluster}; its keys are in {}",
            keys_dir.display()
        ),
    };
    context.tell_as(json!({ "cluster": cluster, "node": name }), &text)
}

/// Removes this node's keys.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn leave(context: &Context, arguments: &cli::StateDir) -> Result<u8, Failure> {
    let state_dir = &arguments.state_dir;
    let keys_dir = state_dir.join(KEYS_DIR);
    let what = format!("the keys in {} are not removed", keys_dir.display());
    if context.node.is_some() {
        // The keys belong to this host, so the name of another node is refused.
        local::node_name(context, "leave")?;
    }
    // Finish a switch to new keys that was interrupted.
    files::complete_replacement(state_dir)?;
    if !files::exists(&keys_dir)? {
        // Removes what a killed process left behind, if anything.
        if !context.dry_run {
            match files::remove(state_dir) {
                Ok(()) | Err(KeysError::Missing(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        return context.unchanged(&format!("there are no keys in {}", keys_dir.display()));
    }
    if let Some(why) = in_use(context, state_dir)? {
        return Err(Code::KeysInUse.error(what, why).into());
    }
    let has_authority = files::has_authority(state_dir);
    if context.dry_run {
        let keys = keys_dir.display();
        let step = match has_authority {
            true => format!(
                "with --yes only: remove {keys} and the cluster's authority in it, so that no node can ever join"
            ),
            false => format!("remove {keys}"),
        };
        return put_plan(context, &[step]);
    }
    if has_authority && !context.yes {
        let why = "the cluster's authority is among them: without it no node can ever join";
        return Err(Code::NeedsYes.error(what, why).into());
    }
    files::remove(state_dir)?;
    let keys = keys_dir.display().to_string();
    let text =
        format!("{keys} is removed; a daemon that is running keeps the keys until it is stopped");
    context.tell_as(json!({ "removed": keys }), &text)
}

/// Why the keys may still be needed; `None` if it is certain that nothing here uses them.
fn in_use(context: &Context, state_dir: &Path) -> Result<Option<String>, Failure> {
    let local_context = context.here();
    let socket = context.run_dir.join("control.sock");
    let absent = match UnixStream::connect(socket) {
        Ok(_) => false,
        Err(error) => matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
        ),
    };
    if absent {
        let held = files::is_in_use(state_dir)?;
        return Ok(held.then(|| {
            format!(
                "a daemon uses {}, but does not answer in {}: check --run-dir",
                state_dir.display(),
                context.run_dir.display()
            )
        }));
    }
    Ok(match client::status_if_running(&local_context) {
        Ok(status) => {
            let up = status.resources.into_iter().find(|resource| resource.up);
            up.map(|up| {
                let name = up.name;
                format!(
                    "{name} is up on this node, and its peer would not recognise this node any more"
                )
            })
        }
        Err(error) => Some(format!(
            "the daemon does not say what is up: {}",
            error.report().why
        )),
    })
}

/// Parses the token in `argument`, or on standard input if that is `-`.
fn read_token(argument: &str) -> Result<Token, ErrorReport> {
    let unreadable = |why: String| {
        let what = "this is not a token from `twinadm init`";
        Code::TokenUnreadable.error(what, why)
    };
    let limit = u64::try_from(4 * TOKEN_LEN_MAX).unwrap_or(u64::MAX);
    let text = match argument {
        "-" => {
            input_file::read_argument(argument.as_ref(), limit)
                .map_err(|error| unreadable(format!("standard input: {}", error.cause)))?
                .text
        }
        token => token.to_owned(),
    };
    // Mail programs and serial consoles break its long line.
    let text = String::from_iter(text.split_whitespace());
    Token::parse(&text).map_err(|error| unreadable(error.to_string()))
}

/// Whether the token belongs to a key rotation: this node, called `name`, has keys of the same cluster from another
/// authority. `false` if it has no keys. Existing keys are an error in every other case.
fn is_renewal(state_dir: &Path, token: &Token, name: &str) -> Result<bool, Failure> {
    let known = NodeKeys::open(state_dir).ok();
    let precedes = |keys: NodeKeys| {
        keys.cluster_id == token.cluster
            && keys.node == name
            && fingerprint(&keys.authority) != token.authority
    };
    if !known.is_some_and(precedes) {
        refuse_existing(state_dir)?;
        return Ok(false);
    }
    if files::was_replaced(state_dir, &token.authority)? {
        let issuer = &token.issuer;
        let what = format!("{name} cannot join with this token");
        let why = format!("{issuer} made it with old keys, which were replaced here");
        return Err(Code::JoinRefused
            .error(what, why)
            .next(format!(
                "where `identity rotate` was run: twinadm init --token {issuer}"
            ))
            .next(format!("then on {issuer}: twinadm join TOKEN"))
            .into());
    }
    if files::has_next_authority(state_dir) {
        let what = "this node has begun to replace all keys itself";
        let why = "`identity rotate` was run here and on another node";
        let next = state_dir.join("keys.next");
        let step = format!(
            "if no node has joined with a token from here: delete {}, then try again",
            next.display()
        );
        return Err(Code::KeysExist.error(what, why).next(step).into());
    }
    Ok(true)
}

fn refuse_existing(state_dir: &Path) -> Result<(), KeysError> {
    let keys_dir = state_dir.join(KEYS_DIR);
    match files::exists(&keys_dir)? {
        true => Err(KeysError::Exist(keys_dir)),
        false => Ok(()),
    }
}

/// The error for a failed exchange with the issuer, with advice for each cause.
fn join_report(context: &Context, name: &str, token: &Token, error: &JoinError) -> ErrorReport {
    let issuer = &token.issuer;
    let why = error.to_string();
    match error {
        JoinError::Unreachable(_) => {
            let what = format!("{issuer} does not answer {name}");
            Code::NodeUnreachable.error( what, why).next(format!(
                "start twinblkd on {issuer}, then try again: the token was not used up"
            ))
            .next(format!(
                "if it runs, {name} cannot reach any of its addresses: add one to [node.{issuer}] on all nodes, \
                 restart twinblkd there, then: twinadm init --token {name}"
            ))
        }
        JoinError::Untrusted(_) => {
            let what = format!("the machine that answers as {issuer} is not trusted");
            Code::IssuerNotTrusted.error(what, why)
        }
        JoinError::Key(_) => no_randomness(&why),
        _ => {
            let what = format!("{issuer} does not let {name} join");
            let report = Code::JoinRefused.error(what, why);
            let rename = match context.node {
                Some(_) => "repeat this command with that name",
                None => "hostnamectl set-hostname NAME, then repeat this command",
            };
            match error {
                // Another token would be refused as well.
                JoinError::Refused(JoinRefusal::Node) => report.steps([
                    format!("use the token that `twinadm init` has printed for {name}"),
                    format!(
                        "if `init` has named this machine differently, even only in capitals or domain: {rename}"
                    ),
                ]),
                _ => report,
            }
        }
    }
}
