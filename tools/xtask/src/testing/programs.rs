//! The test programs of the workspace, as cargo describes and builds them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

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
    in_metadata(&run::output(&mut command)?, &run::root()).context("cargo's metadata lack a field")
}

fn in_metadata(json: &str, root: &Path) -> Option<Vec<Program>> {
    let metadata: Value = serde_json::from_str(json).ok()?;
    let mut programs = Vec::new();
    for package in metadata["packages"].as_array()? {
        let targets = package["targets"].as_array()?;
        for target in targets.iter().filter(|target| target["test"] == true) {
            programs.push(Program {
                package: package["name"].as_str()?.to_owned(),
                dir: Path::new(package["manifest_path"].as_str()?).with_file_name(""),
                target: match target["kind"][0].as_str()? {
                    "lib" => "--lib".to_owned(),
                    kind => format!("--{kind} {}", target["name"].as_str()?),
                },
                source: source_of(target, root)?,
            });
        }
    }
    Some(programs)
}

/// Runs a cargo command that builds tests. Returns their executables by [`Program::source`].
pub(super) fn build(cargo: Command) -> Result<BTreeMap<String, PathBuf>> {
    Ok(executables(&run::cargo_messages(cargo)?, &run::root()))
}

fn executables(messages: &[Value], root: &Path) -> BTreeMap<String, PathBuf> {
    let of_test = |message: &Value| {
        let source = source_of(&message["target"], root)?;
        let executable = message["executable"].as_str()?;
        (message["profile"]["test"] == true).then(|| (source, executable.into()))
    };
    messages.iter().filter_map(of_test).collect()
}

fn source_of(target: &Value, root: &Path) -> Option<String> {
    let path = Path::new(target["src_path"].as_str()?);
    Some(path.strip_prefix(root).unwrap_or(path).to_str()?.to_owned())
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
        let programs = in_metadata(json, Path::new("/my tree")).unwrap();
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
        let messages = messages.map(|line| serde_json::from_str(&line).unwrap());
        assert_eq!(
            executables(&messages, Path::new("/a\"b")),
            [("main.rs".to_owned(), PathBuf::from("/deps/main-1"))].into()
        );
    }
}
