//! The first phase of `twinadm backup boot`, which runs a backup's guest as a new libvirt domain. It reads the backup,
//! libvirt and the *instance* (the guest's working directory, with its [`Record`]), and refuses what cannot work.
//! Changes nothing.
//!
//! There are three cases. For a new instance, a [`Draft`] of its definition is made from that of the *original* guest,
//! with a new name and UUID, other disks, and by default no network. An existing instance must match the options, and
//! still find the backup that its qcow2 *overlays* read. `--discard` is refused if the directory now holds replicas,
//! and needs confirmation if it may hold the only copy of new data.

use std::fs;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use twinblk_api::GuestStateReport;
use twinblk_host::disk_users::is_same;
use twinblk_host::libvirt::defined::{definitions, uses};
use twinblk_host::libvirt::{Libvirt, Xml, if_defined, qemu_uid_in};
use twinblk_host::procfs::RANDOM_UUID;
use twinblk_host::wait::Timeout;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::isolated::{Isolation, Network};
use twinblk_policy::guests::definition::{Source, sources, state_files};

use super::instance::{Instance, Record, unusable};
use super::plan::{Disks, Domain, Facts, Goal};
use super::refusal::BootRefusal;
use crate::cli::BackupBoot;
use crate::client::orders::missing;
use crate::context::Context;
use crate::tasks::advice::shell_path;
use crate::tasks::backup::directory::{Directory, Manifest, Part};
use crate::tasks::backup::error::{Result, damaged, printable};
use crate::tasks::backup::guest;
use crate::tasks::backup::point::{Backup, choose};

/// The files of an instance that does not exist yet.
pub(super) struct Draft {
    pub(super) definition: String,
    pub(super) state: GuestStateReport,
}

/// Everything that the later steps need. `draft` is set only for a new instance, `capabilities` is libvirt's XML about
/// this host, and `domain` is the state of the instance's guest.
pub(super) struct Survey<'a> {
    pub(super) instance: Instance<'a>,
    pub(super) libvirt: Libvirt,
    pub(super) record: Record,
    pub(super) draft: Option<Draft>,
    /// `None` if no step reads it.
    pub(super) backup: Option<Backup>,
    capabilities: String,
    domain: Domain,
}

impl<'a> Survey<'a> {
    /// Gathers the facts, and refuses a command that cannot work or is not confirmed.
    pub(super) fn take(context: &Context, arguments: &'a BackupBoot) -> Result<Self> {
        let instance = Instance::open(arguments, name_of(arguments)?)?;
        // A libvirt that was just installed first asks each QEMU what it can do.
        let libvirt = Libvirt::new(&arguments.connect).with_timeout(Timeout::Storage);
        // An instance that was only partly created or removed counts as missing, and is created anew. Only `--discard`
        // needs its record.
        let record = instance
            .load()?
            .filter(|it| it.is_complete || arguments.discard);
        let exists = record.is_some();
        let mut survey = Self {
            capabilities: libvirt.capabilities()?,
            domain: record
                .as_ref()
                .map_or(Ok(Domain::Undefined), |it| domain_state(&libvirt, &it.uuid))?,
            record: record.unwrap_or_default(),
            draft: None,
            backup: None,
            instance,
            libvirt,
        };
        match (exists, arguments.discard) {
            (false, true) => return Err(BootRefusal::NotBooted.about(&survey.instance)),
            (true, true) => return survey.confirm_discard(context).map(|()| survey),
            (true, false) => survey.check_existing()?,
            (false, false) => survey.draft_new(context)?,
        }
        // The new guest has the original's network addresses, so it must not start while the original runs.
        if let Some(rival) = survey
            .record
            .rival
            .as_ref()
            .filter(|_| survey.domain != Domain::Active)
        {
            survey.refuse_if(
                domain_state(&survey.libvirt, rival)? == Domain::Active,
                BootRefusal::OriginalRuns,
            )?;
        }
        Ok(survey)
    }

    pub(super) fn goal(&self) -> Goal {
        let arguments = self.instance.arguments;
        match arguments.discard {
            true => Goal::Discard,
            false => Goal::Run {
                verifies: !arguments.no_verify,
                copies: arguments.copy,
            },
        }
    }

    pub(super) fn facts(&self) -> Facts {
        let disks = match (
            self.record.is_complete,
            self.instance.needs_backup(&self.record),
        ) {
            (false, _) => Disks::Missing,
            (true, true) => Disks::Overlays,
            (true, false) => Disks::Independent,
        };
        Facts {
            disks,
            domain: self.domain,
        }
    }

    /// The user as whom libvirt runs QEMU.
    pub(super) fn qemu_uid(&self) -> Option<u32> {
        qemu_uid_in(&self.capabilities)
    }

    /// The backup, for a step that reads it.
    pub(super) fn backup(&self) -> Result<&Backup> {
        self.backup.as_ref().ok_or_else(|| missing("the backup"))
    }

    fn refuse_if(&self, condition: bool, refusal: BootRefusal) -> Result<()> {
        match condition {
            true => Err(refusal.about(&self.instance)),
            false => Ok(()),
        }
    }

    /// Refuses `--discard` if the directory holds replicas or foreign files, or the guest now uses a twinblk volume.
    /// Asks for confirmation if the guest may have written data that matter.
    fn confirm_discard(&self, context: &Context) -> Result<()> {
        let (instance, replicas) = (&self.instance, replica_paths(context));
        let is_inside = |path: &&PathBuf| {
            path.canonicalize().is_ok_and(|path| {
                path.parent()
                    .is_some_and(|above| is_same(above, &instance.path))
            })
        };
        let foreign = replicas
            .iter()
            .flatten()
            .find(is_inside)
            .cloned()
            .or_else(|| instance.foreign_file(&self.record));
        let mut refusal = foreign.map(|path| BootRefusal::ForeignFile(path.display().to_string()));
        if self.domain != Domain::Undefined {
            let definition = self.libvirt.domain(&self.record.uuid).xml(Xml::Next)?;
            refusal = check_unprotected(&definition, &instance.path)
                .err()
                .or(refusal);
        }
        if let Some(refusal) = refusal {
            let unused = replicas.and_then(|replicas| self.unused_disks(&replicas).ok());
            let steps = unused.into_iter().flatten().map(|disk| {
                format!(
                    "to free the space of a disk that no guest uses any more: rm {}",
                    shell_path(&disk)
                )
            });
            return Err(refusal.about(instance).steps(steps));
        }
        // A guest on overlays without a network is only a trial. Any other may be in production use.
        let is_valuable = match self.facts().disks {
            Disks::Missing => false,
            Disks::Overlays => self.record.network.is_some(),
            Disks::Independent => true,
        };
        let question = format!("remove {} with all that it has written", self.instance.name);
        self.refuse_if(
            is_valuable && !context.dry_run && !context.agrees(&question),
            BootRefusal::Unconfirmed,
        )
    }

    /// The disks that this command has created, and that are neither a guest's nor among the `replicas`.
    fn unused_disks(&self, replicas: &[PathBuf]) -> Result<Vec<PathBuf>> {
        let domains = definitions(&self.libvirt, &[Xml::Next, Xml::Live])?;
        let own = self
            .record
            .disks
            .iter()
            .map(|(_, volume)| self.instance.disk(self.record.has_overlays, *volume));
        let is_unused = |disk: &PathBuf| {
            disk.exists()
                && replicas.iter().all(|replica| !is_same(replica, disk))
                && domains
                    .iter()
                    .all(|domain| matches!(uses(&self.libvirt, &domain.xml, disk), Ok(false)))
        };
        Ok(own.filter(is_unused).collect())
    }

    /// Checks that the options fit the existing instance, and opens its backup if an overlay still reads from that.
    fn check_existing(&mut self) -> Result<()> {
        let (arguments, record) = (self.instance.arguments, &self.record);
        let (number, time) = (record.number, record.time.clone());
        let is_instance_backup = |it: &Manifest| {
            it.number == number && it.time == record.time && digests_of(it) == record.digests
        };
        self.refuse_if(
            arguments.network.is_some() && network_of(arguments) != record.network,
            BootRefusal::OtherNetwork,
        )?;
        if let Some(at) = &arguments.at {
            let wanted = choose(&Directory::open(&arguments.dir)?, Some(at))?;
            if !is_instance_backup(&wanted) {
                return Err(BootRefusal::OtherBackup { number, time }.about(&self.instance));
            }
        }
        if self.instance.needs_backup(record) {
            let dir = Directory::open_shared(&arguments.dir)?;
            let exists = dir.file(number, Part::Manifest).exists();
            let manifest = exists
                .then(|| dir.manifest(number))
                .transpose()?
                .filter(is_instance_backup);
            let manifest = manifest
                .ok_or_else(|| BootRefusal::BackupGone { number, time }.about(&self.instance))?;
            self.backup = Some(Backup { dir, manifest });
        }
        Ok(())
    }

    /// Derives the definition and the record of a new instance from the backup, and refuses what cannot be booted
    /// safely.
    fn draft_new(&mut self, context: &Context) -> Result<()> {
        let (instance, arguments) = (&self.instance, self.instance.arguments);
        let Backup { dir, manifest } = Backup::open(&arguments.dir, arguments.at.as_deref())?;
        let saved = manifest
            .guest
            .as_ref()
            .ok_or_else(|| BootRefusal::NoGuest(manifest.number).about(instance))?;
        let state = guest::load(&dir, manifest.number, saved)?;
        let has_overlays = !arguments.copy;
        let locate = |source: &Source| {
            let volume = volume_behind(source, &manifest, &saved.nbd_socket)?;
            Some((
                volume,
                instance.disk(has_overlays, volume).display().to_string(),
            ))
        };
        let unfit = |error| BootRefusal::Definition(error).about(instance);
        let original = state_files(&state.definition).map_err(unfit)?;
        let copy = self
            .isolation()?
            .apply(&state.definition, &locate)
            .map_err(|it| unfit(it.into()))?;
        let files = state_files(&copy.definition).map_err(unfit)?;
        let nvram = files.nvram.map(PathBuf::from);

        self.refuse_if(copy.disks.is_empty(), BootRefusal::NoDisk)?;
        self.refuse_if(
            has_overlays && copy.has_encoded_disk,
            BootRefusal::EncodedDisk,
        )?;
        // A socket path has a length limit. The highest volume number gives the longest name.
        let is_too_long = SocketAddr::from_pathname(instance.file(u16::MAX, "sock")).is_err();
        self.refuse_if(
            instance.path.to_str().is_none() || (has_overlays && is_too_long),
            BootRefusal::UnfitPath,
        )?;
        // An existing file of UEFI variables is another guest's, unless an interrupted run has left its record here.
        let is_nvram_taken =
            nvram.as_ref().is_some_and(|it| it.exists()) && instance.load()?.is_none();
        self.refuse_if(
            is_nvram_taken || domain_state(&self.libvirt, &instance.name)? != Domain::Undefined,
            BootRefusal::NameTaken,
        )?;
        let host_files = printable(&copy.host_files.join(", "));
        self.refuse_if(
            !host_files.is_empty()
                && !context.dry_run
                && !context.agrees(&format!("let the guest read {host_files}")),
            BootRefusal::HostFiles(host_files),
        )?;
        if copy.is_emulated {
            context.tell("this host has no KVM, so the guest is emulated, and slow");
        }

        let network = network_of(arguments);
        let shares_network = network
            .as_ref()
            .is_some_and(|it| it.is_empty() || copy.original_networks.contains(it));
        self.record = Record {
            uuid: files.uuid,
            number: manifest.number,
            time: manifest.time.clone(),
            digests: digests_of(&manifest),
            disks: copy.disks,
            has_overlays,
            network,
            rival: shares_network.then_some(original.uuid),
            omitted: copy.omitted,
            nvram,
            tpm: files.tpm.map(PathBuf::from),
            is_complete: false,
        };
        self.draft = Some(Draft {
            definition: copy.definition,
            state,
        });
        self.backup = Some(Backup { dir, manifest });
        Ok(())
    }

    /// The changes that keep the new guest's definition from colliding with the original.
    fn isolation(&self) -> Result<Isolation> {
        let uuid = fs::read_to_string(RANDOM_UUID).map_err(unusable(Path::new(RANDOM_UUID)))?;
        let isolation = Isolation {
            name: self.instance.name.clone(),
            uuid: uuid.trim().to_owned(),
            nvram: self.instance.path.join("nvram").display().to_string(),
            network: match network_of(self.instance.arguments) {
                None => Network::None,
                Some(name) if name.is_empty() => Network::Original,
                Some(name) => Network::Named(name),
            },
            has_overlays: !self.instance.arguments.copy,
            capabilities: self.capabilities.clone(),
            ..Isolation::default()
        };
        Ok(isolation)
    }
}

/// The disks and metadata of all resources; `None` unless the whole configuration can be read.
fn replica_paths(context: &Context) -> Option<Vec<PathBuf>> {
    let usable = context
        .load_usable()
        .ok()
        .filter(|usable| usable.refused.is_empty())?;
    let resources = usable.checked.config.resources.iter();
    let volumes = resources.flat_map(|resource| &resource.volumes);
    let replicas = volumes.flat_map(|volume| &volume.replicas);
    Some(
        replicas
            .flat_map(|replica| replica.all())
            .map(PathBuf::from)
            .collect(),
    )
}

fn name_of(arguments: &BackupBoot) -> Result<String> {
    if let Some(name) = &arguments.name {
        return Ok(name.clone());
    }
    let dir = Directory::open(&arguments.dir)?;
    let manifest = choose(&dir, arguments.at.as_deref())?;
    BackupBoot::parse_name(&format!("{}-backup", manifest.resource)).map_err(|_| {
        damaged(
            &dir.file(manifest.number, Part::Manifest),
            "the name of its resource is invalid",
        )
    })
}

/// The value of `--network`: `None` without the option, and empty for the original's networks.
fn network_of(arguments: &BackupBoot) -> Option<String> {
    arguments.network.clone().map(Option::unwrap_or_default)
}

fn digests_of(manifest: &Manifest) -> Vec<String> {
    manifest
        .volumes
        .iter()
        .map(|it| it.digests.clone())
        .collect()
}

/// The volume of the backup that the original guest has opened as `source`; `None` for any other disk. NBD exports are
/// named `RES/VOL`, or `RES` for volume 0. On the resource's `own_socket`, the empty name means volume 0, too.
fn volume_behind(source: &Source, manifest: &Manifest, own_socket: &str) -> Option<u16> {
    let Source::Export { name, socket } = source else {
        return None;
    };
    let (resource, volume) = name.split_once('/').unwrap_or((name, "0"));
    let is_own =
        resource == manifest.resource || (name.is_empty() && socket.as_deref() == Some(own_socket));
    let volume: u16 = volume.parse().ok().filter(|_| is_own)?;
    manifest
        .volumes
        .iter()
        .map(|it| it.volume)
        .find(|it| *it == volume)
}

pub(super) fn domain_state(libvirt: &Libvirt, domain: &str) -> Result<Domain> {
    Ok(match if_defined(libvirt.domain(domain).condition())? {
        Some(Condition::Off) => Domain::Off,
        Some(_) => Domain::Active,
        None => Domain::Undefined,
    })
}

/// Refuses to discard a guest that twinblk now replicates: one with an NBD disk whose socket is outside its own
/// `directory`.
fn check_unprotected(definition: &str, directory: &Path) -> Result<(), BootRefusal> {
    let is_volume = |source: &Source| match source {
        Source::Export {
            socket: Some(socket),
            ..
        } => !Path::new(socket).starts_with(directory),
        _ => false,
    };
    match sources(definition) {
        Ok(sources) if sources.iter().any(is_volume) => Err(BootRefusal::Protected),
        Ok(_) => Ok(()),
        Err(_) => Err(BootRefusal::DisksUnknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_discarding_a_booted_backup() {
        test_common::assert_unknown_never_permits(|[has_own_disks]| {
            let socket = match has_own_disks {
                Some(true) => "/boot/web/nbd",
                Some(false) => "/run/twinblk/nbd/web.sock",
                None => "<",
            };
            let definition = format!(
                "<domain><devices><disk type='network'><source protocol='nbd' name='web/0'>\
             <host transport='unix' socket='{socket}'/></source></disk></devices></domain>"
            );
            check_unprotected(&definition, Path::new("/boot/web")).is_ok()
        });
    }
}
