//! What each host does for the test guest of `twinadm qualify`: defines and removes its libvirt domain, and reads its
//! journal.
//!
//! The guest writes numbered records to its disk, and prints each acknowledged one to its serial port. The journal is
//! the file that receives this output. A [`Probe`] is a request from the process that runs the test; on the other host,
//! a twinadm worker answers it.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::libvirt::{Libvirt, Listed};
use twinblk_host::wait::Wait;
use twinblk_host::{files, system_error};
use twinblk_policy::guests::definition::escaped;

use super::hypervisor::{ARCH, Hypervisor, Platform};
use super::records::{Ledger, Record, in_journal};
use super::replica::Replica;
use crate::client::local;
use crate::context::{Context, Failure};
use crate::tasks::guest::{Endpoint, socket_of};
use crate::tasks::qualify::probe::to_value;
use crate::tasks::qualify::scratch::NAME;

/// The guest's fixed UUID, since a migration needs the same one on both hosts. It also distinguishes the test guest
/// from a user's domain of the same name.
const UUID: &str = "7477696e-626c-4b71-b561-6c6966790001";

/// The one directory in which both AppArmor and SELinux let virtlogd write for a guest.
const LOG_DIR: &str = twinblk_host::libvirt::LOG_DIR;

/// Longest wait of one probe, after which its requester can notice Ctrl-C.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(5);

/// A request about the test guest, which the process that runs the test sends to either host.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::tasks::qualify) enum Probe {
    /// Asks what the host's libvirt can run. The reply is a [`Hypervisor`].
    Inspect,
    /// Defines the domain, with an empty journal.
    Define(Platform),
    /// Waits up to `wait` for a record whose number exceeds `after`, or for any new record if that is `None`. The reply
    /// is the journal's last [`Record`], or `None` after the timeout.
    AwaitRecord {
        after: Option<u32>,
        wait: Duration,
    },
    /// Asks for the acknowledged records in this host's journal. The reply is a [`Ledger`], which lists them by boot.
    ReadJournal,
    EmptyJournal,
    /// Looks for the ledger's records on this host's replica. The reply has the count of the missing ones and the
    /// number of the first, or is `None` if none is missing.
    Compare(Ledger),
}

/// Performs a probe on this host, and returns its answer as JSON.
pub(in super::super) fn answer(
    context: &Context,
    probe: Probe,
) -> Result<serde_json::Value, Failure> {
    let journal = Journal::here();
    match probe {
        Probe::Inspect => to_value(&inspect(&libvirt(context)?)?),
        Probe::Define(platform) => to_value(&define(context, &platform)?),
        Probe::AwaitRecord { after, wait } => to_value(&journal.await_record(after, wait)?),
        Probe::ReadJournal => to_value(&Ledger::of(in_journal(&journal.read()?))),
        Probe::EmptyJournal => to_value(&journal.empty()?),
        Probe::Compare(ledger) => {
            let stored = Replica::here(context)?.records(ledger.highest())?;
            to_value(&ledger.loss(&stored))
        }
    }
}

/// Removes the domain and its files from this host.
pub(in super::super) fn clean(context: &Context) -> Result<(), Failure> {
    let (libvirt, journal) = (libvirt(context)?, Journal::here());
    // The journal is created first and removed last. Without it, a libvirt that does not answer has no such domain.
    let has_journal = journal.0.exists();
    let is_defined = match libvirt.uuids(Listed::All) {
        Ok(uuids) => uuids.iter().any(|uuid| uuid == UUID),
        Err(_) if !has_journal => false,
        Err(error) => return Err(error.into()),
    };
    if is_defined {
        let domain = libvirt.domain(UUID);
        if let Err(error) = domain.destroy()
            && !domain.has_ended()
        {
            return Err(error.into());
        }
        domain.undefine_scratch()?;
    }
    if is_defined || has_journal {
        for path in [journal.0.with_extension("log"), journal.0] {
            files::remove(&path).map_err(|error| failed("remove", &path, &error))?;
        }
    }
    Ok(())
}

fn libvirt(context: &Context) -> Result<Libvirt, Failure> {
    let config = context.load_config()?.config;
    let node = local::data_node(&config, &local::node_name(context, "qualify")?)?;
    // `patient` allows a long timeout, since libvirt may first have to start.
    Ok(Libvirt::of(config.node(node)).patient())
}

fn inspect(libvirt: &Libvirt) -> Result<Hypervisor, Failure> {
    let mut hypervisor = Hypervisor::parse(&libvirt.capabilities()?).ok_or_else(|| {
        let why = "its answer names no architecture of the host";
        Code::LibvirtFailed.error("virsh capabilities failed", why)
    })?;
    if hypervisor.machines.is_empty() {
        // `virsh capabilities` silently omits a broken QEMU, while `domcapabilities` gives the error.
        let platform = twinblk_policy::guests::definition::needs::Platform {
            arch: Some(ARCH.to_owned()),
            ..Default::default()
        };
        let refusal = libvirt.domain_capabilities(&platform).err();
        hypervisor.qemu_error = refusal.map(|error| error.to_string());
    }
    Ok(hypervisor)
}

fn define(context: &Context, platform: &Platform) -> Result<(), Failure> {
    let socket = socket_of(context, &context.load_config()?.config, NAME)?;
    let journal = Journal::here();
    let disk = Endpoint::nbd(&socket, NAME).disk("vda");
    let xml = definition(platform, &disk, &journal.0);
    journal.empty()?;
    libvirt(context)?.define(&xml)?;
    Ok(())
}

fn definition(platform: &Platform, disk: &str, journal: &Path) -> String {
    let kind = if platform.uses_kvm { "kvm" } else { "qemu" };
    let machine = escaped(&platform.machine);
    let journal = escaped(&journal.to_string_lossy());
    format!(
        "<domain type='{kind}'>
           <name>{NAME}</name>
           <uuid>{UUID}</uuid>
           <description>The temporary guest of twinadm qualify</description>
           <memory unit='MiB'>16</memory>
           <os><type arch='{ARCH}' machine='{machine}'>hvm</type></os>
           <features><acpi/></features>
           <devices>
             {disk}
             <serial type='file'><source path='{journal}' append='on'/></serial>
             <controller type='usb' model='none'/>
             <memballoon model='none'/>
           </devices>
         </domain>"
    )
}

/// The file with the guest's serial output on this host. It stays below the 2 MiB at which virtlogd rotates a file, and
/// logrotate's patterns do not match its name.
struct Journal(PathBuf);

impl Journal {
    fn here() -> Self {
        Self(Path::new(LOG_DIR).join(format!("{NAME}.records")))
    }

    fn empty(&self) -> Result<(), ErrorReport> {
        // libvirt creates the directory only for its first guest.
        let written = fs::create_dir_all(LOG_DIR).and_then(|()| fs::write(&self.0, ""));
        written.map_err(|error| failed("write", &self.0, &error))
    }

    fn read(&self) -> Result<Vec<u8>, ErrorReport> {
        fs::read(&self.0).map_err(|error| failed("read", &self.0, &error))
    }

    fn last(&self) -> Result<Option<Record>, ErrorReport> {
        let journal = self.read()?;
        Ok(in_journal(&journal).next_back())
    }

    fn await_record(
        &self,
        after: Option<u32>,
        wait: Duration,
    ) -> Result<Option<Record>, ErrorReport> {
        let wait = Wait::new(wait.min(WAIT_MAX));
        let after = match after {
            Some(after) => after,
            None => self.last()?.map_or(0, |last| last.number),
        };
        let newer = || self.last().map(|last| last.filter(|it| it.number > after));
        wait.poll(|| newer().transpose()).known().transpose()
    }
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> ErrorReport {
    system_error::without_device(format!("cannot {verb} {}", path.display()), error)
}
