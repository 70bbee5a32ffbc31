use std::sync::mpsc::channel;

use replicator::types::Instant;

use super::*;

/// The result of `work`, and the simulated time that it took.
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    simulated(|| (work(), elapsed()))
}

fn elapsed() -> Duration {
    clock::now().since(Instant::ZERO)
}

fn in_vain(class: Timeout) -> Option<Unknown> {
    Wait::new(class).poll(|| None::<()>).result().err()
}

#[test]
fn a_result_at_the_deadline_counts_and_a_timeout_names_the_key() {
    let limit = Timeout::Guest.get();
    let last_moment = || Wait::new(limit).poll(|| (elapsed() == limit).then_some(()));
    assert_eq!(timed(last_moment), (Answer::Known(()), limit));
    let cause = Unknown::TimedOut(limit);
    assert_eq!(timed(|| in_vain(Timeout::Guest)), (Some(cause), limit));
    assert!(cause.to_string().contains(SCALE_KEY));
}

#[test]
fn inner_waits_share_a_deadline_that_cleanup_escapes() {
    let command = || {
        in_vain(Timeout::Brief);
        within(Timeout::Guest, || in_vain(Timeout::Guest));
        assert_eq!(elapsed(), Timeout::Peer.get());
        detached(|| in_vain(Timeout::Change));
    };
    let ((), took) = timed(|| within(Timeout::Peer, command));
    assert_eq!(took, Timeout::Peer + Timeout::Change);
}

#[test]
fn long_work_fails_only_when_its_progress_stops() {
    let (cause, took) = timed(|| {
        let mut wait = Wait::new(Timeout::Disk);
        loop {
            wait.progress(elapsed().as_secs().min(100));
            if let Err(cause) = wait.pause() {
                return cause;
            }
        }
    });
    assert_eq!(cause, Unknown::Stalled(Timeout::Disk.get()));
    assert_eq!(took.as_secs(), 110);
}

#[test]
fn a_message_a_cancellation_and_an_ended_thread_are_told_apart() {
    let (sender, receiver) = channel();
    let wait = || Wait::new(FOREVER).unless(|| elapsed().as_secs() > 60);
    let receive = || timed(|| wait().recv(&receiver)).0;
    sender.send(7).unwrap();
    assert_eq!(receive(), Answer::Known(7));
    assert_eq!(receive(), Answer::Unknown(Unknown::Cancelled));
    drop(sender);
    assert_eq!(receive(), Answer::Unknown(Unknown::Gone));
}

#[test]
fn only_transient_errors_are_retried() {
    let fail =
        |error| Wait::new(Timeout::Brief).retry(|error| *error == "busy", || Err::<(), _>(error));
    assert_eq!(timed(|| fail("busy")), (Err("busy"), Timeout::Brief.get()));
    assert_eq!(timed(|| fail("broken")), (Err("broken"), Duration::ZERO));
}
