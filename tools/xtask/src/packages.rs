//! Installs the packages that the tests need, on Debian and as root.
//!
//! Where that is not possible (another system, no root, no network), it prints what is missing and goes on.
//! The tests in question are then skipped with a reason, or fail if `CI=true`. A machine that runs guests is
//! left as it is: tests must not give it another QEMU, or a libvirt that starts by itself.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::plan::is_ci;
use crate::{Outcome, Result, at, run};

/// A package, and how to check without dpkg that its contents are there.
struct Package {
    name: &'static str,
    there: Probe,
    /// It comes from backports if the release's own QEMU is older than [`QEMU_MIN`].
    qemu: bool,
}

enum Probe {
    Program(&'static str),
    File(&'static str),
}

/// The oldest QEMU that the tests support: in it `reconnect-delay` and `open-timeout` work as documented.
const QEMU_MIN: (u32, u32) = (8, 2);

const PACKAGES: &[Package] = &[
    qemu("qemu-utils", Probe::Program("qemu-io")),
    qemu("qemu-system-x86", Probe::Program("qemu-system-x86_64")),
    plain("libnbd-bin", Probe::Program("nbdinfo")),
    plain("restic", Probe::Program("restic")),
    plain(
        "python3-libnbd",
        Probe::File("/usr/lib/python3/dist-packages/nbd.py"),
    ),
    plain("openssl", Probe::Program("openssl")),
    plain("gnutls-bin", Probe::Program("certtool")),
    plain("nbdkit", Probe::Program("nbdkit")),
    plain("valgrind", Probe::Program("valgrind")),
    plain("fio", Probe::Program("fio")),
    plain("iproute2", Probe::Program("ip")),
    plain("nftables", Probe::Program("nft")),
    plain("strace", Probe::Program("strace")),
    plain("tini", Probe::Program("tini")),
    plain("e2fsprogs", Probe::Program("mke2fs")),
    plain("xfsprogs", Probe::Program("mkfs.xfs")),
    plain("btrfs-progs", Probe::Program("mkfs.btrfs")),
    plain("sqlite3", Probe::Program("sqlite3")),
    plain("busybox-static", Probe::Program("busybox")),
    plain("libvirt-daemon", Probe::Program("libvirtd")),
    plain(
        "libvirt-daemon-driver-qemu",
        Probe::File("/usr/share/doc/libvirt-daemon-driver-qemu/copyright"),
    ),
    plain("libvirt-clients", Probe::Program("virsh")),
    plain(
        "libvirt-l10n",
        Probe::File("/usr/share/locale/ru/LC_MESSAGES/libvirt.mo"),
    ),
    plain("ovmf", Probe::File("/usr/share/OVMF/OVMF_CODE_4M.fd")),
    plain("swtpm", Probe::Program("swtpm")),
    plain("swtpm-tools", Probe::Program("swtpm_setup")),
    plain(
        "python3-prometheus-client",
        Probe::File("/usr/lib/python3/dist-packages/prometheus_client/parser.py"),
    ),
    plain("prometheus", Probe::Program("promtool")),
    plain(
        "python3-jsonschema",
        Probe::File("/usr/lib/python3/dist-packages/jsonschema/__init__.py"),
    ),
    plain("drbd-utils", Probe::Program("drbdadm")),
    plain("libxml2-utils", Probe::Program("xmllint")),
    plain("shellcheck", Probe::Program("shellcheck")),
    plain("python3-pip", Probe::Program("pip3")),
    plain("chromium", Probe::Program("chromium")),
    // Cockpit's shell and bridge, which have no service, and the libraries of its web server, which is only unpacked.
    plain(
        "cockpit-system",
        Probe::File("/usr/share/cockpit/shell/manifest.json"),
    ),
    plain(
        "libjson-glib-1.0-0",
        Probe::File("/usr/share/doc/libjson-glib-1.0-0/copyright"),
    ),
];

const fn qemu(name: &'static str, there: Probe) -> Package {
    Package {
        name,
        there,
        qemu: true,
    }
}

const fn plain(name: &'static str, there: Probe) -> Package {
    Package {
        name,
        there,
        qemu: false,
    }
}

impl Package {
    fn is_there(&self) -> bool {
        match self.there {
            Probe::Program(program) => run::has_program(program),
            Probe::File(file) => Path::new(file).exists(),
        }
    }
}

/// Installs what is missing; returns false if something is still missing.
pub(crate) fn install() -> Outcome {
    let qemu_too_old = qemu_version().is_some_and(|version| version < QEMU_MIN);
    let wanted: Vec<&Package> = PACKAGES
        .iter()
        .filter(|package| !package.is_there() || (package.qemu && qemu_too_old))
        .collect();
    if wanted.is_empty() {
        println!("nothing to install");
        return Ok(true);
    }
    let names: Vec<&str> = wanted.iter().map(|package| package.name).collect();
    println!("missing or too old: {}", names.join(" "));
    let machine = Machine {
        has_apt: run::has_program("apt-get"),
        is_root: is_root(),
        is_ci: is_ci(),
        guests: guests_here(),
    };
    if let Some(why) = machine.leave_alone() {
        println!("{why}: nothing is installed, and the tests that use these are skipped");
        return Ok(false);
    }
    if !run::passes(apt_get().arg("update"))? {
        println!("apt-get update failed; trying with the lists there are");
    }
    let (qemu, other): (Vec<&Package>, Vec<&Package>) =
        wanted.into_iter().partition(|package| package.qemu);
    let other_ok = other.is_empty() || install_named(&other, None)?;
    // QEMU comes last, and all of it from one suite: packages of two versions would replace each other.
    let qemu_ok = qemu.is_empty() || install_qemu()?;
    Ok(other_ok && qemu_ok)
}

/// The facts that decide whether anything may be installed.
struct Machine {
    has_apt: bool,
    is_root: bool,
    is_ci: bool,
    /// The sign that this machine runs guests, if there is one.
    guests: Option<String>,
}

impl Machine {
    /// Why nothing may be installed; `None` if it may. Pure.
    fn leave_alone(&self) -> Option<String> {
        if !self.has_apt {
            return Some("no apt-get here".to_owned());
        }
        if !self.is_root {
            return Some("not root (`cargo xtask packages` as root installs them)".to_owned());
        }
        let guests = self.guests.as_ref().filter(|_| !self.is_ci)?;
        Some(format!(
            "this machine runs guests ({guests}; CI=true installs all the same)"
        ))
    }
}

/// A process that runs a guest, or the definition of a guest.
fn guests_here() -> Option<String> {
    let process = names_in("/proc").find_map(|process| {
        let name = std::fs::read_to_string(process.join("comm")).ok()?;
        is_qemu(name.trim()).then(|| format!("the process {}", name.trim()))
    });
    process.or_else(|| {
        let definitions = ["/etc/libvirt/qemu", "/etc/pve/qemu-server"];
        let mut files = definitions.into_iter().flat_map(names_in);
        let file = files.find(|file| {
            file.extension()
                .is_some_and(|end| end == "xml" || end == "conf")
        });
        file.map(|file| file.display().to_string())
    })
}

/// Whether a process is QEMU by its name on Debian, Proxmox or Red Hat. The kernel cuts names after 15
/// letters. Pure.
fn is_qemu(process: &str) -> bool {
    process.starts_with("qemu-system-") || ["kvm", "qemu-kvm"].contains(&process)
}

fn names_in(dir: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

fn install_qemu() -> Outcome {
    let all: Vec<&Package> = PACKAGES.iter().filter(|package| package.qemu).collect();
    // Every package is checked: an installed one may come from a suite that apt does not know any more.
    let is_new = |package: &&Package| {
        candidate_version(package.name).is_some_and(|version| version >= QEMU_MIN)
    };
    if all.iter().all(is_new) {
        return install_named(&all, None);
    }
    let Some(suite) = backports_suite()? else {
        println!(
            "no suite with QEMU {}.{} or newer is known here",
            QEMU_MIN.0, QEMU_MIN.1
        );
        return install_named(&all, None);
    };
    install_named(&all, Some(&suite))
}

fn install_named(packages: &[&Package], suite: Option<&str>) -> Outcome {
    let mut command = apt_get();
    command.args(["install", "--yes", "--no-install-recommends"]);
    if let Some(suite) = suite {
        command.args(["--target-release", suite]);
    }
    command.args(packages.iter().map(|package| package.name));
    run::passes(&mut command)
}

fn apt_get() -> Command {
    let mut command = Command::new("apt-get");
    command.args([
        "-q=2",
        "-o",
        "Dpkg::Use-Pty=0",
        "-o",
        "DPkg::Lock::Timeout=120",
    ]);
    command.env("DEBIAN_FRONTEND", "noninteractive");
    command
}

fn is_root() -> bool {
    run::output(Command::new("id").arg("-u")).is_some_and(|said| said.trim() == "0")
}

/// The version of the QEMU programs on this machine; the older one if they differ.
fn qemu_version() -> Option<(u32, u32)> {
    ["qemu-img", "qemu-system-x86_64"]
        .iter()
        .filter_map(|program| run::output(Command::new(program).arg("--version")))
        .filter_map(|said| version_in(said.split("version ").nth(1)?))
        .min()
}

/// The version that apt would install if no suite is named.
fn candidate_version(package: &str) -> Option<(u32, u32)> {
    let said = run::output(
        Command::new("apt-cache")
            .env("LC_ALL", "C")
            .args(["policy", package]),
    )?;
    let version = said
        .split("Candidate:")
        .nth(1)?
        .split_whitespace()
        .next()?
        .to_owned();
    version_in(
        version
            .split_once(':')
            .map_or(version.as_str(), |(_epoch, rest)| rest),
    )
}

/// The first two numbers of a version: `8.2` of `8.2.1+ds-1`.
fn version_in(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split(|letter: char| !letter.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// The name of this release's backports suite, which is added to apt's sources if it is missing.
fn backports_suite() -> Result<Option<String>> {
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let Some(codename) = release
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="))
        .map(|name| name.trim_matches('"').to_owned())
    else {
        return Ok(None);
    };
    let suite = format!("{codename}-backports");
    let known = run::output(Command::new("apt-cache").arg("policy")).unwrap_or_default();
    if known.contains(&format!("{suite}/")) {
        return Ok(Some(suite));
    }
    let Some(source) = apt_sources()
        .iter()
        .find_map(|text| backports_source(text, &codename))
    else {
        return Ok(None);
    };
    let path = "/etc/apt/sources.list.d/twinblk-backports.sources";
    std::fs::write(path, source).map_err(at(&path))?;
    println!("added {suite} to apt's sources ({path})");
    if !run::passes(apt_get().arg("update"))? {
        return Ok(None);
    }
    Ok(Some(suite))
}

/// The text of every source file of apt.
fn apt_sources() -> Vec<String> {
    let mut texts: Vec<String> = std::fs::read_to_string("/etc/apt/sources.list")
        .into_iter()
        .collect();
    let mut files: Vec<_> = std::fs::read_dir("/etc/apt/sources.list.d")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    files.sort();
    texts.extend(
        files
            .iter()
            .filter_map(|path| std::fs::read_to_string(path).ok()),
    );
    texts
}

/// A deb822 source for the backports suite. It uses the same archive and key as the entry for `codename` in
/// `text`, which may have either format. Pure.
fn backports_source(text: &str, codename: &str) -> Option<String> {
    let (uri, signed_by) = text
        .split("\n\n")
        .find_map(|stanza| deb822_entry(stanza, codename))
        .or_else(|| text.lines().find_map(|line| one_line_entry(line, codename)))?;
    let mut source =
        format!("Types: deb\nURIs: {uri}\nSuites: {codename}-backports\nComponents: main\n");
    if let Some(key) = signed_by {
        source.push_str(&format!("Signed-By: {key}\n"));
    }
    Some(source)
}

/// URI and key of a deb822 stanza that has `codename` among its suites.
fn deb822_entry(stanza: &str, codename: &str) -> Option<(String, Option<String>)> {
    let field = |name: &str| {
        stanza.lines().find_map(|line| {
            let (key, value) = line.split_once(':')?;
            (key.trim().eq_ignore_ascii_case(name)).then(|| value.trim().to_owned())
        })
    };
    let types = field("Types")?;
    let suites = field("Suites")?;
    let uris = field("URIs")?;
    if !types.split_whitespace().any(|word| word == "deb")
        || !suites.split_whitespace().any(|word| word == codename)
        || field("Enabled").is_some_and(|value| value == "no")
    {
        return None;
    }
    // A key that is written out in the stanza spans several lines, and its first line is empty: then there is
    // no key.
    let key = field("Signed-By").filter(|value| !value.is_empty());
    Some((uris.split_whitespace().next()?.to_owned(), key))
}

/// URI and key of a `deb [options] URI SUITE ...` line for `codename`.
fn one_line_entry(line: &str, codename: &str) -> Option<(String, Option<String>)> {
    let rest = line.trim().strip_prefix("deb ")?.trim_start();
    let (options, rest) = match rest.strip_prefix('[') {
        Some(after) => after.split_once(']')?,
        None => ("", rest),
    };
    let mut words = rest.split_whitespace();
    let (uri, suite) = (words.next()?, words.next()?);
    if suite != codename {
        return None;
    }
    let key = options
        .split_whitespace()
        .find_map(|word| word.strip_prefix("signed-by="));
    Some((uri.to_owned(), key.map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backports_come_from_the_archive_of_a_deb822_entry() {
        let text = "Types: deb\n# a comment\nURIs: mirror://one/debian\nSuites: bookworm bookworm-updates\n\
                    Components: main\nSigned-By: /usr/share/keyrings/k.gpg\n\n\
                    Types: deb\nURIs: mirror://one/security\nSuites: bookworm-security\nComponents: main\n";
        assert_eq!(
            backports_source(text, "bookworm").as_deref(),
            Some(
                "Types: deb\nURIs: mirror://one/debian\nSuites: bookworm-backports\nComponents: main\n\
                 Signed-By: /usr/share/keyrings/k.gpg\n"
            )
        );
        assert_eq!(backports_source(text, "trixie"), None);
    }

    #[test]
    fn backports_come_from_the_archive_of_a_one_line_entry() {
        let text = "# deb mirror://zero/debian bookworm main\n\
                    deb [arch=amd64 signed-by=/k.gpg] mirror://two/debian bookworm main contrib\n";
        assert_eq!(
            backports_source(text, "bookworm").as_deref(),
            Some(
                "Types: deb\nURIs: mirror://two/debian\nSuites: bookworm-backports\nComponents: main\nSigned-By: /k.gpg\n"
            )
        );
        let plain = "deb mirror://two/debian bookworm main\n";
        assert!(
            backports_source(plain, "bookworm").is_some_and(|source| !source.contains("Signed-By"))
        );
    }

    #[test]
    fn disabled_and_source_only_entries_are_passed_over() {
        let disabled = "Types: deb\nEnabled: no\nURIs: mirror://one\nSuites: bookworm\n";
        let source_only = "Types: deb-src\nURIs: mirror://one\nSuites: bookworm\n";
        assert_eq!(backports_source(disabled, "bookworm"), None);
        assert_eq!(backports_source(source_only, "bookworm"), None);
    }

    #[test]
    fn nothing_is_installed_beside_guests_unless_it_is_a_machine_for_tests() {
        let root_of = |guests: Option<&str>, is_ci| Machine {
            has_apt: true,
            is_root: true,
            is_ci,
            guests: guests.map(str::to_owned),
        };
        assert_eq!(root_of(None, false).leave_alone(), None);
        let told = root_of(Some("web.xml"), false).leave_alone();
        assert!(told.is_some_and(|why| why.contains("runs guests (web.xml")));
        assert_eq!(root_of(Some("web.xml"), true).leave_alone(), None);
        let other = Machine {
            is_root: false,
            ..root_of(None, true)
        };
        assert!(other.leave_alone().is_some());
        assert!(is_qemu("qemu-system-x86") && is_qemu("kvm") && !is_qemu("kvm-nx-lpage-re"));
    }

    #[test]
    fn versions_are_compared_by_their_first_two_numbers() {
        assert_eq!(version_in("10.0.2 (Debian 1:10.0.2+ds-2)"), Some((10, 0)));
        assert!(version_in("7.2+dfsg-7") < Some(QEMU_MIN));
        assert_eq!(version_in("none"), None);
    }
}
