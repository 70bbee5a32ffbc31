//! Runs an outbox against receivers that are down, hang, or reject single messages.

use core::cell::Cell;

use proptest::prelude::*;

use super::*;

const RELAYS: [NodeId; 2] = [NodeId::B, NodeId::ARBITRATOR];
const TIMEOUT: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Accepts,
    Rejects,
    Fails,
    Hangs,
}

#[derive(Default)]
struct Sender {
    outbox: Outbox<usize>,
    now: Instant,
    attempts: usize,
    delivered: Vec<Attempt<usize>>,
}

impl Sender {
    fn with(messages: impl IntoIterator<Item = usize>) -> Self {
        let mut sender = Self::default();
        for message in messages {
            sender.outbox.push(message, Vec::new());
        }
        sender
    }

    fn run(&mut self, time: Duration, answer: impl Fn(usize, Option<NodeId>) -> Answer) {
        let end = self.now.plus(time);
        while self.now < end {
            let Some(attempt) = self.outbox.begin_attempt(self.now, &RELAYS) else {
                self.now = self.now.plus(TICK);
                continue;
            };
            assert_eq!(self.outbox.begin_attempt(Instant::NEVER, &RELAYS), None);
            self.attempts += 1;
            let answer = answer(attempt.message, attempt.relay);
            if answer == Answer::Hangs {
                self.now = self.now.plus(TIMEOUT);
            }
            let result = match answer {
                Answer::Accepts => Ok(()),
                _ => Err(Failure {
                    reason: format!("{answer:?}"),
                    is_rejection: answer == Answer::Rejects,
                }),
            };
            self.delivered.extend(result.is_ok().then_some(attempt));
            self.outbox.end_attempt(self.now, result);
        }
    }

    fn arrived(&self) -> Vec<usize> {
        self.delivered.iter().map(|it| it.message).collect()
    }

    fn state(&self) -> (usize, u32, Option<&str>) {
        let outbox = &self.outbox;
        (outbox.queued(), outbox.dropped(), outbox.error())
    }
}

/// A receiver that gives `answer` to message 0, and accepts the others.
fn first_gets(answer: Answer) -> impl Fn(usize, Option<NodeId>) -> Answer {
    move |message, _| match message {
        0 => answer,
        _ => Answer::Accepts,
    }
}

#[test]
fn a_receiver_that_comes_back_gets_the_first_and_the_newest_messages_in_order() {
    let mut sender = Sender::with(0..=QUEUE_LEN_MAX);
    sender.run(RETRY_TIME_MAX / 2, |_, _| Answer::Fails);
    assert_eq!(sender.state(), (QUEUE_LEN_MAX, 1, Some("Fails")));
    sender.run(BACKOFF_MAX + TICK, |_, _| Answer::Accepts);
    let expected = [0].into_iter().chain(2..=QUEUE_LEN_MAX);
    assert_eq!(sender.arrived(), Vec::from_iter(expected));
    assert!((sender.delivered.iter()).all(|it| !it.is_late && it.relay.is_none()));
    assert_eq!(sender.state(), (0, 0, None));
}

#[test]
fn a_dead_receiver_costs_bounded_attempts_and_the_loss_stays_a_problem() {
    let mut sender = Sender::with([0]);
    sender.run(RETRY_TIME_MAX - BACKOFF_MAX, |_, _| Answer::Rejects);
    assert_eq!(sender.state(), (1, 0, Some("Rejects")));
    sender.run(RETRY_TIME_MAX, |_, _| Answer::Rejects);
    assert_eq!(sender.state(), (0, 1, Some("Rejects")));
    assert!(sender.attempts < 3 * 160, "{}", sender.attempts);
}

#[test]
fn no_failing_message_holds_up_a_later_one_for_more_than_one_attempt() {
    for answer in [Answer::Rejects, Answer::Fails, Answer::Hangs] {
        for ticks in 1..200 {
            let mut sender = Sender::with([0]);
            sender.run(TICK * ticks, first_gets(answer));
            sender.outbox.push(1, Vec::new());
            sender.run(TIMEOUT + TICK, first_gets(answer));
            assert_eq!(sender.arrived(), [1], "{answer:?} for {ticks} ticks");
            assert!(sender.outbox.error().is_some());
        }
    }
}

#[test]
fn an_overtaken_message_is_given_up_if_it_is_rejected_and_otherwise_arrives_as_late() {
    let mut sender = Sender::with([0, 1]);
    sender.run(TICK, first_gets(Answer::Rejects));
    assert_eq!(sender.state(), (0, 1, Some("Rejects")));

    let mut sender = Sender::with([0, 1]);
    sender.run(BACKOFF_MAX, first_gets(Answer::Fails));
    assert_eq!(sender.state(), (1, 0, Some("Fails")));
    sender.run(BACKOFF_MAX, |_, _| Answer::Accepts);
    let late = sender.delivered.iter().map(|it| (it.message, it.is_late));
    assert_eq!(Vec::from_iter(late), [(1, false), (0, true)]);
    assert_eq!(sender.state(), (0, 0, None));
}

#[test]
fn the_first_node_that_can_deliver_does_and_this_one_still_has_a_problem() {
    for failure in [Answer::Rejects, Answer::Fails, Answer::Hangs] {
        for able in RELAYS {
            let mut sender = Sender::with([0, 1]);
            sender.run(5 * TIMEOUT, |_, relay| match relay == Some(able) {
                true => Answer::Accepts,
                false => failure,
            });
            assert_eq!(sender.arrived(), [0, 1], "{failure:?}");
            assert!(matches!(sender.state(), (0, 0, Some(_))));
        }
    }
}

#[test]
fn a_receiver_that_comes_back_during_the_turn_of_a_relay_leaves_no_problem() {
    let mut sender = Sender::with([0, 1]);
    sender.run(BACKOFF_MAX, |_, _| Answer::Fails);
    sender.run(BACKOFF_MAX, |_, relay| match relay {
        Some(NodeId::ARBITRATOR) => Answer::Accepts,
        _ => Answer::Fails,
    });
    assert_eq!(sender.arrived(), [0, 1]);
    assert_eq!(sender.state(), (0, 0, None));
}

#[test]
fn a_short_outage_keeps_the_order_whenever_it_ends() {
    // In the first six attempts, each node finds out that both messages fail.
    for failures in 6..=6 + 3 * (QUICK_ROUNDS - 1) {
        let (mut sender, attempts) = (Sender::with([0, 1]), Cell::new(0));
        sender.run(BACKOFF_MAX, |_, _| {
            match attempts.replace(attempts.get() + 1) < failures {
                true => Answer::Fails,
                false => Answer::Accepts,
            }
        });
        assert_eq!(sender.arrived(), [0, 1], "after {failures} failures");
    }
}

#[test]
fn a_message_that_shared_an_outage_with_a_failing_one_soon_overtakes_it() {
    for answer in [Answer::Rejects, Answer::Fails] {
        let mut sender = Sender::with([0, 1]);
        sender.run(TICK, |_, _| answer);
        sender.run(2 * TIMEOUT, first_gets(answer));
        assert_eq!(sender.arrived(), [1]);
    }
}

#[test]
fn a_single_failure_needs_no_relay_and_leaves_no_problem() {
    let mut sender = Sender::with([0]);
    sender.run(TICK, |_, _| Answer::Fails);
    sender.run(TICK, |_, _| Answer::Accepts);
    assert_eq!((sender.attempts, sender.state()), (2, (0, 0, None)));
}

#[test]
fn a_successful_test_sends_the_queue_and_ends_the_problem() {
    for (answer, arrived) in [(Answer::Accepts, &[0, 1][..]), (Answer::Rejects, &[1])] {
        let mut sender = Sender::with([0, 1]);
        sender.run(2 * BACKOFF_MAX, |_, _| Answer::Rejects);
        sender.outbox.note_test(None);
        sender.run(TICK, first_gets(answer));
        assert_eq!(sender.arrived(), arrived);
        assert_eq!(sender.state(), (0, 0, None));
    }
}

#[test]
fn the_stored_queue_is_that_of_older_versions_with_further_fields() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Message {
        title: String,
    }
    #[derive(Deserialize)]
    struct Older {
        queue: Vec<Message>,
        attempts: u32,
        dropped: u32,
    }
    let stored = r#"{"queue":[{"title":"old"}],"attempts":149,"dropped":2,"error":"down"}"#;
    let mut outbox: Outbox<Message> = serde_json::from_str(stored).unwrap();
    let title = "new".to_owned();
    outbox.push(Message { title }, vec![Topic::Node(NodeId::B)]);
    let stored = serde_json::to_string(&outbox).unwrap();

    let older: Older = serde_json::from_str(&stored).unwrap();
    let titles = Vec::from_iter(older.queue.iter().map(|it| it.title.as_str()));
    assert_eq!(titles, ["old", "new"]);
    assert_eq!((older.attempts, older.dropped), (0, 2));
    let outbox: Outbox<Message> = serde_json::from_str(&stored).unwrap();
    assert!(outbox.queued_topics().eq([&Topic::Node(NodeId::B)]));
}

proptest! {
    /// Each message has a fixed answer for each of the three nodes, and a pause before the next message.
    #[test]
    fn exactly_the_messages_that_some_node_can_deliver_arrive_once(
        messages in prop::collection::vec((prop::array::uniform3(0..4_usize), 0..40_u32), 1..QUEUE_LEN_MAX)
    ) {
        let answers = [Answer::Accepts, Answer::Rejects, Answer::Fails, Answer::Hangs];
        let answer = |message: usize, relay: Option<NodeId>| {
            answers[messages[message].0[relay.map_or(0, NodeId::index)]]
        };
        let mut sender = Sender::default();
        for (message, (_, ticks)) in messages.iter().enumerate() {
            sender.outbox.push(message, Vec::new());
            sender.run(TICK * *ticks, answer);
        }
        sender.run(6 * BACKOFF_MAX, answer);
        let in_order = sender.delivered.iter().filter(|it| !it.is_late);
        prop_assert!(in_order.map(|it| it.message).is_sorted());
        let mut arrived = sender.arrived();
        arrived.sort_unstable();
        let deliverable = (0..messages.len()).filter(|message| messages[*message].0.contains(&0));
        prop_assert_eq!(&arrived, &Vec::from_iter(deliverable));
        prop_assert!(sender.outbox.queued() == 0 || sender.outbox.error().is_some());
    }
}
