//! The vhost-user device, with a client that sends any messages and a guest that offers any descriptors.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::cell::RefCell;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use vhost_blk::driver::{
    Command, Driver, EVENT_IDX, FEATURES, FrontendReq, LOG_ALL, Layout, MAPPED_AT, MEMORY_LEN,
    QUEUE_SIZE, QUEUES, SLOTS, event, memory_file, words,
};
use vhost_blk::{
    Device, Error, IN_FLIGHT_MAX, Pool, REQUEST_LEN_MAX, Reply, Request, SECTOR_LEN, Tag, Taken,
};

const DISK_LEN: u64 = 1 << 30;
/// Longer requests get no memory, which keeps a run short.
const GRANTED_MAX: usize = 64 << 10;

struct Heap;

impl Pool for Heap {
    type Buffer = Vec<u8>;

    fn take(&mut self, len: usize) -> Option<Vec<u8>> {
        self.reserve_read(len).then(|| vec![0; len])
    }

    fn reserve_read(&mut self, len: usize) -> bool {
        assert!(len <= REQUEST_LEN_MAX);
        len <= GRANTED_MAX
    }
}

/// The input, read piece by piece; zeroes after its end.
struct Input<'a>(core::slice::Iter<'a, u8>);

impl Input<'_> {
    fn byte(&mut self) -> u8 {
        self.0.next().copied().unwrap_or(0)
    }

    /// A number that means something to the device, or nearly so, or any number.
    fn word(&mut self) -> u64 {
        let Layout {
            table,
            available,
            used,
        } = Layout::of(0);
        let (header, data) = (Layout::of(0).header(0), Layout::of(0).data(0));
        let meaningful = [
            0,
            1,
            16,
            512,
            4096,
            1 << 32,
            128 << 32,
            2 | 128 << 16,
            table,
            header,
            data,
            MEMORY_LEN,
            FEATURES | LOG_ALL,
            MAPPED_AT + table,
            MAPPED_AT + available,
            MAPPED_AT + used,
        ];
        let choice = self.byte();
        let base = meaningful[usize::from(choice & 15)];
        match choice >> 4 {
            0..12 => base,
            12 => base.wrapping_add(self.byte().into()),
            13 => base.wrapping_sub(self.byte().into()),
            _ => u64::from_le_bytes(core::array::from_fn(|_| self.byte())),
        }
    }
}

/// A device, and the requests that it has handed out: of each its tag, and the length to be read.
struct Backend {
    device: Rc<RefCell<Device>>,
    open: Vec<(Tag, usize)>,
}

impl Backend {
    /// Gives the driver a new connection, with its queues running.
    fn connect(driver: &mut Driver) -> Self {
        let (own, theirs) = UnixStream::pair().expect("a pair of sockets");
        own.set_nonblocking(true)
            .expect("a socket that does not block");
        let mut device = Device::new(theirs.into(), "fuzz").expect("a device");
        device.serve(DISK_LEN);
        let device = Rc::new(RefCell::new(device));
        let polled = Rc::clone(&device);
        driver.pump = Box::new(move || drop(polled.borrow_mut().poll()));
        driver
            .connect(own)
            .and_then(|()| driver.start())
            .expect("a proper start succeeds");
        let open = Vec::new();
        Self { device, open }
    }

    /// Takes requests, and checks that the disk could carry them out.
    fn take(&mut self) -> Result<(), Error> {
        let mut device = self.device.borrow_mut();
        device.poll()?;
        for _ in 0..8 {
            let Taken::Request(tag, request) = device.take(&mut Heap)? else {
                continue;
            };
            assert!(usize::from(tag) < IN_FLIGHT_MAX && self.open.iter().all(|it| it.0 != tag));
            let (offset, len, to_read) = match request {
                Request::Read { offset, len } => (offset, len as u64, len),
                Request::Write { offset, data, .. } => (offset, data.len() as u64, 0),
                Request::Discard { offset, len, .. } | Request::Zeroes { offset, len, .. } => {
                    (offset, len, 0)
                }
                Request::Flush => (0, SECTOR_LEN, 0),
            };
            assert!(len > 0 && (offset | len) % SECTOR_LEN == 0 && offset + len <= DISK_LEN);
            self.open.push((tag, to_read));
        }
        Ok(())
    }

    /// Completes one of the open requests, if there is any.
    fn complete(&mut self, choice: u8) -> Result<(), Error> {
        let mut device = self.device.borrow_mut();
        if !self.open.is_empty() {
            let (tag, len) = self.open.swap_remove(usize::from(choice) % self.open.len());
            let data = vec![choice; len];
            device.complete(
                tag,
                if len > 0 {
                    Reply::Data(&data)
                } else {
                    Reply::Done
                },
            );
        }
        device.publish()?;
        assert_eq!(device.in_flight(), self.open.len());
        Ok(())
    }
}

/// Sends a running device any messages, with requests in between.
///
/// # Panics
/// If the device does, or hands out an impossible request.
pub fn messages(data: &[u8]) {
    // An error ends the connection, and that is all that it may do.
    send_messages(&mut Input(data.iter())).ok();
}

fn send_messages(input: &mut Input<'_>) -> Result<(), Error> {
    let mut driver = Driver::default();
    let mut backend = Backend::connect(&mut driver);
    let (file, event) = (memory_file(MEMORY_LEN), event());
    while input.0.len() > 0 {
        let (request, shape) = (input.byte(), input.byte());
        let payload: Vec<u64> = (0..shape & 15).map(|_| input.word()).collect();
        let mut payload = words(&payload);
        payload.truncate(payload.len().saturating_sub(usize::from(shape >> 7) * 4));
        let fds = match shape >> 4 & 7 {
            1 => vec![event.as_fd()],
            2 => vec![file.as_fd()],
            3 => vec![driver.file().as_fd()],
            4 => vec![file.as_fd(), driver.file().as_fd()],
            _ => Vec::new(),
        };
        match FrontendReq::try_from(u32::from(request)) {
            Ok(request) => driver.send(request, &payload, &fds)?,
            Err(_) if request == 0 => driver.socket().write_all(&payload)?,
            Err(_) if request == 255 => file.set_len(0)?,
            Err(_) if request == 254 => drop(backend.device.borrow_mut().settle()),
            Err(_) => driver.submit(
                request % QUEUES,
                u16::from(request / 2) % SLOTS,
                Command::Read(0, 512),
            ),
        }
        backend.take()?;
        backend.complete(shape)?;
        while driver
            .socket()
            .read(&mut [0; 4096])
            .is_ok_and(|count| count > 0)
        {}
    }
    Ok(())
}

/// Has a guest write anything into its rings and descriptors, while its connection ends at any time.
///
/// # Panics
/// If the device does, hands out an impossible request, or ends the connection for what the guest has done.
pub fn chains(data: &[u8]) {
    let (mut input, mut driver) = (Input(data.iter()), Driver::default());
    driver.features ^= EVENT_IDX * u64::from(input.byte() & 1);
    let mut backend = Backend::connect(&mut driver);
    while input.0.len() > 0 {
        let (step, which) = (input.byte(), input.byte());
        let (queue, slot) = (step >> 7, u16::from(which) % SLOTS);
        let layout = Layout::of(queue);
        match step % 8 {
            0 | 1 => {
                let offset = input.word();
                let command = match which / 32 {
                    0 | 1 => Command::Read(offset, 1024),
                    2 | 3 => Command::Write(offset, &[7; 1024]),
                    4 => Command::Discard(offset, 4096),
                    5 => Command::Zeroes {
                        offset,
                        len: 4096,
                        flags: (input.byte() & 3).into(),
                    },
                    6 => Command::GetId,
                    _ => Command::Other(input.byte().into()),
                };
                driver.prepare(queue, slot, command);
            }
            2 => {
                let (address, len) = (
                    input.word(),
                    u32::try_from(input.word()).unwrap_or(u32::MAX),
                );
                let at = layout.table + 16 * u64::from(u16::from(which) % QUEUE_SIZE);
                driver.describe(
                    at,
                    &[(address, len, (input.byte() & 7).into(), input.byte().into())],
                );
            }
            3 => _ = driver.offer(queue, 3 * slot),
            4 => {
                let places = [
                    layout.table,
                    layout.available,
                    layout.used,
                    layout.header(0),
                    layout.data(0),
                ];
                let at = places[usize::from(input.byte()) % places.len()] + u64::from(which);
                driver.write(at, &[input.byte()]);
                driver.kick(queue);
            }
            5 => backend.take().expect("a guest only halts its device"),
            6 => backend
                .complete(which)
                .expect("a guest only halts its device"),
            _ => backend = Backend::connect(&mut driver),
        }
    }
}

#[cfg(test)]
mod tests {
    use xtask::packed_corpus::inputs;

    /// Changes each byte of each kept input in a few ways.
    fn mutate(corpus: &[u8], target: fn(&[u8])) {
        for input in inputs(corpus).into_iter().take(8) {
            for at in 0..input.len().min(40) {
                for flipped in [1, 4, 0x10, 0xd0] {
                    let mut changed = input.to_vec();
                    changed[at] ^= flipped;
                    target(&changed);
                }
            }
        }
    }

    #[test]
    fn a_client_may_send_anything() {
        mutate(include_bytes!("../corpora/vhost_messages"), super::messages);
    }

    #[test]
    fn a_guest_may_offer_anything() {
        mutate(include_bytes!("../corpora/vhost_chains"), super::chains);
    }
}
