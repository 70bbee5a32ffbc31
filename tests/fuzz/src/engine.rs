//! A live engine, and an authenticated peer that sends anything in any order.
//!
//! The input of [`session`] is a stream of frames, whose checksums are corrected; that of [`messages`] is a list of
//! valid messages. Before them the peer may send a proper greeting. Whatever it sends: nothing panics, this side's
//! metadata can still be opened, no guest is answered twice, and while this side serves, only the writes of its own
//! guests reach its disk. A Secondary serves no guest, and writes only what a Primary has sent (`secondary.rs`).

// SPDX-License-Identifier: MIT OR Apache-2.0

mod secondary;
mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use replicator::engine::{
    Action, AdminRequest, AttachRequest, DiskCommand, DiskReply, Engine, EngineConfig, GuestKind,
    GuestRequest, Input, KnownReplicas, MetaRequest,
};
use replicator::meta::{Loader, NewReplica, PAGE_LEN, ReplicaState, Superblock, format};
use replicator::protocol::{Decoded, Hello, Message, ReplicaClaim, WriteId, decode};
use replicator::types::{
    Activation, AheadTerms, Ballot, BlockCount, BlockIndex, BlockRange, ByteLen, ByteOffset,
    CommittedView, DataGeneration, InSync, Instant, NodeId, Payload, Places, QuorumEvidence,
    ReplicaId, ReplicationProtocol, RequestId, ResourceId, ResyncRate, SessionId, View, ViewCause,
    ViewNumber, VolumeId, VolumeRow, VoterId, VoterSet,
};

use crate::peer::make_checksums_right;
pub use steps::messages;

const RESOURCE: ResourceId = ResourceId(1);
const SESSION: SessionId = SessionId(9);
const BLOCKS: u64 = 64;
/// Blocks that guests write.
const WRITTEN: u64 = 4;
const WRITTEN_LEN: usize = 4 * PAGE_LEN;
/// Every byte that guests write.
const WRITTEN_BYTE: u8 = 7;
const VIEW: ViewNumber = ViewNumber(3);
const LINEAGE: DataGeneration = DataGeneration(5);
/// Most inputs and completions of one run: a peer that keeps an engine busy for ever is a bug.
const STEPS_MAX: usize = 100_000;

/// Fuzzes an engine: one byte of choices, then what the peer sends.
pub fn session(data: &[u8]) {
    let Some((choice, bytes)) = data.split_first() else {
        return;
    };
    let mut stream = bytes.to_vec();
    make_checksums_right(&mut stream);
    let serves = choice & 1 != 0;
    let mut host = Host::new(serves, choice & 2 != 0);
    host.step(Input::LinkUp { session: SESSION });
    if choice & 4 == 0 {
        host.hear(Message::Hello(Box::new(greeting(serves, choice & 2 != 0))));
    }
    if serves {
        host.ask();
    }
    let mut rest = stream.as_slice();
    while let Ok(Decoded::Frame { frame, len }) = decode(rest) {
        host.hear(frame.message);
        rest = &rest[len..];
    }
    host.wait();
    host.check();
}

/// The greeting of a proper peer.
fn greeting(we_serve: bool, marked: bool) -> Hello {
    Hello {
        node: NodeId::B,
        resource: RESOURCE,
        volume: VolumeId(0),
        replica: Some(ReplicaClaim {
            replica: ReplicaId(2),
            data_generation: Some(LINEAGE),
            size_blocks: BLOCKS,
            blank: false,
            zero_proven: false,
            bitmap_base: Some(ReplicaId(1)),
            dirty_blocks: u64::from(marked),
            marks_are_coarse: marked,
            inconsistent: false,
            lost_volatile: false,
        }),
        view: VIEW,
        in_sync: InSync::BOTH,
        active: (!we_serve).then_some(VIEW),
        seal: ViewNumber::NONE,
        boot_id: 7,
        incarnation: 7,
        protocol: ReplicationProtocol::C,
        defers_resync: false,
        unmaps: Places::ALL,
    }
}

fn view(primary: NodeId) -> View {
    View {
        number: VIEW,
        primary,
        in_sync: InSync::BOTH,
        data_generation: LINEAGE,
        replicas: [Some(ReplicaId(1)), Some(ReplicaId(2))],
        voters: VoterSet([1, 2, 3].map(|id| Some(VoterId(id)))),
        size_blocks: BLOCKS,
        held: false,
        lossy: false,
        forced: false,
        cause: ViewCause::Recovered,
    }
}

/// An engine with its disks, which answer at once.
struct Host {
    engine: Engine,
    now: Instant,
    session: SessionId,
    serves: bool,
    meta: BTreeMap<u64, [u8; PAGE_LEN]>,
    meta_len: ByteLen,
    waiting: VecDeque<Input>,
    steps: usize,
    /// How many requests guests have made.
    requests: u64,
    answered: BTreeSet<u64>,
    /// The writes that this side has sent to the peer.
    sent: Vec<WriteId>,
    /// Everything that this side has asked the peer for, by the id that the answer must have.
    asked: Vec<(u64, BlockRange)>,
    received: secondary::Sent,
}

impl Host {
    fn new(serves: bool, marked: bool) -> Self {
        let superblock = Superblock {
            state: ReplicaState::InSync { since: VIEW },
            data_generation: Some(LINEAGE),
            bitmap_base: Some(ReplicaId(2)),
            last_view: VIEW,
            unwritten_bits_set: marked,
            ..Superblock::blank(NewReplica {
                resource: RESOURCE,
                volume: VolumeId(0),
                node: NodeId::A,
                replica: ReplicaId(1),
                size: BlockCount(BLOCKS),
                al_slots: 4,
                zero_proven: false,
            })
        };
        let plan = format(&superblock).expect("a valid size");
        let engine = Engine::new(EngineConfig {
            node: NodeId::A,
            resource: RESOURCE,
            volume: VolumeId(0),
            row: VolumeRow::only(VolumeId(0)),
            boot_id: 1,
            incarnation: 1,
            timeout: Duration::from_secs(2),
            disk_timeout: Some(Duration::from_secs(5)),
            protocol: ReplicationProtocol::C,
            ahead: AheadTerms::default(),
            error_without_quorum: false,
            checksum_first: marked,
            resync_rate: ResyncRate::Unlimited,
            guest_latency_target: Duration::from_millis(10),
        });
        let mut host = Self {
            engine,
            now: Instant::ZERO.plus(Duration::from_secs(1)),
            session: SESSION,
            serves,
            meta: BTreeMap::new(),
            meta_len: plan.zero.len(),
            waiting: VecDeque::new(),
            steps: 0,
            requests: 0,
            answered: BTreeSet::new(),
            sent: Vec::new(),
            asked: Vec::new(),
            received: secondary::Sent::default(),
        };
        for page in plan.pages {
            host.write_page(page.offset, &page.bytes);
        }
        host.attach();
        host
    }

    fn attach(&mut self) {
        let primary = if self.serves { NodeId::A } else { NodeId::B };
        let view = view(primary);
        let request = AttachRequest {
            devices: Vec::new(),
            reverting: false,
            filled: false,
            device_len: BlockCount(BLOCKS).bytes(),
            meta_len: self.meta_len,
            boot_id: 1,
            marked_failed: false,
            known: KnownReplicas::of(NodeId::A, Some(ReplicaId(1)), Some(&view)),
            seal: ViewNumber::NONE,
        };
        self.step(Input::Admin(AdminRequest::Attach(Box::new(request))));
        if !self.serves {
            return self.step(Input::Learned(Box::new(view)));
        }
        let evidence = QuorumEvidence {
            ballot: Ballot {
                round: 1,
                node: NodeId::A.raw(),
                incarnation: 1,
            },
            accepted_by: view.voters.0,
        };
        let committed = CommittedView::prove(view, evidence).expect("all of them accepted");
        let activation = Activation::of(committed, NodeId::A).expect("it is the Primary");
        self.step(Input::Activate(Box::new(activation)));
        let until = self.now.plus(Duration::from_secs(3600));
        self.step(Input::Lease { until });
    }

    /// Guests write, read and flush.
    fn ask(&mut self) {
        let at = ByteOffset(0);
        let payload: Payload = vec![WRITTEN_BYTE; WRITTEN_LEN].into();
        let kinds = [
            GuestKind::Write {
                offset: at,
                payload,
                fua: false,
            },
            GuestKind::Read {
                offset: at,
                len: ByteLen(512),
            },
            GuestKind::Flush,
        ];
        for kind in kinds {
            self.requests += 1;
            let request = RequestId(self.requests);
            self.step(Input::Guest(GuestRequest { request, kind }));
        }
    }

    /// Delivers a message. A small number in an acknowledgement stands for one of the writes that were sent, since no
    /// fuzzer guesses their real ids.
    fn hear(&mut self, mut message: Message) {
        if let Message::WriteAck { write, .. } | Message::ReceiveAck { write } = &mut message {
            let nr = usize::try_from(write.0).unwrap_or(usize::MAX);
            *write = self.sent.get(nr).copied().unwrap_or(*write);
        }
        self.receive(message);
    }

    fn receive(&mut self, message: Message) {
        self.now = self.now.plus(Duration::from_millis(1));
        self.step(Input::Received {
            session: self.session,
            message,
        });
    }

    /// Lets time pass without any message.
    fn wait(&mut self) {
        for _ in 0..20 {
            self.pass();
        }
    }

    /// Lets time pass until the engine has something to do.
    fn pass(&mut self) {
        if let Some(deadline) = self.engine.next_deadline() {
            self.now = self.now.max(deadline);
            self.step(Input::Tick);
        }
    }

    fn step(&mut self, input: Input) {
        match &input {
            Input::LinkUp { .. } => self.received.begin_session(),
            Input::Received { message, .. } => self.received.note(message),
            _ => {}
        }
        self.waiting.push_back(input);
        while let Some(input) = self.waiting.pop_front() {
            self.steps += 1;
            assert!(self.steps < STEPS_MAX, "it goes in circles");
            let mut out = Vec::new();
            self.engine.handle(self.now, input, &mut out);
            out.into_iter().for_each(|action| self.carry_out(action));
        }
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Disk { op, command } => {
                let result = Ok(self.disk(command));
                self.waiting.push_back(Input::DiskDone { op, result });
            }
            Action::Meta { op, request } => {
                let result = Ok(self.metadata(request));
                self.waiting.push_back(Input::MetaDone { op, result });
            }
            Action::Mark { op, .. } => {
                self.waiting
                    .push_back(Input::MarkDone { op, result: Ok(()) });
            }
            Action::Complete { request, result } => {
                assert!(
                    self.serves || result.is_err(),
                    "a Secondary serves {request:?}"
                );
                assert!(
                    self.answered.insert(request.0),
                    "{request:?} is answered twice"
                );
            }
            Action::Send { message, .. } => self.note_sent(&message),
            Action::CloseLink { .. } | Action::DropClients | Action::Event(_) => {}
        }
    }

    fn note_sent(&mut self, message: &Message) {
        let asked = match message {
            Message::Data { write, range, .. } => {
                self.sent.push(*write);
                (write.0, *range)
            }
            Message::ReadRequest { read, range } => (read.0, *range),
            Message::ResyncRequest { id, range, .. }
            | Message::VerifyRequest { id, range, .. }
            | Message::Grow { id, range, .. } => (id.0, *range),
            Message::Barrier { epoch } => {
                (epoch.0, BlockRange::new(BlockIndex(0), BlockCount(WRITTEN)))
            }
            _ => return,
        };
        self.asked.push(asked);
    }

    fn disk(&self, command: DiskCommand) -> DiskReply {
        let wrote = |range: BlockRange, payload: Option<&Payload>| {
            assert!(range.end().0 <= BLOCKS, "{range:?} is beyond the device");
            let own = range.end().0 <= WRITTEN;
            assert!(
                !self.serves || own,
                "the peer made the Primary write {range:?}"
            );
            if !self.serves {
                self.received.assert_has(range, payload);
            }
            DiskReply::Done
        };
        match command {
            DiskCommand::Read(range) => {
                assert!(range.end().0 <= BLOCKS, "{range:?} is beyond the device");
                let len = usize::try_from(range.len().0).expect("small");
                DiskReply::Data(vec![0; len].into())
            }
            DiskCommand::Flush => DiskReply::Done,
            DiskCommand::Write { range, payload } => {
                let is_own = payload.iter().all(|byte| *byte == WRITTEN_BYTE);
                assert!(
                    !self.serves || is_own,
                    "the peer's bytes reached the Primary's disk"
                );
                wrote(range, Some(&payload))
            }
            DiskCommand::Zeroes { range, .. } => wrote(range, None),
        }
    }

    fn metadata(&mut self, request: MetaRequest) -> DiskReply {
        match request {
            MetaRequest::Read { offset, len } => DiskReply::Data(self.read(offset, len).into()),
            MetaRequest::Write(pages) => {
                for page in pages {
                    self.write_page(page.offset, &page.bytes);
                }
                DiskReply::Done
            }
        }
    }

    fn write_page(&mut self, offset: ByteOffset, bytes: &[u8]) {
        let bytes = bytes.try_into().expect("pages are 4 KiB");
        self.meta.insert(offset.0, bytes);
    }

    fn read(&self, offset: ByteOffset, len: ByteLen) -> Vec<u8> {
        let offsets = (offset.0..offset.0 + len.0).step_by(PAGE_LEN);
        let page = |offset| self.meta.get(&offset).copied().unwrap_or([0; PAGE_LEN]);
        offsets.flat_map(page).collect()
    }

    /// The metadata can be opened after a restart, whatever the peer has sent.
    fn check(&self) {
        let mut loader = Loader::new(self.meta_len);
        while let Some(range) = loader.next_read() {
            loader.feed(&self.read(range.offset(), range.len()));
        }
        let opened = loader.finish().expect("metadata that can be opened");
        assert_eq!(opened.superblock.current().replica, ReplicaId(1));
    }
}

// `cargo xtask test` leaves out `engine::tests` in every package, so this module has another name.
#[cfg(test)]
mod pair_tests {
    use replicator::protocol::{DataKind, WriteTerms};
    use replicator::types::ReplicationState;

    use super::*;

    /// The target must fuzz a pair that works, not two replicas that refuse each other.
    #[test]
    fn a_peer_that_does_its_part_has_the_guests_answered() {
        let mut host = Host::new(true, false);
        host.step(Input::LinkUp { session: SESSION });
        host.hear(Message::Hello(Box::new(greeting(true, false))));
        host.ask();
        let state = host.engine.snapshot().replication;
        assert_eq!(state, ReplicationState::Established);
        assert!(host.answered.is_empty(), "{:?}", host.answered);
        host.hear(Message::WriteAck {
            write: WriteId(0),
            took: Duration::ZERO,
        });
        assert!(host.answered.contains(&1), "{:?}", host.answered);
    }

    /// A Secondary that has met its Primary.
    fn secondary() -> Host {
        let mut host = Host::new(false, false);
        host.step(Input::LinkUp { session: SESSION });
        host.hear(Message::Hello(Box::new(greeting(false, false))));
        host
    }

    fn write_of_peer() -> Message {
        Message::Data {
            write: WriteId(1),
            range: BlockRange::new(BlockIndex(8), BlockCount(1)),
            kind: DataKind::Write(vec![9; PAGE_LEN].into()),
            terms: WriteTerms {
                fua: false,
                protocol: ReplicationProtocol::C,
                after_earlier: false,
            },
        }
    }

    #[test]
    fn a_secondary_may_write_what_its_primary_sends() {
        secondary().hear(write_of_peer());
    }

    #[test]
    #[should_panic(expected = "what no Primary has sent")]
    fn a_write_for_a_peer_that_has_not_greeted_would_be_noticed() {
        let mut host = secondary();
        host.received.begin_session();
        host.hear(write_of_peer());
    }
}
