//! Several operators give random orders at once, to both nodes, while a guest writes and daemons die. The simulator has
//! operators, too, but not the threads, locks and sockets through which real orders go.
//!
//! An order may be refused or time out. But it is answered, no thread panics, the guest gets no error and loses nothing,
//! and the opposite orders bring the pair back.
//!
//! A seed repeats the orders, but not their moments. So this is a command, and no part of each test run:
//! `[TWINBLK_TEST_SEED=N] cargo xtask test concurrent_commands --ignored`. What it finds gets a test of its own.

use std::ops::Range;
use std::time::Duration;
use std::{env, fs, process, thread};

use nix::sys::signal::Signal;
use serde_json::json;
use test_common::files::open_for_writing;
use testkit::Random;
use testkit::cluster::WORKLOAD_BLOCKS;
use testkit::writer::{Access, Plan, Writer};

use crate::guests::is_running;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{now, wait_for, wait_until};

/// Orders about who serves. None gives an acknowledged write up. `SELF` stands for the node that gets the order, and
/// `PEER` for the other one.
pub(crate) const ABOUT_ROLES: &[&str] = &[
    "up RES",
    "up RES",
    "down RES",
    "down RES --force",
    "primary RES",
    "secondary RES",
    "secondary RES --force",
    "move RES SELF",
    "move RES PEER",
    "node drain SELF",
    "node resume SELF",
    "maintenance on",
    "maintenance off",
    "freeze-automation on",
    "freeze-automation off",
    "suspend-io RES",
    "resume-io RES",
    "reexec",
    KILL,
];

/// Like [`ABOUT_ROLES`], about disks, the link and what is copied.
const ABOUT_DATA: &[&str] = &[
    "up RES",
    "attach RES",
    "detach RES",
    "connect RES",
    "disconnect RES",
    "pause-sync RES",
    "resume-sync RES",
    "resync RES --max-rate 32MiB/s",
    "invalidate RES --from PEER",
    "invalidate-remote RES --peer PEER",
    "verify RES",
    "verify RES --stop",
    "verify RES --repair --wait",
    "resize RES",
    "adjust RES",
    "why RES",
    "doctor",
    "what-if kill PEER",
];

/// What undoes all of these, on each node.
const OPPOSITES: &[&str] = &[
    "freeze-automation off",
    "maintenance off",
    "node resume SELF",
    "resume-io RES",
    "up RES",
    "attach RES",
    "resume-sync RES",
    "resync RES --max-rate unlimited",
    "verify RES --stop",
];

/// No order of `twinadm`: the daemon is killed, and is started again when the operators are done.
const KILL: &str = "kill";

const ROUNDS: u64 = 15;
const OPERATORS: u64 = 4;
const ORDERS_EACH: usize = 5;

/// The errors of a daemon that does not answer.
const SILENT: [&str; 2] = ["E0601", "E0603"];

/// Both disks grow by this in each round, for `resize`.
const GROWTH: u64 = 1 << 20;

/// The seeds of the rounds of this run.
pub(crate) fn seeds() -> Range<u64> {
    let asked = env::var("TWINBLK_TEST_SEED").map(|it| it.parse().unwrap());
    let seed = asked.unwrap_or(u64::from(process::id()));
    println!("TWINBLK_TEST_SEED={seed}");
    seed * ROUNDS..(seed + 1) * ROUNDS
}

/// The operators of one round.
pub(crate) struct Crowd<'a> {
    pub(crate) orders: &'a [&'a str],
    /// The value of `--timeout`.
    pub(crate) timeout: &'a str,
    pub(crate) seed: u64,
}

impl Crowd<'_> {
    /// Gives the orders.
    pub(crate) fn operate(&self, cluster: &Cluster) {
        println!("round {}", self.seed);
        let draw = |operator| {
            let mut random = Random::new(self.seed * OPERATORS + operator);
            [(); ORDERS_EACH].map(|()| {
                (
                    random.index(2),
                    self.orders[random.index(self.orders.len())],
                )
            })
        };
        let all: Vec<_> = (0..OPERATORS).map(draw).collect();
        let ends = |(_, order): &(usize, &str)| [KILL, "reexec"].contains(order);
        let may_be_silent = all.iter().flatten().any(ends);
        thread::scope(|scope| {
            for own in all {
                scope.spawn(move || {
                    for (node, order) in own {
                        let said = self.order(cluster, node, order);
                        assert!(
                            may_be_silent || !SILENT.iter().any(|it| said.contains(it)),
                            "{said}"
                        );
                    }
                });
            }
        });
    }

    /// Gives the opposite orders, and waits until the pair is whole. Returns the node that serves.
    pub(crate) fn mend(&self, cluster: &mut Cluster) -> usize {
        for node in [A, B] {
            if !lives(cluster, node) {
                cluster.restart(node);
            }
            wait_for("the daemon answers", TIMEOUT, || cluster.query(node));
        }
        for node in [A, B] {
            for order in OPPOSITES {
                self.order(cluster, node, order);
            }
        }
        // A node that was demoted while it served from its peer's disk cannot end its hold.
        for node in [A, B] {
            let status = cluster.query(node).unwrap();
            if status["held"] == true && status["in_sync"] == json!([NAMES[node]]) {
                self.order(cluster, node, "primary RES");
            }
        }
        let primary = cluster.wait_any_primary();
        cluster.wait_both_up_to_date(primary);
        for node in [A, B, ARBITRATOR] {
            let log = fs::read_to_string(cluster.log(node)).unwrap();
            assert!(!log.contains("panicked"), "{log}");
        }
        primary
    }

    /// Gives one order, and returns its errors.
    fn order(&self, cluster: &Cluster, node: usize, order: &str) -> String {
        if order == KILL {
            println!("{}: SIGKILL", NAMES[node]);
            cluster.signal(node, Signal::SIGKILL);
            wait_until("the daemon has ended", TIMEOUT, || !lives(cluster, node));
            return String::new();
        }
        let words = order.split(' ').map(|word| match word {
            "RES" => RES,
            "SELF" => NAMES[node],
            "PEER" => NAMES[1 - node],
            word => word,
        });
        let words: Vec<_> = words.chain(["--yes", "--timeout", self.timeout]).collect();
        let begun = now();
        let ran = cluster.adm(node, &words);
        let said = ran.stdout.lines().last().into_iter().chain(
            ran.stderr
                .lines()
                .skip_while(|it| !it.starts_with("error"))
                .take(2),
        );
        let said = said.collect::<Vec<_>>().join(" ");
        let (node, code, took) = (NAMES[node], ran.code, begun.elapsed());
        println!("{node}: {order}: {code:?} after {took:.2?}: {said}");
        // Neither wrong usage nor a panic.
        assert!(!matches!(code, None | Some(2 | 101)), "{ran:?}");
        ran.stderr
    }
}

fn lives(cluster: &Cluster, node: usize) -> bool {
    is_running(cluster.pid(node).try_into().unwrap())
}

fn rounds(resource: &'static str, orders: &[&str]) {
    const DISK_LEN: u64 = 8 << 20;
    let mut cluster = Setup::default()
        .disk_len(DISK_LEN)
        .resource(resource)
        .serving();
    let workload = Plan {
        access: Access::Scattered {
            spacing: DISK_LEN / 4096 / WORKLOAD_BLOCKS,
        },
        reads_back: true,
        pace: Some(Duration::from_millis(2)),
        retry_after: Duration::from_millis(50),
        tolerates_errors: true,
        timeout: Duration::from_secs(60),
        ..cluster.workload(&[A, B])
    };
    let (run_id, journal) = (workload.run, workload.journal.clone());
    let guest = Writer::start(workload).unwrap();
    for seed in seeds() {
        for node in [A, B] {
            let disk = open_for_writing(cluster.disk(node));
            disk.set_len(disk.metadata().unwrap().len() + GROWTH)
                .unwrap();
        }
        let crowd = Crowd {
            orders,
            timeout: "1s",
            seed,
        };
        crowd.operate(&cluster);
        crowd.mend(&mut cluster);
        // By then it has checked all blocks.
        guest.wait_for_writes(WORKLOAD_BLOCKS).unwrap();
    }
    guest.finish().unwrap();
    let verdict = testkit::verdict::judge(run_id, &journal, &[""; 0]).unwrap();
    assert!(verdict.passed() && verdict.reads > 0, "{verdict:?}");
    cluster.kill_and_compare_disks();
}

#[test]
#[ignore = "never the same twice: a command"]
fn orders_at_once_lose_nothing_under_protocol_c() {
    rounds("", &[ABOUT_ROLES, ABOUT_DATA].concat());
}

/// A daemon that dies may lose what was not flushed, so none does.
#[test]
#[ignore = "never the same twice: a command"]
fn orders_at_once_lose_nothing_under_protocol_a() {
    let mut orders = [ABOUT_ROLES, ABOUT_DATA].concat();
    orders.retain(|it| *it != KILL);
    rounds("protocol = \"A\"\nfailover = \"bounded\"\n", &orders);
}
