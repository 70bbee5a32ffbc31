//! The guest's virtual machine, under a libvirt of its own. It takes commands on its serial port.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use testkit::guest::linux::{Kernel, program_archive};
use testkit::libvirt::Libvirt;

/// For the boot, and for one measurement.
const REPLY_TIMEOUT: Duration = Duration::from_secs(180);
/// Turns off what is slow only under emulation.
const COMMAND_LINE: &str =
    "console=ttyS0 loglevel=1 panic=-1 mitigations=off init_on_alloc=0 tsc=reliable no_timer_check";

pub(super) struct Machine {
    libvirt: Libvirt,
    console: BufReader<UnixStream>,
}

impl Machine {
    /// `disks` are elements of the domain.
    pub(super) fn boot(dir: &Path, kernel: &Kernel, vcpus: u8, disks: &str) -> Result<Self> {
        let libvirt = Libvirt::start(&[], dir, 0)?;
        let probe = program_archive(&[&std::env::current_exe()?.to_string_lossy()])?;
        let base = kernel.initramfs(include_str!("init.sh"))?;
        fs::write(dir.join("initrd"), [base, probe].concat())?;
        let listener = UnixListener::bind(dir.join("console"))?;
        let (dir, kernel) = (dir.display(), kernel.image.display());
        let domain = format!(
            "<domain type='qemu'><name>bench</name><memory unit='GiB'>1</memory><vcpu>{vcpus}</vcpu>\
             <memoryBacking><source type='memfd'/><access mode='shared'/><allocation mode='immediate'/></memoryBacking>\
             <iothreads>1</iothreads><os><type arch='x86_64' machine='q35'>hvm</type><kernel>{kernel}</kernel>\
             <initrd>{dir}/initrd</initrd><cmdline>{COMMAND_LINE}</cmdline></os><features><acpi/></features>\
             <on_reboot>destroy</on_reboot><devices>{disks}\
             <serial type='unix'><source mode='connect' path='{dir}/console'/></serial>\
             <controller type='usb' model='none'/><memballoon model='none'/></devices></domain>"
        );
        let file = format!("{dir}/domain.xml");
        fs::write(&file, domain)?;
        libvirt.run(&["create", "--validate", &file])?;
        let console = BufReader::new(listener.accept()?.0);
        let mut machine = Self { libvirt, console };
        machine
            .console
            .get_ref()
            .set_read_timeout(Some(REPLY_TIMEOUT))?;
        machine.reply()?;
        Ok(machine)
    }

    pub(super) fn ask(&mut self, command: &str) -> Result<String> {
        writeln!(self.console.get_mut(), "{command}")?;
        self.reply()
    }

    fn reply(&mut self) -> Result<String> {
        let mut reply = String::new();
        for line in (&mut self.console).lines() {
            let line = line.with_context(|| format!("the guest does not answer: {reply}"))?;
            if line.ends_with("READY") {
                return Ok(reply);
            }
            reply += &(line + "\n");
        }
        bail!("the guest has ended: {reply}")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.libvirt.kill_guests();
    }
}
