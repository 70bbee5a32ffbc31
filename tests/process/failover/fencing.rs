//! The program that has a fence agent restart a silent host. It gets what `twinadm` said in a real pair, and an agent
//! that only takes notes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use test_common::files::write_with_mode;

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{Ran, have, run, wait_for};

const SETTINGS: &str = "agent=fence_test\nip=10.0.0.11\npassword=rosebud\npcmk_host_list=kvm-a\n";

/// Repeats its options on stderr, as real agents do with those that they do not know.
const AGENT: &str = r#"#!/bin/sh
options=$(cat)
echo "$*$options" | tr '\n' ' ' >> "$NOTES"
echo "unknown: $options" >&2
case $options in
    *action=status)
        [ ! -e "$NOTES.then" ] || mv "$NOTES.then" "$(dirname "$NOTES")/status.json"
        exit "$POWER" ;;
esac
[ "$RESULT" != hang ] || { echo $$ > "$NOTES.pid"; exec sleep 600; }
exit "$RESULT"
"#;

const ASKED_STATUS: &str = "ip=10.0.0.11 password=rosebud action=status ";
const ASKED_REBOOT: &str = "ip=10.0.0.11 password=rosebud action=reboot ";

struct Fencing {
    dir: PathBuf,
}

impl Fencing {
    fn new(cluster: &Cluster) -> Self {
        let dir = cluster.dir.join("fencing");
        fs::create_dir_all(dir.join("fence")).unwrap();
        for node in [A, B] {
            write_with_mode(&dir.join("fence").join(NAMES[node]), SETTINGS, 0o600);
        }
        write_with_mode(&dir.join("fence_test"), AGENT, 0o755);
        let twinadm = format!("#!/bin/sh\ncat '{}'/$3.json\n", dir.display());
        write_with_mode(&dir.join("twinadm"), &twinadm, 0o755);
        // The same program with other times.
        let packaging = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/packaging");
        let mut program = fs::read_to_string(packaging.join("fence/twinblk-fence")).unwrap();
        for (long, short) in [
            ("\nSILENCE = 20\n", "\nSILENCE = 1\n"),
            ("\nSILENCE_FOR_GUESTS = 5\n", "\nSILENCE_FOR_GUESTS = 1\n"),
            (
                "\nPATIENCE_FOR_GUESTS = 20\n",
                "\nPATIENCE_FOR_GUESTS = 0\n",
            ),
            ("\nPATIENCE = 60\n", "\nPATIENCE = 0\n"),
            ("\nAGENT_LIMIT = 60\n", "\nAGENT_LIMIT = 3\n"),
            ("\nREST = 300\n", "\nREST = 0\n"),
        ] {
            assert!(program.contains(long), "{long}");
            program = program.replace(long, short);
        }
        write_with_mode(&dir.join("twinblk-fence"), &program, 0o755);
        Self { dir }
    }

    /// Calls the hook, and returns what it and its process in the background said, and what the agent was asked.
    /// `power` is the agent's exit code for `status`, `result` that for everything else.
    fn call(&self, status: &Value, history: &str, power: &str, result: &str) -> (String, String) {
        let (ran, asked) = self.call_as("post-promote", status, history, [power, result]);
        (ran.stderr, asked)
    }

    /// Like [`Self::call`], as this hook.
    fn call_as(
        &self,
        hook: &str,
        status: &Value,
        history: &str,
        [power, result]: [&str; 2],
    ) -> (Ran, String) {
        write_with_mode(&self.dir.join("status.json"), status.to_string(), 0o644);
        write_with_mode(&self.dir.join("history.json"), history, 0o644);
        let notes = self.dir.join("notes");
        write_with_mode(&notes, "", 0o644);
        let path = std::env::var("PATH").unwrap();
        let ran = run(Command::new("python3")
            .arg(self.dir.join("twinblk-fence"))
            .env("PATH", format!("{}:{path}", self.dir.display()))
            .env("TWINBLK_CONFIG", &self.dir)
            .env("TWINBLK_HOOK", hook)
            .env("TWINBLK_PEER", NAMES[A])
            .env("TWINBLK_RESOURCE", RES)
            .env("NOTES", &notes)
            .env("POWER", power)
            .env("RESULT", result));
        assert!(!ran.stderr.contains("rosebud"), "{ran:?}");
        (ran, fs::read_to_string(notes).unwrap())
    }
}

/// Status and history as `twinadm` prints them on `node`, once it serves alone and nobody has heard the other node for
/// a while.
fn alone(cluster: &Cluster, node: usize) -> (Value, String) {
    let status = wait_for("nobody hears the other node", TIMEOUT, || {
        let said = cluster.adm(node, &["-o", "json", "status"]).stdout;
        let status: Value = serde_json::from_str(&said).ok()?;
        let resource = &status["resources"][0];
        let silent = resource["peers"][0]["last_seen_seconds"].as_f64()?;
        let unheard = status["cluster"]["arbitrator"]["hears_peer"] == false;
        (resource["role"] == "Primary" && unheard && silent > 1.0).then_some(status)
    });
    let history = cluster.adm(node, &["-o", "json", "history", RES]).ok();
    (status, history)
}

/// Story: a host hangs, and the other one takes over and has it restarted. Later that one is shut down for repair, and
/// must stay off although the first one takes over, too.
#[test]
fn only_a_host_that_fell_silent_and_serves_nothing_is_restarted() {
    require!(have(&["python3"]));
    let mut cluster = Setup::default().serving();
    let fencing = Fencing::new(&cluster);
    cluster.kill(A);
    let (status, history) = alone(&cluster, B);
    let (said, asked) = fencing.call(&status, &history, "0", "0");
    assert_eq!(asked, format!("{ASKED_STATUS}{ASKED_REBOOT}"), "{said}");

    let hears = "/cluster/arbitrator/hears_peer";
    let seen = "/resources/0/peers/0/last_seen_seconds";
    for (what, value, why) in [
        ("/cluster/maintenance", json!(true), "automatically"),
        ("/cluster/frozen", json!(true), "automatically"),
        ("/cluster/arbitrator/seen", json!(false), "may still hear"),
        (hears, json!(true), "may still hear"),
        (hears, Value::Null, "may still hear"),
        ("/resources/0/role", json!("Secondary"), "may still serve"),
        ("/resources/0/suspended", json!("quorum"), "may still serve"),
        (seen, json!(0.5), "was heard"),
        (seen, Value::Null, "was heard"),
    ] {
        let mut other = status.clone();
        *other.pointer_mut(what).unwrap() = value;
        let (said, asked) = fencing.call(&other, &history, "0", "0");
        assert!(said.contains("kvm-a is not restarted: "), "{what}: {said}");
        assert!(said.contains(why) && asked.is_empty(), "{what}: {said}");
    }

    // It comes back while the agent is slow to say whether it is on.
    let mut back = status.clone();
    *back.pointer_mut(seen).unwrap() = json!(0.5);
    write_with_mode(&fencing.dir.join("notes.then"), back.to_string(), 0o644);
    let (said, asked) = fencing.call(&status, &history, "0", "0");
    assert_contains!(said, "not restarted now: it was heard");
    assert_eq!(asked, ASKED_STATUS);

    cluster.rejoin(A);
    cluster.terminate(B, TIMEOUT);
    let (status, history) = alone(&cluster, A);
    let nothing = (String::new(), String::new());
    assert_eq!(fencing.call(&status, &history, "0", "0"), nothing);
}

/// Row 82 of the failure model. That an agent lies changes nothing either: nobody is told what it said.
#[test]
fn an_agent_that_fails_or_hangs_is_tried_twice_and_a_host_that_is_off_stays_off() {
    require!(have(&["python3"]));
    let mut cluster = Setup::default().serving();
    let fencing = Fencing::new(&cluster);
    cluster.kill(A);
    let (status, history) = alone(&cluster, B);

    let (said, asked) = fencing.call(&status, &history, "2", "0");
    assert_contains!(said, "kvm-a is off");
    assert_eq!(asked, ASKED_STATUS);

    let (said, asked) = fencing.call(&status, &history, "1", "5");
    assert_eq!(said.matches("failed with exit code 5").count(), 2, "{said}");
    assert_eq!(asked.matches(ASKED_REBOOT).count(), 2, "{asked}");

    let (said, _) = fencing.call(&status, &history, "0", "hang");
    assert_eq!(said.matches("did not end in time").count(), 2, "{said}");
    let pid = fs::read_to_string(fencing.dir.join("notes.pid")).unwrap();
    assert!(!Path::new("/proc").join(pid.trim()).exists(), "{pid}");

    write_with_mode(&fencing.dir.join("fence/kvm-a"), SETTINGS, 0o640);
    let (said, asked) = fencing.call(&status, &history, "0", "0");
    assert!(said.contains("chmod 600") && asked.is_empty(), "{said}");
}

/// As the hook `fence` it tries once, and its exit code says whether guests may start.
#[test]
fn guests_are_released_only_by_an_agent_that_succeeds() {
    require!(have(&["python3"]));
    let mut cluster = Setup::default().serving();
    let fencing = Fencing::new(&cluster);
    cluster.kill(A);
    let (status, _) = alone(&cluster, B);
    let call = |status: &Value, codes| fencing.call_as("fence", status, "", codes);
    let both = format!("{ASKED_STATUS}{ASKED_REBOOT}");

    let (ran, asked) = call(&status, ["2", "5"]);
    assert_eq!(
        (ran.code, asked.as_str()),
        (Some(0), ASKED_STATUS),
        "it is off"
    );
    let (ran, asked) = call(&status, ["0", "5"]);
    assert!(ran.exits(1).contains("failed with exit code 5") && asked == both);

    // Another resource is down here. That matters only if the other host served it last.
    for (primary, code) in [(NAMES[B], 0), (NAMES[A], 1)] {
        let mut other = status.clone();
        let mut down = other["resources"][0].clone();
        (down["role"], down["view_primary"]) = (Value::Null, json!(primary));
        other["resources"].as_array_mut().unwrap().push(down);
        let (ran, asked) = call(&other, ["0", "0"]);
        assert_eq!(
            (ran.code, asked == both),
            (Some(code), code == 0),
            "{ran:?}"
        );
    }

    // The next daemon process has never heard the other host.
    cluster.restart(B);
    let status = wait_for("the arbitrator was asked", TIMEOUT, || {
        let status = cluster.ask_status_of_all(B)?;
        let unheard = status["cluster"]["arbitrator"]["hears_peer"] == false;
        (unheard && status["resources"][0]["role"] == "Primary").then_some(status)
    });
    let (ran, asked) = call(&status, ["0", "0"]);
    assert_eq!((ran.code, &asked), (Some(0), &both), "{ran:?}");
}
