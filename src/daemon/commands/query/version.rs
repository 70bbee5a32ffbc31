//! Answers the request `version`: which program runs here, and a digest of its configuration. Nodes compare their
//! digests to find out whether their configurations differ.

use replicator::meta::activity_log::SLOTS_DEFAULT;
use ring::digest::{Context, SHA256};
use twinblk_api::{ConfigDigest, VersionInfo};

use twinblk_host::config::Config;

use crate::state::daemon::Daemon;

use twinblk_host::config::canonical::Value;

/// Which program answers, and what it runs with.
pub(crate) fn version(daemon: &Daemon) -> VersionInfo {
    VersionInfo {
        program: daemon.program().to_owned(),
        version: twinblk_api::version::full().to_owned(),
        node: daemon.name().to_owned(),
        started: daemon.started(),
        config: Some(config_digest(daemon)),
    }
}

/// Digest of the configuration that this node runs with.
pub(crate) fn config_digest(daemon: &Daemon) -> ConfigDigest {
    let config = daemon.config_in_force();
    digest_of(&config, daemon.node().is_data())
}

/// Makes two digests. `cluster` covers the tables `cluster` and `node`, which the arbitrator has, too. `all` covers
/// every table, and exists only on a data node.
fn digest_of(config: &Config, is_data: bool) -> ConfigDigest {
    let tables = config.tables();
    let of = |wanted: &dyn Fn(&str) -> bool| {
        let mut context = Context::new(&SHA256);
        for table in &tables {
            if wanted(table.path.first().map_or("", String::as_str)) {
                // Leaves out defaults: another version may not know those keys yet.
                let said = table.entries.iter().filter(|entry| !entry.is_default);
                let said = said.filter(|entry| !was_default(&table.path, entry.key, &entry.value));
                let said: Vec<_> = said.map(|entry| (entry.key, &entry.value)).collect();
                context.update(format!("{:?} {said:?}\n", table.path).as_bytes());
            }
        }
        hex::encode(&context.finish().as_ref()[..8])
    };
    ConfigDigest {
        cluster: of(&|table| matches!(table, "cluster" | "node")),
        all: is_data.then(|| of(&|_| true)),
    }
}

/// Whether `value` was the key's default in an earlier version of twinblk. That version leaves it out of its digest, so
/// this one must, too. Otherwise the same files would seem to differ during an upgrade.
fn was_default(table: &[String], key: &str, value: &Value) -> bool {
    let is = |text: &str| matches!(value, Value::Text(own) if own == text);
    match key {
        "al-extents" => *value == Value::Number(SLOTS_DEFAULT.into()),
        "on-demote" => is("shutdown:1m,destroy"),
        "freeze-limit" => is("10m"),
        "schedule" => table == ["verify"] && is(""),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinblk_host::config::{FileKind, SourceFile};

    fn digest(more: &str, is_data: bool) -> ConfigDigest {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: format!(
                "config-version = 1\n[cluster]\nname = \"lab\"\n[node.a]\naddress = [\"127.0.0.1:1\"]\n\
                 [node.b]\naddress = [\"127.0.0.1:2\"]\n{more}"
            ),
        };
        digest_of(
            &twinblk_host::config::parse(&[file]).unwrap().config,
            is_data,
        )
    }

    #[test]
    fn what_means_the_same_is_the_same_and_what_does_not_is_not() {
        let own = digest("[net]\ntls = \"off\"\n", true);
        let written_otherwise = digest("# Here.\n[net]\nprotocol = 'C'\ntls = 'off'\n", true);
        assert!(!own.differs(&written_otherwise));
        let other = digest("[net]\ntls = \"off\"\ntimeout = \"4s\"\n", true);
        assert!(own.differs(&other));
    }

    /// Nodes of two versions compare their digests during an upgrade. These are the answers of 0.5.0 to `version`.
    #[test]
    fn the_same_files_have_the_digest_that_the_last_release_gives_them() {
        let dir = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/process/compatibility"
        );
        for (name, cluster, all) in [
            ("few-keys", "21ccebeef490ad94", "46b0897fd3ab8491"),
            ("default-keys", "21ccebeef490ad94", "46b0897fd3ab8491"),
            ("many-keys", "fbd19c65adaff41e", "29ee8549b61ea0e2"),
        ] {
            let path = format!("{dir}/0.5.0/{name}.toml");
            let file = SourceFile {
                kind: FileKind::Cluster,
                text: std::fs::read_to_string(&path).unwrap(),
                path,
            };
            let digest = digest_of(&twinblk_host::config::parse(&[file]).unwrap().config, true);
            assert_eq!(digest.cluster, cluster, "{name}");
            assert_eq!(digest.all.as_deref(), Some(all), "{name}");
        }
    }

    #[test]
    fn an_arbitrator_needs_only_the_nodes() {
        let own = digest("[net]\ntls = \"off\"\ntimeout = \"4s\"\n", true);
        assert!(!own.differs(&digest("[net]\ntls = \"off\"\n", false)));
        let third =
            "[node.c]\nrole = \"arbitrator\"\naddress = [\"127.0.0.1:3\"]\n[net]\ntls = \"off\"\n";
        assert!(own.differs(&digest(third, false)));
    }
}
