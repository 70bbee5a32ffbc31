//! Lets only one guest write to each volume, as QEMU's own lock does for files and devices, but not for NBD.
//!
//! Two guests that mount the same filesystem destroy it, on both nodes at once. A second QEMU is refused, with the
//! name of the first one, until that has ended. Tools, further connections of the same process, read-only exports
//! and clients on other hosts are not affected. A guest has its volume from its first connection until it says
//! goodbye or ends, even if its connections break or this daemon restarts.
//!
//! The record of these processes also keeps old page caches away from newer data. So it contains the guests of a
//! `shareable` resource, too, and every other program of QEMU that connects again by itself.
//!
//! Invariant: unless a resource is `shareable`, at most one guest process of this host can write to each of its
//! volumes. A guest in its handshake when another one attaches is cut off at the end of that handshake.

use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use nbd_frontend::{Access, Export, ExportIndex, Refusal};
use replicator::admin::text::quoted;
use replicator::types::slab::Key;
use replicator::types::{DataGeneration, NodeId, Role, View, ViewNumber};

use super::Shard;
use super::api::NbdClient;
use super::client::{Choice, Client};
use super::machine::{Machine, Program, lives};
use super::resource::Resource;
use crate::daemon::os::state_file;

/// The processes that have a resource's volumes to write to, connected or not: after a restart of the daemon, QEMU
/// reconnects only with the guest's next request.
#[derive(Debug)]
pub(super) struct VolumeOwners {
    all: Vec<VolumeOwner>,
    /// The view by which this node last began to serve.
    served_since: ViewNumber,
    /// Data generation of that view.
    generation: Option<DataGeneration>,
    /// File from which the daemon restores this list after a restart. Removing it frees the volumes of all guests
    /// without a connection: if a disk was detached while it had none, nothing said goodbye.
    file: PathBuf,
    /// The file was written, so if it is missing, somebody has removed it.
    is_written: bool,
}

#[derive(Debug)]
struct VolumeOwner {
    /// Place of its volume; [`SOME_VOLUME`] if only the Primary knows which one it has.
    place: usize,
    machine: Machine,
    standing: OwnerStanding,
}

/// A line of the owners' file.
struct Recorded {
    place: usize,
    pid: i32,
    began: u64,
    standing: OwnerStanding,
}

/// Whether what a guest has in memory still fits the data on the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnerStanding {
    /// This node serves the volume, or was the last one to serve it.
    Served,
    /// The other node serves the volume. The guest is passed on to it, or is being migrated from there.
    PassedOn,
    /// Acknowledged writes were lost since the guest attached; it takes them for durable (R17). Or the resource was
    /// removed, and this is another one with its name.
    Lost,
    /// The other node has served the volume since, perhaps to a guest that wrote: this guest would overwrite the
    /// newer filesystem with its old state.
    Elsewhere,
}

impl OwnerStanding {
    /// Whether the guest must not get the volume back.
    fn is_past(self) -> bool {
        matches!(self, Self::Lost | Self::Elsewhere)
    }
}

/// Stands for the place of a volume when only the Primary knows it.
const SOME_VOLUME: usize = usize::MAX;

/// Keywords of the owners' file.
const SERVED_SINCE: &str = "served-since";
const GENERATION: &str = "data-generation";
const PASSED_ON: &str = "passed-on";
const LOST: &str = "lost";
const ELSEWHERE: &str = "elsewhere";

impl VolumeOwners {
    /// Restores the processes that the previous daemon process let in and that still run, from a file beside the NBD
    /// socket.
    pub(super) fn of(socket: &Path) -> Self {
        let file = owners_file(socket);
        let found = fs::read_to_string(&file);
        let is_written = found.is_ok();
        let text = found.unwrap_or_default();
        let all = recorded(&text).filter_map(|it| {
            let machine = Machine::of(it.pid).filter(|machine| machine.began == it.began)?;
            let standing = match it.standing {
                // A guest that was passed on is older than this daemon, so it is not passed on any more. Another
                // one may have taken its place meanwhile and have written.
                OwnerStanding::PassedOn => OwnerStanding::Elsewhere,
                standing => standing,
            };
            Some(VolumeOwner {
                place: it.place,
                machine,
                standing,
            })
        });
        Self {
            all: all.collect(),
            served_since: header(&text, SERVED_SINCE).map_or(ViewNumber::NONE, ViewNumber),
            generation: header(&text, GENERATION).map(DataGeneration),
            file,
            is_written,
        }
    }

    /// Like [`Self::of`], but also writes down what is different for this daemon process: commands read the file.
    pub(super) fn restored(socket: &Path) -> Self {
        let mut owners = Self::of(socket);
        if owners.is_written {
            owners.save();
        }
        owners
    }

    /// The guest that keeps the process `newcomer` from the volume, if any.
    fn in_the_way(
        &self,
        place: usize,
        newcomer: i32,
        keeps_it: impl Fn(&VolumeOwner) -> bool,
    ) -> Option<&Machine> {
        let others = self.all.iter();
        let mut others = others.filter(|it| it.place == place && it.machine.pid != newcomer);
        others.find(|it| keeps_it(it)).map(|it| &it.machine)
    }

    fn enter(&mut self, place: usize, machine: Machine, standing: OwnerStanding) {
        self.all.retain(|it| it.machine.lives());
        let is_it = |it: &VolumeOwner| it.place == place && it.machine.pid == machine.pid;
        if !self.all.iter().any(is_it) {
            self.all.push(VolumeOwner {
                place,
                machine,
                standing,
            });
            self.save();
        }
    }

    /// Notes that the process gave the volume at `place` back. If it was passed on before, [`SOME_VOLUME`] stays: it
    /// may have another one that it has not used since.
    fn leave(&mut self, place: usize, pid: i32) {
        self.all
            .retain(|it| it.place != place || it.machine.pid != pid);
        self.save();
    }

    /// Notes that this node serves from now on, by `view`.
    pub(super) fn note_activation(&mut self, view: &View) {
        self.served_since = view.number;
        let known = self.generation.replace(view.data_generation);
        let is_other = known.is_some_and(|known| known != view.data_generation);
        for owner in &mut self.all {
            owner.standing = match owner.standing {
                _ if view.lossy => OwnerStanding::Lost,
                // A guest that was migrated here before its volume was.
                OwnerStanding::PassedOn => OwnerStanding::Served,
                OwnerStanding::Served if is_other => OwnerStanding::Lost,
                standing => standing,
            };
        }
        if !self.all.is_empty() {
            self.save();
        }
    }

    /// Notes which node serves. If that is the other one, guests that this node has served must not get the volume
    /// back; guests that are passed on started later and may keep it. A view that is not newer than `served_since`
    /// is ignored: it may have been read from the disk.
    pub(super) fn note_view(&mut self, view: &View, me: NodeId) {
        if view.primary == me || view.number <= self.served_since {
            return;
        }
        let all = self.all.iter_mut();
        let served = all.filter(|it| it.standing == OwnerStanding::Served);
        let count = served
            .map(|it| it.standing = OwnerStanding::Elsewhere)
            .count();
        if count > 0 {
            self.save();
        }
    }

    /// Notes that the other node has lost acknowledged writes. Guests that were passed on to it take them for durable
    /// (R17), so they must not get the volume when it comes here either.
    pub(super) fn note_loss_elsewhere(&mut self) {
        let all = self.all.iter_mut();
        let passed_on = all.filter(|it| it.standing == OwnerStanding::PassedOn);
        if passed_on
            .map(|it| it.standing = OwnerStanding::Lost)
            .count()
            > 0
        {
            self.save();
        }
    }

    /// Whether somebody has removed the owners' file.
    fn were_freed(&self) -> bool {
        !self.all.is_empty() && self.is_written && !self.file.exists()
    }

    /// Why the process must not get the volume back; `None` if it may.
    fn outlived(&self, pid: i32) -> Option<OwnerStanding> {
        let own = self.all.iter().filter(|it| it.machine.pid == pid);
        let mut past = own.filter(|it| it.standing.is_past());
        past.find(|it| it.machine.lives()).map(|it| it.standing)
    }

    /// Writes the owners' file: a few lines in the run directory. `volume del` reads it, and the next daemon after a
    /// SIGKILL: an empty one would take the disk of an idle guest away.
    fn save(&mut self) {
        let lines = self.all.iter();
        let lines = lines.map(|it| {
            let Machine { pid, began, .. } = it.machine;
            let standing = match it.standing {
                OwnerStanding::Served => "",
                OwnerStanding::PassedOn => PASSED_ON,
                OwnerStanding::Lost => LOST,
                OwnerStanding::Elsewhere => ELSEWHERE,
            };
            let line = format!("{} {pid} {began} {standing}", it.place);
            format!("{}\n", line.trim_end())
        });
        let since = format!("{SERVED_SINCE} {}\n", self.served_since.0);
        let generation = self.generation.map(|it| format!("{GENERATION} {}\n", it.0));
        let head = core::iter::once(since).chain(generation);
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

/// The file that lists the processes that have a volume of the resource with this NBD socket.
pub(in crate::daemon) fn owners_file(socket: &Path) -> PathBuf {
    let name = socket.file_stem().unwrap_or_default().to_string_lossy();
    socket.with_file_name(format!(".{name}.guests"))
}

/// The processes in the text of an owners' file.
fn recorded(text: &str) -> impl Iterator<Item = Recorded> {
    text.lines().filter_map(|line| {
        let mut words = line.split(' ');
        Some(Recorded {
            place: words.next()?.parse().ok()?,
            pid: words.next()?.parse().ok()?,
            began: words.next()?.parse().ok()?,
            standing: match words.next() {
                None => OwnerStanding::Served,
                Some(PASSED_ON) => OwnerStanding::PassedOn,
                Some(ELSEWHERE) => OwnerStanding::Elsewhere,
                Some(_) => OwnerStanding::Lost,
            },
        })
    })
}

/// The value after a keyword at the beginning of an owners' file.
fn header<T: FromStr>(text: &str, keyword: &str) -> Option<T> {
    let mut lines = text.lines();
    lines.find_map(|line| line.strip_prefix(keyword)?.trim().parse().ok())
}

/// The running processes of this host that have a volume of a resource to write to, and would get it back. `socket`:
/// the resource's NBD socket. `counts`: whether the caller asks about this process id; for others `/proc` is not read.
pub(in crate::daemon) fn owners_on_record(
    socket: &Path,
    counts: impl Fn(i32) -> bool,
) -> Vec<NbdClient> {
    let text = fs::read_to_string(owners_file(socket)).unwrap_or_default();
    let may_return =
        |it: &Recorded| !it.standing.is_past() && counts(it.pid) && lives(it.pid, it.began);
    let theirs = recorded(&text).filter(may_return);
    let clients = theirs.map(|it| NbdClient {
        pid: Some(it.pid),
        place: it.place,
        ..NbdClient::default()
    });
    clients.collect()
}

/// Ids of the processes that this node passes on to the Primary, running or not. `socket`: the resource's NBD socket.
pub(in crate::daemon) fn pids_passed_on(socket: &Path) -> Vec<i32> {
    let text = fs::read_to_string(owners_file(socket)).unwrap_or_default();
    let theirs = recorded(&text).filter(|it| it.standing == OwnerStanding::PassedOn);
    theirs.map(|it| it.pid).collect()
}

/// The running processes of this host that have the last volume of a resource, at `place`, connected or not. Those that
/// were passed on are included, since they may have any volume. `socket`: the resource's NBD socket.
pub(in crate::daemon) fn guests_on_record(socket: &Path, place: usize) -> Vec<String> {
    let all = VolumeOwners::of(socket).all;
    let theirs = all.iter().filter(|it| it.place >= place);
    theirs.map(|it| it.machine.words()).collect()
}

impl Resource {
    /// Place under which a guest is recorded that is passed on.
    fn place_passed_on(&self) -> usize {
        match self.setup.row.is_several() {
            true => SOME_VOLUME,
            false => 0,
        }
    }

    /// Whether the process must have its volume alone.
    fn keeps_others_out(&self, machine: &Machine) -> bool {
        machine.program == Program::Guest && !self.setup.shareable
    }

    /// Why a guest is refused that had the volume when acknowledged writes were lost, since its next fsync would
    /// succeed, or before another node served it. `None` if it may attach.
    pub(super) fn outlived_by(&self, client: &NbdClient) -> Option<String> {
        let pid = client.pid?;
        let past = match self.owners.outlived(pid)? {
            OwnerStanding::Elsewhere => "was served elsewhere",
            _ => "lost acknowledged writes, or was created again,",
        };
        let name = &self.setup.name;
        let why = format!("{name} {past} since process {pid} began: stop it and start it again");
        tracing::warn!(resource = name, "a guest is refused: {why}");
        Some(why)
    }
}

impl Shard {
    /// Whether a guest's process has a connection, served here or passed on by this node.
    fn is_connected(&self, resource: Key, pid: i32) -> bool {
        let clients = self.resources.get(resource).map(|it| it.clients.attached());
        let mut clients = clients.into_iter().flatten();
        let is_it = |key: Key| {
            let client = self.clients.get(key);
            client.is_some_and(|it| it.identity.pid == Some(pid))
        };
        clients.any(is_it) || self.passed_on(resource).any(|it| it == pid)
    }

    /// The guest that keeps the process `newcomer` from the volume, if any. One that must not get the volume back
    /// keeps nobody from it once its connections are gone.
    fn holder(&self, resource: Key, place: usize, newcomer: &Machine) -> Option<&Machine> {
        let own = self.resources.get(resource)?;
        if !own.keeps_others_out(newcomer) {
            return None;
        }
        own.owners.in_the_way(place, newcomer.pid, |it| {
            let is_gone = it.standing.is_past() && !self.is_connected(resource, it.machine.pid);
            !is_gone && own.keeps_others_out(&it.machine) && it.machine.lives()
        })
    }

    /// Forgets guests without a connection if somebody has removed the owners' file, except those that must not
    /// get the volume back. Called before the file is written, which would undo the removal.
    pub(super) fn forget_owners(&mut self, resource: Key) {
        let Some(own) = self.resources.get(resource).map(|it| &it.owners) else {
            return;
        };
        if !own.were_freed() {
            return;
        }
        let all = own.all.iter();
        let may_go = all.filter(|it| !(it.standing.is_past() && it.machine.lives()));
        let gone: Vec<i32> = may_go
            .map(|it| it.machine.pid)
            .filter(|pid| !self.is_connected(resource, *pid))
            .collect();
        if let Some(own) = self.resources.get_mut(resource) {
            own.owners.all.retain(|it| !gone.contains(&it.machine.pid));
            own.owners.is_written = false;
            own.owners.save();
        }
    }

    /// Records a guest that is passed on to the Primary from now on.
    pub(super) fn enter_passed_on(&mut self, resource: Key, client: &NbdClient) {
        self.forget_owners(resource);
        if let Some(own) = self.resources.get_mut(resource)
            && let Some(machine) = client.pid.and_then(Machine::of)
        {
            let place = own.place_passed_on();
            own.owners.enter(place, machine, OwnerStanding::PassedOn);
        }
    }

    /// Notes that a passed-on guest closed a connection. If that was its last one, it has given the volume back.
    pub(super) fn leave_passed_on(&mut self, resource: Key, client: &NbdClient) {
        let Some(pid) = client.pid else { return };
        if self.passed_on(resource).filter(|it| *it == pid).count() > 1 {
            return;
        }
        self.forget_owners(resource);
        if let Some(own) = self.resources.get_mut(resource) {
            let place = own.place_passed_on();
            own.owners.leave(place, pid);
        }
    }

    /// Refuses a guest the exports of volumes that another guest has to write to.
    pub(super) fn refuse_held(
        &self,
        key: Key,
        resource: &Resource,
        newcomer: &Machine,
        offered: &mut [(Export, usize)],
    ) {
        for (export, place) in offered {
            let owners = &resource.owners;
            let Some(holder) = self.holder(key, *place, newcomer) else {
                continue;
            };
            if export.access == Access::ReadWrite && export.refusal.is_none() {
                let (name, who) = (&export.name, holder.words());
                // A disk that was detached while it had no connection has said no goodbye.
                let way_out = match self.is_connected(key, holder.pid) {
                    true => String::new(),
                    false => format!(
                        "; or, if it no longer uses it: rm {}",
                        quoted(&owners.file.to_string_lossy())
                    ),
                };
                export.refusal = Some(Refusal::NotNow(format!(
                    "{name} is the disk of {who}: stop that one first{way_out}"
                )));
            }
        }
    }

    /// Why a guest is not passed on to the Primary: another one has the volume. Checked only for resources with a
    /// single volume, since only the Primary knows which volume each guest has.
    pub(super) fn passed_on_beside(&self, resource: Key, client: &NbdClient) -> Option<String> {
        let own = self.resources.get(resource)?;
        let newcomer = Machine::of(client.pid?)
            .filter(|it| own.keeps_others_out(it) && !own.setup.row.is_several())?;
        let on_record = self.holder(resource, 0, &newcomer);
        // Guests that the Primary has not answered yet are not recorded.
        let is_guest = |pid: &i32| {
            *pid != newcomer.pid && Machine::of(*pid).is_some_and(|it| own.keeps_others_out(&it))
        };
        let other = on_record.map(|it| it.pid);
        let other = other.or_else(|| self.passed_on(resource).find(is_guest))?;
        let name = &own.setup.name;
        Some(format!(
            "{name} is the disk of process {other}: stop that one first"
        ))
    }

    /// Whether another guest has the volume that a client chose. If none has, records the client as its guest, and
    /// cuts off what is left of guests that have ended.
    pub(super) fn is_held_from(&mut self, client: Key, chosen: ExportIndex) -> bool {
        let Some(own) = self.clients.get_mut(client) else {
            return false;
        };
        let Some(&choice) = own.choice.get(chosen.0) else {
            return false;
        };
        let Choice {
            resource, place, ..
        } = choice;
        // The read-only export of a volume follows its usual one; a guest that chose it is not recorded.
        let before = chosen.0.checked_sub(1).and_then(|it| own.choice.get(it));
        own.machine.take_if(|_| before == Some(&choice));
        let Some(machine) = own.machine.clone() else {
            return false;
        };
        if self.holder(resource, place, &machine).is_some() {
            return true;
        }
        let Some(own) = self.resources.get_mut(resource) else {
            return false;
        };
        let standing = match own.role() {
            Role::Primary => OwnerStanding::Served,
            _ => OwnerStanding::PassedOn,
        };
        own.owners.enter(place, machine, standing);
        let has_ended = |client: &Client| {
            let machine = client.machine.as_ref();
            client.resource == Some(resource) && machine.is_some_and(|it| !it.lives())
        };
        for ended in self.clients.keys_where(has_ended) {
            self.drop_client(ended);
        }
        false
    }

    /// Notes a client's goodbye: its guest has given the volume back, unless it has another connection.
    pub(super) fn note_goodbye(&mut self, key: Key) {
        let Some(client) = self.clients.get(key) else {
            return;
        };
        let (Some(machine), Some(chosen)) = (&client.machine, client.chosen) else {
            return;
        };
        let (pid, place, resource) = (machine.pid, chosen.place, client.resource);
        let is_its_own = |other: &Client| {
            other.resource == resource
                && other.is_attached()
                && other.chosen.is_some_and(|it| it.place == place)
                && other.machine.as_ref().is_some_and(|it| it.pid == pid)
        };
        if !self.clients.keys_where(is_its_own).is_empty() {
            return;
        }
        let Some(resource) = resource else { return };
        self.forget_owners(resource);
        if let Some(own) = self.resources.get_mut(resource) {
            own.owners.leave(place, pid);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use replicator::types::{InSync, ViewCause, VoterSet};

    use super::*;
    use crate::daemon::os::process_stat::ProcessStat;
    use crate::stand_in::StandIn;
    use crate::test_dir::TestDir;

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

    fn machine(pid: i32, name: &str) -> Machine {
        Machine {
            pid,
            began: 99,
            program: Program::Guest,
            name: Arc::new(OnceLock::from(name.to_owned())),
        }
    }

    /// Story: a guest's definition was copied, and the copy still names the first guest's disk. The first guest is
    /// paused, and the daemon was restarted since: it has no connection, but its filesystem is mounted.
    #[test]
    fn the_second_guest_waits_for_the_end_of_the_first() {
        let dir = TestDir::new("owners");
        let mut owners = VolumeOwners::of(&dir.join("vm.web.sock"));
        assert!(owners.in_the_way(0, 8, |_| true).is_none());
        let owner = |machine| VolumeOwner {
            place: 0,
            machine,
            standing: OwnerStanding::Served,
        };
        owners.all.push(owner(machine(7, "web")));
        let found = owners.in_the_way(0, 8, |_| true).unwrap();
        assert_eq!(found.words(), "process 7 (guest web)");
        assert!(owners.in_the_way(0, 7, |_| true).is_none(), "it comes back");
        assert!(
            owners.in_the_way(1, 8, |_| true).is_none(),
            "another volume"
        );
        assert!(owners.in_the_way(0, 8, |_| false).is_none(), "it has ended");
        owners.leave(0, 7);
        assert!(
            owners.in_the_way(0, 8, |_| true).is_none(),
            "it gave it back"
        );

        // None of these processes runs a guest, so the next daemon process forgets them.
        let own = i32::try_from(std::process::id()).unwrap();
        owners.all.push(owner(machine(own, "test")));
        owners.note_activation(&view(3, NodeId::A, true));
        let file = dir.join(".vm.web.guests");
        assert_eq!(
            fs::read_to_string(file).unwrap(),
            format!("served-since 3\ndata-generation 1\n0 {own} 99 lost\n")
        );
        assert!(VolumeOwners::of(&dir.join("vm.web.sock")).all.is_empty());

        // A process that had the volume when writes were lost is refused.
        let began = ProcessStat::of(own).unwrap().start;
        assert_eq!(owners.outlived(own), None, "a number that was given anew");
        owners.all.push(owner(Machine {
            began,
            ..machine(own, "web")
        }));
        assert_eq!(owners.outlived(own), None);
        owners.note_activation(&view(4, NodeId::A, true));
        assert_eq!(owners.outlived(own), Some(OwnerStanding::Lost));
        assert_eq!(owners.outlived(1), None);
    }

    /// Story: a guest is paused, and the daemon restarts. The resource is removed, and another one gets its name, with
    /// a new disk. Then somebody resumes the guest.
    #[test]
    fn who_had_a_removed_resource_does_not_get_the_next_one_of_that_name() {
        let dir = TestDir::new("namesake");
        let socket = dir.join("vm-web.sock");
        let own = i32::try_from(std::process::id()).unwrap();
        let process = Machine {
            began: ProcessStat::of(own).unwrap().start,
            ..machine(own, "web")
        };
        let mut owners = VolumeOwners::of(&socket);
        owners.note_activation(&view(3, NodeId::A, false));
        owners.enter(0, process, OwnerStanding::Served);
        owners.note_activation(&view(4, NodeId::A, false));
        assert_eq!(owners.outlived(own), None);
        let next = View {
            data_generation: DataGeneration(2),
            ..view(9, NodeId::A, false)
        };
        // The next daemon process knows which resource it was.
        assert_eq!(
            VolumeOwners::of(&socket).generation,
            Some(DataGeneration(1))
        );
        owners.note_activation(&next);
        assert_eq!(owners.outlived(own), Some(OwnerStanding::Lost));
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
        let process = |began| Machine {
            began,
            ..machine(own, "web")
        };
        let mut owners = VolumeOwners::of(&socket);
        owners.note_activation(&view(3, NodeId::A, false));
        owners.enter(1, process(began), OwnerStanding::Served);
        let client = NbdClient {
            pid: Some(own),
            place: 1,
            ..NbdClient::default()
        };
        assert_eq!(on_record(), [client]);
        assert!(owners_on_record(&socket, |pid| pid != own).is_empty());
        owners.note_view(&view(4, NodeId::B, false), NodeId::A);
        assert!(on_record().is_empty(), "it must not return");

        owners.all.clear();
        owners.enter(1, process(began + 1), OwnerStanding::PassedOn);
        let text = fs::read_to_string(owners_file(&socket)).unwrap();
        assert!(text.contains("passed-on"), "{text}");
        assert!(on_record().is_empty(), "it has ended");

        // It has several volumes, first through the other node. It detaches one, and the other one is idle.
        owners.enter(SOME_VOLUME, process(began), OwnerStanding::PassedOn);
        owners.note_activation(&view(5, NodeId::A, false));
        owners.enter(1, process(began), OwnerStanding::Served);
        owners.leave(1, own);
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
        let machine = Machine::of(pid).unwrap();
        VolumeOwners::of(&socket).enter(0, machine, OwnerStanding::PassedOn);
        assert_eq!(owners_on_record(&socket, |_| true).len(), 1);
        assert_eq!(pids_passed_on(&socket), [pid]);
        let next = VolumeOwners::restored(&socket);
        assert_eq!(next.outlived(pid), Some(OwnerStanding::Elsewhere));
        assert!(owners_on_record(&socket, |_| true).is_empty());
        assert!(pids_passed_on(&socket).is_empty());
    }

    /// Story: /run is full. An idle guest must not be forgotten as if somebody had removed the file.
    #[test]
    fn a_file_that_was_never_written_was_not_removed() {
        let dir = TestDir::new("full");
        let socket = dir.join("nbd/vm-web.sock");
        let mut owners = VolumeOwners::of(&socket);
        owners.enter(0, machine(7, "web"), OwnerStanding::Served);
        assert!(!owners.were_freed(), "there is no directory to write to");
        fs::create_dir(dir.join("nbd")).unwrap();
        owners.note_activation(&view(3, NodeId::A, false));
        assert!(!owners.were_freed());
        fs::remove_file(owners_file(&socket)).unwrap();
        assert!(owners.were_freed());
    }

    /// Story: a guest that twinblk does not manage is left behind, paused, when its volume moves. It is started on
    /// the other host, and shut down there a day later. The volume comes back, and somebody resumes the old
    /// process.
    #[test]
    fn who_had_the_volume_before_another_nodes_turn_does_not_get_it_back() {
        let dir = TestDir::new("turns");
        let own = i32::try_from(std::process::id()).unwrap();
        let began = ProcessStat::of(own).unwrap().start;
        let process = || Machine {
            began,
            ..machine(own, "mail")
        };
        let mut owners = VolumeOwners::of(&dir.join("vm-mail.sock"));
        owners.note_activation(&view(3, NodeId::A, false));
        owners.enter(0, process(), OwnerStanding::Served);
        // Serving again, a change of replicas, and an old view from the disk change nothing.
        owners.note_view(&view(4, NodeId::A, false), NodeId::A);
        owners.note_activation(&view(5, NodeId::A, false));
        owners.note_view(&view(2, NodeId::B, false), NodeId::A);
        assert_eq!(owners.outlived(own), None);
        owners.note_view(&view(6, NodeId::B, false), NodeId::A);
        owners.note_activation(&view(7, NodeId::A, false));
        assert_eq!(owners.outlived(own), Some(OwnerStanding::Elsewhere));

        // A guest that was migrated here before its volume fits the data until the volume leaves again.
        owners.all.clear();
        owners.enter(0, process(), OwnerStanding::PassedOn);
        owners.note_view(&view(8, NodeId::B, false), NodeId::A);
        owners.note_view(&view(9, NodeId::B, false), NodeId::A);
        assert_eq!(owners.outlived(own), None);
        owners.note_activation(&view(10, NodeId::A, false));
        assert_eq!(owners.outlived(own), None);
        owners.note_view(&view(11, NodeId::B, false), NodeId::A);
        assert_eq!(owners.outlived(own), Some(OwnerStanding::Elsewhere));
    }
}
