//! Starts a pair of twinblk: two daemons and an arbitrator, with a resource for each protocol, and two whose
//! peer was never up.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result, bail};

use crate::replicas::{Replicas, Setup};
use crate::systems::{Children, System, free_port};

/// The name of its system in the tables, its own name, its protocol, and whether the peer has it.
type Resource = (&'static str, &'static str, &'static str, bool);

const RESOURCES: [Resource; 6] = [
    ("twinblk C", "vol-c", "C", true),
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

    fn program(&self, name: &str) -> Result<Command> {
        let path = self.programs.join(name);
        if !path.exists() {
            let path = path.display();
            bail!(
                "{path} is not there: `cargo xtask bench-peers` builds ours, `cargo build --release` others"
            );
        }
        Ok(Command::new(path))
    }
}

/// Starts the pair in the directory of `setup`, which nothing else uses.
pub(crate) fn start(setup: &Setup<'_>, build: &Build) -> Result<Vec<System>> {
    // An older build may not know the key.
    let is_known = |it: &Resource| it.1 != CHECKED || build.label.is_none();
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
    let dir = setup.dir;
    let config = dir.join("etc");
    let replicas = configure(resources, setup, &config)?;
    let (children, pids) = start_programs(build, setup, &config)?;
    let adm = |node: &str, verb: &[&str]| twinadm(build, dir, &config, node, verb);
    for &(_, resource, _, has_peer) in resources {
        for node in if has_peer { &["a", "b"][..] } else { &["a"] } {
            adm(node, &["create-md", resource])?;
            adm(node, &["up", resource])?;
        }
        adm("a", &["primary", resource])?;
        if has_peer {
            adm("a", &["wait-sync", resource, "--timeout", "60s"])?;
        }
    }
    let children = Rc::new(children);
    let systems = resources.iter().zip(replicas);
    Ok(systems
        .map(|(&(name, resource, _, has_peer), replicas)| {
            let sides = if has_peer { 2 } else { 1 };
            System {
                name: build.name(name),
                own: build.label.is_none(),
                mirrors: has_peer,
                socket: dir.join(format!("a/run/nbd/{resource}.sock")),
                export: resource,
                images: replicas.files.clone(),
                servers: pids[..sides].to_vec(),
                _children: Rc::clone(&children),
                _replicas: Some(replicas),
            }
        })
        .collect())
}

/// Writes the files of the cluster and of its resources into the directory `config`, and makes their disks.
fn configure(resources: &[Resource], setup: &Setup<'_>, config: &Path) -> Result<Vec<Replicas>> {
    std::fs::create_dir_all(config.join("resources.d"))?;
    let [a, b, arb] = [free_port()?, free_port()?, free_port()?];
    let tls = if setup.tls { "required" } else { "off" };
    let cluster = format!(
        "config-version = 1\n[cluster]\nname = \"bench\"\n\
         [node.a]\naddress = [\"127.0.0.1:{a}\"]\n[node.b]\naddress = [\"127.0.0.1:{b}\"]\n\
         [node.arb]\nrole = \"arbitrator\"\naddress = [\"127.0.0.1:{arb}\"]\n\
         [net]\ntls = \"{tls}\"\n[metrics]\nlisten = \"\"\n"
    );
    std::fs::write(config.join("twinblk.toml"), cluster)?;
    let mut replicas = Vec::new();
    for &(_, resource, protocol, has_peer) in resources {
        let setup = &Setup {
            loops: setup.loops && resource != PLAIN,
            ..*setup
        };
        let disks = Replicas::make(setup, resource, if has_peer { 2 } else { 1 })?;
        let disk_a = disks.devices[0].display();
        let none = setup.dir.join(format!("{resource}-none.img"));
        let disk_b = disks.devices.get(1).unwrap_or(&none).display();
        // Under protocol A a takeover could lose acknowledged writes, so an operator must order it.
        let failover = if protocol == "A" { "manual" } else { "auto" };
        let integrity = if resource == CHECKED {
            "integrity = \"crc32c\"\n"
        } else {
            ""
        };
        let text = format!(
            "[resource.{resource}]\nprotocol = \"{protocol}\"\nfailover = \"{failover}\"\n\
             [[resource.{resource}.volume]]\nid = 0\n{integrity}\
             disk = {{ a = \"{disk_a}\", b = \"{disk_b}\" }}\n\
             meta = {{ a = \"{0}/{resource}-a.md\", b = \"{0}/{resource}-b.md\" }}\n",
            setup.dir.display()
        );
        std::fs::write(config.join(format!("resources.d/{resource}.toml")), text)?;
        replicas.push(disks);
    }
    Ok(replicas)
}

/// Starts both daemons and the arbitrator. Returns them, and their process ids in this order.
fn start_programs(build: &Build, setup: &Setup<'_>, config: &Path) -> Result<(Children, Vec<u32>)> {
    let dir = setup.dir;
    let with_keys = |node: &str, verb: &str, what: &str| {
        let state_dir = dir.join(node).join("state").display().to_string();
        let words = [verb, what, "--state-dir", &state_dir];
        twinadm(build, dir, config, node, &words)
    };
    let tokens = match setup.tls {
        true => with_keys("a", "init", "bench")?,
        false => String::new(),
    };
    let mut tokens = tokens.lines();
    let mut children = Children::default();
    let programs = [
        ("a", "twinblkd"),
        ("b", "twinblkd"),
        ("arb", "twinblk-arbitrator"),
    ];
    let mut pids = Vec::new();
    for (node, program) in programs {
        // The others get their keys from the first node's daemon, which runs by then.
        if node != "a"
            && let Some(token) = tokens.next()
        {
            with_keys(node, "join", token)?;
        }
        let mut command = build.program(program)?;
        command.arg("--config").arg(config).args(["--node", node]);
        command.arg("--state-dir").arg(dir.join(node).join("state"));
        command.arg("--run-dir").arg(dir.join(node).join("run"));
        command.stderr(File::create(dir.join(format!("{node}.log")))?);
        pids.push(children.start(&mut command)?);
    }
    Ok((children, pids))
}

/// Round trip of 4 KiB and its acknowledgement between the two daemons in µs, as `twinadm bench net` measures
/// it.
pub(crate) fn echo_us(dir: &Path) -> Option<f64> {
    let build = Build::own().ok()?;
    let output = build
        .program("twinadm")
        .ok()?
        .arg("--run-dir")
        .arg(dir.join("a/run"))
        .args(["bench", "net", "b", "--time", "2s"])
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let after = text.split("p50 ").nth(1)?;
    after.split_whitespace().next()?.parse().ok()
}

/// Runs `twinadm` on the first node of the pair in `dir`.
pub(crate) fn order(build: &Build, dir: &Path, verb: &[&str]) -> Result<()> {
    twinadm(build, dir, &dir.join("etc"), "a", verb).map(drop)
}

/// Runs `twinadm`, and returns what it printed.
fn twinadm(build: &Build, dir: &Path, config: &Path, node: &str, verb: &[&str]) -> Result<String> {
    let output = build
        .program("twinadm")?
        .arg("--config")
        .arg(config)
        .args(["--node", node, "--run-dir"])
        .arg(dir.join(node).join("run"))
        .args(verb)
        .output()?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr).into_owned();
        bail!("twinadm {verb:?}: {why}");
    }
    Ok(String::from_utf8(output.stdout)?)
}
