//! Removes a resource from the configuration files, and leaves everything else in them as it was written.
//!
//! The text is cut by lines, and then parsed as the daemon would do it. Nothing is written unless the resource is the
//! only difference.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use replicator::admin::{ErrorId, ErrorReport};
use twinblk::config::{Difference, Earlier, SourceFile, load_usable, parse};

/// Removes the resource, and returns the steps that were done; none if no file has it.
///
/// # Errors
/// If a file cannot be read or written, or a person has to remove the resource.
pub(crate) fn take_out(config_dir: &Path, name: &str) -> Result<Vec<String>, ErrorReport> {
    let usable = load_usable(config_dir, Earlier::default());
    let usable = usable.map_err(|found| by_hand(name, &first(&found)))?;
    if let Some(file) = usable.refusal_of(name) {
        return Err(by_hand(name, &format!("{}: {}", file.path, file.reason())));
    }
    let (before, old) = (usable.files, usable.checked);
    if old.config.resource(name).is_none() {
        return Ok(Vec::new());
    }
    let mut after = before.clone();
    for file in &mut after {
        file.text = without(&file.text, name);
    }
    let new = parse(&after).map_err(|found| by_hand(name, &first(&found)))?;
    let differences = old.config.differences(&new.config);
    if differences != [Difference::Removed(name.to_owned())] {
        return Err(by_hand(name, "it does not have its own tables there"));
    }
    let changed = before
        .iter()
        .zip(&after)
        .filter(|(old, new)| old.text != new.text);
    changed.map(|(_, new)| write(new)).collect()
}

fn first(found: &[twinblk::config::Diagnostic]) -> String {
    let error = found.iter().find(|it| !it.id.is_warning());
    error.map_or_else(String::new, |it| it.message.clone())
}

fn by_hand(name: &str, why: &str) -> ErrorReport {
    let what = format!("{name} is not taken out of the files");
    ErrorReport::new(ErrorId::PartFailed, what, why).next(format!(
        "delete everything with resource.{name} yourself, then: twinadm adjust {name}"
    ))
}

/// Writes a file, whole or not at all. A file without any settings left is deleted.
fn write(file: &SourceFile) -> Result<String, ErrorReport> {
    let path = Path::new(&file.path);
    let is_empty = says_nothing(&file.text);
    let write = || -> io::Result<()> {
        if is_empty {
            fs::remove_file(path)?;
        } else {
            // A name that no configuration file has.
            let fresh = path.with_extension(format!("{}.new", std::process::id()));
            let mut written = File::create(&fresh)?;
            written.write_all(file.text.as_bytes())?;
            written.set_permissions(fs::metadata(path)?.permissions())?;
            written.sync_all()?;
            fs::rename(&fresh, path)?;
        }
        File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
    };
    match write() {
        Ok(()) if is_empty => Ok(format!("{} deleted", path.display())),
        Ok(()) => Ok(format!("taken out of {}", path.display())),
        // On a machine with one directory for both nodes, the other node's part has been faster.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(format!("{} does not exist any more", path.display()))
        }
        Err(error) => {
            let what = format!("{} cannot be written", path.display());
            Err(ErrorReport::new(
                ErrorId::DirectoryUnusable,
                what,
                error.to_string(),
            ))
        }
    }
}

fn says_nothing(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    lines.all(|line| line.is_empty() || line.starts_with('#'))
}

/// The text without the tables of the resource and the comments directly above them. Pure.
fn without(text: &str, name: &str) -> String {
    let mut kept = String::new();
    // Comments that may belong to the next table.
    let mut above = String::new();
    let mut is_own = false;
    for line in text.split_inclusive('\n') {
        let trimmed = line.trim();
        if trimmed.starts_with('#') {
            above.push_str(line);
            continue;
        }
        if trimmed.starts_with('[') {
            is_own = is_table_of(trimmed, name);
        }
        if !is_own {
            kept.push_str(&above);
            kept.push_str(line);
        }
        above.clear();
    }
    kept.push_str(&above);
    kept
}

/// Whether the line is `[resource.NAME]`, `[[resource.NAME.volume]]` or the like, quoted or not.
fn is_table_of(header: &str, name: &str) -> bool {
    let key: String = header.chars().filter(|it| !it.is_whitespace()).collect();
    let key = key.trim_start_matches('[');
    let Some(key) = key.strip_prefix("resource.") else {
        return false;
    };
    let written = [name.to_owned(), format!("\"{name}\""), format!("'{name}'")];
    written.iter().any(|name| {
        key.strip_prefix(name.as_str())
            .is_some_and(|rest| rest.starts_with([']', '.']))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Of the web team.\n\n# The old server.\n[resource.vm-web]\nprefer = \"kvm-a\" # near\n\
        # its disk\n[[resource.vm-web.volume]]\nid = 0\n\n# Its disk is slow.\n[resource.vm-web2]\n\
        [[resource.\"vm-web2\".volume]]\nid = 0\n# The end.\n";

    #[test]
    fn a_resource_goes_with_its_comments_and_nothing_else_does() {
        assert_eq!(
            without(TEXT, "vm-web"),
            "# Of the web team.\n\n# Its disk is slow.\n[resource.vm-web2]\n\
             [[resource.\"vm-web2\".volume]]\nid = 0\n# The end.\n"
        );
        assert_eq!(without(TEXT, "vm"), TEXT);
        let rest = without(&without(TEXT, "vm-web"), "vm-web2");
        assert!(says_nothing(&rest), "{rest}");
    }
}
