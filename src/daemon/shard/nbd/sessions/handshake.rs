//! Limits unfinished handshakes. An old one is dropped for a new one, so that idle connections cannot lock a guest out.

use std::collections::BTreeMap;

use replicator::types::slab::Key;

use super::Shard;
use super::client::Client;
use super::tcp::site_of;

/// Most handshakes on a resource's socket, at some 5 KiB each: as many as may attach by default can come at once.
const LOCAL_MAX: usize = 1024;
/// Most handshakes by TCP, where strangers may call. More than reconnect at once after a move.
const TCP_MAX: usize = 256;

impl Shard {
    /// Makes room for one more handshake on a resource's socket, or by TCP (`None`).
    pub(super) fn make_room_for_handshake(&mut self, resource: Option<Key>) {
        self.limit_leavers();
        let (standings, count_max) = match resource {
            None => (Some(&self.undecided), TCP_MAX),
            Some(key) => (self.resources.get(key).map(|it| &it.clients), LOCAL_MAX),
        };
        let Some(standings) = standings.filter(|it| it.greeting().len() >= count_max) else {
            return;
        };
        let client = |key| Some((key, self.clients.get(key)?));
        if let Some(key) = least_missed(standings.greeting().filter_map(client)) {
            self.drop_client(key);
        }
    }
}

/// Which of these handshakes, the oldest first, is dropped. One of the site with the most, so that a flood from one place
/// locks out only that place; of their older half, so that a newcomer has time to speak; and of those the one that has
/// come least far.
fn least_missed<'a>(handshakes: impl Iterator<Item = (Key, &'a Client)>) -> Option<Key> {
    let mut sites: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (key, client) in handshakes {
        let site = sites.entry(site_of(&client.identity)).or_default();
        site.push((key, client));
    }
    let oldest = |site: &[(Key, &Client)]| core::cmp::Reverse(site[0].1.born);
    let busiest = sites.values().max_by_key(|it| (it.len(), oldest(it)))?;
    let older = busiest.iter().take(busiest.len().div_ceil(2));
    let least = older.min_by_key(|(_, it)| (it.is_on_its_way(), it.has_asked()));
    least.map(|(key, _)| *key)
}
