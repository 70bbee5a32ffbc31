//! The sweep: runs each command and acting monitor once, and then again with a fault in each of its outside calls.
//!
//! `docs/dev/testing.md` describes the rules and the environment variables.
#![cfg(all(test, target_env = "gnu", target_pointer_width = "64"))]
#![allow(clippy::unwrap_used, reason = "all of this is a test")]

mod faults;
mod libvirt;
mod os;
mod run;
mod scenarios;
mod world;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::{env, fs, thread};

use test_common::TestDir;

use self::faults::Fault;
use self::run::Report;
use self::scenarios::Scenario;

/// The directory of a run, in the process that carries it out.
const ROOT: &str = "TWINBLK_SWEEP_ROOT";

const FAULTS: [Fault; 3] = [Fault::Fails, Fault::Late, Fault::Silent];

/// The fast tier runs one in so many cases, chosen by their names.
const SAMPLE_EVERY: u64 = 502;

type Case = (Scenario, Option<(usize, Fault, Report)>);

/// FNV-1a, which unlike the standard hasher is the same with every compiler.
fn stable_hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn is_traced() -> bool {
    env::var_os("TWINBLK_SWEEP_TRACE").is_some()
}

fn trace(what: std::fmt::Arguments<'_>) {
    let now = os::now();
    if is_traced() {
        os::outside(|| eprintln!("{now:.3?} {what}"));
    }
}

/// A simulation takes over its process, so each run gets a new one.
fn run_apart(case: &Case) -> Report {
    let root = TestDir::under(Path::new("/dev/shm"), "sweep");
    fs::write(root.join("case"), serde_json::to_vec(case).unwrap()).unwrap();
    let mut child = Command::new(env::current_exe().unwrap());
    child
        .args(["--exact", "one_run", "--ignored", "--nocapture"])
        .env_clear();
    child.envs([("PATH", "/usr/bin"), ("MALLOC_ARENA_MAX", "1")]);
    if is_traced() {
        child
            .env("TWINBLK_SWEEP_TRACE", "1")
            .stderr(std::io::stderr());
    }
    let output = child.env(ROOT, &*root).output().unwrap();
    serde_json::from_slice(&fs::read(root.join("report")).unwrap_or_default()).unwrap_or_else(
        |_| {
            let mut report = Report::default();
            report.violations.push(format!(
                "{}: {}",
                output.status,
                String::from_utf8_lossy(&output.stderr)
            ));
            report
        },
    )
}

#[test]
#[ignore = "the other tests start it"]
fn one_run() {
    let Some(root) = env::var_os(ROOT).map(PathBuf::from) else {
        return;
    };
    let (scenario, fault): Case =
        serde_json::from_slice(&fs::read(root.join("case")).unwrap()).unwrap();
    let report = std::panic::catch_unwind(|| run::run(&root, &scenario, fault));
    os::leave();
    fs::write(
        root.join("report"),
        serde_json::to_vec(&report.unwrap()).unwrap(),
    )
    .unwrap();
}

/// Runs the scenario without a fault, and then the cases whose name `selects` accepts.
/// Returns the violations of each run.
fn sweep(scenario: &Scenario, selects: &impl Fn(&str) -> bool) -> Vec<Vec<String>> {
    let named = |name: &str, report: &Report| {
        Vec::from_iter(
            report
                .violations
                .iter()
                .map(|text| format!("{name}\n    {text}")),
        )
    };
    let expected = run_apart(&(scenario.clone(), None));
    let mut runs = vec![named(&scenario.name, &expected)];
    for (index, call) in expected
        .calls
        .iter()
        .enumerate()
        .filter(|_| expected.violations.is_empty())
    {
        let number = expected.calls[..=index]
            .iter()
            .filter(|earlier| *earlier == call)
            .count();
        for fault in FAULTS {
            let name = format!("{} | {call} #{number} {fault:?}", scenario.name);
            if selects(&name) {
                runs.push(named(
                    &name,
                    &run_apart(&(scenario.clone(), Some((index, fault, expected.clone())))),
                ));
            }
        }
    }
    runs
}

/// Sweeps on all cores, and fails with all violations.
fn sweep_all(scenarios: Vec<Scenario>, selects: impl Fn(&str) -> bool + Sync) {
    let (count, queue) = (scenarios.len(), Mutex::new(scenarios));
    let work = || {
        let own = std::iter::from_fn(|| queue.lock().unwrap().pop());
        Vec::from_iter(own.flat_map(|scenario| sweep(&scenario, &selects)))
    };
    let runs = thread::scope(|scope| {
        let cores = thread::available_parallelism().unwrap().get();
        let workers = Vec::from_iter((0..cores).map(|_| scope.spawn(work)));
        Vec::from_iter(
            workers
                .into_iter()
                .flat_map(|worker| worker.join().unwrap()),
        )
    });
    println!(
        "{count} scenarios, {} runs with a fault",
        runs.len() - count
    );
    assert!(runs.concat().is_empty(), "\n{}", runs.concat().join("\n"));
}

#[test]
fn every_scenario_survives_a_sample_of_faults() {
    let (regressions, found) = (scenarios::regressions(), Mutex::new(Vec::new()));
    sweep_all(scenarios::all(), |name| {
        let regression = regressions.iter().find(|part| name.contains(*part));
        found.lock().unwrap().extend(regression);
        regression.is_some() || stable_hash(name).is_multiple_of(SAMPLE_EVERY)
    });
    let found = found.into_inner().unwrap();
    let stale = Vec::from_iter(regressions.iter().filter(|part| !found.contains(part)));
    assert!(
        stale.is_empty(),
        "scenarios.txt names calls that are no longer made: {stale:#?}"
    );
}

#[test]
#[ignore = "all cases take hours of CPU time"]
fn every_scenario_survives_every_fault() {
    let filter = env::var("TWINBLK_SWEEP").unwrap_or_default();
    let (scenario_part, case_part) = filter.split_once(" | ").unwrap_or((&filter, ""));
    let mut scenarios = scenarios::all();
    scenarios.retain(|scenario| scenario.name.contains(scenario_part));
    sweep_all(scenarios, |name| name.contains(case_part));
}

#[test]
fn the_sweep_notices_careless_commands() {
    for (command, violation) in [
        ("try virsh destroy web", "it reports success"),
        (
            "virsh suspend web; virsh resume web",
            "the guest stays halted",
        ),
        (
            "try virsh migrate web; try virsh destroy web; kvm-b: virsh resume web",
            "the guest was stopped",
        ),
        (
            "virsh destroy web; virsh undefine web",
            "neither repetition nor advice helps",
        ),
    ] {
        let scenario = Scenario {
            name: command.into(),
            setup: "virsh define /srv/local.xml; virsh start web".into(),
            command: command.into(),
            rest: String::new(),
        };
        let found = sweep(&scenario, &|name| name.ends_with("Fails"))
            .concat()
            .join("\n");
        assert!(found.contains(violation), "{command}: {found}");
    }
}
