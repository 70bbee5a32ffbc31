//! The commands of `cargo xtask`, with their arguments and their help.

use std::process::ExitCode;

use crate::synopsis::Request;
use crate::{
    Outcome, aliases, arm64, conditions, deb, exit_code, fuzz, jobs, mixed, oci, plan, searches,
    synopsis, testing, verbs, zoo,
};

/// A verb: the word after `cargo xtask`.
pub(crate) struct Verb {
    pub(crate) name: &'static str,
    /// Its arguments: see [`synopsis`].
    pub(crate) synopsis: &'static str,
    summary: &'static str,
    run: fn(&[String]) -> Outcome,
}

pub(crate) const VERBS: &[Verb] = &[
    Verb {
        name: "demo",
        synopsis: "[--fault FAULT] [--seed S] [--keep] [--json] [--corrupt] [-o FORMAT] [-- WORD...]",
        summary: "build everything, then run `twinadm demo` (arguments are handed on)",
        run: plan::demo,
    },
    Verb {
        name: "test",
        synopsis: "[FILTER...] [--slow] [--long] [--ignored] [--nocapture] [--show-output]",
        summary: "the fast tier, which needs no root; --slow: the rest of CI, and installs what it needs; --long: the longest tests; FILTER: the tests of that name",
        run: testing::test,
    },
    Verb {
        name: "ci",
        synopsis: "",
        summary: "all three tiers, with a test that cannot run counted as a failure (CI=true)",
        run: aliases::ci,
    },
    Verb {
        name: "tidy",
        synopsis: "",
        summary: "formatting, the table of tiers, and the rules of tests/architecture/",
        run: testing::tidy,
    },
    Verb {
        name: "fix",
        synopsis: "",
        summary: "write what `tidy` asks for, where a machine can",
        run: plan::fix,
    },
    Verb {
        name: "jobs",
        synopsis: "[SELECTION|JOB...] [--list] [--since COMMIT] [--minutes M] [--log FILE]",
        summary: "run the jobs of the release or of campaigns that this commit has not passed; alone, it lists their names",
        run: jobs::jobs,
    },
    Verb {
        name: "meet",
        synopsis: "[--report FILE]",
        summary: "the model checks of the engine and of the metadata, with their full bounds",
        run: searches::meet,
    },
    Verb {
        name: "power-cuts",
        synopsis: "[--minutes M] [--report FILE]",
        summary: "ext4, xfs and SQLite on hosts that lose power and their disk caches",
        run: searches::power_cuts,
    },
    Verb {
        name: "fuzz",
        synopsis: "[TARGET...] [--minutes M] [--report FILE] [--after FILE] [--keep-corpora]",
        summary: "run the fuzz targets; --keep-corpora puts the best inputs so far into the tree",
        run: fuzz::fuzz,
    },
    Verb {
        name: "sim",
        synopsis: "[--seeds N] [--base S] [--minutes M] [--threads N] [--seed S] [--plan FILE] [--corpus FILE] \
            [--report FILE] [--journal FILE] [--rows] [--row N] [--table FILE] [--hours N] [--marks] [-v] [--shrink] \
            [--twice] [--campaign]",
        summary: "run the simulator, optimised: --seeds N (fresh seeds), --seed S or --plan FILE (replay one), --rows",
        run: plan::sim,
    },
    Verb {
        name: "pure",
        synopsis: "",
        summary: "only the tests of the state machines: the engine and the controller",
        run: aliases::pure,
    },
    Verb {
        name: "clippy",
        synopsis: "[--rest] [--rest-in-ci]",
        summary: "clippy on everything, with warnings as errors",
        run: plan::clippy,
    },
    Verb {
        name: "zoo",
        synopsis: "[NAME...] [--sample N] [--seeds N] [--minutes M] [--report FILE] [--seed S] [-v] [--shrink] [--healthy PROGRAM WORD...]",
        summary: "plant the bugs of tests/zoo and find each; writes target/reports: --sample N, NAME --seed S",
        run: zoo::zoo,
    },
    Verb {
        name: "evidence",
        synopsis: "[KIND...] [--minutes M] [--target NAME] [--parts FILE]",
        summary: "continue a test campaign; writes target/reports: sim twice load explore meet zoo fuzz chaos tiers, --minutes M, \
            --target NAME for fuzz; corpora: keep the best inputs that fuzzing found",
        run: aliases::evidence,
    },
    Verb {
        name: "explore",
        synopsis: "[--small] [--report FILE] [--mutants WORD...] [--compare SCOPE] [--scope SCOPE] [--walks N] [--seed S]",
        summary: "explore the view register exhaustively, in a few minutes; --small: only what CI explores",
        run: plan::explore,
    },
    Verb {
        name: "bench-peers",
        synopsis: "[--link RATES] [--target NAMES] [--case NAMES] [--client NAME] [--no-peers] [--programs DIR] \
            [--against DIR] [--passes N] [--seconds N] [--dir DIR] [--disk-dir DIR] [--rootfs DIR] [--files] \
            [--seed S] [--keep] [--drbd-sockets DIR] [-- WORD...]",
        summary: "twinblk beside a local disk and QEMU's mirror; writes target/reports: --link 1,2.5,10, --against DIR",
        run: plan::bench_peers,
    },
    Verb {
        name: "bench-drbd",
        synopsis: "[--programs DIR] [--passes N] [--seconds N] [--case NAMES] [-- WORD...]",
        summary: "twinblk beside the kernel's DRBD in two emulated hosts; writes target/reports: --programs DIR",
        run: |words| plan::machines("bench-drbd", words),
    },
    Verb {
        name: "bench-sizes",
        synopsis: "[--sizes SIZES] [--metadata KIND] [--marks N] [--seconds N] [--programs DIR] [--dir DIR] [-- WORD...]",
        summary: "the longest wait of a guest's write on sparse volumes of 1, 10 and 64 TiB: --sizes, --marks N",
        run: plan::bench_sizes,
    },
    Verb {
        name: "bench-backup",
        synopsis: "[DIR] [--programs DIR]",
        summary: "a backup's speed beside qemu-img convert, what it writes, and its memory for 10 TiB: [DIR], --programs DIR",
        run: plan::bench_backup,
    },
    Verb {
        name: "failover",
        synopsis: "[--trials N] [--soak MINUTES] [--profile TIMING] [--seed S] [--no-docs] [--keep] [-- WORD...]",
        summary: "kill Primary and Secondary under load; writes target/reports: --trials N, --profile P, --soak M",
        run: plan::failover,
    },
    Verb {
        name: "lvm",
        synopsis: "[snapshots|routes|backup|speed] [--release]",
        summary: "the real programs on real logical volumes, in an emulated machine: snapshots, routes, backup, speed, --release",
        run: |words| plan::machines("lvm", words),
    },
    Verb {
        name: "drbd",
        synopsis: "[--release]",
        summary: "from a real DRBD and back by the commands of docs/migrating.md, in an emulated machine: --release",
        run: |words| plan::machines("drbd", words),
    },
    Verb {
        name: "database",
        synopsis: "[--release]",
        summary: "SQLite on a volume whose host dies ten times, in an emulated machine: --release",
        run: |words| plan::machines("database", words),
    },
    Verb {
        name: "map",
        synopsis: "[--release]",
        summary: "a filesystem on a mapped volume through restarts and takeovers, and fio, in an emulated machine: --release",
        run: |words| plan::machines("map", words),
    },
    Verb {
        name: "watchdog",
        synopsis: "[--release]",
        summary: "a host that hangs under its guests is reset, and no other, in an emulated machine: --release",
        run: |words| plan::machines("watchdog", words),
    },
    Verb {
        name: "hosts",
        synopsis: "[STEP...] [--suite SUITE] [--story STORY] [--packages DIR] [--from VERSION] [--released DIR] [--dir DIR] \
            [--keep] [--on MACHINE SCRIPT]",
        summary: "the packages on three emulated Debian machines, through failures: STEP..., --suite S",
        run: |words| plan::machines("hosts", words),
    },
    Verb {
        name: "chaos",
        synopsis: "[--trials N] [--seed S] [--minutes M] [--jobs N] [--report FILE] [--keep] [-- WORD...]",
        summary: "kill real nodes and disturb their links at random under load: --trials N, --seed S, --minutes M",
        run: plan::chaos,
    },
    Verb {
        name: "scenarios",
        synopsis: "[ROW...] [--jobs N] [--keep] [-- WORD...]",
        summary: "rows of tests/sim/rows.txt with real nodes in network namespaces: ROW..., --jobs N, --keep",
        run: plan::scenarios,
    },
    Verb {
        name: "verbs",
        synopsis: "[--rounds N] [--seed S] [--jobs N] [--from ROUND] [--per-cluster N] [--keep-going] [--programs DIR] \
            [--with VERBS] [--scenarios NAMES] [--no-guest] [--verbose] [--plant exclusion|reconciliation]",
        summary: "random verbs and faults against real daemons, compared with a model: --rounds N, --seed S, --plant BUG",
        run: verbs::verbs,
    },
    Verb {
        name: "conditions",
        synopsis: "[ACTION|CONDITION...] [--suite bookworm|trixie] [--sample N] [--seed S] [--jobs N]",
        summary: "every action on a guest in every condition, under real libvirt and QEMU: ACTION, CONDITION, --suite S",
        run: conditions::conditions,
    },
    Verb {
        name: "mixed",
        synopsis: "[--released DIR]",
        summary: "the last release's programs beside this tree's, in both roles: --released DIR has them built already",
        run: mixed::mixed,
    },
    Verb {
        name: "release",
        synopsis: "[GROUP|PART...] [--list] [--since COMMIT]",
        summary: "every test that this commit has not passed yet, for hours: simulation, clusters, machines; --list only prints the table; --since accepts earlier results",
        run: aliases::release,
    },
    Verb {
        name: "build",
        synopsis: "[SET...]",
        summary: "only build programs that parts of a release share: tests simulator verbs next packages trials static released",
        run: aliases::build,
    },
    Verb {
        name: "deb",
        synopsis: "[--debug]",
        summary: "make Debian packages in target/deb; --debug packs what `cargo build` made, and checks the units",
        run: deb::deb,
    },
    Verb {
        name: "arm64",
        synopsis: "",
        summary: "make the arbitrator's packages for arm64 in target/deb-arm64, and test them in a mixed cluster",
        run: arm64::arm64,
    },
    Verb {
        name: "image",
        synopsis: "[--arch amd64|arm64] [--programs DIR] [--test]",
        summary: "make the arbitrator's container image in target/image; --test runs it in a cluster",
        run: oci::image,
    },
    Verb {
        name: "console",
        synopsis: "[--guest] [--no-browser]",
        summary: "lint and test the Cockpit page, as root also in a browser; screenshots go to target/reports/console",
        run: plan::console,
    },
    Verb {
        name: "nbd-conformance",
        synopsis: "[--uri URI] [--refused-uri URI] [--stop-command COMMAND] [--only WORD] [--skip WORD] [--strict] [--quiet]",
        summary: "judge an NBD server by its specification: --uri URI, --strict; writes to the export",
        run: plan::nbd_conformance,
    },
    Verb {
        name: "packages",
        synopsis: "",
        summary: "only install what the tests drive (Debian, as root, on a machine without guests)",
        run: plan::packages,
    },
];

pub fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((word, rest)) = arguments.split_first() else {
        print!("{}", usage());
        return ExitCode::SUCCESS;
    };
    if matches!(word.as_str(), "help" | "--help" | "-h") {
        print!("{}", usage());
        return ExitCode::SUCCESS;
    }
    let Some(verb) = VERBS.iter().find(|verb| verb.name == word) else {
        eprintln!("xtask: no verb `{word}`\n{}", usage());
        return ExitCode::from(2);
    };
    let refuse = |why: String| {
        eprintln!(
            "xtask {word}: {why}\nusage: cargo xtask {word} {}",
            verb.synopsis
        );
        ExitCode::from(2)
    };
    let arguments = match synopsis::parse(verb.synopsis, rest) {
        Request::Run(arguments) => arguments,
        Request::Unknown(argument) => return refuse(format!("unknown argument `{argument}`")),
        Request::MissingValue(option) => return refuse(format!("{option} needs a value")),
        // Its program lists the steps and stories.
        Request::Help if verb.name == "hosts" => synopsis::words("--help"),
        Request::Help => {
            print!("{}", help(verb));
            return ExitCode::SUCCESS;
        }
    };
    exit_code(word, (verb.run)(&arguments))
}

fn help(verb: &Verb) -> String {
    let more = match verb.synopsis.contains("[-- ") {
        true => "`-- --help` builds its program, which explains each option\n",
        false => "",
    };
    format!(
        "usage: cargo xtask {} {}\n\n{}\n{more}",
        verb.name, verb.synopsis, verb.summary
    )
}

fn usage() -> String {
    let mut text = String::from("usage: cargo xtask VERB [ARGUMENT... | --help]\n\n");
    for verb in VERBS {
        text.push_str(&format!("  {:<15} {}\n", verb.name, verb.summary));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run;

    #[test]
    fn help_lists_every_verb_once() {
        for verb in VERBS {
            assert_eq!(
                VERBS.iter().filter(|other| other.name == verb.name).count(),
                1
            );
            assert!(usage().contains(verb.summary));
        }
    }

    #[test]
    fn every_verb_that_a_document_names_is_there() {
        for document in [
            "README.md",
            "CONTRIBUTING.md",
            "docs/dev/ARCHITECTURE.md",
            "docs/dev/testing.md",
            "docs/performance.md",
        ] {
            let text = std::fs::read_to_string(run::root().join(document)).unwrap();
            for after in text.split("cargo xtask ").skip(1) {
                let word: String = after
                    .chars()
                    .take_while(|c| c.is_ascii_alphanumeric() || *c == '-')
                    .collect();
                assert!(
                    word.is_empty() || VERBS.iter().any(|verb| verb.name == word),
                    "{document} names `cargo xtask {word}`"
                );
            }
        }
    }

    #[test]
    fn the_first_page_has_exactly_two_commands() {
        let text = std::fs::read_to_string(run::root().join("README.md")).unwrap();
        let first_page = text.split("\n## ").next().unwrap();
        let commands: Vec<&str> = first_page
            .lines()
            .filter(|line| line.starts_with("cargo "))
            .collect();
        assert_eq!(commands, ["cargo xtask demo", "cargo xtask test"]);
    }
}
