//! Debian's packages and releases in directories, because installing them would change the machine.

use std::path::Path;

use anyhow::{Context, anyhow};

use crate::{Result, files, run};

/// Debian 12 and 13.
pub const SUITES: [&str; 2] = ["bookworm", "trixie"];

/// The Debian mirror that this machine's apt uses.
pub fn mirror() -> Result<String> {
    let targets = run::tool("apt-get indextargets --format $(LABEL)|$(REPO_URI)", &[])?;
    let mut mirrors = targets
        .lines()
        .filter_map(|line| line.strip_prefix("Debian|"));
    let hint = "apt knows no Debian mirror: add one to its sources, then run `apt-get update`";
    Ok(mirrors.next().context(hint)?.to_owned())
}

/// Installs a release in `tree`, unless the same script has done so. Its arguments are suite, tree and mirror.
pub fn bootstrap(script: &str, suite: &str, tree: &Path) -> Result<()> {
    files::cached(tree, script, || {
        run::require(&[("debootstrap", "debootstrap")])?;
        let log = tree.with_extension("log");
        println!("installing Debian {suite}; see {}", log.display());
        let log = files::create(log)?;
        let mut shell = run::command("sh -c", &[&script, &"bootstrap.sh", &suite, &tree]);
        shell.arg(mirror()?).stderr(log.try_clone()?).stdout(log);
        run::succeed(&mut shell).map_err(|_| anyhow!("bootstrap.sh has failed"))
    })
}

/// Downloads the packages and unpacks them in `dir`, whose file `packages` then has their checksums. `parts` are the files
/// to unpack, as tar(1) matches names; empty: all.
pub fn unpack(packages: &[&str], dir: &Path, parts: &[&str]) -> Result<()> {
    const SCRIPT: &str = r#"apt-get -q=2 -o APT::Sandbox::User=root download $0
        sha256sum *.deb > packages
        for file in *.deb; do dpkg-deb --fsys-tarfile "$file" | tar -x --wildcards "$@"; rm "$file"; done"#;
    let mut shell = run::command("bash -eo pipefail -c", &[&SCRIPT, &packages.join(" ")]);
    let unpacked = run::succeed(shell.args(parts).current_dir(files::dir(dir)?));
    unpacked.map_err(|_| anyhow!("cannot fetch {packages:?}; apt-get update may help"))
}
