//! Builds, checks and writes the cluster's configuration file, `twinblk.toml`, on a node that has none yet. `twinadm
//! init` generates it from its `--node` and `--arbitrator` flags, and `twinadm join` fetches it from a host of the
//! cluster.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::{fs, io};

use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::canonical::{Value, key_text, toml_text};
use twinblk_host::config::{Config, FileKind, SourceFile, parse};
use twinblk_host::config_editor::ConfigEditor;

use crate::client::local::no_such_node;
use crate::context::{Context, Failure};

/// The port of an address that names none.
const PORT: u16 = 7790;

pub(super) fn path(context: &Context) -> PathBuf {
    context.config_dir.join("twinblk.toml")
}

pub(super) fn is_missing(context: &Context) -> bool {
    fs::symlink_metadata(path(context)).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// The text of the file. Each of `hosts`, and the `arbitrator`, is given as `NAME=ADDRESS[,ADDRESS]`.
pub(super) fn text(
    cluster: &str,
    hosts: &[&str],
    arbitrator: Option<&str>,
) -> Result<String, ErrorReport> {
    let refusal = |why: String| {
        Code::BadValue.error( "twinblk.toml is not written", why).next(format!(
            "twinadm init {cluster} --node kvm-a=10.9.0.1 --node kvm-b=10.9.0.2 --arbitrator arb=10.9.0.3"
        ))
    };
    if hosts.len() != 2 {
        let why = format!(
            "a cluster has two hosts, but --node describes {}",
            hosts.len()
        );
        return Err(refusal(why));
    }
    let name = toml_text(&Value::Text(cluster.to_owned()));
    let mut text = format!("config-version = 1\n\n[cluster]\nname = {name}\n");
    let hosts = hosts.iter().map(|host| (*host, ""));
    for (node, role) in hosts.chain(arbitrator.map(|node| (node, "role = \"arbitrator\"\n"))) {
        let Some((name, addresses)) = node.split_once('=') else {
            return Err(refusal(format!("{node} has no address")));
        };
        let with_port = |address: &str| match address.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, PORT).to_string(),
            Err(_) => address.to_owned(),
        };
        let addresses = toml_text(&Value::List(addresses.split(',').map(with_port).collect()));
        text += &format!("\n[node.{}]\n{role}address = {addresses}\n", key_text(name));
    }
    // The user has no file to look at, so a mistake is named without its line.
    let found = parse(&[source("", &text)]).err().unwrap_or_default();
    match found.iter().find(|diagnostic| !diagnostic.id.is_warning()) {
        Some(error) if error.label.is_empty() => Err(refusal(error.message.clone())),
        Some(error) => Err(refusal(format!("{} ({})", error.message, error.label))),
        None => Ok(text),
    }
}

pub(super) fn source(path: &str, text: &str) -> SourceFile {
    SourceFile {
        kind: FileKind::Cluster,
        path: path.to_owned(),
        text: text.to_owned(),
    }
}

/// The configuration that `text` describes.
pub(super) fn check(context: &Context, text: &str) -> Result<Config, Failure> {
    let source = source(&path(context).display().to_string(), text);
    let checked = parse(&[source]).map_err(|found| context.refuse(&found))?;
    context.tell_diagnostics(&checked.warnings);
    Ok(checked.config)
}

/// Refuses a configuration in which no node has the name of this `host`. `--node NAME` would get past this check, but
/// the daemon's systemd unit would then not start.
pub(super) fn check_host_name(config: &Config, host: &str) -> Result<(), ErrorReport> {
    if config.node_id(host).is_some() {
        return Ok(());
    }
    let own = match config.node_with_similar_name(host) {
        Some(like) => format!("in this command, write {host}= in place of {like}="),
        None => {
            format!("run it on one of the two hosts; if this is one, write {host}= as its name")
        }
    };
    let others = "name the other machines as `uname -n` prints it there, too".to_owned();
    Err(ErrorReport {
        next: vec![own, others],
        ..no_such_node(config, host)
    })
}

pub(super) fn write(context: &Context, text: &str) -> Result<(), ErrorReport> {
    let path = path(context);
    ConfigEditor::lock(&context.config_dir)?.write(&path, text)?;
    context.tell(&format!("{} is written", path.display()));
    Ok(())
}
