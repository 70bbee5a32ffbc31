//! What has to open a device, and so runs in a child process: see [`nbd_device`](crate::daemon::os::nbd_device).

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use nix::fcntl::OFlag;

use crate::daemon::os::nbd_device::Device;
use crate::daemon::os::subprocess;
use crate::daemon::os::threads::{WAITER_STACK_LEN, spawn_named};
use crate::host::disk_users;

/// First argument of a daemon process that only opens the next one exclusively, and syncs the further ones.
pub(crate) const PROBE: &str = "--probe-device";

const BUSY: u8 = 16;
const CHILD_TIMEOUT: Duration = Duration::from_secs(5);

/// What `main` does in a process started with [`PROBE`].
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    let mut options = File::options();
    options.read(true).custom_flags(OFlag::O_EXCL.bits());
    let probe = |(disk, to_sync): (&OsString, &[OsString])| {
        options.open(disk)?;
        to_sync.iter().try_for_each(|it| File::open(it)?.sync_all())
    };
    match arguments.split_first().map(probe) {
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err(error)) if error.kind() == io::ErrorKind::ResourceBusy => ExitCode::from(BUSY),
        _ => ExitCode::FAILURE,
    }
}

/// Who uses the device or one of its partitions, in words. If nobody does, all that was written is durable.
pub(super) fn user(device: &Device) -> io::Result<Option<String>> {
    let nodes = device.nodes();
    if let Some(place) = nodes.iter().find_map(|it| disk_users::mounted_on(it)) {
        return Ok(Some(format!("it is mounted on {place}")));
    }
    let opener = disk_users::reader(&nodes, None).or_else(|| disk_users::guest_or_loop(&nodes));
    if let Some((node, user)) = opener {
        return Ok(Some(format!("{user} has {} open", node.display())));
    }
    // The last close of a device writes its dirty pages, and meanwhile no process shows it as open.
    let user = match open_exclusively(device, &nodes).map(|it| it.code()) {
        Ok(Some(0)) => return Ok(None),
        Ok(Some(code)) if code == i32::from(BUSY) => {
            "LVM, RAID, swap or a mount in another namespace holds it"
        }
        Ok(_) => return Err(io::Error::other("the device cannot be flushed")),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            "it is still being written and flushed"
        }
        Err(error) => return Err(error),
    };
    Ok(Some(user.to_owned()))
}

/// Has the kernel read the partition table, which it does at the first open, and waits for udev's links. The device
/// works without either.
pub(super) fn settle(device: &Device) {
    open_exclusively(device, &[]).ok();
    if Path::new("/run/udev/control").exists() {
        run(subprocess::command("udevadm").arg("settle")).ok();
    }
}

/// Older kernels do not load the driver on demand. Whether this has worked shows when it is used.
pub(super) fn load_driver() {
    run(subprocess::command("modprobe").arg("nbd")).ok();
}

fn open_exclusively(device: &Device, to_sync: &[PathBuf]) -> io::Result<ExitStatus> {
    let mut probe = Command::new("/proc/self/exe");
    run(probe.arg(PROBE).arg(device.node()).args(to_sync))
}

fn run(command: &mut Command) -> io::Result<ExitStatus> {
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let mut child = command.stderr(Stdio::null()).spawn()?;
    if subprocess::ends_within(&child, CHILD_TIMEOUT) {
        return child.wait();
    }
    child.kill()?;
    // It may end only when the device answers.
    spawn_named("probe", WAITER_STACK_LEN, move || child.wait())?;
    Err(io::ErrorKind::TimedOut.into())
}
