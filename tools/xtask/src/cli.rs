//! The commands of `cargo xtask`, with their arguments and their help.

use std::process::ExitCode;

use crate::synopsis::Request;
use crate::{
    Outcome, arm64, conditions, deb, exit_code, fuzz, jobs, oci, plan, released, searches,
    synopsis, testing, transients, verbs, zoo,
};

/// A verb: the word after `cargo xtask`.
pub(crate) struct Verb {
    name: &'static str,
    /// Its arguments: see [`synopsis`].
    pub(crate) synopsis: &'static str,
    summary: &'static str,
    run: fn(&[String]) -> Outcome,
}

/// A command that selects one of several verbs by its first argument.
struct Family {
    name: &'static str,
    summary: &'static str,
    /// With this prefix, each verb is also a command of its own: `sim` is `run sim`, and `bench-peers` is `bench peers`.
    prefix: &'static str,
    verbs: &'static [Verb],
}

const FAMILIES: [Family; 3] = [
    Family {
        name: "run",
        summary: "one test rig with options of your own: simulator, explorer, chaos, emulated hosts and more",
        prefix: "",
        verbs: RIGS,
    },
    Family {
        name: "bench",
        summary: "a benchmark: peers, drbd, sizes, backup or scale",
        prefix: "bench-",
        verbs: BENCHMARKS,
    },
    Family {
        name: "package",
        summary: "make packages: deb, arm64, the arbitrator's container image, or the Ansible collection",
        prefix: "",
        verbs: PACKAGES,
    },
];

const COMMANDS: &[Verb] = &[
    Verb {
        name: "demo",
        synopsis: "[--fault FAULT] [--seed S] [--keep] [--json] [--corrupt] [-o FORMAT] [-- WORD...]",
        summary: "build everything, then run `twinadm demo` (arguments are handed on)",
        run: plan::demo,
    },
    Verb {
        name: "test",
        synopsis: "[FILTER...] [--slow] [--long] [--ignored] [--nocapture] [--show-output]",
        summary: "the fast tier, which needs no root; --slow: the rest of CI; --long: the longest tests; FILTER: tests by name",
        run: testing::test,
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
];

const RIGS: &[Verb] = &[
    Verb {
        name: "clippy",
        synopsis: "[--rest] [--rest-in-ci]",
        summary: "clippy on everything, with warnings as errors",
        run: plan::clippy,
    },
    Verb {
        name: "console",
        synopsis: "[--guest] [--no-browser]",
        summary: "lint and test the Cockpit page, as root also in a browser; screenshots go to target/reports/console",
        run: plan::console,
    },
    Verb {
        name: "sim",
        synopsis: "[--seeds N] [--base S] [--minutes M] [--threads N] [--seed S] [--plan FILE] [--corpus FILE] \
            [--report FILE] [--journal FILE] [--rows] [--row N] [--table FILE] [--hours N] [--marks] [-v] [--shrink] \
            [--twice] [--campaign]",
        summary: "run the simulator, optimised",
        run: plan::sim,
    },
    Verb {
        name: "explore",
        synopsis: "[--small] [--report FILE] [--mutants WORD...] [--compare SCOPE] [--scope SCOPE] [--walks N] [--seed S]",
        summary: "explore the view register exhaustively, in a few minutes; --small: only what CI explores",
        run: plan::explore,
    },
    Verb {
        name: "meet",
        synopsis: "[--report FILE]",
        summary: "the model checks of the engine and of the metadata, with their full bounds",
        run: searches::meet,
    },
    Verb {
        name: "zoo",
        synopsis: "[NAME...] [--sample N] [--seeds N] [--minutes M] [--report FILE] [--seed S] [-v] [--shrink] [--healthy PROGRAM WORD...]",
        summary: "plant the bugs of tests/zoo and find each; writes target/reports",
        run: zoo::zoo,
    },
    Verb {
        name: "fuzz",
        synopsis: "[TARGET...] [--minutes M] [--report FILE] [--after FILE] [--keep-corpora]",
        summary: "run the fuzz targets; --keep-corpora puts the best inputs so far into the tree",
        run: fuzz::fuzz,
    },
    Verb {
        name: "power-cuts",
        synopsis: "[--minutes M] [--report FILE]",
        summary: "ext4, xfs and SQLite on hosts that lose power and their disk caches",
        run: searches::power_cuts,
    },
    Verb {
        name: "chaos",
        synopsis: "[--trials N] [--seed S] [--minutes M] [--jobs N] [--report FILE] [--keep] [-- WORD...]",
        summary: "kill real nodes and disturb their links at random under load",
        run: plan::chaos,
    },
    Verb {
        name: "scenarios",
        synopsis: "[ROW...] [--jobs N] [--keep] [-- WORD...]",
        summary: "rows of tests/sim/rows.txt with real nodes in network namespaces",
        run: plan::scenarios,
    },
    Verb {
        name: "failover",
        synopsis: "[--trials N] [--soak MINUTES] [--profile TIMING] [--seed S] [--no-docs] [--keep] [-- WORD...]",
        summary: "kill Primary and Secondary under load; writes target/reports",
        run: plan::failover,
    },
    Verb {
        name: "verbs",
        synopsis: "[--rounds N] [--seed S] [--jobs N] [--from ROUND] [--per-cluster N] [--keep-going] [--programs DIR] \
            [--with VERBS] [--scenarios NAMES] [--transport nbd|vhost-user] [--no-guest] [--verbose] \
            [--plant exclusion|reconciliation]",
        summary: "random verbs and faults against real daemons, compared with a model",
        run: verbs::verbs,
    },
    Verb {
        name: "conditions",
        synopsis: "[ACTION|CONDITION...] [--suite bookworm|trixie] [--transport nbd|vhost-user] [--sample N] \
            [--seed S] [--jobs N]",
        summary: "every action on a guest in every condition, under real libvirt and QEMU",
        run: conditions::conditions,
    },
    Verb {
        name: "debian-upgrade",
        synopsis: "",
        summary: "both hosts go from Debian 12's libvirt and QEMU to Debian 13's, under a guest with UEFI and a TPM",
        run: conditions::upgrade_debian,
    },
    Verb {
        name: "debian-test",
        synopsis: "SUITE [FILTER...] [--slow]",
        summary: "`test`, with guests under the libvirt and QEMU of bookworm or trixie",
        run: conditions::test_under_debian,
    },
    Verb {
        name: "transients",
        synopsis: "[FILTER...] [--pairs COUNT] [--seed S] [--programs DIR] [--jobs N] [--resume] [--votes] [--patience SECONDS] [--keep]",
        summary: "each part gone, slow, lossy or flapping for 1 to 120 s, under a real guest; FILTER: such as data/slow/5,30",
        run: transients::transients,
    },
    Verb {
        name: "mixed",
        synopsis: "[--released DIR]",
        summary: "the last release's programs beside this tree's, in both roles",
        run: released::mixed,
    },
    Verb {
        name: "nbd-conformance",
        synopsis: "[--uri URI] [--refused-uri URI] [--stop-command COMMAND] [--only WORD] [--skip WORD] [--strict] [--quiet]",
        summary: "judge an NBD server by its specification",
        run: plan::nbd_conformance,
    },
    Verb {
        name: "hosts",
        synopsis: "[STEP...] [--suite SUITE] [--story STORY] [--packages DIR] [--from VERSION] [--released DIR] [--dir DIR] \
            [--keep] [--on MACHINE SCRIPT]",
        summary: "the packages on three emulated Debian machines, through failures",
        run: |words| plan::machines("hosts", words),
    },
    Verb {
        name: "lvm",
        synopsis: "[snapshots|pools|holes|routes|backup|guests|speed] [--release]",
        summary: "the real programs on real logical volumes, in an emulated machine: snapshots, pools, holes, routes, backup, guests, speed, --release",
        run: |words| plan::machines("lvm", words),
    },
    Verb {
        name: "drbd",
        synopsis: "[--release]",
        summary: "from a real DRBD and back by the commands of docs/migrating.md, in an emulated machine",
        run: |words| plan::machines("drbd", words),
    },
    Verb {
        name: "database",
        synopsis: "[--release]",
        summary: "SQLite on a volume whose host dies ten times, in an emulated machine",
        run: |words| plan::machines("database", words),
    },
    Verb {
        name: "map",
        synopsis: "[--release]",
        summary: "a filesystem on a mapped volume through restarts and takeovers, and fio, in an emulated machine",
        run: |words| plan::machines("map", words),
    },
    Verb {
        name: "watchdog",
        synopsis: "[--release]",
        summary: "a host that hangs under its guests is reset, and no other, in an emulated machine",
        run: |words| plan::machines("watchdog", words),
    },
    Verb {
        name: "packages",
        synopsis: "",
        summary: "only install what the tests drive (Debian, as root, on a machine without guests)",
        run: plan::packages,
    },
];

const BENCHMARKS: &[Verb] = &[
    Verb {
        name: "peers",
        synopsis: "[--link RATES] [--round-trip MS] [--guest] [--vcpus N] [--write-back] [--kernel DIR] \
            [--target NAMES] [--case NAMES] [--client NAME] [--no-peers] [--programs DIR] \
            [--against DIR] [--passes N] [--seconds N] [--dir DIR] [--disk-dir DIR] [--rootfs DIR] [--files] \
            [--seed S] [--keep] [--drbd-sockets DIR] [-- WORD...]",
        summary: "twinblk beside a local disk and QEMU's mirror; writes target/reports",
        run: plan::bench_peers,
    },
    Verb {
        name: "drbd",
        synopsis: "[--programs DIR] [--passes N] [--seconds N] [--case read-1,read-32,write-1,flush,write-32] [-- WORD...]",
        summary: "twinblk beside the kernel's DRBD in two emulated hosts; writes target/reports",
        run: |words| plan::machines("bench-drbd", words),
    },
    Verb {
        name: "sizes",
        synopsis: "[--sizes SIZES] [--metadata KIND] [--marks N] [--seconds N] [--programs DIR] [--dir DIR] [-- WORD...]",
        summary: "the longest wait of a guest's write on sparse volumes of 1, 10 and 64 TiB",
        run: |words| plan::bench("sizes", words),
    },
    Verb {
        name: "backup",
        synopsis: "[DIR] [--programs DIR]",
        summary: "a backup's speed beside qemu-img convert, what it writes, and its memory for 10 TiB",
        run: |words| plan::bench("backup", words),
    },
    Verb {
        name: "scale",
        synopsis: "[--part resources,data] [--resources N] [--mib N] [--no-moves] [--programs DIR] [--dir DIR]",
        summary: "the time of each feature at a small and a ten times larger input, beside its limit",
        run: |words| plan::bench("scale", words),
    },
];

const PACKAGES: &[Verb] = &[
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
        name: "ansible",
        synopsis: "[--lint]",
        summary: "make the Ansible collection in target/ansible; --lint also checks its playbooks and modules",
        run: crate::ansible::package,
    },
];

/// The verb with which `words` begin, and how many of them name it.
pub(crate) fn find(words: &[String]) -> Option<(&'static Verb, usize)> {
    let first = words.first()?;
    let named = |verbs: &'static [Verb], name: &str, len| {
        Some((verbs.iter().find(|verb| verb.name == name)?, len))
    };
    let member = |family: &Family| match family.name == first {
        true => named(family.verbs, words.get(1)?, 2),
        false => named(family.verbs, first.strip_prefix(family.prefix)?, 1),
    };
    named(COMMANDS, first, 1).or_else(|| FAMILIES.iter().find_map(member))
}

pub fn main() -> ExitCode {
    let words = Vec::from_iter(std::env::args().skip(1));
    let Some((verb, len)) = find(&words) else {
        return list(&words);
    };
    let (word, rest) = (&words[..len].join(" "), &words[len..]);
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
            print!("{}", help(word, verb));
            return ExitCode::SUCCESS;
        }
    };
    exit_code(word, (verb.run)(&arguments))
}

fn help(name: &str, verb: &Verb) -> String {
    let more = match verb.synopsis.contains("[-- ") {
        true => "`-- --help` builds its program, which explains each option\n",
        false => "",
    };
    format!(
        "usage: cargo xtask {} {}\n\n{}\n{more}",
        name, verb.synopsis, verb.summary
    )
}

/// Lists the commands, or the verbs of the family with which `words` begin.
fn list(words: &[String]) -> ExitCode {
    let is_named = |family: &&Family| words.first().is_some_and(|word| word == family.name);
    let family = FAMILIES.iter().find(is_named);
    match words.get(usize::from(family.is_some())).map(String::as_str) {
        None | Some("help" | "--help" | "-h") => {
            print!("{}", usage(family));
            ExitCode::SUCCESS
        }
        Some(word) => {
            eprint!("xtask: no command `{word}`\n{}", usage(family));
            ExitCode::from(2)
        }
    }
}

fn usage(family: Option<&Family>) -> String {
    let (name, verbs, families) = match family {
        Some(family) => (format!("{} NAME", family.name), family.verbs, &[][..]),
        None => ("COMMAND".to_owned(), COMMANDS, &FAMILIES[..]),
    };
    let row = |name, summary| format!("  {name:<15} {summary}\n");
    let mut text = format!("usage: cargo xtask {name} [ARGUMENT... | --help]\n\n");
    text.extend(verbs.iter().map(|verb| row(verb.name, verb.summary)));
    text.extend(
        families
            .iter()
            .map(|family| row(family.name, family.summary)),
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run;

    #[test]
    fn the_commands_of_the_manual_work_and_no_verb_hides_another() {
        let summary = |line: &str| find(&synopsis::words(line)).map(|(verb, _)| verb.summary);
        let released = "demo test bench-drbd hosts image transients";
        for name in released.split(' ') {
            assert!(summary(name).is_some(), "{name}");
        }
        for family in FAMILIES {
            for verb in family.verbs {
                for start in [family.prefix, &format!("{} ", family.name)] {
                    assert_eq!(
                        summary(&format!("{start}{}", verb.name)),
                        Some(verb.summary)
                    );
                }
            }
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
                let line = after.split(['`', '\n']).next().unwrap();
                let line = line.split("  ").next().unwrap();
                let is_family = FAMILIES.iter().any(|family| family.name == line);
                assert!(
                    line.is_empty() || is_family || find(&synopsis::words(line)).is_some(),
                    "{document} names `cargo xtask {line}`"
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
