//! What docs/operations.md shows of `why` and `history` is what a real cluster prints in the story that it tells.
//!
//! A busy machine adds decisions of its own, such as a peer that is left out for a moment. So times and the numbers of
//! views are masked, and the real history may have more lines than the page.

use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT};
use crate::support::programs::poll;

const PAGE: &str = include_str!("../../../docs/operations.md");

/// The first block of output on the page after the words `after`.
fn shown(after: &str) -> Vec<String> {
    let (_, rest) = PAGE.split_once(after).expect(after);
    let block = rest.split("```\n").nth(1).unwrap();
    block.lines().map(masked).collect()
}

/// A line without its time, the numbers of views, and the user.
fn masked(line: &str) -> String {
    if let Some((_, decision)) = line.split_once("Z  ").or(line.split_once("TIME  ")) {
        let user = format!("user {}: ", nix::unistd::geteuid());
        return format!("TIME  {}", masked(&decision.replace(&user, "root: ")));
    }
    let mut line = line.to_owned();
    for before in ["view ", "view     ", "views up to "] {
        let mut parts = line.split(before);
        let first = parts.next().unwrap_or_default().to_owned();
        line = parts.fold(first, |text, part| {
            let rest = part.trim_start_matches(|it: char| it.is_ascii_digit());
            let number = if rest == part { "" } else { "N" };
            text + before + number + rest
        });
    }
    line
}

fn is_decision(line: &str) -> bool {
    line.starts_with("TIME")
}

fn printed(cluster: &Cluster, words: &[&str]) -> Vec<String> {
    cluster.adm(B, words).ok().lines().map(masked).collect()
}

/// Waits until the history of kvm-b has each of the decisions among `lines`. It notes them after the fact.
#[track_caller]
fn wait_noted(cluster: &Cluster, lines: &[String]) {
    let wanted: Vec<_> = lines.iter().filter(|it| is_decision(it)).collect();
    assert!(wanted.len() >= 3, "{lines:#?}");
    let mut real = Vec::new();
    let found = poll(TIMEOUT, || {
        real = printed(cluster, &["history", RES, "--last", "1000"]);
        wanted.iter().all(|it| real.contains(it)).then_some(())
    });
    assert!(found.is_some(), "the page: {wanted:#?}\nkvm-b: {real:#?}");
}

/// The lines of `why` but its history, and a proposal that the node may have begun before it knew the newest view.
fn lasting(mut lines: Vec<String>) -> Vec<String> {
    lines.retain(|it| !is_decision(it) && !it.starts_with("given up "));
    lines
}

#[test]
fn the_page_for_operators_shows_what_a_cluster_prints() {
    let setup = Setup {
        resource: "prefer = \"kvm-a\"\n",
        // A stall of a busy machine must not add a view.
        timing: "default",
        ..Setup::default()
    };
    let mut cluster = setup.serving();
    // A daemon that is killed may not have written its newest decisions down.
    wait_written_down(&cluster, B, "hold the same data");
    cluster.kill(B);
    cluster.wait_in_sync(A, 1);
    cluster.kill(A);
    cluster.start(B).unwrap();

    let why = shown("which was off while kvm-a kept running");
    wait_noted(&cluster, &why);
    let (wanted, mut real) = (lasting(why), Vec::new());
    // Until the wait after its start is over, it says more.
    poll(TIMEOUT, || {
        real = lasting(printed(&cluster, &["why", RES]));
        (real == wanted).then_some(())
    });
    assert_eq!(real, wanted);

    cluster.start(A).unwrap();
    cluster.wait_both_up_to_date(A);
    cluster.fail_over_to(B);
    wait_noted(&cluster, &shown("says afterwards who decided what"));
}

#[track_caller]
fn wait_written_down(cluster: &Cluster, node: usize, words: &str) {
    let file = cluster.state_dir(node).join("history.log");
    crate::support::programs::wait_for(words, TIMEOUT, || {
        let text = std::fs::read_to_string(&file).ok()?;
        text.contains(words).then_some(())
    });
}
