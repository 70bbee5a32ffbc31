//! Before each start of a guest, makes sure that its *state* files, the UEFI variables and the TPM state, are complete,
//! or refuses the start.
//!
//! libvirt would silently give a guest whose TPM state was deleted a blank TPM, and its disk keys would be gone. So a
//! lost file is restored from this host's *record*, its saved copy of the last good state, or else from the peer. A
//! blank file is allowed only at its first use, or after an operator's reset. A start with complete state takes no
//! lock, writes nothing and asks no peer.
//!
//! Both libvirt's hook and the daemon's own starts call this. A [`Transfer`] is the handle for one guest's state on
//! both hosts.
//!
//! The file also has [`record_state`], by which the Primary keeps its record up to date and reports lost files early.

use std::sync::Arc;

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, Problem, StateLayout, StatePart};

use super::generations::{fetch, restore};
use super::libvirt_hook::{libvirt_domain, start_refused};
use super::renamed::take_recorded_name;
use super::state::Transfer;
use crate::peer::relay::PeerClient;
use crate::readiness::own_storage::OwnStorage;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::workloads::hypervisor::guest_state::{StartGuard, StateError, state_layout, unit_of};
use twinblk_host::wait::{self, Timeout};
use twinblk_policy::evidence::Fact;
use twinblk_policy::guest_generation::{FileCondition, Misfit, may_start_blank};
use twinblk_policy::guests::Fault;

/// Why a guest is not started.
enum StartRefusal {
    /// This host lacks the file, and the peer has none either. With an error, the peer has not answered.
    Missing(StatePart, Option<ErrorReport>),
    /// An installation of replicated state was interrupted, so the files may not belong together.
    HalfInstalled,
    State(StateError),
}

impl<E: Into<StateError>> From<E> for StartRefusal {
    fn from(error: E) -> Self {
        Self::State(error.into())
    }
}

/// The guard for the daemon's own starts, which do not rely on libvirt's hook. It gets the domain's definition, or
/// `None` if libvirt has no domain of that name.
pub(crate) fn start_guard(
    daemon: &Arc<Daemon>,
    peers: &Arc<PeerClient>,
    history: &Arc<History>,
) -> StartGuard {
    let daemon = Arc::clone(daemon);
    let (peers, history) = (Arc::clone(peers), Arc::clone(history));
    Arc::new(move |id, definition| {
        let resource = daemon.resources().with_id(id);
        if let Some((resource, definition)) = resource.as_deref().zip(definition)
            && libvirt_domain(resource).is_some()
        {
            let storage = OwnStorage {
                daemon: &daemon,
                resource,
            };
            // Refuses if the data of one of its unreplicated disks are on the other host.
            storage.check_start(definition)?;
        }
        let guest = resource
            .as_ref()
            .and_then(|resource| Transfer::of(&daemon, &peers, resource));
        match (guest, definition.map(state_layout)) {
            (Some(guest), Some(Ok(layout))) => {
                prepare_start(&guest, &history, &layout).map_err(|report| {
                    Fault::Said(format!("{}; {}", report.why, report.next.join("; ")))
                })
            }
            // The domain is missing. It may exist under another name, and is then renamed. Otherwise the next arm
            // defines it again from the record.
            (Some(guest), None)
                if take_recorded_name(&guest, &history)
                    .map_err(|error| Fault::Said(error.to_string()))? =>
            {
                Ok(())
            }
            (Some(guest), None) => restore(&guest, &history, None).map(drop).map_err(|report| {
                tracing::warn!("{}", report.summary());
                Fault::NoDomain
            }),
            (None, None) => Err(Fault::NoDomain),
            // Its state is not replicated.
            (_, Some(_)) => Ok(()),
        }
    })
}

/// Restores the state files of `layout` that are lost, or refuses the start. It does not call libvirt, so libvirt's
/// hook may use it.
pub(super) fn prepare_start(
    guest: &Transfer<'_>,
    history: &History,
    layout: &StateLayout,
) -> Result<(), ErrorReport> {
    complete(guest, history, layout).map_err(|refusal| report(guest, &refusal))
}

/// Finds each state file that is lost, first in this host's record and then in the peer's. Only when every file is
/// accounted for does it write them back.
fn complete(
    guest: &Transfer<'_>,
    history: &History,
    layout: &StateLayout,
) -> Result<(), StartRefusal> {
    let local = guest.local();
    if local.is_half_installed() {
        return Err(StartRefusal::HalfInstalled);
    }
    // If the guest was renamed, its record, which is found by the UUID, gets the new name.
    local.naming().update_record(None, &layout.uuid)?;
    let recorder = local.recorder();
    // This fails for files that exist but cannot be replicated, such as links. Allow the start; `status` reports them.
    let Ok(present) = recorder.present(layout) else {
        return Ok(());
    };
    let record = recorder.read();
    // `unit_of` decodes a stored state into its definition and its files.
    let recorded = unit_of(&record.state).unwrap_or_default();
    // `lost`: files that a record can restore. `absent`: files that this host's record lacks too, and that were not
    // reset.
    let (mut lost, mut absent) = (Vec::new(), Vec::new());
    for part in StatePart::ALL {
        match recorder.examine(part, &present, &recorded)? {
            FileCondition::Lost(content) => lost.push((part, content, &record.state)),
            FileCondition::Absent if !record.reset.contains(&part) => absent.push(part),
            FileCondition::Absent | FileCondition::Sound => {}
        }
    }
    let answer = match absent.is_empty() {
        true => Ok(None),
        // Well below the time for which libvirt's hook waits.
        false => wait::within(Timeout::Peer, || fetch(guest, None)),
    };
    let peer_error = answer.as_ref().err().cloned();
    let peer_record = answer.ok().flatten().unwrap_or_default();
    let peer_unit = unit_of(&peer_record)?;
    for part in absent {
        if let FileCondition::Lost(content) = recorder.examine(part, &present, &peer_unit)? {
            lost.push((part, content, &peer_record));
            continue;
        }
        let is_first_use = match present.file(part) {
            Some(_damaged) => Fact::No,
            None => recorder.is_first_use(part, has_taken_over(guest)),
        };
        // A blank file needs evidence that the guest never had one: from this host, or from a peer that has answered.
        if !may_start_blank(is_first_use, peer_error.is_none().then_some(true).into()) {
            return Err(StartRefusal::Missing(part, peer_error));
        }
    }
    for (part, content, source) in lost {
        recorder.put_back(part, &present, content, source)?;
        let (domain, reset) = (guest.domain, reset_step(guest, part));
        guest.note(
            history,
            format!(
                "{domain} had lost its {part}, and starts with the last recorded version; {reset}"
            ),
        );
    }
    Ok(())
}

/// Whether this node has served the resource after its peer did, or after a loss of writes. The guest may then have run
/// before, so a missing file does not prove a first use.
fn has_taken_over(guest: &Transfer<'_>) -> bool {
    let id = guest.resource.id();
    let activation = guest.daemon.read(|board| board.known(id).guest.activation);
    // `taken` numbers the latest such period as Primary, and is 0 if there was none.
    activation.is_some_and(|activation| activation.taken > 0)
}

/// On the Primary: records the present state, and returns what the next start would find wrong with it.
pub(crate) fn record_state(guest: &Transfer<'_>) -> Result<Option<Problem>, StateError> {
    let (domain, node) = (guest.domain, guest.daemon.name());
    let problem =
        |what: String| Problem::new(Code::GuestStateLost, what).about(&guest.resource.name);
    match guest.record() {
        Ok(record) => Ok(record.lost.first().map(|part| {
            problem(format!("{domain} has lost its {part} on {node}"))
                .why("the file is missing or damaged; the next start restores the last recorded version")
                .steps([restore_step(guest), reset_step(guest, *part)])
        })),
        Err(misfit @ StateError::Misfit(_)) => {
            let ErrorReport { why, next, .. } = report(guest, &misfit.into());
            let found = problem(format!("{domain} cannot be started on {node}: {why}"));
            Ok(Some(found.why("a failover would use its previous state").steps(next)))
        }
        Err(error) => Err(error),
    }
}

fn command(guest: &Transfer<'_>) -> String {
    format!(
        "on {}: twinadm guest state {}",
        guest.daemon.name(),
        quoted(guest.domain)
    )
}

fn restore_step(guest: &Transfer<'_>) -> String {
    format!(
        "to get the recorded state back while the guest is off, {} --restore",
        command(guest)
    )
}

fn reset_step(guest: &Transfer<'_>, part: StatePart) -> String {
    format!(
        "to give it blank {part} instead, {} --reset {}",
        command(guest),
        part.word()
    )
}

fn report(guest: &Transfer<'_>, refusal: &StartRefusal) -> ErrorReport {
    let name = &guest.resource.name;
    let (node, peer) = (guest.daemon.name(), guest.daemon.peer_name());
    let (why, steps) = match refusal {
        StartRefusal::Missing(part, silence) => {
            let (cause, step) = match silence {
                Some(report) => (
                    report.why.clone(),
                    format!("once {peer} can send the file: twinadm start {name}"),
                ),
                None => (
                    format!("{peer} has no copy"),
                    format!("to list earlier copies, {}", command(guest)),
                ),
            };
            (
                format!("{node} lacks its {part}, and {cause}"),
                vec![step, reset_step(guest, *part)],
            )
        }
        StartRefusal::HalfInstalled => (
            "the installation of its replicated state is incomplete".to_owned(),
            vec![format!("twinadm start {name}")],
        ),
        StartRefusal::State(StateError::Misfit(misfit)) => {
            let onward = match misfit {
                Misfit::OtherFirmware => reset_step(guest, StatePart::Nvram),
                Misfit::OtherUuid(_) => format!(
                    "to give them to the new domain, {0} --accept; for a new installation, {0} --reset nvram,tpm",
                    command(guest)
                ),
                Misfit::OtherTpm => {
                    format!("if the change is intended, {} --accept", command(guest))
                }
            };
            (misfit.to_string(), vec![restore_step(guest), onward])
        }
        StartRefusal::State(error) => (
            format!("its state cannot be completed: {error}"),
            vec![format!("fix that, then: twinadm start {name}")],
        ),
    };
    start_refused(guest.domain, why).steps(steps)
}
