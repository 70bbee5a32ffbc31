//! NBD clients that come by TCP: one listener for all resources, TLS, and who may open what.
//!
//! Until a client has chosen an export, it belongs to no resource. Its offers are made once, as soon as its
//! identity is known. What it chose is checked again when it attaches, since roles may have changed meanwhile.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use core::time::Duration;

use nbd_frontend::{Access, Export, ExportIndex, ExportList, Phase, Refusal, Session};
use nix::errno::Errno;
use nix::sys::socket::{SockaddrStorage, getpeername, setsockopt, sockopt};
use replicator::io::{Completion, Done, Op, Socket, clock};
use replicator::types::slab::Key;
use replicator::types::{Instant, ResourceId};

use super::api::{NbdAccess, NbdClient, NbdTcp};
use super::client::{Choice, Chosen, Client, Incoming};
use super::exports::still_has;
use super::links::send_at_once;
use super::nbd::ACCEPT_PAUSE;
use super::offers::restrict;
use super::tls::Tls;
use super::token::Owner;
use super::{Shard, Timer};
use crate::config::{CertificateSubject, NbdAllow};
use crate::daemon::net::certificates::{Certificates, subject_of};
use crate::daemon::net::security::LogRateLimiter;

/// After a step of a TLS handshake, the next step of any client waits this many times as long as that step took:
/// unknown clients cost at most a fifth of this thread, and never two steps in a row.
const HANDSHAKE_REST: u32 = 4;
/// Leading bits of an IPv6 address that identify a site; whoever owns the site can choose the rest.
const SITE_BITS: u32 = 64;
/// Keep-alive: a client whose host is gone is noticed after about a minute, so that it does not keep a resource
/// from being demoted for ever.
const KEEP_ALIVE_IDLE_S: u32 = 30;
const KEEP_ALIVE_INTERVAL_S: u32 = 10;
const KEEP_ALIVE_COUNT: u32 = 3;
const UNANSWERED_MS: u32 = 120_000;
/// Failed handshakes are logged at most this often, so that unknown clients cannot fill the log.
const TELL_INTERVAL: Duration = Duration::from_secs(10);

/// Refusal of an export that was offered to a client to write to, and is no longer.
const ONLY_READS_NOW: &str = "this client may only read now: connect again";

/// The TCP listener for NBD clients.
pub(super) struct NbdListener {
    listener: Socket,
    certificates: Option<Arc<Certificates>>,
    has_default: bool,
    /// The clients that may open each resource, as of the last change of the configuration. Empty until then:
    /// what the resources were set up with counts.
    allowed: BTreeMap<ResourceId, Option<NbdAllow>>,
    ration: Ration,
    /// No failed handshake is logged before this time.
    tell_next: Instant,
    /// Failed handshakes since the last message about one.
    untold: u64,
}

/// What is known about a client's identity.
enum Who {
    /// No TLS: it is on this machine, and nothing else is known.
    Anybody,
    /// It has a certificate of the authority; `None`: with a subject that no configuration can name.
    Certified(Option<CertificateSubject>),
}

impl Who {
    fn of(client: &Client) -> Self {
        match &client.tls {
            None => Self::Anybody,
            Some(tls) => Self::Certified(tls.peer_certificate().and_then(subject_of)),
        }
    }
}

impl Shard {
    pub(super) fn listen_for_clients(&mut self, setup: Option<NbdTcp>) -> io::Result<()> {
        if let Some(setup) = setup {
            self.tcp = Some(NbdListener {
                listener: self.backend.adopt(OwnedFd::from(setup.listener))?,
                certificates: setup.certificates,
                has_default: setup.has_default,
                allowed: BTreeMap::new(),
                ration: Ration::new(self.now),
                tell_next: self.now,
                untold: 0,
            });
            if setup.inherited {
                self.timers.insert((self.return_end(), Timer::Accept));
            } else {
                self.arm_tcp_accept();
            }
        }
        Ok(())
    }

    pub(super) fn arm_tcp_accept(&mut self) {
        let armed = self.tcp_accept.is_some() || self.keeps_listeners;
        if let Some(tcp) = self.tcp.as_ref().filter(|_| !armed) {
            let accept = Op::Accept {
                listener: tcp.listener.clone(),
            };
            let token = Owner::NbdTcpAccept.token();
            self.tcp_accept = Some(self.backend.submit(token, accept));
        }
    }

    pub(super) fn on_tcp_accepted(&mut self, completion: Completion) {
        self.tcp_accept = None;
        match completion.result {
            Ok(Done::Accepted(socket)) => self.begin_tcp_client(socket),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => {}
            // This process has cancelled the accept.
            Err(_) if self.keeps_listeners => return,
            Err(errno) => {
                tracing::warn!(%errno, "an NBD client cannot be accepted by TCP");
                self.timers
                    .insert((self.now.plus(ACCEPT_PAUSE), Timer::Accept));
                return;
            }
        }
        self.arm_tcp_accept();
    }

    fn begin_tcp_client(&mut self, socket: Socket) {
        let Some(tcp) = &self.tcp else {
            return;
        };
        let secured = tcp.certificates.is_some();
        self.make_room_for_handshake(None);
        make_ready(&socket);
        let (session, choice) = if secured {
            let session = Session::new_awaiting_tls(&mut self.nbd_out);
            (session, Vec::new())
        } else {
            let (exports, choice) = self.choice_of(&Who::Anybody);
            (Session::new(exports, &mut self.nbd_out), choice)
        };
        let identity = NbdClient {
            address: peer_address(&socket),
            ..NbdClient::default()
        };
        let born = self.next_born();
        let mut client = Client::new(None, socket, session, identity, born, &self.guest_buffers);
        client.choice = choice;
        if self.is_closing {
            client.session.note_shutdown();
        }
        self.admit(client);
    }

    /// Applies a changed configuration. Clients in their handshake are refused what is now forbidden to them. Those
    /// that have chosen an export stay, like attached ones.
    pub(super) fn set_access(&mut self, access: NbdAccess) {
        let Some(tcp) = &mut self.tcp else {
            return;
        };
        tcp.has_default = access.has_default;
        tcp.allowed = access.allowed;
        let greeting: Vec<Key> = self.undecided.greeting().collect();
        for key in greeting {
            let refused = self.clients.get(key).map(|it| self.refused_now(it));
            if let (Some(client), Some(refused)) = (self.clients.get_mut(key), refused) {
                client.session.refuse(refused);
            }
        }
    }

    /// What was offered to a client in its handshake and would now be refused, or no longer be offered to write to.
    fn refused_now(&self, client: &Client) -> Vec<(ExportIndex, Refusal)> {
        let (exports, choice) = self.choice_of(&Who::of(client));
        let now = |old: &Choice| exports.iter().zip(&choice).find(|(_, it)| *it == old);
        let before = client.choice.iter().enumerate();
        let refused = before.filter_map(|(index, old)| {
            let index = ExportIndex(index);
            // The first export of a volume is the one to write to, if this client may write at all.
            let (export, _) = now(old)?;
            let offered = client.session.export(index)?;
            let could_write = offered.access == Access::ReadWrite;
            let only_reads = could_write && export.access == Access::ReadOnly;
            let only_reads = only_reads.then(|| Refusal::NotNow(ONLY_READS_NOW.to_owned()));
            Some((index, export.refusal.clone().or(only_reads)?))
        });
        refused.collect()
    }

    /// The exports offered to a client, and the volume behind each.
    fn choice_of(&self, who: &Who) -> (ExportList, Vec<Choice>) {
        let here = self.by_id.values();
        let mut offered: Vec<(Export, Choice)> =
            here.flat_map(|key| self.exports_for(*key, who)).collect();
        for (id, offer) in self.group.offers() {
            let access = self.access_of(id, &offer.name, &offer.allow, who);
            offered.extend(offer.exports(&access));
        }
        offered.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let (exports, keys) = offered.into_iter().unzip();
        let has_default = self.tcp.as_ref().is_some_and(|tcp| tcp.has_default);
        match ExportList::new(exports) {
            Ok(exports) if has_default => (exports, keys),
            Ok(exports) => (exports.without_default(), keys),
            Err(error) => {
                tracing::error!(%error, "no exports to offer");
                (ExportList::empty(), Vec::new())
            }
        }
    }

    fn exports_for(&self, key: Key, who: &Who) -> Vec<(Export, Choice)> {
        let Some(resource) = self.resources.get(key).filter(|it| !it.removing) else {
            return Vec::new();
        };
        let setup = &resource.setup;
        let access = self.access_of(setup.resource, &setup.name, &setup.nbd_allow, who);
        let mut exports = self.offered(key, self.refusal(key).map(Refusal::NotNow));
        restrict(exports.iter_mut().map(|(export, _)| export), &access);
        exports
    }

    /// What a client may do with a resource that was set up with `allow`; an error says why it may not open it.
    fn access_of(
        &self,
        resource: ResourceId,
        name: &str,
        allow: &Option<NbdAllow>,
        who: &Who,
    ) -> Result<Access, String> {
        // An `up` that was under way when the configuration changed still has the old `allow`.
        let newest = self.tcp.as_ref().and_then(|it| it.allowed.get(&resource));
        match newest.unwrap_or(allow) {
            None => Ok(Access::ReadWrite),
            Some(allow) => access_by(allow, name, who),
        }
    }

    /// Attaches a client to the volume that it chose. Returns `false` if something has changed since the offer: the
    /// client must then be cut off without an answer, and connects again.
    pub(super) fn attach_chosen(&mut self, key: Key, phase: Phase) -> bool {
        let (Phase::Transmission(export) | Phase::Draining(export)) = phase else {
            // The session is over; only its last answers have to be sent.
            return true;
        };
        let Some(client) = self.clients.get(key) else {
            return false;
        };
        let Some(&choice) = client.choice.get(export.0) else {
            return false;
        };
        let Choice {
            resource, place, ..
        } = choice;
        let by_tcp = client.resource.is_none();
        let Some(own) = self.resources.get(resource).filter(|it| !it.removing) else {
            return false;
        };
        if self.refusal_for(resource, &client.identity).is_some() {
            return false;
        }
        let Some(&Export { size, access, .. }) = client.session.export(export) else {
            return false;
        };
        if !still_has(own, place, size) {
            return false;
        }
        let start = own.setup.row.offset(place);
        if self.is_held_from(key, export) {
            return false;
        }
        if let Some(client) = self.clients.get_mut(key) {
            client.identity.place = place;
            client.identity.only_reads =
                client.identity.address.is_some() && access == Access::ReadOnly;
            client.chosen = Some(Chosen { place, start });
            client.choice = Vec::new();
        }
        if by_tcp {
            self.choose(key, resource);
        }
        true
    }

    /// Begins TLS with a client.
    pub(super) fn begin_tls(&mut self, key: Key) {
        let certificates = self.tcp.as_ref().and_then(|tcp| tcp.certificates.as_ref());
        let config = certificates.map(|certificates| certificates.current());
        let (Some(client), Some(config)) = (self.clients.get_mut(key), config) else {
            return;
        };
        match Tls::new(config, client.session.unsent_bytes()) {
            Ok(tls) => client.tls = Some(Box::new(tls)),
            Err(error) => {
                tracing::error!(%error, "the TLS handshake cannot be started");
                self.drop_client(key);
            }
        }
    }

    /// Decrypts what was received and gives it to the session, as long as that takes more.
    pub(super) fn pump_secured(&mut self, key: Key) {
        let mut inside = std::mem::take(&mut self.inside);
        inside.clear();
        while self.pump_round(key, &mut inside) {
            inside.clear();
        }
        self.inside = inside;
    }

    /// One round of [`Self::pump_secured`]. Returns whether there may be another.
    fn pump_round(&mut self, key: Key, inside: &mut Vec<u8>) -> bool {
        let client = self.clients.get_mut(key);
        let Some(client) = client.filter(|it| !it.is_on_its_way()) else {
            return false;
        };
        let (Some(tls), Incoming::Here { buffer, start, end }) =
            (&mut client.tls, &mut client.incoming)
        else {
            return false;
        };
        if tls.kept().is_empty() && start != end {
            let handshaking = tls.is_handshaking();
            let begun = clock::now();
            let ration = self.tcp.as_ref().map(|tcp| tcp.ration);
            if handshaking && let Some(wait_until) = ration.and_then(|it| it.wait_until(begun)) {
                let born = client.born;
                let timer = Timer::Handshake { born, client: key };
                self.timers.insert((wait_until, timer));
                return false;
            }
            let opened = tls.open(&buffer.as_ref()[*start..*end], inside);
            if handshaking && let Some(tcp) = &mut self.tcp {
                tcp.ration.note_step(begun, clock::now());
            }
            match opened {
                Ok(taken) => *start += taken,
                Err(error) => {
                    *start = *end;
                    return self.fail_tls(key, &error);
                }
            }
            if handshaking && !tls.is_handshaking() {
                self.greet_secured(key);
            }
        }
        self.give_inside(key, inside)
    }

    /// Gives the session the decrypted bytes that it has not taken yet. Returns whether it took all of them and
    /// there is more to decrypt.
    fn give_inside(&mut self, key: Key, inside: &[u8]) -> bool {
        self.note_suspended(key);
        let Some(client) = self.clients.get_mut(key) else {
            return false;
        };
        let before = client.session.phase();
        self.guest_buffers.begin_serving(client);
        let Some(tls) = &mut client.tls else {
            return false;
        };
        let pool = &mut self.guest_buffers;
        if tls.kept().is_empty() {
            let taken = client.session.handle_bytes(inside, pool, &mut self.nbd_out);
            tls.keep(&inside[taken..]);
        } else {
            let taken = client
                .session
                .handle_bytes(tls.kept(), pool, &mut self.nbd_out);
            tls.drop_kept(taken);
        }
        client.reads.room += pool.end_serving();
        let (all_given, has_ended) = (tls.kept().is_empty(), tls.has_ended());
        client.note_arrived(inside.len(), self.now);
        let all_opened = match &client.incoming {
            Incoming::Here { start, end, .. } => start == end,
            Incoming::Receiving | Incoming::Direct { .. } => true,
        };
        if has_ended && all_given && client.session.can_receive() {
            client.session.handle_eof(&mut self.nbd_out);
            self.forget_requests_of(key);
        }
        self.mark_dirty(key);
        self.end_pump(key, before, all_given && all_opened);
        all_given && !all_opened
    }

    /// After the TLS handshake: identifies the client by its certificate, and offers it what it may open.
    fn greet_secured(&mut self, key: Key) {
        let Some(who) = self.clients.get(key).map(Who::of) else {
            return;
        };
        let (exports, choice) = self.choice_of(&who);
        if let Some(client) = self.clients.get_mut(key) {
            client.choice = choice;
            client.session.note_secured(exports, &mut self.nbd_out);
        }
    }

    /// Ends a client whose TLS failed; it is only sent an alert.
    fn fail_tls(&mut self, key: Key, error: &rustls::Error) -> bool {
        self.tell_tls_failure(key, error);
        if let Some(client) = self.clients.get_mut(key) {
            client.session.handle_eof(&mut self.nbd_out);
        }
        self.forget_requests_of(key);
        self.take_outputs(key);
        self.mark_dirty(key);
        false
    }

    fn tell_tls_failure(&mut self, key: Key, error: &rustls::Error) {
        let address = self.clients.get(key).and_then(|it| it.identity.address);
        let client = address.map_or_else(|| "?".to_owned(), |address| address.to_string());
        let Some(tcp) = &mut self.tcp else {
            // The client came from another shard, or is passed on by the peer.
            static TOLD: LogRateLimiter = LogRateLimiter::new();
            if TOLD.is_due(self.now, TELL_INTERVAL) {
                tracing::warn!(client, %error, "the TLS connection to an NBD client broke");
            }
            return;
        };
        if self.now < tcp.tell_next {
            tcp.untold += 1;
            tracing::debug!(client, %error, "the TLS handshake with an NBD client failed");
            return;
        }
        let untold = std::mem::take(&mut tcp.untold);
        tcp.tell_next = self.now.plus(TELL_INTERVAL);
        tracing::warn!(client, %error, untold, "the TLS handshake with an NBD client failed");
    }
}

/// Limits the CPU time for TLS handshakes, which share a thread with all guests' writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ration {
    rest_until: Instant,
}

impl Ration {
    pub(super) fn new(now: Instant) -> Self {
        Self { rest_until: now }
    }

    /// Until when the next step has to wait, if it has to.
    pub(super) fn wait_until(self, now: Instant) -> Option<Instant> {
        (now < self.rest_until).then_some(self.rest_until)
    }

    pub(super) fn note_step(&mut self, begun: Instant, ended: Instant) {
        self.rest_until = ended.plus(ended.since(begun) * HANDSHAKE_REST);
    }
}

/// The site that a client comes from: addresses that one owner can easily have many of count as one.
pub(super) fn site_of(client: &NbdClient) -> Option<u128> {
    client.address.map(|address| match address.ip() {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits() >> SITE_BITS << SITE_BITS,
    })
}

/// What a client may do with a resource that is not for everybody; an error says why it may not open it.
fn access_by(allow: &NbdAllow, name: &str, who: &Who) -> Result<Access, String> {
    match who {
        Who::Anybody => Err(format!("{name} is only for clients with a certificate")),
        Who::Certified(Some(subject)) if allow.write.contains(subject) => Ok(Access::ReadWrite),
        Who::Certified(Some(subject)) if allow.read.contains(subject) => Ok(Access::ReadOnly),
        Who::Certified(Some(subject)) => Err(format!(
            "neither nbd-allow nor nbd-allow-read of {name} names the certificate {subject}"
        )),
        Who::Certified(None) => Err(format!(
            "nbd-allow of {name} does not name this certificate, whose subject cannot be written there"
        )),
    }
}

fn make_ready(socket: &Socket) {
    send_at_once(socket);
    if let Err(errno) = keep_alive(socket) {
        tracing::debug!(%errno, "keep-alive of an NBD client");
    }
}

fn keep_alive(socket: &Socket) -> Result<(), Errno> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEP_ALIVE_IDLE_S)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &KEEP_ALIVE_INTERVAL_S)?;
    setsockopt(socket, sockopt::TcpKeepCount, &KEEP_ALIVE_COUNT)?;
    // Keep-alive sends no probes while data is unacknowledged, so that case has its own limit.
    setsockopt(socket, sockopt::TcpUserTimeout, &UNANSWERED_MS)
}

pub(super) fn peer_address(socket: &Socket) -> Option<SocketAddr> {
    let peer: SockaddrStorage = getpeername(socket.as_fd().as_raw_fd()).ok()?;
    let v4 = peer.as_sockaddr_in().map(|it| SocketAddr::V4((*it).into()));
    let v6 = || {
        peer.as_sockaddr_in6()
            .map(|it| SocketAddr::V6((*it).into()))
    };
    let address = v4.or_else(v6)?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use nix::sys::socket::getsockopt;
    use replicator::io::{Backend, Portable};

    use super::*;

    /// An answer of a few bytes must not wait until the one before was acknowledged.
    #[test]
    fn answers_by_tcp_leave_at_once_and_a_host_that_is_gone_is_noticed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        let socket = Portable::new().unwrap().adopt(server.into()).unwrap();
        make_ready(&socket);
        assert!(getsockopt(&socket, sockopt::TcpNoDelay).unwrap());
        assert!(getsockopt(&socket, sockopt::KeepAlive).unwrap());
        drop(client);
    }

    /// Whatever unknown clients do, their handshakes take at most a fifth of the time, with a pause between any two
    /// steps.
    #[test]
    fn handshakes_get_a_fifth_of_the_thread() {
        let begun = Instant(1_000_000_000);
        let mut now = begun;
        let mut ration = Ration::new(now);
        let mut worked = Duration::ZERO;
        for step_us in [1, 300, 700, 4_000, 20_000].into_iter().cycle().take(500) {
            now = ration.wait_until(now).unwrap_or(now);
            assert_eq!(ration.wait_until(now), None);
            let ended = now.plus(Duration::from_micros(step_us));
            ration.note_step(now, ended);
            assert!(ration.wait_until(ended).is_some(), "never two in a row");
            worked += ended.since(now);
            now = ended;
        }
        let until = ration.wait_until(now).unwrap();
        assert_eq!(worked * 5, until.since(begun));
    }

    /// Story: a backup host has a certificate of the same authority as the hosts whose guests write.
    #[test]
    fn a_certificate_opens_what_it_is_named_for() {
        let subject = |text| CertificateSubject::parse(text).unwrap();
        let allow = NbdAllow {
            write: vec![subject("CN=kvm-c")],
            read: vec![subject("CN=backup,O=Example")],
        };
        let offered = |who: &Who| {
            let mut exports = [Export::new("r0", 4096)];
            restrict(exports.iter_mut(), &access_by(&allow, "r0", who));
            let [export] = exports;
            (export.access, export.refusal)
        };
        let certified = |text| Who::Certified(Some(subject(text)));
        let writes = offered(&certified("CN=kvm-c"));
        assert_eq!(writes, (Access::ReadWrite, None));
        let reads = offered(&certified("CN=backup,O=Example"));
        assert_eq!(reads, (Access::ReadOnly, None));
        for who in [certified("CN=backup"), Who::Certified(None), Who::Anybody] {
            let (_, refusal) = offered(&who);
            assert!(matches!(refusal, Some(Refusal::NotAllowed(_))));
        }
    }

    #[test]
    fn addresses_that_are_cheap_to_have_count_as_one() {
        let site = |address: &str| {
            site_of(&NbdClient {
                address: Some(SocketAddr::new(address.parse().unwrap(), 7)),
                ..NbdClient::default()
            })
        };
        assert_eq!(site("2001:db8::1"), site("2001:db8::ffff:1"));
        assert_ne!(site("2001:db8::1"), site("2001:db8:0:1::1"));
        assert_ne!(site("10.0.0.1"), site("10.0.0.2"));
        assert_eq!(site_of(&NbdClient::default()), None);
    }
}
