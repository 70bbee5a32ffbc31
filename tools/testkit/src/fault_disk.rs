//! Disks with a volatile cache, which can also fail in parts, be slow, freeze or lose writes. Each is an NBD server in
//! this process, and `nbdfuse` mounts it as the file that a daemon works on.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nbd_frontend::NbdError;
use nbd_frontend::proto::constants::{INIT_MAGIC, command, transmission_flag};
use nbd_frontend::proto::reply::{ReplyStyle, ReplyTo};
use nbd_frontend::proto::request::{HeaderFormat, RequestHeader};

use crate::process;
use crate::scratch::system;

/// Bytes that most disks write as a whole: a power cut leaves them as they were or as they were written, and so it may
/// tear a block.
pub const SECTOR_LEN: usize = 512;
/// Bytes of writes in a cache, unless a test sets another limit. A full one makes its oldest writes durable.
const CACHE_LEN: usize = 16 << 20;
/// Second half of the greeting in the protocol's first handshake, which has no negotiation.
const OLD_STYLE_MAGIC: u64 = 0x0000_4202_8186_1253;

/// Before the name of a file and a command: runs the command, which sees the boot id in the file. If the file does not
/// exist, it gets a new one.
pub const BOOTED: [&str; 5] = [
    "unshare",
    "--mount",
    "sh",
    "-c",
    "{ [ -e \"$0\" ] || cat /proc/sys/kernel/random/uuid > \"$0\"; } && \
     mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\"",
];

/// Why hosts cannot lose power on this machine; `None` if they can.
pub fn obstacle() -> Option<String> {
    let fuse = File::options().read(true).write(true).open("/dev/fuse");
    process::obstacle(&["nbdfuse", "mount", "umount", "unshare"])
        .or_else(|| fuse.err().map(|error| format!("needs /dev/fuse: {error}")))
}

/// What a disk does wrong with some of its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Reads and writes fail.
    Fail,
    /// One of this many reads and writes fails, beginning with the first.
    FailEvery(u64),
    /// Every request takes at least this long.
    Slow(Duration),
    /// No request is answered before the fault is over.
    Freeze,
    /// Writes are acknowledged, and that is all.
    Swallow,
    /// Writes land this many bytes after their place, or at the end of the disk.
    Misdirect(usize),
}

/// A disk with a volatile cache.
pub struct FaultDisk {
    shared: Arc<Shared>,
    file: NbdFile,
}

impl FaultDisk {
    /// A disk full of zeroes, which becomes the file `path`: see [`Self::is_mounted`].
    pub fn start(path: PathBuf, len: usize) -> io::Result<Self> {
        Self::start_by(Command::new("nbdfuse"), path, len)
    }

    /// Like [`Self::start`], with the command that runs `nbdfuse`.
    pub fn start_by(nbdfuse: Command, path: PathBuf, len: usize) -> io::Result<Self> {
        let socket = format!("{}.sock", path.display());
        let listener = UnixListener::bind(&socket)?;
        let shared = Arc::new(Shared {
            content: Mutex::new(Content::new(len)),
            changed: Condvar::new(),
        });
        let served = Arc::clone(&shared);
        // Its only client is gone when the disk is dropped.
        thread::spawn(move || serve(listener.accept()?.0, &served));
        let file = NbdFile::start_by(nbdfuse, path, &format!("nbd+unix:///?socket={socket}"))?;
        Ok(Self { shared, file })
    }

    /// Whether it can be used.
    pub fn is_mounted(&self) -> bool {
        self.file.is_mounted()
    }

    /// From now on, requests that touch these bytes meet this fault, and no others.
    pub fn break_bytes(&self, fault: Fault, bad: Range<usize>) {
        self.shared.lock().bad = Some((fault, bad));
        self.shared.changed.notify_all();
    }

    pub fn heal(&self) {
        self.shared.lock().bad = None;
        self.shared.changed.notify_all();
    }

    /// From now on, flushes are acknowledged and leave the cache as it is; or they work again.
    pub fn ignore_flushes(&self, ignores: bool) {
        self.shared.lock().ignores_flushes = ignores;
    }

    /// From now on, the cache holds up to `len` bytes of writes.
    pub fn set_cache_limit(&self, len: usize) {
        self.shared.lock().cache_limit = len;
    }

    /// The bytes that writes did not reach, and those that they reached instead.
    pub fn spoilt(&self) -> Vec<Range<usize>> {
        self.shared.lock().spoilt.clone()
    }

    /// How many requests have met a fault so far.
    pub fn hits(&self) -> u64 {
        self.shared.lock().hits
    }

    /// What reads return at present.
    pub fn bytes(&self) -> Vec<u8> {
        self.shared.lock().now.clone()
    }

    /// The power fails. `survives` is asked for each `unit` bytes of each write since the last flush whether they
    /// reached the disk.
    pub fn cut_power(&self, unit: usize, survives: impl FnMut() -> bool) {
        self.shared.lock().lose_cache(unit, survives);
    }

    /// Ends the program that mounts it. Then the kernel answers all requests with an error, even while the disk is
    /// frozen.
    pub fn unplug(&mut self) {
        self.heal();
        self.file.nbdfuse.kill().ok();
    }

    /// Leaves an ordinary file with the same content. Nobody may have it open.
    pub fn into_file(self) -> io::Result<()> {
        let path = self.file.path.clone();
        // It is mounted over the file that is written now.
        drop(self.file);
        fs::write(path, &self.shared.lock().now)
    }
}

/// What the disk's server shares with whoever breaks the disk.
struct Shared {
    content: Mutex<Content>,
    /// A fault began or ended.
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for as long as a fault wants this request to take.
    fn hold_up(&self, request: &RequestHeader) -> MutexGuard<'_, Content> {
        let mut content = self.lock();
        content.hits += u64::from(content.fault(request).is_some());
        if let Some(Fault::Slow(time)) = content.fault(request) {
            let is_slow = |it: &mut Content| it.fault(request) == Some(Fault::Slow(time));
            let waited = self.changed.wait_timeout_while(content, time, is_slow);
            content = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let is_frozen = |it: &mut Content| it.fault(request) == Some(Fault::Freeze);
        let waited = self.changed.wait_while(content, is_frozen);
        waited.unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct Content {
    /// What reads return.
    now: Vec<u8>,
    /// What a power cut leaves for certain.
    durable: Vec<u8>,
    /// Writes since the last flush, with their offsets, in the order in which they came.
    cached: VecDeque<(usize, Vec<u8>)>,
    /// Bytes of these writes.
    cached_len: usize,
    cache_limit: usize,
    ignores_flushes: bool,
    /// Requests that touch these bytes meet this fault.
    bad: Option<(Fault, Range<usize>)>,
    hits: u64,
    /// Places of writes that were swallowed or misdirected, and where these landed.
    spoilt: Vec<Range<usize>>,
}

/// A number of bytes in memory.
pub fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The bytes that a request is about.
fn span(request: &RequestHeader) -> Range<usize> {
    let start = size(request.offset);
    start..start + size(request.length)
}

impl Content {
    fn new(len: usize) -> Self {
        Self {
            now: vec![0; len],
            durable: vec![0; len],
            cache_limit: CACHE_LEN,
            ..Self::default()
        }
    }

    /// The fault that a request meets at present.
    fn fault(&self, request: &RequestHeader) -> Option<Fault> {
        let (fault, bad) = self.bad.as_ref()?;
        let Range { start, end } = span(request);
        // A flush has no bytes of its own, and takes as long as the disk.
        let is_held_up = matches!(fault, Fault::Slow(_) | Fault::Freeze);
        let is_hit = match request.command {
            command::FLUSH => is_held_up,
            _ => start < bad.end && bad.start < end,
        };
        is_hit.then_some(*fault)
    }

    /// Carries a request out, and returns what was read; `None` if it fails.
    fn carry_out(&mut self, request: &RequestHeader, data: Vec<u8>) -> Option<Vec<u8>> {
        let Range { start, end } = span(request);
        match (request.command, self.fault(request)) {
            (_, Some(Fault::Fail)) => return None,
            (_, Some(Fault::FailEvery(nth))) if self.hits % nth == 1 % nth => return None,
            (command::READ, _) => return Some(self.now[start..end].to_vec()),
            (command::WRITE, Some(Fault::Swallow)) => self.spoilt.push(start..end),
            (command::WRITE, Some(Fault::Misdirect(by))) => {
                let at = (start + by).min(self.now.len() - data.len());
                self.spoilt.extend([start..end, at..at + data.len()]);
                self.write(at, data);
            }
            (command::WRITE, _) => self.write(start, data),
            (command::FLUSH, _) if self.ignores_flushes => {}
            (command::FLUSH, _) => self.flush(),
            // It was not offered.
            _ => return None,
        }
        Some(Vec::new())
    }

    fn write(&mut self, start: usize, data: Vec<u8>) {
        self.now[start..start + data.len()].copy_from_slice(&data);
        self.cached_len += data.len();
        self.cached.push_back((start, data));
        while self.cached_len > self.cache_limit {
            self.write_oldest();
        }
    }

    fn flush(&mut self) {
        while !self.cached.is_empty() {
            self.write_oldest();
        }
    }

    /// Makes the oldest write in the cache durable.
    fn write_oldest(&mut self) {
        if let Some((start, data)) = self.cached.pop_front() {
            self.durable[start..start + data.len()].copy_from_slice(&data);
            self.cached_len -= data.len();
        }
    }

    fn lose_cache(&mut self, unit: usize, mut survives: impl FnMut() -> bool) {
        let cached = std::mem::take(&mut self.cached);
        self.cached_len = 0;
        for (start, data) in &cached {
            for (at, piece) in (*start..).step_by(unit).zip(data.chunks(unit)) {
                if survives() {
                    self.durable[at..at + piece.len()].copy_from_slice(piece);
                }
            }
        }
        for (start, data) in &cached {
            let span = *start..start + data.len();
            self.now[span.clone()].copy_from_slice(&self.durable[span]);
        }
    }
}

/// Serves a disk to one client, one request after the other.
fn serve(mut stream: UnixStream, disk: &Shared) -> io::Result<()> {
    let len = disk.lock().now.len() as u64;
    // Version 1.14 of nbdfuse zeroes only the first 4 KiB of a range if its server does not offer to.
    let flags = transmission_flag::HAS_FLAGS
        | transmission_flag::SEND_FLUSH
        | transmission_flag::SEND_WRITE_ZEROES;
    for number in [INIT_MAGIC, OLD_STYLE_MAGIC, len] {
        stream.write_all(&number.to_be_bytes())?;
    }
    stream.write_all(&u32::from(flags).to_be_bytes())?;
    stream.write_all(&[0; 124])?;
    let format = HeaderFormat::Compact;
    loop {
        let mut header = vec![0; format.header_len()];
        stream.read_exact(&mut header)?;
        let mut request = RequestHeader::parse(format, &header)
            .map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
        if request.command == command::DISC {
            return Ok(());
        }
        let mut data = vec![0; size(request.payload_len(format))];
        stream.read_exact(&mut data)?;
        if request.command == command::WRITE_ZEROES {
            request.command = command::WRITE;
            data.resize(size(request.length), 0);
        }
        let to = ReplyTo {
            cookie: request.cookie,
            offset: request.offset,
        };
        let done = disk.hold_up(&request).carry_out(&request, data);
        let head = match done {
            Some(_) => ReplyStyle::Simple.done(to),
            None => ReplyStyle::Simple.error(to, NbdError::Io, ""),
        };
        stream.write_all(head.as_ref())?;
        stream.write_all(&done.unwrap_or_default())?;
    }
}

/// An NBD export as a file, until this is dropped. Then every operation on the file fails.
pub struct NbdFile {
    pub path: PathBuf,
    nbdfuse: Child,
}

impl NbdFile {
    /// Begins to mount the export over `path`, where a file is created.
    pub fn start(path: PathBuf, uri: &str) -> io::Result<Self> {
        Self::start_by(Command::new("nbdfuse"), path, uri)
    }

    fn start_by(mut nbdfuse: Command, path: PathBuf, uri: &str) -> io::Result<Self> {
        File::create(&path)?;
        // It reports each request that fails.
        nbdfuse.arg(&path).arg(uri).stderr(Stdio::null());
        nbdfuse.stdin(Stdio::null()).stdout(Stdio::null());
        let nbdfuse = nbdfuse.process_group(0).spawn()?;
        Ok(Self { path, nbdfuse })
    }

    /// Whether the file is the export already.
    pub fn is_mounted(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|found| found.len() > 0)
    }
}

impl Drop for NbdFile {
    fn drop(&mut self) {
        // Killed first: when its server dies, nbdfuse may leave a request unanswered for ever.
        self.nbdfuse.kill().ok();
        self.nbdfuse.wait().ok();
        system("umount --lazy", &[&self.path]).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_cut_takes_what_was_not_flushed_in_whole_units() {
        let mut disk = Content::new(4 * SECTOR_LEN);
        disk.write(0, vec![1; 2 * SECTOR_LEN]);
        disk.flush();
        disk.write(SECTOR_LEN, vec![2; 2 * SECTOR_LEN]);
        disk.write(0, vec![3; SECTOR_LEN]);
        let mut survives = [true, false, false].into_iter();
        disk.lose_cache(SECTOR_LEN, || survives.next().unwrap());
        assert!(survives.next().is_none(), "each unit was asked for");
        let left = [1, 2, 0, 0].map(|byte| [byte; SECTOR_LEN]).concat();
        assert!(disk.now == left && disk.durable == left);
        disk.lose_cache(SECTOR_LEN, || panic!("the cache is empty"));
    }

    #[test]
    fn a_full_cache_writes_its_oldest_content() {
        let mut disk = Content::new(2 * CACHE_LEN);
        disk.write(0, vec![1; CACHE_LEN]);
        assert_eq!(disk.durable[0], 0);
        disk.write(CACHE_LEN, vec![2; SECTOR_LEN]);
        disk.lose_cache(SECTOR_LEN, || false);
        assert_eq!((disk.now[0], disk.now[CACHE_LEN]), (1, 0));
    }

    /// Past bug: nbdfuse was left to make the zeroes, and replicas differed after a resync.
    #[test]
    fn the_disk_zeroes_whole_ranges_itself() {
        let disk = Shared {
            content: Mutex::new(Content::new(4 * SECTOR_LEN)),
            changed: Condvar::new(),
        };
        disk.lock().write(0, vec![1; 4 * SECTOR_LEN]);
        let (mut client, server) = UnixStream::pair().unwrap();
        for command in [command::WRITE_ZEROES, command::DISC] {
            let request = RequestHeader {
                flags: 0,
                command,
                cookie: 0,
                offset: SECTOR_LEN as u64,
                length: 2 * SECTOR_LEN as u64,
            };
            let header = request.encode_compact().unwrap();
            client.write_all(&header).unwrap();
        }
        serve(server, &disk).unwrap();
        let mut greeting = [0; 28];
        client.read_exact(&mut greeting).unwrap();
        let offered = u16::from_be_bytes([greeting[26], greeting[27]]);
        assert_ne!(offered & transmission_flag::SEND_WRITE_ZEROES, 0);
        let left = [1, 0, 0, 1].map(|byte| [byte; SECTOR_LEN]).concat();
        assert!(disk.lock().now == left);
    }
}
