//! Edits the tables of a resource in its configuration file, for commands such as `volume add` or `guest protect`.
//! Comments, order and spelling of everything else stay as they are.
//!
//! A command collects its edits in a [`ConfigFile`] without a lock, so that it can validate and preview them.
//! [`ConfigFile::save`] then takes the lock of the configuration directory ([`ConfigEditor`]), reads the file again,
//! and replays the edits on that text. It refuses if somebody has changed the same resource meanwhile. [`take_out`]
//! removes a whole resource.

use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, InlineTable, Item, Value};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{
    Config, Diagnostic, Difference, Earlier, ResourceConfig, SourceFile, load_usable, parse,
};
use twinblk_host::config_editor::ConfigEditor;

use super::document::{self, Segment};
use crate::client::local::no_such_resource;

/// A table of the resource that a [`ConfigFile`] edits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Table {
    /// `[resource.NAME]`
    Resource,
    /// `[resource.NAME.guest]`
    Guest,
    /// `[resource.NAME.service]`
    Service,
    /// The `[[resource.NAME.volume]]` with this `id`.
    Volume(u16),
}

/// A configuration file with edits that are not saved yet.
#[derive(Debug)]
pub(crate) struct ConfigFile {
    config_dir: PathBuf,
    /// The resource as it was read.
    original: ResourceConfig,
    /// The edits for [`Self::save`] to replay: a table with a key and its new value, or with `None` if the table is
    /// removed.
    edits: Vec<(Table, Option<(String, Value)>)>,
    /// All valid files, as they were read.
    sources: Vec<SourceFile>,
    /// The index of this file in `sources`.
    source_index: usize,
    path: PathBuf,
    document: DocumentMut,
    /// What `document` printed before the first edit.
    unedited: String,
}

impl ConfigFile {
    /// The file that defines `resource`: `twinblk.toml`, or one of `resources.d`.
    pub(crate) fn of_resource(config_dir: &Path, resource: &str) -> Result<Self, ErrorReport> {
        let usable = load_usable(config_dir, Earlier::default());
        let usable = usable.map_err(|found| first_error(&found))?;
        let found = usable
            .files
            .iter()
            .enumerate()
            .find_map(|(source_index, file)| {
                let document: DocumentMut = file.text.replace("\r\n", "\n").parse().ok()?;
                document.get("resource")?.get(resource)?;
                Some((source_index, document))
            });
        // `usable` leaves out invalid files of `resources.d`. If one of them defines the resource, its first error is
        // reported below.
        let original = usable.checked.config.resource(resource).cloned();
        let Some(((source_index, document), original)) = found.zip(original) else {
            return Err(match usable.refusal_of(resource) {
                Some(file) => first_error(&file.errors),
                None => no_such_resource(resource),
            });
        };
        Ok(Self {
            config_dir: config_dir.to_owned(),
            original,
            edits: Vec::new(),
            path: PathBuf::from(&usable.files[source_index].path),
            sources: usable.files,
            source_index,
            unedited: document.to_string(),
            document,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Sets a key, and creates its table if that is missing. An empty list is invalid, so it removes the key.
    pub(crate) fn set(
        &mut self,
        table: Table,
        key: &str,
        value: impl Into<Value>,
    ) -> Result<(), ErrorReport> {
        self.edit(table, Some((key.to_owned(), value.into())))
            .ok_or_else(|| no_such_resource(&self.original.name))
    }

    /// Removes a table; returns whether it was there.
    pub(crate) fn remove_table(&mut self, table: Table) -> bool {
        self.edit(table, None).is_some()
    }

    /// Records an edit and applies it to the document: sets the key in `entry`, or removes the table if that is `None`.
    /// Returns `None` if the document lacks the place for the edit.
    fn edit(&mut self, table: Table, entry: Option<(String, Value)>) -> Option<()> {
        self.edits.push((table, entry.clone()));
        let key = |key: &str| Segment::Key(key.to_owned());
        let mut path = vec![key("resource"), key(&self.original.name)];
        document::get(&self.document, &path)?;
        match table {
            Table::Resource => {}
            Table::Guest => path.push(key("guest")),
            Table::Service => path.push(key("service")),
            Table::Volume(id) => {
                path.push(key("volume"));
                let volumes = document::get_mut(&mut self.document, &path)?;
                let found = ids(volumes).position(|other| other == i64::from(id));
                let at = match (found, &entry) {
                    (None, Some(_)) => insert_volume(volumes, id.into()),
                    _ => found,
                };
                path.push(Segment::Index(at?));
            }
        }
        let Some((name, value)) = entry else {
            return document::remove(&mut self.document, &path);
        };
        path.push(key(&name));
        if value.as_array().is_some_and(toml_edit::Array::is_empty) {
            return document::remove(&mut self.document, &path);
        }
        document::set(&mut self.document, &path, value)
    }

    /// The configuration as it would be with the edits.
    pub(crate) fn check(&self) -> Result<Config, ErrorReport> {
        let mut sources = self.sources.clone();
        sources[self.source_index].text = self.document.to_string();
        let checked = parse(&sources).map_err(|found| first_error(&found))?;
        Ok(checked.config)
    }

    /// Checks the edits and writes them, whole or not at all. Returns whether there were any.
    pub(crate) fn save(self) -> Result<bool, ErrorReport> {
        if self.document.to_string() == self.unedited {
            return Ok(false);
        }
        let editor = ConfigEditor::lock(&self.config_dir)?;
        let name = &self.original.name;
        let mut now = Self::of_resource(&self.config_dir, name)?;
        for (table, entry) in self.edits {
            match entry {
                Some((key, value)) => now.set(table, &key, value)?,
                None => _ = now.remove_table(table),
            }
        }
        let text = now.document.to_string();
        if text == now.unedited {
            return Ok(false);
        }
        // The edits were computed from the original definition, and may be wrong for a changed one.
        if now.original != self.original {
            let what = format!("{} cannot be written", now.path.display());
            let why = format!("somebody else has changed {name} meanwhile");
            return Err(Code::Busy.error(what, why).next("run the command again"));
        }
        now.check()?;
        editor.write(&now.path, &text)?;
        Ok(true)
    }

    /// The file's text without the resource. Fails unless that removal is the only change of the parsed configuration.
    fn text_without_resource(mut self) -> Result<String, ErrorReport> {
        let (name, old) = (self.original.name.clone(), self.check()?);
        // Cutting lines takes the comments along, but cannot remove an inline table or dotted keys.
        let cut = without_resource_tables(&self.sources[self.source_index].text, &name);
        self.remove_table(Table::Resource);
        let is_exact = |text: &String| {
            self.sources[self.source_index].text.clone_from(text);
            let new = parse(&self.sources);
            new.is_ok_and(|new| old.differences(&new.config) == [Difference::Removed(name.clone())])
        };
        let exact = [cut, self.document.to_string()].into_iter().find(is_exact);
        exact.ok_or_else(|| {
            manual_removal_error(&name, "the rest of its file would not stay as it is")
        })
    }
}

/// Adds a table for the volume `id`, in the order of the ids, and returns its position.
fn insert_volume(volumes: &mut Item, id: i64) -> Option<usize> {
    let at = ids(volumes).take_while(|other| *other < id).count();
    let new = toml_edit::Table::from_iter([("id", id)]);
    match volumes.as_array_of_tables_mut() {
        Some(tables) => tables.insert(at, new),
        None => volumes.as_array_mut()?.insert(at, new.into_inline_table()),
    }
    Some(at)
}

/// Removes a resource, and its file if no settings are left. Returns the steps that were done; none if no file has it.
pub(crate) fn take_out(config_dir: &Path, name: &str) -> Result<Vec<String>, ErrorReport> {
    let editor = ConfigEditor::lock(config_dir)?;
    let usable = load_usable(config_dir, Earlier::default());
    let usable = usable.map_err(|found| manual_removal_error(name, &first_error(&found).what))?;
    if let Some(file) = usable.refusal_of(name) {
        return Err(manual_removal_error(
            name,
            &format!("{}: {}", file.path, file.reason()),
        ));
    }
    if usable.checked.config.resource(name).is_none() {
        return Ok(Vec::new());
    }
    let file = ConfigFile::of_resource(config_dir, name)?;
    let path = file.path.clone();
    let text = file.text_without_resource()?;
    if has_only_comments(&text) {
        editor.remove(&path)?;
        return Ok(vec![format!("{} deleted", path.display())]);
    }
    editor.write(&path, &text)?;
    Ok(vec![format!("taken out of {}", path.display())])
}

fn manual_removal_error(name: &str, why: &str) -> ErrorReport {
    let what = format!("{name} is not taken out of the files");
    Code::PartFailed.error(what, why).next(format!(
        "delete everything with resource.{name} yourself, then: twinadm adjust {name}"
    ))
}

fn has_only_comments(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    lines.all(|line| line.is_empty() || line.starts_with('#'))
}

/// The text without the tables of the resource and the comments directly above them. Pure.
fn without_resource_tables(text: &str, name: &str) -> String {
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

/// The `id` of each volume, in the order of the file; 0 for a volume without one.
pub(super) fn ids(volumes: &Item) -> impl Iterator<Item = i64> {
    let each = (0_usize..).map_while(|at| volumes.get(at));
    each.map(|volume| volume.get("id").and_then(Item::as_integer).unwrap_or(0))
}

/// A value for each data node, written once if it is the same for both.
pub(crate) fn per_node(values: [(&str, &str); 2]) -> Value {
    match values {
        [(_, first), (_, second)] if first == second => first.into(),
        _ => InlineTable::from_iter(values).into(),
    }
}

/// The first diagnostic that is not a warning, as an error report.
pub(crate) fn first_error(found: &[Diagnostic]) -> ErrorReport {
    let error = found.iter().find(|diagnostic| !diagnostic.id.is_warning());
    let unnamed = || {
        let what = "the configuration is not valid";
        Code::ConfigSyntax.error(what, "twinadm check says why")
    };
    error.map_or_else(unnamed, ErrorReport::from)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

    use test_common::TestDir;

    use super::*;

    const CLUSTER: &str = "[cluster]\nname = \"lab\"\n[node.a]\naddress = [\"10.0.0.1:1\"]\n\
                           [node.b]\naddress = [\"10.0.0.2:1\"]\n";

    const WEB: &str = "# The shop.\n[resource.web]\n[[resource.web.volume]]\nid = 0\n# As ordered.\n\
                       size   = '4MiB' # Too small.\ndisk = \"/dev/web\"\nmeta = \"/dev/web.md\"\n\n\
                       # The database.\n[resource.db]\nvolume = [{ id = 0, size = \"4MiB\", disk = \"/d\", meta = \"/m\" }]\n";

    fn files(text: &str) -> (TestDir, PathBuf) {
        let dir = TestDir::new("edit");
        fs::create_dir(dir.join("resources.d")).unwrap();
        fs::write(dir.join("twinblk.toml"), CLUSTER).unwrap();
        let path = dir.join("resources.d/shop.toml");
        fs::write(&path, text).unwrap();
        (dir, path)
    }

    #[test]
    fn only_what_is_edited_changes() {
        let as_saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let (dir, path) = files(&as_saved(WEB));
        let mut file = ConfigFile::of_resource(&dir, "web").unwrap();
        assert_eq!(file.path(), path);
        file.set(Table::Volume(0), "size", "8MiB").unwrap();
        let disks = per_node([("a", "/x"), ("b", "/y")]);
        file.set(Table::Volume(1), "disk", disks).unwrap();
        file.set(Table::Guest, "domain", "a\"]b").unwrap();
        let guest = file.check().unwrap().resources.remove(1).guest;
        assert_eq!(guest.unwrap().domain, "a\"]b");
        assert!(file.save().unwrap());
        let added = "\n[[resource.web.volume]]\nid = 1\ndisk = { a = \"/x\", b = \"/y\" }\n\n\
                     [resource.web.guest]\ndomain = 'a\"]b'\n\n# The database.";
        let grown = WEB.replace("'4MiB'", "\"8MiB\"");
        let wanted = grown.replace("\n# The database.", added);
        assert_eq!(fs::read_to_string(&path).unwrap(), as_saved(&wanted));

        let mut file = ConfigFile::of_resource(&dir, "web").unwrap();
        assert!(file.remove_table(Table::Guest) && !file.remove_table(Table::Guest));
        assert!(file.remove_table(Table::Volume(1)));
        file.save().unwrap();
        let wanted = WEB.replace("'4MiB'", "\"8MiB\"");
        assert_eq!(fs::read_to_string(&path).unwrap(), as_saved(&wanted));
    }

    #[test]
    fn inline_tables_are_edited_too() {
        let (dir, _) = files(WEB);
        let mut file = ConfigFile::of_resource(&dir, "db").unwrap();
        let disk = per_node([("a", "/e"), ("b", "/e")]);
        file.set(Table::Volume(1), "disk", disk).unwrap();
        file.set(Table::Resource, "priority", 3).unwrap();
        let db = file.check().unwrap().resources.remove(0);
        assert_eq!((db.volumes.len(), db.priority), (2, 3));
        assert!(file.remove_table(Table::Volume(1)));
        assert_eq!(file.check().unwrap().resources[0].volumes.len(), 1);
    }

    #[test]
    fn nothing_is_saved_that_is_wrong_or_would_undo_another_edit() {
        let (dir, path) = files(WEB);
        let edited = |size: &str| {
            let mut file = ConfigFile::of_resource(&dir, "web").unwrap();
            file.set(Table::Volume(0), "size", size).unwrap();
            file
        };
        assert!(!edited("4MiB").save().unwrap());
        assert!(edited("large").save().is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), WEB);
        let (first, second) = (edited("8MiB"), edited("12MiB"));
        assert!(first.save().unwrap());
        assert_eq!(second.save().unwrap_err().id, Code::Busy);
        let unknown = ConfigFile::of_resource(&dir, "mail").unwrap_err();
        assert_eq!(unknown.id, Code::NoSuchResource);
    }

    #[test]
    fn concurrent_edits_of_one_file_all_survive() {
        let (dir, path) = files(WEB);
        let edited = [("web", 3), ("db", 4)].map(|(name, priority)| {
            let mut file = ConfigFile::of_resource(&dir, name).unwrap();
            file.set(Table::Resource, "priority", priority).unwrap();
            file
        });
        std::thread::scope(|scope| {
            for file in edited {
                scope.spawn(|| assert!(file.save().unwrap()));
            }
        });
        let text = fs::read_to_string(path).unwrap();
        assert!(
            text.contains("priority = 3") && text.contains("priority = 4"),
            "{text}"
        );
    }

    #[test]
    fn removing_a_resource_keeps_link_owner_mode_and_encoding() {
        let inline = "resource.mail = { volume = [{ id = 0, disk = '/x', meta = '/y' }] }\n";
        let as_saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let (dir, link) = files(&as_saved(&format!("{inline}{WEB}")));
        let target = dir.join("in-git");
        fs::rename(&link, &target).unwrap();
        symlink(&target, &link).unwrap();
        fs::set_permissions(&target, fs::Permissions::from_mode(0o640)).unwrap();
        // Only root may.
        chown(&target, Some(12), Some(34)).ok();
        let access = || {
            fs::metadata(&target)
                .map(|it| (it.uid(), it.gid(), it.mode()))
                .unwrap()
        };
        let before = access();
        for name in ["mail", "web"] {
            assert_eq!(take_out(&dir, name).unwrap().len(), 1);
        }
        let rest = &WEB[WEB.find("# The database").unwrap()..];
        assert_eq!(fs::read_to_string(&target).unwrap(), as_saved(rest));
        assert_eq!((access(), link.is_symlink()), (before, true));
        assert!(take_out(&dir, "web").unwrap().is_empty());
        take_out(&dir, "db").unwrap();
        assert!(!link.is_symlink());
    }

    const TEXT: &str = "# Of the web team.\n\n# The old server.\n[resource.vm-web]\nprefer = \"kvm-a\" # near\n\
        # its disk\n[[resource.vm-web.volume]]\nid = 0\n\n# Its disk is slow.\n[resource.vm-web2]\n\
        [[resource.\"vm-web2\".volume]]\nid = 0\n# The end.\n";

    #[test]
    fn a_resource_goes_with_its_comments_and_nothing_else_does() {
        assert_eq!(
            without_resource_tables(TEXT, "vm-web"),
            "# Of the web team.\n\n# Its disk is slow.\n[resource.vm-web2]\n\
             [[resource.\"vm-web2\".volume]]\nid = 0\n# The end.\n"
        );
        assert_eq!(without_resource_tables(TEXT, "vm"), TEXT);
        let rest = without_resource_tables(&without_resource_tables(TEXT, "vm-web"), "vm-web2");
        assert!(has_only_comments(&rest), "{rest}");
    }
}
