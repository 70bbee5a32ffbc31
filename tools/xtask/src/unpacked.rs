//! Debian packages that are unpacked in a directory, because installing them would change the machine.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::{Outcome, at, run};

/// Downloads `package` and unpacks it in `dir`. `parts` are the files to unpack, as tar(1) matches names; empty: all.
pub(crate) fn fetch(package: &str, dir: &Path, parts: &[&str]) -> Outcome {
    let at_dir = at(&dir);
    fs::create_dir_all(dir).map_err(at_dir)?;
    let mut download = Command::new("apt-get");
    download.current_dir(dir);
    download.args(["-q=2", "-o", "APT::Sandbox::User=root", "download", package]);
    if !run::passes(&mut download)? {
        return Ok(false);
    }
    for entry in fs::read_dir(dir).map_err(at_dir)?.flatten() {
        let archive = entry.path();
        if archive.extension().is_some_and(|end| end == "deb") {
            if !unpack(&archive, dir, parts)? {
                return Ok(false);
            }
            fs::remove_file(&archive).map_err(at_dir)?;
        }
    }
    Ok(true)
}

/// Unpacks a package completely, or only `parts` of it.
fn unpack(archive: &Path, dir: &Path, parts: &[&str]) -> Outcome {
    let mut files = Command::new("dpkg-deb");
    let mut files = files
        .arg("--fsys-tarfile")
        .arg(archive)
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| format!("dpkg-deb: {error}"))?;
    let mut unpack = Command::new("tar");
    unpack
        .arg("-x")
        .current_dir(dir)
        .arg("--wildcards")
        .args(parts);
    unpack.stdin(files.stdout.take().map_or_else(Stdio::null, Stdio::from));
    let unpacked = run::passes(&mut unpack)?;
    let read = files.wait().map_err(|error| format!("dpkg-deb: {error}"))?;
    Ok(unpacked && read.success())
}
