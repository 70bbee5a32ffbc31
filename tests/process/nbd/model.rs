//! Random requests over several connections, beside a model of the volume in memory.
//!
//! The whole of it, a hundred seeds of ten thousand requests over 1 to 8 connections, with and without
//! failovers:
//!
//! ```text
//! TWINBLK_TEST_NBD_SEEDS=100 TWINBLK_TEST_NBD_REQUESTS=10000 cargo xtask test nbd::model
//! ```

use std::fs;
use std::time::Duration;

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{ClientCommand, ClientReply};
use testkit::Random;
use testkit::nbd::{Endpoint, Nbd};

use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT};
use crate::support::programs::wait_for;

const LEN: usize = 64 << 20;
/// Number of connections for each seed. For each of these numbers, [`STRIDE`] and the number of slots in a
/// part have no common divisor.
const CONNECTIONS: [usize; 8] = [4, 1, 8, 2, 7, 3, 6, 5];
/// Each connection has a part of the volume, cut into slots. Requests in flight are in different slots, so
/// that their result does not depend on their order.
const SLOT_LEN: usize = 128 << 10;
const STRIDE: usize = 37;
const DEPTH: usize = 16;
const BLOCK_LEN: usize = 4096;

/// Seeds, and requests of each.
const SEEDS_VARIABLE: &str = "TWINBLK_TEST_NBD_SEEDS";
const SEEDS: usize = 3;
const REQUESTS_VARIABLE: &str = "TWINBLK_TEST_NBD_REQUESTS";
const REQUESTS: usize = 1_024;

/// A request that can be sent again.
enum Order {
    Write { data: Vec<u8>, fua: bool },
    Read { wanted: Vec<u8> },
    Zeroes { no_hole: bool, fua: bool },
    Trim { fua: bool },
    Flush,
}

/// A request in flight.
struct Flight {
    cookie: u64,
    offset: usize,
    len: usize,
    order: Order,
}

/// A client's connection.
struct Connection {
    nbd: Nbd,
    style: ReplyStyle,
    in_flight: Vec<Flight>,
    reconnects: usize,
}

fn number(variable: &str, otherwise: usize) -> usize {
    std::env::var(variable).map_or(otherwise, |number| number.parse().unwrap())
}

/// Reads return what a model holds, at any alignment, over connections with each reply style and with many
/// requests in flight; in the end both replicas are equal to the model.
#[test]
fn random_requests_over_connections_leave_what_a_model_holds() {
    let setup = Setup {
        disk_len: LEN as u64,
        // On a busy machine a short lease may lapse, which cuts the clients off.
        timing: "relaxed",
        ..Setup::default()
    };
    let cluster = setup.serving();
    let mut model = vec![0; LEN];
    for seed in 0..number(SEEDS_VARIABLE, SEEDS) {
        assert_eq!(
            one_seed(&cluster, &mut model, seed, |_| {}),
            0,
            "seed {seed}"
        );
    }
    compare(cluster, A, &model);
}

/// The Primary dies in the middle of each seed, with requests in flight: the survivor has everything that was
/// answered, and clients send the other requests again there.
#[test]
fn random_requests_through_a_failover_leave_what_a_model_holds() {
    let mut cluster = Setup::default().disk_len(LEN as u64).serving();
    let (mut model, mut primary) = (vec![0; LEN], A);
    for seed in 0..number(SEEDS_VARIABLE, SEEDS) {
        let signalled = std::cell::Cell::new(false);
        let reconnects = one_seed(&cluster, &mut model, seed, |half| {
            if half && !signalled.replace(true) {
                cluster.signal(primary, nix::sys::signal::Signal::SIGKILL);
            }
        });
        assert!(reconnects > 0, "seed {seed}");
        // The clients have noticed its death; this waits for the process and starts the node again.
        cluster.restart(primary);
        primary = 1 - primary;
        cluster.wait_both_up_to_date(primary);
    }
    compare(cluster, primary, &model);
}

fn expect_served(cluster: &Cluster, model: &[u8]) {
    let mut whole = attach(cluster, ReplyStyle::Extended);
    for (at, wanted) in (0..).step_by(1 << 20).zip(model.chunks(1 << 20)) {
        assert!(whole.read(at, 1 << 20).unwrap() == wanted, "at {at}");
    }
}

fn compare(mut cluster: Cluster, primary: usize, model: &[u8]) {
    expect_served(&cluster, model);
    cluster.adm(primary, &["down", RES]).ok();
    cluster.kill(A);
    cluster.kill(B);
    for node in [A, B] {
        let disk = fs::read(cluster.disk(node)).unwrap();
        assert!(disk[..LEN] == *model, "disk of node {node}");
    }
}

/// Attaches to the node that serves.
fn attach(cluster: &Cluster, style: ReplyStyle) -> Nbd {
    let limit = Duration::from_secs(20);
    wait_for("a node serves", TIMEOUT, || {
        let nodes = [A, B].into_iter();
        nodes
            .filter_map(|node| {
                Nbd::connect(&Endpoint::Unix(cluster.nbd_socket(node)), RES, limit, style).ok()
            })
            .next()
    })
}

/// Runs one seed. `sent` is called each time requests are in flight; its argument says whether half of all
/// were sent. Returns how often a connection was lost.
fn one_seed(cluster: &Cluster, model: &mut [u8], seed: usize, sent: impl Fn(bool)) -> usize {
    let mut random = Random::new(seed as u64);
    let styles = [
        ReplyStyle::Simple,
        ReplyStyle::Structured,
        ReplyStyle::Extended,
    ];
    let count = CONNECTIONS[seed % CONNECTIONS.len()];
    let mut connections: Vec<Connection> = (0..count)
        .map(|nr| styles[(nr + random.index(3)) % 3])
        .map(|style| Connection {
            nbd: attach(cluster, style),
            style,
            in_flight: Vec::new(),
            reconnects: 0,
        })
        .collect();
    let rounds = number(REQUESTS_VARIABLE, REQUESTS).div_ceil(count * DEPTH);
    let reconnects = |all: &[Connection]| all.iter().map(|it| it.reconnects).sum::<usize>();
    for round in 0..rounds {
        // Each connection gets another part in each round, so that it reads what the others wrote.
        for (nr, connection) in connections.iter_mut().enumerate() {
            connection.submit_round(model, ((nr + round) % count, count), &mut random);
        }
        sent(round >= rounds / 2);
        let before = reconnects(&connections);
        for connection in &mut connections {
            connection.take_answers(cluster, (seed, round));
        }
        // At once: a write that was lost might be overwritten before anybody reads it.
        if reconnects(&connections) > before {
            expect_served(cluster, model);
        }
    }
    reconnects(&connections)
}

impl Connection {
    fn submit_round(
        &mut self,
        model: &mut [u8],
        (part, parts): (usize, usize),
        random: &mut Random,
    ) {
        let slots = LEN / parts / SLOT_LEN;
        let first = random.index(slots);
        for nr in 0..DEPTH {
            let slot = part * slots + (first + nr * STRIDE) % slots;
            let flight = one_order(model, slot * SLOT_LEN, random);
            self.in_flight.push(flight);
        }
        self.send_all();
    }

    /// Sends everything in flight. Failures show when the answers are read.
    fn send_all(&mut self) {
        for flight in &mut self.in_flight {
            let (offset, len) = (flight.offset as u64, u32::try_from(flight.len).unwrap());
            let command = match &flight.order {
                Order::Write { data, fua } => ClientCommand::Write {
                    offset,
                    data,
                    fua: *fua,
                },
                Order::Read { .. } => ClientCommand::Read { offset, len },
                Order::Zeroes { no_hole, fua } => ClientCommand::WriteZeroes {
                    offset,
                    len,
                    no_hole: *no_hole,
                    fua: *fua,
                },
                Order::Trim { fua } => ClientCommand::Trim {
                    offset,
                    len,
                    fua: *fua,
                },
                Order::Flush => ClientCommand::Flush,
            };
            flight.cookie = self.nbd.submit(command).unwrap();
        }
        self.nbd.send().ok();
    }

    fn take_answers(&mut self, cluster: &Cluster, place: (usize, usize)) {
        while !self.in_flight.is_empty() {
            let Ok(ClientReply { cookie, result }) = self.nbd.answer() else {
                self.nbd = attach(cluster, self.style);
                self.reconnects += 1;
                self.send_all();
                continue;
            };
            let at = self.in_flight.iter().position(|it| it.cookie == cookie);
            let flight = self.in_flight.swap_remove(at.unwrap());
            // Not even a failover may cause an error.
            let data = result.unwrap_or_else(|error| panic!("{place:?}: {error}"));
            let wanted = match flight.order {
                Order::Read { wanted } => wanted,
                Order::Write { .. } | Order::Zeroes { .. } | Order::Trim { .. } | Order::Flush => {
                    Vec::new()
                }
            };
            assert!(data == wanted, "seed and round {place:?}");
        }
    }
}

fn one_order(model: &mut [u8], slot: usize, random: &mut Random) -> Flight {
    let at = random.index(SLOT_LEN);
    let len = match random.index(4) {
        0 => 1 + random.index(16),
        1 => 1 + random.index(BLOCK_LEN),
        _ => 1 + random.index(SLOT_LEN),
    }
    .min(SLOT_LEN - at);
    let (offset, end) = (slot + at, slot + at + len);
    let fua = random.index(8) == 0;
    let order = match random.index(11) {
        0..4 => {
            for bytes in model[offset..end].chunks_mut(8) {
                bytes.copy_from_slice(&random.next_u64().to_le_bytes()[..bytes.len()]);
            }
            let data = model[offset..end].to_vec();
            Order::Write { data, fua }
        }
        4..8 => Order::Read {
            wanted: model[offset..end].to_vec(),
        },
        8 => {
            model[offset..end].fill(0);
            Order::Zeroes {
                no_hole: random.index(2) == 0,
                fua,
            }
        }
        9 => Order::Flush,
        _ => {
            // A trim zeroes the whole blocks of its range here, which makes both replicas equal.
            let from = offset.next_multiple_of(BLOCK_LEN);
            let to = end - end % BLOCK_LEN;
            if from < to {
                model[from..to].fill(0);
            }
            Order::Trim { fua }
        }
    };
    Flight {
        cookie: 0,
        offset,
        len,
        order,
    }
}
