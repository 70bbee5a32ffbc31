//! Whatever is at the path of a file is refused in little time and memory, and text is read however it was saved.

use std::fs;
use std::path::Path;

use nix::sys::stat::Mode;
use test_common::files::sparse_file;

use crate::support::cluster::{A, Cluster, Setup};
use crate::support::programs::{Ran, command_behind, run, twinadm};

/// Runs twinadm with 100 MiB of data. The limit of processor time is for a build without optimisation, and the one of
/// real time only ends a verb that blocks.
fn limited(cluster: &Cluster, words: &[&str]) -> Ran {
    let limits = "timeout 60 prlimit --data=104857600 --cpu=10";
    let limits: Vec<_> = limits.split(' ').map(str::to_owned).collect();
    let mut command = command_behind(&limits, twinadm());
    command.arg("--config").arg(cluster.dir.join("etc"));
    run(command
        .arg("--run-dir")
        .arg(cluster.run_dir(A))
        .args(["--node", "kvm-a"])
        .args(words))
}

/// Puts each kind of thing that is no text at `path`, and calls `judge` with the words for it.
fn with_each_non_text(path: &Path, judge: impl Fn(&str)) {
    fs::remove_file(path).ok();
    fs::create_dir(path).unwrap();
    judge("a directory");
    fs::remove_dir(path).unwrap();
    nix::unistd::mkfifo(path, Mode::S_IRWXU).unwrap();
    judge("a FIFO");
    fs::remove_file(path).unwrap();
    std::os::unix::fs::symlink("/dev/zero", path).unwrap();
    judge("a device");
    fs::remove_file(path).unwrap();
    sparse_file(path, 1 << 36);
    judge("too large");
    fs::write(path, b"\x7fELF\x02\x01\x01\0\0\0").unwrap();
    judge("binary data");
}

#[test]
fn what_is_no_text_is_named_by_every_verb_that_reads_it() {
    let cluster = Setup::default().prepare();
    let wrong = cluster.resource_file();
    let path = wrong.to_str().unwrap();
    with_each_non_text(&wrong, |cause| {
        for (words, code) in [
            (&["check"][..], 3),
            (&["dump"], 3),
            (&["dump-md", "all"], 3),
            (&["bench", "compare", path, path], 1),
        ] {
            let told = limited(&cluster, words).exits(code);
            assert!(told.contains(cause), "{words:?}, {cause}: {told}");
        }
    });
}

#[test]
fn keys_that_are_a_fifo_block_no_verb() {
    let cluster = Setup::default().prepare();
    cluster.with_state(A, &["init", "lab"]).ok();
    let state = cluster.state_dir(A);
    for entry in fs::read_dir(state.join("keys")).unwrap() {
        let path = entry.unwrap().path();
        fs::remove_file(&path).unwrap();
        nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    }
    let words = [
        "init",
        "--token",
        "kvm-b",
        "--state-dir",
        state.to_str().unwrap(),
    ];
    let ran = limited(&cluster, &words);
    assert_contains!(ran.stderr, "a FIFO");
}

#[test]
fn text_that_is_no_configuration_gets_a_short_answer() {
    let cluster = Setup::default().prepare();
    let numbered = |count, line: &dyn Fn(usize) -> String| (0..count).map(line).collect::<String>();
    for (kind, text) in [
        ("prose", "not a key and no value\n".repeat(130_000)),
        ("one word", "x".repeat(3 << 20)),
        ("one line of errors", "= ".repeat(90_000)),
        ("nested lists", format!("a = {}", "[".repeat(40_000))),
        ("nested tables", format!("a = {}", "{b=".repeat(40_000))),
        ("a deep key", format!("{} = 1", "a.".repeat(40_000) + "a")),
        ("a long list", format!("a = [{}]", "1,".repeat(1 << 20))),
        (
            "many tables",
            numbered(44_000, &|nr| format!("k{nr}.a=1\n")),
        ),
        (
            "many keys",
            numbered(70_000, &|nr| format!("key{nr} = 1\n")),
        ),
        (
            "keys in one line",
            format!(
                "resource = {{ {} z = 1 }}",
                numbered(50_000, &|nr| format!("key{nr} = 1,"))
            ),
        ),
    ] {
        fs::write(cluster.resource_file(), text).unwrap();
        let ran = limited(&cluster, &["check"]);
        assert!(
            ran.stderr.len() < 20_000,
            "{kind}: {} bytes",
            ran.stderr.len()
        );
        assert_eq!(ran.code, Some(3), "{kind}: {ran:?}");
    }
}

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let cluster = Setup::default().prepare();
    let path = cluster.resource_file();
    let text = format!("# Büro\n{}", fs::read_to_string(&path).unwrap());
    let expected = cluster.adm(A, &["dump"]).ok();
    let latin1 =
        |text: &str| -> Vec<u8> { text.chars().map(|it| u8::try_from(it).unwrap()).collect() };
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [windows.into_bytes(), utf16, latin1(text.trim_end())] {
        fs::write(&path, saved).unwrap();
        assert_eq!(cluster.adm(A, &["dump"]).ok(), expected);
    }
    // As UTF-8 this would be the path of another file.
    fs::write(&path, latin1(&text.replace("kvm-a.img", "büro.img"))).unwrap();
    let told = cluster.adm(A, &["check"]).exits(3);
    assert_contains!(told, "line 5 is not UTF-8");
}
