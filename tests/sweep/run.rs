//! One run: starts a cluster, carries out a scenario with or without a fault, and judges the result.
//!
//! The run without a fault defines what a command is to achieve, so no command needs assertions of its own.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::{fs::PermissionsExt, net::UnixStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use testkit::nbd::Nbd;

use crate::faults::{Call, Fault};
use crate::libvirt::{DEFINITION, exports};
use crate::os::{self, HOSTS, Host};
use crate::scenarios::{Scenario, data};
use crate::world::{World, split};

/// Seconds between the checks while a cluster settles.
const PAUSES: [u64; 6] = [2, 4, 8, 16, 32, 64];

/// The result of a run without a fault is noted this long after its command.
const RESULT_DELAY: Duration = Duration::from_secs(5);

/// How often the operator repeats a command and follows advice.
const ATTEMPTS_MAX: usize = 3;

/// The members of a status that describe a result.
const RESULTS: &str = "role up disk connection replication size_bytes in_sync suspended sync_paused held prefer \
    resync_limit_bytes_per_second maintenance standby frozen stopped voters_seen";

/// The directories whose files are part of a result.
const DIRECTORIES: &str = "/etc/twinblk /etc/twinblk/resources.d /pool /backup";

/// Problems that only repeat one of the peer, some time later.
const ECHOES: [&str; 2] = ["W0244", "W0420"];

const GUEST: &str = "the host of the running guest";

type Facts = BTreeMap<String, String>;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) calls: Vec<Call>,
    pub(crate) violations: Vec<String>,
    facts: Facts,
    keeps_guest: bool,
}

/// `fault` comes with the report of the run without one.
pub(crate) fn run(
    root: &Path,
    scenario: &Scenario,
    fault: Option<(usize, Fault, Report)>,
) -> Report {
    let (files, world): (_, &World) = (data("hosts.txt"), Box::leak(Box::default()));
    os::enter(root, world);
    for (path, text) in files
        .split("\n== ")
        .skip(1)
        .map(|file| file.split_once('\n').unwrap_or((file, "")))
    {
        (0..3).for_each(|host| {
            os::on_host(host, || path.split(' ').for_each(|path| write(path, text)))
        });
    }
    if let Err(refusal) = perform(&scenario.setup, 0) {
        panic!("the setup fails: {}", refusal.text);
    }
    let before = Observation::new(world);
    world
        .faults
        .begin(fault.as_ref().map(|fault| (fault.0, fault.1)));
    let result = perform(&scenario.command, 0);
    while scenario.is_event() && world.faults.is_hanging() {
        os::sleep(Duration::from_secs(1));
    }
    let mut report = Report {
        calls: world.faults.end(),
        ..Report::default()
    };
    if let Some((index, _, expected)) = fault {
        let call = |report: &Report| report.calls.get(index).map(Call::to_string);
        assert_eq!(call(&report), call(&expected), "a run is deterministic");
        report.violations = judge(scenario, &before, result.err(), &expected);
        return report;
    }
    if let Err(refusal) = result {
        panic!("it fails without a fault: {}", refusal.text);
    }
    for monitor in scenario.monitors() {
        let acts = report.calls.iter().any(|call| call.caller == monitor);
        assert!(acts, "the monitor {monitor} makes no call");
    }
    if !report.calls.is_empty() {
        os::sleep(RESULT_DELAY);
    }
    let after = Observation::new(world);
    let may_stop_guest = !scenario.command.starts_with("not ") || before.guest.is_none();
    report.keeps_guest = before.guest.is_some() && after.guest == before.guest;
    assert!(
        report.keeps_guest || may_stop_guest,
        "a refusal has stopped the guest"
    );
    report.facts = after.facts;
    report
}

/// Acts as the operator after a fault, and returns the rules that are broken.
fn judge(
    scenario: &Scenario,
    before: &Observation,
    mut refusal: Option<Refusal>,
    expected: &Report,
) -> Vec<String> {
    let mut violations = Vec::new();
    let mut check = |rule: &str, found: Vec<String>| {
        violations.extend((!found.is_empty()).then(|| format!("{rule}: {}", found.join("; "))));
    };
    os::sleep(Duration::from_secs(2));
    let mut now = Observation::new(before.world);
    if refusal.is_none() && !scenario.is_event() {
        let is_result = |key: &str| before.facts.get(key) != expected.facts.get(key);
        let lacking = |now: &Observation| differences(&now.facts, &expected.facts, is_result);
        check("it reports success", now.settle(&PAUSES, lacking));
    }
    check("status is false", now.settle(&PAUSES, false_claims));
    if before.guest.is_some() && expected.facts.contains_key(GUEST) {
        let halted = |now: &Observation| {
            let is_explained = now.facts.keys().any(|key| key.ends_with("problem"));
            Vec::from_iter((now.guest.is_none() && !is_explained).then(|| "no problem".into()))
        };
        check("the guest stays halted", now.settle(&PAUSES, halted));
    }
    let lacking = |now: &Observation| {
        remove_advised_files(now);
        differences(&now.facts, &expected.facts, |_| true)
    };
    for attempt in 0..ATTEMPTS_MAX {
        // Nobody repeats a successful command for a problem that is about to pass.
        let pauses = refusal.as_ref().map_or(PAUSES.len(), |_| attempt * 2);
        if now.settle(&PAUSES[..pauses], lacking).is_empty() {
            break;
        }
        if let Some(Refusal { host, text }) = refusal.filter(|_| attempt > 0) {
            follow(&text, host);
        }
        for host in (0..2).filter(|_| attempt > 0) {
            follow(&execute(&["status".into()], host).1, host);
        }
        refusal = perform(&scenario.command, 0).err();
        now = Observation::new(now.world);
    }
    check(
        "neither repetition nor advice helps",
        now.settle(&PAUSES, lacking),
    );
    let runs_elsewhere = now.guest.is_some() && now.facts.get(GUEST) != before.facts.get(GUEST);
    if expected.keeps_guest && now.guest != before.guest && !runs_elsewhere {
        violations.push("the guest was stopped, although nobody asked for that".into());
    }
    violations
}

/// The cluster at one moment.
struct Observation {
    world: &'static World,
    statuses: [Value; 2],
    facts: Facts,
    guest: Option<os::Pid>,
}

impl Observation {
    fn new(world: &'static World) -> Self {
        let statuses = [0, 1].map(|host| os::on_host(host, || ask(r#"{"verb":"status"}"#)));
        Self {
            world,
            facts: facts(world, &statuses),
            guest: running_guest(world),
            statuses,
        }
    }

    /// Observes again until `findings` is empty, or returns the last ones.
    fn settle(&mut self, pauses: &[u64], findings: impl Fn(&Self) -> Vec<String>) -> Vec<String> {
        for &pause in pauses {
            let found = findings(self);
            if found.is_empty() {
                return found;
            }
            crate::trace(format_args!("unsettled: {found:?}"));
            os::sleep(Duration::from_secs(pause));
            *self = Self::new(self.world);
        }
        findings(self)
    }
}

fn write(path: &str, text: &str) {
    fs::create_dir_all(format!("{}/", path.rsplit_once('/').unwrap().0)).unwrap();
    if !path.ends_with('/') {
        let mut file = fs::File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap();
        writeln!(file, "{}", text.replace("$HOST", HOSTS[os::host()])).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o755))
            .unwrap();
    }
    // The daemons take a new time of this directory for an upgrade of packages, and file times are the real ones.
    if path.starts_with("/usr/bin/") {
        let programs = fs::File::open("/usr/bin").unwrap();
        programs.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
}

struct Refusal {
    host: Host,
    text: String,
}

/// Carries out steps, as `scenarios.txt` describes them.
fn perform(steps: &str, default_host: Host) -> Result<(), Refusal> {
    for step in split(steps) {
        let (hosts, words) = match step[0].strip_suffix(':') {
            None => (vec![default_host], &step[..]),
            Some("both") => (vec![0, 1], &step[1..]),
            Some("all") => (vec![0, 1, 2], &step[1..]),
            Some(name) => (
                vec![HOSTS.iter().position(|own| *own == name).unwrap()],
                &step[1..],
            ),
        };
        let (may_fail, must_fail) = (words[0] == "try", words[0] == "not");
        for host in hosts {
            let (is_done, text) = execute(&words[usize::from(may_fail || must_fail)..], host);
            if is_done == must_fail && !may_fail {
                return Err(Refusal { host, text });
            }
        }
    }
    Ok(())
}

fn execute(words: &[String], host: Host) -> (bool, String) {
    crate::trace(format_args!("{}$ {}", HOSTS[host], words.join(" ")));
    let words = Vec::from_iter(words.iter().map(String::as_str));
    let run = |program, words: &[&str]| {
        let output = Command::new(program).args(words).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        crate::trace(format_args!("{}\n{text}", output.status));
        (output.status.success(), text)
    };
    os::on_host(host, || {
        match words[..] {
            ["sleep", seconds, ..] => os::sleep(Duration::from_secs_f64(seconds.parse().unwrap())),
            ["spawn", program, ..] => {
                let log = if crate::is_traced() {
                    Stdio::inherit()
                } else {
                    Stdio::null()
                };
                drop(Command::new(program).args(&words[2..]).stderr(log).spawn());
            }
            ["join"] => {
                let (_, text) =
                    os::on_host(0, || run("twinadm", &["init", "--token", HOSTS[host]]));
                return run("twinadm", &["join", text.lines().next().unwrap()]);
            }
            ["write", text] => {
                let mut disk = Nbd::attach(
                    "/run/twinblk/nbd/vm.sock".as_ref(),
                    "vm",
                    Duration::from_secs(9),
                )
                .unwrap();
                disk.write(0, format!("{text:4096}").as_bytes()).unwrap();
                disk.leave().unwrap();
            }
            ["kill", prefix] => os::kill_all(prefix),
            ["append", path, ..] => write(path, &words[2..].join("\n")),
            ["rm", path] => fs::remove_file(path)
                .or_else(|_| fs::remove_dir_all(path))
                .unwrap(),
            ["image", path] => fs::File::create(path).unwrap().set_len(1 << 20).unwrap(),
            ["request", line] => return (ask(line)["reply"] == "done", line.to_owned()),
            [program @ ("virsh" | "twinadm"), ..] => return run(program, &words[1..]),
            _ => return run("twinadm", &words),
        }
        (true, String::new())
    })
}

/// Types the first advice in `text`.
fn follow(text: &str, reader: Host) {
    let advice = ["  next ", "action:"]
        .iter()
        .find_map(|label| text.find(label))
        .map_or("", |at| &text[at..]);
    let first = ["twinadm ", "virsh "]
        .into_iter()
        .min_by_key(|program| advice.find(program).unwrap_or(usize::MAX));
    for step in testkit::advice::steps(advice, reader, first.unwrap()) {
        perform(step.command, step.node).ok();
    }
}

/// Follows the advice that acknowledges a state file which was set aside during the fault.
fn remove_advised_files(now: &Observation) {
    for (host, status) in now.statuses.iter().map(Value::to_string).enumerate() {
        for rest in status.split(&format!("on {}: rm ", HOSTS[host])).skip(1) {
            os::on_host(host, || fs::remove_file(rest.split('"').next().unwrap())).ok();
        }
    }
}

/// The final reply of this host's daemon; null without one. This costs far less than `twinadm`.
fn ask(request: &str) -> Value {
    let reply = UnixStream::connect("/run/twinblk/control.sock")
        .ok()
        .and_then(|mut socket| {
            socket.write_all(format!("{request}\n").as_bytes()).ok()?;
            serde_json::from_str(&BufReader::new(socket).lines().last()?.ok()?).ok()
        });
    reply.unwrap_or_default()
}

/// Identifies the boot of the guest that runs.
fn running_guest(world: &World) -> Option<os::Pid> {
    let domains = [0, 1].map(|host| os::on_host(host, || world.libvirt.domain().clone()));
    domains
        .iter()
        .find(|domain| domain.runs() && !domain.is_frozen)?
        .boot
}

/// Compares what each host says about the guest and its peer with what is so.
fn false_claims(now: &Observation) -> Vec<String> {
    let (world, statuses) = (now.world, &now.statuses);
    let resources = |host: Host| statuses[host]["resources"].as_array().into_iter().flatten();
    let mut found = Vec::new();
    for (host, own) in (0..2).flat_map(|host| resources(host).map(move |own| (host, own))) {
        let (name, guest, peer_role) = (HOSTS[host], &own["guest"], &own["peers"][0]["role"]);
        let is_shown = guest["node"] == name
            && ["running", "unguarded", "unmirrored"]
                .iter()
                .any(|word| guest["state"] == *word);
        if guest.is_object() && is_shown != os::on_host(host, || world.libvirt.domain().runs()) {
            found.push(format!("{name} shows the guest as {}", guest["state"]));
        }
        let differs = |other: &Value| other["name"] == own["name"] && other["role"] != *peer_role;
        if own["peers"][0]["connection"] == "Connected" && resources(1 - host).any(differs) {
            found.push(format!("{name} shows its peer as {peer_role}"));
        }
    }
    found
}

fn differences(found: &Facts, expected: &Facts, matters: impl Fn(&str) -> bool) -> Vec<String> {
    // It does no harm if a problem is missing.
    let missing = expected
        .keys()
        .filter(|key| !found.contains_key(*key) && !key.ends_with("problem"));
    let keys = found
        .keys()
        .chain(missing)
        .filter(|key| matters(key) && found.get(*key) != expected.get(*key));
    keys.map(|key| format!("{key} is {:?}, not {:?}", found.get(key), expected.get(key)))
        .collect()
}

fn facts(world: &World, statuses: &[Value; 2]) -> Facts {
    let mut facts = Facts::new();
    for (host, name) in HOSTS.iter().enumerate().take(2) {
        os::on_host(host, || {
            note_status(&mut facts, name, &statuses[host]);
            let domain = world.libvirt.domain().clone();
            facts.extend(domain.runs().then(|| (GUEST.into(), name.to_string())));
            let sizes = Vec::from_iter(
                exports(&domain.live)
                    .into_keys()
                    .map(|name| domain.sizes.get(&name)),
            );
            let guest = format!("disks {sizes:?}, frozen {}", domain.is_frozen);
            facts.extend(domain.is_active().then(|| (format!("{name} guest"), guest)));
            let defined =
                fs::read_to_string(DEFINITION).map(|xml| format!("{:?}", exports(&xml).keys()));
            facts.extend(defined.map(|disks| (format!("{name} definition"), disks)));
            for directory in DIRECTORIES.split(' ') {
                facts.extend(fs::read_dir(directory).unwrap().map(file_fact));
            }
        });
    }
    facts
}

fn file_fact(entry: io::Result<fs::DirEntry>) -> (String, String) {
    let path = entry.unwrap().path();
    let len = match path.extension().and_then(|extension| extension.to_str()) {
        Some("toml") => u64::MAX,
        Some("img") => 8,
        _ => 0,
    };
    let content = io::read_to_string(fs::File::open(&path).unwrap().take(len)).unwrap();
    // Names may contain a time.
    let path = path.to_str().unwrap().replace(char::is_numeric, "");
    (format!("{} {path}", HOSTS[os::host()]), content)
}

fn note_status(facts: &mut Facts, path: &str, value: &Value) {
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        let name = item["name"].as_str().map_or(index.to_string(), Into::into);
        note_status(facts, &format!("{path}.{name}"), item);
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        let is_problem = key == "problem" || key == "id" && value["severity"].is_string();
        if let Some(id) = member
            .as_str()
            .filter(|id| is_problem && !ECHOES.contains(id))
        {
            facts.insert(format!("{id} problem"), "shown".into());
        } else if RESULTS.contains(key) && RESULTS.split(' ').any(|own| own == key) {
            facts.insert(format!("{path}.{key}"), member.to_string());
        }
        // `disks` and `pools` have measurements, which come and go some time after the requests and the resources.
        if key != "disks" && key != "pools" {
            note_status(facts, &format!("{path}.{key}"), member);
        }
    }
}
