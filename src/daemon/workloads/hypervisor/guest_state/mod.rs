//! Reads and installs a guest's *state*: its libvirt definition, UEFI variables and TPM state.
//!
//! These files are not on the replicated volume, but a guest needs them after a failover. So the Primary reads them
//! ([`GuestState::capture`]), and the peer installs what it receives ([`GuestState::install`]). This host keeps:
//!
//! | name | content |
//! |---|---|
//! | record | the last complete state, from which a lost file is restored |
//! | receipt | digests of the state that was last received and installed, which reveal later local changes |
//! | pending | the journal of an installation that has begun |
//! | copies | backups of state that was overwritten |
//!
//! A *generation* is one line of descent of the state. It ends, for example, when the TPM is reset.
//!
//! Invariant: what is read existed as a whole at one instant, so it is no worse than what a power cut leaves, which
//! firmware and TPM are made for. An installation is journalled, and completed before the guest is started.

mod copies;
mod files;
mod naming;
mod record;
mod restore;
mod store;

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::{env, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use nix::fcntl::Flock;
use replicator::io::clock;
use replicator::types::ResourceId;
use ring::digest::{SHA256, digest};
use thiserror::Error;
use twinblk_api::StatePart;

use self::copies::Copies;
pub(crate) use self::files::Stamp;
use self::naming::Naming;
use self::record::Recorder;
pub(crate) use self::record::{Record, state_layout, unit_of};
use self::store::{Receipt, Store};
use crate::report::errors::guest_fault;
use crate::state::daemon::Daemon;
use twinblk_host::libvirt::{Domain, LibvirtError, Xml, if_defined};
use twinblk_policy::evidence::Fact;
use twinblk_policy::guest_generation::{CopyKind, Misfit};
use twinblk_policy::guest_state::{Parts, Plan, Step, Versions};
use twinblk_policy::guests::definition::{
    StateFiles, UnsupportedState, is_same_definition, nvram_template, state_files,
};
use twinblk_policy::guests::{DomainState, Fault};

/// Most bytes of all parts together, encoded: they travel in one line of an answer. OVMF's variables need 0.7 MiB.
const STATE_LEN_MAX: usize = 3 << 20;

/// How often the files are read in search of two equal results in a row.
const READS_MAX: usize = 8;

/// libvirt's directory of definitions. They are only examined, and never replicated from there.
const DEFINITIONS: &str = "/etc/libvirt/qemu";

/// libvirt's directory of snapshots, with one directory for each domain.
const SNAPSHOTS: &str = "/var/lib/libvirt/qemu/snapshot";

/// Environment variable by which a test names the root of a libvirt's mount namespace, without the node's index.
const ROOT_OF_TEST: &str = "TWINBLK_TEST_LIBVIRT_ROOT";

/// Called before a guest is started, to restore lost parts of its state, or to refuse the start. The second argument is
/// the definition with which the guest will start. `None` means that libvirt has none, and asks to restore it.
pub(crate) type StartGuard =
    Arc<dyn Fn(ResourceId, Option<&str>) -> Result<(), Fault> + Send + Sync>;

/// Why a guest's state cannot be read or installed on this host.
#[derive(Debug, Error)]
pub(crate) enum StateError {
    #[error("{}", guest_fault(.0))]
    Libvirt(Fault),
    #[error(transparent)]
    Unsupported(#[from] UnsupportedState),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error("only the system instance of the host's own libvirt is supported")]
    OtherLibvirt,
    #[error("its state is larger than {} MiB when encoded", STATE_LEN_MAX >> 20)]
    TooLarge,
    #[error("the guest keeps writing to it")]
    Unstable,
    #[error("the domain or its swtpm is running")]
    Active,
    #[error("another domain has its name, with the UUID {0}: undefine or rename that one")]
    OtherUuid(String),
    #[error("it was renamed to {0}")]
    Renamed(String),
    #[error("another domain uses its NVRAM file {0}")]
    NvramInUse(String),
    #[error("what was received is not the state of this domain")]
    Malformed,
    #[error("the Primary's file with its {0} is truncated")]
    Truncated(StatePart),
    #[error(transparent)]
    Misfit(#[from] Misfit),
}

impl From<LibvirtError> for StateError {
    fn from(error: LibvirtError) -> Self {
        Self::Libvirt(error.into())
    }
}

/// What an installation did.
#[derive(Debug, Default)]
pub(crate) struct Installed {
    pub(crate) plan: Plan,
    /// Directory with the state that was replaced, if only this host had it or its generation has ended.
    pub(crate) backup: Option<PathBuf>,
}

/// What is known about the host from which state comes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sender {
    /// The guest does not run on the sender, and its files there are unchanged since the sender received them.
    pub(crate) is_unused: bool,
    /// The sender got this host's present definition while this host was Primary, so overwriting it loses no edit.
    pub(crate) has_received_definition: bool,
}

/// While this value lives, nobody else installs the guest's state.
pub(crate) struct InstallLock {
    _file: Flock<File>,
}

/// The state of one libvirt domain on this host. [`Parts`] have the files in base64.
#[derive(Clone, Debug)]
pub(crate) struct GuestState {
    domain: Domain,
    root: PathBuf,
    store: Store,
}

impl GuestState {
    pub(crate) fn new(daemon: &Daemon, resource: &str, domain: &str) -> Self {
        Self {
            domain: daemon.libvirt().domain(domain),
            root: libvirt_root(daemon),
            store: Store::new(daemon.state_dir(), resource),
        }
    }

    /// Deletes what this node has kept for a resource that is removed. libvirt's own files stay.
    pub(crate) fn discard_copies(daemon: &Daemon, resource: &str) {
        if let Err(error) = Store::new(daemon.state_dir(), resource).delete() {
            tracing::warn!(%error, resource, "copies of its guest's state remain");
        }
    }

    /// The helper that reads and updates this guest's record.
    pub(crate) fn recorder(&self) -> Recorder<'_> {
        Recorder(self)
    }

    /// The helper that detects and follows a rename of this guest in libvirt.
    pub(crate) fn naming(&self) -> Naming<'_> {
        Naming(self)
    }

    pub(crate) fn copies(&self) -> Copies {
        self.store.copies()
    }

    fn path(&self, absolute: &str) -> PathBuf {
        self.root.join(absolute.trim_start_matches('/'))
    }

    fn definition_file(&self) -> PathBuf {
        self.path(&format!("{DEFINITIONS}/{}.xml", self.domain.name()))
    }

    /// The definition for the next start, with its secrets; `None` if the domain is not defined.
    pub(crate) fn definition(&self) -> Result<Option<String>, StateError> {
        let libvirt = self.domain.libvirt();
        // The state files are read directly, so only the local system instance of libvirt is supported.
        let (transport, place) = libvirt.uri().split_once("://").unwrap_or_default();
        if !["qemu", "qemu+unix"].contains(&transport) || !place.starts_with("/system") {
            return Err(StateError::OtherLibvirt);
        }
        Ok(if_defined(self.domain.xml(Xml::Editable))?)
    }

    /// Changes with the definition. `None` if libvirt has no file for it in the usual place.
    pub(crate) fn definition_stamp(&self) -> Option<Stamp> {
        Stamp::of(&self.definition_file())
    }

    /// The files whose changes are changes of the state.
    pub(crate) fn paths(&self, files: Option<&StateFiles>) -> Vec<PathBuf> {
        let state = files.iter().flat_map(|files| [&files.nvram, &files.tpm]);
        let state = state.flatten().map(|path| self.path(path));
        state.chain([self.definition_file()]).collect()
    }

    /// The definition in libvirt's own file.
    pub(crate) fn stored_definition(&self) -> Option<String> {
        fs::read_to_string(self.definition_file()).ok()
    }

    /// libvirt's snapshots of the domain, each with its XML.
    pub(crate) fn stored_snapshots(&self) -> impl Iterator<Item = (String, String)> + use<> {
        files::xml_in(self.path(&format!("{SNAPSHOTS}/{}", self.domain.name())))
    }

    /// The state files by libvirt's stored definition, without asking libvirt.
    pub(crate) fn stored_files(&self) -> Option<StateFiles> {
        state_files(&self.stored_definition()?).ok()
    }

    pub(crate) fn file_stamps(&self, files: &StateFiles) -> [Option<Stamp>; 2] {
        [&files.nvram, &files.tpm].map(|path| Stamp::of(&self.path(path.as_ref()?)))
    }

    /// The present state. The guest may run.
    pub(crate) fn capture(&self) -> Result<Parts, StateError> {
        if let Some(name) = self.naming().other_name() {
            return Err(StateError::Renamed(name));
        }
        let definition = self.definition()?;
        self.capture_with(definition.ok_or(StateError::Libvirt(Fault::NoDomain))?)
    }

    fn capture_with(&self, definition: String) -> Result<Parts, StateError> {
        self.with_files(&state_files(&definition)?, Some(definition))
    }

    /// Reads the UEFI variables and TPM state at `files`, and combines them with `definition` into one state.
    fn with_files(
        &self,
        files: &StateFiles,
        definition: Option<String>,
    ) -> Result<Parts, StateError> {
        let contents = self.read_files([&files.nvram, &files.tpm])?;
        let [nvram, tpm] = contents.map(|content| content.as_deref().map(encode));
        let parts = [&definition, &nvram, &tpm].into_iter().flatten();
        if parts.map(String::len).sum::<usize>() > STATE_LEN_MAX {
            return Err(StateError::TooLarge);
        }
        Ok(Parts {
            definition,
            nvram,
            tpm,
        })
    }

    /// Reads the UEFI variables and the TPM state. swtpm renames its file into place, but QEMU writes in place, so a
    /// read may be torn. It counts only if the next one gives the same content.
    fn read_files(
        &self,
        [nvram, tpm]: [&Option<String>; 2],
    ) -> Result<[Option<Vec<u8>>; 2], StateError> {
        let read = |path: &Option<String>| match path {
            Some(path) => files::read(&self.path(path), STATE_LEN_MAX),
            None => Ok(None),
        };
        let mut last = None;
        for _ in 0..READS_MAX {
            let contents = [read(nvram)?, read(tpm)?];
            if last.as_ref() == Some(&contents) {
                return Ok(contents);
            }
            last = Some(contents);
        }
        Err(StateError::Unstable)
    }

    /// Whether an installation has begun and not ended. An unreadable journal counts as one.
    pub(crate) fn is_half_installed(&self) -> bool {
        !matches!(self.store.pending(), Ok(None))
    }

    /// Whether `state` is what the last installation has left and recorded.
    pub(crate) fn matches_last_install(&self, state: &Parts) -> bool {
        let is_whole = matches!(self.store.pending(), Ok(None)) && self.store.record().is_some();
        is_whole
            && (self.store.receipt()).is_some_and(|receipt| receipt.installed == digests(state))
    }

    /// Whether the files of `state` are those that were received last.
    pub(crate) fn has_received_files(&self, state: &Parts) -> bool {
        (self.store.receipt()).is_some_and(|receipt| receipt.received.has_files_of(&digests(state)))
    }

    /// Digest of the definition that was received last.
    pub(crate) fn received_definition(&self) -> Option<String> {
        self.store.receipt()?.received.definition
    }

    /// When state was last received, in milliseconds since 1970-01-01 UTC.
    pub(crate) fn received_at(&self) -> Option<u64> {
        Some(self.store.receipt()?.unix_millis)
    }

    /// Keeps transfers in order, so that an older one is not installed last. A start does not wait for this lock.
    pub(crate) fn lock_transfer(&self) -> Result<Flock<File>, StateError> {
        self.store.lock("transfer")
    }

    pub(crate) fn lock(&self) -> Result<InstallLock, StateError> {
        let file = self.store.lock("install")?;
        Ok(InstallLock { _file: file })
    }

    /// Waits for an installation that is under way, and completes one that a crash has interrupted.
    pub(crate) fn settle(&self) -> Result<(), StateError> {
        if !self.store.exists() {
            return Ok(());
        }
        let _lock = self.lock()?;
        let Some(pending) = self.store.pending()? else {
            return Ok(());
        };
        match self.check_inactive() {
            // Somebody has started the guest: from then on its own state is the newer one.
            Err(StateError::Active) => self.store.set_pending(None),
            inactive => inactive.and_then(|()| self.apply(&pending, false)),
        }
    }

    pub(crate) fn check_inactive(&self) -> Result<(), StateError> {
        match if_defined(self.domain.status())?.map(|status| status.state) {
            None | Some(DomainState::Off(_)) => Ok(()),
            Some(_) => Err(StateError::Active),
        }
    }

    /// Installs the state `incoming`; `definition` is this host's present one. A [`Plan`] compares the digests of the
    /// local, the incoming and the last received state, and says for each part whether to keep it, replace it, or back
    /// it up first. The receipt is written last.
    pub(crate) fn install(
        &self,
        _lock: &InstallLock,
        definition: Option<String>,
        incoming: &Parts,
        sender: Sender,
    ) -> Result<Installed, StateError> {
        let files = self.files_of(incoming)?;
        self.check_own(&files, definition.as_deref())?;
        let local = self.with_files(&files, definition)?;
        let mut before = self.store.receipt().unwrap_or_default();
        let (received, mut installed) = (digests(incoming), digests(&local));
        let stored_digest = || self.stored_definition().as_deref().map(digest_of);
        let mut stored_definition = stored_digest();
        // If libvirt's file is unchanged, the definition was not edited, even if libvirt now formats it differently.
        if stored_definition.is_some() && stored_definition == before.stored_definition {
            before.installed.definition = installed.definition.clone();
        }
        // Files that have outlived their definition are judged and kept with the incoming one.
        let old = Parts {
            definition: local.definition.clone().or(incoming.definition.clone()),
            ..local.clone()
        };
        let recorder = self.recorder();
        // Pass `is_unused` on only if the local files are sound. A damaged or foreign file is not newer than the
        // sender's.
        let is_unused = sender.is_unused
            && recorder
                .completed(old.clone())
                .is_ok_and(|record| record.state == old);
        let mut plan = Plan::of(Versions {
            local: &installed,
            incoming: &received,
            received: &before.received,
            installed: &before.installed,
            is_unused,
        });
        // No backup is needed if the sender knows this definition, or if only the order of its elements differs. It is
        // still installed, so that the digests match from then on.
        let both = local.definition.as_ref().zip(incoming.definition.as_ref());
        if plan.definition == Step::BackUpAndInstall
            && (sender.has_received_definition
                || both.is_some_and(|(own, new)| is_same_definition(own, new)))
        {
            plan.definition = Step::Install;
        }
        let mut backup = None;
        if plan == Plan::default() {
            // Every part is kept, so only the record is brought up to date.
            self.record_installed(old)?;
            self.store.set_pending(None)?;
        } else {
            self.check_inactive()?;
            let changed = |step, part: &Option<String>| part.clone().filter(|_| step != Step::Keep);
            let pending = Parts {
                definition: incoming.definition.clone(),
                nvram: changed(plan.nvram, &incoming.nvram),
                tpm: changed(plan.tpm, &incoming.tpm),
            };
            let new = Parts {
                definition: incoming.definition.clone(),
                nvram: pending.nvram.clone().or(local.nvram),
                tpm: pending.tpm.clone().or(local.tpm),
            };
            // Back up the recorded and the local state, if their generation ends or they have changes that the sender
            // lacks.
            let of_record =
                recorder.back_up_before_overwrite(&recorder.read().state, &new, Fact::Yes)?;
            backup = recorder
                .back_up_before_overwrite(&old, &new, (!plan.backs_up()).into())?
                .or(of_record);
            self.store.set_pending(Some(&pending))?;
            let is_defined = plan.definition == Step::Keep;
            if let Err(error) = self.apply(&pending, is_defined) {
                self.install_files_alone(local.definition, pending, before)?;
                return Err(error);
            }
            if !is_defined {
                stored_definition = stored_digest();
            }
            let definition = match is_defined {
                true => local.definition,
                false => self.definition()?,
            };
            installed = digests(&self.with_files(&files, definition)?);
        }
        // A file that was kept although it differs is still this host's own, and is backed up before it is replaced.
        let forget_if_different = |digest: &mut Option<String>, received: &Option<String>| {
            digest.take_if(|own| Some(&*own) != received.as_ref());
        };
        forget_if_different(&mut installed.nvram, &received.nvram);
        forget_if_different(&mut installed.tpm, &received.tpm);
        self.store.set_receipt(Some(&Receipt {
            received,
            installed,
            stored_definition,
            unix_millis: clock::unix_millis(),
        }))?;
        Ok(Installed { plan, backup })
    }

    /// Called after libvirt has refused the definition in `refused`. Installs its UEFI variables and TPM state all the
    /// same, if they fit `own`, this host's present definition. A failover would start the guest with `own`, and must
    /// find the TPM and the variables that match the disk.
    fn install_files_alone(
        &self,
        own: Option<String>,
        refused: Parts,
        mut receipt: Receipt,
    ) -> Result<(), StateError> {
        let layout = |xml: &str| Some((state_files(xml).ok()?, nvram_template(xml)));
        let fits =
            own.as_deref().and_then(layout) == refused.definition.as_deref().and_then(layout);
        let has_files = refused.nvram.is_some() || refused.tpm.is_some();
        if !fits || !has_files || self.store.pending()?.is_some() {
            return Ok(());
        }
        let pending = Parts {
            definition: own,
            ..refused
        };
        self.store.set_pending(Some(&pending))?;
        self.apply(&pending, true)?;
        let mut new = digests(&pending);
        for part in StatePart::ALL {
            if let Some(digest) = new.file_mut(part).take() {
                *receipt.received.file_mut(part) = Some(digest.clone());
                *receipt.installed.file_mut(part) = Some(digest);
            }
        }
        receipt.unix_millis = clock::unix_millis();
        self.store.set_receipt(Some(&receipt))
    }

    /// On the Primary: makes `state` the guest's, even if the present `definition` has another UUID.
    pub(crate) fn replace(
        &self,
        lock: &InstallLock,
        mut definition: Option<String>,
        state: &Parts,
    ) -> Result<(), StateError> {
        let checked = self.check_own(&self.files_of(state)?, definition.as_deref());
        if matches!(checked, Err(StateError::OtherUuid(_))) {
            self.undefine()?;
            definition = None;
        }
        self.store.set_receipt(None)?;
        self.install(lock, definition, state, Sender::default())?;
        // With a receipt the peer would take these files for its own older ones, and keep what it has.
        self.store.set_receipt(None)
    }

    /// The paths of the files that the definition in `state` names. Fails if it defines another domain.
    fn files_of(&self, state: &Parts) -> Result<StateFiles, StateError> {
        let files = state_files(state.definition.as_deref().unwrap_or_default())?;
        match files.name == self.domain.name() {
            true => Ok(files),
            false => Err(StateError::Malformed),
        }
    }

    /// Refuses to touch what belongs to another domain of this host.
    fn check_own(&self, files: &StateFiles, definition: Option<&str>) -> Result<(), StateError> {
        let local = definition.and_then(|xml| state_files(xml).ok());
        if let Some(other) = local.as_ref().filter(|local| local.uuid != files.uuid) {
            return Err(StateError::OtherUuid(other.uuid.clone()));
        }
        let known = local.and_then(|local| local.nvram);
        let Some(nvram) = files.nvram.as_ref().filter(|_| files.nvram != known) else {
            return Ok(());
        };
        match self.naming().other_user(nvram).is_some() {
            true => Err(StateError::NvramInUse(nvram.clone())),
            false => Ok(()),
        }
    }

    /// Carries out the journal `pending`, and removes it. Each step can be repeated. `is_defined`: libvirt has its
    /// definition already.
    fn apply(&self, pending: &Parts, is_defined: bool) -> Result<(), StateError> {
        let files = self.files_of(pending)?;
        let target = |path: &Option<String>, content: &Option<String>| {
            let path = path.as_deref().map(|path| self.path(path));
            Ok::<_, StateError>(path.zip(decode(content.as_deref())?))
        };
        let nvram = target(&files.nvram, &pending.nvram)?;
        let tpm = target(&files.tpm, &pending.tpm)?;
        let _swtpm = tpm.as_ref().map(|(path, _)| files::lock_out_swtpm(path));
        let _swtpm = _swtpm.transpose()?;
        // Define the domain first. If libvirt refuses, nothing has changed, and the old state remains usable.
        if !is_defined {
            self.define(pending)?;
        }
        for (part, file) in [(StatePart::Nvram, nvram), (StatePart::Tpm, tpm)] {
            if let Some((path, content)) = file {
                files::install(part, &path, &content)?;
            }
        }
        self.record_installed(self.with_files(&files, pending.definition.clone())?)?;
        self.store.set_pending(None)
    }

    /// Makes `state` the record, even if it does not continue the old one. If the write fails, the record is removed,
    /// since a stale one could refuse the next start.
    fn record_installed(&self, state: Parts) -> Result<(), StateError> {
        let recorder = self.recorder();
        let mut record = recorder.completed(state.clone()).unwrap_or_default();
        record.state = Parts {
            definition: state.definition,
            nvram: state.nvram.or(record.state.nvram),
            tpm: state.tpm.or(record.state.tpm),
        };
        recorder.back_up_before_overwrite(&recorder.read().state, &record.state, Fact::Yes)?;
        recorder
            .write(&record)
            .or_else(|_| self.store.set_record(None))
    }

    /// Defines the domain. Only a refusal drops the journal: after a timeout, libvirt may have the new definition.
    fn define(&self, pending: &Parts) -> Result<(), StateError> {
        let definition = pending.definition.as_deref().unwrap_or_default();
        let defined = self.domain.libvirt().define(definition);
        if matches!(defined, Err(LibvirtError::Failed { .. })) {
            self.store.set_pending(None)?;
        }
        defined?;
        // A failure is harmless: even with autostart, a guest cannot start on a host that does not serve its disk.
        self.domain.disable_autostart().ok();
        Ok(())
    }

    /// Undefines the domain with its files, and returns the directory of their copy.
    pub(crate) fn forget(&self, _lock: &InstallLock) -> Result<PathBuf, StateError> {
        let backup = self.undefine()?;
        self.store.set_record(None)?;
        Ok(backup)
    }

    fn undefine(&self) -> Result<PathBuf, StateError> {
        self.check_inactive()?;
        let backup = self.copies().keep(&self.capture()?, CopyKind::Generation)?;
        self.store.set_pending(None)?;
        self.store.set_receipt(None)?;
        self.domain.undefine()?;
        Ok(backup)
    }
}

/// The directory below which this host's libvirt has its files: `/`, except in a test.
pub(crate) fn libvirt_root(daemon: &Daemon) -> PathBuf {
    root_of_test(daemon).unwrap_or_else(|| "/".into())
}

pub(crate) fn root_of_test(daemon: &Daemon) -> Option<PathBuf> {
    let stem = env::var(ROOT_OF_TEST).ok()?;
    Some(format!("{stem}{}", daemon.node().index()).into())
}

pub(crate) fn digest_of(part: &str) -> String {
    BASE64.encode(digest(&SHA256, part.as_bytes()))
}

fn digests(state: &Parts) -> Parts {
    let of = |part: &Option<String>| part.as_deref().map(digest_of);
    Parts {
        definition: of(&state.definition),
        nvram: of(&state.nvram),
        tpm: of(&state.tpm),
    }
}

fn encode(content: &[u8]) -> String {
    BASE64.encode(content)
}

fn decode(part: Option<&str>) -> Result<Option<Vec<u8>>, StateError> {
    let content = part.map(|text| BASE64.decode(text)).transpose();
    content.map_err(|_| StateError::Malformed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use test_common::{TestDir, require, skip};
    use twinblk_host::libvirt::Libvirt;
    use twinblk_host::program::is_installed;
    use twinblk_host::wait::simulated;

    use super::*;

    #[test]
    fn only_a_refused_definition_ends_the_journal() {
        require!(is_installed("virsh") || skip("virsh is not installed"));
        let dir = TestDir::new("journal");
        let _never_accepts = UnixListener::bind(dir.join("hung")).unwrap();
        let at = |name: &str| format!("test+unix:///default?socket={}", dir.join(name).display());
        let pending = Parts {
            definition: Some("<invalid/>".to_owned()),
            ..Parts::default()
        };
        let is_kept = |uri: &str| {
            let state = GuestState {
                domain: Libvirt::new(uri).domain("web"),
                root: dir.to_path_buf(),
                store: Store::new(&dir, "web"),
            };
            state.store.set_pending(Some(&pending)).unwrap();
            assert!(state.define(&pending).is_err());
            state.store.pending().unwrap().is_some()
        };
        assert!(simulated(|| is_kept(&at("hung"))));
        assert!(is_kept(&at("stopped")));
        assert!(!is_kept("test:///default"));
    }
}
