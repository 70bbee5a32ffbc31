//! Handles the guest state that a snapshot or backup holds beside the disks: the libvirt definition, UEFI variables and
//! TPM state.
//!
//! It finds a resource's libvirt guest, defines a guest from saved state, and derives the definition of a clone, with a
//! new name, UUID and MAC addresses.

use std::fs;

use twinblk_api::text::quoted;
use twinblk_api::{
    Code, ErrorReport, GuestStateReport, GuestStateStep, ResourceStatus, SnapshotInfo,
};
use twinblk_host::config::Config;
use twinblk_host::libvirt::{Libvirt, Xml, if_defined};
use twinblk_host::procfs::RANDOM_UUID;
use twinblk_host::rpc;
use twinblk_policy::guests::definition::cache::{cache_of, with_cache};
use twinblk_policy::guests::definition::isolated::{Isolation, Network};
use twinblk_policy::guests::definition::{Source, sources, with_backing, with_snapshots};

use super::replace::with_state_file;
use super::source::unreadable;
use crate::client;
use crate::context::Context;
use crate::tasks::advice::cannot;
use crate::tasks::guest::defined::{is_export_of, local_export};
use crate::tasks::guest::{EXPORT_TUNING, Endpoint, export_name, socket_of};

/// The name of the resource's libvirt domain; `None` for a service, a plain QEMU guest, or no guest.
pub(crate) fn domain<'a>(context: &Context, resource: &'a ResourceStatus) -> Option<&'a str> {
    let guest = resource.guest.as_ref().filter(|guest| !guest.service)?;
    let config = context.usable_config();
    let table = config.and_then(|config| config.resource(&resource.name)?.guest.clone());
    table
        .is_none_or(|table| table.qemu.is_none())
        .then_some(&guest.domain)
}

/// The warning that `resource` has got the disks of a snapshot or backup, but nothing else of its guest.
pub(crate) fn left_out(resource: &str, why: impl Into<String>) -> ErrorReport {
    let what = format!(
        "{resource} gets only the disks, without the guest's definition, UEFI variables and TPM state"
    );
    Code::GuestStateLeftOut.error(what, why)
}

/// Has the local daemon define `domain` on `resource` from the saved `state`, which it gets in a temporary file.
pub(crate) fn define(
    context: &Context,
    resource: &str,
    domain: &str,
    state: &GuestStateReport,
) -> Result<(), ErrorReport> {
    let path = context.run_dir.join(format!("{resource}.restored-guest"));
    let define = |file| {
        let domain = domain.to_owned();
        let request = rpc::guest_state_step(resource, GuestStateStep::Define { domain, file });
        client::send(context, None, request)
    };
    let done = with_state_file(&path, state, define).map_err(cannot("write", &path))??;
    context.tell_result(&done.message);
    Ok(())
}

/// A new domain on the volumes of a clone, with the state in the snapshot.
pub(super) struct ClonedGuest {
    pub(super) domain: String,
    pub(super) state: GuestStateReport,
    /// The devices of the original that it lacks, since they refer to the host.
    pub(super) omitted: Vec<String>,
}

impl ClonedGuest {
    /// Builds the definition of the guest `domain` on the clone's resource `new`, from the guest state in the snapshot
    /// `info` of `resource` on `node`, which is this host. Changes nothing.
    pub(super) fn derive(
        context: &Context,
        config: &Config,
        node: &str,
        resource: &str,
        info: &SnapshotInfo,
        (new, domain): (&str, &str),
    ) -> Result<Self, ErrorReport> {
        let state = super::guest_state(context, resource, &info.name)?;
        let refused = |why: String| {
            let what = format!("the guest {domain} is not defined");
            Code::GuestStateRefused.error(what, why)
        };
        let unfit = |why: String| refused(why).next("to clone only the disks, leave out --guest");
        let state = state.ok_or_else(|| unfit(format!("the snapshot on {node} has no guest")))?;
        let libvirt = Libvirt::of(config.node_named(node)).patient();
        // A domain of that name is accepted only if it has the clone's volumes, as after an interrupted run.
        if let Some(present) = if_defined(libvirt.domain(domain).xml(Xml::Next))?
            && !sources(&present).is_ok_and(|all| all.iter().any(|disk| is_export_of(disk, new)))
        {
            let why = format!("another domain is called {}", quoted(domain));
            return Err(refused(why).next("choose another name"));
        }
        let uuid =
            fs::read_to_string(RANDOM_UUID).map_err(|error| unreadable(RANDOM_UUID, &error))?;
        // `Isolation` rewrites a definition so that the copy shares no identity or host device with the original.
        let isolation = Isolation {
            name: domain.to_owned(),
            uuid: uuid.trim().to_owned(),
            // The file is named after the UUID, since a renamed guest keeps the file that has its old name.
            nvram: format!("/var/lib/libvirt/qemu/nvram/{}_VARS.fd", uuid.trim()),
            network: Network::Original,
            has_new_addresses: true,
            has_overlays: false,
            capabilities: libvirt.capabilities()?,
        };
        // `locate` tells `Isolation` which disks are volumes, and their numbers in the clone. The file name stays
        // empty, since each disk's source is replaced below.
        let locate = |source: &Source| Some((new_number(source, resource, info)?, String::new()));
        let copy = isolation.apply(&state.definition, &locate);
        let copy =
            copy.map_err(|error| unfit(format!("the saved definition is unreadable: {error}")))?;
        if copy.has_encoded_disk || copy.disks.is_empty() {
            return Err(unfit("its disks are no plain raw volumes".to_owned()));
        }
        let socket = socket_of(context, config, new)?;
        // Point each disk at the clone's NBD export, exclude it from libvirt's own snapshots, and keep its cache mode.
        let mut disks = copy.disks.iter();
        let definition = disks.try_fold(copy.definition, |xml, (target, volume)| {
            let export = export_name(new, *volume);
            let backing = Endpoint::nbd(&socket, &export).backing("raw", EXPORT_TUNING);
            let xml = with_snapshots(&with_backing(&xml, target, &backing)?, target, false)?;
            with_cache(&xml, target, cache_of(&state.definition, target)?)
        });
        Ok(Self {
            domain: domain.to_owned(),
            state: GuestStateReport {
                definition: definition
                    .ok_or_else(|| unfit("its disks cannot be replaced".to_owned()))?,
                // The definition has this host's sockets already.
                nbd_socket: String::new(),
                vhost_socket: String::new(),
                ..state
            },
            omitted: copy.omitted,
        })
    }
}

/// The number that the volume behind `source` has in a clone, whose numbers have no gaps.
fn new_number(source: &Source, resource: &str, info: &SnapshotInfo) -> Option<u16> {
    let (name, _) = local_export(source).filter(|_| is_export_of(source, resource))?;
    let number: u16 = name.split('/').nth(1).map_or(Ok(0), str::parse).ok()?;
    let mut volumes = info.volumes.iter();
    u16::try_from(volumes.position(|saved| saved.volume == number)?).ok()
}
