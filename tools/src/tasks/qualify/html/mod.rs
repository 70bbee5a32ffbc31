//! `twinadm qualify --report FILE`: writes the result of the acceptance test as one HTML page that can be printed, or
//! attached to a bug report.
//!
//! | module | job |
//! |---|---|
//! | `redact` | removes secrets and addresses from the result |
//! | `page` | the result as HTML |
//! | `plot` | its figures as bars, in SVG |
//! | `hosts` | the table of hardware and versions |

mod hosts;
mod page;
mod plot;
mod redact;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use twinblk_api::ErrorReport;
use twinblk_host::output_file::replace_text;
use twinblk_host::system_error;

use super::outcome::Qualification;
use crate::context::{Context, Failure};

/// The length of the trial file that tests for free space: about that of a real HTML report.
const TRIAL_LEN: usize = 64 << 10;

/// Checks that the page could be written, so that a typing error does not cost a run of ten minutes. Leaves no file.
pub(super) fn check_writable(path: &Path) -> Result<(), ErrorReport> {
    let next = "name a file in a directory that exists, is writable, and has free space";
    try_beside(path).map_err(|error| unwritable(path, &error).next(next))
}

/// Replaces the file atomically.
pub(super) fn write(context: &Context, path: &Path, result: &Qualification) -> Result<(), Failure> {
    let page = page::render(&redact::redacted(result));
    let next = "write the stored result elsewhere: twinadm qualify --last --report FILE";
    replace_text(path, &page).map_err(|error| unwritable(path, &error).next(next))?;
    context.tell(&format!("the report is in {}", path.display()));
    Ok(())
}

/// Writes and removes a hidden file of the page's size beside `path`.
fn try_beside(path: &Path) -> io::Result<()> {
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let names_directory = [b"/".as_slice(), b"/."]
        .iter()
        .any(|end| path.as_os_str().as_bytes().ends_with(end));
    let is_other = names_directory || fs::metadata(path).is_ok_and(|found| !found.is_file());
    let Some(name) = target.file_name().filter(|_| !is_other) else {
        return Err(io::Error::other("it is no regular file"));
    };
    if target.exists() {
        File::options().read(true).write(true).open(&target)?;
    }
    let mut hidden = OsString::from(".");
    hidden.push(name);
    hidden.push(format!(".{}.try", std::process::id()));
    let trial = target.with_file_name(hidden);
    let written = File::create_new(&trial)?.write_all(&vec![b' '; TRIAL_LEN]);
    written.and(fs::remove_file(&trial))
}

fn unwritable(path: &Path, error: &io::Error) -> ErrorReport {
    let what = format!("cannot write the report to {}", path.display());
    system_error::unwritable(what, error)
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_place_is_tried_without_a_trace_and_an_unusable_one_is_refused() {
        let dir = TestDir::new("report");
        fs::write(dir.join("old.html"), "old").unwrap();
        nix::unistd::mkfifo(&dir.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for name in ["new.html", "old.html"] {
            check_writable(&dir.join(name)).unwrap();
        }
        let long = "x".repeat(255);
        for name in [
            "",
            "..",
            "fifo",
            "new/",
            "new/.",
            "absent/new.html",
            "old.html/new.html",
            &long,
        ] {
            let Err(report) = check_writable(&dir.join(name)) else {
                panic!("{name} is accepted");
            };
            assert!(report.what.starts_with("cannot write the report"), "{name}");
        }
        assert_eq!(fs::read_to_string(dir.join("old.html")).unwrap(), "old");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
    }
}
