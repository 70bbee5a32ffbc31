//! One request to the kernel over netlink.

use std::io;

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use netlink_sys::Socket;

/// Sends `payload` with these further flags, and waits for the acknowledgement. Returns the reply before it, if any.
pub fn call<T: NetlinkSerializable + NetlinkDeserializable>(
    socket: &Socket,
    payload: T,
    flags: u16,
) -> io::Result<Option<T>> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let mut request = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(payload));
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let mut reply = None;
    loop {
        let (bytes, _) = socket.recv_from_full()?;
        let message = NetlinkMessage::<T>::deserialize(&bytes).map_err(io::Error::other)?;
        match message.payload {
            NetlinkPayload::InnerMessage(inner) => reply = Some(inner),
            NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
            _ => return Ok(reply),
        }
    }
}
