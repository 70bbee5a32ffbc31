//! Selects the configuration files in `resources.d` that can be used although others have errors, so that one mistake
//! does not stop all resources. Does no I/O.
//!
//! A file is used or refused as a whole. Of two files that conflict, the one that was in use before wins.

use std::path::Path;

use twinblk_api::Code;

use super::diagnostic::Diagnostic;
use super::source::SourceFile;
use super::units::name_fault;
use super::{Checked, parse};

/// Most resource names that [`names_in`] extracts from one file.
const NAMES_MAX: usize = 4096;

/// A configuration without the files of `resources.d` that are wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usable {
    /// The configuration, and the warnings about the files in use.
    pub checked: Checked,
    /// The files in use: `twinblk.toml`, then those of `resources.d`.
    pub files: Vec<SourceFile>,
    /// The files that are wrong, by path.
    pub refused: Vec<RefusedFile>,
    /// Paths in `resources.d` that are not read, since their names are not `NAME.toml`.
    pub ignored: Vec<String>,
}

/// A file of `resources.d` that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedFile {
    /// Its path.
    pub path: String,
    /// Its errors; at least one.
    pub errors: Vec<Diagnostic>,
    /// The resources that the file probably defines, guessed from the table headers in its present and earlier text,
    /// and from its file name.
    pub resources: Vec<String>,
    /// Whether the last valid version of the file is used in its place, because its resources may still be running.
    pub is_replaced: bool,
}

impl RefusedFile {
    /// The id of its first error.
    pub fn id(&self) -> Code {
        self.errors
            .first()
            .map_or(Code::ConfigSyntax, |error| error.id)
    }

    /// Its first error in one line, without the file's own path.
    pub fn reason(&self) -> String {
        let Some(first) = self.errors.first() else {
            return String::new();
        };
        let label = match first.label.is_empty() {
            true => String::new(),
            false => format!(" ({})", first.label),
        };
        match first.place.as_ref().filter(|place| place.path == self.path) {
            Some(place) => format!("line {}: {}{label}", place.line, first.message),
            None => format!("{}{label}", first.message.replace(&self.path, "it")),
        }
    }
}

impl Usable {
    /// The refused file that seems to define `resource`.
    pub fn refusal_of(&self, resource: &str) -> Option<&RefusedFile> {
        let mut refused = self.refused.iter();
        refused.find(|file| file.resources.iter().any(|name| name == resource))
    }
}

/// The files of `resources.d` that were in use before.
#[derive(Clone, Copy, Debug, Default)]
pub struct Earlier<'a> {
    /// Their paths and texts.
    pub files: &'a [SourceFile],
    /// Whether their resources may still be running. Then a file that is refused is replaced by its earlier text.
    pub are_running: bool,
}

impl Earlier<'_> {
    /// The earlier version of the file at `path`. Compares file names only, since the directory may be spelled
    /// differently.
    fn of(&self, path: &str) -> Option<&SourceFile> {
        let name = Path::new(path).file_name();
        let mut files = self.files.iter();
        files.find(|file| Path::new(&file.path).file_name() == name)
    }
}

/// Collects the refused files.
struct Refusals<'a> {
    earlier: Earlier<'a>,
    refused: Vec<RefusedFile>,
}

impl Refusals<'_> {
    /// Refuses a file. Returns the earlier text that is to be tried in its place.
    fn refuse(&mut self, path: &str, text: &str, found: Vec<Diagnostic>) -> Option<SourceFile> {
        if let Some(known) = self.refused.iter_mut().find(|file| file.path == path) {
            // A second refusal of this path is about its earlier text, so nothing replaces the file.
            known.is_replaced = false;
            return None;
        }
        let earlier = self.earlier.of(path);
        let texts = earlier
            .map(|file| file.text.as_str())
            .into_iter()
            .chain([text]);
        let mut resources: Vec<_> = texts.flat_map(names_in).chain(stem(path)).collect();
        resources.dedup();
        let replacement = earlier.filter(|_| self.earlier.are_running);
        self.refused.push(RefusedFile {
            path: path.to_owned(),
            errors: Vec::from_iter(found.into_iter().filter(|error| !error.id.is_warning())),
            resources: resources.into_iter().map(str::to_owned).collect(),
            is_replaced: replacement.is_some(),
        });
        replacement.map(|earlier| SourceFile {
            path: path.to_owned(),
            ..earlier.clone()
        })
    }
}

/// Chooses among the `readable` files of `resources.d`, given oldest first. `unreadable`: paths with their errors.
///
/// # Errors
/// The mistakes of `twinblk.toml`, without which nothing can be used.
pub(super) fn select(
    cluster: SourceFile,
    readable: Vec<SourceFile>,
    unreadable: Vec<(String, Diagnostic)>,
    earlier: Earlier<'_>,
) -> Result<Usable, Vec<Diagnostic>> {
    let all = [std::slice::from_ref(&cluster), &readable].concat();
    if let (true, Ok(checked)) = (unreadable.is_empty(), parse(&all)) {
        return Ok(Usable {
            checked,
            files: all,
            refused: Vec::new(),
            ignored: Vec::new(),
        });
    }
    // Some file is wrong. If it is `twinblk.toml` itself, nothing can be used.
    parse(std::slice::from_ref(&cluster))?;
    let refused = Vec::new();
    let mut refusals = Refusals { earlier, refused };
    let replacements = unreadable.into_iter();
    let replacements =
        replacements.filter_map(|(path, error)| refusals.refuse(&path, "", vec![error]));
    let mut untried: Vec<_> = replacements.chain(readable).rev().collect();
    let mut files = vec![cluster];
    let checked = loop {
        // Each file alone first, so that one that is wrong cannot win a conflict.
        while let Some(file) = untried.pop() {
            match parse(&[files[0].clone(), file.clone()]) {
                Ok(_) => files.push(file),
                Err(found) => untried.extend(refusals.refuse(&file.path, &file.text, found)),
            }
        }
        // Then all together. The parser blames the later of two conflicting files, so the preferred ones go first.
        // The first blamed file is refused, and the loop repeats without it.
        files[1..].sort_by_cached_key(|file| rank(file, earlier));
        let found = match parse(&files) {
            Ok(checked) => break checked,
            Err(found) => found,
        };
        let is_in = |error: &Diagnostic, file: &SourceFile| {
            let place = error.place.as_ref();
            !error.id.is_warning() && place.is_some_and(|place| place.path == file.path)
        };
        let is_blamed = |at: &usize| found.iter().any(|error| is_in(error, &files[*at]));
        let Some(at) = (1..files.len()).find(is_blamed) else {
            return Err(found);
        };
        let loser = files.remove(at);
        let errors = Vec::from_iter(found.into_iter().filter(|error| is_in(error, &loser)));
        untried.extend(refusals.refuse(&loser.path, &loser.text, errors));
    };
    refusals.refused.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(Usable {
        checked,
        files,
        refused: refusals.refused,
        ignored: Vec::new(),
    })
}

/// The sort key of a file. The lower one wins a conflict: unchanged before changed before new, and `web.toml` before
/// `web-copy.toml` if both define `web`.
fn rank(file: &SourceFile, earlier: Earlier<'_>) -> (bool, bool, bool) {
    let earlier = earlier.of(&file.path);
    let is_unchanged = earlier.is_some_and(|old| old.text == file.text);
    let is_named = names_in(&file.text).any(|name| Some(name) == stem(&file.path));
    (!is_unchanged, earlier.is_none(), !is_named)
}

/// The names in lines like `[resource.NAME]`, which are found in a broken file, too.
fn names_in(text: &str) -> impl Iterator<Item = &str> {
    let headers = text
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("[resource."));
    let names = headers.filter_map(|rest| match rest.strip_prefix(['"', '\'']) {
        Some(quoted) => quoted.split(['"', '\'']).next(),
        None => rest.split(['.', ']']).next(),
    });
    names
        .filter(|name| name_fault(name).is_none())
        .take(NAMES_MAX)
}

/// The file name without its directory and extension.
fn stem(path: &str) -> Option<&str> {
    Path::new(path).file_stem()?.to_str()
}

#[cfg(test)]
mod tests {
    use super::super::FileKind;
    use super::*;

    const CLUSTER: &str = "[cluster]\nname = \"lab\"\n[node.a]\naddress = [\"10.0.0.1:1\"]\n\
                           [node.b]\naddress = [\"10.0.0.2:1\"]\n";

    fn file(stem: &str, text: &str) -> SourceFile {
        SourceFile {
            kind: FileKind::Resources,
            path: format!("resources.d/{stem}.toml"),
            text: text.to_owned(),
        }
    }

    fn resource(name: &str, disk: &str) -> String {
        format!(
            "[resource.{name}]\n[[resource.{name}.volume]]\nid = 0\ndisk = \"/dev/{disk}\"\nmeta = \"/dev/{name}.md\"\n"
        )
    }

    fn good(name: &str) -> SourceFile {
        file(name, &resource(name, name))
    }

    fn selected(files: &[SourceFile], earlier: &[SourceFile], are_running: bool) -> Usable {
        let cluster = SourceFile {
            kind: FileKind::Cluster,
            ..file("../twinblk", CLUSTER)
        };
        let earlier = Earlier {
            files: earlier,
            are_running,
        };
        select(cluster, files.to_vec(), Vec::new(), earlier).unwrap()
    }

    /// The resources that are used, and the stems of the refused files.
    fn outcome(usable: &Usable) -> (Vec<&str>, Vec<&str>) {
        let used = usable.checked.config.resources.iter();
        let refused = usable.refused.iter().filter_map(|it| stem(&it.path));
        (used.map(|it| it.name.as_str()).collect(), refused.collect())
    }

    #[test]
    fn a_wrong_file_costs_its_own_resource_only() {
        for text in [
            "[resource.db]\nprefer = \"a\"\n".to_owned(),
            "[resource.db\n".to_owned(),
            "[net]\ntls = \"off\"\n".to_owned(),
            resource("db", "db").replace("id = 0", "id = 0\nsise = 1"),
            // It is wrong by itself, so it does not get the other one's disk.
            resource("db", "web").replace("id = 0", "id = 0\nsize = \"1B\""),
        ] {
            let usable = selected(&[file("db", &text), good("web")], &[], false);
            assert_eq!(outcome(&usable), (vec!["web"], vec!["db"]), "{text}");
            assert!(
                usable
                    .refusal_of("db")
                    .unwrap()
                    .reason()
                    .starts_with("line ")
            );
            assert_eq!(usable.refusal_of("web"), None);
        }
    }

    #[test]
    fn the_file_that_was_in_use_wins_a_conflict() {
        let with_guest = |name| {
            file(
                name,
                &format!(
                    "{}[resource.{name}.guest]\ndomain = \"vm\"\n",
                    resource(name, name)
                ),
            )
        };
        for (db, web) in [
            (file("db", &resource("db", "web")), good("web")),
            (file("db", &resource("web", "db")), good("web")),
            (with_guest("db"), with_guest("web")),
        ] {
            let usable = selected(&[db, web.clone()], &[good("db"), web], false);
            assert_eq!(outcome(&usable), (vec!["web"], vec!["db"]));
        }
        let copy = file("a-copy", &resource("web", "web"));
        let usable = selected(&[copy, good("web")], &[], false);
        assert_eq!(outcome(&usable), (vec!["web"], vec!["a-copy"]));
    }

    #[test]
    fn a_running_resource_keeps_its_definition_and_its_disk() {
        let files = [file("new", &resource("new", "db")), file("db", "junk")];
        let usable = selected(&files, &[good("db")], true);
        assert_eq!(outcome(&usable), (vec!["db"], vec!["db", "new"]));
        let replaced: Vec<_> = usable.refused.iter().map(|it| it.is_replaced).collect();
        assert_eq!(replaced, [true, false]);
        assert_eq!(usable.files[1..], [good("db")]);
    }

    #[test]
    fn an_earlier_text_that_no_longer_fits_is_not_used() {
        let stale = [file(
            "db",
            &resource("db", "db").replacen('\n', "\nprefer = \"gone\"\n", 1),
        )];
        let usable = selected(&stale, &stale, true);
        assert_eq!(outcome(&usable), (vec![], vec!["db"]));
        assert!(!usable.refused[0].is_replaced);
    }
}
