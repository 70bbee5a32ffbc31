//! Starts a pair of twinblk: two daemons and an arbitrator, with a resource for each protocol, and two whose
//! peer was never up.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context, Result};
use testkit::cluster::{self, A, ARBITRATOR, B, Cluster, NAMES, resource_table};

use crate::replicas::{Replicas, Setup};
use crate::systems::System;

/// The name of its system in the tables, its own name, its protocol, and whether the peer has it.
type Resource = (&'static str, &'static str, &'static str, bool);

const RESOURCES: [Resource; 7] = [
    ("twinblk C", "vol-c", "C", true),
    ("twinblk C, vhost-user", VHOST, "C", true),
    ("twinblk C, with checksums", CHECKED, "C", true),
    ("twinblk B", "vol-b", "B", true),
    ("twinblk A", "vol-a", "A", true),
    ("twinblk, one replica", "alone", "C", false),
    ("twinblk, one plain file", PLAIN, "C", false),
];

/// The resource that never gets a loop device. In memory it has the portable backend.
const PLAIN: &str = "plain";
/// The resource with an integrity map.
const CHECKED: &str = "checked";
/// The resource that is reached over vhost-user.
const VHOST: &str = "vhost";

/// The programs of one build.
#[derive(Debug)]
pub(crate) struct Build {
    programs: PathBuf,
    /// What the build is called in the tables; `None` for our own.
    label: Option<String>,
}

impl Build {
    /// Our own build, of the same profile as this benchmark: `cargo xtask bench-peers` builds both.
    pub(crate) fn own() -> Result<Self> {
        // Benchmarks are in `deps/` below the programs of their profile.
        let ours = std::env::current_exe()?;
        let profile = ours.parent().and_then(Path::parent);
        Ok(Self {
            programs: profile.context("target/PROFILE/deps/peers")?.into(),
            label: None,
        })
    }

    /// Another build, named after its directory.
    pub(crate) fn other(programs: &Path) -> Self {
        let label = programs.file_name().unwrap_or_default();
        Self {
            programs: programs.into(),
            label: Some(label.to_string_lossy().into_owned()),
        }
    }

    /// The name of a system of this build.
    pub(crate) fn name(&self, system: &str) -> String {
        match &self.label {
            None => system.to_owned(),
            Some(label) => format!("{system} ({label})"),
        }
    }
}

/// Starts the pair in the directory of `setup`, which nothing else uses.
pub(crate) fn start(setup: &Setup<'_>, build: &Build) -> Result<Vec<System>> {
    // An older build may not know their keys.
    let is_known = |it: &Resource| ![CHECKED, VHOST].contains(&it.1) || build.label.is_none();
    let resources: Vec<_> = RESOURCES.into_iter().filter(is_known).collect();
    start_with(&resources, setup, build)
}

/// Like [`start`], but only with the resource of protocol C.
pub(crate) fn start_one(setup: &Setup<'_>, build: &Build) -> Result<System> {
    let mut systems = start_with(&RESOURCES[..1], setup, build)?;
    systems.pop().context("each resource is a system")
}

/// Like [`start_one`], with `count` such resources.
pub(crate) fn start_many(count: usize, setup: &Setup<'_>, build: &Build) -> Result<Vec<System>> {
    let (system, _, protocol, has_peer) = RESOURCES[0];
    let one = |nr| (system, &*format!("vol-{nr}").leak(), protocol, has_peer);
    start_with(&Vec::from_iter((0..count).map(one)), setup, build)
}

fn start_with(resources: &[Resource], setup: &Setup<'_>, build: &Build) -> Result<Vec<System>> {
    let mut cluster = Cluster::prepare(&cluster::Setup {
        programs: build.programs.clone(),
        dir: Some(setup.dir.into()),
        keep: true,
        shields_daemons: false,
        cluster_name: "bench",
        timing: "default",
        tls: if setup.tls { "required" } else { "off" },
        disk_len: 0,
        ..cluster::Setup::default()
    })?;
    let replicas = configure(resources, setup, &cluster.config_dir(A))?;
    if setup.tls {
        cluster.make_keys()?;
    }
    for node in [A, B, ARBITRATOR] {
        cluster.start(node)?;
    }
    for &(_, resource, _, has_peer) in resources {
        for &node in if has_peer { &[A, B][..] } else { &[A] } {
            cluster.run(node, &["create-md", resource])?;
            cluster.run(node, &["up", resource])?;
        }
        cluster.run(A, &["primary", resource])?;
        if has_peer {
            cluster.run(A, &["wait-sync", resource, "--timeout", "60s"])?;
        }
    }
    let cluster = Rc::new(cluster);
    let systems = resources.iter().zip(replicas);
    Ok(systems
        .map(|(&(name, resource, _, has_peer), replicas)| {
            let sides = if has_peer { 2 } else { 1 };
            let vhost_user = resource == VHOST;
            System {
                name: build.name(name),
                own: build.label.is_none(),
                mirrors: has_peer,
                socket: match vhost_user {
                    true => cluster.run_dir(A).join(format!("vhost/{resource}.sock")),
                    false => cluster.export_socket(A, resource),
                },
                export: resource,
                vhost_user,
                images: replicas.files.clone(),
                servers: (0..sides)
                    .filter_map(|node| cluster.process_id(node))
                    .collect(),
                processes: cluster.clone(),
                _replicas: Some(replicas),
            }
        })
        .collect())
}

/// Writes the files of the resources into the directory `config`, and makes their disks.
fn configure(resources: &[Resource], setup: &Setup<'_>, config: &Path) -> Result<Vec<Replicas>> {
    let mut replicas = Vec::new();
    for &(_, resource, protocol, has_peer) in resources {
        let setup = &Setup {
            loops: setup.loops && resource != PLAIN,
            ..*setup
        };
        let disks = Replicas::make(setup, resource, if has_peer { 2 } else { 1 })?;
        let none = setup.dir.join(format!("{resource}-none.img"));
        let devices = [A, B].map(|node| disks.devices.get(node).unwrap_or(&none).clone());
        let metas = [A, B].map(|node| setup.dir.join(format!("{resource}-{}.md", NAMES[node])));
        // Under protocol A a takeover could lose acknowledged writes, so an operator must order it.
        let failover = if protocol == "A" { "manual" } else { "auto" };
        let integrity = if resource == CHECKED {
            "integrity = \"crc32c\"\n"
        } else {
            ""
        };
        let mut lines = format!("protocol = \"{protocol}\"\nfailover = \"{failover}\"\n");
        if resource == VHOST {
            lines += "vhost-user = true\n";
        }
        let text = resource_table(resource, &lines, integrity, &devices, &metas);
        std::fs::write(config.join(format!("resources.d/{resource}.toml")), text)?;
        replicas.push(disks);
    }
    Ok(replicas)
}

/// The cluster that serves a system of twinblk.
pub(crate) fn cluster(system: &System) -> Result<&Cluster> {
    system.processes.downcast_ref().context("it is not twinblk")
}

/// Round trip of 4 KiB and its acknowledgement between the two daemons in µs, as `twinadm bench net` measures
/// it.
pub(crate) fn echo_us(system: &System) -> Option<f64> {
    let words = ["bench", "net", NAMES[B], "--time", "2s"];
    let text = cluster(system).ok()?.run(A, &words).ok()?;
    let after = text.split("p50 ").nth(1)?;
    after.split_whitespace().next()?.parse().ok()
}
