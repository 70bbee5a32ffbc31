//! Lets the writer reach a volume through vhost-user. Each connection is a new guest, as after a failover.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags};
use testkit::nbd::Endpoint;
use testkit::pattern::BLOCK_LEN;
use testkit::writer::SILENCE_MAX;
use testkit::writer::connection::Ended;
use testkit::writer::transport::{Received, Request, Transport};
use vhost_blk::driver::{Command, Driver, QUEUES, SLOTS};

pub(super) struct VhostUser {
    driver: Driver,
    /// Slots and their queues. In this order the requests in flight are spread over all queues.
    free: BTreeSet<(u16, u8)>,
}

impl VhostUser {
    /// Blocks for the handshake; for each reply no longer than the writer would wait for an answer.
    pub(super) fn dial(endpoint: &Endpoint, _export: &str) -> io::Result<Box<dyn Transport>> {
        let stream = endpoint.connect()?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        let mut driver = Driver::default();
        driver.connect(stream)?;
        // Only this is refused by a node that does not serve; requests would wait.
        driver.capacity()?;
        driver.start()?;
        driver.socket().set_nonblocking(true)?;
        let slots = (0..SLOTS).flat_map(|slot| (0..QUEUES).map(move |queue| (slot, queue)));
        let free = slots.collect();
        Ok(Box::new(Self { driver, free }))
    }
}

fn cookie(slot: u16, queue: u8) -> u64 {
    u64::from(slot) << 8 | u64::from(queue)
}

impl Transport for VhostUser {
    fn is_attached(&self) -> bool {
        true
    }

    fn submit(&mut self, request: Request<'_>) -> Result<u64, Ended> {
        let (slot, queue) = self.free.pop_first().ok_or(Ended)?;
        let command = match request {
            Request::Read(offset) => Command::Read(offset, BLOCK_LEN),
            Request::Write(offset, data) => Command::Write(offset, data),
            Request::Flush => Command::Flush,
        };
        self.driver.submit(queue, slot, command);
        Ok(cookie(slot, queue))
    }

    fn flush(&mut self) -> Result<(), Ended> {
        Ok(())
    }

    fn receive(&mut self, received: &mut Received) -> Result<(), Ended> {
        // Before the rings are read, or an answer just before the end would be missed.
        let read = self.driver.socket().read(&mut [0]);
        let is_open = read.is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock);
        for queue in 0..QUEUES {
            while let Some(answer) = self.driver.answer(queue) {
                assert!(
                    self.free.insert((answer.slot, queue)),
                    "an answer to no request"
                );
                let result = match answer.status {
                    0 => Ok(answer.data),
                    status => Err(format!("virtio status {status}")),
                };
                received.has_heard = true;
                received.replies.push((cookie(answer.slot, queue), result));
            }
        }
        is_open.then_some(()).ok_or(Ended)
    }

    /// Not the interrupts: the writer looks at the rings every few milliseconds anyway.
    fn watched(&self) -> PollFd<'_> {
        PollFd::new(self.driver.socket().as_fd(), PollFlags::POLLIN)
    }
}
