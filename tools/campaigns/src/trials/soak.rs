//! A pair in which nothing fails, on a machine that has no time left: no node may take the other one for dead.

use std::time::Duration;
use std::{fs, io};

use testkit::cluster::{A, B, Cluster, NAMES};
use testkit::error::{Result, ensure};
use testkit::report::machine::Ticks;
use testkit::writer::Writer;
use twinblk_api::Status;

use super::figures::{About, Soak, millis};
use super::{hogs, say};

/// Time between two lines of progress.
const MINUTE: Duration = Duration::from_secs(60);
/// What a Primary logs when its lease has ended.
const LAPSE_WORDS: &str = "the lease is over";
/// What both data nodes log of a view in which one of them took over.
const TAKEOVER_WORDS: &str = "(TookOver)";

/// Writes for so many minutes beside the hogs. Fails if data are wrong.
pub(super) fn run(pair: &mut Cluster, about: About, minutes: u32) -> Result<Soak> {
    let mut result = Soak {
        about,
        minutes,
        ..Soak::default()
    };
    let first_view = view(&status(pair)?);
    let writer = Writer::start(pair.paced_writer(result.about.seed))?;
    writer.wait_for_writes(0)?;
    let before = Ticks::now();
    let hogs = hogs::start(pair.dir.clone());
    for minute in 1..=result.minutes {
        pair.write_for(&writer, MINUTE)?;
        let progress = writer.progress();
        say(&format!(
            "{minute:>4} of {} min · {} writes acknowledged · longest wait {} ms · {} changes of the view",
            result.minutes,
            progress.acknowledged,
            progress.stall.as_millis(),
            view(&status(pair)?).saturating_sub(first_view),
        ));
    }
    result.busy_percent = Ticks::now().busy_since(before);
    let seconds = MINUTE.as_secs() * u64::from(result.minutes);
    result.disk_mib_per_second = (hogs.finish().sum::<io::Result<u64>>()? >> 20) / seconds;
    result.stall_ms = millis(writer.finish()?.stall);

    let last = status(pair)?;
    result.views = view(&last).saturating_sub(first_view);
    let least = last
        .cluster
        .leases
        .as_ref()
        .map_or(0.0, |it| it.least_seconds);
    result.least_lease_ms = millis(Duration::try_from_secs_f64(least).unwrap_or_default());
    let logs = [
        fs::read_to_string(pair.log(A))?,
        fs::read_to_string(pair.log(B))?,
    ];
    let logged = |node: usize, words: &str| logs[node].matches(words).count() as u64;
    result.lapses = logged(A, LAPSE_WORDS);
    // Not by the log alone, whose words may change.
    let has_moved = last
        .resources
        .iter()
        .any(|it| it.view_primary.as_deref() != Some(NAMES[A]));
    result.takeovers = logged(B, TAKEOVER_WORDS).max(has_moved.into());
    pair.wait("both replicas are in sync", |pair| {
        let in_sync = |it: &Status| it.resources.iter().all(|it| it.in_sync.len() == 2);
        pair.query_status(A).filter(in_sync)
    })?;
    let verdict = pair.judge(result.about.seed, &[A, B])?;
    ensure(verdict.passed(), format!("{verdict:?}"))?;
    result.acknowledged = verdict.acknowledged;
    Ok(result)
}

fn status(pair: &mut Cluster) -> Result<Status> {
    pair.wait("a status is given", |pair| pair.query_status(A))
}

fn view(status: &Status) -> u64 {
    status.resources.first().and_then(|it| it.view).unwrap_or(0)
}
