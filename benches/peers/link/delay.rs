//! A cable with a round trip, also where the kernel has no netem. Each host has a TUN device, and threads pass the
//! packets on late. Unlike with a proxy, TCP itself sees the delay.

#![allow(unsafe_code, reason = "only an ioctl makes a TUN device")]

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc;
use testkit::network::Cable;

/// In flight in one direction.
const PACKETS_MAX: usize = 1 << 14;
/// Room for one of TCP's large segments. They stay whole, or the threads could not keep up.
const PACKET_LEN_MAX: usize = 1 << 17;

/// Its threads last as long as the process.
pub(super) fn cable(round_trip: Duration) -> io::Result<Cable> {
    if round_trip.is_zero() {
        return Cable::new();
    }
    let (cable, [near, far]) = Cable::of_devices(tun)?;
    forward(near.try_clone()?, far.try_clone()?, round_trip / 2);
    forward(far, near, round_trip / 2);
    Ok(cable)
}

fn tun(name: &str) -> io::Result<File> {
    let device = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;
    let flags = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
    let offloads = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO4);
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..4].copy_from_slice(&flags.to_le_bytes());
    let fd = device.as_raw_fd();
    // SAFETY: the kernel reads and writes one `ifreq`, and `request` has that size.
    Errno::result(unsafe { libc::ioctl(fd, libc::TUNSETIFF, request.as_mut_ptr()) })?;
    // SAFETY: the argument is a number.
    Errno::result(unsafe { libc::ioctl(fd, libc::TUNSETOFFLOAD, offloads) })?;
    Ok(device)
}

fn forward(mut from: File, mut to: File, delay: Duration) {
    let (sender, in_flight) = sync_channel(PACKETS_MAX);
    thread::spawn(move || {
        let mut packet = vec![0; PACKET_LEN_MAX];
        while let Ok(len) = from.read(&mut packet) {
            sender
                .send((Instant::now() + delay, packet[..len].to_vec()))
                .ok();
        }
    });
    thread::spawn(move || {
        for (due, packet) in in_flight {
            thread::sleep(due - Instant::now());
            to.write_all(&packet).ok();
        }
    });
}
