//! The command `guest state`, which manages a guest's *state* outside its volumes: its libvirt definition, UEFI
//! variables and TPM state.
//!
//! Each host has a *record*, the last state that it knows to be good, and keeps named *copies* of the states that were
//! replaced. The command lists the copies, restores one or the record, or begins a new *generation*: it accepts the
//! present files as the record, or resets some to blank. A [`Transfer`] is the handle for one guest's state on both
//! hosts.
//!
//! For example, an administrator resets a TPM, finds that the guest asks for its recovery key, and takes that back.
//! Each change keeps the state that it replaces, so none needs a confirmation.

use replicator::types::ViewNumber;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, GenerationStep, KeptState, Reply, StatePart, Verb};

use super::state::{GuestStateSteps, Transfer};
use crate::commands::checks::find_resource;
use crate::commands::{Outcome, done};
use crate::state::guest_state::is_heard;
use crate::state::history::History;
use crate::state::workload_handle::WorkloadRequest;
use crate::workloads::hypervisor::guest_state::{StateError, unit_of};
use twinblk_host::rpc::{self, Rpc};
use twinblk_policy::guest_state::Parts;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::with_name;

/// Carries out one step of `guest state`. Changes run on the Primary, which then sends the new state to its peer. Only
/// `FollowReset` changes the state of a Secondary.
pub(crate) fn answer_generation(
    handles: &GuestStateSteps<'_>,
    name: &str,
    step: &GenerationStep,
) -> Result<Reply, ErrorReport> {
    let (resource, history) = (find_resource(handles.daemon, name)?, handles.history);
    let guest = &Transfer::of(handles.daemon, handles.peers, &resource).ok_or_else(|| {
        let what = format!("twinblk keeps no state of the guest of {name}");
        Code::GuestStateRefused
            .error(what, "its guest table lacks `replicate-state`")
            .next(format!("twinadm set {name}.guest.replicate-state true"))
    })?;
    let changed = match step {
        GenerationStep::List => {
            let states = list(guest);
            return Ok(Reply::KeptStates { states });
        }
        GenerationStep::Fetch { copy } => {
            return answer_fetch(guest, copy.as_deref());
        }
        GenerationStep::FollowReset { parts } if guest.view_as_primary().is_err() => {
            return begin(guest, history, parts);
        }
        _ if guest.view_as_primary().is_err() => {
            let why = format!("{} is not the Primary of {name}", guest.daemon.name());
            return Err(refusal(guest, why).next(format!(
                "repeat the command with --node {}",
                guest.daemon.peer_name()
            )));
        }
        GenerationStep::Restore { copy } => restore(guest, history, copy.as_deref())?,
        GenerationStep::Begin { reset } => {
            let reply = begin(guest, history, reset)?;
            if !reset.is_empty() {
                // Sending the state never deletes a file on the peer, so ask it to reset them, too. If it misses this
                // request, it gets the new files after the guest's next start.
                let (resource, parts) = (name.to_owned(), reset.clone());
                let step = GenerationStep::FollowReset { parts };
                ask(guest, rpc::verb(Verb::GuestGeneration { resource, step })).ok();
            }
            reply
        }
        // A `FollowReset` has reached a node that is Primary itself, so the roles have changed since it was sent.
        _ => return Err(refusal(guest, "the resource is changing hosts")),
    };
    handles.copies.note_problem(resource.id(), None);
    let workloads = guest.daemon.workloads();
    workloads.send(resource.id(), WorkloadRequest::Recheck);
    Ok(match (changed, guest.send()) {
        (Reply::Done { changed, message }, Err(report)) => Reply::Done {
            changed,
            message: format!("{message}\nwarning: {}", report.summary()),
        },
        (changed, _) => changed,
    })
}

/// This host's readable copies, each with the files that are intact in it.
fn list(guest: &Transfer<'_>) -> Vec<KeptState> {
    let copies = guest.local().copies();
    let describe = |name: String| {
        let unit = unit_of(&copies.read(&name).ok()??).ok()?;
        let mut kept = KeptState::default();
        kept.parts.extend(
            StatePart::ALL
                .into_iter()
                .filter(|part| unit.whole_file(*part).is_some()),
        );
        (kept.copy, kept.uuid) = (name, unit.layout.uuid);
        guest.daemon.name().clone_into(&mut kept.node);
        Some(kept)
    };
    copies.names().into_iter().filter_map(describe).collect()
}

/// Reads this host's copy named `copy`, or its record if no name is given. `None` if there is no such state.
fn kept(guest: &Transfer<'_>, copy: Option<&str>) -> Result<Option<Parts>, StateError> {
    let local = guest.local();
    match copy {
        Some(name) => local.copies().read(name),
        None => Ok(Some(local.recorder().read().state).filter(|state| state.definition.is_some())),
    }
}

/// Answers the peer's [`fetch`].
fn answer_fetch(guest: &Transfer<'_>, copy: Option<&str>) -> Outcome {
    // The state holds the TPM's secrets, so it is refused on a connection without TLS.
    guest.check_private()?;
    let state = match kept(guest, copy) {
        // State that an older version has installed has no record, so send the present files.
        Ok(None) if copy.is_none() => guest.local().capture().map(Some),
        state => state,
    };
    match state {
        Ok(Some(state)) => Ok(Reply::GuestState(Box::new(
            guest.report(ViewNumber::NONE, state),
        ))),
        Ok(None) | Err(StateError::Libvirt(Fault::NoDomain)) => done(false, "there is none"),
        Err(error) => Err(guest.failure(&error)),
    }
}

/// Like [`kept`], from the peer.
pub(super) fn fetch(
    guest: &Transfer<'_>,
    copy: Option<&str>,
) -> Result<Option<Parts>, ErrorReport> {
    let request = rpc::kept_state(&guest.resource.name, copy.map(str::to_owned));
    Ok(ask(guest, request)?.map(|report| guest.parts_of(report)))
}

fn ask<R>(guest: &Transfer<'_>, request: Rpc<R>) -> Result<R, ErrorReport> {
    let daemon = guest.daemon;
    if !daemon.read(|board| is_heard(board, daemon.peer())) {
        let why = format!("{} does not answer", daemon.peer_name());
        return Err(refusal(guest, why));
    }
    guest.ask(request)
}

/// Installs a copy of either host, or without a name the recorded state.
pub(super) fn restore(guest: &Transfer<'_>, history: &History, copy: Option<&str>) -> Outcome {
    let (domain, node, local) = (guest.domain, guest.daemon.name(), guest.local());
    let state = match kept(guest, copy).map_err(|error| failed(guest, &error))? {
        // This host has the named copy, or a record with at least one of the two files.
        Some(own) if copy.is_some() || own.nvram.is_some() || own.tpm.is_some() => Some(own),
        // This host's record has no files, perhaps because it was made after they were lost. Prefer the peer's record
        // if that has other files, provided that this host's definition uses the resource's volume.
        Some(own) => {
            let of_peer = fetch(guest, None).ok().flatten();
            let uses_volume = own
                .definition
                .as_ref()
                .is_some_and(|text| guest.check_disk(text).is_ok());
            of_peer
                .filter(|state| uses_volume && !state.has_files_of(&own))
                .or(Some(own))
        }
        None => fetch(guest, copy).map_err(|report| {
            refusal(
                guest,
                format!("{node} has no such state, and {}", report.why),
            )
        })?,
    };
    let mut state = state.ok_or_else(|| {
        refusal(guest, "neither host has such a state")
            .next(format!("twinadm guest state {}", quoted(domain)))
    })?;
    // The guest may have been renamed since the copy was made.
    state.definition = state.definition.and_then(|xml| with_name(&xml, domain));
    let install = || {
        let lock = local.lock()?;
        let own = local.definition()?;
        // Both the present and the restored definition must use the resource's volume. Any other disk may have newer
        // data, or show that this is an unrelated domain.
        for definition in own.iter().chain(&state.definition) {
            guest.check_disk(definition).map_err(StateError::Libvirt)?;
        }
        // When the record is restored, and not a named copy, a present file that is newer than its recorded version is
        // kept.
        let later = local.recorder().with_later_files(&state);
        let later = later.filter(|_| copy.is_none());
        local.replace(&lock, own, later.as_ref().unwrap_or(&state))
    };
    install().map_err(|error| failed(guest, &error))?;
    let source = copy.unwrap_or("its last record");
    let message =
        format!("{domain} has the definition, UEFI variables and TPM state of {source} again");
    guest.note(history, message.clone());
    done(true, message)
}

/// Begins a new generation: accepts the present state, or if `reset` names files, lets the next start create blank
/// ones.
fn begin(guest: &Transfer<'_>, history: &History, reset: &[StatePart]) -> Outcome {
    let (domain, local) = (guest.domain, guest.local());
    let change = || {
        // Waits for an installation of state that is under way, or completes an interrupted one.
        local.settle()?;
        let lock = local.lock()?;
        let recorder = local.recorder();
        // A reset falls back on the recorded definition, since an installer starts a domain before it defines it.
        let recorded = recorder
            .read()
            .state
            .definition
            .filter(|_| !reset.is_empty());
        let definition = local
            .definition()?
            .or(recorded)
            .ok_or(StateError::Libvirt(Fault::NoDomain))?;
        guest.check_disk(&definition).map_err(StateError::Libvirt)?;
        if reset.is_empty() {
            return recorder.accept(&lock, definition);
        }
        local.check_inactive()?;
        recorder
            .reset(&lock, definition, reset)
            .map(|()| reset.to_vec())
    };
    let blank = change().map_err(|error| failed(guest, &error))?;
    let result = match Vec::from_iter(blank.iter().map(ToString::to_string)) {
        parts if parts.is_empty() => "continues with its present state".to_owned(),
        parts => format!("gets blank {} at its next start", parts.join(" and ")),
    };
    let message = format!(
        "{domain} {result}; to list its earlier states: twinadm guest state {}",
        quoted(domain)
    );
    guest.note(history, message.clone());
    done(true, message)
}

fn failed(guest: &Transfer<'_>, error: &StateError) -> ErrorReport {
    let report = refusal(guest, error.to_string());
    match error {
        StateError::Active => report.next(format!("first: twinadm stop {}", guest.resource.name)),
        _ => report,
    }
}

fn refusal(guest: &Transfer<'_>, why: impl Into<String>) -> ErrorReport {
    let what = format!("the state of {} cannot be changed", guest.domain);
    Code::GuestStateRefused.error(what, why)
}
