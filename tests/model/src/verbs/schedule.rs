//! What each round does, as a function of the seed and its number. Pure.

use std::ops::Range;

use clap::ValueEnum;
use testkit::Random;

use crate::verbs::model::{Action, KINDS, Kind, Power, Verb, World};

/// One round in this many is a scenario that random pairs would seldom produce.
const SCENARIO_EVERY: usize = 5;

#[derive(Clone, Debug)]
pub(crate) enum Round {
    /// One verb or two, disturbed.
    Race(Vec<Kind>, Disturbance),
    /// A file of a backup is damaged before the verb.
    DamagedBackup(Kind),
    /// A block of one replica is damaged before the verb.
    DamagedBlock(Kind),
    /// The verb must work while the other host is dead.
    Alone(Kind),
    /// A file that does not fit the replicas is applied.
    WrongFile,
    /// A value is set with which no daemon could start.
    Unstartable,
    /// A resource that has backups is removed, and created again under its name.
    ReusedName,
    /// The verb runs while the state directory of one host is full.
    FullState(Kind),
    /// `stop --force` begins while this verb runs.
    ForcedStop(Kind),
    /// Something happens to the guest, which must then still move and fail over.
    Lifecycle(Change),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Power(Power, Role),
    Edit(Role),
    Undefine(Role),
    Rename(Role),
    Transport,
    /// From a backup, into its resource.
    Restore,
    /// It then returns from a backup.
    Delete,
}

/// The host on which `virsh` is typed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Primary,
    Secondary,
}

/// The kinds of round other than a pair of verbs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Scenario {
    HalfWritten,
    DamagedBackup,
    DamagedBlock,
    Alone,
    WrongFile,
    Unstartable,
    ReusedName,
    FullState,
    ForcedStop,
    Virsh,
    Rename,
    Transport,
    RestoreGuest,
    DeleteGuest,
}

impl Scenario {
    fn needs_guest(self) -> bool {
        matches!(
            self,
            Self::ForcedStop
                | Self::Virsh
                | Self::Rename
                | Self::Transport
                | Self::RestoreGuest
                | Self::DeleteGuest
        )
    }
}

impl Round {
    pub(crate) fn scenario(&self) -> Option<Scenario> {
        Some(match self {
            Self::Race(kinds, _) if kinds.len() > 1 => return None,
            Self::Race(..) => Scenario::HalfWritten,
            Self::DamagedBackup(_) => Scenario::DamagedBackup,
            Self::DamagedBlock(_) => Scenario::DamagedBlock,
            Self::Alone(_) => Scenario::Alone,
            Self::WrongFile => Scenario::WrongFile,
            Self::Unstartable => Scenario::Unstartable,
            Self::ReusedName => Scenario::ReusedName,
            Self::FullState(_) => Scenario::FullState,
            Self::ForcedStop(_) => Scenario::ForcedStop,
            Self::Lifecycle(Change::Power(..) | Change::Edit(_) | Change::Undefine(_)) => {
                Scenario::Virsh
            }
            Self::Lifecycle(Change::Rename(_)) => Scenario::Rename,
            Self::Lifecycle(Change::Transport) => Scenario::Transport,
            Self::Lifecycle(Change::Restore) => Scenario::RestoreGuest,
            Self::Lifecycle(Change::Delete) => Scenario::DeleteGuest,
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Disturbance {
    /// When the second verb begins.
    pub(crate) moment: Moment,
    /// The first verb is stopped meanwhile, as by Ctrl-Z.
    pub(crate) suspends: bool,
    pub(crate) fault: Option<Fault>,
    /// When the fault strikes, in the time of the second verb.
    pub(crate) fault_moment: Moment,
    /// The fault hits the host of the first verb, not its peer.
    pub(crate) is_local: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Moment {
    /// Of the time that the verb usually takes.
    Percent(u64),
    /// When a disk of the resource changes.
    FirstWrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    KillCommand,
    InterruptCommand,
    HangUp,
    /// The daemon is killed, and started at once.
    KillDaemon,
    /// The daemon gets SIGTERM.
    RestartDaemon,
    /// The daemon is stopped until its peer serves alone.
    StallDaemon,
    /// All processes of the host die. It boots once its peer serves alone.
    CrashHost,
    CrashBoth,
    LoseRootDisk,
    ReplaceHost,
}

impl Fault {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    pub(crate) fn wipes(self) -> bool {
        matches!(self, Self::LoseRootDisk | Self::ReplaceHost)
    }
}

/// The ordered pairs of verbs that a run draws from.
pub(crate) struct Deck {
    pairs: Vec<[Kind; 2]>,
    has_scenarios: bool,
    pub(crate) has_guest: bool,
    /// Unless this is empty, each round is one of these.
    only: Vec<Scenario>,
}

impl Deck {
    /// If verbs are `wanted`, each round has one of them, and `virsh` takes part only if it is among them.
    pub(crate) fn new(wanted: &[Kind], has_guest: bool) -> Self {
        let kinds = || {
            KINDS
                .iter()
                .copied()
                .filter(|it| has_guest || !it.needs_guest())
                .filter(|it| *it != Kind::Virsh || wanted.is_empty() || wanted.contains(it))
        };
        let all = kinds().flat_map(|first| kinds().map(move |second| [first, second]));
        let is_wanted =
            |pair: &[Kind; 2]| wanted.is_empty() || pair.iter().any(|it| wanted.contains(it));
        Self {
            pairs: all.filter(is_wanted).collect(),
            has_scenarios: wanted.is_empty(),
            has_guest,
            only: Vec::new(),
        }
    }

    /// A deck of these scenarios alone, if there are any.
    pub(crate) fn only(self, scenarios: &[Scenario]) -> Self {
        let only = scenarios.to_vec();
        Self { only, ..self }
    }

    fn len(&self) -> usize {
        self.pairs.len()
    }

    /// Whether its verbs or scenarios need the guest that it leaves out.
    pub(crate) fn lacks_guest(&self) -> bool {
        self.pairs.is_empty() || !self.has_guest && self.only.iter().any(|it| it.needs_guest())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.has_scenarios && self.only.is_empty() && self.len() == KINDS.len().pow(2)
    }
}

/// The random choices of one round.
pub(crate) struct Dice {
    random: Random,
    serial: u64,
}

impl Dice {
    pub(crate) fn new(seed: u64, round: usize) -> Self {
        Self {
            random: Random::new(Random::first(Random::first(seed) ^ round as u64)),
            serial: round as u64 * 1000,
        }
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.random.index(limit)
    }

    fn within(&mut self, range: &Range<usize>) -> usize {
        range.start + self.below(range.len())
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items = Vec::from_iter(items);
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }

    /// A new number for a stamp or a name. Its thousands are the round.
    pub(crate) fn unique(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(crate) fn moment(&mut self) -> Moment {
        Moment::Percent(self.random.below(110).saturating_sub(15))
    }

    /// Every ordered pair of verbs has its turn before one has a second.
    pub(crate) fn round(&mut self, deck: &Deck, seed: u64, round: usize) -> Round {
        let turn = match deck.has_scenarios {
            _ if !deck.only.is_empty() => return self.scenario(deck, round),
            true if round.is_multiple_of(SCENARIO_EVERY) => {
                return self.scenario(deck, round / SCENARIO_EVERY);
            }
            true => round - round / SCENARIO_EVERY - 1,
            false => round,
        };
        let pairs = deck.len();
        let mut order = Vec::from_iter(0..pairs);
        let shuffle = Random::first(seed ^ ((turn / pairs) as u64) << 32);
        order.sort_by_cached_key(|&it| Random::first(shuffle ^ it as u64));
        let pair = order[turn % pairs];
        let [first, second] = deck.pairs[pair];
        // Beside `node replace`, a second lost host could be the one with the only data.
        let is_survivable =
            |fault: &Fault| !fault.wipes() || ![first, second].contains(&Kind::NodeReplace);
        let moment = match first {
            // So that each pair is sure to overlap.
            _ if (turn / pairs + pair).is_multiple_of(3) => Moment::Percent(0),
            Kind::Rollback | Kind::Restore | Kind::Resize if self.one_in(2) => Moment::FirstWrite,
            _ => self.moment(),
        };
        let disturbance = Disturbance {
            moment,
            suspends: self.one_in(3),
            fault: self
                .pick(Fault::all().filter(is_survivable))
                .filter(|_| self.one_in(3)),
            fault_moment: if self.one_in(2) {
                Moment::Percent(0)
            } else {
                self.moment()
            },
            is_local: self.one_in(2),
        };
        Round::Race(vec![first, second], disturbance)
    }

    /// Whether the subject of the round is the resource with the guest. A scenario needs one that it can overwrite.
    pub(crate) fn is_about_guest(&mut self, round: &Round) -> bool {
        match round {
            Round::Race(kinds, _) if kinds.iter().any(|it| it.needs_guest()) => true,
            Round::Race(kinds, _) if kinds.contains(&Kind::Move) => !self.one_in(4),
            Round::Race(kinds, _) => kinds.len() > 1 && self.one_in(2),
            Round::FullState(kind) => kind.needs_guest() || kind.holds() || *kind == Kind::Move,
            _ => round.scenario().is_some_and(Scenario::needs_guest),
        }
    }

    fn scenario(&mut self, deck: &Deck, number: usize) -> Round {
        // `node replace` begins with an empty state directory, and a client's write needs none.
        let mut verbs = KINDS.to_vec();
        verbs.retain(|it| !matches!(it, Kind::NodeReplace | Kind::Write) && !it.needs_guest());
        let mut any_verb = || self.pick(verbs.clone()).unwrap_or(Kind::Move);
        let [first, second, third, fourth] = [(); 4].map(|()| any_verb());
        let of_guest = |kind, other| if deck.has_guest { kind } else { other };
        let half_written = |kind, fault, is_local| {
            let disturbance = Disturbance {
                moment: Moment::FirstWrite,
                suspends: true,
                fault,
                fault_moment: Moment::Percent(0),
                is_local,
            };
            Round::Race(vec![kind], disturbance)
        };
        let mut all = vec![
            half_written(Kind::Restore, Some(Fault::LoseRootDisk), true),
            Round::DamagedBackup(Kind::Prune),
            Round::DamagedBlock(Kind::Backup),
            Round::DamagedBlock(Kind::Restore),
            Round::WrongFile,
            half_written(Kind::Rollback, self.pick(Fault::all()), self.one_in(2)),
            Round::Alone(Kind::Restore),
            Round::DamagedBackup(Kind::Backup),
            Round::DamagedBlock(Kind::Rollback),
            half_written(Kind::Restore, self.pick(Fault::all()), self.one_in(2)),
            Round::DamagedBlock(Kind::SnapshotCreate),
            Round::DamagedBackup(Kind::Restore),
            Round::Alone(Kind::Backup),
            Round::FullState(of_guest(Kind::Start, first)),
            Round::Unstartable,
            Round::ReusedName,
            Round::FullState(second),
            Round::FullState(of_guest(Kind::Stop, third)),
            Round::Unstartable,
            Round::ReusedName,
            Round::FullState(fourth),
            Round::Alone(Kind::SnapshotCreate),
            Round::Alone(Kind::Rollback),
        ];
        if deck.has_guest {
            // Spread out, so that a cluster's later rounds meet what they leave.
            for (index, round) in guest_scenarios().enumerate() {
                all.insert(2 * index + 1, round);
            }
        }
        let is_wanted = |it: Scenario| deck.only.is_empty() || deck.only.contains(&it);
        all.retain(|it| it.scenario().is_some_and(is_wanted));
        all[number % all.len()].clone()
    }

    /// Writes to both ends of a volume and in between, and zeroes a block.
    pub(crate) fn scribble(&mut self, volume: u64, range: &Range<usize>) -> Verb {
        let places = [
            range.start,
            self.within(range),
            self.within(range),
            range.end - 1,
        ];
        let mut blocks = Vec::from(places.map(|it| (it, self.unique())));
        blocks[self.below(places.len())].1 = 0;
        Verb::Write { volume, blocks }
    }

    /// An action of this kind on the resource `subject`; `None` if the world has nothing for it to act on.
    pub(crate) fn action(
        &mut self,
        kind: Kind,
        world: &World,
        subject: &str,
        next_volume: u64,
    ) -> Option<Action> {
        let (host, unique) = (self.below(2), self.unique());
        // Two verbs of a round compete for a new name half of the time.
        let new = format!("r{}", unique.next_multiple_of(2));
        let resource = world.resources.get(subject);
        let volumes = || resource.into_iter().flat_map(|it| &it.volumes);
        let volume = self.pick(volumes().map(|(&number, it)| (number, it.image.writable())));
        let snapshot = self.pick(resource.into_iter().flat_map(|it| it.whole_snapshots()));
        let snapshot = snapshot.map(|(name, content)| (name.clone(), content.clone()));
        let verb = match kind {
            Kind::Write => volume.map(|(volume, range)| Verb::Write {
                volume,
                blocks: vec![(self.within(&range), unique)],
            })?,
            Kind::Resize => volume.map(|(volume, range)| Verb::Resize {
                volume,
                blocks: range.end + 1 + self.below(40),
            })?,
            Kind::VolumeAdd => Verb::VolumeAdd {
                volume: next_volume,
                blocks: 32 << self.below(2),
                identity: unique,
            },
            Kind::VolumeDel => Verb::VolumeDel {
                volume: *self.pick(volumes().skip(1))?.0,
            },
            Kind::SnapshotCreate => Verb::SnapshotCreate {
                name: format!("s{unique}"),
            },
            Kind::SnapshotRemove => Verb::SnapshotRemove { name: snapshot?.0 },
            Kind::Rollback => snapshot.map(|(name, content)| Verb::Rollback { name, content })?,
            Kind::Clone => snapshot.map(|(name, content)| Verb::Clone { name, content, new })?,
            Kind::Backup => Verb::Backup {
                full: self.one_in(6),
                keep: self.pick(1..4).filter(|_| self.one_in(3)),
            },
            Kind::Prune => Verb::Prune {
                keep: self.pick(1..world.directories.get(subject)?.backups.len())?,
            },
            Kind::Restore => {
                let backup = self.pick(&world.directories.get(subject)?.backups)?;
                Verb::Restore {
                    number: backup.number?,
                    content: backup.content.clone(),
                }
            }
            Kind::Apply => Verb::Apply {
                priority: unique % 1_000_000,
                force: false,
            },
            Kind::Move => Verb::Move { to: host },
            Kind::Create => {
                let blocks = 272 + usize::from(unique % 2 == 0);
                return Some(Action::new(host, &new, Verb::Create { blocks }));
            }
            Kind::Remove => Verb::Remove,
            Kind::ReplaceDisk => Verb::ReplaceDisk,
            // Long enough that nothing fails back.
            Kind::Set => Verb::Set {
                seconds: 3600 + unique % 10_000,
            },
            Kind::Start => Verb::Start,
            Kind::Stop => Verb::Stop {
                force: self.one_in(6),
            },
            Kind::Virsh => Verb::Virsh(self.pick([Power::Start, Power::Destroy])?),
            Kind::Drain => Verb::Drain {
                node: self.below(2),
            },
            Kind::ClusterStop => Verb::ClusterStop,
            Kind::NodeReplace => Verb::NodeReplace {
                node: self.below(2),
            },
        };
        Some(Action::new(host, subject, verb))
    }
}

fn guest_scenarios() -> impl Iterator<Item = Round> {
    let changes = [Role::Primary, Role::Secondary].map(|role| {
        [
            Change::Rename(role),
            Change::Power(Power::Start, role),
            Change::Delete,
            Change::Edit(role),
            Change::Transport,
            Change::Undefine(role),
        ]
    });
    let further = [
        Change::Power(Power::Destroy, Role::Primary),
        Change::Rename(Role::Primary),
        Change::Restore,
    ];
    let stops = [Kind::Start, Kind::Stop, Kind::Move, Kind::Backup].map(Round::ForcedStop);
    changes
        .into_iter()
        .flatten()
        .chain(further)
        .map(Round::Lifecycle)
        .chain(stops)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::verbs::tally::LONG_RUN;

    #[test]
    fn a_short_run_has_every_scenario_and_a_deck_of_one_has_no_other() {
        let scenarios = |deck: Deck| {
            let rounds = (0..200).map(|it| Dice::new(7, it).round(&deck, 7, it));
            Vec::from_iter(BTreeSet::from_iter(rounds.filter_map(|it| it.scenario())))
        };
        let mut all = Scenario::value_variants().to_vec();
        assert_eq!(scenarios(Deck::new(&[], true)), all);
        all.retain(|it| !it.needs_guest());
        assert_eq!(scenarios(Deck::new(&[], false)), all);
        for &one in Scenario::value_variants() {
            assert_eq!(scenarios(Deck::new(&[], true).only(&[one])), [one]);
        }
    }

    #[test]
    fn a_long_run_starts_every_pair_at_the_same_instant() {
        let deck = Deck::new(&[], true);
        let pairs = (0..LONG_RUN).filter_map(|it| match Dice::new(7, it).round(&deck, 7, it) {
            Round::Race(
                kinds,
                Disturbance {
                    moment: Moment::Percent(0),
                    ..
                },
            ) => Some(kinds),
            _ => None,
        });
        assert_eq!(BTreeSet::from_iter(pairs).len(), KINDS.len().pow(2));
    }
}
