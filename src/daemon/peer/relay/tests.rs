//! The passing node against other ends of every kind.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use replicator::protocol::PreambleReply;

use super::*;
use twinblk_net::dial::{PRIVILEGED_PORTS, dial};
use twinblk_net::origin::PRIVILEGED_PORTS_END;

/// A client that keeps what it is sent.
#[derive(Default)]
struct Client {
    lines: Vec<String>,
    gone: AtomicBool,
}

impl Answers for Client {
    fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        self.lines.push(String::from_utf8(line.to_vec()).unwrap());
        Ok(())
    }

    fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Relaxed)
    }
}

fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A connection of which the other end has said `bytes`; kept open only if `open`.
fn answered(bytes: Vec<u8>, open: bool) -> (TcpStream, Option<TcpStream>) {
    let (listener, address) = listener();
    let stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(CLIENT_CHECK_INTERVAL))
        .unwrap();
    let (mut other, _) = listener.accept().unwrap();
    let kept = other.try_clone().unwrap();
    thread::spawn(move || other.write_all(&bytes).unwrap_or(()));
    if open {
        return (stream, Some(kept));
    }
    // Closed once everything is written: the clone is dropped here, the original there.
    drop(kept);
    (stream, None)
}

fn handed_on(bytes: &str, open: bool, verb: &Verb) -> (End, Vec<String>) {
    let (stream, _kept) = answered(bytes.as_bytes().to_vec(), open);
    let mut client = Client::default();
    let end = forward_answer(Wire::Clear(stream), "kvm-b", &verb.clone(), &mut client);
    (end, client.lines)
}

#[test]
fn lines_go_on_as_they_are_up_to_the_final_one() {
    let progress = "{\"reply\":\"progress\",\"message\":\"m\",\"of-a-later-version\":[[1]]}\n";
    let last = "{\"changed\":true,\"reply\":\"done\",\"message\":\"m\"}\n";
    let text = format!("{progress}{progress}{last}{progress}");
    // The other node does not close: the last line is the end.
    let (end, lines) = handed_on(&text, true, &Verb::Version);
    assert!(matches!(end, End::Final), "{end:?}");
    assert_eq!(lines, [progress, progress, last]);
}

#[test]
fn an_error_names_the_node_whose_words_it_has() {
    let error = |why: &str, step: &str| {
        serde_json::json!({
            "reply": "error", "id": "E9999", "what": "web stays", "why": why, "next": [step], "exit": 4,
            "of-a-later-version": [1],
        })
    };
    for (why, quoted) in [
        ("it is Primary here", "kvm-b says: it is Primary here"),
        ("", "kvm-b says so"),
    ] {
        let text = format!("{}\n", error(why, "twinadm up web"));
        let (end, lines) = handed_on(&text, true, &Verb::Version);
        assert!(matches!(end, End::Final), "{end:?}");
        assert!(lines[0].ends_with('\n'));
        let line: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(line, error(quoted, "on kvm-b: twinadm up web"));
    }
    let unknown = "{\"reply\":\"error\"}\n";
    assert_eq!(handed_on(unknown, true, &Verb::Version).1, [unknown]);
}

#[test]
fn the_general_steps_of_a_relayed_error_give_way_to_a_particular_one() {
    let sent = Reply::Error(Code::OrderUnderWay.error("web stays", ""));
    let line = quote(&serde_json::to_vec(&sent).unwrap(), "kvm-b").unwrap();
    let Ok(Reply::Error(report)) = serde_json::from_slice(&line) else {
        panic!("it is no error any more");
    };
    assert_eq!(report.next("wait").next, ["wait"]);
}

#[test]
fn an_answer_that_is_cut_is_told_from_one_that_ended() {
    let event = "{\"reply\":\"event\"}\n";
    let events2 = |now| Verb::Events2 {
        resource: None,
        now,
    };
    let (end, lines) = handed_on(event, false, &events2(false));
    assert!(matches!(end, End::Cut(_)), "{end:?}");
    assert_eq!(lines, [event]);
    let (end, lines) = handed_on(event, false, &events2(true));
    assert!(matches!(end, End::Final), "{end:?}");
    assert_eq!(lines, [event]);
    let (end, lines) = handed_on("{\"reply\":\"done\"", false, &Verb::Version);
    assert!(matches!(end, End::Cut(_)), "{end:?}");
    assert!(lines.is_empty(), "half a line goes to nobody");
}

#[test]
fn what_is_no_answer_is_not_handed_on() {
    for text in ["nonsense\n", "{}\n", "[]\n", "{\"reply\":7}\n", "\n"] {
        let (end, lines) = handed_on(text, true, &Verb::Version);
        assert!(matches!(end, End::Malformed(_)), "{text:?}: {end:?}");
        assert!(lines.is_empty(), "{text:?}");
    }
}

#[test]
fn a_line_without_an_end_is_collected_only_up_to_its_limit() {
    let (stream, _kept) = answered(vec![b'x'; LINE_LEN_MAX + 1], true);
    let mut client = Client::default();
    let end = forward_answer(Wire::Clear(stream), "kvm-b", &Verb::Version, &mut client);
    assert!(
        matches!(&end, End::Malformed(why) if why.contains("longer")),
        "{end:?}"
    );
}

#[test]
fn a_line_that_trickles_in_ends_its_relay() {
    let (listener, address) = listener();
    let stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(CLIENT_CHECK_INTERVAL))
        .unwrap();
    let (mut other, _) = listener.accept().unwrap();
    other.set_nodelay(true).unwrap();
    let (stop, is_over) = std::sync::mpsc::channel::<()>();
    let trickle = thread::spawn(move || {
        // A byte now and then, until the other side is done with it.
        while is_over.recv_timeout(Duration::from_millis(50))
            == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
            && other.write_all(b"x").is_ok()
        {}
    });
    let begin = clock::now();
    let end = forward_answer(
        Wire::Clear(stream),
        "kvm-b",
        &Verb::Version,
        &mut Client::default(),
    );
    assert!(
        matches!(&end, End::Cut(why) if why.contains("line")),
        "{end:?}"
    );
    assert!(clock::now().since(begin) < 4 * twinblk_host::wait::Timeout::Thread.get());
    drop(stop);
    trickle.join().unwrap();
}

#[test]
fn a_client_that_left_ends_a_silent_relay() {
    let (stream, _kept) = answered(Vec::new(), true);
    let mut client = Client {
        gone: AtomicBool::new(true),
        ..Client::default()
    };
    let end = forward_answer(Wire::Clear(stream), "kvm-b", &Verb::Version, &mut client);
    assert!(matches!(end, End::ClientGone(_)), "{end:?}");
}

fn preamble() -> RelayPreamble {
    RelayPreamble {
        versions: VersionRange::RELAY,
        cluster: 1,
        from: NodeId::A,
        to: NodeId::B,
        may_change: false,
        uid: 0,
    }
}

fn called(to: SocketAddr, timeout: Duration) -> io::Result<Wire> {
    let call = OutgoingCall {
        from: Some((Ipv4Addr::LOCALHOST, 0).into()),
        to,
        privileged: false,
        deadline: clock::now().plus(timeout),
        refusal,
        security: None,
        cluster: 1,
        nodes: [NodeId::A, NodeId::B],
    };
    open_call(&call, &preamble().encode())
}

#[test]
fn a_node_that_is_stopped_or_another_program_is_given_up() {
    let (silent, address) = listener();
    let error = called(address, Duration::from_millis(50)).unwrap_err();
    assert_eq!(words(&error), "no answer in time");
    drop(silent);
    let error = called(address, Duration::from_secs(1)).unwrap_err();
    assert_eq!(words(&error), "nothing listens there");

    for (reply, word) in [
        (b"SSH-2.0-".to_vec(), "does not begin like one of ours"),
        (Vec::new(), "closed the connection"),
        (
            PreambleReply {
                status: PreambleStatus::Cluster,
                version: 1,
            }
            .encode()
            .to_vec(),
            "another cluster",
        ),
    ] {
        let (listener, address) = listener();
        let other = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut asked = [0; replicator::protocol::PREAMBLE_LEN];
            stream.read_exact(&mut asked).unwrap();
            stream.write_all(&reply).unwrap();
            asked
        });
        let error = called(address, Duration::from_secs(5)).unwrap_err();
        assert!(words(&error).contains(word), "{error}");
        assert_eq!(other.join().unwrap(), preamble().encode());
    }
}

#[test]
fn who_may_change_things_comes_from_a_privileged_port_if_that_can_be() {
    let port_of = |privileged| {
        let (listener, address) = listener();
        let deadline = clock::now().plus(Timeout::Peer.get());
        let own = SocketAddr::from((Ipv4Addr::LOCALHOST, 7));
        let _stream = dial(Some(own), address, privileged, deadline).unwrap();
        listener.accept().unwrap().1.port()
    };
    assert!(port_of(false) >= PRIVILEGED_PORTS_END);
    if nix::unistd::Uid::effective().is_root() {
        assert!(PRIVILEGED_PORTS.contains(&port_of(true)));
    } else {
        assert!(port_of(true) > 0, "it dials all the same");
    }
}
