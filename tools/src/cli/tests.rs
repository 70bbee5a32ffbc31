//! Which command lines are accepted.

mod advice;
mod statuses;

use std::ffi::OsString;

use clap::{CommandFactory, Parser};
use twinblk_api::MaxRate;

use super::*;

fn parse(line: &str) -> Result<CommandLine, clap::Error> {
    let words = Vec::from_iter(line.split(' ').map(str::to_owned));
    CommandLine::try_parse_from(words)
}

/// Parses as `twinadm` does: with its help pages, and also in the order of `drbdadm`.
pub(super) fn parse_words(words: &[OsString]) -> Result<CommandLine, clap::Error> {
    help::parse_as(words)
}

#[test]
fn the_tree_is_sound() {
    CommandLine::command().debug_assert();
}

#[test]
fn a_flag_is_parsed_and_explained_with_its_verb() {
    let line = "twinadm volume add r --size 1MiB --attach -n";
    let parsed = CommandLine::try_parse_from(line.split(' ')).unwrap();
    assert!(parsed.globals.dry_run);
    assert!(
        matches!(parsed.command, Command::Volume(VolumeSubcommand::Add(add)) if add.size == Some(1 << 20) && add.attach)
    );
    let help = help::of_verb(&["volume", "add"].map(str::to_owned)).unwrap();
    assert!(
        help.starts_with("Add a volume") && help.contains("--attach"),
        "{help}"
    );
}

#[test]
fn json_needs_an_equals_sign_so_that_the_resource_may_follow() {
    for line in [
        "twinadm status --json vm-web",
        "twinadm status vm-web --json",
    ] {
        let Command::Status(status) = parse(line).unwrap().command else {
            panic!("{line}")
        };
        assert_eq!(
            status
                .selector
                .as_ref()
                .and_then(|it| it.resource.as_deref()),
            Some("vm-web"),
            "{line}"
        );
        assert_eq!(status.json, Some(StatusSchema::Twinblk), "{line}");
    }
    let Command::Status(status) = parse("twinadm status --json=drbd9").unwrap().command else {
        panic!()
    };
    assert_eq!(status.json, Some(StatusSchema::Drbd9));
}

#[test]
fn global_options_stand_before_and_after_the_verb() {
    for line in [
        "twinadm --node b -n up r",
        "twinadm up r --node b --dry-run",
    ] {
        let globals = parse(line).unwrap().globals;
        assert_eq!(
            (globals.node.as_deref(), globals.dry_run),
            (Some("b"), true),
            "{line}"
        );
    }
}

#[test]
fn aliases_and_durations_are_read() {
    let cli = parse("twinadm promote r --timeout 2m").unwrap();
    assert!(matches!(cli.command, Command::Primary(_)));
    assert_eq!(cli.globals.timeout, Some(Duration::from_secs(120)));
    assert_eq!(
        parse("twinadm version --timeout 5")
            .unwrap()
            .globals
            .timeout,
        Some(Duration::from_secs(5))
    );
    assert!(parse("twinadm version --timeout soon").is_err());
}

#[test]
fn a_rate_is_a_rate_or_a_word() {
    let rate = |text: &str| parse(&format!("twinadm resync r --max-rate {text}"));
    for (text, wanted) in [
        ("250MiB/s", MaxRate::BytesPerSecond(250 << 20)),
        ("250MiB", MaxRate::BytesPerSecond(250 << 20)),
        ("auto", MaxRate::Auto),
        ("unlimited", MaxRate::Unlimited),
    ] {
        let Command::Resync(resync) = rate(text).unwrap().command else {
            panic!("{text}")
        };
        assert_eq!(resync.max_rate, Some(wanted), "{text}");
    }
    for bad in ["0B/s", "fast", "250", "-1"] {
        assert!(rate(bad).is_err(), "{bad}");
    }
    assert!(parse("twinadm resync r").is_ok());
    assert!(parse("twinadm resync r --first").is_ok());
    assert!(parse("twinadm resync r --first --max-rate auto").is_ok());
}

#[test]
fn a_verify_is_started_or_stopped_and_only_a_start_is_waited_for() {
    for good in ["r", "all --repair", "r --repair --wait", "r --stop"] {
        assert!(parse(&format!("twinadm verify {good}")).is_ok(), "{good}");
    }
    for bad in ["", "r --stop --wait", "r --stop --repair", "r/0"] {
        assert!(parse(&format!("twinadm verify {bad}")).is_err(), "{bad}");
    }
}

#[test]
fn what_may_be_lost_is_a_size_or_all_and_never_of_all_resources() {
    let parsed = |line: &str| parse(&format!("twinadm invalidate {line}"));
    for (line, most) in [
        ("r --from b", None),
        ("r --from b --yes-discard=4MiB", Some(4 << 20)),
        ("r --from b --yes-discard", Some(u64::MAX)),
    ] {
        let Command::Invalidate(arguments) = parsed(line).unwrap().command else {
            panic!("{line}")
        };
        assert_eq!(arguments.yes_discard, most, "{line}");
    }
    for bad in [
        "r",
        "all --from b",
        "r/0 --from b",
        "r --from b --yes-discard=much",
    ] {
        assert!(parsed(bad).is_err(), "{bad}");
    }
    assert!(parse("twinadm invalidate-remote r --peer b").is_ok());
}

#[test]
fn what_is_lost_by_force_is_named_and_only_with_force() {
    let Command::Primary(primary) = parse("twinadm promote r --force --yes-lose=r")
        .unwrap()
        .command
    else {
        panic!()
    };
    assert!(primary.force && primary.yes_lose.as_deref() == Some("r"));
    for bad in [
        "r --yes-lose=r",
        "r --force --yes-lose",
        "r --force --yes-lose r",
    ] {
        assert!(parse(&format!("twinadm primary {bad}")).is_err(), "{bad}");
    }
    assert!(parse("twinadm split-brain resolve r --keep a --yes-discard=4MiB").is_ok());
    for bad in [
        "resolve r",
        "resolve all --keep a",
        "show",
        "resolve r/0 --keep a",
    ] {
        assert!(
            parse(&format!("twinadm split-brain {bad}")).is_err(),
            "{bad}"
        );
    }
}

#[test]
fn a_node_is_named_and_is_not_the_one_that_is_asked() {
    let cli = parse("twinadm node drain a --node b").unwrap();
    let Command::Node(NodeSubcommand::Drain(drain)) = cli.command else {
        panic!()
    };
    assert_eq!(
        (drain.which.as_str(), cli.globals.node.as_deref()),
        ("a", Some("b"))
    );
    let cli = parse("twinadm node resume a").unwrap();
    assert_eq!(cli.globals.node, None);
    for bad in [
        "node drain",
        "node drain a b",
        "maintenance",
        "maintenance yes",
    ] {
        assert!(parse(&format!("twinadm {bad}")).is_err(), "{bad}");
    }
    for good in [
        "maintenance on",
        "freeze-automation off",
        "confirm-fenced a --node b",
    ] {
        assert!(parse(&format!("twinadm {good}")).is_ok(), "{good}");
    }
}

#[test]
fn a_bench_has_a_path_and_sizes_that_can_be_measured() {
    for good in [
        "disk /dev/vg0/x",
        "disk f --time 1s --size 1MiB",
        "compare a b",
        "net kvm-b",
        "volume r --yes --time 1s",
        "net kvm-b --time 60s --export-json f",
    ] {
        assert!(parse(&format!("twinadm bench {good}")).is_ok(), "{good}");
    }
    for bad in [
        "",
        "disk",
        "disk f --size 4KiB",
        "compare a",
        "volume",
        "net",
        "net b --time 500ms",
        "net b --time 61s",
    ] {
        assert!(parse(&format!("twinadm bench {bad}")).is_err(), "{bad}");
    }
}

#[test]
fn verbs_and_flags_that_are_not_built_are_unknown() {
    for line in [
        "twinadm resize all",
        "twinadm resize r --size much",
        "twinadm primary r --yes-lose=r",
        "twinadm init",
        "twinadm init lab --token b",
        "twinadm init --token",
        "twinadm join",
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}

/// Commands stand in code blocks and between backticks; a comment or another command ends them.
#[test]
fn every_command_of_the_pages_for_operators_is_one() {
    let pages = [
        include_str!("../../../docs/installing.md"),
        include_str!("../../../docs/guests.md"),
        include_str!("../../../docs/backup.md"),
        include_str!("../../../docs/operations.md"),
        include_str!("../../../docs/migrating.md"),
    ];
    // The printed reports in these pages name verbs within sentences.
    let is_told = |line: &&str| {
        let words = ["  mapped", "  dropped", "  refused"];
        words.iter().any(|word| line.starts_with(word))
    };
    let lines = pages.iter().flat_map(|page| page.lines());
    let lines = lines.filter(|line| !is_told(line));
    let mut commands = 0;
    for after in lines.flat_map(|line| line.split("twinadm ").skip(1)) {
        let end = after
            .find(['`', '\n', '#', ';', '&', '>'])
            .unwrap_or(after.len());
        let words = after[..end].split_whitespace();
        let line: Vec<&str> = std::iter::once("twinadm").chain(words).collect();
        if let Err(error) = CommandLine::try_parse_from(&line) {
            panic!("{line:?}: {error}");
        }
        commands += 1;
    }
    assert!(commands > 35, "{commands}");
}

#[test]
fn a_backup_is_repeated_with_all_its_options() {
    let line = "twinadm backup web --to /mnt/web --keep 3 --max-rate 1048576B/s --keep-weekly 4 --no-freeze";
    let parsed = CommandLine::parse_from(line.split(' '));
    let Command::Backup(backup) = parsed.command else {
        panic!("{line}");
    };
    let arguments = backup.create.unwrap();
    assert_eq!(format!("twinadm {}", arguments.words().join(" ")), line);
}

#[test]
fn a_replacement_disk_is_named_or_created_in_a_pool() {
    let accepts = |rest: &str| {
        CommandLine::try_parse_from(format!("twinadm replace-disk {rest}").split(' ')).is_ok()
    };
    assert!(accepts("r b:/dev/vg0/r") && accepts("r --pool vg0 --yes-discard"));
    for bad in [
        "r",
        "r b:/dev/vg0/r --pool vg0",
        "r --pool vg0 --yes-overwrite=/dev/vg0/r",
    ] {
        assert!(!accepts(bad), "{bad}");
    }
}

#[test]
fn pruning_needs_at_least_one_retention_rule() {
    let accepts = |rest: &str| {
        CommandLine::try_parse_from(format!("twinadm backup prune {rest}").split(' ')).is_ok()
    };
    for good in [
        "d --keep-last 1",
        "d --keep-monthly 2",
        "d --keep 1 --keep-daily 7",
    ] {
        assert!(accepts(good), "{good}");
    }
    assert!(!accepts("d"));
}
