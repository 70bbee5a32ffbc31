//! Carries out the planned steps of `twinadm backup boot`, which runs a backup's guest as a new libvirt domain:
//! verifies the backup, creates the disks, and defines, starts or removes the domain.
//!
//! The [`Survey`] has the backup, the connection to libvirt, and the *instance*: the guest's working directory with its
//! record. A disk is a raw copy, or a qcow2 *overlay* that reads the backup through a `qemu-nbd` *server*. A *pull*
//! copies the backup's data into an overlay while the guest runs.

use std::path::Path;

use twinblk_api::ErrorReport;
use twinblk_host::files;
use twinblk_host::libvirt::{LibvirtError, Start, if_defined};

use super::disks;
use super::instance::{create_traversable, unusable};
use super::plan::{Domain, Step};
use super::refusal::BootRefusal;
use super::survey::{Survey, domain_state};
use crate::client::orders::missing;
use crate::context::Context;
use crate::context::progress::CopyProgress;
use crate::tasks::backup::error::Result;
use crate::tasks::backup::guest;
use crate::tasks::backup::meter::metered;
use crate::tasks::backup::point::{self, Backup};
use crate::tasks::guest::block_jobs;

pub(super) fn carry_out(context: &Context, survey: &mut Survey<'_>, step: Step) -> Result<()> {
    let (libvirt, uuid) = (&survey.libvirt, survey.record.uuid.as_str());
    match step {
        Step::Verify => {
            let Backup { dir, manifest } = survey.backup()?;
            let title = format!("verifying backup {}", manifest.number);
            point::verify(context, &title, dir, manifest)
        }
        Step::CreateOverlays | Step::CreateCopies => {
            survey.instance.create(&survey.record)?;
            create_files(context, survey)
                .inspect_err(|_| drop(survey.instance.remove(&survey.record)))?;
            survey.record.is_complete = true;
            survey.instance.save(&survey.record)
        }
        Step::Define => {
            let path = survey.instance.definition();
            let definition = std::fs::read_to_string(&path).map_err(unusable(&path))?;
            let remedy = format!("adapt {} to this host", path.display());
            libvirt
                .define(&definition)
                .map_err(|it| refused_by_libvirt(survey, it, remedy))
        }
        Step::Start => start(survey).inspect_err(|_| {
            // libvirt may have started the guest although virsh failed.
            if domain_state(libvirt, uuid).is_ok_and(|it| it != Domain::Active) {
                stop_servers(survey);
            }
        }),
        Step::Pull => (survey.record.disks.iter())
            .try_for_each(|(target, volume)| pull(context, survey, target, *volume)),
        Step::Destroy => Ok(libvirt.domain(uuid).destroy()?),
        // It may have been undefined by hand while it ran.
        Step::Undefine => Ok(if_defined(libvirt.domain(uuid).undefine_scratch()).map(drop)?),
        Step::RemoveFiles => {
            stop_servers(survey);
            survey.instance.remove(&survey.record)
        }
    }
}

/// Creates the instance's disks, its UEFI variables and TPM state, and last its definition.
fn create_files(context: &Context, survey: &Survey<'_>) -> Result<()> {
    let (instance, record) = (&survey.instance, &survey.record);
    let backup = survey.backup()?;
    let draft = survey.draft.as_ref().ok_or_else(|| missing("the backup"))?;
    let mut volumes = backup
        .manifest
        .volumes
        .iter()
        .filter(|it| record.disks.iter().any(|(_, volume)| *volume == it.volume));
    match record.has_overlays {
        true => volumes.try_for_each(|it| disks::create_overlay(instance, it))?,
        false => {
            let title = format!("copying backup {}", backup.manifest.number);
            let total = point::data_bytes(&backup.dir, &backup.manifest)?;
            metered(context, &title, total, None, |advance| {
                volumes.try_for_each(|volume| disks::create_copy(instance, backup, volume, advance))
            })?;
        }
    }
    // libvirt gives these to the users of QEMU and swtpm when it starts the guest.
    for (path, content) in [
        (&record.nvram, &draft.state.nvram),
        (&record.tpm, &draft.state.tpm),
    ] {
        if let (Some(path), Some(content)) = (path, content) {
            install(path, &guest::decoded(content)?)?;
        }
    }
    install(&instance.definition(), draft.definition.as_bytes())
}

/// Writes a file that only its owner can read, creating the directories above it.
fn install(path: &Path, content: &[u8]) -> Result<()> {
    create_traversable(path.parent().unwrap_or(path))
        .and_then(|()| files::replace_private(path, content))
        .map_err(unusable(path))
}

/// Starts a server for each overlay that still needs the backup, and then the guest.
fn start(survey: &Survey<'_>) -> Result<()> {
    let instance = &survey.instance;
    if let Some(backup) = &survey.backup {
        for volume in backup
            .manifest
            .volumes
            .iter()
            .filter(|it| instance.reads_from_backup(it.volume))
        {
            disks::serve(instance, backup, volume, survey.qemu_uid())?;
        }
    }
    survey.libvirt.domain(&survey.record.uuid).start(Start::Running).map_err(|error| {
        // QEMU names the socket that it cannot open, and these sockets are known to exist.
        let (message, directory) = (error.to_string(), instance.path.to_string_lossy());
        let names_socket = |(_, rest): (&str, &str)| rest.contains(".sock");
        let remedy = match message.split_once(&*directory).is_some_and(names_socket) {
            true => format!(
                "let AppArmor or SELinux allow QEMU the sockets in {} (a guest that is created with --copy needs none)",
                instance.path.display()
            ),
            false => format!("adapt the guest to this host: {}", instance.virsh("edit")),
        };
        refused_by_libvirt(survey, error, remedy)
    })
}

fn refused_by_libvirt(survey: &Survey<'_>, error: LibvirtError, remedy: String) -> ErrorReport {
    let command = survey.instance.command();
    ErrorReport::from(error)
        .next(remedy)
        .next(format!("then: {command}"))
        .next(format!("or remove it: {command} --discard"))
}

fn stop_servers(survey: &Survey<'_>) {
    for (_, volume) in &survey.record.disks {
        disks::stop_serving(&survey.instance, *volume);
    }
}

/// Has the guest's QEMU fill an overlay. The job goes on if this process ends.
fn pull(context: &Context, survey: &Survey<'_>, target: &str, volume: u16) -> Result<()> {
    let (instance, domain) = (&survey.instance, survey.libvirt.domain(&survey.record.uuid));
    if domain.block_job(target)?.is_none() && instance.reads_from_backup(volume) {
        domain.begin_pull(target)?;
    }
    context.tell(&format!("copying volume {volume} while the guest runs"));
    let mut progress = CopyProgress::new(context);
    block_jobs::follow(&domain, &[target.to_owned()], |done, total| {
        progress.show(done, total.max(1));
        true
    })?;
    if instance.reads_from_backup(volume) {
        return Err(BootRefusal::PullFailed(target.to_owned()).about(instance));
    }
    // The overlay (`true`) no longer has a backing file, so its data must be durable.
    let path = instance.disk(true, volume);
    std::fs::File::open(&path)
        .and_then(|it| it.sync_all())
        .map_err(unusable(&path))
}
