//! `bench net`: measures the connection to another node.
//!
//! It uses the same kind of connection as requests that are passed on ([`crate::peer::relay`],
//! docs/dev/design.md#commands-between-nodes): to the port of the data links, and with a known caller. So it measures
//! the path that writes take, and needs no listening socket. The other daemon answers on separate threads; neither
//! event loop takes part.
//!
//! Invariant: a measurement ends by itself on both sides, whatever happens to the other side, and holds at most
//! [`STREAMS`] messages in memory on each.
//!
//! A `Wire` is such a connection, with or without TLS. A beacon is the heartbeat between nodes; the suspicion time is
//! the silence after which a node counts as dead. A measurement has two parts: the *echo* for latency, and the *flood*
//! for throughput.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;
use std::{io, thread};

use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use replicator::io::clock;
use replicator::types::{Histogram, NodeId};
use twinblk_api::{Code, ErrorReport, NetCase, NetEnd, NetReport, Reply, Request, Verb};
use twinblk_host::rpc::RpcError;
use twinblk_host::wait::{FOREVER, Timeout, Unknown, Wait};

use super::bench_stream::{Load, Span, answer, measure};
use crate::commands::Outcome;
use crate::peer::relay::PeerClient;
use crate::report::progress::Progress;
use crate::state::daemon::{Daemon, timing};
use twinblk_net::accept::ConnectionPermit;
use twinblk_net::dial::words;
use twinblk_net::forward::discard_unsent_on_close;
use twinblk_net::request::{Answers, Asker};
use twinblk_net::wire::Wire;

/// Connections that together use the full bandwidth: a single one is limited by one core on each side, or by its
/// window.
const STREAMS: usize = 4;

/// Load for measuring latency: one message at a time, as long as a block, which is the smallest write that is sent.
const ECHO: Load = Load {
    message_len: 4096,
    window: 1,
    latency_max: None,
};

/// Load for measuring throughput: 4 MiB in flight on each connection, 16 MiB in total. Enough for 10 Gbit/s with 13
/// ms round trip.
const FLOOD: Load = Load {
    message_len: MESSAGE_LEN_MAX,
    window: 16,
    latency_max: None,
};

/// Like [`FLOOD`], for a flood with a latency limit. Its messages are smaller, so that one message on each connection
/// cannot fill the queue of a slow link.
const PACED: Load = Load {
    message_len: MESSAGE_LEN_MAX / 4,
    window: 64,
    latency_max: None,
};

/// Longest message that is answered, in bytes.
const MESSAGE_LEN_MAX: usize = 256 * 1024;

/// How many connections are answered at once: enough for two measurements, as those of the previous one may not be
/// closed yet.
const ANSWERED_MAX: usize = 2 * STREAMS;

/// Shortest and longest duration of a measurement, whatever was asked for.
const TIME_MIN: Duration = Duration::from_secs(1);
const TIME_MAX: Duration = Duration::from_secs(60);

/// `TC_PRIO_BULK` (linux/pkt_sched.h): a kernel queue with priorities sends beacons and replicated writes first.
const PRIORITY: i32 = 2;

/// The route to measure: the target node, which of its addresses, and who has asked.
#[derive(Clone, Copy)]
struct Route<'a> {
    daemon: &'a Daemon,
    peers: &'a PeerClient,
    asker: Asker,
    target: NodeId,
    /// Index of the target's address; `None`: the first that works, beginning with the one that carries data.
    path: Option<usize>,
    /// The queueing delay that the flood may add to the path's latency. `None` means no limit.
    queue_max: Option<Duration>,
}

/// Measures the connection to `peer` for `time_ms`, at least 1 s and at most 60 s.
pub(crate) fn bench_net(
    daemon: &Daemon,
    peers: &PeerClient,
    peer: &str,
    time_ms: u64,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Outcome {
    let route = Route {
        daemon,
        peers,
        asker,
        target: other_node(daemon, peer)?,
        path: None,
        queue_max: None,
    };
    measure_route(route, time_ms, answers).map(|report| Reply::Net(Box::new(report)))
}

/// Measures one path to the other host. Beacons share its queues, so these are kept far below the suspicion time.
pub(super) fn bench_path(
    daemon: &Daemon,
    peers: &PeerClient,
    path: usize,
    time_ms: u64,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<NetReport, ErrorReport> {
    let route = Route {
        daemon,
        peers,
        asker,
        target: daemon.peer(),
        path: Some(path),
        queue_max: Some(timing(daemon.config().quorum.timing).suspicion / 10),
    };
    measure_route(route, time_ms, answers)
}

fn other_node(daemon: &Daemon, name: &str) -> Result<NodeId, ErrorReport> {
    match daemon.config().node_id(name) {
        Some(node) if node == daemon.node() => {
            let what = format!("{name} is the node that measures");
            let why = "it can only measure the connection to another node";
            Err(Code::NoSuchNode
                .error(what, why)
                .next("name another node: twinadm bench net PEER"))
        }
        Some(node) => Ok(node),
        None => {
            let what = format!("there is no node {name}");
            Err(Code::NoSuchNode
                .error(what, "it is not configured")
                .next("twinadm quorum show lists the nodes"))
        }
    }
}

/// Measures latency for a quarter of the time, and throughput for the rest.
fn measure_route(
    route: Route<'_>,
    time_ms: u64,
    answers: &mut dyn Answers,
) -> Result<NetReport, ErrorReport> {
    let time = Duration::from_millis(time_ms).clamp(TIME_MIN, TIME_MAX);
    let (target, name) = (route.target, route.daemon.node_name(route.target));
    let echo_time = time / 4;
    let flood_time = time - echo_time;
    let wire = open_route(route, ECHO)?;
    let ends = [wire.socket().local_addr(), wire.socket().peer_addr()];
    let [from, to] = ends.map(|it| it.map_or("?".to_owned(), |it| it.ip().to_string()));
    let mtu = getsockopt(wire.socket(), sockopt::IpMtu).ok();
    Progress::new(answers).tell(format!("{name}: sending one small message at a time"));
    let echo = run_load(route, vec![wire], ECHO, echo_time, answers)?;
    let flood = route.queue_max.map_or(FLOOD, |queue| Load {
        latency_max: Some(queue + Duration::from_secs_f64(echo.p50_microseconds / 1e6)),
        ..PACED
    });
    let wires: Result<Vec<_>, _> = (0..STREAMS).map(|_| open_route(route, flood)).collect();
    let seconds = flood_time.as_secs_f64();
    let message = format!(
        "{name}: sending as much as possible for {seconds:.0} s; replicated writes and resyncs use the same link and \
         may be slower"
    );
    Progress::new(answers).tell(message);
    let throughput = run_load(route, wires?, flood, flood_time, answers)?;
    let end = |node: &str, address| NetEnd {
        node: node.to_owned(),
        address,
    };
    Ok(NetReport {
        from: end(route.daemon.name(), from),
        to: end(name, to),
        mtu: mtu.and_then(|mtu| u32::try_from(mtu).ok()),
        tls: route.peers.security().is_some_and(|it| it.covers_links()),
        replicates: route.daemon.node().is_data() && target.is_data(),
        echo,
        throughput,
    })
}

/// Opens a connection on which `target` answers messages of this load.
fn open_route(route: Route<'_>, load: Load) -> Result<Wire, ErrorReport> {
    // If TLS covers only commands, the connection drops it after the greeting, because replicated writes are sent
    // unencrypted, too.
    let clear = route.peers.security().is_some_and(|it| !it.covers_links());
    let verb = Verb::AnswerNet {
        message_bytes: load.message_len as u64,
        clear,
    };
    let mut wire =
        route
            .peers
            .call_by(route.target, route.path, &Request::from(verb), route.asker)?;
    let greeted = wire
        .first_answer(Timeout::Thread.get())
        .and_then(|greeting| {
            set_timeouts(&wire)?;
            setsockopt(wire.socket(), sockopt::Priority, &PRIORITY)?;
            discard_unsent_on_close(wire.socket())?;
            Ok(greeting)
        });
    match greeted {
        Ok(Reply::Progress { .. }) if clear => Ok(Wire::Clear(wire.into_parts().1)),
        Ok(Reply::Progress { .. }) => Ok(wire),
        Ok(Reply::Error(report)) => Err(report),
        Ok(_) => Err(RpcError::garbled("it has not confirmed the measurement").into()),
        Err(error) => Err(disconnected(route, &error)),
    }
}

fn disconnected(route: Route<'_>, error: &io::Error) -> ErrorReport {
    let name = route.daemon.node_name(route.target);
    let what = format!("{name} disconnected during the measurement");
    Code::DaemonGone
        .error(what, words(error))
        .next(format!(
            "check whether its daemon runs, and the link to {name}"
        ))
        .next("then measure again: nothing was changed")
}

/// Sends `load` on all connections for `time`. The first tenth does not count, since TCP is still speeding up.
fn run_load(
    route: Route<'_>,
    wires: Vec<Wire>,
    load: Load,
    time: Duration,
    answers: &dyn Answers,
) -> Result<NetCase, ErrorReport> {
    let streams = wires.len();
    let now = clock::now();
    let span = Span {
        from: now.plus(time / 10),
        until: now.plus(time),
    };
    let stop = AtomicBool::new(false);
    let (done, results) = sync_channel(streams);
    let mut latencies = Histogram::default();
    let mut failed = None;
    thread::scope(|scope| {
        for mut wire in wires {
            let (done, stop) = (done.clone(), &stop);
            scope.spawn(move || done.send(measure(&mut wire, load, span, stop)));
        }
        drop(done);
        loop {
            let wait =
                Wait::new(FOREVER).unless(|| !stop.load(Ordering::Relaxed) && answers.is_gone());
            match wait.recv(&results).result() {
                Ok(Ok(more)) => latencies.merge(&more),
                Ok(Err(error)) => {
                    stop.store(true, Ordering::Relaxed);
                    failed.get_or_insert(error);
                }
                Err(Unknown::Cancelled) => stop.store(true, Ordering::Relaxed),
                Err(_) => break,
            }
        }
    });
    if let Some(error) = failed {
        return Err(disconnected(route, &error));
    }
    let seconds = span.until.since(span.from).as_secs_f64();
    Ok(summarize_latencies(&latencies, load, streams, seconds))
}

/// Answers the messages of another node until that node closes the connection.
///
/// # Errors
/// If the connection to that node fails.
pub(crate) fn answer_net(
    daemon: &Daemon,
    peers: &PeerClient,
    message_bytes: u64,
    clear: bool,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let len = usize::try_from(message_bytes).unwrap_or(usize::MAX);
    if !(1..=MESSAGE_LEN_MAX).contains(&len) || answers.wire().is_none() {
        let what = "only another node can request this, and only for short messages";
        let why = format!(
            "the request is for {message_bytes} bytes, and comes from another program or version"
        );
        let report = Code::BadRequest.error(what, why);
        return answers.send(&Reply::Error(report.next("twinadm bench net PEER")));
    }
    let Some(_permit) = ConnectionPermit::take(peers.measured(), ANSWERED_MAX) else {
        let what = format!("{} is already answering other measurements", daemon.name());
        let why = format!("{ANSWERED_MAX} connections are open for them");
        let report = Code::Busy.error(what, why);
        return answers.send(&Reply::Error(report));
    };
    let message = "messages are answered from now on".to_owned();
    answers.send(&Reply::Progress { message })?;
    let Some(wire) = answers.wire() else {
        return Ok(());
    };
    set_timeouts(wire)?;
    let deadline = clock::now().plus(TIME_MAX + Timeout::Thread);
    if clear {
        answer(&mut wire.socket(), len, deadline)
    } else {
        answer(wire, len, deadline)
    }
}

/// Sets timeouts, so that a side that hangs or is cut off ends the measurement on the other one, too.
fn set_timeouts(wire: &Wire) -> io::Result<()> {
    wire.socket()
        .set_read_timeout(Some(Timeout::Thread.get()))?;
    wire.socket().set_write_timeout(Some(Timeout::Thread.get()))
}

fn summarize_latencies(latencies: &Histogram, load: Load, streams: usize, seconds: f64) -> NetCase {
    let microseconds = |per_mille| latencies.per_mille(per_mille) as f64 / 1000.0;
    NetCase {
        streams: u32::try_from(streams).unwrap_or(u32::MAX),
        message_bytes: load.message_len as u64,
        depth: (load.window * streams) as u64,
        messages: latencies.total(),
        seconds,
        p50_microseconds: microseconds(500),
        p99_microseconds: microseconds(990),
        p999_microseconds: microseconds(999),
    }
}
