//! `[metrics] listen`: metrics for Prometheus, and a page for people. It is read-only and independent of everything
//! else: one thread accepts connections, and each is served by a short-lived thread.
//!
//! It knows only as much HTTP as five fixed answers to GET need: one request for each connection, which is closed
//! after the answer. A server library would bring an executor, or hundreds of thousands of lines.
//!
//! | path | answer |
//! |---|---|
//! | `/metrics` | [`text`] |
//! | `/status.json` | as `twinadm status --json` |
//! | `/healthz` | 200 as long as the process answers |
//! | `/readyz` | 200 with a majority of the voters, else 503 |
//! | `/` | the resources as a table |
//!
//! Only the [`Audience`] gets `/` and `/status.json`.

mod audience;
mod exposition;
mod page;
mod text;

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::thread::JoinHandle;

use replicator::io::clock;
use twinblk_api::Status;
use twinblk_host::wait::Deadline;
use twinblk_host::wait::Timeout;

pub(crate) use self::audience::Audience;
use twinblk_net::accept::{ACCEPT_PAUSE, ConnectionPermit};
use twinblk_os::mailbox::Mailbox;
use twinblk_os::polling::await_input;
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// How many connections are served at once: a scraper or two, and some browsers. More are closed.
const CONNECTIONS_MAX: usize = 16;
/// Longest request head in bytes. A browser also sends its cookies for other ports of this host.
const HEAD_LEN_MAX: usize = 16 << 10;

/// Provides the data for the answers.
pub(crate) trait Source: Send + Sync + 'static {
    /// The current status.
    fn status(&self) -> Status;
    /// The status with its costlier sections, such as tasks, disk speeds and network paths.
    fn report(&self) -> Status {
        self.status()
    }
    /// The program's name and when it started.
    fn about(&self) -> About;
    /// The time of the resource's last good backup, in seconds since 1970-01-01 UTC.
    fn last_backup(&self, resource: &str) -> Option<u64>;
}

/// Facts that do not change while the process lives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct About {
    /// `twinblkd` or `twinblk-arbitrator`.
    pub(crate) program: &'static str,
    /// When the process started, in seconds since 1970-01-01 UTC.
    pub(crate) started: f64,
}

/// The running server; it ends when dropped.
#[derive(Debug)]
pub(crate) struct Server {
    stop: Arc<Mailbox<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Starts the server on a nonblocking listener.
    ///
    /// # Errors
    /// If its thread cannot be started.
    pub(crate) fn start(
        listener: TcpListener,
        source: Arc<dyn Source>,
        audience: Audience,
    ) -> io::Result<Self> {
        let stop = Arc::new(Mailbox::new(1)?);
        let stop_requests = Arc::clone(&stop);
        let thread = spawn_named("metrics", STACK_LEN, move || {
            accept_until_stopped(&listener, &stop_requests, &source, audience);
        })?;
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // If the mailbox is full, the server has been asked to end already.
        self.stop.push(()).ok();
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

fn accept_until_stopped(
    listener: &TcpListener,
    stop: &Mailbox<()>,
    source: &Arc<dyn Source>,
    audience: Audience,
) {
    let connections = Arc::new(AtomicUsize::new(0));
    loop {
        await_input([listener.as_fd(), stop.as_fd()], None);
        if !stop.drain().is_empty() {
            return;
        }
        let stream = match listener.accept() {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => {
                tracing::warn!(%error, "metrics: accepting failed");
                await_input([stop.as_fd()], Some(clock::now().plus(ACCEPT_PAUSE)));
                continue;
            }
        };
        let Some(permit) = ConnectionPermit::take(&connections, CONNECTIONS_MAX) else {
            continue;
        };
        let source = Arc::clone(source);
        let spawned = spawn_named("metrics-client", STACK_LEN, move || {
            let _permit = permit;
            if let Err(error) = serve(stream, &*source, audience) {
                tracing::debug!(%error, "metrics: a client disconnected");
            }
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "metrics: cannot start a thread for a client");
        }
    }
}

fn serve(mut stream: TcpStream, source: &dyn Source, audience: Audience) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_write_timeout(Some(Timeout::Brief.get()))?;
    let head = read_head(&mut stream)?;
    let answer = answer(&head, source, || audience.includes(&stream));
    stream.write_all(answer.head().as_bytes())?;
    if !head.starts_with(b"HEAD ") {
        stream.write_all(answer.body.as_bytes())?;
    }
    Ok(())
}

/// Reads the request up to its empty line, or up to `HEAD_LEN_MAX`.
fn read_head(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let deadline = Deadline::after(Timeout::Brief);
    let mut head = Vec::new();
    let mut buffer = [0; 2048];
    while head.len() < HEAD_LEN_MAX && !head.windows(4).any(|four| four == b"\r\n\r\n") {
        let left = deadline.left();
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.set_read_timeout(Some(left))?;
        match stream.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => head.extend_from_slice(&buffer[..count]),
        }
    }
    Ok(head)
}

/// An HTTP response. `kind` is its content type.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    status: &'static str,
    kind: &'static str,
    body: String,
}

const PLAIN: &str = "text/plain; charset=utf-8";

impl Answer {
    fn new(status: &'static str, kind: &'static str, body: impl Into<String>) -> Self {
        let body = body.into();
        Self { status, kind, body }
    }

    fn head(&self) -> String {
        format!(
            "HTTP/1.1 {}\r\nContent-Type: {}\r\nContent-Length: {}\r\nConnection: close\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
             Content-Security-Policy: default-src 'none'; style-src 'unsafe-inline'\r\n\r\n",
            self.status,
            self.kind,
            self.body.len()
        )
    }
}

/// Builds the HTTP response to the request `head`. `may_read_status` is called only for the two restricted paths.
fn answer(head: &[u8], source: &dyn Source, may_read_status: impl FnOnce() -> bool) -> Answer {
    let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let mut words = str::from_utf8(line).unwrap_or_default().split(' ');
    let (Some(method), Some(target), Some(version)) = (words.next(), words.next(), words.next())
    else {
        return Answer::new("400 Bad Request", PLAIN, "not a request\n");
    };
    if !version.starts_with("HTTP/1.") {
        return Answer::new(
            "505 HTTP Version Not Supported",
            PLAIN,
            "HTTP/1.1 is spoken here\n",
        );
    }
    if !matches!(method, "GET" | "HEAD") {
        return Answer::new("405 Method Not Allowed", PLAIN, "only GET and HEAD\n");
    }
    let path = target.split(['?', '#']).next().unwrap_or_default();
    if matches!(path, "/" | "/status.json") && !may_read_status() {
        let body = "only root and the group twinblk may read the status here; to show it to \
                    everybody, set metrics.listen to another address\n";
        return Answer::new("403 Forbidden", PLAIN, body);
    }
    match path {
        "/metrics" => Answer::new(
            "200 OK",
            "text/plain; version=0.0.4; charset=utf-8",
            text::encode(&source.report(), source.about(), |name| {
                source.last_backup(name)
            }),
        ),
        "/status.json" => match serde_json::to_string(&source.report()) {
            Ok(json) => Answer::new("200 OK", "application/json", json + "\n"),
            Err(error) => Answer::new("500 Internal Server Error", PLAIN, error.to_string()),
        },
        "/healthz" => Answer::new("200 OK", PLAIN, "ok\n"),
        "/readyz" => match source.status().cluster {
            cluster if cluster.quorum => Answer::new("200 OK", PLAIN, "quorum\n"),
            cluster => {
                let body = format!("{} of {} voters\n", cluster.voters_seen, cluster.voters);
                Answer::new("503 Service Unavailable", PLAIN, body)
            }
        },
        "/" => Answer::new(
            "200 OK",
            "text/html; charset=utf-8",
            page::render(&source.status()),
        ),
        _ => Answer::new(
            "404 Not Found",
            PLAIN,
            "/metrics, /status.json, /healthz, /readyz or /\n",
        ),
    }
}

#[cfg(test)]
mod tests {
    use crate::report::status::tests::of_a_serving_primary;

    use super::*;

    /// A source that sees this many of three voters.
    struct Sees(u8);

    impl Source for Sees {
        fn status(&self) -> Status {
            let mut status = of_a_serving_primary();
            status.cluster.voters_seen = self.0;
            status.cluster.quorum = self.0 > 1;
            status
        }

        fn last_backup(&self, _: &str) -> Option<u64> {
            None
        }

        fn about(&self) -> About {
            About {
                program: "twinblkd",
                started: 1.5,
            }
        }
    }

    fn status_of(request: &str) -> &'static str {
        answer(request.as_bytes(), &Sees(3), || true).status
    }

    #[test]
    fn other_users_get_the_metrics_and_no_status() {
        let at = |path: &str| {
            answer(
                format!("GET {path} HTTP/1.1\r\n").as_bytes(),
                &Sees(3),
                || false,
            )
        };
        for path in ["/", "/?x", "/status.json", "/status.json#x"] {
            assert_eq!(at(path).status, "403 Forbidden", "{path}");
        }
        for path in ["/metrics", "/healthz", "/readyz"] {
            assert_eq!(at(path).status, "200 OK", "{path}");
        }
    }

    #[test]
    fn each_path_has_its_answer_and_nothing_else_has_one() {
        for path in [
            "/metrics",
            "/metrics?x=1",
            "/status.json",
            "/healthz",
            "/readyz",
            "/",
        ] {
            assert_eq!(
                status_of(&format!("GET {path} HTTP/1.1\r\n\r\n")),
                "200 OK",
                "{path}"
            );
        }
        for path in [
            "/metrics/",
            "/../etc/passwd",
            "//",
            "*",
            "/%00",
            "http://a/metrics",
        ] {
            let status = status_of(&format!("GET {path} HTTP/1.1\r\n\r\n"));
            assert_eq!(status, "404 Not Found", "{path}");
        }
        assert_eq!(status_of("HEAD / HTTP/1.0\r\n\r\n"), "200 OK");
        assert_eq!(
            status_of("POST / HTTP/1.1\r\n\r\n"),
            "405 Method Not Allowed"
        );
        assert_eq!(
            status_of("PRI * HTTP/2.0\r\n\r\n"),
            "505 HTTP Version Not Supported"
        );
        for garbage in ["", "\r\n", "GET", "GET /", "\u{1}\u{2}\r\n"] {
            assert_eq!(status_of(garbage), "400 Bad Request", "{garbage:?}");
        }
        assert_eq!(
            answer(b"GET /\xff HTTP/1.1\r\n", &Sees(3), || true).status,
            "400 Bad Request"
        );
    }

    #[test]
    fn a_minority_is_alive_and_not_ready() {
        let at = |path: &str| {
            answer(
                format!("GET {path} HTTP/1.1\r\n").as_bytes(),
                &Sees(1),
                || true,
            )
        };
        assert_eq!(at("/healthz").status, "200 OK");
        let ready = at("/readyz");
        let wanted = ("503 Service Unavailable", "1 of 3 voters\n");
        assert_eq!((ready.status, &*ready.body), wanted);
    }
}
