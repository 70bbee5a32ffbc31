//! Chooses and opens one of the host's watchdogs.
//!
//! The warden, the process that feeds the watchdog, calls [`take`]. The daemon uses [`rehearse`] and [`survey`] to
//! predict the result from sysfs, since opening a watchdog starts it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use replicator::io::watchdog::Watchdog;

use super::settings::WardenSettings;

/// Where the kernel describes watchdogs and their drivers; [`DEV`] has their devices.
pub(super) const SYS: &str = "/sys";
pub(super) const DEV: &str = "/dev";

/// Name of the kernel's own timer, which needs no hardware and hangs with the kernel.
const SOFTWARE: &str = "Software Watchdog";

const NONE: &str = "this host has none, or its driver is not loaded";
const ONLY_SOFTWARE: &str = "\"auto\" does not use softdog: it hangs together with the kernel";
const NOWAYOUT: &str = "it could not be stopped again (nowayout)";
const IN_USE: &str = "another program uses it, such as systemd with RuntimeWatchdogSec";

/// A watchdog that was opened and is stopped.
#[derive(Debug)]
pub(super) struct OpenWatchdog {
    pub(super) watchdog: Watchdog,
    pub(super) path: PathBuf,
    /// Its name, according to its driver.
    pub(super) identity: String,
    /// Its timeout, in seconds.
    pub(super) timeout: u32,
}

/// Kinds of watchdogs, in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Hardware,
    /// Each keepalive is a message to the management controller, which may answer slowly.
    Ipmi,
    Software,
}

/// A watchdog of this host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    kind: Kind,
    name: String,
    identity: String,
    /// Once started it cannot be stopped (`nowayout`): the host would be reset when the process that feeds it ends.
    is_nowayout: bool,
}

/// Opens the first watchdog that is available and supports a timeout as short as necessary. `left`, the device of one
/// that was left running, is tried first. `Err` says why there is none.
pub(super) fn take(
    sys: &Path,
    dev: &Path,
    settings: WardenSettings,
    left: Option<&Path>,
) -> Result<OpenWatchdog, String> {
    first_usable(sys, dev, settings, left, |found, path| {
        open(found, path, settings.timeout)
    })
}

/// Predicts the result of [`take`] from sysfs, without opening a watchdog. `own` is the device that the running warden
/// holds, which therefore does not count as used by another program.
pub(super) fn rehearse(
    sys: &Path,
    dev: &Path,
    settings: WardenSettings,
    own: Option<&Path>,
) -> Result<(), String> {
    first_usable(sys, dev, settings, own, |found, path| {
        access(path, AccessFlags::W_OK).map_err(|errno| refusal(&errno.into()))?;
        let says = |name| attribute(&sys.join("class/watchdog").join(&found.name), name);
        if says("state") == "active" && Some(path) != own {
            return Err(IN_USE.to_owned());
        }
        match says("min_timeout").parse::<u32>() {
            Ok(min) if min > settings.timeout => Err(too_short(settings.timeout)),
            _ => Ok(()),
        }
    })
}

/// Calls `try_one` for each permitted watchdog, `left` first, and returns the first success, or else the reason against
/// each.
fn first_usable<T>(
    sys: &Path,
    dev: &Path,
    settings: WardenSettings,
    left: Option<&Path>,
    try_one: impl Fn(&Candidate, &Path) -> Result<T, String>,
) -> Result<T, String> {
    let mut refusals = Vec::new();
    let mut all = find(sys);
    all.sort_by_key(|found| Some(dev.join(&found.name).as_path()) != left);
    for found in all {
        let path = dev.join(&found.name);
        // softdog is used only if a watchdog is required, or if it is running already and so must be fed or stopped.
        let allows_software = settings.required || Some(path.as_path()) == left;
        let taken = match found.kind == Kind::Software && !allows_software {
            true => Err(ONLY_SOFTWARE.to_owned()),
            false if found.is_nowayout => Err(NOWAYOUT.to_owned()),
            false => try_one(&found, &path),
        };
        match taken {
            Ok(taken) => return Ok(taken),
            Err(why) => refusals.push(format!("{} ({}): {why}", path.display(), found.identity)),
        }
    }
    match refusals.is_empty() {
        true => Err(NONE.to_owned()),
        false => Err(refusals.join("; ")),
    }
}

/// Checks whether there is a watchdog that can be used, without opening one: that would start it.
pub(super) fn survey(sys: &Path, takes_software: bool) -> Result<(), String> {
    let all = find(sys);
    let usable = |found: &&Candidate| found.kind != Kind::Software || takes_software;
    match all.iter().find(usable) {
        Some(_) if all.iter().filter(usable).all(|found| found.is_nowayout) => {
            Err(NOWAYOUT.to_owned())
        }
        Some(_) => Ok(()),
        None if all.is_empty() => Err(NONE.to_owned()),
        None => Err(ONLY_SOFTWARE.to_owned()),
    }
}

/// All watchdogs of this host, hardware first.
fn find(sys: &Path) -> Vec<Candidate> {
    let entries = fs::read_dir(sys.join("class/watchdog"));
    let mut all: Vec<Candidate> = (entries.into_iter().flatten().flatten())
        .map(|entry| {
            let says = |name: &str| attribute(&entry.path(), name);
            let identity = says("identity");
            Candidate {
                kind: match identity == SOFTWARE {
                    true => Kind::Software,
                    false => Kind::Hardware,
                },
                name: entry.file_name().to_string_lossy().into_owned(),
                // A watchdog counts as `nowayout` unless sysfs says that it can be stopped.
                is_nowayout: says("nowayout") != "0",
                identity,
            }
        })
        .chain(ipmi(sys))
        .collect();
    all.sort();
    all
}

/// The watchdog of `ipmi_watchdog`. That driver bypasses the kernel's watchdog core, so it is not in `class/watchdog`
/// and has only the legacy device `/dev/watchdog`.
fn ipmi(sys: &Path) -> Option<Candidate> {
    let parameters = sys.join("module/ipmi_watchdog/parameters");
    // The core gives the number 0 only to the watchdog for which it has registered the legacy device.
    let has_device =
        sys.join("class/misc/watchdog").exists() && !sys.join("class/watchdog/watchdog0").exists();
    let resets = !["", "none"].contains(&attribute(&parameters, "action").as_str());
    (has_device && resets).then(|| Candidate {
        kind: Kind::Ipmi,
        name: "watchdog".to_owned(),
        identity: "IPMI".to_owned(),
        is_nowayout: attribute(&parameters, "nowayout") != "N",
    })
}

/// An attribute in sysfs; empty if it is missing.
fn attribute(dir: &Path, name: &str) -> String {
    twinblk_host::sysfs::attribute(dir, name).unwrap_or_default()
}

/// Opens a watchdog, disables its pretimeout, and sets a timeout of at most `timeout` seconds.
fn open(found: &Candidate, path: &Path, timeout: u32) -> Result<OpenWatchdog, String> {
    let watchdog = Watchdog::open(path).map_err(|error| refusal(&error))?;
    // Clear the pretimeout first: a management controller refuses a timeout that is shorter than it.
    without_pretimeout(|| watchdog.pretimeout(), || watchdog.clear_pretimeout())?;
    match set_timeout(&watchdog, timeout) {
        Some(timeout) => Ok(OpenWatchdog {
            watchdog,
            path: path.to_owned(),
            identity: found.identity.clone(),
            timeout,
        }),
        None => Err(too_short(timeout)),
    }
}

fn too_short(timeout: u32) -> String {
    format!("it does not support a timeout of only {timeout} s")
}

/// Makes sure that nothing happens before the timeout. By default `hpwdt` panics the kernel 9 s before it, which is
/// less than one keepalive interval after a keepalive.
fn without_pretimeout(
    pretimeout: impl Fn() -> Result<u32, Errno>,
    clear: impl FnOnce() -> Result<(), Errno>,
) -> Result<(), String> {
    // A driver that does not report a pretimeout has none.
    let active = || pretimeout().ok().filter(|seconds| *seconds > 0);
    if active().is_some() {
        // What counts is the value afterwards: a driver may also round the request up.
        clear().ok();
    }
    active().map_or(Ok(()), |seconds| {
        Err(format!(
            "its pretimeout of {seconds} s cannot be disabled, and would panic the host early"
        ))
    })
}

/// Sets a timeout of `max_seconds` or a little less, since a device may support only certain values. Returns the
/// timeout that the device has accepted.
pub(super) fn set_timeout(watchdog: &Watchdog, max_seconds: u32) -> Option<u32> {
    let tries = (1..=max_seconds).rev();
    let taken = tries.map(|seconds| watchdog.set_timeout(seconds));
    taken.flatten().find(|taken| *taken <= max_seconds)
}

fn refusal(error: &io::Error) -> String {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EBUSY) => IN_USE.to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use test_common::TestDir;

    const REQUIRED: WardenSettings = WardenSettings {
        timeout: 3,
        required: true,
    };

    /// Regular files take the place of devices: they can be opened, but accept no watchdog's ioctl.
    #[test]
    fn hardware_comes_first_and_each_refusal_has_its_reason() {
        let dir = TestDir::new("watchdogs");
        let (sys, dev) = (dir.join("sys"), dir.join("dev"));
        assert!(
            take(&sys, &dev, REQUIRED, None)
                .unwrap_err()
                .contains("has none")
        );
        fs::create_dir_all(&dev).unwrap();
        for (name, identity, nowayout) in [
            ("watchdog0", SOFTWARE, "0"),
            ("watchdog1", "iTCO_wdt", "0"),
            ("watchdog2", "i6300ESB timer", "1"),
        ] {
            let place = sys.join("class/watchdog").join(name);
            fs::create_dir_all(&place).unwrap();
            fs::write(place.join("identity"), format!("{identity}\n")).unwrap();
            fs::write(place.join("nowayout"), format!("{nowayout}\n")).unwrap();
            fs::write(dev.join(name), "").unwrap();
        }
        let names: Vec<_> = find(&sys).into_iter().map(|it| it.name).collect();
        assert_eq!(names, ["watchdog1", "watchdog2", "watchdog0"]);
        let why = take(&sys, &dev, REQUIRED, None).unwrap_err();
        assert!(
            why.contains("watchdog2 (i6300ESB timer): it could not be stopped"),
            "{why}"
        );
        assert!(
            why.contains("watchdog1 (iTCO_wdt): Inappropriate ioctl"),
            "{why}"
        );
        let why = take(&sys, &dev, REQUIRED, Some(&dev.join("watchdog0"))).unwrap_err();
        assert!(
            why.starts_with(&dev.join("watchdog0").display().to_string()),
            "{why}"
        );
        let auto = WardenSettings {
            required: false,
            ..REQUIRED
        };
        let software = dev.join("watchdog0");
        let refusal = format!("{} ({SOFTWARE}): {ONLY_SOFTWARE}", software.display());
        assert!(take(&sys, &dev, auto, None).unwrap_err().contains(&refusal));
        let why = take(&sys, &dev, auto, Some(&software)).unwrap_err();
        assert!(!why.contains(&refusal), "one that runs is stopped: {why}");
        fs::remove_dir_all(sys.join("class/watchdog/watchdog1")).unwrap();
        assert_eq!(survey(&sys, true), Ok(()));
        assert_eq!(survey(&sys, false), Err(NOWAYOUT.to_owned()));
        fs::remove_dir_all(sys.join("class/watchdog/watchdog2")).unwrap();
        assert_eq!(survey(&sys, false), Err(ONLY_SOFTWARE.to_owned()));
    }

    #[test]
    fn a_rehearsal_refuses_a_watchdog_that_is_absent_busy_or_too_slow() {
        let dir = TestDir::new("watchdog");
        let (place, device) = (dir.join("class/watchdog/watchdog0"), dir.join("watchdog0"));
        let why = |own: Option<&Path>| {
            rehearse(&dir, &dir, REQUIRED, own)
                .err()
                .unwrap_or_default()
        };
        let put = |name: &str, text: &str| fs::write(place.join(name), text).unwrap();
        assert_eq!(why(None), NONE);
        fs::create_dir_all(&place).unwrap();
        put("nowayout", "0\n");
        assert!(why(None).contains("No such file"));
        fs::write(&device, "").unwrap();
        assert_eq!(why(None), "");
        put("state", "active\n");
        assert!(why(None).contains(IN_USE));
        assert_eq!(why(Some(&device)), "");
        put("min_timeout", "4\n");
        assert!(why(Some(&device)).contains("only 3 s"));
        assert_eq!(fs::read(&device).unwrap(), b"");
    }

    #[test]
    fn the_ipmi_watchdog_is_found_by_its_legacy_device() {
        let sys = TestDir::new("ipmi");
        let put = |path: &str, text: &str| {
            let path = sys.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        let names = || -> Vec<_> { find(&sys).into_iter().map(|it| it.name).collect() };
        put("module/ipmi_watchdog/parameters/action", "reset");
        put("module/ipmi_watchdog/parameters/nowayout", "N");
        assert_eq!(survey(&sys, false), Err(NONE.to_owned()), "no controller");
        put("class/misc/watchdog/dev", "10:130");
        assert_eq!(survey(&sys, false), Ok(()));
        put("module/ipmi_watchdog/parameters/nowayout", "Y");
        assert_eq!(survey(&sys, false), Err(NOWAYOUT.to_owned()));
        put("class/watchdog/watchdog1/identity", SOFTWARE);
        put("class/watchdog/watchdog2/identity", "iTCO_wdt");
        assert_eq!(names(), ["watchdog2", "watchdog", "watchdog1"]);
        put("module/ipmi_watchdog/parameters/action", "none");
        assert_eq!(names(), ["watchdog2", "watchdog1"]);
        // Another driver was loaded first, and has the legacy device.
        put("module/ipmi_watchdog/parameters/action", "power_cycle");
        put("class/watchdog/watchdog0/identity", "wdat_wdt");
        assert_eq!(names(), ["watchdog0", "watchdog2", "watchdog1"]);
    }

    #[test]
    fn a_pretimeout_is_cleared_or_the_watchdog_is_refused() {
        let seconds = Cell::new(9);
        let get = || Ok(seconds.get());
        let why = without_pretimeout(get, || Err(Errno::EINVAL)).unwrap_err();
        assert!(why.contains("pretimeout of 9 s"), "{why}");
        let clear = || {
            seconds.set(0);
            Ok(())
        };
        assert_eq!((without_pretimeout(get, clear), seconds.get()), (Ok(()), 0));
        let old_driver = without_pretimeout(|| Err(Errno::ENOTTY), || Err(Errno::ENOTTY));
        assert_eq!(old_driver, Ok(()));
    }
}
