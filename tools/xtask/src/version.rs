//! The commit that is built, and the version of its packages.

use std::path::Path;

use anyhow::Context;

use crate::{Result, run};

/// The environment variable by which the compiler gets the commit. Only the programs' own crates read it; a build script
/// would have their libraries recompiled after each commit.
pub(crate) const COMMIT_VARIABLE: &str = "TWINBLK_COMMIT";

const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// `None` unless `root` is a checkout.
pub(crate) fn commit(root: &Path) -> Option<String> {
    git(root, "rev-parse --short=12 HEAD")
}

/// Such as `0.3.0+20270104120000.812.gf4bc128ea7b2`. The commit's time comes first, since a shallow clone cannot count
/// commits; their count orders those of one second, as after a rebase.
pub(crate) fn of_packages(root: &Path) -> String {
    let of_commit = || {
        let time = git(
            root,
            "log -1 --no-show-signature --format=%cd --date=format-local:%Y%m%d%H%M%S",
        )?;
        let count = git(root, "rev-list --count HEAD")?;
        Some(format!("{RELEASE}+{time}.{count}.g{}", commit(root)?))
    };
    of_commit().unwrap_or_else(|| RELEASE.to_owned())
}

/// The commit that is checked out; `None` if the tree differs from it.
pub(crate) fn committed() -> Option<String> {
    let line = "--no-optional-locks status --porcelain --untracked-files=no";
    commit(&run::root()).filter(|_| git(&run::root(), line).as_deref() == Some(""))
}

/// The commits from `since` to `HEAD`, without those of merged branches, which may lack `since`.
pub(crate) fn history(root: &Path, since: &str) -> Result<Vec<String>> {
    let line = format!(
        "rev-list --first-parent --reverse --abbrev-commit --abbrev=12 HEAD --not {since}^@"
    );
    let commits = git(root, &format!("merge-base --is-ancestor {since} HEAD"))
        .and_then(|_| git(root, &line))
        .with_context(|| format!("{since} is no commit before this one"))?;
    Ok(commits.lines().map(str::to_owned).collect())
}

pub(crate) fn git(root: &Path, line: &str) -> Option<String> {
    // Not the repository of a directory above an unpacked archive.
    let mut git = run::command(&format!("git --git-dir=.git {line}"), &[]);
    let said = run::output(git.current_dir(root).env("TZ", "UTC")).ok()?;
    Some(said.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;
    use test_common::TestDir;

    #[test]
    fn dpkg_sorts_the_packages_of_later_commits_higher() {
        if !["git", "dpkg"].into_iter().all(run::has_program) {
            assert!(!crate::plan::is_ci(), "no git or dpkg");
            eprintln!("skipped: no git or dpkg");
            return;
        }
        let dir = TestDir::new("version");
        let mut older = of_packages(&dir);
        assert_eq!(older, RELEASE);
        git(&dir, "--work-tree=. init").unwrap();
        for time in ["23:00:00+09:00", "08:00:00-08:00", "08:00:00-08:00"] {
            let line = "--git-dir=.git -c user.name=a -c user.email=a@b commit --no-gpg-sign --allow-empty -m text";
            let mut git = Command::new("git");
            git.env("GIT_COMMITTER_DATE", format!("2027-01-04T{time}"));
            run::output(git.args(line.split(' ')).current_dir(&dir)).unwrap();
            let newer = of_packages(&dir);
            assert!(newer.ends_with(&commit(&dir).unwrap()), "{newer}");
            let words = ["--compare-versions", &older, "lt", &newer];
            assert!(
                run::output(Command::new("dpkg").args(words)).is_ok(),
                "{words:?}"
            );
            older = newer;
        }
    }

    #[test]
    fn the_history_runs_from_the_given_commit_to_this_one() {
        let dir = TestDir::new("history");
        git(&dir, "--work-tree=. init").unwrap();
        let line = "-c user.name=a -c user.email=a@b commit --no-gpg-sign --allow-empty -m text";
        let commits = [(); 3].map(|()| git(&dir, line).and(commit(&dir)).unwrap());
        assert_eq!(history(&dir, "HEAD~2").unwrap(), commits);
        assert_eq!(history(&dir, "HEAD").unwrap(), commits[2..]);
        assert!(history(&dir, "no-such-commit").is_err());
    }
}
