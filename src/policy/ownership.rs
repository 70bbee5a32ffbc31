//! Decides which processes of a host may write to a resource's volumes.
//!
//! Two guests that mount the same filesystem destroy it, on both replicas at once. So does a guest whose page cache is
//! older than the data. For example, QEMU on host A loses its connection, the resource fails over to B where another
//! QEMU writes, and later it moves back. The first QEMU reconnects by itself, and must be refused: it is *stale*.
//!
//! A process *claims* a volume with its first connection. It keeps the claim until it disconnects cleanly or exits,
//! even if its connections break or the daemon restarts. A *mapped* block device of the host claims a volume too. It
//! excludes every other writer, and where a process would become stale, a device loses its claim.
//!
//! [`Ownership::holder`], [`guest_blocking_tool`] and [`Ownership::staleness`] are the decisions. The other
//! methods keep the claims up to date; those that return a `bool` say whether the claims have to be stored again.
//!
//! A *view* is the voters' numbered record of who is Primary. It is *lossy* if acknowledged writes may be missing (R17
//! in docs/dev/rules.md), and its *data generation* identifies the history of the data. A Secondary may *forward* a
//! process's I/O to the Primary. A volume's *place* is its index in the resource.
//!
//! Invariant: unless a resource is [`Sharing::Shareable`], at most one running guest with a claim that is not stale is
//! admitted to each of its volumes.

use replicator::types::{DataGeneration, NodeId, View, ViewCause, ViewNumber};

/// Programs that reconnect by themselves, and then rely on their cached state. Other clients make no claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// QEMU with a guest.
    Guest,
    /// A QEMU tool that re-exports the volume: `qemu-storage-daemon` or `qemu-nbd`.
    Storage,
}

/// A process of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its id.
    pub pid: i32,
    /// Its start time in clock ticks since boot, since ids are reused.
    pub began: u64,
    /// What it runs.
    pub program: Program,
}

/// What the host knows about its processes. Asked only about those that matter for a decision.
pub trait Processes {
    /// Whether the process has not ended.
    fn is_running(&self, process: Process) -> bool;
    /// Whether the process has a connection to the resource, served here or forwarded by this node.
    fn is_connected(&self, pid: i32) -> bool;
}

/// Whether several guests may write to one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// One guest for each volume.
    Exclusive,
    /// The guests coordinate their writes themselves.
    Shareable,
}

impl Sharing {
    /// Whether the process must be the only guest of its volume.
    pub fn excludes_others(self, process: Process) -> bool {
        self == Self::Exclusive && process.program == Program::Guest
    }
}

/// Why a process's cached state no longer matches the data on the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staleness {
    /// Acknowledged writes were lost since the process attached, and it believes them to be durable (R17). Or the
    /// resource was removed, and this is another one with the same name.
    LostWrites,
    /// The other node has served the volume since, perhaps to a guest that wrote: this process would overwrite the
    /// newer filesystem with its old state.
    ServedElsewhere,
}

/// How a process reaches the volume that it has claimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimState {
    /// This node serves the volume, or was the last one to serve it.
    Served,
    /// The other node serves the volume. The process is forwarded to it, or is being migrated from there.
    Forwarded,
    /// It must not get the volume back.
    Stale(Staleness),
}

impl ClaimState {
    /// Why the process must not get the volume back; `None` if it may.
    pub fn staleness(self) -> Option<Staleness> {
        match self {
            Self::Stale(staleness) => Some(staleness),
            Self::Served | Self::Forwarded => None,
        }
    }
}

/// A process that has a volume to write to, connected or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// Index of the volume in the resource, or [`Self::SOME_VOLUME`].
    pub place: usize,
    /// The process.
    pub process: Process,
    /// How it reaches the volume.
    pub state: ClaimState,
}

impl Claim {
    /// The place of a claim whose volume is unknown here, because the process is forwarded and only the Primary knows
    /// it.
    pub const SOME_VOLUME: usize = usize::MAX;

    fn is_of(&self, place: usize, pid: i32) -> bool {
        self.place == place && self.process.pid == pid
    }

    fn is_stale(&self) -> bool {
        self.state.staleness().is_some()
    }
}

/// The claims on the volumes of one resource, on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ownership {
    claims: Vec<Claim>,
    /// Places of the volumes that a device has.
    mapped: Vec<usize>,
    /// The view by which this node last began to serve.
    served_since: ViewNumber,
    generation: Option<DataGeneration>,
}

impl Ownership {
    /// The state after a restart of the daemon, from the claims, [`Self::served_since`] and [`Self::generation`] that
    /// its predecessor has stored.
    pub fn restored(
        mut claims: Vec<Claim>,
        served_since: ViewNumber,
        generation: Option<DataGeneration>,
    ) -> Self {
        for claim in &mut claims {
            // The restart has ended the forwarding. Meanwhile another process may have written to the volume on the
            // peer.
            if claim.state == ClaimState::Forwarded {
                claim.state = ClaimState::Stale(Staleness::ServedElsewhere);
            }
        }
        Self {
            claims,
            mapped: Vec::new(),
            served_since,
            generation,
        }
    }

    /// Places of the volumes on which a device has a claim.
    pub fn mapped(&self) -> &[usize] {
        &self.mapped
    }

    /// Gives a device the volume at `place`, or takes it away.
    pub fn set_mapped(&mut self, place: usize, is_mapped: bool) -> bool {
        let was_mapped = self.mapped.contains(&place);
        self.mapped.retain(|mapped| *mapped != place);
        self.mapped.extend(is_mapped.then_some(place));
        was_mapped != is_mapped
    }

    /// A running process whose claim keeps a device from being mapped to the volume at `place`. It counts whether or
    /// not it is connected, and even if the resource is shareable.
    pub fn writer(&self, place: usize, host: &impl Processes) -> Option<Process> {
        let claims = self.claims.iter().filter(|claim| !claim.is_stale());
        let own = claims.filter(|claim| [place, Claim::SOME_VOLUME].contains(&claim.place));
        own.map(|claim| claim.process)
            .find(|process| host.is_running(*process))
    }

    /// All claims, the oldest first. Some of their processes may have ended.
    pub fn claims(&self) -> &[Claim] {
        &self.claims
    }

    /// The view by which this node last began to serve.
    pub fn served_since(&self) -> ViewNumber {
        self.served_since
    }

    /// Data generation of that view.
    pub fn generation(&self) -> Option<DataGeneration> {
        self.generation
    }

    /// The guest that keeps `newcomer` from writing to the volume at `place`, if any. A stale guest blocks others only
    /// while it is still connected.
    pub fn holder(
        &self,
        place: usize,
        newcomer: Process,
        sharing: Sharing,
        host: &impl Processes,
    ) -> Option<Process> {
        if !sharing.excludes_others(newcomer) {
            return None;
        }
        let holds = |claim: &&Claim| {
            let other = claim.process;
            claim.place == place
                && other.pid != newcomer.pid
                && sharing.excludes_others(other)
                && (!claim.is_stale() || host.is_connected(other.pid))
                && host.is_running(other)
        };
        self.claims.iter().find(holds).map(|claim| claim.process)
    }

    /// Why the process must not attach to any volume of the resource; `None` if it may.
    pub fn staleness(&self, pid: i32, host: &impl Processes) -> Option<Staleness> {
        let mut own = self.claims.iter().filter(|claim| claim.process.pid == pid);
        let stale = own.find(|claim| claim.is_stale() && host.is_running(claim.process))?;
        stale.state.staleness()
    }

    /// Records a process that was admitted. One that has claimed the volume before keeps the state of that claim.
    pub fn claim(&mut self, claim: Claim, host: &impl Processes) -> bool {
        self.claims.retain(|known| host.is_running(known.process));
        let is_same = |known: &Claim| known.is_of(claim.place, claim.process.pid);
        let is_new = !self.claims.iter().any(is_same);
        if is_new {
            self.claims.push(claim);
        }
        is_new
    }

    /// Notes that the process gave the volume at `place` back. A claim on [`Claim::SOME_VOLUME`] stays: the process
    /// may have another volume that it has not used since it was forwarded.
    pub fn release(&mut self, place: usize, pid: i32) {
        self.claims.retain(|claim| !claim.is_of(place, pid));
    }

    /// On an operator's command, drops the claims of processes without a connection. Stale processes stay locked out.
    pub fn release_idle(&mut self, host: &impl Processes) {
        let is_releasable = |claim: &&Claim| !(claim.is_stale() && host.is_running(claim.process));
        let pids = self
            .claims
            .iter()
            .filter(is_releasable)
            .map(|claim| claim.process.pid);
        let idle: Vec<i32> = pids.filter(|pid| !host.is_connected(*pid)).collect();
        self.claims
            .retain(|claim| !idle.contains(&claim.process.pid));
    }

    /// Notes that this node begins to serve as Primary in `view`.
    pub fn note_activation(&mut self, view: &View) -> bool {
        self.served_since = view.number;
        let known = self.generation.replace(view.data_generation);
        let is_other_generation = known.is_some_and(|known| known != view.data_generation);
        for claim in &mut self.claims {
            claim.state = match claim.state {
                _ if view.lossy => ClaimState::Stale(Staleness::LostWrites),
                // A guest that was migrated here before its volume was.
                ClaimState::Forwarded => ClaimState::Served,
                ClaimState::Served if is_other_generation => {
                    ClaimState::Stale(Staleness::LostWrites)
                }
                state => state,
            };
        }
        let was_mapped = !self.mapped.is_empty();
        if view.lossy || is_other_generation {
            self.mapped.clear();
        }
        was_mapped || !self.claims.is_empty()
    }

    /// Notes which node is Primary. If that is the other node, the processes that this node has served become stale;
    /// forwarded ones started later, and do not. A view that is not newer than [`Self::served_since`] is ignored: it
    /// may be an old one that was loaded from disk.
    pub fn note_view(&mut self, view: &View, me: NodeId) -> bool {
        let is_elsewhere = view.primary != me && view.number > self.served_since;
        if !is_elsewhere {
            return false;
        }
        let was_mapped = !core::mem::take(&mut self.mapped).is_empty();
        self.make_stale(ClaimState::Served, Staleness::ServedElsewhere) || was_mapped
    }

    /// Notes that the other node has lost acknowledged writes ([`Loss::New`]). Processes that were forwarded to it
    /// believe those writes to be durable (R17), so they must not get the volume when it moves here either.
    pub fn note_loss_elsewhere(&mut self) -> bool {
        self.make_stale(ClaimState::Forwarded, Staleness::LostWrites)
    }

    /// Turns all claims in `state` into stale ones. Returns whether there were any.
    fn make_stale(&mut self, state: ClaimState, staleness: Staleness) -> bool {
        let mut has_changed = false;
        for claim in self.claims.iter_mut().filter(|claim| claim.state == state) {
            claim.state = ClaimState::Stale(staleness);
            has_changed = true;
        }
        has_changed
    }
}

/// The guest that keeps a tool, with a `pid` if it is local, from writing to the volume at `place`. Drops the claims
/// of guests that have ended, so that the next write need not ask about them.
pub fn guest_blocking_tool(
    ownership: &mut Ownership,
    place: usize,
    pid: Option<i32>,
    sharing: Sharing,
    host: &impl Processes,
) -> Option<Process> {
    let excludes = |claim: &Claim| {
        claim.place == place
            && Some(claim.process.pid) != pid
            && !claim.is_stale()
            && sharing.excludes_others(claim.process)
    };
    ownership
        .claims
        .retain(|claim| !excludes(claim) || host.is_running(claim.process));
    ownership
        .claims
        .iter()
        .find(|claim| excludes(claim))
        .map(|claim| claim.process)
}

/// Why processes that write through this node to the other one must be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Acknowledged writes may be lost, or the data are of another generation.
    New,
    /// The view is lossy only because the one before it was.
    Inherited,
}

/// Finds losses in the views that a node learns while it is not the Primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LossDetector {
    /// Newest known view that may lack acknowledged writes or belongs to another data generation.
    lossy_view: ViewNumber,
    /// Data generation of the last view.
    generation: Option<DataGeneration>,
}

impl LossDetector {
    /// The loss that `view` shows; reported once for each view.
    pub fn note_view(&mut self, view: &View) -> Option<Loss> {
        use ViewCause::{Claimed, Forced, Recovered, TookOver};
        // Another data generation may mean another resource under the same name; the processes know the old one.
        let known = self.generation.replace(view.data_generation);
        let is_other_generation = known.is_some_and(|known| known != view.data_generation);
        if !(view.lossy || is_other_generation) || view.number <= self.lossy_view {
            return None;
        }
        let before = core::mem::replace(&mut self.lossy_view, view.number);
        // A lossy view only repeats an earlier loss if it directly follows that view, and no node begins to serve by
        // it.
        let begins_to_serve = matches!(view.cause, Recovered | TookOver | Claimed | Forced);
        match !is_other_generation && view.number == before.next() && !begins_to_serve {
            true => Some(Loss::Inherited),
            false => Some(Loss::New),
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{InSync, VoterSet};

    use super::*;

    /// The ids of the processes that run, and of those that are connected.
    struct Host(&'static [i32], &'static [i32]);

    impl Processes for Host {
        fn is_running(&self, process: Process) -> bool {
            self.0.contains(&process.pid)
        }

        fn is_connected(&self, pid: i32) -> bool {
            self.1.contains(&pid)
        }
    }

    const IDLE: Host = Host(&[7, 8], &[]);
    const CONNECTED: Host = Host(&[7, 8], &[7]);
    const ENDED: Host = Host(&[8], &[]);

    fn guest(pid: i32) -> Process {
        Process {
            pid,
            began: 99,
            program: Program::Guest,
        }
    }

    fn view(number: u64, primary: NodeId, lossy: bool) -> View {
        View {
            number: ViewNumber(number),
            primary,
            in_sync: InSync::BOTH,
            data_generation: DataGeneration(1),
            replicas: [None, None],
            voters: VoterSet::default(),
            size_blocks: 1,
            held: false,
            lossy,
            forced: false,
            cause: ViewCause::Recovered,
        }
    }

    /// Node A serves by view 3, and `process` has claimed volume 0.
    fn claimed_by(process: Process, state: ClaimState) -> Ownership {
        let mut ownership = Ownership::default();
        ownership.note_activation(&view(3, NodeId::A, false));
        let claim = Claim {
            place: 0,
            process,
            state,
        };
        assert!(ownership.claim(claim, &IDLE));
        assert!(!ownership.claim(claim, &IDLE), "a second connection");
        ownership
    }

    fn holder(ownership: &Ownership, host: &Host) -> Option<Process> {
        ownership.holder(0, guest(8), Sharing::Exclusive, host)
    }

    #[test]
    fn only_guests_of_an_exclusive_volume_keep_each_other_out() {
        let mut ownership = claimed_by(guest(7), ClaimState::Served);
        assert_eq!(holder(&ownership, &IDLE), Some(guest(7)));
        assert_eq!(holder(&ownership, &ENDED), None);
        let storage = |pid| Process {
            program: Program::Storage,
            ..guest(pid)
        };
        for (place, newcomer, sharing) in [
            (0, guest(7), Sharing::Exclusive),
            (1, guest(8), Sharing::Exclusive),
            (0, guest(8), Sharing::Shareable),
            (0, storage(8), Sharing::Exclusive),
        ] {
            assert_eq!(ownership.holder(place, newcomer, sharing, &IDLE), None);
        }
        let of_storage = claimed_by(storage(7), ClaimState::Served);
        assert_eq!(holder(&of_storage, &CONNECTED), None);
        ownership.release(0, 7);
        assert_eq!(holder(&ownership, &IDLE), None);
    }

    #[test]
    fn a_stale_guest_is_locked_out_and_holds_the_volume_only_while_it_is_connected() {
        let mut ownership = claimed_by(guest(7), ClaimState::Served);
        assert!(!ownership.note_view(&view(2, NodeId::B, false), NodeId::A));
        assert!(ownership.note_view(&view(4, NodeId::B, false), NodeId::A));
        let stale = Some(Staleness::ServedElsewhere);
        assert_eq!(ownership.staleness(7, &IDLE), stale);
        assert_eq!(ownership.staleness(7, &ENDED), None);
        assert_eq!(holder(&ownership, &CONNECTED), Some(guest(7)));
        assert_eq!(holder(&ownership, &IDLE), None);
        ownership.release_idle(&IDLE);
        assert_eq!(ownership.staleness(7, &IDLE), stale);
    }

    #[test]
    fn a_device_loses_its_claim_when_others_may_have_written() {
        let after = |change: &dyn Fn(&mut Ownership) -> bool| {
            let mut ownership = Ownership::default();
            ownership.note_activation(&view(3, NodeId::A, false));
            assert!(ownership.set_mapped(1, true));
            let is_stored = change(&mut ownership);
            let is_mapped = ownership.mapped() == [1];
            assert!(is_mapped || is_stored);
            is_mapped
        };
        let other_generation = View {
            data_generation: DataGeneration(2),
            ..view(4, NodeId::A, false)
        };
        assert!(after(&|own| own.note_activation(&view(
            4,
            NodeId::A,
            false
        ))));
        assert!(after(
            &|own| own.note_view(&view(2, NodeId::B, false), NodeId::A)
        ));
        assert!(!after(
            &|own| own.note_view(&view(4, NodeId::B, false), NodeId::A)
        ));
        assert!(!after(&|own| own.note_activation(&view(
            4,
            NodeId::A,
            true
        ))));
        assert!(!after(&|own| own.note_activation(&other_generation)));
    }

    #[test]
    fn an_idle_process_keeps_a_device_out_until_it_ends_or_is_stale() {
        let mut ownership = claimed_by(guest(7), ClaimState::Served);
        assert_eq!(ownership.writer(0, &IDLE), Some(guest(7)));
        assert_eq!(ownership.writer(1, &IDLE), None);
        assert_eq!(ownership.writer(0, &ENDED), None);
        ownership.note_view(&view(4, NodeId::B, false), NodeId::A);
        assert_eq!(ownership.writer(0, &IDLE), None);
    }

    #[test]
    fn an_operator_frees_only_the_volumes_of_idle_guests() {
        let mut ownership = claimed_by(guest(7), ClaimState::Served);
        ownership.release_idle(&CONNECTED);
        assert_eq!(holder(&ownership, &IDLE), Some(guest(7)));
        ownership.release_idle(&IDLE);
        assert_eq!(holder(&ownership, &IDLE), None);
    }

    #[test]
    fn a_loss_on_the_other_node_makes_forwarded_guests_stale() {
        let mut detector = LossDetector::default();
        assert_eq!(detector.note_view(&view(4, NodeId::B, false)), None);
        let lossy = view(5, NodeId::B, true);
        assert_eq!(detector.note_view(&lossy), Some(Loss::New));
        assert_eq!(detector.note_view(&lossy), None);
        let added = View {
            cause: ViewCause::Added,
            ..view(6, NodeId::B, true)
        };
        assert_eq!(detector.note_view(&added), Some(Loss::Inherited));
        let other_generation = View {
            data_generation: DataGeneration(2),
            ..view(7, NodeId::B, false)
        };
        assert_eq!(detector.note_view(&other_generation), Some(Loss::New));

        let mut ownership = claimed_by(guest(7), ClaimState::Forwarded);
        assert!(ownership.note_loss_elsewhere());
        ownership.note_activation(&view(8, NodeId::A, false));
        assert_eq!(ownership.staleness(7, &IDLE), Some(Staleness::LostWrites));
    }
}
