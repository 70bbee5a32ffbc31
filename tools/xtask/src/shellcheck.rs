//! Runs shellcheck on the shell scripts of the tree.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use crate::plan::is_ci;
use crate::{Outcome, copy, run};

/// Scripts that were not written for shellcheck. Do not add to them.
const EXEMPT: &[&str] = &[
    ".ci/run",
    ".githooks/pre-commit",
    "tests/fuzz/fuzz_targets/rustc.sh",
    "tools/packaging/debian/postinst",
    "tools/packaging/debian/postrm",
    "tools/packaging/debian/prerm",
    "tools/packaging/ocf/twinblk",
    "tests/machines/src/stories/database.sh",
    "tests/machines/src/stories/lvm.sh",
    "tests/machines/src/machine/common.sh",
    "tests/machines/src/stories/watchdog.sh",
];

pub(crate) fn check() -> Outcome {
    if !run::has_program("shellcheck") {
        println!("skipped: needs shellcheck");
        return Ok(!is_ci());
    }
    check_tree(&run::root())
}

fn check_tree(root: &Path) -> Outcome {
    let scripts = scripts(root);
    println!("{} scripts", scripts.len());
    let mut shellcheck = Command::new("shellcheck");
    shellcheck.current_dir(root).arg("--external-sources");
    Ok(scripts.is_empty() || run::passes(shellcheck.args(scripts))?)
}

fn scripts(root: &Path) -> Vec<String> {
    let mut files = Vec::from_iter(copy::files(root));
    files.retain(|path| !EXEMPT.contains(&path.as_str()) && is_script(&root.join(path)));
    files
}

fn is_script(path: &Path) -> bool {
    let first_line = || BufReader::new(File::open(path).ok()?).lines().next()?.ok();
    let names_shell = |line: String| {
        let mut words = line.split(['/', ' ']);
        line.starts_with("#!") && words.any(|word| ["sh", "bash", "dash"].contains(&word))
    };
    path.extension().is_some_and(|it| it == "sh") || first_line().is_some_and(names_shell)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_new_script_is_found_by_its_name_or_its_first_line_and_has_to_pass() {
        let dir = TestDir::new("shellcheck");
        let write = |path, text| fs::write(dir.join(path), text).unwrap();
        let unquoted = "#!/usr/bin/env bash\nrm $1\n";
        fs::create_dir(dir.join(".ci")).unwrap();
        write(".ci/run", unquoted);
        write("agent", "#!/usr/bin/python3\n");
        write("hook", "#!/bin/sh -e\nrm \"$1\"\n");
        write("story.sh", "# shellcheck shell=sh\n");
        assert_eq!(scripts(&dir), ["hook", "story.sh"]);
        if !run::has_program("shellcheck") {
            assert!(!is_ci(), "no shellcheck");
            eprintln!("skipped: no shellcheck");
            return;
        }
        assert!(check_tree(&dir).unwrap());
        write("hook", unquoted);
        assert!(!check_tree(&dir).unwrap());
    }
}
