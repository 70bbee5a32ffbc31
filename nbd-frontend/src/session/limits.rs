//! Bounds on what one connection may cost, each with its reason.

// SPDX-License-Identifier: MIT OR Apache-2.0

/// Longest data of an option that is parsed, in bytes. The longest GO that the protocol allows has 132 KiB, a
/// name and 65,535 requests for information; longer data is refused without being kept.
pub const OPTION_LEN_MAX: u32 = 256 << 10;

/// Most data, in bytes, that one handshake may send in options that are refused as too long. A client that
/// sends more only costs time.
pub const OPTION_SKIP_MAX: u32 = 8 << 20;

/// Most options in one handshake, besides [`OPTION_COUNT_PER_EXPORT`]. Real clients send four, those that test
/// servers some hundreds.
pub const OPTION_COUNT_MAX: u32 = 1024;

/// How many more options are allowed for each offered export: tools that list exports ask about every one on
/// the same connection, `qemu-nbd --list` twice.
pub const OPTION_COUNT_PER_EXPORT: u32 = 8;

/// Most requests submitted and not completed. QEMU sends 16, fio and nbdcopy 64, the kernel 128.
pub const REQUEST_COUNT_MAX: usize = 128;

/// Most payload bytes, read and written, of requests submitted and not completed. Leaves room for the largest
/// request while smaller ones are in flight.
pub const REQUEST_BYTES_MAX: u64 = 96 << 20;

/// Most extents in one chunk of a block status: at most 16 KiB. Clients ask again for the rest.
pub const STATUS_EXTENT_COUNT_MAX: usize = 1024;

/// Room in bytes that is reserved for the reply to a block status: the chunks of all three contexts fit.
pub(crate) const STATUS_REPLY_LEN_MAX: usize = 3 * (16 * STATUS_EXTENT_COUNT_MAX + 64);

/// No further request is taken while more bytes than this are emitted and not yet reported as sent, so that a
/// client that does not read its replies stalls only itself. Large enough to keep a fast socket busy while the
/// next requests are parsed.
pub const UNSENT_BYTES_MAX: usize = 8 << 20;

/// No further request is taken either while the unsent replies exceed the memory reserved for them in the buffer pool
/// by this many bytes. Replies without data reserve nothing, but still take memory. This is room for four times the
/// replies to a full queue of writes.
pub(crate) const UNRESERVED_BYTES_MAX: usize = 16 << 10;

/// Shortest write payload in bytes worth receiving straight into its buffer; shorter ones arrive
/// together with their neighbours in one receive.
pub(crate) const DIRECT_RECEIVE_LEN_MIN: usize = 64 << 10;

/// Shortest missing part of a payload, in bytes, that is worth a receive of its own.
pub(crate) const DIRECT_RECEIVE_TAIL_MIN: usize = 4 << 10;
