//! Plain writes of zeroes on their way to the peer.

use replicator::types::NodeId;

use super::clients::pattern;
use super::pair::Pair;
use super::rig::backends;
use super::tap::Tap;
use twinblk_host::config::Tls;
use twinblk_host::identity::authority::Authority;
use twinblk_net::security::testing::keys_of;

/// A database writes zeroes so that later writes need no space, so a hole on either disk would be wrong.
#[test]
fn written_zeroes_cross_the_link_as_their_length_and_stay_allocated() {
    const LEN: usize = 8 << 20;
    let authority = Authority::new("lab", 5).unwrap();
    let keys = [NodeId::A, NodeId::B].map(|node| Some(keys_of(&authority, 5, node, Tls::Required)));
    for (backend, keys) in backends().into_iter().zip([[None, None], keys]) {
        let mut tap = None;
        let route = |[a, _]: [_; 2]| [tap.insert(Tap::before(a)).address; 2];
        let mut pair = Pair::routed(backend, keys, |_| {}, route);
        pair.add_b();
        let mut guest = pair.a.client();
        guest.write(0, &pattern(2 << 20, 1));
        let calls = tap.as_ref().unwrap().calls();
        let sent = || calls.last().unwrap().to_caller.recorded().len();
        let before = sent();
        guest.write(4096, &vec![0; LEN]);
        guest.flush();
        assert!(sent() - before < LEN / 100, "{}", sent() - before);
        for node in [&pair.a, &pair.b] {
            let image = node.image();
            assert!(image[..4096] == pattern(2 << 20, 1)[..4096]);
            assert!(image[4096..] == vec![0; image.len() - 4096]);
            assert!(node.allocated_len() > LEN as u64);
        }
    }
}
