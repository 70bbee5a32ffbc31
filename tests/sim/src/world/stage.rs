//! What the world has beyond a plan when it plays a story of the numbered scenarios (`rows.rs`). In all other runs the
//! stage is off, draws nothing and adds no event.
//!
//! | file | carries out |
//! |---|---|
//! | `director` | the steps of a story, and whether its facts hold |
//! | `deeds` | faults and orders |
//! | `founding` | a resource whose disks hold data before its first promotion |
//! | `gauges` | what facts are read from |
//! | `guests` | the production machine of each guest, and the checker that no guest runs twice |
//! | `guardians` | the production decision of each guardian, and the checkers of frozen guests |
//! | `hypervisor` | a model of hypervisor and watchdog |
//! | `hooks` | a model of the hooks `pre-promote` and `fence`, and of what ends a guest's wait for the other host |
//! | `writers` | guests that twinblk does not manage, and the checker that a volume has one writer |
//! | `machines` | a host that is suspended, or under full load |
//! | `departures` | `move`, with a guest that is shut down or migrated |
//! | `places` | moves that nobody orders: failback, a lost LAN, a guest that does not start |
//! | `restarts` | planned restarts of a daemon |
//! | `bare` | further resources, with production controllers and a model in place of engines |

mod bare;
mod deeds;
mod departures;
mod director;
mod founding;
mod gauges;
mod guardians;
mod guests;
mod hooks;
mod hypervisor;
mod machines;
mod places;
mod restarts;
mod writers;

use std::cell::Cell;
use std::rc::Rc;

use replicator::types::{NodeId, ResourceId};
use twinblk_policy::fencing::Witness;
use twinblk_quorum::controller::wire::message::Part;
use twinblk_quorum::controller::{
    Action, Command, Configured, ControllerEvent, ControllerSettings, Done, Input, OrderId,
    OrderRefusal, Timing,
};

use crate::clock::{MILLIS, SECS, SimTime, nanos};
use crate::plan::{Op, draw_op};
use crate::rng::{Rng, Stream};
use crate::rows::deed::{Act, Trouble};
use crate::rows::setup::Setup;

use super::backups::Image;
use super::{Event, World};

pub use director::{End, play};

const DATA_NODES: [NodeId; 2] = [NodeId::A, NodeId::B];
/// How often the places of resources are looked at.
const PLACES_EVERY: u64 = 200 * MILLIS;
/// Time that an order gets, in nanoseconds: more than a grant.
const ORDER_WITHIN: u64 = 5 * SECS;
/// Orders about further resources have numbers above this one.
const BARE_ORDERS: u64 = 1 << 32;

/// An event of the stage.
#[derive(Clone, Copy, Debug)]
pub(super) enum Turn {
    /// A client has a further request.
    Request,
    /// Guests, guardians and further resources go on.
    Tick,
    /// Nodes look whether a resource should move.
    Places,
    /// A voter store has written the records of further resources that it had begun.
    Stored { node: NodeId, life: u32 },
    /// A node has changed its record of the peer's restart.
    RestartRecorded {
        node: NodeId,
        life: u32,
        is_awaited: bool,
    },
    /// The daemon on a full host loses its processor.
    Preempt(NodeId),
    /// The process that lost it, if there was one, has it again.
    Dispatch { node: NodeId, life: Option<u32> },
}

/// An order, and its answer once that has come.
#[derive(Clone, Debug)]
struct Given {
    node: NodeId,
    order: OrderId,
    answer: Option<Result<Done, OrderRefusal>>,
}

/// What has happened so far; see `gauges.rs`.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    lapses: u64,
    boots: u64,
    resets: u64,
    moves: u64,
    /// Longest time in nanoseconds for which the processors of a guest stood still, and went on without a boot.
    pause_max: u64,
    /// Writes of the arbitrator's store for further resources.
    fsyncs: u64,
}

/// The state of all that. Resources have numbers: 0 is the one with engines.
#[derive(Debug, Default)]
pub(super) struct Stage {
    is_on: bool,
    setup: Setup,
    resources: Vec<ResourceId>,
    /// What has begun and not ended: its text, its number among the plan's faults, its act.
    open: Vec<(String, Option<usize>, Option<Act>)>,
    /// The last order of the story at each node.
    given: [Option<Given>; 3],
    orders: u64,
    /// The datagrams that were held back, each with its receiver.
    held: Vec<(NodeId, Vec<u8>)>,
    /// A node with the disks of another resource, and its own ones.
    own_disks: Option<(NodeId, Image)>,
    /// Number of writes that end before a host loses power in one.
    writes_to_crash: u64,
    has_crashed: bool,
    /// Until when the disk is busy that the arbitrators of several pairs share.
    shared_disk: Option<Rc<Cell<SimTime>>>,
    counts: Counts,
    guests: Vec<guests::Tenant>,
    hosts: [hypervisor::Host; 2],
    hooks: [hooks::Hooks; 2],
    departures: Vec<departures::Departure>,
    places: [places::Places; 2],
    bare: bare::Bare,
    writers: writers::Writers,
    /// Whether each node has recorded that it waits for its peer's restart.
    restart_records: [bool; 2],
}

impl Stage {
    /// Whether a story is played.
    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(super) fn reattaches(&self) -> bool {
        self.setup.reattach
    }

    /// The node on which this resource begins.
    fn home(&self, nr: usize) -> NodeId {
        let usual = DATA_NODES[if self.setup.spread { nr % 2 } else { 0 }];
        self.setup.data_on.filter(|_| nr == 0).unwrap_or(usual)
    }

    fn number_of(&self, resource: ResourceId) -> Option<usize> {
        self.resources.iter().position(|it| *it == resource)
    }

    fn has(&self, is_it: impl Fn(Act) -> bool) -> bool {
        self.open.iter().any(|(_, _, act)| act.is_some_and(&is_it))
    }

    fn has_trouble(&self, node: NodeId, trouble: Trouble) -> bool {
        self.has(|act| matches!(act, Act::Trouble(at, it) if (at, it) == (node, trouble)))
    }

    /// Whether the node's file names the disks of another resource.
    pub(super) fn has_foreign_disks(&self, node: NodeId) -> bool {
        self.own_disks.as_ref().is_some_and(|(at, _)| *at == node)
    }

    /// Gives a controller what the story adds: further resources, preferred nodes, another timing.
    pub(super) fn adjust(&self, settings: &mut ControllerSettings) {
        if !self.is_on {
            return;
        }
        if self.setup.fast_node == Some(settings.node) {
            (settings.timing, settings.answered) = (Timing::FAST, Timing::FAST);
        }
        if let Some(first) = settings.configured.pop() {
            let configured = |(nr, resource): (usize, &ResourceId)| Configured {
                resource: *resource,
                prefer: self.setup.failback.map(|_| self.home(nr)),
                ..first
            };
            settings.configured = self.resources.iter().enumerate().map(configured).collect();
        }
        settings.stored.extend(self.bare.stored(settings.node));
    }

    /// How long a write of this voter store waits for those of other pairs. It then has the disk for `takes`.
    pub(super) fn wait_for_disk(&self, node: NodeId, now: SimTime, takes: u64) -> u64 {
        let Some(disk) = self.shared_disk.as_ref().filter(|_| !node.is_data()) else {
            return 0;
        };
        let begins = disk.get().max(now);
        disk.set(begins.plus(takes));
        begins.0 - now.0
    }
}

impl World {
    fn set_stage(&mut self, setup: &Setup) {
        let further = (1..setup.resources).map(|nr| ResourceId::of_name(&format!("sim-{nr}")));
        let resources: Vec<_> = [self.resource].into_iter().chain(further).collect();
        let guests = resources.iter().filter(|_| setup.guests);
        self.stage = Stage {
            is_on: true,
            setup: setup.clone(),
            guests: guests.map(|_| guests::Tenant::default()).collect(),
            bare: bare::Bare::new(&resources[1..]),
            resources,
            ..Stage::default()
        };
        self.begin();
        self.put_old_data();
        for turn in [Turn::Request, Turn::Tick, Turn::Places] {
            self.schedule(MILLIS, Event::Stage(turn));
        }
    }

    /// Whether operators do only what a story says: from the first view until the heal.
    pub(super) fn follows_story(&self) -> bool {
        self.stage.is_on && !self.healed && self.writer.newest().is_some()
    }

    pub(super) fn stage_turn(&mut self, turn: Turn) {
        let again = match turn {
            Turn::Request if self.healed => return,
            Turn::Request => {
                let nr = self.plan.ops.len() as u64;
                self.add_request(draw_op(self.plan.seed, nr, &self.plan.options));
                Rng::keyed(self.plan.seed, Stream::Ops, nr << 32)
                    .below(2 * self.stage.setup.request_gap)
            }
            Turn::Tick => {
                self.tend_bare();
                self.tend_guests();
                self.tend_writers();
                DATA_NODES.into_iter().for_each(|it| self.tend_hooks(it));
                self.tend_departures();
                let beacons = DATA_NODES.map(|node| self.timing_of(node).beacon);
                nanos(beacons[0].min(beacons[1])) / 5
            }
            Turn::Places => {
                self.found_bare();
                for node in DATA_NODES {
                    self.look_for_newer_data(node);
                    self.tend_places(node);
                }
                PLACES_EVERY
            }
            Turn::Stored { node, life } => return self.bare_stored(node, life),
            Turn::RestartRecorded {
                node,
                life,
                is_awaited,
            } => return self.end_restart_record(node, life, is_awaited),
            Turn::Preempt(node) => return self.preempt(node),
            Turn::Dispatch { node, life } => return self.dispatch(node, life),
        };
        self.schedule(again, Event::Stage(turn));
    }

    fn add_request(&mut self, op: Op) {
        self.plan.ops.push(Op { at: self.now, ..op });
        let client = usize::try_from(op.client).expect("few clients");
        self.schedule(0, Event::Client(client));
    }

    fn timing_of(&self, node: NodeId) -> Timing {
        match self.stage.setup.fast_node == Some(node) {
            true => Timing::FAST,
            false => self.timing(),
        }
    }

    /// Whether the node's daemon lives and is not paused.
    fn is_running(&self, node: NodeId) -> bool {
        let target = &self.nodes[node.index()];
        target.process.is_some() && target.paused == 0
    }

    /// A daemon has started.
    pub(super) fn start_on_stage(&mut self, node: NodeId) {
        if !self.stage.is_on {
            return;
        }
        self.start_bare(node);
        if node.is_data() {
            self.recall_restarts(node);
            self.start_guests(node);
            self.start_places(node);
            self.start_hooks(node);
        }
    }

    /// Notes what a controller does, before it is carried out. Takes away what only the stage carries out.
    pub(super) fn show_to_stage(&mut self, node: NodeId, actions: &mut Vec<Action>) {
        if !self.stage.is_on {
            return;
        }
        if node.is_data() {
            self.show_to_guests(node, actions);
            actions
                .iter()
                .for_each(|it| self.stage.writers.note(node, it));
        }
        actions.retain(|action| !self.carry_on_stage(node, action));
    }

    /// Returns whether nothing is left to do.
    fn carry_on_stage(&mut self, node: NodeId, action: &Action) -> bool {
        match action {
            Action::Send { to, datagram } => {
                let accepts = datagram
                    .parts
                    .iter()
                    .any(|it| asks_for_vote(it, &datagram.parts));
                let holds = |act| matches!(act, Act::HoldAccepts(at) if at == node);
                let is_held = accepts && self.stage.has(holds);
                if is_held {
                    self.stage.held.push((*to, datagram.encode()));
                }
                is_held
            }
            Action::OrderDone { order, result } => {
                let moves = self.stage.departures.iter_mut().map(|it| &mut it.given);
                for given in self.stage.given.iter_mut().chain(moves).flatten() {
                    if (given.node, given.order) == (node, *order) {
                        given.answer = Some(result.clone());
                    }
                }
                let process = self.nodes[node.index()].process.as_ref();
                let what = process.and_then(|it| it.given.get(order));
                if result.is_ok() && what == Some(&Command::Fenced) {
                    self.note_dead(node, Witness::Operator);
                }
                order.0 > BARE_ORDERS
            }
            Action::Event(ControllerEvent::LeaseLapsed { .. }) => {
                self.stage.counts.lapses += 1;
                false
            }
            Action::Event(ControllerEvent::PeerRestart { is_awaited }) => {
                self.begin_restart_record(node, *is_awaited);
                true
            }
            _ => self.carry_bare(node, action),
        }
    }

    /// Gives an order about a resource; `None` if the daemon is down.
    fn give(&mut self, node: NodeId, nr: usize, what: Command) -> Option<Given> {
        let within = core::time::Duration::from_nanos(ORDER_WITHIN);
        let mut order = OrderId(self.node(node).process.as_ref()?.orders + 1);
        if nr == 0 {
            self.order_within(node, what, within);
        } else {
            self.stage.orders += 1;
            order = OrderId(BARE_ORDERS + self.stage.orders);
            let input = Input::Order {
                order,
                resource: self.stage.resources[nr],
                what,
                deadline: self.local_now(node).plus(within),
            };
            self.tell_controller(node, input);
        }
        Some(Given {
            node,
            order,
            answer: None,
        })
    }
}

/// Whether `part` is the Accept of a round under way. Beacons repeat that of a view that is decided, beside the view.
fn asks_for_vote(part: &Part, all: &[Part]) -> bool {
    let &Part::Accept { resource, view, .. } = part else {
        return false;
    };
    !all.contains(&Part::Learned { resource, view })
}
