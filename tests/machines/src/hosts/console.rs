//! Runs shell scripts in a machine, through the agent on its virtio console (`agent.sh`).
//!
//! A request is one line, `TAG SCRIPT`. The reply is a line `TAG:TEXT` for each line of output, then `TAG=EXIT`. The
//! tag tells it from the late reply to a request that timed out.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use xtask::report::now;

use super::network::Node;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Reply {
    /// `None` if the script did not end in time, or the machine went down.
    pub(super) exit: Option<u8>,
    /// Both stdout and stderr.
    pub(super) output: String,
}

/// Runs `script` as root, under `set -eo pipefail`.
pub(super) fn execute(socket: &Path, script: &str, timeout: Duration) -> io::Result<Reply> {
    let deadline = now() + timeout;
    let tag = format!("{:016x}", RandomState::new().hash_one(script));
    let mut stream = UnixStream::connect(socket)?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(request(&tag, script).as_bytes())?;
    let lines = BufReader::new(&stream).split(b'\n');
    let mut lines = lines.map_while(Result::ok);
    let mut reply = Reply::default();
    while reply.exit.is_none() {
        let left = deadline.saturating_duration_since(now());
        if left.is_zero() {
            break;
        }
        stream.set_read_timeout(Some(left))?;
        let Some(line) = lines.next() else { break };
        reply.add(&tag, &String::from_utf8_lossy(&line));
    }
    Ok(reply)
}

/// The first newline ends whatever part of a request arrived while the machine was booting.
fn request(tag: &str, script: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_graphic() && byte != b'\\' {
        true => char::from(byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    let script: String = script.bytes().map(escape).collect();
    format!("\n{tag} {script}\n")
}

impl Reply {
    /// The output of a script that succeeded.
    pub(super) fn into_output(self, node: Node, script: &str) -> Result<String> {
        match self.exit {
            Some(0) => Ok(self.output),
            Some(code) => bail!("exit code {code} on {node}: {script}\n{}", self.output),
            None => bail!("no answer from {node}: {script}\n{}", self.output),
        }
    }

    fn add(&mut self, tag: &str, line: &str) {
        let Some((_, rest)) = line.split_once(tag) else {
            return;
        };
        if let Some(text) = rest.strip_prefix(':') {
            self.output += text.trim_end();
            self.output.push('\n');
        } else if let Some(code) = rest.strip_prefix('=') {
            self.exit = code.parse().ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// The reply of the real agent, with pipes in place of its console.
    fn reply_to(script: &str) -> Reply {
        let (_, agent) = include_str!("agent.sh").split_once("-echo\n").unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-c", agent]).stdin(Stdio::piped());
        let mut agent = bash.stdout(Stdio::piped()).spawn().unwrap();
        let requests = request("earlier", "echo stale; exit 9") + &request("tag", script);
        let stdin = agent.stdin.as_mut().unwrap();
        stdin.write_all(requests.as_bytes()).unwrap();
        let output = agent.wait_with_output().unwrap().stdout;
        let mut reply = Reply::default();
        for line in String::from_utf8(output).unwrap().lines() {
            reply.add("tag", line);
        }
        reply
    }

    #[test]
    fn a_script_arrives_unchanged() {
        let reply = reply_to("cat <<'END'\n  a\\n $b 100% é\nEND\nprintf unfinished >&2");
        assert_eq!(reply.output, "  a\\n $b 100% é\nunfinished\n");
        assert_eq!(reply.exit, Some(0));
    }

    #[test]
    fn the_first_failure_ends_a_script_even_in_a_pipe() {
        let reply = reply_to("echo one\n(exit 3) | cat\necho two");
        assert_eq!((reply.exit, reply.output.as_str()), (Some(3), "one\n"));
    }
}
