//! Finds the tests of a program in its source text, so that a run builds only the programs that it needs.
//!
//! The scan relies on rustfmt's layout. Whenever a program runs, its own list of tests is compared with the scan.

use std::fs;
use std::path::Path;

/// A test in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Test {
    /// As the test harness prints it, such as `failover::rejoin::a_primary_returns`.
    pub(super) name: String,
    /// Relative to the top of the tree.
    pub(super) file: String,
}

/// The tests of the program that begins with the file `source`.
pub(super) fn tests_of(root: &Path, source: &str) -> Vec<Test> {
    let mut found = Vec::new();
    let dir = Path::new(source).with_file_name("");
    scan_file(root, Path::new(source), &dir, "", &mut found);
    found
}

/// `dir` has the files of the submodules. `module` is empty, or ends with `::`.
fn scan_file(root: &Path, file: &Path, dir: &Path, module: &str, found: &mut Vec<Test>) {
    let text = fs::read_to_string(root.join(file)).unwrap_or_default();
    // The inline modules around the present line, each with its indentation.
    let mut inline: Vec<(usize, &str)> = Vec::new();
    let mut is_test = false;
    for line in text.lines() {
        let code = line.trim_start();
        is_test |= code == "#[test]";
        let Some((keyword, name, rest)) = declaration(code) else {
            continue;
        };
        let indent = line.len() - code.len();
        inline.retain(|(outer, _)| *outer < indent);
        let parents: String = inline.iter().map(|(_, name)| format!("{name}::")).collect();
        let path = format!("{module}{parents}{name}");
        match keyword {
            "fn" if std::mem::take(&mut is_test) => found.push(Test {
                name: path,
                file: file.display().to_string(),
            }),
            "mod" if rest.starts_with(';') => {
                let inner = dir.join(parents.replace("::", "/")).join(name);
                let file = match root.join(&inner).with_extension("rs").is_file() {
                    true => inner.with_extension("rs"),
                    false => inner.join("mod.rs"),
                };
                scan_file(root, &file, &inner, &format!("{path}::"), found);
            }
            "mod" => inline.push((indent, name)),
            _ => {}
        }
    }
}

/// The keyword, the name and the rest of a line that declares a module or a function.
fn declaration(code: &str) -> Option<(&str, &str, &str)> {
    let code = match code.strip_prefix("pub") {
        Some(rest) if rest.starts_with('(') => rest.split_once(") ")?.1,
        Some(rest) => rest.trim_start(),
        None => code,
    };
    let (keyword, rest) = code.split_once(' ')?;
    let (name, rest) = rest.split_at(rest.find(|c: char| !c.is_alphanumeric() && c != '_')?);
    matches!(keyword, "mod" | "fn").then_some((keyword, name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn tests_are_named_after_their_files_and_inline_modules() {
        let dir = TestDir::new("scan");
        fs::create_dir_all(dir.join("src/disk/tests")).unwrap();
        for (path, text) in [
            ("lib.rs", "pub(crate) mod disk;\n#[test]\nfn top() {}\n"),
            (
                "disk/mod.rs",
                "mod log;\nmod tests {\n    mod more;\n    fn helper() {}\n    proptest! {\n        #[test]\n        \
                 #[ignore]\n        fn any(n in 0..1) {}\n    }\n}\n#[test]\nfn after() {}\n",
            ),
            ("disk/log.rs", "// #[test]\npub fn plain() {}\n"),
            ("disk/tests/more.rs", "#[test]\nfn deep() {}\n"),
            ("unused.rs", "#[test]\nfn unused() {}\n"),
        ] {
            fs::write(dir.join("src").join(path), text).unwrap();
        }
        let tests = tests_of(&dir, "src/lib.rs");
        assert_eq!(
            Vec::from_iter(tests.iter().map(|test| test.name.as_str())),
            [
                "disk::tests::more::deep",
                "disk::tests::any",
                "disk::after",
                "top"
            ]
        );
        assert_eq!(tests[0].file, "src/disk/tests/more.rs");
    }
}
