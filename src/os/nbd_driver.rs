//! The generic netlink interface of the kernel's NBD driver, as `linux/nbd-netlink.h` defines it.
//!
//! The daemon uses it to attach a replicated volume to a `/dev/nbdN` of this host, to give that device a new socket
//! after a restart, and to resize or disconnect it. `backend` is an identifier that the driver stores with the device
//! and shows in sysfs.

#![allow(clippy::host_endian_bytes, reason = "netlink has the host's order")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use netlink_packet_core::{DecodeError, DefaultNla, Emitable, NLA_F_NESTED, ParseableParametrized};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;

use super::netlink;

// Commands (`NBD_CMD_*`).
const CONNECT: u8 = 1;
const DISCONNECT: u8 = 2;
const RECONFIGURE: u8 = 3;

// Attributes (`NBD_ATTR_*`).
const INDEX: u16 = 1;
const SIZE_BYTES: u16 = 2;
const BLOCK_SIZE_BYTES: u16 = 3;
const SERVER_FLAGS: u16 = 5;
const SOCKETS: u16 = 7;
const DEAD_CONN_TIMEOUT: u16 = 8;
const BACKEND_IDENTIFIER: u16 = 10;
// Nested within `SOCKETS`: one item for each socket, which holds its descriptor.
const SOCK_ITEM: u16 = 1;
const SOCK_FD: u16 = 1;

/// The sector size that guests see, so that a partition table means the same on the host.
const SECTOR_LEN: u64 = 512;

/// A connection to the driver.
pub struct Driver {
    socket: Socket,
    family: u16,
}

impl Driver {
    /// Fails with [`io::ErrorKind::NotFound`] if the driver is not loaded.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_GENERIC)?;
        let question = GenlMessage::from_payload(GenlCtrl {
            cmd: GenlCtrlCmd::GetFamily,
            nlas: vec![GenlCtrlAttrs::FamilyName(Message::family_name().to_owned())],
        });
        let answer = netlink::call(&socket, question, 0)?;
        let mut attributes = answer.into_iter().flat_map(|message| message.payload.nlas);
        let family = attributes.find_map(|attribute| match attribute {
            GenlCtrlAttrs::FamilyId(id) => Some(id),
            _ => None,
        });
        let family = family.ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { socket, family })
    }

    /// Gives a free device a socket that is past its handshake. The device is empty until [`Self::resize`].
    ///
    /// The device gets no request timeout. With one, the driver would close the socket while the daemon suspends I/O,
    /// as it does without a quorum.
    pub fn connect(
        &self,
        backend: &str,
        socket: BorrowedFd<'_>,
        transmission_flags: u16,
        reconnect_timeout: Duration,
    ) -> io::Result<()> {
        let attributes = vec![
            u64_attribute(SIZE_BYTES, 0),
            u64_attribute(BLOCK_SIZE_BYTES, SECTOR_LEN),
            u64_attribute(SERVER_FLAGS, transmission_flags.into()),
            u64_attribute(DEAD_CONN_TIMEOUT, reconnect_timeout.as_secs()),
            backend_attribute(backend),
            sockets_attribute(socket),
        ];
        self.send(CONNECT, attributes)
    }

    /// Replaces a dead socket. If the old one is not dead, this succeeds, and the new one is not used.
    pub fn reconnect(&self, index: u32, backend: &str, socket: BorrowedFd<'_>) -> io::Result<()> {
        let attributes = vec![
            index_attribute(index),
            backend_attribute(backend),
            sockets_attribute(socket),
        ];
        self.send(RECONFIGURE, attributes)
    }

    /// Sets the size of a device. Newer kernels first wait for the requests in flight, so the device must be connected
    /// and served.
    pub fn resize(&self, index: u32, backend: &str, bytes: u64) -> io::Result<()> {
        let size = u64_attribute(SIZE_BYTES, bytes);
        self.send(
            RECONFIGURE,
            vec![index_attribute(index), backend_attribute(backend), size],
        )
    }

    /// Fails all present and future requests. Waits while the server leaves its socket full.
    pub fn disconnect(&self, index: u32) -> io::Result<()> {
        self.send(DISCONNECT, vec![index_attribute(index)])
    }

    fn send(&self, command: u8, attributes: Vec<DefaultNla>) -> io::Result<()> {
        let mut message = GenlMessage::from_payload(Message {
            command,
            attributes,
        });
        message.set_resolved_family_id(self.family);
        netlink::call(&self.socket, message, 0).map(drop)
    }
}

fn u64_attribute(kind: u16, value: u64) -> DefaultNla {
    DefaultNla::new(kind, value.to_ne_bytes().into())
}

fn index_attribute(index: u32) -> DefaultNla {
    DefaultNla::new(INDEX, index.to_ne_bytes().into())
}

fn backend_attribute(backend: &str) -> DefaultNla {
    DefaultNla::new(BACKEND_IDENTIFIER, format!("{backend}\0").into())
}

fn sockets_attribute(socket: BorrowedFd<'_>) -> DefaultNla {
    let nested = |kind: u16, inner: DefaultNla| {
        let mut bytes = vec![0; inner.buffer_len()];
        inner.emit(&mut bytes);
        DefaultNla::new(kind | NLA_F_NESTED, bytes)
    };
    let fd = DefaultNla::new(SOCK_FD, socket.as_raw_fd().to_ne_bytes().into());
    nested(SOCKETS, nested(SOCK_ITEM, fd))
}

#[derive(Debug)]
struct Message {
    command: u8,
    attributes: Vec<DefaultNla>,
}

impl GenlFamily for Message {
    fn family_name() -> &'static str {
        "nbd"
    }

    fn command(&self) -> u8 {
        self.command
    }

    fn version(&self) -> u8 {
        1
    }
}

impl Emitable for Message {
    fn buffer_len(&self) -> usize {
        self.attributes.as_slice().buffer_len()
    }

    fn emit(&self, buffer: &mut [u8]) {
        self.attributes.as_slice().emit(buffer);
    }
}

/// The only reply has the index of a new device, which sysfs has, too.
impl ParseableParametrized<[u8], GenlHeader> for Message {
    fn parse_with_param(_: &[u8], header: GenlHeader) -> Result<Self, DecodeError> {
        Ok(Self {
            command: header.cmd,
            attributes: Vec::new(),
        })
    }
}
