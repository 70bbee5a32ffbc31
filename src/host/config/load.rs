//! Reads the configuration from a directory: `twinblk.toml`, and the files of `resources.d`.
//!
//! [`load`] is strict, and fails for a mistake in any file. [`load_usable`] leaves out the resource files that are
//! wrong, so that one mistake does not stop the other resources. No other module of the configuration touches these
//! files.
//!
//! The arbitrator, the third voter, reads only `twinblk.toml`. It may serve several clusters, and [`FurtherCluster`]
//! finds the directories of all but its first.

use std::path::{Path, PathBuf};
use std::{fs, io};

use twinblk_api::Code;

use super::diagnostic::Diagnostic;
use super::source::{FileKind, SourceFile};
use super::usable::{Earlier, Usable, select};
use super::{Checked, lexical, parse};
use crate::input_file::{self, Cause, ReadError, Text};

/// Longest file read; a cluster file has some KiB, a resource file less.
const FILE_LEN_MAX: u64 = 4 << 20;

/// Why a file of `resources.d` is ignored.
pub const IGNORED_BECAUSE: &str = "only files named NAME.toml are read";

/// Which files count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// `twinblk.toml` and `resources.d`.
    All,
    /// `twinblk.toml` alone: the arbitrator.
    Cluster,
}

/// A cluster that an arbitrator serves beside its first one. Its directories are below those of the first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FurtherCluster {
    /// Its name, as in `[cluster] name`.
    pub name: String,
}

impl FurtherCluster {
    const CONFIG_DIR: &str = "clusters.d";

    /// Lists the clusters in `clusters.d` below `directory`, sorted by name. Entries that are not valid cluster names
    /// are left out, such as hidden directories.
    ///
    /// # Errors
    /// If they cannot be listed.
    pub fn all(directory: &Path) -> io::Result<Vec<Self>> {
        let entries = match fs::read_dir(directory.join(Self::CONFIG_DIR)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let name = entry?.file_name().into_string().ok();
            let name = name.filter(|name| super::name_fault(name).is_none());
            all.extend(name.map(|name| Self { name }));
        }
        all.sort();
        Ok(all)
    }

    /// The directory of its configuration; `first` is that of the first cluster.
    pub fn config_dir(&self, first: &Path) -> PathBuf {
        first.join(Self::CONFIG_DIR).join(&self.name)
    }

    /// Its state directory or its run directory; `first` is that of the first cluster.
    pub fn dir(&self, first: &Path) -> PathBuf {
        first.join("clusters").join(&self.name)
    }
}

/// Reads and checks the configuration of a directory.
///
/// # Errors
/// Every mistake of every file, warnings among them.
pub fn load(directory: &Path, scope: Scope) -> Result<Checked, Vec<Diagnostic>> {
    let listing = match scope {
        Scope::All => Listing::of(directory)?,
        Scope::Cluster => Listing::default(),
    };
    let ignored = Vec::from_iter(listing.ignored.iter().map(|path| ignored_warning(path)));
    let is_unknown = |found: &Diagnostic| found.id == Code::UnknownGuest;
    match load_files(&directory.join("twinblk.toml"), &listing.files) {
        // A reference to an unknown guest, as in `after`, is only a warning to the parser, since a file that was left
        // out may define that guest. Here all files were read, so it becomes an error.
        Ok(Checked { mut warnings, .. })
            if scope == Scope::All && warnings.iter().any(is_unknown) =>
        {
            for unknown in warnings.iter_mut().filter(|warning| is_unknown(warning)) {
                unknown.id = Code::BadValue;
            }
            Err([warnings, ignored].concat())
        }
        Ok(mut checked) => {
            checked.warnings.extend(ignored);
            Ok(checked)
        }
        Err(found) => Err([found, ignored].concat()),
    }
}

/// Like [`load_usable`] for an arbitrator, which has only `twinblk.toml`.
pub fn load_cluster(directory: &Path) -> Result<Usable, Vec<Diagnostic>> {
    let files = read_all(&directory.join("twinblk.toml"), &[])?;
    Ok(Usable {
        checked: super::parse(&files)?,
        files,
        refused: Vec::new(),
        ignored: Vec::new(),
    })
}

/// The key `timeout-scale` from the `twinblk.toml` in `directory`, or its default if that is unreadable or wrong.
pub fn timeout_scale_in(directory: &Path) -> u32 {
    load(directory, Scope::Cluster).map_or(1, |checked| checked.config.timeout_scale)
}

/// Like [`load`], but leaves out the files of `resources.d` that are wrong. `earlier`: the files in use so far, which
/// win conflicts and can stand in for a broken new version.
///
/// # Errors
/// The mistakes of `twinblk.toml`, or that `resources.d` cannot be listed.
pub fn load_usable(directory: &Path, earlier: Earlier<'_>) -> Result<Usable, Vec<Diagnostic>> {
    let cluster = read_source(FileKind::Cluster, &directory.join("twinblk.toml"));
    let cluster = cluster.map_err(|error| vec![*error])?;
    let Listing { mut files, ignored } = Listing::of(directory)?;
    // Oldest first: if nothing else decides a conflict between two files, the one changed last is refused.
    files.sort_by_cached_key(|path| fs::metadata(path).and_then(|file| file.modified()).ok());
    let (mut readable, mut unreadable) = (Vec::new(), Vec::new());
    for path in files {
        match read_source(FileKind::Resources, &path) {
            Ok(file) => readable.push(file),
            Err(error) => unreadable.push((path.display().to_string(), *error)),
        }
    }
    let usable = select(cluster, readable, unreadable, earlier)?;
    Ok(Usable { ignored, ..usable })
}

/// Like [`load_usable`], with one more file of `resources.d` that does not exist yet, and must be right.
///
/// # Errors
/// See [`load_usable`], and the mistakes of the new file.
pub fn load_with(directory: &Path, new: SourceFile) -> Result<Checked, Vec<Diagnostic>> {
    let mut files = load_usable(directory, Earlier::default())?.files;
    files.push(new);
    parse(&files)
}

/// Reads and checks one file with those that belong to it: a `twinblk.toml` with the `resources.d` beside it, a file
/// of `resources.d` with the `twinblk.toml` above it, any other file alone.
///
/// # Errors
/// Every mistake, warnings among them.
pub fn load_file(file: &Path) -> Result<Checked, Vec<Diagnostic>> {
    let directory = file.parent().unwrap_or(Path::new(""));
    if file.file_name().is_some_and(|name| name == "twinblk.toml") {
        return load(directory, Scope::All);
    }
    let above = directory.parent().map(|above| above.join("twinblk.toml"));
    match above.filter(|above| directory.ends_with("resources.d") && above.is_file()) {
        Some(cluster) => {
            let mut checked = load_files(&cluster, &[file.to_owned()])?;
            if !is_resource_file(file) {
                checked
                    .warnings
                    .push(ignored_warning(&file.display().to_string()));
            }
            Ok(checked)
        }
        None => load_files(file, &[]),
    }
}

/// Reads the files of a configuration directory without checking them.
///
/// # Errors
/// One for each file that cannot be read.
pub fn read_sources(directory: &Path) -> Result<Vec<SourceFile>, Vec<Diagnostic>> {
    let listing = Listing::of(directory)?;
    read_all(&directory.join("twinblk.toml"), &listing.files)
}

fn load_files(cluster: &Path, resources: &[PathBuf]) -> Result<Checked, Vec<Diagnostic>> {
    parse(&read_all(cluster, resources)?)
}

/// Reads the cluster's file, then those of resources.
fn read_all(cluster: &Path, resources: &[PathBuf]) -> Result<Vec<SourceFile>, Vec<Diagnostic>> {
    let mut files = Vec::new();
    let mut unreadable = Vec::new();
    let resources = resources
        .iter()
        .map(|path| (FileKind::Resources, path.as_path()));
    for (kind, path) in [(FileKind::Cluster, cluster)].into_iter().chain(resources) {
        match read_source(kind, path) {
            Ok(file) => files.push(file),
            Err(diagnostic) => unreadable.push(*diagnostic),
        }
    }
    match unreadable.is_empty() {
        true => Ok(files),
        false => Err(unreadable),
    }
}

/// What is in `resources.d`, in the order of the names.
#[derive(Default)]
struct Listing {
    files: Vec<PathBuf>,
    /// Entries that are not read because of their names, and get a warning. Editors' temporary files are not among
    /// them.
    ignored: Vec<String>,
}

impl Listing {
    /// Lists `resources.d` of `config_dir`, which need not exist.
    fn of(config_dir: &Path) -> Result<Self, Vec<Diagnostic>> {
        let directory = config_dir.join("resources.d");
        let listed = fs::read_dir(&directory).and_then(|entries| {
            entries
                .map(|entry| Ok(entry?.path()))
                .collect::<io::Result<Vec<_>>>()
        });
        let mut paths = match listed {
            Ok(paths) => paths,
            // If the directory above is no directory, the error of `twinblk.toml` says so.
            Err(error) if error.kind() == io::ErrorKind::NotFound || !config_dir.is_dir() => {
                Vec::new()
            }
            Err(error) => {
                let error = Cause::Io(error).at(&directory);
                return Err(vec![unreadable(FileKind::Resources, &error)]);
            }
        };
        paths.sort();
        let mut listing = Self::default();
        for path in paths {
            if is_resource_file(&path) {
                listing.files.push(path);
            } else if !is_editor_file(&path) {
                listing.ignored.push(path.display().to_string());
            }
        }
        Ok(listing)
    }
}

fn is_resource_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.ends_with(".toml") && !name.starts_with('.')
}

/// Whether an editor or a tool keeps such a file for itself.
fn is_editor_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_hidden = name.starts_with(".#") || (name.starts_with('.') && !name.ends_with(".toml"));
    is_hidden || name.ends_with(['~', '#'])
}

fn ignored_warning(path: &str) -> Diagnostic {
    let message = format!("{path} is ignored: {IGNORED_BECAUSE}");
    Diagnostic::nowhere(Code::FileIgnored, message)
}

/// Reads one file without checking it. Its comments may be in any encoding.
///
/// # Errors
/// If it cannot be read, or is no text.
pub fn read_source(kind: FileKind, path: &Path) -> Result<SourceFile, Box<Diagnostic>> {
    let read = input_file::read_text(path, FILE_LEN_MAX);
    let Text { text, latin1 } = read.map_err(|error| unreadable(kind, &error))?;
    let path = path.display().to_string();
    if let Some(at) = lexical::first_outside_comments(&text, &latin1) {
        let line = text[..at].matches('\n').count() + 1;
        let message = format!("{path}: line {line} is not UTF-8 text");
        return Err(Box::new(Diagnostic {
            next: Some("save the file as UTF-8".to_owned()),
            ..Diagnostic::nowhere(Code::ConfigSyntax, message)
        }));
    }
    Ok(SourceFile { kind, path, text })
}

/// The diagnostic for a file that cannot be read, with the remedy that fits the cause.
fn unreadable(kind: FileKind, error: &ReadError) -> Diagnostic {
    let (id, next) = match &error.cause {
        Cause::Io(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            (Code::Permission, None)
        }
        Cause::Io(error)
            if error.kind() == io::ErrorKind::NotFound && kind == FileKind::Cluster =>
        {
            let next = "set up this host (/usr/share/doc/twinblk/installing.md), name another directory (--config \
                        DIR), or just try twinblk: twinadm demo";
            (Code::ConfigUnreadable, Some(next))
        }
        _ if error.limit_remedy().is_some() => (Code::ConfigUnreadable, error.limit_remedy()),
        Cause::NotText => (
            Code::ConfigSyntax,
            Some("restore the file, for example from the other node"),
        ),
        _ if kind == FileKind::Resources => (
            Code::ConfigUnreadable,
            Some("restore it, or move it out of resources.d"),
        ),
        _ => (Code::ConfigUnreadable, None),
    };
    Diagnostic {
        next: next.map(str::to_owned),
        ..Diagnostic::nowhere(id, error.to_string())
    }
}
