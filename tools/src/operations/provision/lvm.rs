//! The only place that calls LVM, through the programs that an administrator uses, as found on PATH.

use std::io;
use std::path::{Path, PathBuf};

use replicator::admin::{ErrorId, ErrorReport};
use serde_json::Value;
use twinblk::config::size_text;

use crate::capture::in_c_locale;
use crate::operations::replica::beside::logical_volume;

/// Tag of volumes that were made here and do not serve yet. Only these are used again after an interrupted
/// command.
const TAG: &str = "twinblk.new";

/// A logical volume by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Volume {
    pub(crate) group: String,
    pub(crate) name: String,
}

/// What exists under the name of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// A volume that an earlier command made here without finishing.
    New,
    /// Like [`Self::New`], but with another size.
    NewOfOtherSize,
    /// Another volume, which belongs to somebody.
    Other,
}

impl Volume {
    /// The volume of a path, which is `/dev/VG/LV` or its name below /dev/mapper; `None` if it is not a
    /// logical volume. A name that begins like an option is refused, since root runs LVM with it.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let (group, name) = logical_volume(path.to_str()?)?;
        (is_name(&group) && is_name(&name)).then_some(Self { group, name })
    }

    /// The arguments of `lvcreate`. Signatures that an earlier volume left there are wiped, since they must
    /// not look like data.
    fn arguments(&self, size: u64, thin_pool: Option<&str>) -> Vec<String> {
        let size = format!("{size}b");
        let mut words = vec!["--yes", "--wipesignatures", "y", "--addtag", TAG];
        words.extend(["-n", &self.name]);
        match thin_pool {
            Some(pool) => words.extend(["-V", &size, "--thinpool", pool]),
            None => words.extend(["-L", &size]),
        }
        words.extend(["--", &self.group]);
        words.into_iter().map(str::to_owned).collect()
    }

    /// The command as an administrator would type it.
    pub(super) fn command(&self, size: u64, thin_pool: Option<&str>) -> String {
        format!("lvcreate {}", self.arguments(size, thin_pool).join(" "))
    }

    pub(super) fn full_name(&self) -> String {
        format!("{}/{}", self.group, self.name)
    }

    /// The values of these columns of `lvs`.
    fn columns(&self, columns: &str) -> Result<Value, ErrorReport> {
        let report = report("lvs", &["-o", columns, "--", &self.full_name()])?;
        let mut report: Value = serde_json::from_str(&report).unwrap_or_default();
        let own = report.pointer_mut("/report/0/lv/0").map(Value::take);
        own.ok_or_else(|| failed("lvs", "its report is not as expected"))
    }

    /// The thin pool that the volume is in; `None` if it is thick.
    pub(crate) fn thin_pool(&self) -> Result<Option<String>, ErrorReport> {
        let columns = self.columns("pool_lv,lv_attr")?;
        // A cached volume has a pool, too.
        let is_thin = columns["lv_attr"].as_str().and_then(|it| it.chars().nth(6)) == Some('t');
        let pool = columns["pool_lv"].as_str().filter(|_| is_thin);
        Ok(pool.map(str::to_owned))
    }

    /// Free bytes of this volume as a thin pool. Refuses anything else, and a pool that is unfit for replicas.
    pub(super) fn free_in_thin_pool(&self) -> Result<u64, ErrorReport> {
        let columns = self.columns("lv_attr,lv_size,data_percent")?;
        let name = self.full_name();
        let refused = |why: &str| {
            let what = format!("{name} cannot hold the volume");
            ErrorReport::new(ErrorId::VolumeManager, what, why)
        };
        match thin_pool_state(&columns) {
            Some(ThinPool::Zeroing { free }) => Ok(free),
            Some(ThinPool::NotZeroing) => Err(refused(
                "it does not zero new chunks, so guests could read old data",
            )
            .next(format!("lvchange -Zy {name}"))),
            Some(ThinPool::Inactive) => {
                Err(refused("it is not active").next(format!("lvchange -ay {name}")))
            }
            None => Err(refused("it is not a thin pool").next(format!(
                "to list the thin pools: lvs -S segtype=thin-pool {}",
                self.group
            ))),
        }
    }

    /// The command of [`Self::extend`] as an administrator would type it.
    pub(super) fn extend_command(&self, size: u64) -> String {
        format!("lvextend -L {size}b {}", self.full_name())
    }

    /// Extends the volume to `size` bytes. LVM refuses a smaller size.
    pub(super) fn extend(&self, size: u64) -> Result<(), ErrorReport> {
        run(
            "lvextend",
            &["-L", &format!("{size}b"), "--", &self.full_name()],
        )
        .map(drop)
        // LVM advises to deactivate the volume, which the daemon has open.
        .map_err(|report| match report.why.contains("Snapshot origin") {
            true => report.next("remove its snapshots first: twinadm snapshot list RES"),
            false => report,
        })
    }

    /// Looks up whether the volume exists.
    pub(super) fn look(&self, size: u64) -> Result<Found, ErrorReport> {
        let columns = "lv_name,lv_tags,lv_size,vg_extent_size";
        let report = report("lvs", &["-o", columns, "--", &self.group])?;
        found(&report, &self.name, size)
            .ok_or_else(|| failed("lvs", "its report is not as expected"))
    }

    /// Creates the volume.
    pub(super) fn create(&self, size: u64, thin_pool: Option<&str>) -> Result<(), ErrorReport> {
        run("lvcreate", &self.arguments(size, thin_pool)).map(drop)
    }

    /// Removes the tag: from now on the volume is like any other.
    pub(super) fn finish(&self) -> Result<(), ErrorReport> {
        run("lvchange", &["--deltag", TAG, "--", &self.full_name()]).map(drop)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ThinPool {
    Zeroing { free: u64 },
    NotZeroing,
    Inactive,
}

/// `None` if the volume is no thin pool. lvs(8) explains the letters of `lv_attr`.
fn thin_pool_state(columns: &Value) -> Option<ThinPool> {
    let attributes = columns["lv_attr"].as_str()?.as_bytes();
    if attributes.first() != Some(&b't') {
        return None;
    }
    if attributes.get(7) != Some(&b'z') {
        return Some(ThinPool::NotZeroing);
    }
    // It has two decimals, and is empty if the pool is not active.
    let Ok(used) = columns["data_percent"]
        .as_str()?
        .replace('.', "")
        .parse::<u64>()
    else {
        return Some(ThinPool::Inactive);
    };
    let size = bytes(&columns["lv_size"])?;
    let free = size.saturating_sub((size / 10_000).saturating_mul(used));
    Some(ThinPool::Zeroing { free })
}

/// Whether it is a valid name by lvm(8).
pub(super) fn is_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+_.-".contains(&byte);
    !text.is_empty()
        && !text.starts_with('-')
        && text != "."
        && text != ".."
        && text.bytes().all(allowed)
}

/// The volume groups of this machine.
pub(crate) fn groups() -> Result<Vec<String>, ErrorReport> {
    let report = report("vgs", &["-o", "vg_name"])?;
    names_of_groups(&report).ok_or_else(|| failed("vgs", "its report is not as expected"))
}

/// The thin pools of this machine; none if LVM does not answer.
pub(super) fn thin_pools() -> Vec<Volume> {
    let report = report("lvs", &["-o", "vg_name,lv_name", "-S", "segtype=thin-pool"]);
    let report: Value = serde_json::from_str(&report.unwrap_or_default()).unwrap_or_default();
    let pool = |row: &Value| {
        Some(Volume {
            group: row["vg_name"].as_str()?.to_owned(),
            name: row["lv_name"].as_str()?.to_owned(),
        })
    };
    let rows = report["report"][0]["lv"].as_array();
    rows.into_iter().flatten().filter_map(pool).collect()
}

/// The physical volumes that this machine's LVM sees, each with the name of its group. Those without one are left out.
pub(crate) fn physical_volumes() -> Result<Vec<(PathBuf, String)>, ErrorReport> {
    let report = report("pvs", &["-o", "pv_name,vg_name"])?;
    let report: Value = serde_json::from_str(&report).unwrap_or_default();
    let all = report["report"][0]["pv"].as_array();
    let all = all.ok_or_else(|| failed("pvs", "its report is not as expected"))?;
    let named = all.iter().filter_map(|it| {
        let group = it["vg_name"].as_str().filter(|name| !name.is_empty())?;
        Some((it["pv_name"].as_str()?.into(), group.to_owned()))
    });
    Ok(named.collect())
}

/// Whether LVM's configuration hides the device. LVM has no report for that, only these messages.
pub(crate) fn is_filtered(device: &Path) -> bool {
    const HIDDEN: [&str; 2] = ["rejected by filter config", "not in devices file"];
    // Without a column of the group, pvs does not say why it skips a device.
    let answer = report(
        "pvs",
        &["-o", "pv_name,vg_name", "--", &device.to_string_lossy()],
    );
    answer.is_err_and(|it| HIDDEN.iter().any(|words| it.why.contains(words)))
}

fn names_of_groups(report: &str) -> Option<Vec<String>> {
    let report: Value = serde_json::from_str(report).ok()?;
    let groups = report.get("report")?.get(0)?.get("vg")?.as_array()?;
    let names = groups.iter().map(|it| it["vg_name"].as_str());
    names.map(|name| name.map(str::to_owned)).collect()
}

fn found(report: &str, name: &str, size: u64) -> Option<Found> {
    let report: Value = serde_json::from_str(report).ok()?;
    let volumes = report.get("report")?.get(0)?.get("lv")?.as_array()?;
    let Some(volume) = volumes.iter().find(|it| it["lv_name"] == name) else {
        return Some(Found::Nothing);
    };
    let mut tags = volume["lv_tags"].as_str()?.split(',');
    if !tags.any(|tag| tag == TAG) {
        return Some(Found::Other);
    }
    let extent = bytes(&volume["vg_extent_size"])?;
    Some(match bytes(&volume["lv_size"])? == rounded(size, extent) {
        true => Found::New,
        false => Found::NewOfOtherSize,
    })
}

/// Refuses if the group has no room for new volumes of these sizes.
pub(crate) fn check_room(group: &str, sizes: &[u64]) -> Result<(), ErrorReport> {
    let columns = "vg_free,vg_extent_size";
    let report = report("vgs", &["-o", columns, "--", group])?;
    let (free, extent) =
        room(&report).ok_or_else(|| failed("vgs", "its report is not as expected"))?;
    let needed = sizes.iter().map(|size| rounded(*size, extent));
    let needed = needed.fold(0, u64::saturating_add);
    if needed <= free {
        return Ok(());
    }
    let what = format!("{group} does not have enough free space");
    let why = format!(
        "{} are free, but {} are needed",
        size_text(free),
        size_text(needed)
    );
    Err(ErrorReport::new(ErrorId::VolumeManager, what, why)
        .next("extend the group (vgextend), or name another place or a smaller size"))
}

/// Free bytes of the group, and the length of its extents.
fn room(report: &str) -> Option<(u64, u64)> {
    let report: Value = serde_json::from_str(report).ok()?;
    let group = report.get("report")?.get(0)?.get("vg")?.get(0)?;
    Some((bytes(&group["vg_free"])?, bytes(&group["vg_extent_size"])?))
}

fn bytes(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

/// The size that LVM gives to a volume: whole extents.
fn rounded(size: u64, extent: u64) -> u64 {
    size.div_ceil(extent.max(1)).saturating_mul(extent.max(1))
}

pub(crate) fn report(program: &str, arguments: &[&str]) -> Result<String, ErrorReport> {
    let form = ["--reportformat", "json", "--units", "b", "--nosuffix"];
    run(program, &[&form, arguments].concat())
}

/// Runs a program, and returns what it wrote to stdout.
pub(crate) fn run<S: AsRef<str>>(program: &str, arguments: &[S]) -> Result<String, ErrorReport> {
    let output = in_c_locale(program)
        .args(arguments.iter().map(AsRef::as_ref))
        // Otherwise LVM would first warn about files that our caller has open.
        .env("LVM_SUPPRESS_FD_WARNINGS", "1")
        .output()
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => failed(program, "it is not installed, or not on PATH")
                .next("to use files instead of LVM, name a directory: --pool /srv/images"),
            _ => failed(program, &error.to_string()),
        })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let reason = reason(&output.stdout, &output.stderr);
    Err(failed(
        program,
        reason.as_deref().unwrap_or("it printed no reason"),
    ))
}

/// Why a command failed: its first error, since the others follow from that. From 2.03.26 on, LVM puts the errors of a
/// command with JSON output into that output instead of standard error.
fn reason(stdout: &[u8], stderr: &[u8]) -> Option<String> {
    let report: Value = serde_json::from_slice(stdout).unwrap_or_default();
    let log = report["log"].as_array().into_iter().flatten();
    let errors = log.filter(|entry| entry["log_type"] == "error");
    let logged = errors.filter_map(|entry| entry["log_message"].as_str());
    let stderr = String::from_utf8_lossy(stderr);
    let mut lines = logged.chain(stderr.lines()).map(str::trim);
    let reason = lines.find(|line| !line.is_empty() && !line.starts_with("WARNING"));
    reason.map(str::to_owned)
}

pub(crate) fn failed(program: &str, why: &str) -> ErrorReport {
    ErrorReport::new(ErrorId::VolumeManager, format!("{program} failed"), why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_begins_like_an_option_is_no_volume() {
        let name = |path: &str| Volume::of(Path::new(path)).map(|it| (it.group, it.name));
        let named = |group: &str, name: &str| Some((group.to_owned(), name.to_owned()));
        assert_eq!(name("/dev/vg0/vm-web.md"), named("vg0", "vm-web.md"));
        assert_eq!(name("/dev/mapper/vg0-vm--web"), named("vg0", "vm-web"));
        for path in [
            "/dev/mapper/----config=log{file=x}-y",
            "/dev/--config=x/y",
            "/dev/vg0/--help",
            "/dev/vg0/a b",
            "/dev/vg0/..",
            "/dev/sda3",
        ] {
            assert_eq!(name(path), None, "{path}");
        }
    }

    #[test]
    fn only_a_volume_that_was_made_here_and_never_served_is_taken_again() {
        let volume = |name: &str, tags: &str, size: &str| {
            format!(
                r#"{{"lv_name":"{name}", "lv_tags":"{tags}", "lv_size":"{size}", "vg_extent_size":"4096"}}"#
            )
        };
        let volumes = [
            volume("a", "x,twinblk.new", "8192"),
            volume("large", "twinblk.new", "12288"),
            volume("b", "twinblk.newer", "8192"),
            volume("db", "", "8192"),
        ];
        let report = format!(r#"{{"report": [{{"lv": [{}]}}]}}"#, volumes.join(","));
        for (name, expected) in [
            ("a", Found::New),
            ("large", Found::NewOfOtherSize),
            ("b", Found::Other),
            ("db", Found::Other),
            ("new", Found::Nothing),
        ] {
            assert_eq!(found(&report, name, 5000), Some(expected), "{name}");
        }
        let free = r#"{"report": [{"vg": [{"vg_free":"8192", "vg_extent_size":"4096"}]}]}"#;
        assert_eq!(room(free), Some((8192, 4096)));
        let report = r#"{"report": [{"vg": [{"vg_name":"vg0"}, {"vg_name":"fast"}]}]}"#;
        assert_eq!(names_of_groups(report).unwrap(), ["vg0", "fast"]);
        for unexpected in [
            "",
            r#"{"report":[]}"#,
            r#"{"report":[{"lv":[{"lv_name":"a"}]}]}"#,
        ] {
            assert_eq!(found(unexpected, "a", 1), None);
        }
    }

    #[test]
    fn the_reason_is_found_in_the_report_or_on_standard_error() {
        let report = br#"{"report": [{"lv": []}], "log": [
            {"log_type": "warn", "log_message": "Device has a new size."},
            {"log_type": "error", "log_message": "Volume group \"vg9\" not found"},
            {"log_type": "error", "log_message": "Cannot process volume group vg9"}]}"#;
        let expected = Some("Volume group \"vg9\" not found");
        assert_eq!(reason(report, b"").as_deref(), expected);
        let stderr = b"  WARNING: old header\n  Volume group \"vg9\" not found\n";
        assert_eq!(reason(br#"{"report": []}"#, stderr).as_deref(), expected);
        assert_eq!(reason(b"", b"\n"), None);
    }

    #[test]
    fn only_an_active_thin_pool_that_zeroes_has_room() {
        let state = |attributes: &str, used: &str| {
            let columns = serde_json::json!({"lv_attr": attributes, "lv_size": "40000", "data_percent": used});
            thin_pool_state(&columns)
        };
        let free = Some(ThinPool::Zeroing { free: 29_800 });
        assert_eq!(state("twi-aotz--", "25.50"), free);
        assert_eq!(state("twi-aot---", "25.50"), Some(ThinPool::NotZeroing));
        assert_eq!(state("twi---tz--", ""), Some(ThinPool::Inactive));
        assert_eq!(state("Vwi-aotz--", "25.50"), None);
    }

    #[test]
    fn lvm_runs_in_the_c_locale() {
        assert_eq!(run("printenv", &["LC_ALL"]).unwrap(), "C\n");
    }
}
