//! Tests the records of *operations* (administrative tasks such as a resize or a restore): which ones exclude each
//! other, how their records change, and how two nodes merge them.
//!
//! The first tests check the conflict table and single scenarios. The property test at the end drives a [`Pair`] of
//! simulated nodes through random [`Event`]s, such as starts, kills, failovers and the replacement of a host. After
//! each event, no conflicting operations may run, and the Primary must know exactly which volumes are half written. In
//! the end both nodes must have the same records.
//!
//! A record belongs to the node that runs the operation. Its list of half-written (*incomplete*) volumes locks them
//! against clients, and follows the data instead: a node keeps its own list (`Authority::Own`) while it gets no data from
//! its peer, takes the Primary's (`Peer`) once it is in sync, and otherwise keeps both (`Both`). `covers` tells whether
//! the peer already lists all of this node's incomplete volumes. `Change::TakeOver` closes the interrupted operations
//! that a new one resumes.

use proptest::prelude::*;
use proptest::sample::select;
use twinblk_api::{
    TaskChange as Change, TaskKind as Kind, TaskRecord, TaskState as State, Undo, UndoAction,
};

use super::exclusion::{conflicts, incomplete_volumes_record, obstacle, scratch_resource};
use super::lifecycle::{
    HISTORY_MAX, apply, awaits_goal, begin, finish, forget, interrupt, prune, repeated,
};
use super::merge::{Authority, covers, merge};

const NODES: [&str; 2] = ["a", "b"];

/// Each kind, and which of the kinds in this order it excludes.
const TABLE: [(&str, &str); 20] = [
    ("create", "xxxxxxxxxxxxxxxxxx.x"),
    ("remove", "xxxxxxxxxxxxxxxxxx.x"),
    ("resize", "xxxxxxxxxxxxxxxxxx.x"),
    ("volume-add", "xxxxxxxxxxxxxxxxxx.x"),
    ("volume-del", "xxxxxxxxxxxxxxxxxx.x"),
    ("protect", "xxxxxxxxxxxxxxxxxx.x"),
    ("release", "xxxxxxxxxxxxxxxxxx.x"),
    ("of-a-later-version", "xxxxxxxxxxxxxxxxxx.x"),
    ("replace-disk", "xxxxxxxxxxxxxxxxxx.x"),
    ("undo-resync", "xxxxxxxxxxxxxxxxxx.x"),
    ("rollback", "xxxxxxxxxxxxxxxx.x.."),
    ("restore", "xxxxxxxxxxxxxxxx.x.."),
    ("snapshot", "xxxxxxxxxxxx........"),
    ("snapshot-remove", "xxxxxxxxxxxx..x....."),
    ("clone", "xxxxxxxxxxxx.x......"),
    ("backup", "xxxxxxxxxxxx........"),
    ("apply", "xxxxxxxxxx.........."),
    ("move", "xxxxxxxxxxxx........"),
    ("cleanup", "...................."),
    ("replace-node", "xxxxxxxxxx.........x"),
];

fn operation(id: usize, node: usize, kind: &str, resource: &str) -> TaskRecord {
    let kind: Kind = serde_json::from_value(kind.into()).unwrap();
    let mut record = TaskRecord::new(kind, resource);
    (record.id, record.node) = (id.to_string(), NODES[node].to_owned());
    record
}

#[test]
fn the_table_applies_to_one_resource_and_to_different_processes() {
    for (kind, row) in TABLE {
        for ((other, _), cell) in TABLE.iter().zip(row.chars()) {
            let (mut one, mut two) = (operation(1, 0, kind, "r"), operation(2, 0, other, "r"));
            assert_eq!(one.kind.word(), kind);
            assert_eq!(conflicts(&one, &two), cell == 'x', "{kind} {other}");
            assert!(!conflicts(&one, &operation(2, 0, other, "s")));
            (one.pid, two.pid) = (Some(7), Some(7));
            assert!(!conflicts(&one, &two));
        }
    }
}

#[test]
fn qualify_excludes_only_another_run_and_owns_its_resource_while_it_owes_the_removal() {
    let mut qualify = operation(0, 0, "qualify", "scratch");
    for (kind, _) in TABLE {
        for resource in ["scratch", ""] {
            assert!(!conflicts(&qualify, &operation(1, 1, kind, resource)));
        }
    }
    assert!(conflicts(&qualify, &operation(1, 1, "qualify", "scratch")));
    assert_eq!(scratch_resource(&[qualify.clone()]), None);
    qualify.undo.push(Undo::new(UndoAction::Recover, "scratch"));
    assert_eq!(scratch_resource(&[qualify]), Some("scratch"));
}

#[test]
fn history_is_bounded_and_a_lock_lasts_until_its_resource_is_removed() {
    let mut records = vec![operation(0, 0, "restore", "r")];
    apply(&mut records, "0", &Change::Incomplete(vec![1]), 0);
    for id in 1..3 * HISTORY_MAX {
        interrupt(&mut records, |_| true);
        begin(&mut records, operation(id, 0, "resize", "r"));
        prune(&mut records, "a");
    }
    assert_eq!(records.len(), HISTORY_MAX + 2);
    interrupt(&mut records, |_| true);
    assert!(obstacle(&operation(999, 0, "volume-del", "r"), &records, &[]).is_some());
    let stale = records.clone();
    forget(&mut records, "r");
    assert!(
        !merge("a", &records, &stale, |_| Authority::Own)
            .iter()
            .any(TaskRecord::is_unfinished)
    );
}

#[test]
fn a_half_done_change_outlives_its_host_but_a_pruned_one_does_not_return() {
    let mut copy = vec![operation(0, 0, "resize", "r")];
    apply(&mut copy, "0", &Change::Step("extend".to_owned()), 0);
    let survivor = merge("b", &copy, &[], |_| Authority::Own);
    assert!(survivor[0].is_interrupted());
    assert_eq!(merge("a", &[], &copy, |_| Authority::Both), survivor);
    let later = Vec::from_iter((1..=HISTORY_MAX).map(|id| operation(id, 0, "backup", "r")));
    assert_eq!(merge("b", &copy, &later, |_| Authority::Own), later);
}

#[test]
fn an_interrupted_removal_cannot_be_resumed_on_the_next_resource_with_its_name() {
    let mut records = vec![
        operation(0, 0, "remove", "r"),
        operation(1, 0, "remove", "s"),
    ];
    interrupt(&mut records, |_| true);
    forget(&mut records, "r");
    assert!(records[0].is_interrupted());
    begin(&mut records, operation(2, 1, "create", "r"));
    apply(&mut records, "2", &Change::TakeOver, 0);
    assert!(!records[0].is_unfinished() && records[1].is_interrupted());
}

#[test]
fn a_paused_or_frozen_guest_does_not_wait_for_a_backup() {
    let mut records = vec![operation(0, 0, "backup", "r")];
    let [thaw, recover] =
        [UndoAction::Thaw, UndoAction::Recover].map(|action| Undo::new(action, "web"));
    records[0].undo = vec![thaw.clone(), recover.clone()];
    interrupt(&mut records, |_| true);
    begin(&mut records, operation(1, 0, "backup", "r"));
    apply(&mut records, "1", &Change::TakeOver, 0);
    assert!(records[0].undo == [thaw] && records[1].undo == [recover]);
    let mut protect = operation(2, 0, "protect", "r");
    protect.is_recovery = true;
    assert_eq!(obstacle(&protect, &records, &[]), None);
}

#[derive(Clone, Debug)]
enum Event {
    Start(&'static str),
    /// The operation that is starting reads the peer's lists, or decides on what it has read.
    Advance,
    Write(Vec<u16>),
    End,
    Kill,
    Merge,
    Failover,
    /// The Secondary loses its state directory.
    Replace,
}

fn events() -> impl Strategy<Value = Vec<(usize, Event)>> {
    let event = prop_oneof![
        2 => select(TABLE.map(|row| row.0).to_vec()).prop_map(Event::Start),
        2 => Just(Event::Start("restore")),
        8 => Just(Event::Advance),
        3 => prop::sample::subsequence(vec![0, 1, 2], 0..=2).prop_map(Event::Write),
        6 => select(vec![Event::End, Event::Kill, Event::Merge, Event::Failover, Event::Replace]),
    ];
    prop::collection::vec((0..2_usize, event), 0..120)
}

#[derive(Default)]
struct Pair {
    records: [Vec<TaskRecord>; 2],
    starting: [Vec<TaskRecord>; 2],
    read: [Option<Vec<TaskRecord>>; 2],
    primary: usize,
    half_written: Vec<u16>,
}

impl Pair {
    fn pull(&mut self, node: usize, of_secondary: Authority) {
        let authority = if node == self.primary {
            Authority::Own
        } else {
            of_secondary
        };
        self.records[node] = merge(
            NODES[node],
            &self.records[node],
            &self.records[1 - node],
            |_| authority,
        );
    }

    fn running(&self, node: usize) -> impl Iterator<Item = &TaskRecord> {
        self.records[node]
            .iter()
            .filter(move |record| record.is_running() && record.node == NODES[node])
    }

    fn handle(&mut self, nr: usize, node: usize, event: Event) {
        let own = self.running(node).next().map(|record| record.id.clone());
        match (event, own) {
            (Event::Start(kind), _) if self.starting[node].is_empty() => {
                self.starting[node].push(operation(nr, node, kind, "r"))
            }
            (Event::Advance, _) if !self.starting[node].is_empty() => self.advance(node),
            (Event::Write(volumes), Some(id)) if node == self.primary => {
                for change in [Change::TakeOver, Change::Incomplete(volumes.clone())] {
                    apply(&mut self.records[node], &id, &change, 0);
                }
                self.half_written = volumes;
            }
            (Event::End, Some(id)) => apply(
                &mut self.records[node],
                &id,
                &Change::End(State::Done, None),
                0,
            ),
            (Event::Kill, Some(id)) => interrupt(&mut self.records[node], |record| record.id == id),
            (Event::Merge, _) => {
                let before = self.records[node].clone();
                self.pull(node, Authority::Both);
                assert!(
                    covers(&self.records[node], &before, "r"),
                    "a replica that lags stays locked"
                );
                assert!(covers(
                    &self.records[node],
                    &self.records[self.primary],
                    "r"
                ));
            }
            (Event::Failover, _) => {
                self.pull(node, Authority::Peer);
                self.primary = node;
            }
            (Event::Replace, _) if node != self.primary => {
                (self.records[node], self.starting[node], self.read[node]) = Default::default();
            }
            _ => {}
        }
    }

    fn advance(&mut self, node: usize) {
        let Some(theirs) = self.read[node].take() else {
            self.read[node] = Some(self.starting[1 - node].clone());
            return self.pull(node, Authority::Both);
        };
        let new = self.starting[node].remove(0);
        if obstacle(&new, &self.records[node], &theirs).is_none() {
            begin(&mut self.records[node], new);
        }
    }

    fn check_invariants(&self) {
        let running: Vec<_> = self.running(0).chain(self.running(1)).collect();
        for (nr, one) in running.iter().enumerate() {
            assert!(
                !running[..nr].iter().any(|other| conflicts(one, other)),
                "{running:#?}"
            );
        }
        let lock = incomplete_volumes_record(&self.records[self.primary], "r");
        assert_eq!(
            lock.map(|record| record.incomplete.clone())
                .unwrap_or_default(),
            self.half_written
        );
    }
}

proptest! {
    #[test]
    fn two_nodes_exclude_each_other_lock_what_is_half_written_and_converge(events in events()) {
        let mut pair = Pair::default();
        for (nr, (node, event)) in events.into_iter().enumerate() {
            pair.handle(nr, node, event);
            pair.check_invariants();
        }
        for node in [0, 1, 0, 1] {
            interrupt(&mut pair.records[node], |record| record.node == NODES[node]);
            pair.pull(node, Authority::Peer);
        }
        pair.records.iter_mut().for_each(|all| all.sort_by_key(|record| record.id.clone()));
        prop_assert_eq!(&pair.records[0], &pair.records[1]);
        // Whatever was interrupted, there is a way out.
        for kind in ["restore", "rollback", "remove", "move", "replace-disk"] {
            prop_assert_eq!(obstacle(&operation(999, 0, kind, "r"), &pair.records[0], &[]), None);
        }
    }
}

#[test]
fn a_task_that_either_host_finds_finished_is_repeated_once_on_either() {
    let mut again = TaskRecord::new(Kind::VolumeAdd, "r");
    again.node = "a".to_owned();
    let mut killed = again.clone();
    (killed.id, killed.state) = ("1".to_owned(), State::Interrupted);
    killed.data.insert("volume".to_owned(), "2".to_owned());
    let mut copy = killed.clone();
    copy.undo.push(Undo::new(UndoAction::Resume, "7"));
    assert!(awaits_goal(&killed) && !awaits_goal(&copy));
    copy.undo.clear();
    finish(&mut copy, Some(0));
    again.node = "b".to_owned();

    let mut records = merge("a", &[killed], &[copy], |_| Authority::Own);
    assert!(!records[0].is_unfinished() && repeated(&records, &again).is_some());
    let mut next_day = again.clone();
    next_day.started_unix_millis = 86_400_000;
    assert!(repeated(&records, &next_day).is_none());
    begin(&mut records, again.clone());
    apply(&mut records, "", &Change::End(State::Done, None), 0);
    assert!(repeated(&records, &again).is_none());
}
