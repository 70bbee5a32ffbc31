//! A client of QMP, the protocol of QEMU's monitor: commands and answers are JSON objects, one on each line, with
//! events in between.
//!
//! It controls guests that run without libvirt, and also talks to the guest agent, which uses the same framing. A QEMU
//! may hang, so each connection has one deadline for all its commands.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket, sockopt,
};
use replicator::io::clock;
use replicator::types::Instant;
use serde_json::{Value, json};

/// Most bytes of a line that are read: the longest answer, about all disks, takes some thousands.
const LINE_LEN_MAX: usize = 1 << 20;

/// The process that listens at `path`, according to the kernel. This does not wait for QEMU, which may be starting.
pub(crate) fn listener_of(path: &Path) -> Option<i32> {
    let credentials = getsockopt(&Monitor::connect(path).ok()?, sockopt::PeerCredentials);
    Some(credentials.ok()?.pid())
}

/// A connection to one QEMU. A monitor socket serves one client at a time, so a connection is closed right after use.
pub(super) struct Monitor {
    stream: BufReader<UnixStream>,
    /// By then everything must have been answered.
    deadline: Instant,
}

impl Monitor {
    /// Connects to the QEMU that listens at `path`.
    pub(super) fn open(path: &Path, timeout: Duration) -> io::Result<Self> {
        Self::begin(Self::connect(path)?, timeout)
    }

    /// Connects to the guest agent behind `path`, whose commands and answers have the same form.
    pub(super) fn open_agent(path: &Path, timeout: Duration) -> io::Result<Self> {
        let mut agent = Self::new(Self::connect(path)?, timeout);
        // The agent knows nothing of connections, so answers to earlier clients may come first. `guest-sync` echoes a
        // fresh id, which marks where ours begin.
        let id = clock::now().0 >> 12;
        let mut answer = agent.ask("guest-sync", &json!({ "id": id }))?;
        while answer != id {
            answer = agent.next_message()?["return"].clone();
        }
        Ok(agent)
    }

    /// Reads the replies that the QEMU at `path` owes to an earlier client, so that the next one does not get them, and
    /// returns their number. It waits as long as that QEMU lives.
    pub(super) fn discard_late_replies(path: &Path) -> io::Result<usize> {
        const ID: &str = "twinblk";
        let mut monitor = Self::new(Self::connect(path)?, Duration::from_secs(u32::MAX.into()));
        // QEMU answers in order, so every reply before the one with our id was meant for an earlier client. Events have
        // no id.
        let line = json!({ "execute": "qmp_capabilities", "id": ID }).to_string() + "\n";
        monitor.stream.get_mut().write_all(line.as_bytes())?;
        let mut count = 0;
        loop {
            match monitor.next_message()?.get("id") {
                Some(id) if id == ID => return Ok(count),
                id => count += usize::from(id.is_some()),
            }
        }
    }

    fn connect(path: &Path) -> io::Result<UnixStream> {
        // A QEMU that hangs accepts nobody. Once its queue is full, connecting would wait for ever.
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let stream = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
        connect(stream.as_raw_fd(), &UnixAddr::new(path)?)?;
        let stream = UnixStream::from(stream);
        stream.set_nonblocking(false)?;
        Ok(stream)
    }

    fn new(stream: UnixStream, timeout: Duration) -> Self {
        Self {
            stream: BufReader::new(stream),
            deadline: clock::now().plus(timeout),
        }
    }

    fn begin(stream: UnixStream, timeout: Duration) -> io::Result<Self> {
        let mut monitor = Self::new(stream, timeout);
        // QEMU accepts no other command before this one.
        monitor.ask("qmp_capabilities", &json!({}))?;
        Ok(monitor)
    }

    /// Gives QEMU a command, and returns its answer.
    pub(super) fn ask(&mut self, command: &str, arguments: &Value) -> io::Result<Value> {
        let line = json!({ "execute": command, "arguments": arguments }).to_string() + "\n";
        self.stream.get_mut().write_all(line.as_bytes())?;
        loop {
            let mut message = self.next_message()?;
            if let Some(error) = message.get("error") {
                let words = error["desc"].as_str().unwrap_or("it reports an error");
                return Err(io::Error::other(format!("{command}: {words}")));
            }
            // Everything else is an event, or the greeting.
            if let Some(answer) = message.get_mut("return") {
                return Ok(answer.take());
            }
        }
    }

    fn next_message(&mut self) -> io::Result<Value> {
        let mut line = Vec::new();
        loop {
            let left = self.deadline.since(clock::now());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // The limit is for one read: a line that comes byte by byte must not have it for each of them.
            self.stream.get_ref().set_read_timeout(Some(left))?;
            let read = match self.stream.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            let end = read.iter().position(|byte| *byte == b'\n');
            let len = end.map_or(read.len(), |end| end + 1);
            line.extend_from_slice(&read[..len]);
            self.stream.consume(len);
            if end.is_some() || len == 0 || line.len() >= LINE_LEN_MAX {
                return Ok(serde_json::from_slice(&line)?);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use twinblk_os::polling::poll_until;

    const GREETING: &str = r#"{"QMP": {"version": {}, "capabilities": ["oob"]}}"#;
    const EVENT: &str = r#"{"event": "RESUME", "timestamp": {"seconds": 1, "microseconds": 2}}"#;

    /// Asks a QEMU that greets, and then answers each line with the next of `answers`. Returns the last answer, and the
    /// lines that it got.
    fn ask(answers: &[&str], timeout: Duration) -> (io::Result<Value>, Vec<String>) {
        let (own, other) = UnixStream::pair().unwrap();
        thread::scope(|scope| {
            let qemu = scope.spawn(move || {
                // The client may have given up already.
                writeln!(&other, "{GREETING}").ok();
                let mut answers = answers.iter();
                let lines = BufReader::new(&other).lines().map_while(Result::ok);
                let heard = lines.inspect(|_| {
                    if let Some(answer) = answers.next() {
                        writeln!(&other, "{answer}").ok();
                    }
                });
                heard.collect()
            });
            let answer = Monitor::begin(own, timeout)
                .and_then(|mut it| it.ask("set-action", &json!({ "shutdown": "pause" })));
            (answer, qemu.join().unwrap())
        })
    }

    #[test]
    fn an_answer_is_found_among_events() {
        let answer = format!("{EVENT}\n{{\"return\": {{\"running\": true}}}}");
        let (said, heard) = ask(&["{\"return\": {}}", &answer], Duration::from_secs(60));
        assert_eq!(said.unwrap(), json!({ "running": true }));
        let heard: Vec<Value> = heard
            .iter()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(heard[0]["execute"], "qmp_capabilities");
        assert_eq!(heard[1]["arguments"]["shutdown"], "pause");
    }

    #[test]
    fn the_answers_that_an_agent_owes_to_earlier_clients_are_skipped() {
        let dir = test_common::TestDir::new("agent");
        let listener = std::os::unix::net::UnixListener::bind(dir.join("qga")).unwrap();
        let agent = thread::spawn(move || {
            let (client, _) = listener.accept().unwrap();
            writeln!(&client, "{}\n[]", json!({ "return": 1 })).unwrap();
            for line in BufReader::new(&client).lines().map_while(Result::ok) {
                let line: Value = serde_json::from_str(&line).unwrap();
                let answer = line["arguments"]["id"].as_u64().unwrap_or(2);
                writeln!(&client, "{}", json!({ "return": answer })).unwrap();
            }
        });
        let time = Monitor::open_agent(&dir.join("qga"), Duration::from_secs(60))
            .and_then(|mut agent| agent.ask("guest-get-time", &json!({})));
        assert_eq!(time.unwrap(), 2);
        agent.join().unwrap();
    }

    #[test]
    fn a_late_reply_is_not_taken_for_the_own_one() {
        let dir = test_common::TestDir::new("qmp");
        let listener = std::os::unix::net::UnixListener::bind(dir.join("monitor")).unwrap();
        let qemu = thread::spawn(move || {
            let (client, _) = listener.accept().unwrap();
            let late = json!({ "return": {}, "id": "libvirt-16" });
            writeln!(&client, "{GREETING}\n{EVENT}\n{late}").unwrap();
            for line in BufReader::new(&client).lines().map_while(Result::ok) {
                let line: Value = serde_json::from_str(&line).unwrap();
                writeln!(&client, "{}", json!({ "return": {}, "id": line["id"] })).unwrap();
            }
        });
        assert_eq!(
            Monitor::discard_late_replies(&dir.join("monitor")).unwrap(),
            1
        );
        qemu.join().unwrap();
    }

    #[test]
    fn what_qemu_refuses_is_told_in_its_own_words() {
        let refusal = r#"{"error": {"class": "CommandNotFound", "desc": "no such command"}}"#;
        let (said, _) = ask(&["{\"return\": {}}", refusal], Duration::from_secs(60));
        assert_eq!(said.unwrap_err().to_string(), "set-action: no such command");
        let (said, _) = ask(&["no JSON"], Duration::from_secs(60));
        assert_eq!(said.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    /// Story: a guest is frozen. It accepts connections, and answers nothing.
    #[test]
    fn a_silent_qemu_is_given_up() {
        let (said, heard) = ask(&[EVENT], Duration::from_millis(20));
        let kind = said.unwrap_err().kind();
        assert!(matches!(
            kind,
            io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock
        ));
        assert_eq!(heard.len(), 1);
    }

    /// Story: somebody broke out of a guest into its QEMU, which then sent a byte from time to time. The driver waited
    /// for the end of the line, and could not end the guest.
    #[test]
    fn a_line_that_never_ends_is_given_up() {
        let (own, other) = UnixStream::pair().unwrap();
        let kind = thread::scope(|scope| {
            scope.spawn(move || {
                while (&other).write_all(b" ").is_ok() {
                    let next = clock::now().plus(Duration::from_millis(1));
                    poll_until(&mut [], Some(next));
                }
            });
            let begun = Monitor::begin(own, Duration::from_millis(20));
            begun.err().map(|error| error.kind())
        });
        assert!(matches!(
            kind,
            Some(io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock)
        ));
    }
}
