//! The load: writes and reads over NBD connections, with a fixed number of them outstanding on each. Every block says
//! which write it belongs to, so that the replicas can be checked afterwards.

use std::fs::File;
use std::io::{BufReader, IoSlice, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nbd_frontend::proto::constants::{command, command_flag};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use replicator::types::{Histogram, SplitMix64};
use testkit::nbd::Nbd;

/// Bytes of a block, which is written and verified as a whole.
pub(crate) const BLOCK: usize = 4096;

/// Bytes of an NBD request without its payload, and of a simple reply.
pub(crate) const REQUEST_LEN: usize = 28;
pub(crate) const REPLY_LEN: usize = 16;
const REQUEST_MAGIC: u32 = 0x2560_9513;
pub(crate) const REPLY_MAGIC: u32 = 0x6744_6698;

/// The writes of one case.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Bytes of one write. Writes of more than a block go in order, others anywhere.
    pub(crate) len: usize,
    /// Writes outstanding on each connection.
    pub(crate) depth: usize,
    pub(crate) connections: usize,
    /// How many of a hundred requests are reads instead. What they return is checked.
    pub(crate) read_percent: u64,
    /// Each write must be durable before it is answered.
    pub(crate) fua: bool,
}

impl Load {
    /// Plain writes on one connection.
    pub(crate) const fn writes(len: usize, depth: usize) -> Self {
        Self {
            len,
            depth,
            connections: 1,
            read_percent: 0,
            fua: false,
        }
    }
}

/// The result of one measured run.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) writes: u64,
    pub(crate) seconds: f64,
    pub(crate) latencies: Histogram,
    /// Reads that returned something else than was written last.
    pub(crate) wrong_reads: u64,
}

/// The stamp of the newest write to each block; 0 if it was never written.
pub(crate) type Written = Vec<u64>;

/// Writes as long as `goes_on` returns true, then flushes. Each connection has its own part of the volume.
pub(crate) fn run(
    socket: &Path,
    export: &str,
    load: Load,
    written: &mut Written,
    mut goes_on: impl FnMut(u64) -> bool,
) -> Result<Run> {
    let part = written.len() / load.connections;
    let mut links: Vec<Link> = (0..load.connections)
        .map(|nr| Link::connect(socket, export, load, nr * part..(nr + 1) * part))
        .collect::<Result<_>>()?;
    let mut latencies = Histogram::default();
    let (begin, mut writes) = (Instant::now(), 0);
    loop {
        if goes_on(writes) {
            for link in &mut links {
                link.submit(written)?;
            }
        }
        if links.iter().all(|link| link.free.len() == load.depth) {
            break;
        }
        for link in ready(&mut links)? {
            writes += link.receive(&mut latencies)?;
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    links[0].flush()?;
    Ok(Run {
        writes,
        seconds,
        latencies,
        wrong_reads: links.iter().map(|link| link.wrong_reads).sum(),
    })
}

/// Returns true until `time` after the first write.
pub(crate) fn during(time: Duration) -> impl FnMut(u64) -> bool {
    let mut end = None;
    move |_| {
        let now = Instant::now();
        now < *end.get_or_insert(now + time)
    }
}

/// The connections that have replies; if there is only one, it is returned at once, and reading waits.
fn ready(links: &mut [Link]) -> Result<Vec<&mut Link>> {
    if let [_] = links {
        return Ok(links.iter_mut().collect());
    }
    let mut fds: Vec<_> = links
        .iter()
        .map(|link| PollFd::new(link.socket.as_fd(), PollFlags::POLLIN))
        .collect();
    poll(&mut fds, PollTimeout::from(20_000_u16))?;
    let ready: Vec<bool> = fds.iter().map(|fd| fd.any() == Some(true)).collect();
    drop(fds);
    let links = links.iter_mut().zip(ready);
    Ok(links.filter(|(_, ready)| *ready).map(|it| it.0).collect())
}

/// One outstanding write. Its request, payload included, is kept, and only changed where necessary.
struct Slot {
    request: Vec<u8>,
    block: usize,
    since: Instant,
    /// For a read: the stamp that its block has.
    reads: Option<u64>,
}

impl Slot {
    fn bytes(&self) -> &[u8] {
        match self.reads {
            Some(_) => &self.request[..REQUEST_LEN],
            None => &self.request,
        }
    }
}

/// Chooses the blocks of one connection's requests, within its part of the volume.
pub(crate) struct Places {
    part: std::ops::Range<usize>,
    /// Blocks of one request.
    blocks: usize,
    busy: Vec<bool>,
    pub(crate) random: u64,
    /// Number of writes begun: the place of the next one, if they go in order.
    turn: usize,
}

impl Places {
    /// For requests of `len` bytes.
    pub(crate) fn new(part: std::ops::Range<usize>, len: usize) -> Self {
        Self {
            blocks: len / BLOCK,
            busy: vec![false; part.len()],
            random: part.start as u64 + u64::from(std::process::id()),
            turn: 0,
            part,
        }
    }

    /// The first block of the next request. No other request to it is outstanding.
    pub(crate) fn take(&mut self) -> usize {
        let places = self.part.len() / self.blocks;
        loop {
            self.random = SplitMix64::first(self.random);
            self.turn += 1;
            let place = match self.blocks {
                1 => usize::try_from(self.random >> 20).unwrap_or(0),
                _ => self.turn,
            };
            let block = place % places * self.blocks;
            if !std::mem::replace(&mut self.busy[block], true) {
                return self.part.start + block;
            }
        }
    }

    pub(crate) fn give_back(&mut self, block: usize) {
        self.busy[block - self.part.start] = false;
    }
}

struct Link {
    socket: UnixStream,
    load: Load,
    places: Places,
    slots: Vec<Slot>,
    free: Vec<usize>,
    /// Room for all outstanding replies, and how much of it holds the beginning of one.
    received: Vec<u8>,
    received_len: usize,
    wrong_reads: u64,
}

impl Link {
    fn connect(
        socket: &Path,
        export: &str,
        load: Load,
        part: std::ops::Range<usize>,
    ) -> Result<Self> {
        let nbd = Nbd::attach(socket, export, Duration::from_secs(20));
        // Requests are written in place from here on: the client would copy each payload.
        let socket = nbd
            .with_context(|| socket.display().to_string())?
            .socket()?;
        let slot = || Slot {
            request: [vec![0; REQUEST_LEN], pattern(load.len)].concat(),
            block: 0,
            since: Instant::now(),
            reads: None,
        };
        Ok(Self {
            socket,
            load,
            slots: (0..load.depth).map(|_| slot()).collect(),
            free: (0..load.depth).collect(),
            places: Places::new(part, load.len),
            received: vec![0; load.depth * (REPLY_LEN + BLOCK)],
            received_len: 0,
            wrong_reads: 0,
        })
    }

    /// Sends as many writes as may be outstanding, all at once.
    fn submit(&mut self, written: &mut Written) -> Result<()> {
        let mut new = Vec::with_capacity(self.free.len());
        while let Some(nr) = self.free.pop() {
            let block = self.places.take();
            let slot = &mut self.slots[nr];
            slot.block = block;
            slot.since = Instant::now();
            let offset = (block * BLOCK) as u64;
            let reads = SplitMix64::first(self.places.random) % 100 < self.load.read_percent;
            slot.reads = reads.then(|| written[block]);
            let kind = match (reads, self.load.fua) {
                (true, _) => (0, command::READ),
                (false, true) => (command_flag::FUA, command::WRITE),
                (false, false) => (0, command::WRITE),
            };
            head(&mut slot.request, kind, nr as u64, offset, self.load.len);
            new.push(nr);
            if reads {
                continue;
            }
            for (index, bytes) in slot.request[REQUEST_LEN..].chunks_mut(BLOCK).enumerate() {
                self.places.random = SplitMix64::first(self.places.random);
                stamp(bytes, self.places.random);
                written[block + index] = self.places.random;
            }
        }
        let mut slices: Vec<IoSlice<'_>> = new
            .iter()
            .map(|nr| IoSlice::new(self.slots[*nr].bytes()))
            .collect();
        let mut slices = slices.as_mut_slice();
        while !slices.is_empty() {
            let sent = self.socket.write_vectored(slices)?;
            IoSlice::advance_slices(&mut slices, sent);
        }
        Ok(())
    }

    /// Reads the replies that have arrived; returns their number.
    fn receive(&mut self, latencies: &mut Histogram) -> Result<u64> {
        let count = self.socket.read(&mut self.received[self.received_len..])?;
        if count == 0 {
            bail!("the server closed the connection");
        }
        let end = self.received_len + count;
        let mut rest = &self.received[..end];
        let now = Instant::now();
        let mut replies = 0;
        while let Some((reply, behind)) = rest.split_first_chunk::<REPLY_LEN>() {
            let word = |at: usize| u32::from_be_bytes([0, 1, 2, 3].map(|nr| reply[at + nr]));
            if word(0) != REPLY_MAGIC || word(4) != 0 {
                bail!("the server answers {reply:?}");
            }
            let nr = usize::try_from(word(12))?;
            let slot = self.slots.get(nr).context("a reply nobody waits for")?;
            let len = slot.reads.map_or(0, |_| BLOCK);
            let Some((data, behind)) = behind.split_at_checked(len) else {
                break;
            };
            rest = behind;
            let is_wrong = |stamp: u64| !data.ends_with(&stamp.to_le_bytes());
            self.wrong_reads += u64::from(slot.reads.is_some_and(is_wrong));
            let nanos = now.duration_since(slot.since).as_nanos();
            latencies.add(u64::try_from(nanos)?);
            self.places.give_back(slot.block);
            self.free.push(nr);
            replies += 1;
        }
        self.received_len = rest.len();
        self.received.copy_within(end - self.received_len..end, 0);
        Ok(replies)
    }

    fn flush(&mut self) -> Result<()> {
        let mut request = vec![0; REQUEST_LEN];
        head(&mut request, (0, command::FLUSH), 0, 0, 0);
        self.socket.write_all(&request)?;
        let mut reply = [0; REPLY_LEN];
        self.socket.read_exact(&mut reply)?;
        if reply[4..8] != [0; 4] {
            bail!("the flush failed: {reply:?}");
        }
        Ok(())
    }
}

fn head(request: &mut [u8], (flags, command): (u16, u16), cookie: u64, offset: u64, len: usize) {
    request[..4].copy_from_slice(&REQUEST_MAGIC.to_be_bytes());
    request[4..6].copy_from_slice(&flags.to_be_bytes());
    request[6..8].copy_from_slice(&command.to_be_bytes());
    request[8..16].copy_from_slice(&cookie.to_be_bytes());
    request[16..24].copy_from_slice(&offset.to_be_bytes());
    let len = u32::try_from(len).unwrap_or(u32::MAX);
    request[24..28].copy_from_slice(&len.to_be_bytes());
}

/// Number of blocks in `image` that do not hold exactly what was written last.
pub(crate) fn mismatches(image: &Path, written: &Written) -> Result<usize> {
    let file = File::open(image).with_context(|| image.display().to_string())?;
    let mut file = BufReader::with_capacity(1 << 20, file);
    let (mut found, mut expected) = (vec![0; BLOCK], pattern(BLOCK));
    let mut wrong = 0;
    for &seed in written {
        file.read_exact(&mut found)?;
        stamp(&mut expected, seed);
        wrong += usize::from(seed != 0 && found != expected);
    }
    Ok(wrong)
}

/// The bytes between the stamps of every block: nothing that could be compressed or taken for zeroes.
pub(crate) fn pattern(len: usize) -> Vec<u8> {
    let words = (0..BLOCK as u64 / 8).flat_map(|word| SplitMix64::first(word).to_le_bytes());
    let block: Vec<u8> = words.collect();
    block.iter().copied().cycle().take(len).collect()
}

/// Writes the stamp to both ends of a block, so that half a write is noticed.
fn stamp(block: &mut [u8], seed: u64) {
    block[..8].copy_from_slice(&seed.to_le_bytes());
    block[BLOCK - 8..].copy_from_slice(&seed.to_le_bytes());
}
