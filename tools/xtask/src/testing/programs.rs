//! The test programs of the workspace, as cargo describes and builds them.
//!
//! Cargo's JSON is searched as text, because `xtask` uses only the standard library.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::{Result, run};

/// One executable with tests: the unit tests of a library or binary, or an integration test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) package: String,
    /// The package's directory, in which its tests run.
    pub(super) dir: PathBuf,
    /// The cargo arguments that select it within its package, such as `--lib` or `--test cli`.
    pub(super) target: String,
    /// Its first source file, relative to the top of the tree. This identifies it.
    pub(super) source: String,
}

/// All test programs of the workspace.
pub(super) fn list() -> Result<Vec<Program>> {
    let mut command = run::cargo("metadata --locked --no-deps --format-version 1");
    let programs = in_metadata(&run::output(&mut command).unwrap_or_default(), &run::root());
    match programs.is_empty() {
        true => Err(format!("`{}` lists no tests", run::shown(&command)).into()),
        false => Ok(programs),
    }
}

fn in_metadata(json: &str, root: &Path) -> Vec<Program> {
    let mut programs = Vec::new();
    // Each package is listed as its id, then its targets, then its manifest.
    for package in json.split(r#""id":"#).skip(1) {
        let Some(manifest) = string_after(package, r#""manifest_path":"#) else {
            continue;
        };
        let dir = Path::new(&manifest).with_file_name("");
        let name = package_name(package).unwrap_or_default();
        for target in package.split(r#"{"kind":["#).skip(1) {
            let target = target.split_once(r#""test":"#);
            let Some((target, _)) = target.filter(|(_, rest)| rest.starts_with("true")) else {
                continue;
            };
            let field = |key| string_after(target, key).unwrap_or_default();
            programs.push(Program {
                package: name.clone(),
                dir: dir.clone(),
                target: match field("").as_str() {
                    "lib" => "--lib".to_owned(),
                    kind => format!("--{kind} {}", field(r#""name":"#)),
                },
                source: relative(&field(r#""src_path":"#), root),
            });
        }
    }
    programs
}

/// An id is `path+file:///DIR#NAME@VERSION`, or `path+file:///DIR#VERSION` if the directory has the package's name.
fn package_name(json: &str) -> Option<String> {
    let id = string_after(json, "")?;
    let (dir, fragment) = id.rsplit_once('#')?;
    let named = fragment.split_once('@').map(|(name, _)| name);
    named.or(dir.rsplit('/').next()).map(str::to_owned)
}

/// Runs a cargo command that builds tests. Returns their executables by [`Program::source`], or `None` if it fails.
pub(super) fn build(mut cargo: Command) -> Result<Option<BTreeMap<String, PathBuf>>> {
    cargo.arg("--message-format=json-render-diagnostics");
    let output = cargo.stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("{}: {error}", run::shown(&cargo)))?;
    let messages = String::from_utf8_lossy(&output.stdout);
    Ok((output.status.success()).then(|| executables(&messages, &run::root())))
}

fn executables(messages: &str, root: &Path) -> BTreeMap<String, PathBuf> {
    let of_test = |message: &str| {
        let (_, profile) = message.split_once(r#""profile":{"#)?;
        let is_test = profile.split_once('}')?.0.contains(r#""test":true"#);
        let source = relative(&string_after(message, r#""src_path":"#)?, root);
        let executable = string_after(message, r#""executable":"#)?;
        is_test.then(|| (source, PathBuf::from(executable)))
    };
    messages.lines().filter_map(of_test).collect()
}

/// The JSON string that directly follows `key`.
fn string_after(json: &str, key: &str) -> Option<String> {
    let mut letters = json.split_once(key)?.1.strip_prefix('"')?.chars();
    let mut text = String::new();
    loop {
        match letters.next()? {
            '"' => return Some(text),
            '\\' => text.push(letters.next()?),
            letter => text.push(letter),
        }
    }
}

fn relative(path: &str, root: &Path) -> String {
    let path = Path::new(path);
    path.strip_prefix(root)
        .unwrap_or(path)
        .display()
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_programs_of_every_package_are_listed() {
        let json = r#"{"packages":[{"name":"twinblk-tools","id":"path+file:///my%20tree/tools#twinblk-tools@0.4.0",
            "dependencies":[{"name":"clap","kind":null}],"targets":[
            {"kind":["lib"],"name":"tools","src_path":"/my tree/tools/src/lib.rs","doctest":true,"test":true},
            {"kind":["example"],"name":"chaos","src_path":"/my tree/tools/chaos.rs","doctest":true,"test":false},
            {"kind":["test"],"name":"cli","src_path":"/my tree/tools/tests/cli/main.rs","test":true}],
            "manifest_path":"/my tree/tools/Cargo.toml"},{"name":"sim","id":"path+file:///my%20tree/sim#0.4.0",
            "targets":[{"kind":["bin"],"name":"zoo","src_path":"/my tree/sim/zoo.rs","test":true}],
            "manifest_path":"/my tree/sim/Cargo.toml"}]}"#;
        let programs = in_metadata(json, Path::new("/my tree"));
        let shown =
            |found: &Program| format!("{} {} {}", found.package, found.target, found.source);
        assert_eq!(
            Vec::from_iter(programs.iter().map(shown)),
            [
                "twinblk-tools --lib tools/src/lib.rs",
                "twinblk-tools --test cli tools/tests/cli/main.rs",
                "sim --bin zoo sim/zoo.rs"
            ]
        );
        assert_eq!(programs[2].dir, Path::new("/my tree/sim"));
    }

    #[test]
    fn a_binary_is_not_taken_for_its_tests() {
        let message = |is_test, executable| {
            format!(
                r#"{{"target":{{"src_path":"/a\"b/main.rs","test":true}},"profile":{{"test":{is_test}}},"executable":{executable}}}"#
            )
        };
        let messages = [
            message(true, r#""/deps/main-1""#),
            message(false, r#""/main""#),
            message(false, "null"),
        ];
        assert_eq!(
            executables(&messages.join("\n"), Path::new("/a\"b")),
            [("main.rs".to_owned(), PathBuf::from("/deps/main-1"))].into()
        );
    }
}
