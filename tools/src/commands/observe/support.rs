//! `twinadm support-bundle`: collects configuration, status, logs and host details in one tar file for remote support.
//!
//! Most of it is output of `twinadm` itself. The program is run once for each *piece*, a file of the bundle, so that a
//! failure or a hang costs only that piece. [`scrub`] removes secrets from every piece before it is packed.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use twinblk_api::{ErrorReport, ResourceStatus, Status, exit, rfc3339_seconds};
use twinblk_host::files::{create_private, entries};
use twinblk_host::program::{Program, ProgramError};
use twinblk_host::wait::Timeout;
use twinblk_host::{rpc, system_error};

use crate::client;
use crate::client::local::node_name;
use crate::context::clock::unix_millis;
use crate::context::{Context, Failure};
use crate::render::scrub::scrub;

/// Longest piece in bytes. Of a longer one only the end is kept, which matters most in a log.
const PIECE_LEN_MAX: usize = 32 << 20;

/// Output of other programs: the file for it, and the command.
const HOST_COMMANDS: &[(&str, &str)] = &[
    (
        "host/journal.txt",
        "journalctl --no-pager --output=short-iso-precise --lines=20000 --unit=twinblkd --unit=twinblk-arbitrator",
    ),
    (
        "host/kernel.txt",
        "journalctl --no-pager --dmesg --priority=warning --lines=2000",
    ),
    ("host/uname.txt", "uname -a"),
    (
        "host/disks.txt",
        "lsblk --output=NAME,TYPE,SIZE,RO,MODEL,MOUNTPOINT",
    ),
    ("host/links.txt", "ip -statistics -details address"),
];

/// A file of the bundle.
struct Piece {
    name: String,
    bytes: Vec<u8>,
}

/// Gathers everything and writes the tar file.
///
/// # Errors
/// If the file cannot be written.
pub(crate) fn bundle(context: &Context, file: Option<&Path>) -> Result<u8, Failure> {
    // Refuses a node of another host: its files, logs and metadata are there.
    node_name(context, "support-bundle")?;
    // Without a daemon, the files and logs are needed all the more.
    let status = client::query(context, rpc::status(None)).ok();
    let now = rfc3339_seconds(unix_millis());
    let node = status
        .as_ref()
        .map_or_else(|| context.local_node(), |status| status.node.clone());
    let name = format!("twinblk-support-{node}-{}", now.replace([':', '-'], ""));
    let mut pieces = config_files(&context.config_dir);
    for (file, arguments) in twinadm_commands(status.as_ref()) {
        context.tell(&format!("twinadm {arguments}"));
        pieces.push(run_twinadm(context, file, &arguments));
    }
    for (file, line) in HOST_COMMANDS {
        context.tell(line);
        let words = Vec::from_iter(line.split(' '));
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).env("LC_ALL", "C");
        pieces.push(piece_of(command, (*file).to_owned(), line));
    }
    let target = file.map_or_else(|| PathBuf::from(format!("{name}.tar")), Path::to_owned);
    let written = match target.to_str() {
        Some("-") => pack(io::stdout().lock(), &name, &pieces),
        _ => create_private(&target).and_then(|file| pack(file, &name, &pieces)),
    };
    written.map_err(|error| unwritable(&target, &error))?;
    if target.as_os_str() != "-" {
        // JSON needs UTF-8, so the path is converted lossily.
        let file = target.display().to_string();
        context.put_line_as(&json!({ "file": file }), &format!("{file}\n"))?;
        context
            .tell("it contains names, addresses and logs: look through it before you pass it on (tar -tvf)");
    }
    Ok(exit::OK)
}

/// The command lines of this program to run, and the files for their output.
fn twinadm_commands(status: Option<&Status>) -> Vec<(String, String)> {
    let mut all = Vec::from(
        [("check.txt", "check"), ("doctor.txt", "doctor -v")]
            .map(|(file, line)| (file.to_owned(), line.to_owned())),
    );
    let Some(status) = status else { return all };
    let mut add =
        |folder: &str, file: &str, line: String| all.push((format!("{folder}/{file}"), line));
    for node in status.nodes() {
        add(
            node,
            "version.json",
            format!("--node {node} -o json version"),
        );
        add(node, "status.txt", format!("--node {node} -v status"));
        add(node, "status.json", format!("--node {node} status --json"));
        add(node, "quorum.txt", format!("--node {node} quorum show"));
    }
    let own = &status.node;
    add(own, "events.txt", "events2 --now --statistics".to_owned());
    for ResourceStatus { name, peers, .. } in &status.resources {
        let folder = &format!("{own}/{name}");
        add(folder, "metadata.txt", format!("dump-md {name}"));
        add(folder, "generations.txt", format!("show-gi {name}"));
        for node in std::iter::once(own).chain(peers.iter().map(|peer| &peer.node)) {
            let folder = &format!("{node}/{name}");
            add(
                folder,
                "history.txt",
                format!("--node {node} history {name}"),
            );
            add(folder, "why.txt", format!("--node {node} why {name}"));
        }
    }
    all
}

/// Runs `twinadm` with `arguments` against the same daemon, and returns its output as the piece `file`.
fn run_twinadm(context: &Context, file: String, arguments: &str) -> Piece {
    let program = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("twinadm"));
    let mut command = Command::new(program);
    command.arg("--config").arg(&context.config_dir);
    command
        .arg("--run-dir")
        .arg(&context.run_dir)
        .args(["--color", "never"])
        .args(arguments.split(' '));
    piece_of(command, file, &format!("twinadm {arguments}"))
}

/// The output of a program, followed by what went wrong.
fn piece_of(command: Command, name: String, line: &str) -> Piece {
    let mut bytes = match Program::from(command)
        .keep_tail(PIECE_LEN_MAX)
        .run(Timeout::Query + Timeout::Disk)
    {
        Ok(output) => [output.stdout, output.stderr].concat(),
        Err(ProgramError::TimedOut { timeout, output }) => {
            let note = format!("\n({line} did not end within {} s)\n", timeout.as_secs());
            [output.stdout, output.stderr, note.into_bytes()].concat()
        }
        Err(error) => format!("({line}: {error})\n").into_bytes(),
    };
    bytes.drain(..bytes.len().saturating_sub(PIECE_LEN_MAX));
    Piece { name, bytes }
}

/// Longest file of the configuration.
const CONFIG_LEN_MAX: u64 = 4 << 20;

/// The configuration's own files, and nothing else of that directory.
fn config_files(dir: &Path) -> Vec<Piece> {
    let mut more = Vec::from_iter(entries(&dir.join("resources.d")));
    more.retain(|path| path.extension().is_some_and(|it| it == "toml"));
    more.sort();
    let all = std::iter::once(dir.join("twinblk.toml")).chain(more);
    let read = all.filter_map(|path| {
        let name = path.strip_prefix(dir).ok()?.display().to_string();
        // As UTF-8, so that secrets are found in it whatever its encoding.
        let text = twinblk_host::input_file::read_text(&path, CONFIG_LEN_MAX);
        let text = text.map_or_else(|error| format!("({})\n", error.cause), |file| file.text);
        let bytes = text.into_bytes();
        Some(Piece {
            name: format!("config/{name}"),
            bytes,
        })
    });
    read.collect()
}

/// Writes the scrubbed pieces as a tar archive, below the directory `name`.
fn pack(out: impl Write, name: &str, pieces: &[Piece]) -> io::Result<()> {
    let mut archive = tar::Builder::new(out);
    let seconds = unix_millis() / 1000;
    for piece in pieces {
        let bytes = scrub(&piece.bytes);
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(seconds);
        archive.append_data(&mut header, format!("{name}/{}", piece.name), &*bytes)?;
    }
    archive.into_inner()?.flush()
}

fn unwritable(path: &Path, error: &io::Error) -> ErrorReport {
    system_error::unwritable(format!("cannot write {}", path.display()), error)
        .next("name a file that does not exist yet, where there is enough free space")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peer_is_asked_if_only_the_resources_name_it() {
        let mut status = crate::render::samples::healthy();
        status.cluster.other_nodes.clear();
        let files = twinadm_commands(Some(&status))
            .into_iter()
            .map(|(file, _)| file);
        assert_eq!(files.filter(|file| file == "kvm-b/status.txt").count(), 1);
    }

    #[test]
    fn the_peer_of_a_cluster_without_resources_is_asked() {
        let mut status = crate::render::samples::healthy();
        status.resources.clear();
        status.cluster.other_nodes = vec![twinblk_api::NodeStatus {
            node: "kvm-b".to_owned(),
            ..Default::default()
        }];
        let files = twinadm_commands(Some(&status))
            .into_iter()
            .map(|(file, _)| file);
        assert_eq!(files.filter(|file| file == "kvm-b/status.txt").count(), 1);
    }
}
