//! `set` on files as people save them, without a daemon.

use std::fs;
use std::process::Command;

use test_common::TestDir;

const CLUSTER: &str = "\
net.timeout = '3s' # Slow switch.
resync = { parallel = 2 }
[cluster]
name = 'lab'
[node.'a.example.org']
address = ['10.0.0.1:1']
[node.b]
address = ['10.0.0.2:1']
[verify]
# At night.
schedule = 'Sun 03:00'
# repair = 'report'
";

const RESOURCES: &str = "\
resource.log = { volume = [{ id = 0, disk = '/l', meta = '/l.md' }] }
[resource.'vm.web']
guest.domain = 'web'
[[resource.'vm.web'.volume]]
id = 0
size = '4MiB'
disk = '/w'
meta = '/w.md'
[[resource.'vm.web'.volume]]
id = 5
disk = '/x' # Logs.
";

const FILES: [(&str, &str); 2] = [
    ("twinblk.toml", CLUSTER),
    ("resources.d/all.toml", RESOURCES),
];

fn as_saved(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

/// Runs `set` with the words between the bars. Checks that the files change only from `old` to `new`.
#[track_caller]
fn set(line: &str, old: &str, new: &str) -> (i32, String) {
    let dir = TestDir::new("set");
    fs::create_dir(dir.join("resources.d")).expect("twinadm runs on its files");
    for (name, text) in FILES {
        fs::write(dir.join(name), as_saved(text)).expect("twinadm runs on its files");
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_twinadm"));
    command
        .arg("--config")
        .arg(&*dir)
        .arg("--run-dir")
        .arg(&*dir);
    let ran = command
        .args(["set", "--no-apply"])
        .args(line.split('|'))
        .output()
        .expect("twinadm runs on its files");
    let said =
        String::from_utf8([ran.stdout, ran.stderr].concat()).expect("twinadm runs on its files");
    for (name, text) in FILES {
        assert_eq!(
            fs::read_to_string(dir.join(name)).expect("twinadm runs on its files"),
            as_saved(&text.replace(old, new)),
            "{line}: {said}"
        );
    }
    (ran.status.code().expect("twinadm runs on its files"), said)
}

#[test]
fn only_the_key_changes_in_the_style_of_its_table() {
    for (line, old, new) in [
        ("net.timeout|4", "'3s'", "\"4s\""),
        (
            "net.protocol=B",
            "switch.\n",
            "switch.\nnet.protocol = \"B\"\n",
        ),
        (
            "resync.checksum-first|yes",
            "2 }",
            "2, checksum-first = true }",
        ),
        ("verify.schedule|Sun 03:00", "", ""),
        (
            "log.level|off",
            "'report'\n",
            "'report'\n\n[log]\nlevel = \"off\"\n",
        ),
        (
            "quorum.ping|10.9.0.1, fd00::1",
            "'report'\n",
            "'report'\n\n[quorum]\nping = [\"10.9.0.1\", \"fd00::1\"]\n",
        ),
        (
            "node.b.address|10.0.0.2:1,[fd00::2]:1",
            "['10.0.0.2:1']",
            "[\"10.0.0.2:1\", \"[fd00::2]:1\"]",
        ),
        (
            "node.a.example.org.guest-memory|8G",
            "[node.b]",
            "guest-memory = \"8G\"\n[node.b]",
        ),
        (
            "log.guest.domain|a\"b",
            "}] }",
            "}], guest = { domain = 'a\"b' } }",
        ),
        (
            "resource.\"vm.web\".guest.on-demote|destroy",
            "= 'web'\n",
            "= 'web'\nguest.on-demote = \"destroy\"\n",
        ),
        (
            "vm.web.volume.5.disk.b|/y",
            "'/x'",
            "{ \"a.example.org\" = \"/x\", b = \"/y\" }",
        ),
        ("vm.web.volume[1].disk|/y", "'/x'", "\"/y\""),
        (
            "vm.web.nbd-allow|CN=a,O=b",
            "= 'web'\n",
            "= 'web'\nnbd-allow = [\"CN=a,O=b\"]\n",
        ),
        (
            "--unset|verify.schedule",
            "[verify]\n# At night.\nschedule = 'Sun 03:00'\n",
            "# At night.\n",
        ),
        (
            "--unset|vm.web.guest|--unset|backup.schedule",
            "guest.domain = 'web'\n",
            "",
        ),
    ] {
        let (code, said) = set(line, old, new);
        assert_eq!(code, 0, "{line}: {said}");
    }
}

#[test]
fn bad_input_is_explained_and_changes_no_file() {
    for (line, code, words) in [
        ("log.levle|debug", 3, "did you mean `level`?"),
        ("guest-memory|8G", 3, "node.NAME.guest-memory"),
        ("node.c.guest-memory|8G", 7, "a.example.org, b"),
        ("resource.mail.prefer|b", 7, "no resource `mail`"),
        ("vm.web.volume.1.disk|/y", 7, "only 0, 5"),
        ("vm.web.priority|1|quorum.timing|fsat", 3, "\"fast\""),
        ("vm.web.priority|-1", 3, "priority"),
        ("vm.web.guest.after|nobody", 3, "nobody"),
        (
            "vm.web.guest.migrate-to|peer|vm.web.guest.migrate-options=--auto-converge --migrateuri tcp://{address}",
            3,
            "clear text",
        ),
        ("log.level|info\"\n[net]", 3, "no file was changed"),
        ("backup.schedule|01:00", 3, "directory"),
        ("quorum.ping|[\"10.9.0.1\"", 3, "not TOML"),
        ("verify|daily", 3, "repair, schedule"),
        ("verify.schedule|Sun|03:00", 2, "quotes"),
        ("log.level|warn|log.level|info", 2, "twice"),
        ("..|1", 3, "dots"),
        ("--unset|vm.web", 3, "twinadm remove"),
        ("--unset|cluster.name", 3, "cluster"),
        ("-n|resync.parallel|3", 14, "+resync = { parallel = 3 }"),
    ] {
        let ran = set(line, "", "");
        assert!(ran.0 == code && ran.1.contains(words), "{line}: {ran:?}");
    }
}
