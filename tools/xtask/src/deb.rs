//! Debian packages: `twinblk` for the data hosts, `twinblk-arbitrator` for the third machine,
//! `twinblk-tools` with `twinadm` for both, and `cockpit-twinblk` with the console.
//!
//! This module fills the directories that `dpkg-deb` packs; manual pages and completions come from `twinadm`
//! itself. Nothing is stripped, so that a crash report has line numbers.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::{Outcome, Result, cockpit, copy, run, version};

/// One package.
struct Package {
    name: &'static str,
    summary: &'static str,
    /// Programs, and the directories that they are installed in.
    programs: &'static [(&'static str, &'static str)],
    /// Its service, and the command that restarts it after an upgrade.
    service: Option<(&'static str, &'static str)>,
    depends: &'static str,
    recommends: &'static str,
}

const PACKAGES: &[Package] = &[
    Package {
        name: "twinblk",
        summary: "replicated volumes for KVM guests: the daemon of a data host",
        programs: &[
            ("twinblkd", "usr/sbin"),
            // For `twinadm demo`. The arbitrator's own package would enable a service that a host must not run.
            ("twinblk-arbitrator", "usr/libexec/twinblk"),
        ],
        service: Some(("twinblkd.service", "twinadm reexec")),
        depends: "twinblk-tools",
        recommends: "lvm2, thin-provisioning-tools, libvirt-clients, qemu-utils, curl",
    },
    Package {
        name: "twinblk-arbitrator",
        summary: "replicated volumes for KVM guests: the third voter",
        programs: &[("twinblk-arbitrator", "usr/sbin")],
        service: Some((
            "twinblk-arbitrator.service",
            "systemctl try-restart twinblk-arbitrator",
        )),
        depends: "twinblk-tools",
        recommends: "curl",
    },
    Package {
        name: "twinblk-tools",
        summary: "replicated volumes for KVM guests: the command line",
        programs: &[("twinadm", "usr/bin")],
        service: None,
        depends: "",
        // Its rules of summer time are newer than the built-in ones.
        recommends: "tzdata",
    },
];

impl Package {
    fn units(&self) -> impl Iterator<Item = &'static str> {
        self.service.map(|(unit, _)| unit).into_iter()
    }
}

/// Configuration files of a package: its name, the file here, its place in `/etc`, and its mode. Once installed, they
/// belong to the administrator.
const SETTINGS: &[(&str, &str, &str, u32)] = &[
    (
        "twinblk",
        "debian/needrestart.conf",
        "etc/needrestart/conf.d/twinblk.conf",
        0o644,
    ),
    (
        "twinblk",
        "libvirt/twinblk",
        "etc/libvirt/hooks/qemu.d/twinblk",
        0o755,
    ),
];

/// Other files of a package: its name, the file here, its place, and its mode.
const FILES: &[(&str, &str, &str, u32)] = &[
    (
        "twinblk-arbitrator",
        "systemd/twinblk-sendmail.socket",
        "lib/systemd/system/twinblk-sendmail.socket",
        0o644,
    ),
    (
        "twinblk-arbitrator",
        "systemd/twinblk-sendmail@.service",
        "lib/systemd/system/twinblk-sendmail@.service",
        0o644,
    ),
    (
        "twinblk",
        "systemd/twinblk-drain.service",
        "lib/systemd/system/twinblk-drain.service",
        0o644,
    ),
    (
        "twinblk",
        "systemd/twinblk-backup@.service",
        "lib/systemd/system/twinblk-backup@.service",
        0o644,
    ),
    (
        "twinblk",
        "systemd/twinblk-backup@.timer",
        "lib/systemd/system/twinblk-backup@.timer",
        0o644,
    ),
    (
        "twinblk",
        "ocf/twinblk",
        "usr/lib/ocf/resource.d/twinblk/twinblk",
        0o755,
    ),
    (
        "twinblk",
        "ocf/pacemaker-after-twinblk.conf",
        "lib/systemd/system/resource-agents-deps.target.d/twinblk.conf",
        0o644,
    ),
    (
        "twinblk",
        "udev/61-twinblk.rules",
        "lib/udev/rules.d/61-twinblk.rules",
        0o644,
    ),
    (
        "twinblk",
        "fence/twinblk-fence",
        "usr/sbin/twinblk-fence",
        0o755,
    ),
];

/// Example configurations, by their path in `docs/examples`.
const EXAMPLES: [&str; 2] = ["twinblk.toml", "resources.d/vm-web.toml"];

/// Which programs are packed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    Release,
    /// Those that are built already, for tests.
    Debug,
    /// Cross-compiled for the third machine.
    Arm64,
}

/// Programs that are ready to be packed.
pub(crate) struct Programs {
    pub(crate) dir: PathBuf,
    /// Runs their `twinadm` on this machine.
    pub(crate) twinadm: PathBuf,
    /// As Debian names it.
    pub(crate) architecture: String,
}

impl Programs {
    fn native(dir: PathBuf) -> Result<Self> {
        Ok(Self {
            twinadm: dir.join("twinadm"),
            dir,
            architecture: architecture()?,
        })
    }
}

impl Profile {
    /// Packages for tests take the place of no others: their daemon has switches for tests.
    fn out(self) -> PathBuf {
        run::target_dir().join(match self {
            Self::Release => "deb",
            Self::Debug => "deb-debug",
            Self::Arm64 => "deb-arm64",
        })
    }
}

/// `cargo xtask deb`: builds the programs and the console, and packs them. `--debug` packs the programs that are built
/// already.
pub(crate) fn deb(arguments: &[String]) -> Outcome {
    let profile = match arguments.iter().any(|it| it == "--debug") {
        true => Profile::Debug,
        false => Profile::Release,
    };
    Ok(programs(profile)? && console(profile)?)
}

/// Makes the packages of [`PACKAGES`], which need no Node.js.
pub fn programs(profile: Profile) -> Outcome {
    let debug = profile == Profile::Debug;
    if !debug && !crate::plan::build_release()? {
        return Ok(false);
    }
    let programs =
        Programs::native(run::target_dir().join(if debug { "debug" } else { "release" }))?;
    if debug {
        return Ok(pack_programs(profile, &programs)? && check(&profile.out())?);
    }
    // Each story of the emulated machines asks for them, and compressing takes a while.
    let (stamp, commit) = (profile.out().join("commit"), version::committed());
    let file = |it: &Package| file_of(profile, it.name, &programs.architecture);
    if commit.is_some()
        && fs::read_to_string(&stamp).ok() == commit
        && PACKAGES.iter().all(|it| file(it).exists())
    {
        println!(
            "{} has the packages of this commit",
            profile.out().display()
        );
        return Ok(true);
    }
    fs::remove_file(&stamp).ok();
    Ok(pack_programs(profile, &programs)? && fs::write(stamp, commit.unwrap_or_default()).is_ok())
}

fn file_of(profile: Profile, name: &str, architecture: &str) -> PathBuf {
    let version = &*VERSION;
    profile
        .out()
        .join(format!("{name}_{version}_{architecture}.deb"))
}

pub(crate) fn pack_programs(profile: Profile, programs: &Programs) -> Outcome {
    // Data hosts are x86-64 machines.
    let is_wanted = |it: &&Package| profile != Profile::Arm64 || it.name != "twinblk";
    for package in PACKAGES.iter().filter(is_wanted) {
        let fill = |tree: &Path| lay_out(package, programs, tree);
        if !pack(profile, package.name, &programs.architecture, fill)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn console(profile: Profile) -> Outcome {
    if let Some(missing) = cockpit::missing_for_build() {
        println!("skipped: {CONSOLE} is not made: it needs {missing}");
        return Ok(true);
    }
    let fill = |tree: &Path| lay_out_console(&cockpit::dir().join("dist"), tree);
    Ok(cockpit::build()? && pack(profile, CONSOLE, "all", fill)?)
}

/// Has `fill` lay out a package in an empty directory, packs that, and prints the path of the file.
fn pack(
    profile: Profile,
    name: &str,
    architecture: &str,
    fill: impl FnOnce(&Path) -> std::io::Result<()>,
) -> Outcome {
    let tree = profile.out().join(name);
    if tree.exists() {
        fs::remove_dir_all(&tree).map_err(|error| error.to_string())?;
    }
    fill(&tree).map_err(|error| format!("{name}: {error}"))?;
    remove_earlier(&profile.out(), name).map_err(|error| format!("{name}: {error}"))?;
    let file = file_of(profile, name, architecture);
    let mut pack = Command::new("dpkg-deb");
    // Packages for tests are not kept, so packing must only be fast.
    pack.args(match profile {
        Profile::Debug => ["-Zgzip", "-z1"],
        Profile::Release | Profile::Arm64 => ["-Zxz", "-z3"],
    });
    pack.args(["--root-owner-group", "--build"]);
    let is_made = run::passes(pack.arg(&tree).arg(&file))?;
    if is_made {
        println!("{}", file.display());
    }
    Ok(is_made)
}

/// Removes the files of a package from earlier builds, so that `NAME_*.deb` names only one.
fn remove_earlier(out: &Path, name: &str) -> std::io::Result<()> {
    for entry in fs::read_dir(out)? {
        let path = entry?.path();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        if file.starts_with(&format!("{name}_")) && file.ends_with(".deb") {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

const CONSOLE: &str = "cockpit-twinblk";

const MAINTAINER: &str = "twinblk maintainers <maintainers@twinblk.invalid>";

static VERSION: LazyLock<String> = LazyLock::new(|| version::of_packages(&run::root()));

fn lay_out(package: &Package, programs: &Programs, tree: &Path) -> std::io::Result<()> {
    let from = run::root().join("tools/packaging");
    for (program, directory) in package.programs {
        put(
            &programs.dir.join(program),
            &tree.join(directory).join(program),
            0o755,
        )?;
    }
    let documents = tree.join("usr/share/doc").join(package.name);
    lay_out_licenses(&documents)?;
    if let Some((unit, again)) = package.service {
        let units = tree.join("lib/systemd/system");
        put(&from.join("systemd").join(unit), &units.join(unit), 0o644)?;
        for script in ["postinst", "prerm", "postrm"] {
            let text = fs::read_to_string(from.join("debian").join(script))?;
            let text = text.replace("@UNIT@", unit);
            let text = text.replace("@AGAIN@", again);
            write(&tree.join("DEBIAN").join(script), &text, 0o755)?;
        }
    } else {
        lay_out_help(&programs.twinadm, tree)?;
        lay_out_manual(&run::root().join("docs"), tree)?;
        let examples = documents.join("examples");
        let rules = from.join("prometheus/twinblk.rules.yml");
        put(&rules, &examples.join("twinblk.rules.yml"), 0o644)?;
        let dashboard = "twinblk.dashboard.json";
        put(
            &rules.with_file_name(dashboard),
            &examples.join(dashboard),
            0o644,
        )?;
        for example in EXAMPLES {
            let file = run::root().join("docs/examples").join(example);
            put(&file, &examples.join(example), 0o644)?;
        }
        // Editors do not create a missing directory.
        fs::create_dir_all(tree.join("etc/twinblk/resources.d"))?;
        // In this package, since both daemons need it. A trigger of Debian's systemd loads it.
        let catalogue = "systemd/twinblk.catalog";
        let place = tree.join("usr/lib/systemd/catalog/twinblk.catalog");
        put(&from.join(catalogue), &place, 0o644)?;
    }
    for (_, file, place, mode) in FILES.iter().filter(|it| it.0 == package.name) {
        put(&from.join(file), &tree.join(place), *mode)?;
    }
    let settings = SETTINGS.iter().filter(|it| it.0 == package.name);
    let mut kept = String::new();
    for (_, file, place, mode) in settings {
        put(&from.join(file), &tree.join(place), *mode)?;
        kept += &format!("/{place}\n");
    }
    if !kept.is_empty() {
        write(&tree.join("DEBIAN/conffiles"), &kept, 0o644)?;
    }
    write(
        &tree.join("DEBIAN/control"),
        &control(package, &programs.architecture, tree)?,
        0o644,
    )
}

pub(crate) fn lay_out_licenses(documents: &Path) -> std::io::Result<()> {
    let copyright = run::root().join("tools/packaging/debian/copyright");
    put(&copyright, &documents.join("copyright"), 0o644)?;
    ["LICENSE-MIT", "LICENSE-APACHE"]
        .into_iter()
        .try_for_each(|name| put(&run::root().join(name), &documents.join(name), 0o644))
}

/// The package of the console. It does not pull in Cockpit's web server: opening a port is the administrator's choice.
fn lay_out_console(page: &Path, tree: &Path) -> std::io::Result<()> {
    let installed = tree.join("usr/share/cockpit/twinblk");
    for path in copy::files(page) {
        put(&page.join(&path), &installed.join(&path), 0o644)?;
    }
    lay_out_licenses(&tree.join("usr/share/doc").join(CONSOLE))?;
    let version = &*VERSION;
    let control = format!(
        "Package: {CONSOLE}\nVersion: {version}\nArchitecture: all\nSection: admin\nPriority: optional\n\
         Maintainer: {MAINTAINER}\nInstalled-Size: {}\n\
         Depends: cockpit-system (>= 287), twinblk-tools (= {version})\nSuggests: cockpit-ws\n\
         Description: replicated volumes for KVM guests: the page for Cockpit\n \
         Shows nodes, resources and problems, and runs the daily commands.\n \
         It includes Preact and PatternFly: see licenses.txt beside the page.\n",
        kibibytes(tree)?,
    );
    write(&tree.join("DEBIAN/control"), &control, 0o644)
}

/// Adds the administrators' pages and the examples that they link to. Messages name these paths, so the pages come
/// with `twinadm`, and are not compressed.
fn lay_out_manual(docs: &Path, tree: &Path) -> std::io::Result<()> {
    let is_installed = |path: &String| match path.split_once('/') {
        Some((directory, _)) => directory == "examples",
        None => path != "console.png",
    };
    let manual = tree.join("usr/share/doc/twinblk");
    let mut paths = copy::files(docs).into_iter().filter(is_installed);
    paths.try_for_each(|path| put(&docs.join(&path), &manual.join(&path), 0o644))
}

/// Adds manual pages and completions, which `twinadm` writes itself.
fn lay_out_help(twinadm: &Path, tree: &Path) -> std::io::Result<()> {
    let said = |words: &[&str]| {
        let output = Command::new(twinadm).args(words).output()?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(std::io::Error::other(format!(
                "twinadm {} failed",
                words.join(" ")
            ))),
        }
    };
    let pages = tree.join("usr/share/man");
    fs::create_dir_all(&pages)?;
    said(&["man", &pages.display().to_string()])?;
    for page in fs::read_dir(&pages)?.flatten() {
        let (path, name) = (page.path(), page.file_name());
        let section = path
            .extension()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let directory = pages.join(format!("man{section}"));
        fs::create_dir_all(&directory)?;
        fs::rename(&path, directory.join(name))?;
    }
    let shells = [
        ("bash", "bash-completion/completions/twinadm"),
        ("zsh", "zsh/vendor-completions/_twinadm"),
        ("fish", "fish/vendor_completions.d/twinadm.fish"),
    ];
    for (shell, place) in shells {
        let text = said(&["completions", shell])?;
        write(&tree.join("usr/share").join(place), &text, 0o644)?;
    }
    Ok(())
}

fn control(package: &Package, architecture: &str, tree: &Path) -> std::io::Result<String> {
    // The version that it was linked with is the oldest one that certainly has everything.
    let libc = run::output(Command::new("getconf").arg("GNU_LIBC_VERSION"));
    let libc = libc
        .as_deref()
        .and_then(|it| it.trim().rsplit(' ').next())
        .unwrap_or("2.36")
        .to_owned();
    let version = &*VERSION;
    let own = match package.depends {
        "" => String::new(),
        name => format!(", {name} (= {version})"),
    };
    let recommends = match package.recommends {
        "" => String::new(),
        names => format!("Recommends: {names}\n"),
    };
    Ok(format!(
        "Package: {}\nVersion: {version}\nArchitecture: {architecture}\nSection: admin\nPriority: optional\n\
         Maintainer: {MAINTAINER}\nInstalled-Size: {}\n\
         Depends: libc6 (>= {libc}), libgcc-s1{own}\n{recommends}Description: {}\n \
         Mirrors block volumes between two hosts in userspace, serves them to guests over\n \
         NBD, and fails guests over when a host dies.\n",
        package.name,
        kibibytes(tree)?,
        package.summary,
    ))
}

fn architecture() -> Result<String> {
    let said = run::output(Command::new("dpkg").arg("--print-architecture"));
    let said = said.ok_or("needs dpkg: packages are made on Debian")?;
    Ok(said.trim().to_owned())
}

fn kibibytes(path: &Path) -> std::io::Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        sum += match entry.file_type()?.is_dir() {
            true => kibibytes(&entry.path())?,
            false => entry.metadata()?.len().div_ceil(1024),
        };
    }
    Ok(sum)
}

/// Checks the packages as far as that is possible without installing them: systemd must accept the units.
fn check(out: &Path) -> Outcome {
    let mut well = true;
    let mut units: Vec<PathBuf> = Vec::new();
    for package in PACKAGES {
        let units_of = out.join(package.name).join("lib/systemd/system");
        units.extend(package.units().map(|unit| units_of.join(unit)));
    }
    if run::has_program("systemd-analyze") {
        for unit in &units {
            // The units name programs where they will be installed, so they are checked with paths in the
            // package's directory.
            let text = fs::read_to_string(unit).map_err(|error| error.to_string())?;
            let tree = unit.ancestors().nth(4).unwrap_or(out).display().to_string();
            let trial = out.join(unit.file_name().unwrap_or_default());
            let text = text.replace("=/usr/sbin/", &format!("={tree}/usr/sbin/"));
            fs::write(&trial, text).map_err(|error| error.to_string())?;
            let mut verify = Command::new("systemd-analyze");
            verify
                .args(["verify", "--man=no", "--recursive-errors=no"])
                .arg(&trial);
            well &= run::passes(&mut verify)?;
        }
    }
    Ok(well)
}

pub(crate) fn put(from: &Path, to: &Path, mode: u32) -> std::io::Result<()> {
    make_parent(to)?;
    fs::copy(from, to)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode))
}

pub(crate) fn write(to: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    make_parent(to)?;
    fs::write(to, text)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode))
}

fn make_parent(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;
    use test_common::TestDir;

    /// The directory `tree` in `dir`, with the package of a data host. Its program is empty.
    fn data_host(dir: &Path) -> PathBuf {
        laid_out(&PACKAGES[0], dir)
    }

    fn laid_out(package: &Package, dir: &Path) -> PathBuf {
        let (programs, tree) = (dir.join("programs"), dir.join("tree"));
        for (program, _) in package.programs {
            write(&programs.join(program), "", 0o755).unwrap();
        }
        lay_out(package, &Programs::native(programs).unwrap(), &tree).unwrap();
        tree
    }

    /// The package's `prerm`, as dpkg runs it before a removal, with `dir` in place of `/run` and `/etc/twinblk`.
    fn remove(tree: &Path, dir: &Path, path: &str) -> std::process::Output {
        let script = fs::read_to_string(tree.join("DEBIAN/prerm")).unwrap();
        let own = format!("{}/", dir.display());
        let script = script.replace("/run/", &own).replace("/etc/twinblk/", &own);
        fs::create_dir_all(dir.join("systemd/system")).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, "prerm", "remove"]);
        shell.env_remove("DPKG_ROOT").env("PATH", path);
        shell.output().unwrap()
    }

    /// A search path on which the program `name` only writes its arguments to the file `called` in `dir`.
    fn path_with(dir: &Path, name: &str) -> String {
        let text = format!(
            "#!/bin/sh\necho \"$@\" > '{}'\n",
            dir.join("called").display()
        );
        write(&dir.join("bin").join(name), &text, 0o755).unwrap();
        format!(
            "{}:/usr/sbin:/usr/bin:/sbin:/bin",
            dir.join("bin").display()
        )
    }

    #[test]
    fn what_belongs_to_the_administrator_is_never_written_over() {
        let dir = TestDir::new("deb");
        let tree = data_host(&dir);
        let read = |name: &str| fs::read_to_string(tree.join(name)).unwrap();
        let kept = read("DEBIAN/conffiles");
        let settings = read("etc/needrestart/conf.d/twinblk.conf");
        assert_eq!(
            kept,
            "/etc/needrestart/conf.d/twinblk.conf\n/etc/libvirt/hooks/qemu.d/twinblk\n"
        );
        assert!(settings.contains("twinblkd"));
        for script in ["postinst", "prerm", "postrm"] {
            assert!(!read(&format!("DEBIAN/{script}")).contains('@'), "{script}");
        }
    }

    #[test]
    fn the_administrators_pages_are_installed_with_their_examples() {
        let dir = TestDir::new("deb-manual");
        let docs = run::root().join("docs");
        lay_out_manual(&docs, &dir).unwrap();
        let installed = |path: &str| fs::read(dir.join("usr/share/doc/twinblk").join(path)).ok();
        for path in ["guests.md", "examples/resources.d/vm-web.toml"] {
            assert_eq!(installed(path), Some(fs::read(docs.join(path)).unwrap()));
        }
        assert_eq!(installed("dev/ARCHITECTURE.md"), None);
    }

    #[test]
    fn the_console_is_where_cockpit_looks_and_brings_no_web_server() {
        let dir = TestDir::new("deb-console");
        let (page, tree) = (dir.join("dist"), dir.join("tree"));
        write(&page.join("manifest.json"), "{}", 0o600).unwrap();
        lay_out_console(&page, &tree).unwrap();
        let manifest = tree.join("usr/share/cockpit/twinblk/manifest.json");
        assert_eq!(
            manifest.metadata().unwrap().permissions().mode() & 0o777,
            0o644
        );
        let control = fs::read_to_string(tree.join("DEBIAN/control")).unwrap();
        let with_server: Vec<_> = control
            .lines()
            .filter(|it| it.contains("cockpit-ws"))
            .collect();
        assert_eq!(with_server, ["Suggests: cockpit-ws"]);
    }

    #[test]
    fn pacemaker_finds_its_agent_in_the_package_of_a_data_host() {
        let dir = TestDir::new("deb-ocf");
        let agent = data_host(&dir).join("usr/lib/ocf/resource.d/twinblk/twinblk");
        let described = run::output(Command::new(agent).arg("meta-data"));
        assert!(described.is_some_and(|it| it.contains("<resource-agent name=\"twinblk\"")));
    }

    /// dpkg leaves the hook behind at a removal and at a downgrade.
    #[test]
    fn the_hook_fails_only_when_the_daemons_program_refuses() {
        let dir = TestDir::new("deb-hook");
        let hook = data_host(&dir).join("etc/libvirt/hooks/qemu.d/twinblk");
        assert_eq!(hook.metadata().unwrap().permissions().mode() & 0o777, 0o755);
        let script = fs::read_to_string(hook).unwrap();
        let script = script.replace("/usr/sbin", &dir.display().to_string());
        let passes = |operation| {
            let words = ["-c", &script, "hook", "web", operation, "begin", "-"];
            let ran = Command::new("sh").args(words).output().unwrap();
            assert!(ran.stdout.is_empty(), "{ran:?}");
            ran.status.success()
        };
        assert!(passes("restore"), "without the program");
        for (end, allows) in [("exit 2", true), ("kill -9 $$", true), ("exit 4", false)] {
            let text = format!("#!/bin/sh\necho text; {end}\n");
            write(&dir.join("twinblkd"), &text, 0o755).unwrap();
            assert!(passes("reconnect"), "{end}");
            assert_eq!(passes("restore"), allows, "{end}");
        }
    }

    /// dpkg itself installs and removes the package, in a directory of its own.
    #[test]
    fn the_daemon_is_enabled_after_a_removal_too_unless_an_administrator_disabled_it() {
        for program in ["dpkg", "dpkg-deb", "deb-systemd-helper"] {
            if !run::has_program(program) {
                assert!(std::env::var_os("CI").is_none(), "no {program}");
                eprintln!("skipped: no {program}");
                return;
            }
        }
        let dir = TestDir::new("deb-again");
        let (root, file) = (dir.join("root"), dir.join("twinblk.deb"));
        // postinst must not create a group on this machine.
        let path = path_with(&dir, "getent");
        let mut pack = Command::new("dpkg-deb");
        pack.args(["-Znone", "--root-owner-group", "--build"]);
        run::output(pack.arg(data_host(&dir)).arg(&file)).expect("a package");
        fs::create_dir_all(root.join("var/lib/dpkg/info")).unwrap();
        fs::create_dir_all(root.join("var/lib/dpkg/updates")).unwrap();
        write(&root.join("var/lib/dpkg/status"), "", 0o644).unwrap();
        let dpkg = |order: &str, what: &Path| {
            let mut dpkg = Command::new("dpkg");
            dpkg.arg(format!("--root={}", root.display()))
                .args(["--force-script-chrootless", "--force-not-root"])
                .args(["--force-depends", "--log=/dev/null", order])
                .arg(what)
                .env("PATH", &path);
            let ran = dpkg.output().unwrap();
            assert!(ran.status.success(), "{order}: {ran:?}");
        };
        let link = root.join("etc/systemd/system/multi-user.target.wants/twinblkd.service");
        let is_enabled = || link.symlink_metadata().is_ok();
        let (install, remove, name) = ("--install", "--remove", Path::new("twinblk"));
        dpkg(install, &file);
        assert!(is_enabled(), "after the first installation");
        dpkg(remove, name);
        dpkg(install, &file);
        assert!(is_enabled(), "after a removal");
        fs::remove_file(&link).unwrap();
        dpkg(install, &file);
        dpkg(remove, name);
        dpkg(install, &file);
        assert!(!is_enabled(), "an administrator disabled it");
        dpkg("--purge", name);
        dpkg(install, &file);
        assert!(is_enabled(), "after a purge");
    }

    #[test]
    fn the_daemon_is_not_removed_while_something_uses_a_volume() {
        let dir = TestDir::new("deb-used");
        let tree = data_host(&dir);
        fs::create_dir_all(dir.join("twinblk/nbd")).unwrap();
        let path = path_with(&dir, "deb-systemd-invoke");
        let socket = dir.join("twinblk/nbd/vm-web.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let client = UnixStream::connect(&socket).unwrap();
        let served = listener.accept().unwrap();
        let refused = remove(&tree, &dir, &path);
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && said.contains("volumes: vm-web\n"),
            "{refused:?}"
        );
        assert!(!dir.join("called").exists(), "the daemon was stopped");
        drop((client, served));
        let removed = remove(&tree, &dir, &path);
        assert!(removed.status.success(), "{removed:?}");
        let called = fs::read_to_string(dir.join("called")).unwrap();
        assert_eq!(called, "stop twinblkd.service\n");
    }

    /// Story: the sockets were in a `socket-dir`, and `apt remove` took the disks away from running guests.
    #[test]
    fn the_daemon_is_not_removed_while_something_uses_a_volume_in_another_directory() {
        let dir = TestDir::new("deb-dir");
        let tree = data_host(&dir);
        let path = path_with(&dir, "deb-systemd-invoke");
        let settings = format!(
            "[nbd]\n# socket-dir = \"/srv\"\nsocket-dir = \"{}/{{node}}/\" # with room\n",
            dir.display()
        );
        fs::write(dir.join("twinblk.toml"), settings).unwrap();
        for place in ["twinblk", "kvm-a"] {
            fs::create_dir_all(dir.join(place)).unwrap();
        }
        let control = dir.join("twinblk/control.sock");
        let daemon = UnixListener::bind(&control).unwrap();
        let socket = dir.join("kvm-a/vm-web.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let _client = UnixStream::connect(&socket).unwrap();
        let _served = listener.accept().unwrap();
        let refused = remove(&tree, &dir, &path);
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && said.contains("volumes: vm-web\n"),
            "{refused:?}"
        );
        // Without a daemon this is the socket of another program.
        drop(daemon);
        fs::remove_file(control).unwrap();
        let removed = remove(&tree, &dir, &path);
        assert!(removed.status.success(), "{removed:?}");
    }

    #[test]
    fn a_removal_stops_the_arbitrator() {
        let dir = TestDir::new("deb-arbitrators");
        let tree = laid_out(&PACKAGES[1], &dir);
        let path = path_with(&dir, "deb-systemd-invoke");
        let removed = remove(&tree, &dir, &path);
        assert!(removed.status.success(), "{removed:?}");
        let called = fs::read_to_string(dir.join("called")).unwrap();
        assert_eq!(called, "stop twinblk-arbitrator.service\n");
    }

    /// Story: both addresses of an arbitrator were on one interface. Its unit kept it from finding that out, and
    /// `doctor` said that each had its own.
    #[test]
    fn an_arbitrator_may_ask_which_interfaces_have_its_addresses() {
        for unit in PACKAGES[1].units() {
            let file = run::root().join("tools/packaging/systemd").join(unit);
            let text = fs::read_to_string(file).unwrap();
            let mut lines = text.lines();
            let families = lines.find_map(|line| line.strip_prefix("RestrictAddressFamilies="));
            let mut families = families.unwrap().split(' ');
            // getifaddrs(3) needs it.
            assert!(families.any(|it| it == "AF_NETLINK"), "{unit}");
        }
    }

    /// Both daemons have their sockets in `/run/twinblk`, and a machine may have both packages.
    /// The units that systemd stops only after `unit`, by the files of this project alone.
    fn outlasting(unit: &str) -> Vec<String> {
        let units = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/systemd");
        let text = fs::read_to_string(units.join(unit)).unwrap_or_default();
        let lists = text.lines().filter_map(|it| it.strip_prefix("After="));
        (lists.flat_map(str::split_whitespace))
            .flat_map(|it| outlasting(it).into_iter().chain([it.to_owned()]))
            .collect()
    }

    #[test]
    fn a_shutdown_stops_disks_network_and_libvirt_after_the_drain_and_the_daemon() {
        let needed = [
            "blk-availability.service",
            "lvm2-monitor.service",
            "dm-event.service",
            "multipathd.service",
            "open-iscsi.service",
            "cryptsetup.target",
            "local-fs.target",
            "network.target",
            "libvirtd.service",
            "virtlogd.service",
            "virtlockd.service",
            "systemd-machined.service",
        ];
        for unit in ["twinblk-drain.service", "twinblkd.service"] {
            let later = outlasting(unit);
            let missing = needed
                .iter()
                .find(|name| !later.iter().any(|it| it == *name));
            assert_eq!(missing, None, "{unit}");
        }
    }

    #[test]
    fn no_unit_removes_the_directory_with_the_sockets_of_the_other() {
        for (unit, _) in PACKAGES.iter().filter_map(|it| it.service) {
            let file = run::root().join("tools/packaging/systemd").join(unit);
            let text = fs::read_to_string(file).unwrap();
            let keeps = text
                .lines()
                .any(|line| line == "RuntimeDirectoryPreserve=yes");
            assert!(keeps, "{unit}");
        }
    }
}
