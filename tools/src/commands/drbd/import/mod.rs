//! `import-drbd`: translates DRBD's configuration into twinblk's, and reports what became of each part.
//!
//! `files` reads DRBD's files with their includes into a [`Drbd`] model, and `devices` reads the sizes of the DRBD
//! devices whose disks are on this machine. `translate` turns both into the texts of twinblk's files, without I/O. This
//! file prints those texts, or writes them below `--out`. The report goes to stderr.

mod devices;
mod fates;
mod files;
mod notes;
mod options;
mod pair;
mod patterns;
mod resource;
mod translate;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::json;
use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::config_editor::ConfigEditor;
use twinblk_host::input_file::read_bytes;

use crate::client::orders::put_plan;
use crate::context::{Context, Failure};
use crate::drbd::model::Drbd;
use crate::drbd::statement::ParseError;
use crate::{cli, drbd};

use files::Files;
use translate::{Facts, Import, Size, translate};

/// The file of the cluster, below the configuration directory.
const CLUSTER_FILE: &str = "twinblk.toml";

/// Translates the files.
///
/// # Errors
/// If one cannot be read, no resource can be imported, or a file would be overwritten.
pub(crate) fn import_drbd(context: &Context, arguments: &cli::ImportDrbd) -> Result<u8, Failure> {
    let mut files = Files::default();
    let drbd = files
        .read(&arguments.files)
        .map_err(|found| context.refuse(&[*found]))?;
    let mut sizes = devices::sizes(&drbd, &context.local_node());
    for typed in &arguments.sizes {
        let volume = (typed.resource.clone(), typed.volume);
        sizes.insert(volume, Size::Typed(typed.bytes));
    }
    let mapped_volumes = devices::mapped_volumes(&drbd);
    let facts = Facts {
        sizes,
        mapped_volumes,
    };
    let import = translate(&drbd, &facts, &arguments.cluster);
    context.tell(import.notes.text(|at| files.line_of(at)).trim_end());
    if import.resources.is_empty() {
        let what = "nothing is imported";
        let why = match drbd.resources.is_empty() {
            true => "the files have no resource",
            false => "every resource was refused, for the reasons above",
        };
        return Err(Code::NothingImported.error(what, why).into());
    }
    let code = match &arguments.out {
        Some(directory) => write(context, directory, &import, arguments.force)?,
        None => put(context, &import)?,
    };
    let next = next_steps(&import);
    if !next.is_empty() {
        context.tell(next.trim_end());
    }
    Ok(match import.refused {
        0 => code,
        _ => exit::REFUSED,
    })
}

/// Translates the text of one file, without reading or writing anything. Returns the contents of
/// `twinblk.toml`, or `None` if no resource can be imported.
///
/// # Errors
/// If it is not a configuration of DRBD.
pub fn import_text(text: &str) -> Result<Option<String>, ParseError> {
    let mut drbd = Drbd::default();
    drbd.take(&drbd::parse(0, text)?)?;
    let import = translate(&drbd, &Facts::default(), "lab");
    Ok((!import.resources.is_empty()).then(|| import.as_single_file()))
}

/// Prints the new configuration on stdout instead of writing files.
fn put(context: &Context, import: &Import) -> Result<u8, Failure> {
    let files = BTreeMap::from_iter(output_files(import));
    let document = json!({ "files": files, "report": import.notes.lines });
    context.put_as(&document, &import.as_single_file())
}

/// The files to write: path below the configuration directory, and contents.
fn output_files(import: &Import) -> Vec<(PathBuf, String)> {
    let mut files = vec![(PathBuf::from(CLUSTER_FILE), import.cluster.clone())];
    for (name, text) in &import.resources {
        files.push((
            Path::new("resources.d").join(format!("{name}.toml")),
            text.clone(),
        ));
    }
    files
}

/// What the import does with one output file. `Kept`: it exists with other content, and may not be overwritten.
enum FileFate {
    Equal,
    Created,
    Overwritten,
    Kept,
}

fn fate(path: &Path, text: &str, may_overwrite: bool) -> FileFate {
    match read_bytes(path, text.len() as u64).map_err(io::Error::from) {
        Ok(found) if found == text.as_bytes() => FileFate::Equal,
        Err(error) if error.kind() == io::ErrorKind::NotFound => FileFate::Created,
        _ if may_overwrite => FileFate::Overwritten,
        _ => FileFate::Kept,
    }
}

/// Writes the files that are missing, and keeps existing ones that differ. With `force` the files of resources are
/// overwritten. The cluster's file never is: it has what DRBD does not know, such as the arbitrator.
fn write(context: &Context, directory: &Path, import: &Import, force: bool) -> Result<u8, Failure> {
    let editor = (!context.dry_run).then(|| ConfigEditor::lock(directory));
    let editor = editor.transpose().map_err(ErrorReport::from)?;
    let mut steps = Vec::new();
    let (mut changed, mut kept) = (Vec::new(), Vec::new());
    for (path, text) in output_files(import) {
        let may_overwrite = force && path != Path::new(CLUSTER_FILE);
        let path = directory.join(path);
        match fate(&path, &text, may_overwrite) {
            FileFate::Equal => continue,
            FileFate::Created => steps.push(format!("create {}", path.display())),
            FileFate::Overwritten => steps.push(format!("overwrite {}", path.display())),
            FileFate::Kept => {
                kept.push(path.display().to_string());
                continue;
            }
        }
        changed.push((path, text));
    }
    let Some(editor) = editor else {
        return put_plan(context, &steps);
    };
    let mut written = Vec::new();
    for (path, text) in changed {
        editor.write(&path, &text).map_err(ErrorReport::from)?;
        context.tell(&format!("{}: written", path.display()));
        written.push(path.display().to_string());
    }
    let (changed, report) = (!written.is_empty(), &import.notes.lines);
    context.record(
        &json!({ "changed": changed, "written": written, "not_changed": kept, "report": report }),
    )?;
    if kept.is_empty() {
        return Ok(exit::OK);
    }
    let what = format!("not changed: {}", kept.join(", "));
    if force {
        context.tell(&what);
        return Ok(exit::OK);
    }
    let why = "the import has other content for these files";
    let report = Code::FileExists.error(what, why);
    context.tell_error(&report.next(format!(
        "to create the file of a resource again: remove it and run the import again, or add --force. Change \
         {CLUSTER_FILE} by hand"
    )));
    Ok(exit::REFUSED)
}

/// What the user must do before using the configuration: each command once, with all nodes that need it.
fn next_steps(import: &Import) -> String {
    let mut steps: Vec<(&str, String)> = Vec::new();
    for (node, command) in &import.commands {
        match steps.iter_mut().find(|(known, _)| known == command) {
            Some((_, nodes)) => *nodes += &format!(" and {node}"),
            None => steps.push((command, node.clone())),
        }
    }
    let lines = steps
        .iter()
        .map(|(command, nodes)| format!("next, on {nodes}: {command}\n"));
    let arbitrator = import.lacks_arbitrator.then(|| {
        "next, in twinblk.toml: add the arbitrator, and after each host's address a second one that the arbitrator \
         can reach\n"
            .to_owned()
    });
    lines.chain(arbitrator).collect()
}

#[cfg(test)]
mod tests {
    use replicator::types::ByteLen;

    use super::*;

    /// docs/migrating.md shows what its own example becomes on a host whose disks can be read.
    #[test]
    fn the_page_shows_what_is_made() {
        let page = include_str!("../../../../../docs/migrating.md");
        let examples = [
            include_str!("../../../../../docs/examples/drbd/drbd.d/global_common.conf"),
            include_str!("../../../../../docs/examples/drbd/drbd.d/vm-web.res"),
        ];
        let mut found = Drbd::default();
        for (file, text) in examples.into_iter().enumerate() {
            found.take(&drbd::parse(file, text).unwrap()).unwrap();
        }
        let disk = ByteLen(40 << 30);
        let size = drbd::metadata::device_by_formula(disk, 1).unwrap();
        let facts = Facts {
            sizes: [(("vm-web".to_owned(), 0), Size::InSync(size.0))].into(),
            ..Facts::default()
        };
        let import = translate(&found, &facts, "lab");
        let report = import.notes.text(|at| {
            let line = examples[at.file][..at.start].lines().count();
            format!("/etc/drbd.d/global_common.conf:{line}")
        });
        // The page shows a part of the report.
        let is_reported = |line: &&str| {
            ["  mapped", "  dropped", "  refused"]
                .iter()
                .any(|it| line.starts_with(it))
        };
        let shown: Vec<_> = page.lines().filter(is_reported).collect();
        assert!(shown.len() > 2, "{shown:?}");
        for line in shown {
            assert!(
                report.lines().any(|it| it == line),
                "{line} is not in:\n{report}"
            );
        }
        for made in [next_steps(&import), import.resources[0].1.clone()] {
            assert!(
                page.contains(&made),
                "docs/migrating.md should show:\n{made}"
            );
        }
    }

    #[test]
    fn unknown_never_permits_overwriting_a_file() {
        test_common::assert_unknown_never_permits(|[is_absent]| {
            let directory = test_common::TestDir::new("import");
            let path = directory.join("web.toml");
            match is_absent {
                Some(true) => {}
                Some(false) => std::fs::write(&path, "old").unwrap(),
                None => std::os::unix::fs::symlink(&path, &path).unwrap(),
            }
            !matches!(fate(&path, "new", false), FileFate::Kept)
        });
    }
}
