//! Edits the tables of a resource in its file. Comments, order and spelling of everything else stay as they are.

use std::path::{Path, PathBuf};

use replicator::admin::{ErrorId, ErrorReport};
use toml_edit::{ArrayOfTables, DocumentMut, InlineTable, Item, TableLike, Value};
use twinblk::config::{Config, Diagnostic, Earlier, SourceFile, load_usable, parse, read_source};
use twinblk::host::output_file::replace_text;

use crate::client::local::no_such_resource;

/// A table of the resource with this name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Table<'a> {
    /// `[resource.NAME]`
    Resource(&'a str),
    /// `[resource.NAME.guest]`
    Guest(&'a str),
    /// The `[[resource.NAME.volume]]` with this `id`.
    Volume(&'a str, u16),
}

/// A configuration file with edits that are not saved yet.
#[derive(Debug)]
pub(crate) struct ConfigFile {
    /// All valid files, as they were read.
    sources: Vec<SourceFile>,
    /// Index of this one among them.
    own: usize,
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
        let found = usable.files.iter().enumerate().find_map(|(own, file)| {
            let document: DocumentMut = file.text.replace("\r\n", "\n").parse().ok()?;
            document.get("resource")?.get(resource)?;
            Some((own, document))
        });
        let Some((own, document)) = found else {
            return Err(match usable.refusal_of(resource) {
                Some(file) => first_error(&file.errors),
                None => no_such_resource(resource),
            });
        };
        Ok(Self {
            path: PathBuf::from(&usable.files[own].path),
            sources: usable.files,
            own,
            unedited: document.to_string(),
            document,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Sets a key, and creates its table if that is missing.
    pub(crate) fn set(
        &mut self,
        table: Table<'_>,
        key: &str,
        value: impl Into<Value>,
    ) -> Result<(), ErrorReport> {
        if self.table(table).is_none() {
            self.create(table);
        }
        let (Table::Resource(name) | Table::Guest(name) | Table::Volume(name, _)) = table;
        let table = self.table(table).ok_or_else(|| no_such_resource(name))?;
        let mut value = value.into();
        match table.get_mut(key).and_then(Item::as_value_mut) {
            Some(old) if old.is_str() && old.as_str() == value.as_str() => {}
            Some(old) => {
                value.decor_mut().clone_from(old.decor());
                *old = value;
            }
            None => drop(table.insert(key, Item::Value(value))),
        }
        Ok(())
    }

    /// Removes a table; returns whether it was there.
    pub(crate) fn remove_table(&mut self, table: Table<'_>) -> bool {
        self.keeping_comments(|file| match table {
            Table::Resource(name) => file.resources()?.remove(name).map(drop),
            Table::Guest(name) => file.resource(name)?.remove("guest").map(drop),
            Table::Volume(name, id) => {
                let volumes = file.resource(name)?.get_mut("volume")?;
                let at = ids(volumes).position(|it| it == i64::from(id))?;
                match volumes.as_array_of_tables_mut() {
                    Some(tables) => drop(tables.remove(at)),
                    None => drop(volumes.as_array_mut()?.remove(at)),
                }
                Some(())
            }
        })
    }

    /// The configuration as it would be with the edits.
    pub(crate) fn check(&self) -> Result<Config, ErrorReport> {
        let mut sources = self.sources.clone();
        sources[self.own].text = self.document.to_string();
        let checked = parse(&sources).map_err(|found| first_error(&found))?;
        Ok(checked.config)
    }

    /// Checks the edits and writes them, whole or not at all. Returns whether there were any.
    pub(crate) fn save(self) -> Result<bool, ErrorReport> {
        let text = self.document.to_string();
        if text == self.unedited {
            return Ok(false);
        }
        self.check()?;
        let (read, path) = (&self.sources[self.own], self.path.display());
        let what = format!("{path} cannot be written");
        if !read_source(read.kind, &self.path).is_ok_and(|now| now.text == read.text) {
            let why = "somebody else has changed it meanwhile";
            return Err(ErrorReport::new(ErrorId::Busy, what, why).next("run the command again"));
        }
        replace_text(&self.path, &text).map_err(|error| {
            let id = match error.kind() {
                std::io::ErrorKind::PermissionDenied => ErrorId::Permission,
                _ => ErrorId::DirectoryUnusable,
            };
            ErrorReport::new(id, what, error.to_string())
        })?;
        Ok(true)
    }

    fn resources(&mut self) -> Option<&mut dyn TableLike> {
        self.document.get_mut("resource")?.as_table_like_mut()
    }

    fn resource(&mut self, name: &str) -> Option<&mut dyn TableLike> {
        self.resources()?.get_mut(name)?.as_table_like_mut()
    }

    fn table(&mut self, table: Table<'_>) -> Option<&mut dyn TableLike> {
        match table {
            Table::Resource(name) => self.resource(name),
            Table::Guest(name) => self.resource(name)?.get_mut("guest")?.as_table_like_mut(),
            Table::Volume(name, id) => {
                let volumes = self.resource(name)?.get_mut("volume")?;
                let at = ids(volumes).position(|it| it == i64::from(id))?;
                volumes.get_mut(at)?.as_table_like_mut()
            }
        }
    }

    /// Adds a table to its resource, if this file has that.
    fn create(&mut self, table: Table<'_>) -> Option<()> {
        match table {
            Table::Resource(_) => return None,
            Table::Guest(name) => drop(self.resource(name)?.insert("guest", toml_edit::table())),
            Table::Volume(name, id) => {
                let id = i64::from(id);
                let volumes = self.resource(name)?.entry("volume");
                let volumes = volumes.or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
                let at = ids(volumes).take_while(|it| *it < id).count();
                let new = toml_edit::Table::from_iter([("id", id)]);
                match volumes.as_array_of_tables_mut() {
                    Some(tables) => tables.insert(at, new),
                    None => volumes.as_array_mut()?.insert(at, new.into_inline_table()),
                }
            }
        }
        Some(())
    }

    /// Runs `remove`, and puts the comment lines back that went with what it removed: they may be about anything.
    fn keeping_comments(&mut self, remove: impl FnOnce(&mut Self) -> Option<()>) -> bool {
        let before = self.document.to_string();
        if remove(self).is_none() {
            return false;
        }
        if let Ok(document) = with_lost_comments(&before, &self.document.to_string()).parse() {
            self.document = document;
        }
        true
    }
}

/// The `id` of each volume, in the order of the file.
fn ids(volumes: &Item) -> impl Iterator<Item = i64> {
    let each = (0_usize..).map_while(|at| volumes.get(at));
    each.map(|it| it.get("id").and_then(Item::as_integer).unwrap_or(0))
}

/// `after`, with the comment lines that only `before` has at the place where the two begin to differ.
fn with_lost_comments(before: &str, after: &str) -> String {
    let [before, after] = [before, after].map(|it| Vec::from_iter(it.split_inclusive('\n')));
    let same = before.iter().zip(&after).take_while(|(a, b)| a == b);
    let (head, tail) = after.split_at(same.count());
    let is_lost = |line: &&&str| line.trim_start().starts_with('#') && !tail.contains(line);
    let lost = before[head.len()..].iter().filter(is_lost);
    head.iter().chain(lost).chain(tail).copied().collect()
}

/// A value for each data node, written once if it is the same for both.
pub(crate) fn per_node(values: [(&str, &str); 2]) -> Value {
    match values {
        [(_, first), (_, second)] if first == second => first.into(),
        _ => InlineTable::from_iter(values).into(),
    }
}

fn first_error(found: &[Diagnostic]) -> ErrorReport {
    let error = found.iter().find(|it| !it.id.is_warning());
    let unnamed = || {
        let what = "the configuration is not valid";
        ErrorReport::new(ErrorId::ConfigSyntax, what, "twinadm check says why")
    };
    error.map_or_else(unnamed, ErrorReport::from)
}

#[cfg(test)]
mod tests {
    use std::fs;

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
        file.set(Table::Volume("web", 0), "size", "8MiB").unwrap();
        let disks = per_node([("a", "/x"), ("b", "/y")]);
        file.set(Table::Volume("web", 1), "disk", disks).unwrap();
        file.set(Table::Guest("web"), "domain", "a\"]b").unwrap();
        let guest = file.check().unwrap().resources.remove(1).guest;
        assert_eq!(guest.unwrap().domain, "a\"]b");
        assert!(file.save().unwrap());
        let added = "\n[[resource.web.volume]]\nid = 1\ndisk = { a = \"/x\", b = \"/y\" }\n\n\
                     [resource.web.guest]\ndomain = 'a\"]b'\n\n# The database.";
        let grown = WEB.replace("'4MiB'", "\"8MiB\"");
        let wanted = grown.replace("\n# The database.", added);
        assert_eq!(fs::read_to_string(&path).unwrap(), as_saved(&wanted));

        let mut file = ConfigFile::of_resource(&dir, "web").unwrap();
        assert!(file.remove_table(Table::Guest("web")) && !file.remove_table(Table::Guest("web")));
        assert!(file.remove_table(Table::Volume("web", 1)));
        file.save().unwrap();
        let wanted = WEB.replace("'4MiB'", "\"8MiB\"");
        assert_eq!(fs::read_to_string(&path).unwrap(), as_saved(&wanted));
    }

    #[test]
    fn inline_tables_are_edited_too() {
        let (dir, _) = files(WEB);
        let mut file = ConfigFile::of_resource(&dir, "db").unwrap();
        let disk = per_node([("a", "/e"), ("b", "/e")]);
        file.set(Table::Volume("db", 1), "disk", disk).unwrap();
        file.set(Table::Resource("db"), "priority", 3).unwrap();
        let db = file.check().unwrap().resources.remove(0);
        assert_eq!((db.volumes.len(), db.priority), (2, 3));
        assert!(file.remove_table(Table::Volume("db", 1)));
        assert_eq!(file.check().unwrap().resources[0].volumes.len(), 1);
    }

    #[test]
    fn nothing_is_saved_that_is_wrong_or_would_undo_another_edit() {
        let (dir, path) = files(WEB);
        let edited = |size: &str| {
            let mut file = ConfigFile::of_resource(&dir, "web").unwrap();
            file.set(Table::Volume("web", 0), "size", size).unwrap();
            file
        };
        assert!(!edited("4MiB").save().unwrap());
        assert!(edited("large").save().is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), WEB);
        let (first, second) = (edited("8MiB"), edited("12MiB"));
        assert!(first.save().unwrap());
        assert_eq!(second.save().unwrap_err().id, ErrorId::Busy.code());
        let unknown = ConfigFile::of_resource(&dir, "mail").unwrap_err();
        assert_eq!(unknown.id, ErrorId::NoSuchResource.code());
    }
}
