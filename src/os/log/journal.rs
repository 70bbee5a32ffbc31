//! journald's own protocol: a datagram for each event, with a variable for each of its fields.
//!
//! <https://systemd.io/JOURNAL_NATIVE_PROTOCOL/>. Libraries for it send on the thread that logs, which then waits
//! for a journal that does not keep up. Here the log's thread sends.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;

use nix::sys::stat::fstat;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::event::Event;
use super::{Line, LogQueue};

/// Path of journald's socket.
pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

/// Environment variable that names the stream to which the service manager connected stdout or stderr, by device
/// and inode.
pub(super) const STREAM: &str = "JOURNAL_STREAM";

/// Longest value in bytes. Several of them fit into a datagram with the default buffer of a socket, 208 KiB.
const VALUE_LEN_MAX: usize = 16 * 1024;

/// Whether `stderr` is still the stream that systemd created for the service, checked as systemd.exec(5) asks. A
/// daemon started by hand within a service inherits the variable, too, but has another stderr.
pub(super) fn is_stream(stderr: impl AsFd, named: Option<&OsStr>) -> bool {
    let named = named
        .and_then(OsStr::to_str)
        .and_then(|text| text.split_once(':'))
        .and_then(|(device, inode)| Some((device.parse::<u64>().ok()?, inode.parse().ok()?)));
    let Some(named) = named else { return false };
    fstat(stderr).is_ok_and(|stat| (stat.st_dev, stat.st_ino) == named)
}

/// The socket to journald.
#[derive(Debug)]
pub(super) struct Journal {
    socket: UnixDatagram,
    path: PathBuf,
}

impl Journal {
    pub(super) fn new(path: PathBuf) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        Ok(Self { socket, path })
    }

    /// Sends a record, and waits if the journal does not keep up. The path is used each time, since journald may
    /// have been restarted.
    pub(super) fn send(&self, record: &[u8]) -> io::Result<()> {
        self.socket.send_to(record, &self.path).map(drop)
    }
}

/// Turns events into records, and queues them.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) queue: LogQueue,
    /// Name of the program.
    pub(super) identifier: &'static str,
}

impl<S: Subscriber> Layer<S> for Records {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        self.queue
            .push(line(&Event::of(event), self.identifier, metadata));
    }
}

fn line(event: &Event, identifier: &str, metadata: &Metadata<'_>) -> Line {
    let mut line = record(event, identifier, *metadata.level());
    if let Some(file) = metadata.file() {
        put(&mut line.record, "CODE_FILE", file);
    }
    if let Some(number) = metadata.line() {
        put(&mut line.record, "CODE_LINE", &number.to_string());
    }
    line
}

/// Makes the record for journald, and the text for stderr in case journald is not there: systemd reads the priority
/// at the beginning of a line.
pub(super) fn record(event: &Event, identifier: &str, level: Level) -> Line {
    let priority = match level {
        Level::ERROR => "3",
        Level::WARN => "4",
        Level::INFO => "6",
        _ => "7",
    };
    let sentence = event.sentence();
    let mut record = Vec::with_capacity(512);
    put(&mut record, "MESSAGE", &sentence);
    put(&mut record, "PRIORITY", priority);
    put(&mut record, "SYSLOG_IDENTIFIER", identifier);
    if let Some(id) = &event.message_id {
        put(&mut record, "MESSAGE_ID", id);
    }
    if let Some(resource) = &event.resource {
        put(&mut record, "TWINBLK_RESOURCE", resource);
    }
    for (name, value) in &event.fields {
        put(&mut record, &variable(name), value.as_str());
    }
    let text = format!("<{priority}>{sentence}\n").into_bytes();
    Line { text, record }
}

/// Name of the variable for a field. The field `id` is the id of an error or a warning.
fn variable(field: &str) -> String {
    let name = match field {
        "id" => "error_id",
        name => name,
    };
    let name = name.to_ascii_uppercase().replace('.', "_");
    format!("TWINBLK_{name}")
}

/// Appends `NAME=value`, or the length and the value after the name if the value has several lines.
fn put(record: &mut Vec<u8>, name: &str, value: &str) {
    let value = &value.as_bytes()[..value.floor_char_boundary(VALUE_LEN_MAX)];
    record.extend_from_slice(name.as_bytes());
    if value.contains(&b'\n') {
        record.push(b'\n');
        // `usize` is never wider than 64 bits.
        record.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        record.push(b'=');
    }
    record.extend_from_slice(value);
    record.push(b'\n');
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::MetadataExt;
    use std::sync::Arc;

    use tracing_subscriber::layer::SubscriberExt;

    use super::*;
    use crate::log::{LINES_MAX, Log, Sink};
    use crate::mailbox::Mailbox;
    use test_common::TestDir;

    /// Parses a datagram as journald does.
    fn variables(mut record: &[u8]) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        while let Some(end) = record.iter().position(|byte| *byte == b'\n') {
            let (line, rest) = (&record[..end], &record[end + 1..]);
            let (name, value, after) = match line.iter().position(|byte| *byte == b'=') {
                Some(at) => (&line[..at], &line[at + 1..], rest),
                None => {
                    let (len, rest) = rest.split_first_chunk::<8>().unwrap();
                    let (value, after) =
                        rest.split_at(u64::from_le_bytes(*len).try_into().unwrap());
                    assert_eq!(after.first(), Some(&b'\n'));
                    (line, value, &after[1..])
                }
            };
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            variables.insert(text(name), text(value));
            record = after;
        }
        assert!(record.is_empty());
        variables
    }

    fn queue() -> LogQueue {
        LogQueue {
            lines: Arc::new(Mailbox::new(LINES_MAX).unwrap()),
            dropped: Arc::default(),
        }
    }

    #[test]
    fn journald_gets_a_variable_for_each_field() {
        let dir = TestDir::new("journal");
        let path = dir.join("socket");
        let journald = UnixDatagram::bind(&path).unwrap();
        let timeout = std::time::Duration::from_secs(10);
        journald.set_read_timeout(Some(timeout)).unwrap();
        let queue = queue();
        let sink = Sink {
            program: "twinblkd",
            journal: Some(Journal::new(path).unwrap()),
        };
        let log = Log::start(queue.clone(), sink).unwrap();
        let identifier = "twinblkd";
        let subscriber = tracing_subscriber::registry().with(Records { queue, identifier });
        tracing::subscriber::with_default(subscriber, || {
            let (message_id, peer) = ("6c3c7037d00d4ad1aebe46cbafaec0a7", Some("kvm-b"));
            let (view, nobody) = (7_u64, None::<&str>);
            tracing::warn!(
                message_id,
                resource = "vm-web",
                peer,
                view,
                nobody,
                "kvm-b is gone"
            );
            tracing::error!(id = "E0109", file = "a\nb", "first\nsecond\x1b[31m");
        });
        drop(log);
        let mut buffer = [0; 4096];
        let mut next = || {
            let len = journald.recv(&mut buffer).unwrap();
            variables(&buffer[..len])
        };
        let lost = next();
        for (name, value) in [
            ("MESSAGE", "vm-web: kvm-b is gone"),
            ("PRIORITY", "4"),
            ("SYSLOG_IDENTIFIER", "twinblkd"),
            ("MESSAGE_ID", "6c3c7037d00d4ad1aebe46cbafaec0a7"),
            ("TWINBLK_RESOURCE", "vm-web"),
            ("TWINBLK_PEER", "kvm-b"),
            ("TWINBLK_VIEW", "7"),
        ] {
            assert_eq!(lost.get(name).map(String::as_str), Some(value), "{lost:?}");
        }
        assert!(!lost.contains_key("TWINBLK_NOBODY"), "{lost:?}");
        let failed = next();
        assert_eq!(
            failed["MESSAGE"],
            r#"first\nsecond\u001b[31m id="E0109" file="a\nb""#
        );
        assert_eq!(failed["TWINBLK_FILE"], "a\nb");
        assert_eq!(failed["TWINBLK_ERROR_ID"], "E0109");
    }

    #[test]
    fn a_long_value_is_cut_within_no_character() {
        let mut record = Vec::new();
        put(
            &mut record,
            "MESSAGE",
            &format!("x{}", "ü".repeat(VALUE_LEN_MAX)),
        );
        let value = &variables(&record)["MESSAGE"];
        assert_eq!(value.len(), VALUE_LEN_MAX - 1);
    }

    /// If the journal is not there, no line may be lost: it then goes to stderr.
    #[test]
    fn what_journald_does_not_take_is_known_to_the_sender() {
        let journal = Journal::new("/nonexistent/socket".into()).unwrap();
        journal.send(b"MESSAGE=x\n").unwrap_err();
    }

    #[test]
    fn only_the_stream_that_systemd_made_counts() {
        let (stderr, other) = UnixDatagram::pair().unwrap();
        let name = |socket: &UnixDatagram| {
            let file = fs::File::from(OwnedFd::from(socket.try_clone().unwrap()));
            let meta = file.metadata().unwrap();
            format!("{}:{}", meta.dev(), meta.ino())
        };
        let is = |text: &str| is_stream(&stderr, Some(OsStr::new(text)));
        assert!(is(&name(&stderr)));
        for wrong in [name(&other).as_str(), "", ":", "8", "x:y", "1:2:3"] {
            assert!(!is(wrong), "{wrong}");
        }
        assert!(!is_stream(&stderr, None));
    }
}
