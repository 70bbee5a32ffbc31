//! Persists which local processes may write to a resource's volumes, for `twinadm` commands and for the next daemon
//! process.
//!
//! Such a record is a *claim*. It keeps a second guest off a volume even while the first has no connection, as QEMU's
//! own image lock does for files and devices. Readers, further connections of the same process and clients on other
//! hosts are not affected. The I/O-free [`Ownership`] makes the decisions; this file adds the look-ups in `/proc` and
//! the owners' file, `.NAME.guests` beside the resource's socket.
//!
//! That file has `KEYWORD VALUE` lines, then one `PLACE PID START-TIME [STATE]` line for each claim. The *place* is the
//! volume's position in the resource. A process is *passed on* if this node forwards its connection to the Primary, and
//! *stale* if its cached data no longer matches the volume.

use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use replicator::types::{DataGeneration, ViewNumber, VolumePlace};

use super::process::{ClientProcess, is_running};
use twinblk_os::state_file;
use twinblk_policy::ownership::{
    Claim, ClaimState, Ownership, Process, Processes, Sharing, Staleness, guest_blocking_tool,
};

/// The processes that have a resource's volumes to write to, connected or not: after a restart of the daemon, QEMU
/// reconnects only with the guest's next request.
#[derive(Debug)]
pub(super) struct VolumeOwners {
    ownership: Ownership,
    /// The processes of its claims, with their names.
    processes: Vec<ClientProcess>,
    /// File from which the daemon restores the claims after a restart. Removing it frees the volumes of all guests
    /// without a connection. That is needed because QEMU sends no disconnect for a disk that is unplugged while it is
    /// reconnecting.
    file: PathBuf,
    /// The file was written, so if it is missing, somebody has removed it.
    is_written: bool,
}

/// The processes of this host; the function says whether one is connected.
struct Host<F>(F);

impl<F: Fn(i32) -> bool> Processes for Host<F> {
    fn is_running(&self, process: Process) -> bool {
        is_running(process.pid, process.began)
    }

    fn is_connected(&self, pid: i32) -> bool {
        self.0(pid)
    }
}

/// For decisions that do not ask about connections.
const HOST_WITHOUT_CLIENTS: Host<fn(i32) -> bool> = Host(|_| false);

/// A claim as parsed from the owners' file. `began` is the process's start time, which guards against a reused pid.
struct RecordedClaim {
    place: usize,
    pid: i32,
    began: u64,
    state: ClaimState,
}

/// Keywords of the owners' file.
const SERVED_SINCE: &str = "served-since";
const GENERATION: &str = "data-generation";
const MAPPED: &str = "mapped";
const PASSED_ON: &str = "passed-on";
const LOST: &str = "lost";
const ELSEWHERE: &str = "elsewhere";

impl VolumeOwners {
    /// Restores the processes that the previous daemon process let in and that still run, from a file beside the
    /// resource's socket.
    fn of(socket: &Path) -> Self {
        let file = owners_file(socket);
        let found = fs::read_to_string(&file);
        let is_written = found.is_ok();
        let text = found.unwrap_or_default();
        let running = parse_claims(&text).filter_map(|it| {
            let process = ClientProcess::of(it.pid).filter(|own| own.id().began == it.began)?;
            let claim = Claim {
                place: it.place,
                process: process.id(),
                state: it.state,
            };
            Some((claim, process))
        });
        let (claims, processes) = running.unzip();
        let served_since = header(&text, SERVED_SINCE).map_or(ViewNumber::NONE, ViewNumber);
        let generation = header(&text, GENERATION).map(DataGeneration);
        let mut ownership = Ownership::restored(claims, served_since, generation);
        for place in text.lines().filter_map(|line| header(line, MAPPED)) {
            ownership.set_mapped(place, true);
        }
        Self {
            ownership,
            processes,
            file,
            is_written,
        }
    }

    /// Like [`Self::of`], but also rewrites the file with the restored state, since commands read it.
    pub(super) fn restored(socket: &Path) -> Self {
        let mut owners = Self::of(socket);
        if owners.is_written {
            owners.save();
        }
        owners
    }

    pub(super) fn file(&self) -> &Path {
        &self.file
    }

    /// The process whose claim keeps `newcomer` from writing to the volume at `place`.
    pub(super) fn holder(
        &self,
        place: usize,
        newcomer: Process,
        sharing: Sharing,
        is_connected: impl Fn(i32) -> bool,
    ) -> Option<Process> {
        self.ownership
            .holder(place, newcomer, sharing, &Host(is_connected))
    }

    /// The guest whose claim keeps the tool with process id `pid` from writing to the volume at `place`.
    pub(super) fn guest_blocking_tool(
        &mut self,
        place: usize,
        pid: Option<i32>,
        sharing: Sharing,
    ) -> Option<Process> {
        guest_blocking_tool(
            &mut self.ownership,
            place,
            pid,
            sharing,
            &HOST_WITHOUT_CLIENTS,
        )
    }

    /// The places of the volumes that are mapped as block devices of this host.
    pub(super) fn mapped(&self) -> &[usize] {
        self.ownership.mapped()
    }

    /// A running process that may write to the volume at `place`.
    pub(super) fn writer(&self, place: usize) -> Option<Process> {
        self.ownership.writer(place, &HOST_WITHOUT_CLIENTS)
    }

    /// Whether the running process `pid` has a claim, even a stale one.
    pub(super) fn has_claim(&self, pid: i32) -> bool {
        let mut processes = self.ownership.claims().iter().map(|claim| claim.process);
        processes.any(|process| process.pid == pid && HOST_WITHOUT_CLIENTS.is_running(process))
    }

    /// Why process `pid` must be restarted before it may attach again, if it must.
    pub(super) fn staleness(&self, pid: i32) -> Option<Staleness> {
        self.ownership.staleness(pid, &HOST_WITHOUT_CLIENTS)
    }

    /// A process with a claim, for messages.
    pub(super) fn describe(&self, process: Process) -> String {
        let known = self.processes.iter().find(|it| it.id() == process);
        known.map_or_else(
            || format!("process {}", process.pid),
            ClientProcess::to_string,
        )
    }

    pub(super) fn claim(&mut self, place: usize, process: ClientProcess, state: ClaimState) {
        let claim = Claim {
            place,
            process: process.id(),
            state,
        };
        if !self.processes.iter().any(|it| it.id() == claim.process) {
            self.processes.push(process);
        }
        self.update(|it| it.claim(claim, &HOST_WITHOUT_CLIENTS));
    }

    pub(super) fn release(&mut self, place: usize, pid: i32) {
        self.ownership.release(place, pid);
        self.save();
    }

    /// Applies `change`, and saves the file if it returns `true`.
    pub(super) fn update(&mut self, change: impl FnOnce(&mut Ownership) -> bool) {
        if change(&mut self.ownership) {
            self.save();
        }
    }

    /// Frees the volumes of processes without a connection if somebody has removed the file.
    pub(super) fn notice_removal(&mut self, is_connected: impl Fn(i32) -> bool) {
        if self.was_file_removed() {
            self.ownership.release_idle(&Host(is_connected));
            self.is_written = false;
            self.save();
        }
    }

    /// Whether somebody has removed the owners' file.
    fn was_file_removed(&self) -> bool {
        !self.ownership.claims().is_empty() && self.is_written && !self.file.exists()
    }

    /// Writes the owners' file. It is replaced atomically: after a SIGKILL, an empty file would make the next daemon
    /// take the disk away from an idle guest. `volume del` reads it, too.
    fn save(&mut self) {
        let claims = self.ownership.claims();
        self.processes
            .retain(|own| claims.iter().any(|it| it.process == own.id()));
        let lines = claims.iter().map(|it| {
            let Process { pid, began, .. } = it.process;
            let state = match it.state {
                ClaimState::Served => "",
                ClaimState::Forwarded => PASSED_ON,
                ClaimState::Stale(Staleness::LostWrites) => LOST,
                ClaimState::Stale(Staleness::ServedElsewhere) => ELSEWHERE,
            };
            let line = format!("{} {pid} {began} {state}", it.place);
            format!("{}\n", line.trim_end())
        });
        let since = format!("{SERVED_SINCE} {}\n", self.ownership.served_since().0);
        let generation = self
            .ownership
            .generation()
            .map(|it| format!("{GENERATION} {}\n", it.0));
        let mapped = self.mapped().iter().map(|it| format!("{MAPPED} {it}\n"));
        let head = core::iter::once(since).chain(generation).chain(mapped);
        let text: String = head.chain(lines).collect();
        match state_file::replace_volatile(&self.file, &text) {
            Ok(()) => self.is_written = true,
            Err(error) => tracing::warn!(
                %error,
                "commands, and the daemon after a restart, will not know which idle guests have a volume"
            ),
        }
    }
}

/// The file that lists the processes that have a volume of the resource with this socket.
pub fn owners_file(socket: &Path) -> PathBuf {
    let name = socket.file_stem().unwrap_or_default().to_string_lossy();
    socket.with_file_name(format!(".{name}.guests"))
}

/// The processes in the text of an owners' file.
fn parse_claims(text: &str) -> impl Iterator<Item = RecordedClaim> {
    text.lines().filter_map(|line| {
        let mut words = line.split(' ');
        Some(RecordedClaim {
            place: words.next()?.parse().ok()?,
            pid: words.next()?.parse().ok()?,
            began: words.next()?.parse().ok()?,
            state: match words.next() {
                None => ClaimState::Served,
                Some(PASSED_ON) => ClaimState::Forwarded,
                Some(ELSEWHERE) => ClaimState::Stale(Staleness::ServedElsewhere),
                Some(_) => ClaimState::Stale(Staleness::LostWrites),
            },
        })
    })
}

/// The value after a keyword at the beginning of an owners' file.
fn header<T: FromStr>(text: &str, keyword: &str) -> Option<T> {
    let mut lines = text.lines();
    lines.find_map(|line| line.strip_prefix(keyword)?.trim().parse().ok())
}

/// The running processes of this host with a claim that is not stale, each with its volume. `socket`: the resource's
/// socket. `is_wanted` filters by process id before `/proc` is read.
pub fn owners_on_record(socket: &Path, is_wanted: impl Fn(i32) -> bool) -> Vec<(i32, VolumePlace)> {
    let text = fs::read_to_string(owners_file(socket)).unwrap_or_default();
    let may_return = |it: &RecordedClaim| {
        it.state.staleness().is_none() && is_wanted(it.pid) && is_running(it.pid, it.began)
    };
    let theirs = parse_claims(&text).filter(may_return);
    theirs.map(|it| (it.pid, VolumePlace(it.place))).collect()
}

/// Ids of the processes that this node passes on to the Primary, running or not. `socket`: the resource's socket.
pub fn forwarded_pids(socket: &Path) -> Vec<i32> {
    let text = fs::read_to_string(owners_file(socket)).unwrap_or_default();
    let theirs = parse_claims(&text).filter(|it| it.state == ClaimState::Forwarded);
    theirs.map(|it| it.pid).collect()
}

/// The running processes of this host that have the volume at `place`, connected or not. Those that
/// were passed on are included, since they may have any volume. `socket`: the resource's socket.
pub fn guests_on_record(socket: &Path, VolumePlace(place): VolumePlace) -> Vec<String> {
    let owners = VolumeOwners::of(socket);
    let claims = owners.ownership.claims().iter();
    let theirs = claims.filter(|it| [place, Claim::SOME_VOLUME].contains(&it.place));
    let device = owners.mapped().contains(&place);
    let device = device.then(|| "a mapped device".to_owned());
    let processes = theirs.map(|it| owners.describe(it.process));
    processes.chain(device).collect()
}

#[cfg(test)]
mod tests {
    use replicator::types::{InSync, NodeId, View, ViewCause, VoterSet};

    use super::*;
    use test_common::StandIn;
    use test_common::TestDir;
    use twinblk_os::process_stat::ProcessStat;
    use twinblk_policy::ownership::Program;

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

    fn guest(pid: i32, began: u64, name: &str) -> ClientProcess {
        let program = Program::Guest;
        ClientProcess::named(
            Process {
                pid,
                began,
                program,
            },
            name,
        )
    }

    /// A host on which all processes run, or none.
    struct AllRunning(bool);

    impl Processes for AllRunning {
        fn is_running(&self, _: Process) -> bool {
            self.0
        }

        fn is_connected(&self, _: i32) -> bool {
            false
        }
    }

    fn holder(owners: &VolumeOwners, place: usize, pid: i32, are_running: bool) -> Option<Process> {
        let (newcomer, host) = (guest(pid, 99, "copy").id(), AllRunning(are_running));
        owners
            .ownership
            .holder(place, newcomer, Sharing::Exclusive, &host)
    }

    /// Story: a guest's definition was copied, and the copy still names the first guest's disk. The first guest is
    /// paused, and the daemon was restarted since: it has no connection, but its filesystem is mounted.
    #[test]
    fn the_second_guest_waits_for_the_end_of_the_first() {
        let dir = TestDir::new("owners");
        let mut owners = VolumeOwners::of(&dir.join("vm.web.sock"));
        assert!(holder(&owners, 0, 8, true).is_none());

        owners.claim(0, guest(7, 99, "web"), ClaimState::Served);
        let found = holder(&owners, 0, 8, true).unwrap();
        assert_eq!(owners.describe(found), "process 7 (guest web)");
        assert!(holder(&owners, 0, 7, true).is_none(), "it comes back");
        assert!(holder(&owners, 1, 8, true).is_none(), "another volume");
        assert!(holder(&owners, 0, 8, false).is_none(), "it has ended");
        owners.release(0, 7);
        assert!(holder(&owners, 0, 8, true).is_none(), "it gave it back");

        // None of these processes runs a guest, so the next daemon process forgets them.
        let own = i32::try_from(std::process::id()).unwrap();
        owners.claim(0, guest(own, 99, "test"), ClaimState::Served);
        owners.update(|it| it.note_activation(&view(3, NodeId::A, true)));
        let file = dir.join(".vm.web.guests");
        assert_eq!(
            fs::read_to_string(file).unwrap(),
            format!("served-since 3\ndata-generation 1\n0 {own} 99 lost\n")
        );
        assert!(
            VolumeOwners::of(&dir.join("vm.web.sock"))
                .ownership
                .claims()
                .is_empty()
        );

        // A process that had the volume when writes were lost is refused.
        let began = ProcessStat::of(own).unwrap().start;
        assert_eq!(owners.staleness(own), None, "a number that was given anew");
        owners.claim(0, guest(own, began, "web"), ClaimState::Served);
        assert_eq!(owners.staleness(own), None);
        owners.update(|it| it.note_activation(&view(4, NodeId::A, true)));
        assert_eq!(owners.staleness(own), Some(Staleness::LostWrites));
        assert_eq!(owners.staleness(1), None);
    }

    /// Story: a guest is paused, and the daemon restarts. The resource is removed, and another one gets its name, with
    /// a new disk. Then somebody resumes the guest.
    #[test]
    fn who_had_a_removed_resource_does_not_get_the_next_one_of_that_name() {
        let dir = TestDir::new("namesake");
        let socket = dir.join("vm-web.sock");
        let own = i32::try_from(std::process::id()).unwrap();
        let process = guest(own, ProcessStat::of(own).unwrap().start, "web");
        let mut owners = VolumeOwners::of(&socket);
        owners.update(|it| it.note_activation(&view(3, NodeId::A, false)));
        owners.claim(0, process, ClaimState::Served);
        owners.update(|it| it.note_activation(&view(4, NodeId::A, false)));
        assert_eq!(owners.staleness(own), None);
        let next = View {
            data_generation: DataGeneration(2),
            ..view(9, NodeId::A, false)
        };
        // The next daemon process knows which resource it was.
        assert_eq!(
            VolumeOwners::of(&socket).ownership.generation(),
            Some(DataGeneration(1))
        );
        owners.update(|it| it.note_activation(&next));
        assert_eq!(owners.staleness(own), Some(Staleness::LostWrites));
    }

    /// Commands ask for these, since a process that ends without a connection tells nobody.
    #[test]
    fn a_process_is_on_record_until_it_ends_or_must_not_come_back() {
        let dir = TestDir::new("record");
        let socket = dir.join("vm-web.sock");
        let on_record = || owners_on_record(&socket, |_| true);
        assert!(on_record().is_empty(), "there is no record");
        let own = i32::try_from(std::process::id()).unwrap();
        let began = ProcessStat::of(own).unwrap().start;
        let process = |began| guest(own, began, "web");
        let mut owners = VolumeOwners::of(&socket);
        owners.update(|it| it.note_activation(&view(3, NodeId::A, false)));
        owners.claim(1, process(began), ClaimState::Served);
        assert_eq!(on_record(), [(own, VolumePlace(1))]);
        assert!(owners_on_record(&socket, |pid| pid != own).is_empty());
        owners.update(|it| it.note_view(&view(4, NodeId::B, false), NodeId::A));
        assert!(on_record().is_empty(), "it must not return");

        owners.release(1, own);
        owners.claim(1, process(began + 1), ClaimState::Forwarded);
        let text = fs::read_to_string(owners_file(&socket)).unwrap();
        assert!(text.contains("passed-on"), "{text}");
        assert!(on_record().is_empty(), "it has ended");

        // It has several volumes, first through the other node. It detaches one, and the other one is idle.
        owners.claim(Claim::SOME_VOLUME, process(began), ClaimState::Forwarded);
        owners.update(|it| it.note_activation(&view(5, NodeId::A, false)));
        owners.claim(1, process(began), ClaimState::Served);
        owners.release(1, own);
        assert!(!on_record().is_empty(), "it may have another one");
    }

    /// Story: a guest was passed on to the other node when this daemon was killed. It is refused from then on, so it
    /// must not be in the way of `down` or `remove` either.
    #[test]
    fn who_was_passed_on_by_the_previous_daemon_process_has_nothing_to_lose() {
        let dir = TestDir::new("passed");
        let socket = dir.join("vm-web.sock");
        let process = StandIn::start(&dir, "qemu-nbd", &[]);
        let pid = process.pid();
        let machine = ClientProcess::of(pid).unwrap();
        VolumeOwners::of(&socket).claim(0, machine, ClaimState::Forwarded);
        assert_eq!(owners_on_record(&socket, |_| true).len(), 1);
        assert_eq!(forwarded_pids(&socket), [pid]);
        let next = VolumeOwners::restored(&socket);
        assert_eq!(next.staleness(pid), Some(Staleness::ServedElsewhere));
        assert!(owners_on_record(&socket, |_| true).is_empty());
        assert!(forwarded_pids(&socket).is_empty());
    }

    #[test]
    fn a_guest_with_a_later_volume_is_not_in_the_way_of_a_removal() {
        let dir = TestDir::new("inner");
        let socket = dir.join("vm-web.sock");
        let process = StandIn::start(&dir, "qemu-nbd", &[]);
        let machine = || ClientProcess::of(process.pid()).unwrap();
        let users = || [0, 1, 2].map(|place| guests_on_record(&socket, VolumePlace(place)).len());
        VolumeOwners::of(&socket).claim(2, machine(), ClaimState::Served);
        assert_eq!(users(), [0, 0, 1]);
        VolumeOwners::of(&socket).claim(Claim::SOME_VOLUME, machine(), ClaimState::Forwarded);
        assert!(users().iter().all(|it| *it > 0));
    }

    /// Story: /run is full. An idle guest must not be forgotten as if somebody had removed the file.
    #[test]
    fn a_file_that_was_never_written_was_not_removed() {
        let dir = TestDir::new("full");
        let socket = dir.join("nbd/vm-web.sock");
        let mut owners = VolumeOwners::of(&socket);
        owners.claim(0, guest(7, 99, "web"), ClaimState::Served);
        assert!(
            !owners.was_file_removed(),
            "there is no directory to write to"
        );
        fs::create_dir(dir.join("nbd")).unwrap();
        owners.update(|it| it.note_activation(&view(3, NodeId::A, false)));
        assert!(!owners.was_file_removed());
        fs::remove_file(owners_file(&socket)).unwrap();
        assert!(owners.was_file_removed());
    }

    /// Story: a guest that twinblk does not manage is left behind, paused, when its volume moves. It is started on
    /// the other host, and shut down there a day later. The volume comes back, and somebody resumes the old
    /// process.
    #[test]
    fn who_had_the_volume_before_another_nodes_turn_does_not_get_it_back() {
        let dir = TestDir::new("turns");
        let own = i32::try_from(std::process::id()).unwrap();
        let began = ProcessStat::of(own).unwrap().start;
        let process = || guest(own, began, "mail");
        let mut owners = VolumeOwners::of(&dir.join("vm-mail.sock"));
        owners.update(|it| it.note_activation(&view(3, NodeId::A, false)));
        owners.claim(0, process(), ClaimState::Served);
        // Serving again, a change of replicas, and an old view from the disk change nothing.
        owners.update(|it| it.note_view(&view(4, NodeId::A, false), NodeId::A));
        owners.update(|it| it.note_activation(&view(5, NodeId::A, false)));
        owners.update(|it| it.note_view(&view(2, NodeId::B, false), NodeId::A));
        assert_eq!(owners.staleness(own), None);
        owners.update(|it| it.note_view(&view(6, NodeId::B, false), NodeId::A));
        owners.update(|it| it.note_activation(&view(7, NodeId::A, false)));
        assert_eq!(owners.staleness(own), Some(Staleness::ServedElsewhere));

        // A guest that was migrated here before its volume fits the data until the volume leaves again.
        owners.release(0, own);
        owners.claim(0, process(), ClaimState::Forwarded);
        owners.update(|it| it.note_view(&view(8, NodeId::B, false), NodeId::A));
        owners.update(|it| it.note_view(&view(9, NodeId::B, false), NodeId::A));
        assert_eq!(owners.staleness(own), None);
        owners.update(|it| it.note_activation(&view(10, NodeId::A, false)));
        assert_eq!(owners.staleness(own), None);
        owners.update(|it| it.note_view(&view(11, NodeId::B, false), NodeId::A));
        assert_eq!(owners.staleness(own), Some(Staleness::ServedElsewhere));
    }
}
