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

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Mutex;
use std::{env, fs, iter, thread};

use test_common::TestDir;

use self::faults::Fault;
use self::run::Report;
use self::scenarios::Scenario;

/// The directory of a run, in the process that carries it out.
const ROOT: &str = "TWINBLK_SWEEP_ROOT";

const TRACE: &str = "TWINBLK_SWEEP_TRACE";

const FAULTS: [Fault; 3] = [Fault::Fails, Fault::Late, Fault::Silent];

/// The fast tier runs one in so many cases, chosen by their names.
const SAMPLE_EVERY: u64 = 211;

/// One heap, which grows in large steps and huge pages, saves a tenth of the time.
const GLIBC_TUNABLES: &str = "glibc.malloc.arena_max=1:glibc.malloc.tcache_count=200:glibc.malloc.hugetlb=1:\
    glibc.malloc.top_pad=8000000";

/// A fault in one call of a scenario.
struct Case<'a> {
    name: String,
    scenario: &'a Scenario,
    fault: (usize, Fault, &'a Report),
}

/// FNV-1a, which unlike the standard hasher is the same with every compiler.
fn stable_hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn is_traced() -> bool {
    env::var_os(TRACE).is_some()
}

fn trace(what: std::fmt::Arguments<'_>) {
    let now = os::now();
    if is_traced() {
        os::outside(|| eprintln!("{now:.3?} {what}"));
    }
}

/// A simulation takes over its process, so each run gets a new one.
fn run_apart(name: &str, scenario: &Scenario, fault: Option<(usize, Fault, &Report)>) -> Report {
    let root = TestDir::under(Path::new("/dev/shm"), "sweep");
    let case = serde_json::to_vec(&(scenario, fault)).unwrap();
    fs::write(root.join("case"), case).unwrap();
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["--exact", "one_run", "--ignored", "--nocapture"]);
    child.env_clear().env(ROOT, &*root);
    child.envs([("PATH", "/usr/bin"), ("GLIBC_TUNABLES", GLIBC_TUNABLES)]);
    if is_traced() {
        child.env(TRACE, "1").stderr(std::io::stderr());
    }
    let Output { status, stderr, .. } = child.output().unwrap();
    let (mut report, log) = (Report::default(), String::from_utf8_lossy(&stderr));
    match fs::read(root.join("report")) {
        Ok(json) => report = serde_json::from_slice(&json).unwrap(),
        Err(_) => report.violations = vec![format!("{status}: {log}")],
    }
    for violation in &mut report.violations {
        violation.insert_str(0, &format!("\n{name}\n    "));
    }
    report
}

#[test]
#[ignore = "the other tests start it"]
fn one_run() {
    let Some(root) = env::var_os(ROOT).map(PathBuf::from) else {
        return;
    };
    let (scenario, fault) = serde_json::from_slice(&fs::read(root.join("case")).unwrap()).unwrap();
    let report = std::panic::catch_unwind(|| run::run(&root, &scenario, fault));
    os::leave();
    let report = serde_json::to_vec(&report.unwrap()).unwrap();
    fs::write(root.join("report"), report).unwrap();
}

/// Runs all items on all cores. The reports keep their order.
fn in_parallel<T: Sync>(items: &[T], run: impl Fn(&T) -> Report + Sync) -> Vec<Report> {
    let mut reports = Vec::from_iter(items.iter().map(|_| Report::default()));
    let queue = Mutex::new(items.iter().zip(&mut reports));
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().unwrap().get() {
            scope.spawn(|| iter::from_fn(next).for_each(|(item, report)| *report = run(item)));
        }
    });
    reports
}

/// Runs the scenarios without a fault, and then the cases that `selects` accepts. Returns all violations.
///
/// `selects` gets the name of a case, and whether its call is the first from its site. Sites count anew in each
/// scenario, except for those of the monitors that merely run beside it.
fn sweep(scenarios: &[Scenario], mut selects: impl FnMut(&str, bool) -> bool) -> String {
    let references = in_parallel(scenarios, |scenario| {
        run_apart(&scenario.name, scenario, None)
    });
    let (monitors, mut sites, mut cases) = (scenarios::monitors(), BTreeSet::new(), Vec::new());
    for (scenario, expected) in scenarios.iter().zip(&references) {
        let mut counts = BTreeMap::<String, usize>::new();
        for (index, call) in expected.calls.iter().enumerate() {
            let is_subject = !monitors.contains(&call.caller)
                || scenario.monitors().any(|name| name == call.caller);
            let is_first = sites.insert((is_subject.then_some(&scenario.name), call));
            let number = counts.entry(call.to_string()).or_default();
            *number += 1;
            let all = FAULTS.into_iter().map(|fault| Case {
                name: format!("{} | {call} #{number} {fault:?}", scenario.name),
                scenario,
                fault: (index, fault, expected),
            });
            cases.extend(all.filter(|case| selects(&case.name, is_first)));
        }
    }
    println!("{} scenarios, {} faults", scenarios.len(), cases.len());
    let reports = in_parallel(&cases, |case| {
        run_apart(&case.name, case.scenario, Some(case.fault))
    });
    let all = references.into_iter().chain(reports);
    all.flat_map(|report| report.violations).collect()
}

#[test]
fn every_scenario_survives_a_sample_of_faults() {
    let mut missing = scenarios::regressions();
    let violations = sweep(&scenarios::all(), |name, is_first| {
        let is_regression = missing.extract_if(.., |part| name.contains(&*part)).count() > 0;
        is_regression || is_first && stable_hash(name).is_multiple_of(SAMPLE_EVERY)
    });
    assert!(violations.is_empty(), "{violations}");
    assert!(missing.is_empty(), "no case is named {missing:#?}");
}

#[test]
#[ignore = "it takes over an hour of CPU time"]
fn every_scenario_survives_every_fault() {
    let filter = env::var("TWINBLK_SWEEP").unwrap_or_default();
    let (mut parts, mut scenarios) = (filter.split(" | "), scenarios::all());
    let (scenario_part, case_part) = (parts.next().unwrap(), parts.next());
    scenarios.retain(|scenario| scenario.name.contains(scenario_part));
    assert!(!scenarios.is_empty(), "no scenario matches {filter:?}");
    let violations = sweep(&scenarios, |name, is_first| {
        case_part.map_or(is_first, |part| name.contains(part))
    });
    assert!(violations.is_empty(), "{violations}");
}

#[test]
fn every_monitor_has_a_scenario_or_a_reason_for_none() {
    let mut listed = BTreeSet::from_iter(scenarios::exempt("monitors"));
    for scenario in scenarios::all() {
        listed.extend(scenario.monitors().map(str::to_owned));
    }
    assert_eq!(listed, BTreeSet::from_iter(scenarios::monitors()));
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
        };
        let found = sweep(&[scenario], |name, _| name.ends_with("Fails"));
        assert!(found.contains(violation), "{command}: {found}");
    }
}
