//! Protecting a guest never leaves it less safe than it was: each row of a table happens to a plain guest and to a
//! protected one, under the real libvirt and QEMU, and one judge compares how they end.
//!
//! | file | job |
//! |---|---|
//! | [`table`] | what administrators do and suffer |
//! | [`row`] | what a row can say |
//! | [`judge`] | plays a row, and compares the two guests |
//! | [`twin`] | makes a guest, and observes it |
//! | [`site`] | the two hosts, and their failures |
//! | `profile.sh` | the functions that rows call |
//!
//! `TWINBLK_TEST_ROWS=WORDS` plays only the rows whose names contain these words; `|` separates alternatives. The rows
//! for logical volumes need a device-mapper, and are in `cargo xtask lvm guests`.

mod judge;
mod row;
mod site;
mod table;
mod twin;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;

use testkit::parallel::lock;

use self::row::Row;
use self::site::Site;
use crate::alone::qemu_guest::kernel;
use crate::support::programs::{am_root, have, now};

const PROGRAMS: [&str; 8] = [
    "libvirtd",
    "virsh",
    "virt-clone",
    "virt-xml",
    "qemu-img",
    "qemu-io",
    "mkfs.xfs",
    "setpriv",
];

/// Plays the rows on `sites` pairs of hosts at a time, and panics at the end if any has failed.
fn play(rows: Vec<Row>, sites: usize) {
    if !am_root() || !have(&PROGRAMS) || kernel().is_none() {
        return;
    }
    let (waiting, failed) = (Mutex::new(rows.iter()), Mutex::new(Vec::new()));
    let next = || lock(&waiting).next();
    let work = || {
        let (mut site, mut twins) = (None, None);
        while let Some(row) = next() {
            let began = now();
            let played = catch_unwind(AssertUnwindSafe(|| {
                let site = site.get_or_insert_with(Site::start);
                twins = judge::play(site, row, twins.take());
            }));
            eprintln!("{:5.1?} s  {}", (now() - began).as_secs_f32(), row.name);
            if played.is_err() {
                // The next row must not inherit the damage.
                let logs = site.take().map(|site| site.cluster.logs());
                eprintln!("{}", logs.unwrap_or_default());
                lock(&failed).push(row.name);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..sites {
            scope.spawn(work);
        }
    });
    let failed = lock(&failed);
    assert!(failed.is_empty(), "these rows have failed: {failed:#?}");
}

#[test]
#[ignore = "takes seven minutes: cargo xtask test never_ends_worse --ignored"]
fn a_protected_guest_never_ends_worse_than_a_plain_one() {
    let wanted = std::env::var("TWINBLK_TEST_ROWS").unwrap_or_default();
    let mut rows = table::rows();
    rows.retain(|row| wanted.split('|').any(|words| row.name.contains(words)));
    assert!(!rows.is_empty(), "no row is called `{wanted}`");
    play(rows, 3);
}

#[test]
fn a_sample_of_the_table_holds() {
    let mut rows = table::rows();
    rows.retain(|row| row.is_in_sample);
    play(rows, 1);
}
