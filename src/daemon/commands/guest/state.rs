//! Replicates a guest's *state* from the Primary to its peer: its libvirt definition, UEFI variables and TPM state.
//! These files are outside the mirrored volumes, but the peer needs them to start the guest after a failover.
//!
//! The Primary keeps a *record*, a saved copy of the last good state, and sends that. A request is too short to carry
//! it, so the Primary asks the peer to fetch it:
//!
//! ```text
//! Primary ── pull ──▶ peer
//!         ◀── fetch ──          the answer is the state
//!         ◀── done ───          it is installed, durably
//! ```
//!
//! Each host has a [`Transfer`] for the guest. The receiver installs nothing if the Primary may have changed meanwhile,
//! which it tells from the *view*, the numbered, agreed record of who is Primary. The same steps serve backups,
//! restores, and the release of a guest.

use std::path::PathBuf;
use std::time::Duration;

use replicator::types::{GuestPhase, ViewNumber};
use twinblk_api::{Code, ErrorReport, GuestStateReport, GuestStateStep, Reply, StatePart};

use super::renamed::{Renamed, take_name};
use super::stop::has_guest;
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::readiness::own_storage::OwnStorage;
use crate::report::decisions::note_history;
use crate::report::progress::Progress;
use crate::state::daemon::Daemon;
use crate::state::guest_state::{StateCopies, is_heard, primary_of};
use crate::state::history::History;
use crate::state::newer_there::NewerThere;
use crate::state::workload_handle::WorkloadRequest;
pub(crate) use crate::workloads::hypervisor::guest_state::{GuestState, Stamp};
use crate::workloads::hypervisor::guest_state::{
    Installed, Record, Sender, StateError, digest_of, unit_of,
};
use twinblk_host::config::{ResourceConfig, is_ambiguous_domain_name, vhost_path};
use twinblk_host::rpc::{self, Rpc};
use twinblk_host::wait::Timeout;
use twinblk_net::request::Asker;
use twinblk_os::state_file;
use twinblk_policy::guest_state::{Parts, Plan, Receiver, Step, may_install};
use twinblk_policy::guests::definition::{check_disk, escaped, state_files, with_name};
use twinblk_policy::guests::{Fault, Stop};

/// The transfer of one guest's state.
pub(crate) struct Transfer<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) peers: &'a PeerClient,
    pub(crate) resource: &'a ResourceConfig,
    pub(crate) domain: &'a str,
}

/// The command `guest-state`.
pub(crate) struct GuestStateSteps<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) peers: &'a PeerClient,
    pub(crate) history: &'a History,
    /// Publishes in `status` what has happened to each guest's replicated state.
    pub(crate) copies: &'a StateCopies,
    /// Records the guests whose newest data are outside the volume on the peer, and which must not start here.
    pub(crate) newer_there: &'a NewerThere,
}

impl GuestStateSteps<'_> {
    /// Carries out a step of `guest-state`.
    pub(crate) fn run(
        &self,
        resource: &ResourceConfig,
        step: &GuestStateStep,
        asker: Asker,
    ) -> Outcome {
        let (daemon, peers) = (self.daemon, self.peers);
        let (GuestStateStep::Send { domain }
        | GuestStateStep::Pull { domain }
        | GuestStateStep::Fetch { domain }
        | GuestStateStep::Define { domain, .. }
        | GuestStateStep::Unmirrored { domain, .. }
        | GuestStateStep::Forget { domain }) = step;
        let transfer = Transfer {
            daemon,
            peers,
            resource,
            domain,
        };
        if is_ambiguous_domain_name(domain) || domain.contains('/') {
            return Err(transfer.refusal("that is not the name of a domain"));
        }
        match step {
            GuestStateStep::Send { .. } => transfer.send(),
            GuestStateStep::Forget { .. } => transfer.forget(),
            GuestStateStep::Define { file, .. } => transfer.define(file),
            GuestStateStep::Pull { .. } => transfer.pull(self.history, self.copies),
            // The Primary reports that the guest's disk `target` is a local `file` there, such as a snapshot's overlay.
            // The volume lacks the newest data, so this node notes that it must not start the guest.
            GuestStateStep::Unmirrored { target, file, .. } => {
                let place = format!("{}, where {target} is {file}", daemon.peer_name());
                let place = place.replace('\n', " ");
                let changed = self.newer_there.note_told(&resource.name, place);
                done(
                    changed,
                    format!("{domain} is not started on {}", daemon.name()),
                )
            }
            // A relayed fetch comes from the peer. A local one comes from a backup on this host.
            GuestStateStep::Fetch { .. } if asker.relayed_by.is_some() => {
                transfer.check_private().and_then(|()| transfer.read(true))
            }
            GuestStateStep::Fetch { .. } => transfer.read(false),
        }
    }
}

impl<'a> Transfer<'a> {
    /// `None` unless the resource has a guest with `replicate-state`.
    pub(crate) fn of(
        daemon: &'a Daemon,
        peers: &'a PeerClient,
        resource: &'a ResourceConfig,
    ) -> Option<Self> {
        let guest = resource.guest.as_ref().filter(|it| it.replicate_state)?;
        Some(Self {
            daemon,
            peers,
            resource,
            domain: &guest.domain,
        })
    }

    pub(crate) fn local(&self) -> GuestState {
        GuestState::new(self.daemon, &self.resource.name, self.domain)
    }

    fn own_storage(&self) -> OwnStorage<'a> {
        OwnStorage {
            daemon: self.daemon,
            resource: self.resource,
        }
    }

    fn state_dir_error(&self, error: std::io::Error) -> ErrorReport {
        self.failure(&StateError::File(self.daemon.state_dir().to_owned(), error))
    }

    /// Returns once the peer has the present state.
    pub(crate) fn send(&self) -> Outcome {
        self.view_as_primary()?;
        let domain = self.domain.to_owned();
        let request = rpc::guest_state_step(&self.resource.name, GuestStateStep::Pull { domain });
        let sent = self.ask(request).map(Reply::from);
        sent.inspect_err(|_| self.notify_peer_of_overlay())
    }

    /// Has the peer note at once that the guest writes to an external snapshot, if it does. The peer's periodic check
    /// would take a minute, and a failover meanwhile would boot the guest without those writes.
    fn notify_peer_of_overlay(&self) {
        let (id, domain) = (self.resource.id(), self.domain.to_owned());
        let definition = self.local().definition().ok().flatten();
        let checked = definition.map(|definition| self.check_disk(&definition));
        if let Some(Err(Fault::BypassesReplication { target, file })) = checked {
            // The peer drops its note when it hears that the guest runs from its volume, so `status` has to know first.
            self.daemon.workloads().send(id, WorkloadRequest::Recheck);
            self.daemon.wait(Timeout::Query, |board| {
                let phase = board.guest(id).map(|it| it.phase());
                let seems_mirrored =
                    matches!(phase, Some(GuestPhase::Running | GuestPhase::Unguarded));
                (!seems_mirrored).then_some(())
            });
            let step = GuestStateStep::Unmirrored {
                domain,
                target,
                file,
            };
            self.ask(rpc::guest_state_step(&self.resource.name, step))
                .ok();
        }
    }

    /// Refuses a move unless the peer has the present state. `stop`: what happens to the guest here.
    pub(crate) fn before_move(
        &self,
        stop: Stop,
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let id = self.resource.id();
        let (is_here, is_primary) = self.daemon.read(|board| {
            let primary = primary_of(board, id).map(|(_, node)| node);
            (has_guest(board, id), primary == Some(self.daemon.node()))
        });
        // Nothing is sent for a guest that is only kept off (`KeptOff`), since it has no newer state. With `forward`, a
        // guest that is not here may already run on the peer, and reach its volume over the network.
        if stop == Stop::KeptOff || !is_primary || self.resource.forward && !is_here {
            return Ok(());
        }
        let (name, domain, peer) = (&self.resource.name, self.domain, self.daemon.peer_name());
        progress.remind_after(Duration::from_secs(1), || {
            format!("sending the state of {domain} to {peer}")
        });
        let refusal = |report| move_refusal(name, self.daemon.name(), peer, report);
        self.send().map(drop).map_err(refusal)
    }

    /// Sends what the guest wrote while it shut down, if that is possible.
    pub(crate) fn after_demotion(&self) {
        if self.daemon.read(|it| is_heard(it, self.daemon.peer())) {
            // If this fails, the periodic check of guest state reports it and tries again.
            self.send().ok();
        }
    }

    /// On the Primary: records the present state, and returns it with the recorded version of each lost file.
    pub(super) fn record(&self) -> Result<Record, StateError> {
        let local = self.local();
        local.settle()?;
        if let Some(renamed) = Renamed::find(self.daemon, self.resource) {
            return Err(StateError::Renamed(renamed.new));
        }
        let definition = local
            .definition()?
            .ok_or(StateError::Libvirt(Fault::NoDomain))?;
        local
            .naming()
            .update_record(None, &state_files(&definition)?.uuid)?;
        // An unrelated domain of the same name must not become the reference.
        if self.check_disk(&definition) == Err(Fault::OtherDisk)
            && local.recorder().read() == Record::default()
        {
            return Err(StateError::Libvirt(Fault::OtherDisk));
        }
        local.recorder().update(definition)
    }

    /// On the Primary: answers a fetch with the present state. Files that contradict the record, for example of another
    /// firmware, never go to the peer (`is_for_peer`). A backup takes them as they are.
    fn read(&self, is_for_peer: bool) -> Outcome {
        let view = self.view_as_primary()?;
        let local = self.local();
        let is_recorded = self
            .resource
            .guest
            .iter()
            .any(|guest| guest.replicate_state && guest.domain == self.domain);
        let state = match is_recorded.then(|| self.record()) {
            Some(Err(StateError::Misfit(_))) if !is_for_peer => local.capture(),
            Some(record) => record.map(|record| record.state),
            None => local.settle().and_then(|()| local.capture()),
        };
        let state = state.map_err(|error| self.failure(&error))?;
        let runs = self.daemon.read(|it| has_guest(it, self.resource.id()));
        // The guest does not run here, and its files are still those that the peer sent.
        let is_unused = !runs && local.has_received_files(&state);
        let uses_volume = self.check_disk(state.definition.as_deref().unwrap_or_default());
        uses_volume.map_err(|fault| self.failure(&StateError::Libvirt(fault)))?;
        let mut local_stores = None;
        if let Some(definition) = state.definition.as_deref().filter(|_| is_for_peer) {
            (self.own_storage().note_sent(definition))
                .map_err(|error| self.state_dir_error(error))?;
            local_stores = self.own_storage().local_stores(definition);
        }
        Ok(Reply::GuestState(Box::new(GuestStateReport {
            local_stores,
            received_definition: local.received_definition().filter(|_| is_for_peer),
            is_unused,
            ..self.report(view, state)
        })))
    }

    /// `state` in the form in which it is sent or stored, with the paths of this node's sockets.
    pub(crate) fn report(&self, view: ViewNumber, state: Parts) -> GuestStateReport {
        let [nbd_socket, vhost_socket] = self.sockets();
        GuestStateReport {
            view: view.0,
            definition: state.definition.unwrap_or_default(),
            nvram: state.nvram,
            tpm: state.tpm,
            is_unused: false,
            nbd_socket,
            vhost_socket,
            local_stores: None,
            received_definition: None,
        }
    }

    /// The state in `report`, with this node's sockets.
    pub(crate) fn parts_of(&self, report: GuestStateReport) -> Parts {
        let theirs = [report.nbd_socket, report.vhost_socket];
        Parts {
            definition: Some(with_sockets(&report.definition, &theirs, &self.sockets())),
            nvram: report.nvram,
            tpm: report.tpm,
        }
    }

    /// Writes to the log and the resource's history.
    pub(crate) fn note(&self, history: &History, text: String) {
        tracing::warn!(resource = self.resource.name, "{text}");
        let id = self.resource.id();
        note_history(self.daemon, history, id, "guest", None, None, text);
    }

    /// Fetches the Primary's state, and installs it here.
    pub(crate) fn pull(&self, history: &History, copies: &StateCopies) -> Outcome {
        self.check_private()?;
        let table = self.resource.guest.as_ref();
        // Without `replicate-state`, only a host that has no definition yet takes one, such as a replaced host.
        let is_undefined = || matches!(self.local().definition(), Ok(None));
        if table
            .is_some_and(|it| it.domain != self.domain || !it.replicate_state && !is_undefined())
        {
            let node = self.daemon.name();
            let why = format!("the guest table on {node} does not have `replicate-state` for it");
            return Err(self.refusal(why));
        }
        let failure = |error| self.failure(&error);
        let local = self.local();
        let _transfer_lock = local.lock_transfer().map_err(failure)?;
        let before = self.receiver();
        let report = self.ask(rpc::guest_state(&self.resource.name, self.domain))?;
        let (view, is_unused) = (ViewNumber(report.view), report.is_unused);
        let on_peers_disks = report.local_stores.clone();
        let last_received_by_peer = report.received_definition.clone();
        let peers_sockets = [report.nbd_socket.clone(), report.vhost_socket.clone()];
        let incoming = self.parts_of(report);
        self.check_disk(incoming.definition.as_deref().unwrap_or_default())
            .map_err(|_| failure(StateError::Malformed))?;
        // An older Primary may send a truncated file.
        let unit = unit_of(&incoming).map_err(failure)?;
        let is_truncated = |part: &StatePart| unit.file(*part) != unit.whole_file(*part);
        if let Some(part) = StatePart::ALL.into_iter().find(is_truncated) {
            return Err(failure(StateError::Truncated(part)));
        }
        // While this lock is held, no guest starts here and no incoming migration begins.
        let lock = local.lock().map_err(failure)?;
        if !may_install(self.daemon.peer(), view, before, self.receiver()) {
            return Err(self.refusal("the resource is changing hosts"));
        }
        let (mut own, uuid) = (local.definition().map_err(failure)?, &unit.layout.uuid);
        // The guest may be defined here under another name. Then it is renamed, and this host's record follows.
        if own.is_none() && take_name(self, history, &lock, uuid).map_err(failure)? {
            own = local.definition().map_err(failure)?;
        }
        if own.as_ref().is_none_or(|own| self.check_disk(own).is_ok()) {
            local
                .naming()
                .update_record(Some(&lock), uuid)
                .map_err(failure)?;
        }
        // If this host's definition writes to an overlay file, it is the only pointer to data that the volume lacks. So
        // it must not be replaced.
        if let Some(Err(fault @ Fault::BypassesReplication { .. })) =
            own.as_ref().map(|it| self.check_disk(it))
        {
            return Err(failure(StateError::Libvirt(fault)));
        }
        let definition = incoming.definition.as_deref().unwrap_or_default();
        let noted = (self.own_storage()).note_received(definition, on_peers_disks.as_deref());
        noted.map_err(|error| self.state_dir_error(error))?;
        // This host's definition is the one that the Primary last received from here if their digests are equal, with
        // the Primary's socket paths.
        let as_received =
            |own: &String| digest_of(&with_sockets(own, &self.sockets(), &peers_sockets));
        let sender = Sender {
            is_unused,
            has_received_definition: last_received_by_peer.is_some()
                && own.as_ref().map(as_received) == last_received_by_peer,
        };
        let installed = local.install(&lock, own, &incoming, sender);
        Ok(self.announce(history, copies, installed.map_err(failure)?))
    }

    /// Logs and publishes the result of an installation, and makes the answer for the Primary.
    fn announce(
        &self,
        history: &History,
        copies: &StateCopies,
        Installed { plan, backup }: Installed,
    ) -> Reply {
        let (id, domain, node) = (self.resource.id(), self.domain, self.daemon.name());
        let mut message =
            format!("{node} has the definition, UEFI variables and TPM state of {domain}");
        if let Some(backup) = &backup {
            message += &format!("; its own differed, and are kept in {}", backup.display());
            self.note(history, message.clone());
        }
        // `plan` says what was done with each part of the state. After a new definition, the supervisor must check
        // again whether the guest could start here.
        if plan.definition != Step::Keep {
            self.daemon.workloads().send(id, WorkloadRequest::Recheck);
        }
        if plan.definition == Step::BackUpAndInstall {
            copies.note_replaced(id, backup);
        }
        let changed = plan != Plan::default();
        Reply::Done { changed, message }
    }

    /// Defines the domain from the state that a backup has stored in `file`, unless it is defined already.
    fn define(&self, file: &str) -> Outcome {
        let (domain, node) = (self.domain, self.daemon.name());
        let failure = |error: StateError| {
            let what = format!("{domain} cannot be defined on {node}");
            Code::GuestStateRefused.error(what, error.to_string())
        };
        let local = self.local();
        let lock = local.lock().map_err(failure)?;
        let check = |definition: &str| self.check_disk(definition).map_err(StateError::Libvirt);
        let json = state_file::read(file.as_ref());
        let json = json.map_err(|error| failure(StateError::File(file.into(), error)))?;
        let report: GuestStateReport =
            serde_json::from_str(&json).map_err(|_| failure(StateError::Malformed))?;
        if let Some(own) = local.definition().map_err(failure)? {
            check(&own).map_err(failure)?;
            drop(lock);
            // If the resource has a `[guest]` table, the guest's state is restored together with its disks, and not
            // here.
            let is_unbound = self.resource.guest.is_none();
            let restored =
                is_unbound.then(|| local.restore(self.daemon, self.parts_of(report), false));
            let message = match restored.transpose().map_err(failure)? {
                Some(Some(left_out)) => format!("{domain}: {left_out}"),
                _ => format!("{domain} is defined already"),
            };
            return done(is_unbound, message);
        }
        let mut state = self.parts_of(report);
        state.definition = state.definition.and_then(|xml| with_name(&xml, domain));
        check(state.definition.as_deref().unwrap_or_default()).map_err(failure)?;
        local
            .install(&lock, None, &state, Sender::default())
            .map_err(failure)?;
        done(true, format!("{domain} is defined on {node}"))
    }

    /// On a node that is not Primary: keeps a copy of the state, and undefines the domain.
    fn forget(&self) -> Outcome {
        let (domain, node) = (self.domain, self.daemon.name());
        let refusal = |why: String| {
            let what = format!("{domain} stays defined on {node}");
            Code::GuestStateRefused.error(what, why)
        };
        let failure = |error: StateError| refusal(error.to_string());
        if self.resource.guest.iter().any(|it| it.domain == domain) {
            return Err(refusal("its guest table is still in force".to_owned()));
        }
        if self.view_as_primary().is_ok() {
            return Err(refusal(format!("{node} is its Primary")));
        }
        let local = self.local();
        let lock = local.lock().map_err(failure)?;
        let Some(definition) = local.definition().map_err(failure)? else {
            return done(false, format!("{domain} is not defined on {node}"));
        };
        let uses_volume = self.check_disk(&definition);
        uses_volume.map_err(|fault| failure(StateError::Libvirt(fault)))?;
        let backup = local.forget(&lock).map_err(failure)?;
        let backup = backup.display();
        done(
            true,
            format!("{domain} is undefined on {node}; a copy of its state is in {backup}"),
        )
    }

    pub(super) fn ask<R>(&self, request: Rpc<R>) -> Result<R, ErrorReport> {
        self.peers.ask(request).map_err(|error| match error {
            _ if error.is(Code::GuestStateRefused) => error.into(),
            _ => self.refusal(error.to_string()),
        })
    }

    pub(super) fn view_as_primary(&self) -> Result<ViewNumber, ErrorReport> {
        match self.daemon.read(|it| primary_of(it, self.resource.id())) {
            Some((view, primary)) if primary == self.daemon.node() => Ok(view),
            _ => Err(self.refusal(format!("{} is not Primary", self.daemon.name()))),
        }
    }

    /// This node's role as far as it matters for an installation. It is compared before and after the fetch, to detect
    /// a change of Primary.
    fn receiver(&self) -> Receiver {
        self.daemon.read(|board| {
            let guest = &board.known(self.resource.id()).guest;
            Receiver {
                view: primary_of(board, self.resource.id()),
                activations: guest.activation.map_or(0, |activation| activation.number),
                awaits_guest: guest.incoming.is_some(),
            }
        })
    }

    /// Refuses to send or take the state over a connection in clear text, since it contains secrets.
    pub(super) fn check_private(&self) -> Result<(), ErrorReport> {
        match self.daemon.config().is_insecure() {
            true => Err(self.refusal("they contain secrets, and [net] tls is \"off\"")),
            false => Ok(()),
        }
    }

    /// The resource's NBD socket and first vhost-user socket on this node.
    fn sockets(&self) -> [String; 2] {
        let nbd = self.daemon.nbd_socket(&self.resource.name);
        let vhost = vhost_path(self.resource, self.daemon.run_dir());
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        [nbd, vhost].map(|it| absolute(it).display().to_string())
    }

    /// Fails unless the domain with this definition writes directly to this resource, by its NBD or vhost-user socket.
    pub(super) fn check_disk(&self, definition: &str) -> Result<(), Fault> {
        let [nbd, vhost] = self.sockets();
        match check_disk(definition, &nbd) {
            Err(Fault::OtherDisk) => check_disk(definition, &vhost),
            checked => checked,
        }
    }

    pub(super) fn failure(&self, error: &StateError) -> ErrorReport {
        self.refusal(format!("on {}: {error}", self.daemon.name()))
    }

    fn refusal(&self, why: impl Into<String>) -> ErrorReport {
        let what = format!(
            "the definition, UEFI variables and TPM state of {} are not replicated",
            self.domain
        );
        Code::GuestStateRefused.error(what, why)
    }
}

/// The refusal of a move whose state could not be sent. Its advice warns that `secondary` stops the guest without
/// checking the peer, whose libvirt may be the cause.
fn move_refusal(name: &str, node: &str, peer: &str, cause: ErrorReport) -> ErrorReport {
    let what = format!("{name} stays on {node}: {}", cause.what);
    Code::GuestStateRefused.error(what, cause.why)
        .next("fix that, then run the command again")
        .next(format!(
            "or, only if libvirt on {peer} answers and has the guest, reboot it with the state that {peer} has: \
             twinadm secondary {name} --node {node}; twinadm primary {name} --node {peer}"
        ))
}

/// `definition` with the sockets `to` in place of `from`: `socket-dir` and the run directory may differ by node.
fn with_sockets(definition: &str, from: &[String; 2], to: &[String; 2]) -> String {
    let mut definition = definition.to_owned();
    for (from, to) in from.iter().zip(to) {
        // The sockets of further volumes have their number before the ending.
        let stem = |it: &str| escaped(it.strip_suffix("sock").unwrap_or(it));
        if from.starts_with('/') && from.ends_with(".sock") {
            definition = definition.replace(&stem(from), &stem(to));
        }
    }
    definition
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definition_gets_this_nodes_sockets() {
        let of = |node: &str| ["nbd", "vhost"].map(|kind| format!("/{node}/{kind}/web.sock"));
        let text = |node: &str| {
            format!("'/{node}/nbd/web.sock' '/{node}/vhost/web.1.sock' '/a/nbd/web2.sock'")
        };
        assert_eq!(
            with_sockets(&text("a"), &of("a"), &of("b&")),
            text("b&amp;")
        );
        let nothing = [String::new(), String::new()];
        assert_eq!(with_sockets(&text("a"), &nothing, &of("b")), text("a"));
    }

    #[test]
    fn the_way_past_a_refused_move_names_its_condition_and_its_cost() {
        let cause = Code::GuestStateRefused.error("", "libvirt does not answer");
        let step = &move_refusal("web", "kvm-a", "kvm-b", cause).next[1];
        assert!(step.contains("only if libvirt on kvm-b answers") && step.contains("reboot"));
    }
}
