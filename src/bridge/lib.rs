//! Translates NBD requests into requests of the replication engine, and the engine's results into NBD replies.
//!
//! The two sides do not know each other's types, and address data differently. An NBD client sees one volume, while the
//! engine sees all volumes of a resource as one address space, the *row*. So a read at offset 5 of a volume that starts
//! at 1 MiB becomes a read at 1 MiB + 5. The only mapping of engine errors to NBD error codes is here, too, as is
//! [`sparse`], which turns writes of zeroes into holes. The daemon and the simulator both use this module.

use nbd_frontend::{Completion, Contexts, NbdError, RequestKind};
use replicator::engine::{GuestError, GuestKind, GuestReply};
use replicator::types::{ByteLen, ByteOffset, ByteRange, DiskError, Payload};

/// How the caller has to handle an NBD request.
#[derive(Debug)]
pub enum IoRequest {
    /// Pass this to the engine.
    Engine(GuestKind),
    /// Pass this to the engine only if zeroing is faster than writing as many bytes; otherwise refuse it.
    FastZeroes {
        /// The request to write zeroes.
        kind: GuestKind,
        /// The range may become a hole.
        may_unmap: bool,
    },
    /// Reply with the status of the blocks, such as which of them are holes.
    Status(StatusQuestion),
}

/// A block status request.
#[derive(Clone, Copy, Debug)]
pub struct StatusQuestion {
    /// The bytes that are asked about, in the resource's row.
    pub range: ByteRange,
    /// The NBD metadata contexts to report.
    pub contexts: Contexts,
    /// Answer with only the first extent of each context.
    pub one: bool,
}

/// Translates an NBD request to a volume that starts at `start` in the resource's row. `freeze` makes the payload
/// of a write from its buffer.
///
/// # Panics
/// If the range of a block status overflows: a session submits none that does.
pub fn order<B>(
    kind: RequestKind<B>,
    start: ByteOffset,
    freeze: impl FnOnce(B) -> Payload,
) -> IoRequest {
    let in_row = |offset: u64| ByteOffset(start.0.saturating_add(offset));
    let kind = match kind {
        RequestKind::Read { offset, len } => GuestKind::Read {
            offset: in_row(offset),
            len: ByteLen(len.into()),
        },
        RequestKind::Write { offset, data, fua } => GuestKind::Write {
            offset: in_row(offset),
            payload: freeze(data),
            fua,
        },
        RequestKind::Flush => GuestKind::Flush,
        RequestKind::Trim { offset, len, fua } => GuestKind::Trim {
            offset: in_row(offset),
            len: ByteLen(len),
            fua,
        },
        RequestKind::WriteZeroes {
            offset,
            len,
            no_hole,
            fast,
            fua,
        } => {
            let kind = GuestKind::Zeroes {
                offset: in_row(offset),
                len: ByteLen(len),
                may_unmap: !no_hole,
                fua,
            };
            if fast {
                let may_unmap = !no_hole;
                return IoRequest::FastZeroes { kind, may_unmap };
            }
            kind
        }
        RequestKind::BlockStatus {
            offset,
            len,
            contexts,
            one,
        } => {
            let range = ByteRange::new(in_row(offset), ByteLen(len))
                .expect("the session checked the range against the size");
            return IoRequest::Status(StatusQuestion {
                range,
                contexts,
                one,
            });
        }
    };
    IoRequest::Engine(kind)
}

/// Rewrites a request so that zeroes take no disk space: a long write of only zeroes becomes a `WriteZeroes`, and every
/// `WriteZeroes` may punch a hole. Readers see the same data. The daemon uses this while `twinadm guest protect` copies
/// a thin disk, which QEMU would otherwise allocate in full.
pub fn sparse<B: AsRef<[u8]>>(mut kind: RequestKind<B>) -> RequestKind<B> {
    /// QEMU copies in units of this size. Smaller holes would only fragment the disk.
    static HOLE: [u8; 64 << 10] = [0; 64 << 10];
    match &mut kind {
        RequestKind::WriteZeroes { no_hole, .. } => *no_hole = false,
        RequestKind::Write { offset, data, fua } => {
            let data: &[u8] = data.as_ref();
            if data.len() >= HOLE.len()
                && data.chunks(HOLE.len()).all(|chunk| HOLE.starts_with(chunk))
            {
                return RequestKind::WriteZeroes {
                    offset: *offset,
                    len: data.len() as u64,
                    no_hole: false,
                    fast: false,
                    fua: *fua,
                };
            }
        }
        _ => {}
    }
    kind
}

/// Translates the engine's answer to an NBD request.
pub fn completion(result: Result<GuestReply, GuestError>) -> Completion<Payload> {
    match result {
        Ok(GuestReply::Done) => Completion::Done,
        Ok(GuestReply::Data(payload)) => Completion::Data(payload),
        Err(error) => Completion::Failed(nbd_error(error)),
    }
}

/// Of NBD's error codes QEMU's error policies distinguish only two: disk full, and any other.
fn nbd_error(error: GuestError) -> NbdError {
    match error {
        GuestError::Io(DiskError::NoSpace) => NbdError::NoSpace,
        // `NoQuorum` occurs only if the configuration prefers an error to a wait. `Forgotten` is a request whose client
        // left before it began.
        GuestError::Io(_) | GuestError::NoQuorum | GuestError::Forgotten => NbdError::Io,
        // The session checked the range against the size that the client knows, so the volume has shrunk since.
        GuestError::OutOfRange => NbdError::Invalid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_write_of_nothing_but_zeroes_becomes_a_hole() {
        let write = |len: usize, last: u8| {
            let mut data = vec![0; len];
            data[len - 1] = last;
            sparse(RequestKind::Write {
                offset: 512,
                data,
                fua: true,
            })
        };
        assert!(matches!(
            write(70_000, 0),
            RequestKind::WriteZeroes {
                offset: 512,
                len: 70_000,
                no_hole: false,
                fast: false,
                fua: true
            }
        ));
        for kept in [write(70_000, 1), write(4096, 0)] {
            assert!(matches!(kept, RequestKind::Write { .. }));
        }
    }

    #[test]
    fn a_full_disk_is_told_apart_from_a_broken_one() {
        let answer = |error| completion(Err(GuestError::Io(error)));
        assert_eq!(
            answer(DiskError::NoSpace),
            Completion::Failed(NbdError::NoSpace)
        );
        for error in [
            DiskError::Io,
            DiskError::Gone,
            DiskError::Other(5),
            DiskError::Timeout,
        ] {
            assert_eq!(answer(error), Completion::Failed(NbdError::Io));
        }
    }

    #[test]
    fn a_request_means_the_blocks_of_its_own_volume() {
        let start = ByteOffset(1 << 20);
        let in_row = |kind| match order(kind, start, Payload::from) {
            IoRequest::Engine(
                GuestKind::Read { offset, .. }
                | GuestKind::Write { offset, .. }
                | GuestKind::Trim { offset, .. }
                | GuestKind::Zeroes { offset, .. },
            ) => offset.0,
            IoRequest::Status(question) => question.range.offset().0,
            other => panic!("{other:?} has no place"),
        };
        let (offset, fua) = (5, false);
        let data = vec![0_u8];
        let contexts = Contexts::default();
        let one = false;
        for kind in [
            RequestKind::Read { offset, len: 1 },
            RequestKind::Write { offset, data, fua },
            RequestKind::Trim {
                offset,
                len: 1,
                fua,
            },
            RequestKind::WriteZeroes {
                offset,
                len: 1,
                no_hole: false,
                fast: false,
                fua,
            },
            RequestKind::BlockStatus {
                offset,
                len: 1,
                contexts,
                one,
            },
        ] {
            assert_eq!(in_row(kind), (1 << 20) + 5);
        }
    }

    #[test]
    fn zeroes_may_be_unmapped_unless_the_client_forbids_holes() {
        let kind = |no_hole, fast| {
            let zeroes = RequestKind::<Vec<u8>>::WriteZeroes {
                offset: 1,
                len: 2,
                no_hole,
                fast,
                fua: true,
            };
            order(zeroes, ByteOffset(0), Payload::from)
        };
        for no_hole in [false, true] {
            let expected = GuestKind::Zeroes {
                offset: ByteOffset(1),
                len: ByteLen(2),
                may_unmap: !no_hole,
                fua: true,
            };
            let IoRequest::Engine(plain) = kind(no_hole, false) else {
                panic!("plain zeroes need no speed");
            };
            let IoRequest::FastZeroes { kind, may_unmap } = kind(no_hole, true) else {
                panic!("fast zeroes are asked about");
            };
            assert_eq!((&plain, may_unmap), (&expected, !no_hole));
            assert_eq!(kind, expected);
        }
    }
}
