//! Keys that need nothing but their row.

// SPDX-License-Identifier: MIT OR Apache-2.0

use twinblk_api::Code;

use super::*;
use crate::config::{Diagnostic, FileKind, SourceFile};

fn adjusted(old: &Config, new: &Config) -> Config {
    let mut adjusted = old.clone();
    adjusted.take_live_cluster_keys(new);
    adjusted
}

fn read(text: String) -> Result<Config, Vec<Diagnostic>> {
    let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
    crate::config::parse(&[SourceFile { kind, path, text }]).map(|checked| checked.config)
}

fn with_guest(keys: &str) -> Result<Config, Vec<Diagnostic>> {
    read(format!(
        "cluster.name = 'lab'\nnode.a.address = ['10.0.0.1:1']\nnode.b.address = ['10.0.0.2:1']\n\
             [resource.r]\nvolume = [{{ id = 0, disk = '/d', meta = '/m' }}]\n\
             [resource.r.guest]\ndomain = 'web'\n{keys}"
    ))
}

#[test]
fn restart_is_dumped_with_its_guest_and_adjusted_with_its_resource() {
    let (usual, always) = (
        with_guest("").unwrap(),
        with_guest("restart = 'always'").unwrap(),
    );
    assert_eq!(with_guest("restart = 'on-failure'").unwrap(), usual);
    assert_eq!(read(always.to_toml(false)).unwrap(), always);
    assert!(!usual.to_toml(false).contains("restart"));
    assert!(usual.to_toml(true).contains("restart = \"on-failure\""));
    let (old, new) = (&usual, &always);
    assert_eq!(old.differences(new).len(), 1);
    let (old, new) = (&old.resources[0], &new.resources[0]);
    assert_eq!(new.guest.as_ref().unwrap().restart, RestartPolicy::Always);
    assert_eq!(old.with_live_values_of(new), None, "all of it is live");
}

/// A row without a field that nothing reads by hand would be in the schema only.
#[test]
fn every_row_of_the_table_of_keys_is_read() {
    for table in TABLES {
        let owner = ["node", "resource"]
            .iter()
            .any(|name| table.path.starts_with(name));
        for key in table.keys {
            let path = table.print(owner.then_some("x"), Vec::new()).path.join(".");
            let header = match (path.is_empty(), table.is_repeated) {
                (true, _) => String::new(),
                (_, true) => format!("[[{path}]]"),
                (_, false) => format!("[{path}]"),
            };
            let found = read(format!("{header}\n{} = 2001-01-01", key.name())).unwrap_err();
            let is_read = found.iter().any(|error| error.id == Code::WrongType);
            assert!(is_read, "{header} {}: {found:?}", key.name());
        }
    }
}

#[test]
fn compression_is_dumped_with_net_and_adjusted_with_the_cluster() {
    let with = |value: &str| with_guest(&format!("[net]\ncompression = '{value}'"));
    let (usual, lz4) = (with_guest("").unwrap(), with("lz4").unwrap());
    assert_eq!(with("off").unwrap(), usual);
    assert_eq!(with("zstd").unwrap_err()[0].id, Code::BadValue);
    assert_eq!(read(lz4.to_toml(false)).unwrap(), lz4);
    assert!(!usual.to_toml(false).contains("compression"));
    assert!(usual.to_toml(true).contains("compression = \"off\""));
    let (old, new) = (&usual, &lz4);
    assert_eq!(new.net.compression, Compression::Lz4);
    assert_eq!(old.differences(new).len(), 1);
    assert_eq!(adjusted(old, new), *new);
}

#[test]
fn fua_is_on_by_default() {
    let with = |value: &str| with_guest(&format!("[disk]\nfua = {value}"));
    let (usual, off) = (with_guest("").unwrap(), with("false").unwrap());
    assert_eq!(with("true").unwrap(), usual);
    with("'never'").unwrap_err();
    assert!(usual.tables().iter().all(|table| table.path != ["disk"]));
    assert_eq!(read(off.to_toml(false)).unwrap(), off);
    let (old, new) = (&usual, &off);
    assert!(old.disk.fua && !new.disk.fua);
    assert_eq!(old.differences(new).len(), 1);
    assert_eq!(adjusted(old, new), *new);
}

#[test]
fn the_timeout_scale_is_bounded_and_adjusted() {
    let usual = with_guest("").unwrap();
    let with = |value: &str| {
        let table = format!("[cluster]\ntimeout-scale = {value}");
        read(usual.to_toml(false).replace("[cluster]", &table))
    };
    assert_eq!(with("1").unwrap(), usual);
    for wrong in ["0", "11", "1.5", "'4'"] {
        with(wrong).unwrap_err();
    }
    let slow = with("4").unwrap();
    assert_eq!(read(slow.to_toml(false)).unwrap(), slow);
    let (old, new) = (&usual, &slow);
    assert_eq!((old.timeout_scale, new.timeout_scale), (1, 4));
    assert_eq!(old.differences(new).len(), 1);
    assert_eq!(adjusted(old, new), *new);
}

#[test]
fn a_restart_that_cannot_be_kept_is_refused() {
    for wrong in [
        "restart = 'yes'",
        "restart = 'always'\non-failover = 'leave'",
    ] {
        let found = with_guest(wrong).unwrap_err();
        assert!(found.iter().any(|it| it.id == Code::BadValue), "{found:?}");
    }
}
