//! The virtio-blk protocol: the device's feature bits, its configuration space, and the parser for a guest's requests.
//!
//! A request arrives as a descriptor *chain*: a header and any write data in device-readable buffers, then any read
//! data and a status byte in device-writable buffers. [`Disk::parse`] checks it against the size of the disk, since the
//! guest is not trusted. The result is either a [`Request`] for the storage behind the device, or an immediate status.

use vm_memory::GuestMemoryMmap;

use crate::chain::Chain;
use crate::error::RingError;
use crate::message::QUEUES_MAX;
use crate::transfer::{Direction, Transfer};

/// Unit of all offsets and lengths, in bytes.
pub const SECTOR_LEN: u64 = 512;
/// Longest read or write of a [`Request`], in bytes. A guest that ignores the limits it is told may ask for more, and the
/// disk then gets several requests.
pub const REQUEST_LEN_MAX: usize = 32 << 20;
/// The number of segments in a request, and the bytes in each. With header and status, a request fits QEMU's default
/// queue without an indirect table.
pub(crate) const SEGMENT_LIMITS: (u32, u32) = (126, 256 << 10);
/// Sectors in a block of 4 KiB. A smaller write has to read its block first.
const BLOCK_SECTORS: u8 = 8;
/// Most sectors of a discard or of zeroes: 1 GiB.
const RANGE_SECTORS_MAX: u32 = 1 << 21;
/// Length of the serial number.
pub(crate) const ID_LEN: usize = 20;
pub(crate) const HEADER_LEN: usize = 16;
/// Length of the range of a discard or of zeroes.
const RANGE_LEN: usize = 16;

pub(crate) mod feature {
    const SIZE_MAX: u64 = 1 << 1;
    const SEG_MAX: u64 = 1 << 2;
    const BLK_SIZE: u64 = 1 << 6;
    pub(crate) const FLUSH: u64 = 1 << 9;
    const TOPOLOGY: u64 = 1 << 10;
    const MQ: u64 = 1 << 12;
    const DISCARD: u64 = 1 << 13;
    const WRITE_ZEROES: u64 = 1 << 14;
    /// QEMU passes it on from legacy drivers whether it was offered or not.
    const ANY_LAYOUT: u64 = 1 << 27;
    const INDIRECT_DESC: u64 = 1 << 28;
    pub(crate) const EVENT_IDX: u64 = 1 << 29;
    const VERSION_1: u64 = 1 << 32;

    /// A guest that was started with a feature needs it after an upgrade or a migration, too: never remove one.
    pub(crate) const ALL: u64 = SIZE_MAX
        | SEG_MAX
        | BLK_SIZE
        | FLUSH
        | TOPOLOGY
        | MQ
        | DISCARD
        | WRITE_ZEROES
        | ANY_LAYOUT
        | INDIRECT_DESC
        | EVENT_IDX
        | VERSION_1;
}

pub(crate) mod kind {
    pub(crate) const READ: u32 = 0;
    pub(crate) const WRITE: u32 = 1;
    pub(crate) const FLUSH: u32 = 4;
    pub(crate) const GET_ID: u32 = 8;
    pub(crate) const DISCARD: u32 = 11;
    pub(crate) const WRITE_ZEROES: u32 = 13;
}

/// The last byte of an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Status {
    Ok = 0,
    #[default]
    IoError = 1,
    Unsupported = 2,
}

/// Grants the memory that requests need.
pub trait Pool {
    /// Memory for the data of a write.
    type Buffer: AsMut<[u8]>;

    /// A buffer of exactly `len` bytes; `None` if the write has to wait.
    fn take(&mut self, len: usize) -> Option<Self::Buffer>;

    /// Whether a read of `len` bytes may begin.
    fn reserve_read(&mut self, len: usize) -> bool;
}

/// A request within the disk. Offsets and lengths are in bytes, multiples of [`SECTOR_LEN`], and no length is 0.
/// `fua`: it must be durable before it is answered, since the guest's driver does not flush.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request<B> {
    Read {
        offset: u64,
        len: usize,
    },
    /// `data` is a copy: the guest may change its pages while they are written.
    Write {
        offset: u64,
        data: B,
        fua: bool,
    },
    Flush,
    Discard {
        offset: u64,
        len: u64,
        fua: bool,
    },
    Zeroes {
        offset: u64,
        len: u64,
        may_unmap: bool,
        fua: bool,
    },
}

/// What a chain asks for.
pub(crate) enum Parsed<B> {
    Request(Request<B>),
    /// A read or write: its first part, and what is left after that.
    Transfer(Request<B>, Option<Transfer>),
    /// `GET_ID`: the guest asks for the serial number.
    Id,
    /// It is answered without the disk.
    Answer(Status),
}

/// The properties of the disk that are needed to parse a request.
#[derive(Clone, Copy)]
pub(crate) struct Disk {
    /// In bytes.
    pub(crate) len: u64,
    /// The driver has not negotiated `FLUSH`, so every write must be durable before it is answered.
    pub(crate) is_write_through: bool,
}

impl Disk {
    /// Parses the request in `chain`, and copies the data of a write into a buffer from `pool`. `None` if the pool has
    /// no memory for the request now.
    pub(crate) fn parse<P: Pool>(
        self,
        memory: &GuestMemoryMmap,
        chain: &Chain,
        pool: &mut P,
    ) -> Result<Option<Parsed<P::Buffer>>, RingError> {
        let mut header = [0; HEADER_LEN];
        chain.readable.read(memory, 0, &mut header)?;
        let (kind, sector) = (
            u32::from_le_bytes(field(&header, 0)),
            u64::from_le_bytes(field(&header, 8)),
        );
        let payload_len = chain.readable.len() - HEADER_LEN;
        // The last writable byte is the status, which is not part of the reply's data.
        let reply_len = chain
            .writable
            .len()
            .checked_sub(1)
            .ok_or(RingError::Layout)?;
        let mut transfer = |direction, len: usize| {
            let Some(offset) = self.offset_of(sector, len as u64) else {
                return Ok(Some(Parsed::Answer(Status::IoError)));
            };
            let transfer = Transfer::new(direction, offset, len);
            let first = transfer.request(memory, chain, pool)?;
            Ok(first.map(|first| Parsed::Transfer(first, transfer.rest())))
        };
        let fua = self.is_write_through;
        Ok(Some(match (kind, payload_len, reply_len) {
            (kind::READ | kind::WRITE, 0, 0) => Parsed::Answer(Status::Ok),
            (kind::READ, 0, len) => return transfer(Direction::Read, len),
            (kind::WRITE, len, 0) => return transfer(Direction::Write { fua }, len),
            (kind::READ | kind::WRITE, ..) => Parsed::Answer(Status::IoError),
            (kind::FLUSH, ..) => Parsed::Request(Request::Flush),
            (kind::GET_ID, ..) => Parsed::Id,
            (kind::DISCARD | kind::WRITE_ZEROES, RANGE_LEN, 0) => {
                let mut range = [0; RANGE_LEN];
                chain.readable.read(memory, HEADER_LEN, &mut range)?;
                self.parse_range(kind, &range)
            }
            _ => Parsed::Answer(Status::Unsupported),
        }))
    }

    /// Parses the single range of a discard or write-zeroes request: sector, number of sectors, flags.
    fn parse_range<B>(self, kind: u32, range: &[u8]) -> Parsed<B> {
        let (sectors, flags) = (
            u32::from_le_bytes(field(range, 8)),
            u32::from_le_bytes(field(range, 12)),
        );
        let (len, fua) = (u64::from(sectors) * SECTOR_LEN, self.is_write_through);
        let offset = self.offset_of(u64::from_le_bytes(field(range, 0)), len);
        // The only flag is that zeroes may be unmapped.
        match (kind, flags, offset.filter(|_| sectors <= RANGE_SECTORS_MAX)) {
            (kind::DISCARD, 1.., _) | (_, 2.., _) => Parsed::Answer(Status::Unsupported),
            (.., None) => Parsed::Answer(Status::IoError),
            _ if len == 0 => Parsed::Answer(Status::Ok),
            (kind::DISCARD, _, Some(offset)) => {
                Parsed::Request(Request::Discard { offset, len, fua })
            }
            (.., Some(offset)) => Parsed::Request(Request::Zeroes {
                offset,
                len,
                may_unmap: flags == 1,
                fua,
            }),
        }
    }

    /// The offset of `sector`, if `len` bytes from there are whole sectors of the disk.
    fn offset_of(self, sector: u64, len: u64) -> Option<u64> {
        let offset = sector.checked_mul(SECTOR_LEN)?;
        (len.is_multiple_of(SECTOR_LEN) && offset.checked_add(len)? <= self.len).then_some(offset)
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    core::array::from_fn(|nr| bytes[at + nr])
}

/// The beginning of the configuration space of a disk of `len` bytes; the rest is zeroes.
pub(crate) fn config_space(
    len: u64,
    (segments_max, segment_len_max): (u32, u32),
    has_cache: bool,
) -> Vec<u8> {
    let (geometry, alignment_offset, optimal_io, caches_writes, may_unmap) =
        ([0; 4], 0, [0; 4], u8::from(has_cache), 1);
    // The fields are those of `virtio_blk_config`, in order. A physical block has 2^3 sectors.
    let (one_range, block_exponent) = (1_u32.to_le_bytes(), 3);
    let fields: [&[u8]; 16] = [
        &(len / SECTOR_LEN).to_le_bytes(),
        &segment_len_max.to_le_bytes(),
        &segments_max.to_le_bytes(),
        &geometry,
        &SECTOR_LEN.to_le_bytes()[..4],
        &[block_exponent, alignment_offset],
        &u16::from(BLOCK_SECTORS).to_le_bytes(),
        &optimal_io,
        &[caches_writes, 0],
        &QUEUES_MAX.to_le_bytes(),
        // Discards.
        &RANGE_SECTORS_MAX.to_le_bytes(),
        &one_range,
        &u32::from(BLOCK_SECTORS).to_le_bytes(),
        // Zeroes.
        &RANGE_SECTORS_MAX.to_le_bytes(),
        &one_range,
        &[may_unmap],
    ];
    fields.concat()
}
