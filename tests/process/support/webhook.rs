//! The receiver of a webhook, in a thread of the test.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;
use test_common::files::write_with_mode;

use super::cluster::{A, Cluster};

const TIMEOUT: Duration = Duration::from_secs(90);
/// A sender that is cut off in the middle of a request must not keep the others waiting.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const REQUESTS_MAX: usize = 1000;

pub(crate) struct Webhook {
    /// Without a path.
    pub(crate) url: String,
    accepted: Receiver<Value>,
}

impl Webhook {
    /// `answer` gets the lines of a request's head and its body, and returns the HTTP status.
    pub(crate) fn serve(
        ip: &str,
        answer: impl Fn(&[String], &Value) -> u16 + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind((ip, 0)).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (accept, accepted) = channel();
        thread::spawn(move || {
            for mut stream in listener.incoming().take(REQUESTS_MAX).flatten() {
                // Its sender may have been killed.
                let Some((head, body)) = read_request(&stream) else {
                    continue;
                };
                let status = answer(&head, &body);
                if status < 300 {
                    accept.send(body).ok();
                }
                write!(
                    stream,
                    "HTTP/1.1 {status} Answer\r\nContent-Length: 0\r\n\r\n"
                )
                .ok();
            }
        });
        Self { url, accepted }
    }

    /// The next accepted body for which `holds`.
    #[track_caller]
    pub(crate) fn wait(&self, holds: impl Fn(&Value) -> bool) -> Value {
        let mut skipped = String::new();
        while let Ok(body) = self.accepted.recv_timeout(TIMEOUT) {
            if holds(&body) {
                return body;
            }
            skipped += &match body["title"].as_str() {
                Some(title) => format!("\n{title}; exits: {}", body["exits"]),
                None => format!("\n{body}"),
            };
        }
        panic!("the message has not come, only these:{skipped}");
    }

    /// The next reported exit whose `what` is that.
    #[track_caller]
    pub(crate) fn wait_exit(&self, what: &str) -> Value {
        let find = |body: &Value| {
            let mut exits = body["exits"].as_array()?.iter();
            exits.find(|exit| exit["what"] == what).cloned()
        };
        find(&self.wait(|body| find(body).is_some())).unwrap()
    }
}

/// Writes the file of the webhook `chat` into the configuration that all nodes share.
pub(crate) fn write_chat_file(cluster: &mut Cluster, text: &str) {
    let dir = cluster.config_dir(A).join("webhooks");
    fs::create_dir_all(&dir).unwrap();
    write_with_mode(&dir.join("chat"), text, 0o600);
    cluster.environment.push(("no_proxy", "*".to_owned()));
}

fn read_request(stream: &TcpStream) -> Option<(Vec<String>, Value)> {
    stream.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let mut lines = head.iter();
    let len = lines.find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok())?;
    let body = serde_json::from_reader(reader.take(len)).ok()?;
    Some((head, body))
}
