//! An untidy guest for real libvirt and QEMU, and the means to put it into each condition that real guests are in.
//!
//! It is one boot sector, which boots in a fraction of a second without KVM and then costs under 1% of a processor. Its
//! [`Record`] tells from outside whether it has shut down cleanly, and whether it has kept its memory.

mod faulty_disk;
pub mod linux;
mod program;
mod slow_exit;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::{Result, unexpected};
use crate::libvirt::Libvirt;
use crate::wait;
pub use program::{Key, Manner, Record};
pub use slow_exit::SlowExit;

/// For anything that the guest must do. It only ends a run that has failed, so it allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The conditions into which [`Guest::enter`] puts a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// It runs, and writes.
    Running,
    /// It runs without using its disk. The caller then restarts the daemon.
    Disconnected,
    /// Paused by `virsh suspend`.
    Paused,
    /// Paused on an I/O error, and again after each resume, until [`Guest::repair_disk`].
    IoError,
    /// Suspended to RAM.
    Suspended,
    /// It has panicked, and libvirt preserves it.
    Crashed,
    /// It runs, and ignores the power button.
    Deaf,
    /// It has begun to shut down after `virsh shutdown`, and finishes at [`Guest::finish_shutdown`].
    ShuttingDown,
    /// It runs; once it ends, its process exists until the [`SlowExit`] is dropped.
    SlowExit,
    /// It has shut down, but its process exists until the [`SlowExit`] is dropped.
    Exiting,
    /// It has shut down after `virsh shutdown`.
    Off,
}

impl Condition {
    pub const ALL: [Self; 11] = [
        Self::Running,
        Self::Disconnected,
        Self::Paused,
        Self::IoError,
        Self::Suspended,
        Self::Crashed,
        Self::Deaf,
        Self::ShuttingDown,
        Self::SlowExit,
        Self::Exiting,
        Self::Off,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Disconnected => "disconnected",
            Self::Paused => "paused",
            Self::IoError => "io-error",
            Self::Suspended => "suspended",
            Self::Crashed => "crashed",
            Self::Deaf => "deaf",
            Self::ShuttingDown => "shutting-down",
            Self::SlowExit => "slow-exit",
            Self::Exiting => "exiting",
            Self::Off => "off",
        }
    }
}

/// The UUID of the [`Guest`] that was defined with this name. It outlasts a rename.
pub fn uuid_of(name: &str) -> String {
    let hex = blake3::hash(name.as_bytes()).to_hex();
    [0..8, 8..12, 12..16, 16..20, 20..32]
        .map(|part| &hex[part])
        .join("-")
}

/// A domain whose first disk has a boot sector from [`Manner::install`].
#[derive(Clone, Debug)]
pub struct Guest {
    pub name: String,
    /// A raw file in which the guest's writes appear: its disk, or a current replica.
    pub disk: PathBuf,
    faulty_disk: PathBuf,
}

impl Guest {
    /// `dir` gets a small read-only disk, which both hosts must see.
    pub fn new(name: &str, disk: &Path, dir: &Path) -> Result<Self> {
        let faulty_disk = dir.join(format!("{name}-faulty.qcow2"));
        faulty_disk::create(&faulty_disk)?;
        Ok(Self {
            name: name.to_owned(),
            disk: disk.to_owned(),
            faulty_disk,
        })
    }

    /// Its definition, with shared memory if vhost-user needs that. `devices` begins with a virtio disk `vda`, such as that of
    /// `twinadm guest xml`; the faulty disk is `vdz`.
    pub fn definition(&self, devices: &str) -> String {
        let (name, faulty) = (&self.name, self.faulty_disk.display());
        let uuid = uuid_of(name);
        let memory = match devices.contains("vhostuser") {
            true => "<memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>",
            false => "",
        };
        format!(
            "<domain type='qemu'><name>{name}</name><uuid>{uuid}</uuid><memory unit='MiB'>16</memory>\
             {memory}<vcpu>1</vcpu><iothreads>1</iothreads><os><type arch='x86_64' machine='pc'>hvm</type></os>\
             <features><acpi/></features><on_crash>preserve</on_crash><pm><suspend-to-mem enabled='yes'/></pm>\
             <devices>{devices}\
             <disk type='file' device='disk'><driver name='qemu' type='qcow2' rerror_policy='stop'/>\
             <source file='{faulty}'/><target dev='vdz' bus='virtio'/><readonly/>\
             <address type='pci' bus='0' slot='0x1e'/></disk>\
             <controller type='usb' model='none'/><memballoon model='none'/><panic model='isa'/>\
             </devices></domain>\n"
        )
    }

    /// Gives `libvirt` the [`Self::definition`].
    pub fn define(&self, libvirt: &Libvirt, devices: &str) -> Result<()> {
        let file = libvirt.dir().join(format!("{}.xml", self.name));
        fs::write(&file, self.definition(devices))?;
        libvirt
            .run(&["define", &file.display().to_string()])
            .map(drop)
    }

    pub fn record(&self) -> Result<Record> {
        Ok(Record::read(&self.disk)?)
    }

    /// Waits for a record that is `wanted`, such as `|it| it.boots == 1`.
    pub fn wait_record(&self, what: &str, wanted: impl Fn(&Record) -> bool) -> Result<Record> {
        self.wait(what, || Ok(Some(self.record()?).filter(&wanted)))
    }

    /// libvirt's state and reason, such as `paused (user)`.
    pub fn state(&self, libvirt: &Libvirt) -> Result<String> {
        libvirt.run(&["domstate", "--reason", &self.name])
    }

    /// Waits until [`Self::state`] begins with `state`.
    pub fn wait_state(&self, libvirt: &Libvirt, state: &str) -> Result<()> {
        self.wait(&format!("is {state}"), || {
            Ok(self.state(libvirt)?.starts_with(state).then_some(()))
        })
    }

    /// Presses a key of a guest that has booted and runs, and does not wait for the effect.
    pub fn press(&self, libvirt: &Libvirt, key: Key) -> Result<()> {
        libvirt
            .run(&["send-key", &self.name, "--holdtime", "1", &key.name()])
            .map(drop)
    }

    /// Presses [`Key::Write`] or [`Key::Manner`], and returns the record that the guest then writes.
    pub fn tell(&self, libvirt: &Libvirt, key: Key) -> Result<Record> {
        let before = self.record()?.keys;
        self.press(libvirt, key)?;
        self.wait_record("answers a key", |it| it.keys != before)
    }

    /// Puts a guest that has booted and runs into `condition`. Returns what holds its process, if anything.
    pub fn enter(&self, libvirt: &Libvirt, condition: Condition) -> Result<Option<SlowExit>> {
        let behave = |manner| self.tell(libvirt, Key::Manner(manner)).map(drop);
        let virsh = |verb| libvirt.run(&[verb, &self.name]).map(drop);
        let press_until = |key, state| {
            self.press(libvirt, key)?;
            self.wait_state(libvirt, state)
        };
        match condition {
            Condition::Running => behave(Manner::Busy)?,
            Condition::Disconnected => behave(Manner::Idle)?,
            Condition::Deaf => behave(Manner::Deaf)?,
            Condition::Paused => virsh("suspend")?,
            Condition::Suspended => press_until(Key::Suspend, "pmsuspended")?,
            Condition::Crashed => press_until(Key::Panic, "crashed")?,
            Condition::IoError => {
                faulty_disk::set_broken(&self.faulty_disk, true)?;
                press_until(Key::ReadFaulty, "paused")?;
            }
            Condition::ShuttingDown => {
                behave(Manner::Lingering)?;
                virsh("shutdown")?;
                self.wait_record("begins to shut down", |it| it.is_shutting_down)?;
            }
            Condition::SlowExit => return self.slow_exit(libvirt).map(Some),
            Condition::Exiting => {
                behave(Manner::Idle)?;
                let hold = self.slow_exit(libvirt)?;
                virsh("shutdown")?;
                self.wait("exits", || {
                    Ok(libvirt.process(&self.name).is_none().then_some(()))
                })?;
                return Ok(Some(hold));
            }
            Condition::Off => {
                behave(Manner::Idle)?;
                virsh("shutdown")?;
                self.wait_state(libvirt, "shut off")?;
            }
        }
        Ok(None)
    }

    /// Ends the cause of [`Condition::IoError`]. Somebody still has to resume the guest.
    pub fn repair_disk(&self) -> Result<()> {
        Ok(faulty_disk::set_broken(&self.faulty_disk, false)?)
    }

    /// Lets a guest in [`Condition::ShuttingDown`] finish, and does not wait for that. It must run on `libvirt`.
    pub fn finish_shutdown(&self, libvirt: &Libvirt) -> Result<()> {
        self.press(libvirt, Key::Manner(Manner::Idle))
    }

    /// Makes the guest's present process slow to exit, whenever and however that comes about.
    fn slow_exit(&self, libvirt: &Libvirt) -> Result<SlowExit> {
        let process = libvirt.process(&self.name);
        Ok(SlowExit::of(process.ok_or(unexpected("no process"))?)?)
    }

    fn wait<T>(&self, what: &str, check: impl FnMut() -> Result<Option<T>>) -> Result<T> {
        wait::wait_for(&format!("{} {what}", self.name), TIMEOUT, check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends the guests before their libvirt, also after a panic.
    struct Host(Libvirt);

    impl Drop for Host {
        fn drop(&mut self) {
            self.0.kill_guests();
        }
    }

    #[test]
    fn the_guest_enters_and_leaves_each_condition() {
        if crate::libvirt::obstacle().is_some_and(|why| !test_common::skip(&why)) {
            return;
        }
        let dir = test_common::TestDir::new("guest");
        let host = Host(Libvirt::start(&[], &dir.join("libvirt"), 0).unwrap());
        let (libvirt, disk) = (&host.0, dir.join("disk.img"));
        fs::write(&disk, vec![0; 1 << 20]).unwrap();
        Manner::Idle.install(&disk).unwrap();
        let guest = Guest::new("web", &disk, &dir).unwrap();
        let source = format!("<source file='{}'/>", disk.display());
        let xml = format!("<disk type='file'>{source}<target dev='vda'/></disk>");
        guest.define(libvirt, &xml).unwrap();
        let virsh = |verb| libvirt.run(&[verb, "web"]).unwrap();
        let enter = |condition| guest.enter(libvirt, condition).unwrap();
        let boot = |boots| {
            virsh("start");
            guest.wait_record("boots", |it| it.boots == boots).unwrap()
        };

        boot(1);
        for (condition, remedy) in [
            (Condition::Paused, "resume"),
            (Condition::Suspended, "dompmwakeup"),
            (Condition::IoError, "resume"),
        ] {
            enter(Condition::Running);
            enter(condition);
            if condition == Condition::IoError {
                virsh("resume");
                guest.wait_state(libvirt, "paused").unwrap();
                assert!(virsh("domblkerror").starts_with("vdz"));
                guest.repair_disk().unwrap();
                // QEMU reports one error a second. If the guest runs again by then, libvirt takes it for paused.
                crate::clock::pause(Duration::from_secs(2));
            }
            let writes = guest.record().unwrap().writes;
            virsh(remedy);
            guest
                .wait_record("continues", |it| it.writes > writes + 1)
                .unwrap();
        }
        enter(Condition::Deaf);
        virsh("shutdown");
        for _ in 0..2 {
            assert!(!guest.tell(libvirt, Key::Write).unwrap().is_shutting_down);
        }
        enter(Condition::ShuttingDown);
        let record = guest.tell(libvirt, Key::Write).unwrap();
        assert_eq!((record.boots, record.shutdowns), (1, 0));
        guest.finish_shutdown(libvirt).unwrap();
        guest.wait_state(libvirt, "shut off").unwrap();

        assert_eq!(boot(2).shutdowns, 1);
        let process = format!("/proc/{}", libvirt.process("web").unwrap());
        let hold = enter(Condition::Exiting);
        assert!(Path::new(&process).exists());
        drop(hold);
        guest.wait_state(libvirt, "shut off").unwrap();

        assert_eq!(boot(3).shutdowns, 2);
        enter(Condition::Crashed);
        assert_eq!(guest.state(libvirt).unwrap(), "crashed (panicked)");
    }
}
