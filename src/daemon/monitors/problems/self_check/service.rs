//! Checks that systemd starts this daemon when the host boots.
//!
//! A daemon that was started by hand with `systemctl start` works until the first reboot. The check finds its own unit
//! by its cgroup, and reads the unit directories instead of asking systemd: a unit is enabled if a `.wants` or
//! `.requires` directory links to it, and masked if it is a link to `/dev/null`.

use std::fs;
use std::path::Path;

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};
use twinblk_host::files::entries;

/// The directories of units that survive a reboot (systemd.unit(5)).
const UNIT_DIRS: [&str; 4] = [
    "etc/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];

/// The system service that runs this process.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Service {
    unit: String,
}

impl Service {
    /// `None` if the process was started in another way. Then it is unknown what starts it at boot.
    pub(super) fn of_this_process() -> Option<Self> {
        Self::of_cgroups(&fs::read_to_string("/proc/self/cgroup").ok()?)
    }

    /// Finds the unit in the text of `/proc/self/cgroup`, if the process is directly in a twinblk service of
    /// `system.slice`.
    fn of_cgroups(text: &str) -> Option<Self> {
        let mut units = text
            .lines()
            .filter_map(|line| line.split_once(":/system.slice/"));
        let is_ours = |unit: &str| unit.starts_with("twinblk") && unit.ends_with(".service");
        let (_, unit) = units.find(|(_, unit)| is_ours(unit) && !unit.contains('/'))?;
        Some(Self {
            unit: unit.to_owned(),
        })
    }

    pub(super) fn problem(&self, node: &str) -> Option<Problem> {
        self.problem_below(Path::new("/"), node)
    }

    /// The problem if the unit is masked or not enabled, by the unit directories below `root`.
    fn problem_below(&self, root: &Path, node: &str) -> Option<Problem> {
        let (unit, word) = (&self.unit, quoted(&self.unit));
        let dirs = UNIT_DIRS.map(|dir| root.join(dir));
        let is_masked =
            fs::read_link(dirs[0].join(unit)).is_ok_and(|link| link == Path::new("/dev/null"));
        let is_enabled = dirs.iter().flat_map(|dir| entries(dir)).any(|dir| {
            let pulls_in = dir
                .extension()
                .is_some_and(|end| end == "wants" || end == "requires");
            pulls_in && dir.join(unit).symlink_metadata().is_ok()
        });
        let (state, unmask) = match (is_masked, is_enabled) {
            (true, _) => ("masked", format!("systemctl unmask {word} && ")),
            (false, false) => ("not enabled", String::new()),
            (false, true) => return None,
        };
        let what = format!("{unit} is {state} on {node}");
        let problem = Problem::new(Code::ServiceDisabled, what)
            .why("the daemon does not start when that host boots");
        Some(problem.steps([format!("on {node}: {unmask}systemctl enable {word}")]))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use test_common::TestDir;

    #[test]
    fn only_a_system_service_of_twinblk_is_checked() {
        let unit = |text| Service::of_cgroups(text).map(|it| it.unit);
        let ours = Some("twinblkd.service".to_owned());
        assert_eq!(unit("0::/system.slice/twinblkd.service\n"), ours);
        let hybrid = "2:cpu:/\n1:name=systemd:/system.slice/twinblkd.service\n";
        assert_eq!(unit(hybrid), ours);
        assert_eq!(unit("0::/system.slice/ssh.service\n"), None);
        assert_eq!(unit("0::/user.slice/app.slice/twinblkd.service\n"), None);
    }

    #[test]
    fn it_follows_what_systemctl_does() {
        let root = TestDir::new("units");
        let units = root.join("usr/lib/systemd/system");
        fs::create_dir_all(&units).unwrap();
        let unit = "twinblkd.service";
        let text = "[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n";
        fs::write(units.join(unit), text).unwrap();
        let service = Service {
            unit: unit.to_owned(),
        };
        for (verb, expected) in [
            ("enable", None),
            ("mask", Some("twinblkd.service is masked on kvm-a")),
            ("unmask", None),
            ("disable", Some("twinblkd.service is not enabled on kvm-a")),
        ] {
            let mut systemctl = Command::new("systemctl");
            systemctl.arg("--root").arg(&*root).args([verb, unit]);
            let Ok(output) = systemctl.output() else {
                return eprintln!("skipped: systemctl is not installed");
            };
            assert!(output.status.success(), "{output:?}");
            let what = service.problem_below(&root, "kvm-a").map(|it| it.what);
            assert_eq!(what.as_deref(), expected, "{verb}");
        }
    }
}
