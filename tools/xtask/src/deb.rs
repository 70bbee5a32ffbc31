//! Debian packages: `twinblk` for the data hosts, `twinblk-arbitrator` for the third machine,
//! `twinblk-tools` with `twinadm` for both, and `cockpit-twinblk` with the console.
//!
//! This module fills the directories that `dpkg-deb` packs; manual pages and completions come from `twinadm`
//! itself. Nothing is stripped, so that a crash report has line numbers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, ensure};

use crate::synopsis::has_flag;
use crate::{Outcome, Result, cockpit, copy, files, plan, run, version};

/// One package.
struct Package {
    name: &'static str,
    summary: &'static str,
    /// Programs, and the directories that they are installed in.
    programs: &'static [(&'static str, &'static str)],
    /// Its service, and the command that restarts it after an upgrade.
    service: Option<(&'static str, &'static str)>,
    /// Files of `tools/packaging`, and their places. A place that ends with a slash is a directory. Once installed, files in
    /// `/etc` belong to the administrator.
    files: &'static [(&'static str, &'static str)],
    recommends: &'static str,
}

const UNITS: &str = "lib/systemd/system/";
const EXAMPLES: &str = "usr/share/doc/twinblk-tools/examples/";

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
        files: &[
            (
                "debian/needrestart.conf",
                "etc/needrestart/conf.d/twinblk.conf",
            ),
            ("libvirt/twinblk", "etc/libvirt/hooks/qemu.d/"),
            ("systemd/twinblkd.service", UNITS),
            ("systemd/twinblk-drain.service", UNITS),
            ("systemd/twinblk-backup@.service", UNITS),
            ("systemd/twinblk-backup@.timer", UNITS),
            ("ocf/twinblk", "usr/lib/ocf/resource.d/twinblk/"),
            (
                "ocf/pacemaker-after-twinblk.conf",
                "lib/systemd/system/resource-agents-deps.target.d/twinblk.conf",
            ),
            ("udev/61-twinblk.rules", "lib/udev/rules.d/"),
            ("fence/twinblk-fence", "usr/sbin/"),
            ("offsite/offsite-restic", "usr/libexec/twinblk/"),
            ("offsite/offsite-rsync", "usr/libexec/twinblk/"),
        ],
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
        files: &[
            ("systemd/twinblk-arbitrator.service", UNITS),
            ("systemd/twinblk-sendmail.socket", UNITS),
            ("systemd/twinblk-sendmail@.service", UNITS),
        ],
        recommends: "curl",
    },
    Package {
        name: "twinblk-tools",
        summary: "replicated volumes for KVM guests: the command line",
        programs: &[("twinadm", "usr/bin")],
        service: None,
        files: &[
            ("prometheus/twinblk.rules.yml", EXAMPLES),
            ("prometheus/twinblk.dashboard.json", EXAMPLES),
            // In this package, since both daemons need it. A trigger of Debian's systemd loads it.
            ("systemd/twinblk.catalog", "usr/lib/systemd/catalog/"),
        ],
        // Its rules of summer time are newer than the built-in ones.
        recommends: "tzdata",
    },
];

/// Which programs are packed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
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
        let said = run::tool("dpkg --print-architecture", &[]).context("packages need Debian")?;
        Ok(Self {
            twinadm: dir.join("twinadm"),
            dir,
            architecture: said.trim().to_owned(),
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
    let profile = match has_flag(arguments, "--debug") {
        true => Profile::Debug,
        false => Profile::Release,
    };
    if profile == Profile::Debug {
        pack_programs(profile, &Programs::native(run::target_dir().join("debug"))?)?;
        check(&profile.out())?;
    } else {
        release()?;
    }
    if let Some(missing) = cockpit::missing_for_build() {
        println!("skipped: {CONSOLE} is not made: it needs {missing}");
        return Ok(true);
    }
    ensure!(cockpit::build()?, "the console cannot be built");
    let fill = |tree: &Path| lay_out_console(&cockpit::dir().join("dist"), tree);
    pack(profile, CONSOLE, "all", fill).map(|()| true)
}

/// Makes the packages of [`PACKAGES`], which need no Node.js, and returns their directory.
pub fn release() -> Result<PathBuf> {
    let (programs, out) = (
        Programs::native(plan::build_release()?)?,
        Profile::Release.out(),
    );
    // Each story of the emulated machines asks for them, and compressing takes a while.
    let (stamp, commit) = (out.join("commit"), version::committed());
    let exists = |package: &Package| file_of(&out, package.name, &programs.architecture).exists();
    if commit.is_some() && files::text(&stamp).ok() == commit && PACKAGES.iter().all(exists) {
        println!("{} has the packages of this commit", out.display());
        return Ok(out);
    }
    files::remove(&stamp)?;
    pack_programs(Profile::Release, &programs)?;
    files::write(stamp, commit.unwrap_or_default()).map(|()| out)
}

fn file_of(out: &Path, name: &str, architecture: &str) -> PathBuf {
    out.join(format!("{name}_{}_{architecture}.deb", *VERSION))
}

pub(crate) fn pack_programs(profile: Profile, programs: &Programs) -> Result<()> {
    // Data hosts are x86-64 machines.
    let is_wanted = |it: &&Package| profile != Profile::Arm64 || it.name != "twinblk";
    for package in PACKAGES.iter().filter(is_wanted) {
        let fill = |tree: &Path| lay_out(package, programs, tree);
        pack(profile, package.name, &programs.architecture, fill)?;
    }
    Ok(())
}

/// Has `fill` lay out a package in an empty directory, packs that, and prints the path of the file.
fn pack(
    profile: Profile,
    name: &str,
    architecture: &str,
    fill: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let out = profile.out();
    let (tree, file) = (out.join(name), file_of(&out, name, architecture));
    files::remove(&tree)?;
    fill(&tree)?;
    // `NAME_*.deb` has to name only one file.
    for earlier in files::list(&out, &format!("{name}_"), ".deb") {
        files::remove(&earlier)?;
    }
    // Packages for tests are not kept, so packing must only be fast.
    let line = match profile {
        Profile::Debug => "dpkg-deb -Zgzip -z1",
        Profile::Release | Profile::Arm64 => "dpkg-deb -Zxz -z3",
    };
    archive(line, &tree, &file)?;
    println!("{}", file.display());
    Ok(())
}

/// Directories and manual pages have the modes of the builder's umask, which `dpkg-deb` would refuse or pass on.
fn archive(dpkg_deb: &str, tree: &Path, file: &Path) -> Result<()> {
    run::tool("chmod -R u=rwX,go=rX", &[&tree])?;
    run::tool(dpkg_deb, &[&"--root-owner-group", &"--build", &tree, &file]).map(drop)
}

const CONSOLE: &str = "cockpit-twinblk";

const MAINTAINER: &str = "twinblk maintainers <maintainers@twinblk.invalid>";

static VERSION: LazyLock<String> = LazyLock::new(|| version::of_packages(&run::root()));

fn lay_out(package: &Package, programs: &Programs, tree: &Path) -> Result<()> {
    let [from, docs] = ["tools/packaging", "docs"].map(|dir| run::root().join(dir));
    for (name, dir) in package.programs {
        files::copy(programs.dir.join(name), tree.join(dir).join(name))?;
    }
    let mut kept = String::new();
    for (file, place) in package.files {
        let name = place.ends_with('/').then(|| files::name(file.as_ref()));
        let place = format!("{place}{}", name.unwrap_or_default());
        files::copy(from.join(file), tree.join(&place))?;
        kept.extend(place.starts_with("etc/").then(|| format!("/{place}\n")));
    }
    if !kept.is_empty() {
        files::install(tree.join("DEBIAN/conffiles"), kept)?;
    }
    // The version that it was linked with is the oldest one that certainly has everything.
    let libc = run::tool("getconf GNU_LIBC_VERSION", &[]).unwrap_or_default();
    let libc = libc.split_whitespace().last().unwrap_or("2.36");
    let mut fields = format!("Depends: libc6 (>= {libc}), libgcc-s1");
    if let Some((unit, again)) = package.service {
        fields += &format!(", twinblk-tools (= {})", *VERSION);
        for script in ["postinst", "prerm", "postrm"] {
            let text = files::text(from.join("debian").join(script))?;
            let text = text.replace("@UNIT@", unit).replace("@AGAIN@", again);
            files::install(tree.join("DEBIAN").join(script), text)?;
        }
    } else {
        lay_out_help(&programs.twinadm, tree)?;
        lay_out_manual(&docs, tree)?;
        for name in ["twinblk.toml", "resources.d/vm-web.toml"] {
            let example = docs.join("examples").join(name);
            files::copy(example, tree.join(EXAMPLES).join(name))?;
        }
        // Editors do not create a missing directory.
        files::dir(tree.join("etc/twinblk/resources.d"))?;
    }
    fields += &format!(
        "\nRecommends: {}\nDescription: {}\n \
         Mirrors block volumes between two hosts in userspace, serves them to guests over\n \
         NBD, and fails guests over when a host dies.\n",
        package.recommends, package.summary,
    );
    describe(tree, package.name, &programs.architecture, &fields)
}

/// Adds the licences, and the control file with these further fields.
fn describe(tree: &Path, name: &str, architecture: &str, fields: &str) -> Result<()> {
    lay_out_licenses(&tree.join("usr/share/doc").join(name))?;
    let (version, mut kibibytes) = (&*VERSION, 0);
    for path in copy::files(tree) {
        kibibytes += tree.join(path).metadata()?.len().div_ceil(1024);
    }
    let control = format!(
        "Package: {name}\nVersion: {version}\nArchitecture: {architecture}\nSection: admin\nPriority: optional\n\
         Maintainer: {MAINTAINER}\nInstalled-Size: {kibibytes}\n{fields}"
    );
    files::install(tree.join("DEBIAN/control"), control)
}

pub(crate) fn lay_out_licenses(documents: &Path) -> Result<()> {
    let copyright = "tools/packaging/debian/copyright";
    for file in [copyright, "LICENSE-MIT", "LICENSE-APACHE"].map(|path| run::root().join(path)) {
        files::copy(&file, documents.join(files::name(&file)))?;
    }
    Ok(())
}

/// The package of the console. It does not pull in Cockpit's web server: opening a port is the administrator's choice.
fn lay_out_console(page: &Path, tree: &Path) -> Result<()> {
    let installed = tree.join("usr/share/cockpit/twinblk");
    for path in copy::files(page) {
        files::copy(page.join(&path), installed.join(&path))?;
    }
    let version = &*VERSION;
    let fields = format!(
        "Depends: cockpit-system (>= 287), twinblk-tools (= {version})\nSuggests: cockpit-ws\n\
         Description: replicated volumes for KVM guests: the page for Cockpit\n \
         Shows nodes, resources and problems, and runs the daily commands.\n \
         It includes Preact and PatternFly: see licenses.txt beside the page.\n",
    );
    describe(tree, CONSOLE, "all", &fields)
}

/// Adds the administrators' pages and the examples that they link to. Messages name these paths, so the pages come
/// with `twinadm`, and are not compressed.
fn lay_out_manual(docs: &Path, tree: &Path) -> Result<()> {
    let is_installed = |path: &String| match path.split_once('/') {
        Some((directory, _)) => directory == "examples",
        None => path != "console.png",
    };
    let manual = tree.join("usr/share/doc/twinblk");
    let mut paths = copy::files(docs).into_iter().filter(is_installed);
    paths.try_for_each(|path| files::copy(docs.join(&path), manual.join(&path)))?;
    // An upgrade begins with the changelog. It lies among the pages here, so the links between them differ.
    let changelog = files::text(docs.join("../CHANGELOG.md"))?;
    files::install(
        manual.join("CHANGELOG.md"),
        changelog.replace("](docs/", "]("),
    )?;
    for page in files::list(&manual, "", ".md") {
        files::install(
            &page,
            files::text(&page)?.replace("](../CHANGELOG.md", "](CHANGELOG.md"),
        )?;
    }
    Ok(())
}

/// Adds manual pages and completions, which `twinadm` writes itself.
fn lay_out_help(twinadm: &Path, tree: &Path) -> Result<()> {
    let pages = files::dir(tree.join("usr/share/man"))?;
    run::output(Command::new(twinadm).arg("man").arg(&pages))?;
    for page in files::list(&pages, "", "") {
        let section = format!("man{}", page.extension().unwrap_or_default().display());
        let section = files::dir(pages.join(section))?;
        fs::rename(&page, section.join(files::name(&page)))?;
    }
    let shells = [
        ("bash", "bash-completion/completions/twinadm"),
        ("zsh", "zsh/vendor-completions/_twinadm"),
        ("fish", "fish/vendor_completions.d/twinadm.fish"),
    ];
    for (shell, place) in shells {
        let text = run::output(Command::new(twinadm).args(["completions", shell]))?;
        files::install(tree.join("usr/share").join(place), text)?;
    }
    Ok(())
}

/// Checks the packages as far as that is possible without installing them: systemd must accept the units.
fn check(out: &Path) -> Result<()> {
    for package in PACKAGES {
        if let Some((unit, _)) = package.service
            && run::has_program("systemd-analyze")
        {
            // The units name programs where they will be installed, so they are checked with paths in the
            // package's directory.
            let (tree, trial) = (out.join(package.name), out.join(unit));
            let text = files::text(tree.join(UNITS).join(unit))?;
            let programs = format!("={}/usr/sbin/", tree.display());
            files::write(&trial, text.replace("=/usr/sbin/", &programs))?;
            let line = "systemd-analyze verify --man=no --recursive-errors=no";
            run::succeed(&mut run::command(line, &[&trial]))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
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
            files::install(programs.join(program), "").unwrap();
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
        files::install(dir.join("bin").join(name), &text).unwrap();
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
        let text = |path| String::from_utf8(installed(path).unwrap()).unwrap();
        assert!(text("operations.md").contains("](CHANGELOG.md)"));
        assert!(text("CHANGELOG.md").contains("](operations.md#upgrade)"));
    }

    #[test]
    fn the_console_is_where_cockpit_looks_and_brings_no_web_server() {
        let dir = TestDir::new("deb-console");
        let (page, tree) = (dir.join("dist"), dir.join("tree"));
        let source = files::create(page.join("manifest.json")).unwrap();
        source
            .set_permissions(fs::Permissions::from_mode(0o600))
            .unwrap();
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
        assert!(described.is_ok_and(|it| it.contains("<resource-agent name=\"twinblk\"")));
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
            files::install(dir.join("twinblkd"), &text).unwrap();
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
        let tree = data_host(&dir);
        // As under `umask 077`.
        run::tool("chmod -R go=", &[&tree]).unwrap();
        archive("dpkg-deb -Znone", &tree, &file).expect("a package");
        fs::create_dir_all(root.join("var/lib/dpkg/info")).unwrap();
        fs::create_dir_all(root.join("var/lib/dpkg/updates")).unwrap();
        files::install(root.join("var/lib/dpkg/status"), "").unwrap();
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
        let (unit, _) = PACKAGES[1].service.unwrap();
        let file = run::root().join("tools/packaging/systemd").join(unit);
        let text = fs::read_to_string(file).unwrap();
        let mut lines = text.lines();
        let families = lines.find_map(|line| line.strip_prefix("RestrictAddressFamilies="));
        let mut families = families.unwrap().split(' ');
        // getifaddrs(3) needs it.
        assert!(families.any(|it| it == "AF_NETLINK"), "{unit}");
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
