//! Tests the memory limit of a host that can run only some of its guests (virtual machines). `Room` reserves memory in
//! order of priority, and a guest that does not fit is blocked until memory is free. `Crowd` has three guests and
//! memory for one; each guest has its own `Host` harness, although all share one `Room`.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state.

use replicator::types::ResourceId;

use super::*;
use crate::guests::footprint::Footprint;

/// Guests of 4 units each, the most important one first.
struct Crowd {
    room: Room,
    hosts: Vec<Host>,
}

const EACH: u64 = 4;

fn id(nr: usize) -> ResourceId {
    ResourceId(nr.try_into().unwrap())
}

/// The least important one first.
fn tenants(hosts: &mut [Host]) -> Vec<Tenant<'_>> {
    let all = hosts.iter_mut().enumerate().rev();
    let all = all.map(|(nr, host)| Tenant {
        resource: id(nr),
        priority: nr.try_into().unwrap(),
        memory_bytes: EACH,
        footprint: Footprint {
            growth_bytes: EACH,
            is_arriving: true,
        },
        guest: &mut host.guest,
    });
    all.collect()
}

impl Crowd {
    /// Three guests are due, and there is room for one.
    fn new() -> Self {
        let hosts = [0; 3].map(|_: u8| Host::primary(PrimaryChange::Planned));
        let mut crowd = Self {
            room: Room::new(Some(2 * EACH - 1)),
            hosts: hosts.into(),
        };
        assert_eq!(crowd.settle(), ["running", "blocked", "blocked"]);
        crowd
    }

    /// Shares out memory and answers orders as the daemon does, without advancing time, until no order is pending.
    /// Returns the guests' states.
    fn settle(&mut self) -> Vec<&'static str> {
        for _ in 0..10 {
            self.room.distribute_memory(&mut tenants(&mut self.hosts));
            for (nr, host) in self.hosts.iter_mut().enumerate() {
                host.wait(Duration::ZERO);
                let Some((_, order)) = host.asked else {
                    continue;
                };
                let result = match order {
                    GuestAction::Create => self.room.claim(id(nr), EACH).map_err(Fault::NoRoom),
                    _ => Ok(()),
                };
                host.answers_with(order, result);
            }
        }
        assert!(self.hosts.iter().all(|host| host.asked.is_none()));
        let states = self.hosts.iter().map(|host| host.guest.state().word());
        states.collect()
    }
}

#[test]
fn room_that_becomes_free_goes_at_once_to_the_most_important_guest() {
    let mut crowd = Crowd::new();
    crowd.hosts[0].ends(Ended::ByHand);
    assert_eq!(crowd.settle(), ["off", "running", "blocked"]);
    crowd.hosts[1].ends(Ended::ByHand);
    assert_eq!(crowd.settle(), ["off", "off", "running"]);
}

#[test]
fn a_guest_that_crashes_keeps_its_room() {
    let mut crowd = Crowd::new();
    crowd.hosts[0].ends(Ended::Crashed);
    assert_eq!(crowd.settle()[1..], ["blocked", "blocked"]);
    crowd.hosts[0].wait(10 * SECOND);
    assert_eq!(crowd.settle(), ["running", "blocked", "blocked"]);
}

#[test]
fn a_frozen_node_gives_free_room_to_nobody() {
    let mut crowd = Crowd::new();
    for host in &mut crowd.hosts {
        host.guest.set_automation_frozen(true);
    }
    crowd.hosts[0].ends(Ended::ByHand);
    assert_eq!(crowd.settle(), ["off", "blocked", "blocked"]);
}

/// If the guest kept the memory, it would be retried without back-off for as long as it fits.
#[test]
fn a_guest_that_gets_room_and_fails_for_another_reason_leaves_it_to_the_next() {
    let mut crowd = Crowd::new();
    crowd.hosts[0].ends(Ended::ByHand);
    crowd.hosts[0].answers(GuestAction::Look);
    crowd.room.distribute_memory(&mut tenants(&mut crowd.hosts));
    crowd.hosts[1].wait(Duration::ZERO);
    let fault = Fault::Said("no such bridge".to_owned());
    crowd.hosts[1].answers_with(GuestAction::Create, Err(fault));
    assert_eq!(crowd.settle(), ["off", "blocked", "running"]);
}

#[test]
fn room_does_not_hurry_a_guest_whose_hypervisor_is_away() {
    let mut crowd = Crowd::new();
    crowd.hosts[0].ends(Ended::ByHand);
    crowd.hosts[0].answers(GuestAction::Look);
    crowd.room.distribute_memory(&mut tenants(&mut crowd.hosts));
    let host = &mut crowd.hosts[1];
    host.wait(Duration::ZERO);
    let Some((order, GuestAction::Create)) = host.asked.take() else {
        panic!("it has room");
    };
    let away = Fault::Said("no connection".to_owned());
    let seen = Seen {
        domain: Err(away.clone()),
        ..host.seen()
    };
    host.tell(|guest, now, out| guest.handle_done(now, order, Err(away), seen, out));
    assert!(!host.guest.is_waiting_for_memory());
}

/// A drain moves the next resource before the guest of the previous one has started.
#[test]
fn a_guest_that_is_due_counts_against_one_more() {
    let mut hosts = [Host::primary(PrimaryChange::Unplanned), Host::new(true)];
    let room = Room::new(Some(2 * EACH - 1));
    assert_eq!(room.shortage(id(1), EACH), None);
    let planned = room.planned(&tenants(&mut hosts));
    let shortage = Shortage {
        is_measured: false,
        needed_bytes: EACH,
        free_bytes: EACH - 1,
    };
    assert_eq!(planned.shortage(id(1), EACH), Some(shortage));
    assert_eq!(planned.shortage(id(1), EACH - 1), None);
    assert_eq!(Room::new(None).shortage(id(1), u64::MAX), None);
}

#[test]
fn without_a_limit_guests_that_start_together_share_the_available_memory() {
    let mut crowd = Crowd {
        room: Room::new(None),
        hosts: [0; 3]
            .map(|_: u8| Host::primary(PrimaryChange::Planned))
            .into(),
    };
    crowd.room.set_available(Some(2 * EACH - 1));
    assert_eq!(crowd.settle(), ["running", "blocked", "blocked"]);
    crowd.room.set_available(Some(2 * EACH));
    assert_eq!(crowd.settle(), ["running", "running", "blocked"]);
}

#[test]
fn a_guest_that_last_ran_here_always_starts_and_goes_before_those_that_arrive() {
    let mut hosts = [0; 2].map(|_: u8| Host::primary(PrimaryChange::Planned));
    let mut tenants = tenants(&mut hosts);
    let (own, arriving) = (tenants[0].resource, tenants[1].resource);
    tenants[0].footprint.is_arriving = false;
    for available_bytes in [0, EACH] {
        let mut room = Room::new(None);
        room.set_available(Some(available_bytes));
        room.distribute_memory(&mut tenants);
        assert!(room.claim(arriving, EACH).is_err());
        assert_eq!(room.claim(own, EACH), Ok(()));
    }
}

/// The threads that start the guests claim their memory at the same time, in any order.
#[test]
fn of_guests_with_one_priority_the_first_gets_the_room_whoever_claims_it_first() {
    let mut hosts = [0; 2].map(|_: u8| Host::primary(PrimaryChange::Planned));
    let mut tenants = tenants(&mut hosts);
    for tenant in &mut tenants {
        tenant.priority = 0;
    }
    let mut room = Room::new(Some(2 * EACH - 1));
    room.distribute_memory(&mut tenants);
    assert!(room.claim(tenants[1].resource, EACH).is_err());
    assert_eq!(room.claim(tenants[0].resource, EACH), Ok(()));
}
