//! What users read has no debug output, and the commands in it can be pasted.

use std::fs;

use test_common::files::sparse_file;

use crate::support::cluster::{A, B, NAMES, RES, Setup};
use crate::support::programs::program;

/// Whether the line has what `{:?}` makes of an option, a result, a struct, or an enum in a log field.
fn has_debug_output(line: &str) -> bool {
    let wrappers = ["Some(", "Ok(", "Err(", "=None", "Os {", "kind: "];
    let is_variant = |value: &str| {
        let mut letters = value.chars();
        letters.next().is_some_and(char::is_uppercase)
            && letters.next().is_some_and(char::is_lowercase)
    };
    // Errors of the system begin with a capital, too.
    let mut fields = line.split(' ').filter_map(|word| word.split_once('='));
    wrappers.iter().any(|it| line.contains(it))
        || fields.any(|(name, value)| !["error", "errno"].contains(&name) && is_variant(value))
}

#[test]
fn the_life_of_a_cluster_is_told_without_debug_output() {
    assert!(has_debug_output("what it frees how=Punch") && has_debug_output("killed (Ok(()))"));
    let mut cluster = Setup::default().serving();
    let mut told = String::new();
    let pools = [A, B].map(|node| {
        let pool = cluster.dir.join(format!("pool-{}", NAMES[node]));
        fs::create_dir(&pool).unwrap();
        format!("--pool={}:{}", NAMES[node], pool.display())
    });
    for words in [
        &["create", "vm-new", "--size", "8M", &pools[0], &pools[1]][..],
        &["move", RES, "kvm-b"],
        &["verify", RES, "--wait"],
        &["reexec"],
        &["adjust"],
        &["why", RES],
        &["history", RES],
    ] {
        let ran = cluster.adm(A, words);
        told += &ran.stderr;
        told += &ran.ok();
        // After a move or a reexec, the Secondary is outdated for a moment.
        let primary = cluster.wait_any_primary();
        cluster.wait_both_up_to_date(primary);
    }
    cluster.fail_over_to(A);
    for words in [
        &["status", "--verbose"][..],
        &["doctor"],
        &["move", RES, "kvm-b"],
    ] {
        let ran = cluster.adm(A, words);
        told += &(ran.stdout + &ran.stderr);
    }
    for node in NAMES {
        told += &fs::read_to_string(cluster.dir.join(format!("{node}.log"))).unwrap();
    }
    assert_contains!(told, "creating the disks and metadata");
    let found: Vec<_> = told.lines().filter(|line| has_debug_output(line)).collect();
    assert_eq!(found, [""; 0]);
}

#[test]
fn a_printed_command_works_for_a_path_with_blanks_and_quotes() {
    let cluster = Setup::default().prepare();
    let disk = "Bob's disk $1.img";
    sparse_file(cluster.dir.join(disk), 1 << 20);
    let text = fs::read_to_string(cluster.resource_file()).unwrap();
    let text = text
        .replace("kvm-a.img", disk)
        .replace("id = 0", "id = 0\nsize = \"2,5 M\"");
    fs::write(cluster.resource_file(), text).unwrap();
    let told = cluster.adm(A, &["create-md", RES]).exits(3);
    let command = told
        .lines()
        .find_map(|line| Some(&line[line.find("truncate ")?..]));
    program("sh", &["-c", command.unwrap()]).ok();
    assert_eq!(
        fs::metadata(cluster.dir.join(disk)).unwrap().len(),
        2560 << 10
    );
    cluster.adm(A, &["create-md", RES]).ok();
}
