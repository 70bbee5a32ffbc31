//! `cargo xtask image`: the arbitrator as a container image, made with `tar` and `sha256sum`.
//!
//! The archive is an OCI image layout with one layer. Docker before version 25, which many a NAS has, reads only its own
//! `manifest.json`, so that is there too, and names the same blobs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::arm64::PROGRAMS;
use crate::synopsis::{choose, take};
use crate::{Outcome, Result, arm64, deb, files, run, version};

/// With `localhost`, no engine looks for an image of this name in a public registry.
const NAME: &str = "localhost/twinblk-arbitrator:latest";

/// The image has no `Volumes`: an engine would make up a volume, and leave it behind at an upgrade. `twinadm container`
/// refuses to start without one. The variables are listed even if empty, so that the form of a NAS shows them.
const SETTINGS: &str = r#""Cmd":["/usr/bin/twinadm","container"],"Env":["PATH=/usr/bin","TWINBLK_NODE=arb","TWINBLK_TOKEN=","TWINBLK_CONFIG=/var/lib/twinblk/config","TWINBLK_NOTIFY=off"],"ExposedPorts":{"7790/tcp":{},"7790/udp":{}}"#;

/// The name of a processor in images, and Rust's target.
const ARCHITECTURES: [(&str, &str); 2] = [
    ("amd64", "x86_64-unknown-linux-gnu"),
    ("arm64", arm64::TARGET),
];

pub(crate) fn image(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    let name = take(&mut words, "--arch").unwrap_or("amd64".into());
    let &(architecture, target) = choose(&name, &ARCHITECTURES, |known| known.0)?;
    // An image for tests takes the place of no other.
    let (programs, out) = match take(&mut words, "--programs") {
        Some(dir) => (PathBuf::from(dir), "image-debug"),
        None => (build(target)?, "image"),
    };
    let archive = pack(&programs, architecture, &run::target_dir().join(out))?;
    println!("{}", archive.display());
    match words.iter().any(|it| it == "--test") {
        false => Ok(true),
        true if target == arm64::TARGET => arm64::run_without_libraries(&programs),
        true => {
            let mut test = run::xtask("test failover::container:: --ignored");
            run::passes(test.env("TWINBLK_TEST_IMAGE", archive))
        }
    }
}

/// Builds the programs for x86-64.
pub(crate) fn build_native() -> Result<PathBuf> {
    build(ARCHITECTURES[0].1)
}

/// Links the programs statically, and returns their directory.
fn build(target: &str) -> Result<PathBuf> {
    // In the common directory they would take the place of the programs of the arm64 packages.
    let dir = run::target_dir().join("static");
    let mut build = arm64::build_small(target)?;
    build.env("RUSTFLAGS", "-C target-feature=+crt-static");
    run::succeed(build.env("CARGO_TARGET_DIR", &dir))?;
    Ok(dir.join(target).join("small"))
}

/// Returns the archive, which is in `out`. The same commit and programs give the same bytes.
fn pack(programs: &Path, architecture: &str, out: &Path) -> Result<PathBuf> {
    let work = out.join(architecture);
    files::remove(&work)?;
    let (root, layout) = (work.join("root"), work.join("layout"));
    lay_out(programs, &root)?;
    let new = layout.join("blobs/sha256/new");
    let json = |text: String| files::write(&new, text).and_then(|()| Blob::adopt(&new));

    tar(&root, &["."], &new)?;
    let layer = Blob::adopt(&new)?;
    let version = version::of_packages(&run::root());
    let created = version::git(&run::root(), "log -1 --no-show-signature --format=%cI");
    let created = created.unwrap_or("1970-01-01T00:00:00Z".into());
    let config = json(format!(
        r#"{{"created":"{created}","architecture":"{architecture}","os":"linux","config":{{{SETTINGS},"Labels":{{"org.opencontainers.image.version":"{version}"}}}},"rootfs":{{"type":"layers","diff_ids":["sha256:{}"]}}}}"#,
        layer.digest
    ))?;
    let manifest = json(format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{{{}}},"layers":[{{{}}}]}}"#,
        config.descriptor("config.v1+json"),
        layer.descriptor("layer.v1.tar")
    ))?;
    let index = format!(
        r#"{{"schemaVersion":2,"manifests":[{{{},"annotations":{{"io.containerd.image.name":"{NAME}","org.opencontainers.image.ref.name":"{NAME}"}}}}]}}"#,
        manifest.descriptor("manifest.v1+json")
    );
    let for_docker = format!(
        r#"[{{"Config":"blobs/sha256/{}","RepoTags":["{NAME}"],"Layers":["blobs/sha256/{}"]}}]"#,
        config.digest, layer.digest
    );
    files::write(layout.join("index.json"), index)?;
    files::write(layout.join("manifest.json"), for_docker)?;
    files::write(
        layout.join("oci-layout"),
        r#"{"imageLayoutVersion":"1.0.0"}"#,
    )?;

    let archive = out.join(format!("twinblk-arbitrator_{architecture}.tar"));
    let members = ["blobs", "index.json", "manifest.json", "oci-layout"];
    tar(&layout, &members, &archive)?;
    files::remove(&work).map(|()| archive)
}

/// Fills the container's root directory.
fn lay_out(programs: &Path, root: &Path) -> Result<()> {
    for name in PROGRAMS {
        let program = programs.join(name);
        files::copy(&program, root.join("usr/bin").join(name))?;
        // Only programs of `--programs` have libraries.
        let listed = run::tool("ldd", &[&program]).unwrap_or_default();
        for library in listed.split_whitespace() {
            if let Some(relative) = library.strip_prefix('/') {
                files::copy(library, root.join(relative))?;
            }
        }
    }
    deb::lay_out_licenses(&root.join("usr/share/doc/twinblk-arbitrator"))?;
    // A NAS may run the container as any user.
    for dir in ["run/twinblk", "tmp"].map(|it| root.join(it)) {
        fs::set_permissions(files::dir(dir)?, fs::Permissions::from_mode(0o1777))?;
    }
    files::dir(root.join("var/lib/twinblk")).map(drop)
}

fn tar(dir: &Path, members: &[&str], archive: &Path) -> Result<()> {
    let line = "tar --create --format=ustar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=go+rX";
    let mut tar = run::command(line, &[&"-C", &dir]);
    run::succeed(tar.args(members).stdout(files::create(archive)?))
}

/// A file of the image, which is named after its content.
struct Blob {
    digest: String,
    size: u64,
}

impl Blob {
    /// Gives the file that name.
    fn adopt(path: &Path) -> Result<Self> {
        let said = run::output(Command::new("sha256sum").stdin(fs::File::open(path)?))?;
        let digest = said.get(..64).context("no checksum")?.to_owned();
        let size = path.metadata()?.len();
        fs::rename(path, path.with_file_name(&digest))?;
        Ok(Self { digest, size })
    }

    /// The members of the JSON object that refers to it.
    fn descriptor(&self, kind: &str) -> String {
        let Self { digest, size } = self;
        format!(
            r#""mediaType":"application/vnd.oci.image.{kind}","digest":"sha256:{digest}","size":{size}"#
        )
    }
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn the_same_programs_give_the_same_archive_and_others_another() {
        let dir = TestDir::new("image");
        let archive_of = |text| {
            for name in PROGRAMS {
                files::write(dir.join("programs").join(name), text).unwrap();
            }
            let archive = pack(&dir.join("programs"), "arm64", &dir.join("out"));
            fs::read(archive.unwrap()).unwrap()
        };
        let [first, other, again] = ["one", "two", "one"].map(archive_of);
        assert!(first == again && first != other);
        assert_eq!(fs::read_dir(dir.join("out")).unwrap().count(), 1);
    }
}
