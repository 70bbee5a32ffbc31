//! Decodes the vhost-user control messages of a *client* (QEMU) into typed values. The client is not trusted: the
//! length of each payload, the ranges of its values and the number of its file descriptors are checked here. Checks
//! that depend on the state of the device are left to the caller.

use std::os::fd::{AsRawFd, OwnedFd};

use vhost::vhost_user::message::{
    FrontendReq, VhostUserConfig, VhostUserInflight, VhostUserLog, VhostUserMemory,
    VhostUserMemoryRegion, VhostUserMsgValidator, VhostUserSingleMemoryRegion, VhostUserU64,
    VhostUserVringAddr, VhostUserVringState,
};

use crate::channel::Frame;
use crate::error::Error;

/// Most queues of a device: messages with a descriptor have eight bits for the index. QEMU asks for one for each
/// virtual processor.
pub(crate) const QUEUES_MAX: u16 = 256;
/// Most descriptors of a queue, as in QEMU.
pub(crate) const QUEUE_SIZE_MAX: u16 = 1024;
/// Most bytes of configuration space that a client may ask for.
const CONFIG_LEN_MAX: u32 = 256;

/// A valid message. Most variants are named after their vhost-user request.
pub(crate) enum Message {
    /// Changes nothing here.
    Ignored,
    GetFeatures,
    SetFeatures(u64),
    GetProtocolFeatures,
    SetProtocolFeatures(u64),
    GetQueueCount,
    GetMemorySlots,
    SetMemory(Vec<(VhostUserMemoryRegion, OwnedFd)>),
    AddMemory(VhostUserMemoryRegion, OwnedFd),
    RemoveMemory(VhostUserMemoryRegion),
    SetLog(VhostUserLog, OwnedFd),
    GetInflight(VhostUserInflight),
    SetInflight(VhostUserInflight, OwnedFd),
    SetBackendChannel(OwnedFd),
    GetConfig(VhostUserConfig),
    SetConfig,
    Queue(u8, QueueMessage),
}

/// A message about one virtqueue.
pub(crate) enum QueueMessage {
    SetSize(u16),
    SetBase(u16),
    SetAddresses(VhostUserVringAddr),
    /// `SET_VRING_KICK`, with the eventfd by which the guest announces requests.
    Start(OwnedFd),
    /// `SET_VRING_CALL`, with the eventfd that interrupts the guest.
    SetCall(Option<OwnedFd>),
    Enable(bool),
    /// `GET_VRING_BASE`, which stops the queue and asks for its position.
    Stop,
}

/// Turns a received frame into a message. Fails for an unsupported request, a malformed payload or wrong descriptors.
pub(crate) fn decode(frame: Frame) -> Result<Message, Error> {
    let request = frame.request;
    let Frame { payload, fds, .. } = frame;
    let without_payload = |message| payload.is_empty().then_some(message);
    let number = || Some(value::<VhostUserU64>(&payload)?.value);
    let state = |make: fn(u32) -> Option<QueueMessage>| {
        let state: VhostUserVringState = value(&payload)?;
        Some(Message::Queue(
            state.index.try_into().ok()?,
            make(state.num)?,
        ))
    };
    let message = match request {
        FrontendReq::SET_OWNER | FrontendReq::RESET_OWNER | FrontendReq::SET_LOG_FD => {
            without_payload(Message::Ignored)
        }
        FrontendReq::SET_VRING_ERR => number().map(|_| Message::Ignored),
        FrontendReq::GET_FEATURES => without_payload(Message::GetFeatures),
        FrontendReq::SET_FEATURES => number().map(Message::SetFeatures),
        FrontendReq::GET_PROTOCOL_FEATURES => without_payload(Message::GetProtocolFeatures),
        FrontendReq::SET_PROTOCOL_FEATURES => number().map(Message::SetProtocolFeatures),
        FrontendReq::GET_QUEUE_NUM => without_payload(Message::GetQueueCount),
        FrontendReq::GET_MAX_MEM_SLOTS => without_payload(Message::GetMemorySlots),
        FrontendReq::SET_MEM_TABLE => memory_table(&payload, fds).map(Message::SetMemory),
        FrontendReq::ADD_MEM_REG => region(&payload)
            .zip(only(fds))
            .map(|(region, fd)| Message::AddMemory(region, fd)),
        FrontendReq::REM_MEM_REG => region(&payload).map(Message::RemoveMemory),
        FrontendReq::SET_LOG_BASE => value(&payload)
            .zip(only(fds))
            .map(|(log, fd)| Message::SetLog(log, fd)),
        FrontendReq::GET_INFLIGHT_FD => inflight(&payload).map(Message::GetInflight),
        FrontendReq::SET_INFLIGHT_FD => inflight(&payload)
            .zip(only(fds))
            .map(|(area, fd)| Message::SetInflight(area, fd)),
        FrontendReq::SET_BACKEND_REQ_FD => only(fds).map(Message::SetBackendChannel),
        FrontendReq::GET_CONFIG => config(&payload).map(Message::GetConfig),
        FrontendReq::SET_CONFIG => config(&payload).map(|_| Message::SetConfig),
        FrontendReq::SET_VRING_NUM => state(|num| {
            let fits = |it: &u16| it.is_power_of_two() && *it <= QUEUE_SIZE_MAX;
            num.try_into().ok().filter(fits).map(QueueMessage::SetSize)
        }),
        FrontendReq::SET_VRING_BASE => state(|num| num.try_into().ok().map(QueueMessage::SetBase)),
        FrontendReq::SET_VRING_ENABLE => {
            state(|num| (num <= 1).then_some(QueueMessage::Enable(num == 1)))
        }
        FrontendReq::GET_VRING_BASE => state(|_| Some(QueueMessage::Stop)),
        FrontendReq::SET_VRING_ADDR => value(&payload).and_then(|it: VhostUserVringAddr| {
            Some(Message::Queue(
                it.index.try_into().ok()?,
                QueueMessage::SetAddresses(it),
            ))
        }),
        // Without a descriptor the ring would have to be polled.
        FrontendReq::SET_VRING_KICK => event(number(), fds)
            .and_then(|(index, fd)| Some(Message::Queue(index, QueueMessage::Start(fd?)))),
        FrontendReq::SET_VRING_CALL => {
            event(number(), fds).map(|(index, fd)| Message::Queue(index, QueueMessage::SetCall(fd)))
        }
        _ => return Err(Error::Unsupported(request)),
    };
    message.ok_or(Error::Malformed(request))
}

/// The valid value that has exactly these bytes.
fn value<T: VhostUserMsgValidator + Default>(bytes: &[u8]) -> Option<T> {
    let mut value = T::default();
    (bytes.len() == size_of::<T>()).then(|| value.as_mut_slice().copy_from_slice(bytes))?;
    value.is_valid().then_some(value)
}

/// The descriptor, if there is exactly one.
fn only(fds: Vec<OwnedFd>) -> Option<OwnedFd> {
    let [fd] = <[OwnedFd; 1]>::try_from(fds).ok()?;
    Some(fd)
}

fn region(payload: &[u8]) -> Option<VhostUserMemoryRegion> {
    let region = *value::<VhostUserSingleMemoryRegion>(payload)?;
    region.is_valid().then_some(region)
}

/// The regions of `SET_MEM_TABLE`, each with its file.
fn memory_table(
    payload: &[u8],
    fds: Vec<OwnedFd>,
) -> Option<Vec<(VhostUserMemoryRegion, OwnedFd)>> {
    let (head, regions) = payload.split_at_checked(size_of::<VhostUserMemory>())?;
    let count = value::<VhostUserMemory>(head)?.num_regions as usize;
    // Some clients always send room for eight regions.
    let regions = regions
        .as_chunks::<{ size_of::<VhostUserMemoryRegion>() }>()
        .0
        .iter();
    (fds.len() == count && regions.len() >= count).then_some(())?;
    regions
        .zip(fds)
        .map(|(bytes, fd)| Some((value(bytes)?, fd)))
        .collect()
}

fn inflight(payload: &[u8]) -> Option<VhostUserInflight> {
    value(payload).filter(|it: &VhostUserInflight| {
        it.num_queues <= QUEUES_MAX && it.queue_size <= QUEUE_SIZE_MAX
    })
}

/// The part of the configuration space that a `GET_CONFIG` or `SET_CONFIG` names.
fn config(payload: &[u8]) -> Option<VhostUserConfig> {
    let (head, space) = payload.split_at_checked(size_of::<VhostUserConfig>())?;
    value(head)
        .filter(|it: &VhostUserConfig| it.size as usize == space.len() && it.size <= CONFIG_LEN_MAX)
}

/// The index of a queue, and its eventfd unless the message says that there is none.
fn event(word: Option<u64>, fds: Vec<OwnedFd>) -> Option<(u8, Option<OwnedFd>)> {
    // The lowest byte is the queue's index. Bit 8 is set if the message comes without a descriptor.
    match word?.to_le_bytes() {
        [index, 0, 0, 0, 0, 0, 0, 0] => Some((index, Some(only(fds).filter(is_eventfd)?))),
        [index, 1, 0, 0, 0, 0, 0, 0] => fds.is_empty().then_some((index, None)),
        _ => None,
    }
}

/// Whether `fd` is an eventfd. A write to another kind of descriptor could block, or raise SIGPIPE.
fn is_eventfd(fd: &OwnedFd) -> bool {
    let target = std::fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    target.is_ok_and(|it| it.as_os_str() == "anon_inode:[eventfd]")
}
