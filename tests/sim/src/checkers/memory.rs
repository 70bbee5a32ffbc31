//! Memory is limited: what an engine holds, and what it has sent and its peer has not read, in bytes and entries.
//!
//! Where a named limit is far away in a run, a closer one follows from what guests have asked for: an engine holds
//! nothing for guests but their requests, and nothing is on its way to the peer's disk that the Primary does not hold.

use replicator::engine::{Engine, Memory};
use replicator::types::BLOCK_LEN;

use super::{Checked, Violation};

/// What a resync may have under way.
const RESYNC_BYTES_MAX: u64 =
    Engine::RESYNC_WINDOW as u64 * Engine::RESYNC_REQUEST_BLOCKS * BLOCK_LEN;

/// What guests have asked of one node, as they see it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Guests {
    /// Requests without an answer.
    pub requests: usize,
    /// Their bytes, in whole blocks.
    pub bytes: u64,
    /// The most that they ever had under way, in bytes. What the gate has let in may pass a limit by this.
    pub window: u64,
    /// How far they may get ahead of the peer, in bytes.
    pub ahead: u64,
}

/// Payload that one node has sent in its present session, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// Of writes in the send queue.
    pub queued: u64,
    /// Of writes that the peer has received and not completed.
    pub applying: u64,
    /// Of a resync's blocks in the send queue.
    pub resync: u64,
}

/// # Errors
/// Names the first thing of which there is too much.
pub fn check(held: &Memory, guests: &Guests, sent: &Sent) -> Checked {
    let ahead = guests.ahead + guests.window;
    let trailing = Engine::TRAILING_BYTES_MAX + guests.window;
    let for_peer = Engine::AHEAD_BYTES_MAX + trailing + guests.window;
    let on_their_way = sent.queued + sent.applying;
    let bytes = [
        ("for guests", held.guest_bytes, guests.bytes),
        ("ahead of the peer", held.ahead_bytes, ahead),
        ("for a peer that trails", held.trailing_bytes, trailing),
        ("on their way to the peer", on_their_way, held.write_bytes),
        ("from the peer", held.peer_bytes, for_peer),
        ("from a resync", held.resync_bytes, RESYNC_BYTES_MAX),
        ("sent for a resync", sent.resync, RESYNC_BYTES_MAX),
    ];
    if let Some((what, is, most)) = bytes.into_iter().find(|(_, is, most)| is > most) {
        return Err(too_much(&format!("{is} bytes {what}"), most));
    }
    let unretired =
        usize::from(Engine::UNRETIRED_BATCHES_MAX) * Engine::UNRETIRED_MAX + 2 * Engine::WRITES_MAX;
    let (asked, served) = (held.resync_requests, held.resync_reads);
    let entries = [
        ("requests of guests", held.requests, guests.requests),
        ("writes", held.writes, Engine::WRITES_MAX),
        ("writes without a barrier", held.unretired, unretired),
        ("jobs for the peer", held.peer_work, Engine::PEER_WORK_MAX),
        ("deferred messages", held.deferred, Engine::DEFERRED_MAX),
        ("requests of a resync", asked, Engine::RESYNC_WINDOW),
        ("reads for a resync", served, Engine::RESYNC_REQUESTS_MAX),
    ];
    match entries.into_iter().find(|(_, is, most)| is > most) {
        Some((what, is, most)) => Err(too_much(&format!("{is} {what}"), most as u64)),
        None => Ok(()),
    }
}

fn too_much(what: &str, most: u64) -> Violation {
    Violation::new("memory is bounded", format!("{what}, at most {most}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_on_its_way_to_the_peer_than_the_primary_holds() {
        let held = Memory {
            write_bytes: 8192,
            ..Memory::default()
        };
        let sent = |queued| Sent {
            queued,
            applying: 4096,
            resync: 0,
        };
        assert!(check(&held, &Guests::default(), &sent(4096)).is_ok());
        assert!(check(&held, &Guests::default(), &sent(8192)).is_err());
    }
}
