//! Connects a mapped block device to the shard, the event loop thread that serves its volume.
//!
//! The kernel's NBD driver expects a socket on which the NBD handshake is already done. So this file makes a socket
//! pair, gives one end to the shard, and negotiates on the other. It also sends the shard the requests that take, renew
//! or release the device's claim: its exclusive right to write to the volume.

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::sync_channel;

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{Client, ExportInfo};
use nix::sys::socket::{setsockopt, sockopt};
use replicator::types::{ResourceId, VolumeId};
use twinblk_host::wait::{Timeout, Wait};

use super::MapError;
use crate::state::shards::Shards;
use twinblk_datapath::api::{DeviceAction, ShardCommand};

/// Lets several large requests or replies wait in the socket. With the default of about 200 KiB, the driver and the shard
/// wake each other in the middle of each.
const SOCKET_BUFFER_LEN: usize = 2 << 20;

/// Sends the shard a request about a volume's device, such as taking its claim. Returns the size of the volume in
/// bytes.
pub(super) fn ask(
    shards: &Shards,
    (resource, volume): (&str, VolumeId),
    action: DeviceAction,
) -> Result<u64, MapError> {
    let (answer, answered) = sync_channel(1);
    shards.send(ShardCommand::Device {
        resource: ResourceId::of_name(resource),
        volume,
        action,
        answer,
    });
    let answer = Wait::new(Timeout::Thread).recv(&answered).result();
    Ok(answer.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??)
}

/// Returns a socket on which the volume is served, with the handshake done. `action` wraps the other end in the request
/// for the shard: a new claim, or a reconnect.
pub(super) fn open(
    shards: &Shards,
    name: (&str, VolumeId),
    action: fn(OwnedFd) -> DeviceAction,
) -> Result<(UnixStream, ExportInfo), MapError> {
    let (mut socket, served) = UnixStream::pair()?;
    for end in [&socket, &served] {
        setsockopt(end, sockopt::SndBufForce, &SOCKET_BUFFER_LEN).ok();
    }
    ask(shards, name, action(served.into()))?;
    socket.set_read_timeout(Some(Timeout::Thread.get()))?;
    let export = handshake(&mut socket)?;
    // The driver would take the timeout for a dead connection.
    socket.set_read_timeout(None)?;
    Ok((socket, export))
}

fn handshake(socket: &mut UnixStream) -> io::Result<ExportInfo> {
    // The driver knows only simple replies.
    let mut client = Client::new("", ReplyStyle::Simple);
    let mut bytes = [0; 1024];
    loop {
        if let Some(export) = client.export() {
            return Ok(*export);
        }
        socket.write_all(&client.take_output())?;
        match socket.read(&mut bytes)? {
            0 => return Err(io::ErrorKind::ConnectionAborted.into()),
            len => client
                .handle_bytes(&bytes[..len])
                .map_err(io::Error::other)?,
        }
    }
}
