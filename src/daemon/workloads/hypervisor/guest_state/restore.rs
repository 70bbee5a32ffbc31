//! Restores the guest state that a snapshot or backup has saved, or says what of it is left out.
//!
//! The state is the guest's libvirt definition, UEFI variables and TPM state. They go back as one unit: if a guest has
//! changed its firmware since the snapshot, the saved variables are of no use to the new firmware, so the definition
//! has to go back with them. If the saved definition cannot be used, the guest keeps its present one, and gets only the
//! files that fit it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::slice::from_ref;

use thiserror::Error;
use twinblk_api::{StateLayout, StatePart};

use super::{GuestState, StateError, decode, state_layout};
use crate::report::readiness::{Subject, problem};
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::host_check::HostCheck;
use twinblk_host::libvirt::LibvirtError;
use twinblk_policy::guest_generation::CopyKind;
use twinblk_policy::guest_state::Parts;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::needs::Footprint;
use twinblk_policy::guests::definition::{
    Inventory, UnsupportedState, disk_with, is_same_definition, with_name,
};
use twinblk_policy::readiness::guest::{Guest, GuestFinding, assess};

/// Why a guest keeps its present definition.
#[derive(Debug, Error)]
enum DefinitionObstacle {
    #[error("its disks have changed since, and the saved definition would not fit the volumes")]
    OtherDisks,
    #[error("it has another UUID by now")]
    OtherUuid,
    #[error("without `replicate-state` the other host would not get the saved one")]
    NotReplicated,
    #[error("with the saved one, {0}")]
    Unmet(String),
    #[error("the saved one cannot be installed: {0}")]
    Failed(StateError),
}

/// What a guest did not get of a saved state.
#[derive(Debug, Default)]
pub(crate) struct LeftOut {
    obstacle: Option<DefinitionObstacle>,
    /// The saved files that do not fit the present definition.
    unfit: Vec<StatePart>,
    /// The files that the guest did not have when the state was saved. It keeps them.
    later: Vec<StatePart>,
    /// The directory with the whole saved state.
    copy: Option<PathBuf>,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if let Some(why) = &self.obstacle {
            parts.push(format!("it keeps its present definition, since {why}"));
        }
        parts.extend(self.unfit.iter().map(|part| match part {
            StatePart::Tpm => format!("its present TPM cannot use the saved {part}"),
            _ => format!("its present firmware cannot use the saved {part}"),
        }));
        for part in &self.later {
            parts.push(format!(
                "it keeps its present {part}, since it had none then"
            ));
        }
        if let Some(path) = &self.copy {
            parts.push(format!("the whole saved state is in {}", path.display()));
        }
        f.write_str(&parts.join("; "))
    }
}

impl GuestState {
    /// Discards the guest's saved memory (libvirt's managed save), and installs `saved`, which may be empty. Returns
    /// what was left out, if anything. `is_replicated` says that the guest's state is copied to the other host. Without
    /// that the definition is not changed, since the hosts would then differ.
    pub(crate) fn restore(
        &self,
        daemon: &Daemon,
        saved: Parts,
        is_replicated: bool,
    ) -> Result<Option<LeftOut>, StateError> {
        let has_definition = saved.definition.is_some();
        let has_files = !saved.has_files_of(&Parts::default());
        // If the guest was renamed in libvirt, touch nothing: another guest may have its configured name now.
        let restored = match self.naming().other_name() {
            Some(name) => Err(StateError::Renamed(name)),
            None => match self.domain.discard_managed_save() {
                Err(error @ LibvirtError::NoDomain { .. }) => Err(error.into()),
                Err(error) => return Err(error.into()),
                Ok(_) if has_definition => self.install_saved(daemon, saved, is_replicated),
                Ok(_) => Ok(None),
            },
        };
        match restored {
            // Failing to restore only a definition is a warning, since the disks boot with the present one. Without
            // their TPM state they may not.
            Err(error) if !has_files => Ok(has_definition.then_some(LeftOut {
                obstacle: Some(DefinitionObstacle::Failed(error)),
                ..LeftOut::default()
            })),
            restored => restored,
        }
    }

    /// Installs all of `saved` if its definition can be used. Otherwise keeps the present definition, installs the
    /// saved files that fit it, and stores a copy of the whole. Returns what was left out, if anything.
    fn install_saved(
        &self,
        daemon: &Daemon,
        mut saved: Parts,
        is_replicated: bool,
    ) -> Result<Option<LeftOut>, StateError> {
        let lock = self.lock()?;
        let present = self
            .definition()?
            .ok_or(StateError::Libvirt(Fault::NoDomain))?;
        let renamed = saved
            .definition
            .take()
            .and_then(|xml| with_name(&xml, self.domain.name()));
        let mut definition = renamed.ok_or(StateError::Malformed)?;
        if is_same_definition(&definition, &present) {
            definition.clone_from(&present);
        }
        let (then, now) = (state_layout(&definition)?, state_layout(&present)?);
        let unmet = || unmet_need(daemon, self.domain.name(), &definition, &present);
        let obstacle = obstacle((&definition, &then), (&present, &now), is_replicated, unmet);
        let mut left_out = LeftOut::default();
        let files = self.recorder().present(&then)?;
        for part in StatePart::ALL {
            let is_later = saved.file_mut(part).is_none() && files.file(part).is_some();
            left_out.later.extend(is_later.then_some(part));
        }
        saved.definition = Some(definition);
        let obstacle = match obstacle {
            Some(obstacle) => obstacle,
            None => match self.replace(&lock, Some(present.clone()), &saved) {
                Ok(()) => return Ok(Some(left_out).filter(|left_out| !left_out.later.is_empty())),
                Err(error) if self.is_half_installed() => return Err(error),
                Err(error) => DefinitionObstacle::Failed(error),
            },
        };
        left_out.obstacle = Some(obstacle);
        left_out.copy = self.copies().keep(&saved, CopyKind::Own).ok();
        let template_len = super::record::template_len(&now);
        for part in StatePart::ALL {
            let file = decode(saved.file_mut(part).as_deref())?;
            if file.is_some_and(|file| !fits(part, file.len() as u64, &then, &now, template_len)) {
                *saved.file_mut(part) = None;
                left_out.unfit.push(part);
            }
        }
        saved.definition = Some(present.clone());
        self.replace(&lock, Some(present), &saved)?;
        Ok(Some(left_out))
    }
}

/// What this host lacks to start the guest with the `saved` definition, unless the `present` one needs that, too.
/// libvirt accepts a definition whose installation medium is long deleted.
fn unmet_need(
    daemon: &Daemon,
    domain: &str,
    saved: &str,
    present: &str,
) -> Result<Option<String>, StateError> {
    let needs = Footprint::of(present)
        .map_err(UnsupportedState::from)?
        .needs;
    let mut guest = Guest {
        defined: Footprint::of(saved).map_err(UnsupportedState::from)?,
        ..Guest::default()
    };
    guest.defined.needs.retain(|need| !needs.contains(need));
    let host = HostCheck::patient(daemon).survey(daemon, from_ref(&guest));
    let findings = assess(&guest, &[], &host.map_err(StateError::Libvirt)?);
    // The names that the wording of a finding needs.
    let subject = Subject {
        domain,
        node: daemon.name(),
        home: daemon.name(),
        offers_copy: false,
    };
    let unmet = findings.iter().find(|finding| match finding {
        GuestFinding::Unmet { prevents_start, .. } => *prevents_start,
        _ => false,
    });
    Ok(unmet.map(|finding| problem(finding, &subject).what))
}

/// Why the saved definition cannot replace the present one, if so. A restore does not change which volumes the resource
/// has, so both must have the same disks.
fn obstacle(
    (saved, then): (&str, &StateLayout),
    (present, now): (&str, &StateLayout),
    is_replicated: bool,
    unmet: impl FnOnce() -> Result<Option<String>, StateError>,
) -> Option<DefinitionObstacle> {
    let disks = |definition: &str| {
        let disks = Inventory::of(definition).ok()?.disks.into_iter();
        let elements = disks.map(|disk| Some(disk_with(definition, &disk.target)?.to_owned()));
        let mut elements = elements.collect::<Option<Vec<_>>>()?;
        elements.sort();
        Some(elements)
    };
    if saved == present {
        None
    } else if then.uuid != now.uuid {
        Some(DefinitionObstacle::OtherUuid)
    } else if disks(saved).is_none_or(|saved| Some(saved) != disks(present)) {
        Some(DefinitionObstacle::OtherDisks)
    } else if !is_replicated {
        Some(DefinitionObstacle::NotReplicated)
    } else {
        unmet().map_or_else(
            |error| Some(DefinitionObstacle::Failed(error)),
            |need| need.map(DefinitionObstacle::Unmet),
        )
    }
}

/// Whether a saved file of `len` bytes works with the present definition. `then` and `now` describe the state files of
/// the saved and the present definition. UEFI variables fit if the firmware is the same, or if they are as long as its
/// blank template, `template_len`.
fn fits(
    part: StatePart,
    len: u64,
    then: &StateLayout,
    now: &StateLayout,
    template_len: Option<u64>,
) -> bool {
    if part == StatePart::Tpm {
        // The file's name tells the version of the TPM.
        let name =
            |layout: &StateLayout| Some(Path::new(layout.tpm.as_ref()?).file_name()?.to_owned());
        return name(now) == name(then);
    }
    let is_same_firmware = now.template.is_none() || now.template == then.template;
    now.nvram.is_some() && (is_same_firmware || template_len == Some(len))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "11111111-1111-4111-8111-111111111111";

    fn present() -> String {
        format!(
            "<domain><name>web</name><uuid>{UUID}</uuid><memory>64</memory>\
             <os><nvram template='/VARS_4M'>/srv/vars</nvram></os><devices>\
             <disk><source protocol='nbd' name='r'/><target dev='vda'/></disk>\
             <tpm><backend type='emulator' version='2.0'/></tpm></devices></domain>"
        )
    }

    #[test]
    fn the_definition_goes_back_unless_the_guest_could_not_run_with_it() {
        let judge = |old: &str, new: &str, is_replicated| {
            let (saved, present) = (present().replace(old, new), present());
            let [then, now] = [&saved, &present].map(|xml| state_layout(xml).unwrap());
            let unmet = || Ok(saved.contains("GONE").then(String::new));
            obstacle((&saved, &then), (&present, &now), is_replicated, unmet)
        };
        assert!(judge("64", "64", false).is_none());
        assert!(judge(">64<", ">32<", true).is_none());
        assert!(judge("VARS_4M", "VARS", true).is_none());
        let second = "<disk><source file='/old'/><target dev='vdb'/></disk><tpm>";
        use DefinitionObstacle::{NotReplicated, OtherDisks, OtherUuid, Unmet};
        assert!(matches!(judge("<tpm>", second, true), Some(OtherDisks)));
        assert!(matches!(
            judge("name='r'", "name='q'", true),
            Some(OtherDisks)
        ));
        assert!(matches!(judge("-8111-", "-8222-", true), Some(OtherUuid)));
        assert!(matches!(judge(">64<", ">32<", false), Some(NotReplicated)));
        assert!(matches!(judge("VARS_4M", "GONE", true), Some(Unmet(_))));
    }

    #[test]
    fn under_the_present_definition_only_the_files_that_fit_are_installed() {
        let fit = |old: &str, new: &str, len| {
            let [then, now] =
                [present().replace(old, new), present()].map(|xml| state_layout(&xml).unwrap());
            StatePart::ALL.map(|part| fits(part, len, &then, &now, Some(4096)))
        };
        assert_eq!(fit("-8111-", "-8222-", 1), [true, true]);
        assert_eq!(fit("VARS_4M", "VARS", 2048), [false, true]);
        assert_eq!(fit("VARS_4M", "VARS_4M.ms", 4096), [true, true]);
        assert_eq!(fit("2.0", "1.2", 4096), [true, false]);
    }
}
