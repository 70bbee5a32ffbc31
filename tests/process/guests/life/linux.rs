//! The installer's image of a small Linux, and a root shell on that system's serial console.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::fcntl::OFlag;
use testkit::guest::linux::{Kernel, archive};

use crate::support::programs::{poll, run};

/// For a boot under emulation, on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// With `/system.img` it is the installer. The installed system obeys its power button, and runs each line that it gets.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
while read module; do insmod /modules/$module; done < /modules/order
if [ -e /system.img ]; then dd if=/system.img of=/dev/vda bs=1M conv=fsync; reboot -f; fi
mkdir /vda /vdb; mount -t ext4 /dev/vda2 /vda; mount -t ext4 /dev/vdb /vdb
(while read presses rest < /sys/firmware/acpi/interrupts/ff_pwr_btn; [ $presses = 0 ]; do sleep 0.3; done
 umount /vda /vdb; poweroff -f) &
stty -echo
while :; do read -r line && (eval "$line"); done
"#;

/// Makes `$0` from `cd/`. It boots as a CD and as a disk, and has an empty ext4 as its second partition.
const MAKE_IMAGE: &str = "set -e
cp /usr/lib/ISOLINUX/isolinux.bin /usr/lib/syslinux/modules/bios/ldlinux.c32 cd
echo 'default linux initrd=initrd console=ttyS0 loglevel=1 tsc=reliable cryptomgr.notests' > cd/isolinux.cfg
mke2fs -qF -t ext4 -b 4096 data.ext4 16M
xorriso -as mkisofs -o $0 -b isolinux.bin -no-emul-boot -boot-load-size 4 -boot-info-table \
    -isohybrid-mbr /usr/lib/ISOLINUX/isohdpfx.bin -append_partition 2 0x83 data.ext4 cd";

pub(super) fn make_installer(kernel: &Kernel, dir: &Path) -> PathBuf {
    fs::create_dir_all(dir.join("cd")).unwrap();
    fs::copy(&kernel.image, dir.join("cd/linux")).unwrap();
    let make = |name: &str, more: Vec<u8>| {
        let initrd = [kernel.initramfs(INIT).unwrap(), more].concat();
        fs::write(dir.join("cd/initrd"), initrd).unwrap();
        run(Command::new("sh")
            .args(["-c", MAKE_IMAGE, name])
            .current_dir(dir))
        .ok();
        dir.join(name)
    };
    let system = fs::read(make("system.img", Vec::new())).unwrap();
    make(
        "installer.iso",
        archive(&[], &[("system.img".to_owned(), system)].into()),
    )
}

pub(super) struct Console(File);

impl Console {
    /// Waits until the shell answers. What is typed before that is lost.
    pub(super) fn open(terminal: &str) -> Self {
        let flags = (OFlag::O_NOCTTY | OFlag::O_NONBLOCK).bits();
        let file = File::options()
            .read(true)
            .write(true)
            .custom_flags(flags)
            .open(terminal);
        let (mut console, mut heard) = (Self(file.unwrap()), String::new());
        let is_up = poll(TIMEOUT, || {
            console.0.write_all(b"\necho up$?\n").ok();
            console.read_until("up0", Duration::from_secs(1), &mut heard)
        });
        assert!(is_up.is_some(), "the guest does not answer: {heard}");
        console
    }

    /// Returns the lines that a command prints, which must succeed.
    pub(super) fn run(&mut self, command: &str) -> Vec<String> {
        writeln!(self.0, "echo BEGIN; {command}; echo $? END").unwrap();
        let mut heard = String::new();
        self.read_until(" END\r\n", TIMEOUT, &mut heard);
        let output = heard.lines().skip_while(|line| *line != "BEGIN").skip(1);
        let mut lines = Vec::from_iter(output.map(str::to_owned));
        assert_eq!(lines.pop().as_deref(), Some("0 END"), "{command}: {heard}");
        lines
    }

    fn read_until(&mut self, end: &str, limit: Duration, heard: &mut String) -> Option<()> {
        poll(limit, || {
            let mut bytes = Vec::new();
            // It fails once there is no more.
            self.0.read_to_end(&mut bytes).ok();
            *heard += &String::from_utf8_lossy(&bytes);
            heard.contains(end).then_some(())
        })
    }
}
