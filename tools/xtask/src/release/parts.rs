//! What a release runs: its parts, their groups, and the programs that each needs.

use super::lanes::Lane;
use super::sets::Set::{self, Next, Packages, Released, Simulator, Static, Tests, Trials, Verbs};
use crate::{conditions, evidence, hosts, testing, verbs};

const SEEDS: u64 = 50_000;

/// Lists the parts of a group. The number determines their seeds.
type Group = fn(u64) -> Vec<Part>;

/// Each is meant to take at most [`GROUP_MINUTES`] on two cores, once its programs are built.
pub(super) const GROUPS: [(&str, Group); 3] = [
    ("simulation", simulation),
    ("clusters", clusters),
    ("machines", machines),
];

pub(super) const GROUP_MINUTES: u32 = 100;

pub(super) struct Part {
    pub(super) name: String,
    /// The arguments of `cargo xtask`.
    pub(super) line: String,
    pub(super) needs: &'static [Set],
    /// Empty for a build.
    pub(super) group: &'static str,
    pub(super) lane: Lane,
    pub(super) variable: Option<(&'static str, &'static str)>,
}

impl Part {
    fn in_lane(self, lane: Lane) -> Self {
        Self { lane, ..self }
    }
}

pub(super) fn part(
    name: impl Into<String>,
    line: impl Into<String>,
    needs: &'static [Set],
) -> Part {
    Part {
        name: name.into(),
        line: line.into(),
        needs,
        group: "",
        lane: Lane::Main,
        variable: None,
    }
}

/// Group by group, and in each the quick parts first. `number` determines the seeds.
pub(super) fn all(number: u64) -> Vec<Part> {
    let of_group = |(group, parts): (&'static str, Group)| {
        let parts = parts(number).into_iter();
        parts.map(move |it| Part { group, ..it })
    };
    GROUPS.into_iter().flat_map(of_group).collect()
}

/// Searches by seeds, or of all cases, whose judge is a model.
fn simulation(number: u64) -> Vec<Part> {
    let base = testing::FRESH_FROM + number;
    // Each target has a turn of at most a minute before one has a second, and two run at once.
    let minutes = evidence::fuzz_target_count().div_ceil(2) + 1;
    let mut all = vec![
        part("explore", "explore", &[Simulator]),
        part("meet", "evidence meet --parts /dev/null", &[]),
        part("zoo", "zoo", &[]),
        part(
            "fuzz",
            format!("evidence fuzz --minutes {minutes} --parts /dev/null"),
            &[],
        ),
        part(
            "sim",
            format!("sim --seeds {SEEDS} --base {base}"),
            &[Simulator],
        ),
        part(
            "verbs",
            format!("verbs --rounds 2000 --keep-going --seed {number}"),
            &[Verbs],
        ),
    ];
    for name in verbs::BUGS.iter().map(|it| it.name) {
        let line = format!("verbs --plant {name} --seed {number}");
        all.push(part(format!("verbs-{name}"), line, &[Verbs]));
    }
    all
}

/// The real programs on this machine.
fn clusters(number: u64) -> Vec<Part> {
    let mut all = vec![
        part("test-fast", "test", &[Tests]),
        part("deb", "deb", &[Packages]),
        part("image", "image --test", &[Tests, Static]),
        part("libguestfs", "test libguestfs_gets --ignored", &[Tests]),
        part("mixed", "mixed", &[Tests, Released]),
        part("console-guest", "console --guest", &[Tests]),
        Part {
            variable: Some(("TWINBLK_TEST_KILLS", "10")),
            ..part("vhost-user-kills", "test vhost_guest", &[Tests])
        },
        part(
            "guests",
            "test ten_guests live_move::conditions:: --ignored",
            &[Tests],
        ),
        part("test-long", "test --long", &[Tests]),
        part("test-slow", "test --slow", &[Tests]),
        // For its comparison of the replicas: no figure decides.
        part(
            "link",
            "bench-peers --link 1,10 --passes 1",
            &[Tests, Packages],
        )
        .in_lane(Lane::Alone),
        part("scenarios", "scenarios", &[Tests, Next, Packages]).in_lane(Lane::Alone),
        part(
            "chaos",
            format!("chaos --trials 100 --seed {number}"),
            &[Tests],
        ),
    ];
    for suite in conditions::SUITES {
        let line = format!("conditions --suite {suite}");
        all.push(part(format!("conditions-{suite}"), line, &[Tests]));
    }
    for profile in ["fast", "default"] {
        let line = format!("failover --trials 100 --profile {profile} --seed {number}");
        let trials = part(format!("failover-{profile}"), line, &[Packages, Trials]);
        all.push(trials.in_lane(Lane::Beside));
    }
    all
}

/// The packages' programs on emulated machines and processors.
fn machines(_number: u64) -> Vec<Part> {
    let mut all = Vec::new();
    for machine in [
        "lvm",
        "lvm snapshots",
        "lvm routes",
        "lvm backup",
        "drbd",
        "map",
        "watchdog",
        "database",
    ] {
        let line = format!("{machine} --release");
        all.push(part(machine.replace(' ', "-"), line, &[Packages]));
    }
    let [(latest, _), older @ ..] = hosts::RELEASES;
    for story in hosts::stories() {
        let (more, needs): (_, &'static [Set]) = match story {
            // It begins with an upgrade.
            "failures" => (format!(" --from {latest}"), &[Packages, Released]),
            // It runs for each older release instead.
            "upgrade" => continue,
            "site" => (" --suite trixie".to_owned(), &[Packages]),
            _ => (String::new(), &[Packages]),
        };
        let line = format!("hosts --story {story}{more}");
        all.push(part(format!("hosts-{story}"), line, needs));
    }
    for (version, _) in older {
        let line = format!("hosts --story upgrade --from {version}");
        all.push(part(format!("hosts-from-{version}"), line, &[Packages]));
    }
    all.push(part("arm64", "arm64", &[Tests]));
    all.push(part("image-arm64", "image --arch arm64 --test", &[]));
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::synopsis::{Request, parse, words};

    #[test]
    fn every_part_is_a_command_that_xtask_accepts() {
        for Part { line, .. } in all(1) {
            let words = words(&line);
            let verb = crate::VERBS.iter().find(|it| it.name == words[0]).unwrap();
            let request = parse(verb.synopsis, &words[1..]);
            assert!(matches!(request, Request::Run(_)), "{line}");
        }
    }

    #[test]
    fn no_name_is_given_twice_and_every_set_is_needed() {
        let parts = all(1);
        let names = parts.iter().map(|it| it.name.as_str());
        let names = BTreeSet::from_iter(names.chain(GROUPS.map(|it| it.0)));
        assert_eq!(names.len(), parts.len() + GROUPS.len());
        for set in Set::ALL {
            assert!(parts.iter().any(|it| it.needs.contains(&set)), "{set:?}");
        }
    }

    #[test]
    fn the_stories_that_get_options_exist() {
        let lines = Vec::from_iter(all(1).into_iter().map(|it| it.line));
        for ending in ["failures --from 0.4.0", "site --suite trixie"] {
            assert!(lines.iter().any(|it| it.ends_with(ending)), "{ending}");
        }
    }
}
