//! Unit tests of the encoding of the datagrams that carry heartbeats (*beacons*) and votes between nodes: round trips,
//! the frozen byte layout, unknown parts and versions, damaged bytes, and the packing of many messages (*parts*) into
//! few datagrams.

use proptest::prelude::*;
use replicator::types::{NodeId, VoterId};

use super::*;
use crate::controller::tests::fixtures::{ballot, founded};

fn header() -> Header {
    Header {
        version: Versions::OURS.newest,
        speaks: Versions::OURS,
        cluster: 0x1122_3344_5566_7788,
        from: NodeId::A,
        to: NodeId::ARBITRATOR,
        boot_id: 0xb007,
        voter: VoterId(0x01d),
        incarnation: 5,
        seq: 9,
    }
}

fn entry(resource: u64) -> BeaconEntry {
    BeaconEntry {
        resource: ResourceId(resource),
        view: ViewNumber(3),
        up: true,
        active: true,
        attached: true,
        eligible: true,
        kept: true,
        cache_lost: false,
        blank: false,
        handed_over: resource.is_multiple_of(2),
        size_blocks: 256,
    }
}

fn one_of_each() -> Vec<Part> {
    let resource = ResourceId(77);
    let ballot = ballot(2, 1);
    vec![
        Part::Beacon {
            sent: Instant(1_000),
            relied_on_ms: 900,
            entries: vec![entry(77), entry(78)],
        },
        Part::BeaconAck {
            sent: Instant(1_000),
            incarnation: 4,
            granted: vec![(resource, ViewNumber(3))],
            refused: vec![(ResourceId(78), ViewNumber(4))],
        },
        Part::Prepare { resource, ballot },
        Part::Promise {
            resource,
            ballot,
            accepted: Some((ballot, founded())),
        },
        Part::Promise {
            resource,
            ballot,
            accepted: None,
        },
        Part::Nack {
            resource,
            ballot,
            promised: ballot,
        },
        Part::Accept {
            resource,
            ballot,
            view: founded(),
        },
        Part::Accepted { resource, ballot },
        Part::Learned {
            resource,
            view: founded(),
        },
    ]
}

#[test]
fn every_part_reads_back_as_it_was_sent() {
    let datagram = Datagram {
        header: header(),
        parts: one_of_each(),
    };
    assert_eq!(Datagram::decode(&datagram.encode()), Ok(datagram));
}

/// Older versions know no flag for it, and refuse a datagram with an unknown one.
#[test]
fn a_missing_disk_that_lost_its_cache_takes_no_new_flag() {
    let entries = [false, true].map(|cache_lost| BeaconEntry {
        attached: false,
        eligible: false,
        kept: false,
        cache_lost,
        ..entry(77)
    });
    let beacon = Part::Beacon {
        sent: Instant(1_000),
        relied_on_ms: 900,
        entries: entries.to_vec(),
    };
    let datagram = of(vec![beacon]);
    assert_eq!(Datagram::decode(&datagram.encode()), Ok(datagram));
}

/// The layout is a promise to every other version: a change here needs a new version.
#[test]
fn the_layout_is_frozen() {
    let bytes = of(one_of_each()).encode();
    assert_eq!(&bytes[..9], b"TBKC\x03\x00\x02\x03\x03");
    assert_eq!(bytes.len(), GOLDEN_LEN);
    assert_eq!(crc32c::crc32c(&bytes), GOLDEN_CRC);
    let prepare = Part::Prepare {
        resource: ResourceId(77),
        ballot: ballot(2, 1),
    };
    let bytes = of(vec![prepare]).encode();
    let golden = b"\x03\x11\0\x4d\0\0\0\0\0\0\0\x02\0\0\0\x01\x01\0\0\0";
    assert_eq!(&bytes[HEADER_LEN..], golden);
}

const GOLDEN_LEN: usize = 679;
const GOLDEN_CRC: u32 = 148_401_610;

fn of(parts: Vec<Part>) -> Datagram {
    let header = header();
    Datagram { header, parts }
}

/// The datagram's bytes with one more part before part number `index`.
fn with_unknown(datagram: &Datagram, index: usize, kind: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = datagram.encode();
    let before: usize = datagram.parts[..index].iter().map(Part::len).sum();
    let len = u16::try_from(body.len()).unwrap().to_le_bytes();
    let part = [&[kind], &len[..], body].concat();
    let at = HEADER_LEN + before;
    bytes.splice(at..at, part);
    put_checksum(&mut bytes);
    bytes
}

#[test]
fn a_report_of_health_is_frozen_and_one_that_is_not_understood_costs_no_beacon() {
    use replicator::types::Ailment;
    let health = |store, replicas| of(vec![Part::Health(Health { store, replicas })]);
    let full = (ResourceId(77), Ailment::Full);
    let datagram = health(Some(Ailment::Hangs), vec![full]);
    let bytes = datagram.encode();
    assert_eq!(
        &bytes[HEADER_LEN..],
        b"\x80\x0a\0\x01\x4d\0\0\0\0\0\0\0\x02"
    );
    assert_eq!(Datagram::decode(&bytes), Ok(datagram));

    let many = health(None, vec![full; 4096]).encode();
    assert_eq!(Datagram::decode(&many), Ok(health(None, vec![full; 32])));
    let newer = with_unknown(&of(Vec::new()), 0, HEALTH, &[9]);
    assert_eq!(
        Datagram::decode(&newer),
        Ok(health(Some(Ailment::Fails), Vec::new()))
    );
    let beacons = of(one_of_each());
    let cut_short = with_unknown(&beacons, 1, HEALTH, &[0, 1, 2]);
    assert_eq!(Datagram::decode(&cut_short), Ok(beacons));
}

/// It could be about promises.
#[test]
fn an_unknown_part_that_must_not_be_skipped_refuses_the_datagram() {
    let datagram = of(one_of_each());
    for kind in [0, 9, SKIPPABLE - 1] {
        for index in [0, datagram.parts.len()] {
            let bytes = with_unknown(&datagram, index, kind, b"vote");
            let value = u64::from(kind);
            let refusal = CodecError::Value {
                field: "part",
                value,
            };
            assert_eq!(Datagram::decode(&bytes), Err(refusal));
        }
    }
}

#[test]
fn a_known_part_with_more_in_it_is_refused() {
    let mut bytes = of(vec![Part::Learned {
        resource: ResourceId(77),
        view: founded(),
    }])
    .encode();
    bytes[HEADER_LEN + 1] += 1;
    bytes.push(0);
    put_checksum(&mut bytes);
    assert_eq!(Datagram::decode(&bytes), Err(CodecError::Trailing(1)));
}

#[test]
fn another_version_is_named_whatever_follows_it() {
    let mut datagram = of(Vec::new());
    datagram.header.version = Versions::OURS.newest + 1;
    let mut bytes = datagram.encode();
    bytes.extend_from_slice(b"what only it knows");
    put_checksum(&mut bytes);
    let refusal = CodecError::Version(datagram.header.version);
    assert_eq!(Datagram::decode(&bytes), Err(refusal));
    assert_eq!(Header::decode(&bytes), Ok(datagram.header));
}

#[test]
fn what_a_version_cannot_say_is_not_said() {
    let mut datagram = of(one_of_each());
    datagram.header.version = Versions::OURS.oldest - 1;
    assert_eq!(datagram.encode().len(), HEADER_LEN);
}

#[test]
fn any_damage_is_noticed() {
    let bytes = Datagram {
        header: header(),
        parts: one_of_each(),
    }
    .encode();
    for index in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[index] ^= 0x10;
        assert!(Datagram::decode(&damaged).is_err(), "byte {index}");
        assert!(Datagram::decode(&bytes[..index]).is_err(), "length {index}");
    }
}

#[test]
fn numbers_whose_successors_could_overflow_are_refused() {
    let refusal = |part: Part| {
        let datagram = Datagram {
            header: header(),
            parts: vec![part],
        };
        match Datagram::decode(&datagram.encode()) {
            Err(CodecError::Value { field, .. }) => Some(field),
            Ok(_) => None,
            other => panic!("{other:?}"),
        }
    };
    let resource = ResourceId(77);
    let parts = |number: ViewNumber, round: u32| {
        let view = View {
            number,
            ..founded()
        };
        let ballot = ballot(round, 1);
        let low = crate::controller::tests::fixtures::ballot(1, 1);
        let of_views = vec![
            Part::Beacon {
                sent: Instant(1),
                relied_on_ms: 900,
                entries: vec![BeaconEntry {
                    view: number,
                    ..entry(77)
                }],
            },
            Part::BeaconAck {
                sent: Instant(1),
                incarnation: 4,
                granted: vec![(resource, number)],
                refused: vec![],
            },
            Part::BeaconAck {
                sent: Instant(1),
                incarnation: 4,
                granted: vec![],
                refused: vec![(resource, number)],
            },
            Part::Promise {
                resource,
                ballot: low,
                accepted: Some((low, view)),
            },
            Part::Accept {
                resource,
                ballot: low,
                view,
            },
            Part::Learned { resource, view },
        ];
        let of_rounds = vec![
            Part::Prepare { resource, ballot },
            Part::Promise {
                resource,
                ballot: low,
                accepted: Some((ballot, founded())),
            },
            Part::Nack {
                resource,
                ballot: low,
                promised: ballot,
            },
            Part::Accept {
                resource,
                ballot,
                view: founded(),
            },
            Part::Accepted { resource, ballot },
        ];
        (of_views, of_rounds)
    };
    let (views, rounds) = parts(ViewNumber::MAX, Ballot::ROUND_MAX);
    assert!(
        views
            .into_iter()
            .chain(rounds)
            .all(|part| refusal(part).is_none())
    );
    for (number, round) in [
        (ViewNumber::MAX.0 + 1, Ballot::ROUND_MAX + 1),
        (u64::MAX, u32::MAX),
    ] {
        let (views, rounds) = parts(ViewNumber(number), round);
        for part in views {
            let field = refusal(part.clone());
            assert!(matches!(field, Some("view" | "view number")), "{part:?}");
        }
        for part in rounds {
            assert_eq!(refusal(part.clone()), Some("round"), "{part:?}");
        }
    }
    let none = View {
        number: ViewNumber::NONE,
        ..founded()
    };
    let learned = Part::Learned {
        resource,
        view: none,
    };
    assert_eq!(refusal(learned), Some("view number"));
}

#[test]
fn two_hundred_resources_fit_few_datagrams() {
    let entries: Vec<_> = (0..200).map(entry).collect();
    let parts = entries
        .chunks(BEACON_ENTRIES_MAX)
        .map(|chunk| Part::Beacon {
            sent: Instant(1),
            relied_on_ms: 900,
            entries: chunk.to_vec(),
        });
    let packets = pack(parts.collect());
    assert_eq!(packets.len(), 5);
    let accepts = (0..200).map(|resource| Part::Accept {
        resource: ResourceId(resource),
        ballot: ballot(1, 0),
        view: founded(),
    });
    let packets = pack(accepts.collect());
    assert_eq!(packets.iter().map(Vec::len).sum::<usize>(), 200);
    for parts in packets.iter().cloned() {
        let datagram = Datagram {
            header: header(),
            parts,
        };
        assert!(datagram.encode().len() <= DATAGRAM_LEN_MAX);
    }
    assert!(packets.len() <= 29, "{}", packets.len());
}

proptest! {
    /// Parts that a later version adds for nodes that know them change nothing for the others.
    #[test]
    fn unknown_parts_that_may_be_skipped_change_nothing(
        kind in HEALTH + 1..=u8::MAX,
        index in 0..=one_of_each().len(),
        body in proptest::collection::vec(any::<u8>(), 0..400),
    ) {
        let datagram = of(one_of_each());
        let bytes = with_unknown(&datagram, index, kind, &body);
        assert_eq!(Datagram::decode(&bytes), Ok(datagram));
    }

    #[test]
    fn bytes_off_the_network_never_panic(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..300),
    ) {
        assert!(Datagram::decode(&bytes).is_err());
        // The same bytes behind a valid header and checksum, so that the parts are reached.
        if bytes.len() > HEADER_LEN {
            let header = of(Vec::new()).encode();
            bytes[..HEADER_LEN].copy_from_slice(&header);
            put_checksum(&mut bytes);
            if let Ok(datagram) = Datagram::decode(&bytes) {
                assert_eq!(Datagram::decode(&datagram.encode()), Ok(datagram));
            }
        }
    }
}
