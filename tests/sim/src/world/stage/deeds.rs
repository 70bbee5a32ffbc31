//! Carries out the faults and orders of a story. Faults join the plan when they begin, so that every checker knows them.

use replicator::types::{NodeId, ResourceId};
use twinblk_quorum::controller::{Automation, Input};

use crate::checkers::Violation;
use crate::clock::{MILLIS, SECS};
use crate::disk::Device;
use crate::net::{NetOptions, Path};
use crate::plan::{Blow, Fault, FaultWhat, all_wires};
use crate::rng::{Rng, Stream};
use crate::rows::deed::{Act, Deed};
use crate::rows::setup::NEVER;
use crate::world::backups::Image;
use crate::world::node::Arrival;
use crate::world::{Event, World};

/// How long a host is without power after `crash-at-each-write`: less than a grant, and more.
const DARK_FOR: [u64; 2] = [200 * MILLIS, SECS];

impl World {
    pub(super) fn do_deed(&mut self, text: &str, deed: &Deed) {
        let nr = (deed.fault.clone()).map(|what| self.begin_fault(what, NEVER.0));
        self.stage.open.push((text.to_owned(), nr, deed.act));
        if let Some(act) = deed.act {
            self.begin_act(act);
        }
        if deed.is_momentary() {
            self.end_deed(text);
        }
    }

    pub(super) fn end_deed(&mut self, text: &str) {
        let Some(at) = self.stage.open.iter().position(|it| it.0 == text) else {
            return self.fail(Violation::new("the table", "it has not begun".into()));
        };
        let (_, nr, act) = self.stage.open.remove(at);
        if let Some(act) = act {
            self.end_act(act);
        }
        if let Some(nr) = nr {
            self.fault_ends(nr);
        }
    }

    pub(super) fn heal_story(&mut self) {
        for (_, _, act) in core::mem::take(&mut self.stage.open) {
            act.into_iter().for_each(|act| self.end_act(act));
        }
        self.plan.options.safety = self.now;
        self.heal();
    }

    pub(super) fn begin_fault(&mut self, what: FaultWhat, length: u64) -> usize {
        let (at, nr) = (self.now, self.plan.faults.len());
        self.plan.faults.push(Fault { at, length, what });
        self.fault_begins(nr);
        nr
    }

    fn rng_of_next_fault(&self) -> Rng {
        Rng::keyed(
            self.plan.seed,
            Stream::Faults,
            self.plan.faults.len() as u64,
        )
    }

    fn begin_any_fault(&mut self, length_max: u64) {
        let mut rng = self.rng_of_next_fault();
        let (node, length) = (rng.pick(&NodeId::ALL), rng.between(0, length_max));
        let what = match rng.below(8) {
            0 => FaultWhat::StoreFull(node),
            1 => FaultWhat::StoreStall {
                node,
                extra: length / 4,
            },
            2 => FaultWhat::Cut(all_wires(|from, to| from != node && to != node)),
            3 => FaultWhat::Cut(all_wires(|from, _| from == node)),
            _ => rng
                .pick(&[Blow::Kill, Blow::Pause, Blow::Isolate, Blow::Mute])
                .on(node),
        };
        self.begin_fault(what, length);
    }

    fn begin_act(&mut self, act: Act) {
        match act {
            Act::Order(node, what) => self.stage.given[node.index()] = self.give(node, 0, what),
            Act::Move { from, live } => self.depart(0, from, live),
            Act::HandOver(from) => self.hand_over(from),
            Act::Announce(node) => self.announce_restart(node),
            Act::Suspend(node) => self.nodes[node.index()].clock.stop(self.now),
            Act::Load(node, _) => self.preempt(node),
            Act::Freeze(node) => {
                let frozen = Automation {
                    frozen: true,
                    ..Automation::default()
                };
                self.places[node.index()].automation = frozen;
                self.tell_controller(node, Input::Automation(frozen));
            }
            Act::Park(node) => self.set_parked(node, true),
            Act::Switch([least, most]) => {
                for node in NodeId::ALL {
                    let length = self.rng_of_next_fault().between(least, most);
                    self.begin_fault(Blow::Isolate.on(node), length);
                }
            }
            Act::AnyFault(most) => self.begin_any_fault(most),
            Act::ContinueGuest(node) => {
                if let Some(vm) = &mut self.domain(0, node).vm {
                    vm.is_frozen = false;
                }
            }
            Act::CrashGuest(node) => self.crash_guests(node),
            Act::Snapshot(node) => self.stage.guests[0].snapshot_on = Some(node),
            Act::Qemu(node, pid) => self.stage.writers.start(node, pid.into()),
            Act::DeliverAccepts => {
                for (to, bytes) in core::mem::take(&mut self.stage.held) {
                    let path = Path::Lan as u8;
                    self.send_to(to, 0, Arrival::Datagram { path, bytes });
                }
            }
            Act::BadSector(node) => self.spoil_unused_block(node),
            Act::NewDisks(node) => self.renew(node, true),
            Act::ForeignDisks(node) => self.name_foreign_disks(node),
            Act::BadNet { loss, jitter } => {
                let usual = self.plan.options.net;
                self.links.loss_per_mille = loss;
                self.wires.set_options(NetOptions {
                    delay_max: usual.delay_max + jitter,
                    loss_per_mille: loss,
                    ..usual
                });
            }
            // These count for as long as they are open.
            Act::Trouble(..) | Act::HoldAccepts(_) | Act::Exec(_) | Act::CrashAtEachWrite => {}
        }
    }

    fn end_act(&mut self, act: Act) {
        match act {
            Act::BadNet { .. } => {
                self.links.loss_per_mille = 0;
                self.wires.set_options(self.plan.options.net);
            }
            Act::Suspend(node) => self.wake(node),
            Act::Park(node) => self.set_parked(node, false),
            Act::Qemu(_, pid) => self.stage.writers.end(pid.into()),
            Act::Snapshot(_) => self.stage.guests[0].snapshot_on = None,
            Act::ForeignDisks(_) => {
                if let Some((node, own)) = self.stage.own_disks.take() {
                    self.kill(node);
                    let target = self.node(node);
                    target.take_image(own);
                    (target.exchanged.is_foreign, target.exchanged.is_refused) = (false, false);
                    self.schedule(MILLIS, Event::Start { node });
                }
            }
            _ => {}
        }
    }

    fn set_parked(&mut self, node: NodeId, is_parked: bool) {
        if let Some(process) = &mut self.node(node).process {
            twinblk_quorum::controller::set_parked(&mut process.controller, is_parked);
            self.tell_controller(node, Input::Tick);
        }
    }

    /// The node, which is off, finds disks that `create-md` has prepared for another resource.
    fn name_foreign_disks(&mut self, node: NodeId) {
        let own = (self.node(node)).take_image(Image::new(Device::new(), Device::new()));
        let resource = core::mem::replace(&mut self.resource, ResourceId::of_name("other"));
        self.create_replica(node, self.volume_blocks(), true);
        self.resource = resource;
        self.node(node).exchanged.is_foreign = true;
        self.stage.own_disks = Some((node, own));
    }

    /// If this event is the end of the operation that a crash is to meet, the power goes just before it.
    pub(super) fn crash_if_due(&mut self, event: &Event) {
        let (Event::JobEnds { node, .. }
        | Event::MetaEnds { node, .. }
        | Event::StoreEnds { node, .. }) = *event
        else {
            return;
        };
        let stage = &mut self.stage;
        if stage.has_crashed || !stage.has(|act| matches!(act, Act::CrashAtEachWrite)) {
            return;
        }
        if let Some(left) = stage.writes_to_crash.checked_sub(1) {
            stage.writes_to_crash = left;
            return;
        }
        stage.has_crashed = true;
        let length = DARK_FOR[usize::from(self.figures.events.is_multiple_of(2))];
        self.begin_fault(FaultWhat::Power(node), length);
    }
}
