//! Delivers a message through another node, for a host that lacks a webhook's file or a route to the mail server.
//!
//! The relay makes one attempt with its own files, and answers with the result. The message stays in the queue of the
//! host until a receiver has acknowledged it.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, LazyLock};

use replicator::types::NodeId;
use twinblk_api::{REQUEST_LEN_MAX, Reply};

use super::message::Message;
use super::receiver::Receiver;
use crate::peer::relay::{PeerClient, RELAYS_MAX};
use twinblk_host::rpc;
use twinblk_net::accept::ConnectionPermit;
use twinblk_net::request::Asker;
use twinblk_policy::notify::outbox::Failure;

/// Limit of concurrent relay requests. They share the daemon's `RELAYS_MAX` slots for requests to other nodes, and a
/// mail server or webhook that hangs must not take all of those from commands.
const REQUESTS_MAX: usize = RELAYS_MAX / 2;
static REQUESTS: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

/// Size limit of the encoded message. The remaining 512 bytes of a request are for the names of node and receiver.
const MESSAGE_LEN_MAX: usize = REQUEST_LEN_MAX - 512;

/// Asks the node `relay` to deliver `message` to its receiver of the same name, and waits for the result.
pub(super) fn ask(
    peers: &PeerClient,
    relay: NodeId,
    receiver: &Receiver,
    message: Message,
) -> Result<(), Failure> {
    let failure = |reason| Failure {
        reason,
        is_rejection: false,
    };
    let _permit = ConnectionPermit::take(&REQUESTS, REQUESTS_MAX)
        .ok_or_else(|| failure("too many other messages are being relayed".to_owned()))?;
    let request = rpc::notify_relay(receiver.to_string(), encode(message));
    let reason = match peers.ask_as(Asker::DAEMON, relay, request) {
        Ok(None) => return Ok(()),
        Ok(Some(error)) => error,
        Err(error) => error.to_string(),
    };
    Err(failure(reason))
}

/// The JSON of `message`, shortened until it fits into a request as a string.
fn encode(mut message: Message) -> String {
    loop {
        let text = serde_json::to_string(&message).unwrap_or_default();
        if serde_json::Value::from(text.as_str()).to_string().len() <= MESSAGE_LEN_MAX
            || !message.shorten()
        {
            return text;
        }
    }
}

/// The other side of [`ask`], on `node`.
pub(super) fn answer(node: &str, receivers: &[Receiver], name: &str, message: &str) -> Reply {
    let deliver = || {
        let receiver = receivers.iter().find(|one| one.to_string() == name);
        let receiver = receiver.ok_or_else(|| format!("{node} has no such receiver"))?;
        let mut message: Message =
            serde_json::from_str(message).map_err(|error| error.to_string())?;
        message.mark_relayed(node);
        receiver
            .deliver(&message)
            .map_err(|error| error.to_string())
    };
    Reply::NotifyRelayed {
        error: deliver().err(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use twinblk_api::{Code, Problem, Request, Verb};

    use super::super::format::tests::message;
    use super::*;

    #[test]
    fn a_message_of_any_length_fits_into_a_request_and_a_short_one_is_unchanged() {
        for (word, count) in [("disk ", 1), ("disk ", 100), ("\"\\\"\\\" ", 5000)] {
            let text = word.repeat(count);
            let mut fields = serde_json::to_value(message("title", &text)).unwrap();
            fields["problems"] = json!(vec![Problem::new(Code::Unserved, &text).why(&text); 10]);
            let encoded = encode(serde_json::from_value(fields.clone()).unwrap());
            let relayed: Value = serde_json::from_str(&encoded).unwrap();
            assert_eq!(relayed["title"], "title");
            assert!(relayed["message"].as_str().unwrap().starts_with(word));
            assert!(count > 1 || relayed == fields);
            let command = Verb::NotifyRelay {
                receiver: format!("webhook {}", "w".repeat(64)),
                message: encoded,
            };
            let call = Request::new(command, Some(&"n".repeat(64)));
            assert!(serde_json::to_string(&call).unwrap().len() < REQUEST_LEN_MAX);
        }
    }
}
