//! Every job of the tiers, the release and the campaigns. A new job is one row, and a new selection is one word in each of
//! its rows.

use std::collections::BTreeSet;

use super::job::Job;
use super::job::Lane::{self, Alone, Beside, Idle, Main};
use super::job::Work::{self, Build, BuildTests, Check, Command, Tests};
use crate::synopsis::words;
use crate::testing::Group::{Other, Process};
use crate::testing::Session;
use crate::testing::Tier::{Fast, Long, Slow};
use crate::{cockpit, deb, deny, next, oci, plan, released, shellcheck, testing, verbs};

pub(super) const fn job(
    name: &'static str,
    selections: &'static str,
    builds: &'static str,
    budget_minutes: u32,
    lane: Lane,
    work: Work,
) -> Job {
    Job {
        name,
        selections,
        builds,
        budget_minutes,
        lane,
        work,
    }
}

#[rustfmt::skip]
pub(super) const JOBS: &[Job] = &[
    // The checks that compile none of the product.
    job("format",       "fast tidy", "",       1, Beside, Check(plan::check_format)),
    job("tiers",        "fast tidy", "",       1, Main,   Check(testing::check_tiers)),
    job("feature-set",  "fast tidy", "",       1, Main,   Check(testing::check_feature_set)),
    job("build-rules",  "",          "",       1, Main,   BuildTests(Session::build_rules)),
    job("architecture", "fast tidy", "rules",  1, Main,   Tests(|tests| tests.run_tier(Fast, Other))),
    job("build-fast",   "",          "",       9, Main,   BuildTests(Session::build_fast)),
    job("fast-unit",    "fast",      "fast",   2, Main,   Tests(|tests| tests.run_tier(Fast, Other))),
    job("fast-process", "fast",      "fast",   2, Main,   Tests(|tests| tests.run_tier(Fast, Process))),

    // `cargo xtask test FILTER`
    job("build-matching", "", "",          9, Main, BuildTests(Session::build_matching)),
    job("unit",           "", "matching",  2, Main, Tests(|tests| tests.run_matching(Other))),
    job("process",        "", "matching",  2, Main, Tests(|tests| tests.run_matching(Process))),

    // These start first: neither the installation nor the build of a large crate uses both cores. Explorer and simulator
    // come from the copy with the planted bugs switched off, which saves a second optimised build. That build lacks the
    // features for disks, networks and processes, so it also proves that the pure parts do not use them.
    job("explore-small", "slow",      "",      5, Idle,   Command("zoo --healthy explore --small")),
    job("sim-corpus",    "slow",      "",      1, Idle,   Command("zoo --healthy sim --corpus tests/seeds.txt")),
    job("sim-fresh",     "slow",      "",      7, Idle,   Command("zoo --healthy sim --seeds 1200 --base {fresh+tree}")),
    job("sim-twice",     "slow",      "",      1, Idle,   Command("zoo --healthy sim --seeds 50 --base {fresh+tree} --twice")),
    job("sim-load",      "slow",      "",      1, Idle,   Command("zoo --healthy sim --seeds 20 --base {load}")),
    job("sim-rows",      "slow",      "",      1, Idle,   Command("zoo --healthy sim --rows --seeds 3")),
    job("zoo-sample",    "slow",      "",      1, Idle,   Command("zoo --sample 10")),
    job("clippy",        "slow",      "",      3, Idle,   Command("clippy --rest-in-ci")),
    job("build-early",   "slow",      "",      3, Beside, Build(testing::build_early)),
    job("packages",      "slow long", "",      3, Main,   Check(plan::packages_for_tier)),
    job("deny",          "slow",      "",      1, Main,   Check(deny::check)),
    job("shellcheck",    "slow",      "",      1, Main,   Check(shellcheck::check)),
    job("build-slow",    "",          "",      3, Main,   BuildTests(Session::build_all)),
    job("deb-debug",     "slow",      "slow",  1, Main,   Check(|| deb::deb(&words("--debug")))),
    // Early, since they leave much processor time to the idle lane.
    job("slow-process",  "slow",      "slow", 11, Main,   Tests(|tests| tests.run_tier(Slow, Process))),
    job("browser",       "slow",      "slow",  2, Main,   Check(cockpit::browser_tests)),
    // Not earlier: it builds the page anew.
    job("console",       "slow",      "",      2, Idle,   Command("console --no-browser")),
    job("ansible-lint",  "slow",      "",      1, Idle,   Command("ansible --lint")),
    job("slow-other",    "slow",      "slow",  5, Main,   Tests(|tests| tests.run_tier(Slow, Other))),

    job("build-long",   "",     "",      5, Alone, BuildTests(Session::build_long)),
    job("long-process", "long", "long", 20, Main,  Tests(|tests| tests.run_tier(Long, Process))),
    job("long-other",   "long", "long",  3, Main,  Tests(|tests| tests.run_tier(Long, Other))),

    // A command builds its programs by the same functions, so it also works alone.
    job("build-tests",     "", "", 15, Main, Build(plan::build_tests)),
    job("build-simulator", "", "",  3, Main, Build(plan::build_simulator)),
    job("build-verbs",     "", "", 15, Main, Build(|| verbs::build().map(|_| true))),
    job("build-next",      "", "",  5, Main, Build(|| next::build().map(|_| true))),
    job("build-packages",  "", "", 20, Main, Build(|| deb::release().map(|_| true))),
    job("build-trials",    "", "",  3, Main, Build(plan::build_failover_driver)),
    job("build-static",    "", "", 10, Main, Build(|| oci::build_native().map(|_| true))),
    job("build-released",  "", "", 20, Main, Build(|| released::programs().map(|_| true))),

    // Searches by seeds, or of all cases, whose judge is a model.
    job("meet",                 "soak simulation", "",       10, Main, Command("meet --report {report}")),
    job("fuzz",                 "soak simulation", "",       20, Main, Command("fuzz --report {report}")),
    job("verbs",                "soak simulation", "verbs", 150, Main, Command("verbs --rounds 2000 --keep-going --seed {tree}")),
    job("verbs-exclusion",      "soak simulation", "verbs",   3, Main, Command("verbs --plant exclusion --seed {tree}")),
    job("verbs-reconciliation", "soak simulation", "verbs",   3, Main, Command("verbs --plant reconciliation --seed {tree}")),

    // The real programs on this machine. The failover trials mostly wait for timeouts.
    job("failover-fast",       "soak clusters", "packages trials",     20, Beside, Command("failover --trials 100 --profile fast --seed {tree}")),
    job("failover-default",    "soak clusters", "packages trials",     40, Beside, Command("failover --trials 100 --profile default --seed {tree}")),
    job("test-fast",           "gate clusters", "tests",                4, Main,   Command("test")),
    job("deb",                 "soak clusters", "packages",             1, Main,   Command("deb")),
    job("image",               "soak clusters", "tests static",         1, Main,   Command("image --test")),
    job("libguestfs",          "soak clusters", "tests",                3, Main,   Command("test libguestfs_gets --ignored")),
    job("guest-life",          "soak clusters", "tests",                5, Main,   Command("test guests::life:: --ignored")),
    job("mixed",               "gate clusters", "tests released",       3, Main,   Command("mixed")),
    job("console-guest",       "soak clusters", "tests",                3, Main,   Command("console --guest")),
    job("vhost-user-kills",    "soak clusters", "tests",                3, Main,   Command("TWINBLK_TEST_KILLS=10 test vhost_guest")),
    job("guests",              "soak clusters", "tests",                5, Main,   Command("test ten_guests live_move::conditions:: --ignored")),
    job("crowds",              "soak clusters", "tests",                3, Main,   Command("test orders_at_once_lose a_crowd_of_operators --ignored")),
    job("timeouts",            "soak clusters", "tests",                3, Main,   Command("test holds_the_files_of_the_peer hangs_before_it_has_begun --ignored")),
    job("test-slow",           "gate clusters", "tests",               25, Main,   Command("test --slow")),
    // The long tier mostly waits, so the searches of the gate run beside it.
    job("explore",             "gate simulation", "simulator",          5, Idle,   Command("explore --report {report}")),
    job("zoo",                 "gate simulation", "",                  10, Idle,   Command("zoo --report {report}")),
    job("sim",                 "gate simulation", "simulator",         21, Idle,   Command("sim --seeds 1000000 --minutes 20 --base {fresh+tree}")),
    job("test-long",           "gate clusters", "tests",               25, Main,   Command("test --long")),
    job("chaos",               "soak clusters", "tests",               15, Main,   Command("chaos --trials 100 --seed {tree}")),
    job("conditions-bookworm", "soak clusters", "tests",               20, Main,   Command("conditions --suite bookworm --seed {tree}")),
    job("conditions-trixie",   "soak clusters", "tests",               20, Main,   Command("conditions --suite trixie --seed {tree}")),
    job("debian-upgrade",      "soak clusters", "tests",               10, Main,   Command("debian-upgrade")),
    job("guests-trixie",       "soak clusters", "tests",               25, Main,   Command("debian-test trixie --slow")),
    job("transients-short",    "gate clusters", "tests",                5, Alone,  Command("transients 5")),
    job("transients",          "soak clusters", "tests",               20, Alone,  Command("transients 1,30,120")),
    job("transients-pairs",    "soak clusters", "tests",               25, Alone,  Command("transients --pairs 300 --seed {tree}")),
    job("transients-votes",    "soak clusters", "tests",                3, Alone,  Command("transients system/30 --votes")),
    // For its comparison of the replicas: no figure decides.
    job("link",                "soak clusters", "tests packages",       5, Alone,  Command("bench-peers --link 1,10 --passes 1")),
    job("scenarios",           "soak clusters", "tests next packages", 10, Alone,  Command("scenarios")),

    // The packages' programs on emulated machines and processors.
    job("lvm",              "soak machines", "packages",          10, Alone, Command("lvm --release")),
    job("lvm-snapshots",    "soak machines", "packages",           5, Alone, Command("lvm snapshots --release")),
    job("lvm-pools",        "soak machines", "packages",           3, Alone, Command("lvm pools --release")),
    job("lvm-holes",        "soak machines", "packages",           3, Alone, Command("lvm holes --release")),
    job("lvm-routes",       "soak machines", "packages",           3, Alone, Command("lvm routes --release")),
    job("lvm-backup",       "soak machines", "packages",           8, Alone, Command("lvm backup --release")),
    job("lvm-guests",       "soak machines", "packages",           8, Alone, Command("lvm guests --release")),
    job("drbd",             "soak machines", "packages",           5, Alone, Command("drbd --release")),
    job("map",              "soak machines", "packages",          10, Alone, Command("map --release")),
    job("watchdog",         "soak machines", "packages",           3, Alone, Command("watchdog --release")),
    job("database",         "soak machines", "packages",           3, Alone, Command("database --release")),
    job("hosts-failures",   "gate machines", "packages released", 20, Alone, Command("hosts --story failures --from 0.5.0")),
    job("hosts-upgrade",    "soak machines", "packages released", 20, Alone, Command("hosts --story upgrade --from 0.5.0")),
    job("hosts-protect",    "soak machines", "packages",          25, Alone, Command("hosts --story protect")),
    job("hosts-defaults",   "soak machines", "packages",          30, Alone, Command("hosts --story defaults")),
    job("hosts-readme-12",  "soak machines", "packages",          45, Alone, Command("hosts --story readme")),
    job("hosts-readme-13",  "soak machines", "packages",          45, Alone, Command("hosts --story readme --suite trixie")),
    job("hosts-daily",      "gate machines", "packages",          20, Alone, Command("hosts --story daily")),
    job("hosts-site",       "soak machines", "packages",          45, Alone, Command("hosts --story site --suite trixie")),
    job("hosts-kvm",        "soak machines", "packages",          30, Alone, Command("hosts --story kvm")),
    job("hosts-recovery",   "soak machines", "packages",          20, Alone, Command("hosts --story recovery")),
    job("hosts-pacemaker",  "soak machines", "packages",          10, Alone, Command("hosts --story pacemaker")),
    job("hosts-services",   "soak machines", "packages",          25, Alone, Command("hosts --story services")),
    job("hosts-nfs",        "soak machines", "packages",          10, Alone, Command("hosts --story nfs")),
    job("hosts-backup-lvm", "soak machines", "packages",          15, Alone, Command("hosts --story backup-lvm")),
    job("hosts-ansible",    "soak machines", "packages",          30, Alone, Command("hosts --story ansible")),
    job("arm64",            "soak machines", "tests",             12, Alone, Command("arm64")),
    job("image-arm64",      "soak machines", "",                  10, Alone, Command("image --arch arm64 --test")),

    // Each run continues where the last one has ended.
    job("campaign-sim",        "campaigns", "", 60, Alone, Command("sim --campaign --base {fresh+used} --minutes {minutes} --report {report}")),
    job("campaign-twice",      "campaigns", "", 10, Alone, Command("sim --campaign --base {fresh+used} --minutes {minutes} --report {report} --twice")),
    job("campaign-load",       "campaigns", "", 10, Alone, Command("sim --campaign --base {load+used} --minutes {minutes} --report {report}")),
    job("campaign-fuzz",       "campaigns", "", 17, Alone, Command("fuzz --after {totals} --minutes {minutes} --report {report}")),
    job("campaign-chaos",      "campaigns", "", 60, Alone, Command("chaos --trials 1000000 --seed {1+used} --minutes {minutes} --report {report}")),
    job("campaign-power-cuts", "campaigns", "", 10, Alone, Command("power-cuts --minutes {minutes} --report {report}")),
];

/// Each selection with the names of its jobs.
pub(super) fn overview() -> String {
    let selections = JOBS
        .iter()
        .flat_map(|job| job.selections.split_whitespace());
    let line = |selection| {
        let jobs = JOBS.iter().filter(|job| job.is_in(selection));
        let names = Vec::from_iter(jobs.map(|job| job.name));
        format!("{selection:<11} {}\n", names.join(" "))
    };
    BTreeSet::from_iter(selections)
        .into_iter()
        .map(line)
        .collect()
}
