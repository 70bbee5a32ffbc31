//! Operations that have to open a mapped NBD device: finding out whether it is in use, flushing it, and having its
//! partition table read.
//!
//! They run in a child process, since this very daemon serves the device's I/O. A thread of the daemon that waited for
//! the device would keep the daemon's sockets and disks open even after SIGKILL, so that no new daemon could start and
//! end that wait.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::fcntl::OFlag;

use twinblk_host::disk_users;
use twinblk_host::program::{Output, Program, ProgramError};
use twinblk_host::wait::Timeout;
use twinblk_os::nbd_device::Device;
use twinblk_os::subprocess;

/// The first argument that makes the daemon's executable act as that child. It opens the device in the second argument
/// exclusively, and syncs those in all further arguments.
pub(crate) const PROBE: &str = "--probe-device";

/// Exit code of the child if somebody else holds the device (`EBUSY`).
const BUSY: u8 = 16;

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
    // No process has the device open, but the kernel may. Also, the last close of a device writes its dirty pages, and
    // meanwhile no process shows it as open. So open it exclusively, and flush it.
    let user = match open_exclusively(device, &nodes).map(|it| it.status.code()) {
        Ok(Some(0)) => return Ok(None),
        Ok(Some(code)) if code == i32::from(BUSY) => {
            "LVM, RAID, swap or a mount in another namespace holds it"
        }
        Ok(_) => return Err(io::Error::other("the device cannot be flushed")),
        Err(ProgramError::TimedOut { .. }) => "it is still being written and flushed",
        Err(error) => return Err(io::Error::other(error)),
    };
    Ok(Some(user.to_owned()))
}

/// Has the kernel read the partition table, which it does at the first open, and waits for udev's links. The device
/// works without either.
pub(super) fn settle(device: &Device) {
    open_exclusively(device, &[]).ok();
    if Path::new("/run/udev/control").exists() {
        try_run("udevadm", "settle");
    }
}

/// Loads the NBD driver, since older kernels do not do that on demand. A failure shows when the driver is used.
pub(super) fn load_driver() {
    try_run("modprobe", "nbd");
}

/// Whether the driver is loaded, or could be.
pub(super) fn has_driver() -> bool {
    let lookup = Program::from(subprocess::command("modprobe")).args(["-n", "nbd"]);
    Path::new("/sys/module/nbd").exists()
        || lookup
            .run(Timeout::Thread)
            .is_ok_and(|output| output.status.success())
}

fn open_exclusively(device: &Device, to_sync: &[PathBuf]) -> Result<Output, ProgramError> {
    let probe = Program::new("/proc/self/exe").arg(PROBE);
    probe.arg(device.node()).args(to_sync).run(Timeout::Thread)
}

fn try_run(program: &str, argument: &str) {
    let program = Program::from(subprocess::command(program));
    program.arg(argument).run(Timeout::Thread).ok();
}
