//! Operations on files whose errors name the path. Those that write create the directories above the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::anyhow;

use crate::Result;

/// Adds the path to an I/O error.
pub fn at(path: &(impl AsRef<Path> + ?Sized)) -> impl Fn(io::Error) -> anyhow::Error + Copy {
    move |error| anyhow!("{}: {error}", path.as_ref().display())
}

pub fn read(path: impl AsRef<Path>) -> Result<Vec<u8>> {
    fs::read(&path).map_err(at(&path))
}

/// Bytes that are not UTF-8 are replaced, since logs and consoles may hold anything.
pub fn text(path: impl AsRef<Path>) -> Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?).into_owned())
}

/// Creates a directory unless it exists, and returns it.
pub fn dir<P: AsRef<Path>>(path: P) -> Result<P> {
    fs::create_dir_all(&path).map_err(at(&path))?;
    Ok(path)
}

pub fn create(path: impl AsRef<Path>) -> Result<File> {
    dir(path.as_ref().with_file_name(""))?;
    File::create(&path).map_err(at(&path))
}

pub fn write(path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> Result<()> {
    create(&path)?.write_all(bytes.as_ref()).map_err(at(&path))
}

/// Writes a file of a package. Programs and scripts become executable, whatever the umask.
pub fn install(path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> Result<()> {
    let mode = match bytes.as_ref() {
        [b'#', b'!', ..] | [0x7f, b'E', b'L', b'F', ..] => 0o755,
        _ => 0o644,
    };
    write(&path, bytes)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).map_err(at(&path))
}

/// Like [`install`], with the contents of another file.
pub fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
    install(to, read(from)?)
}

/// Removes a file or a directory, if it exists.
pub fn remove(path: &Path) -> Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path).map_err(at(path)),
        Ok(_) => fs::remove_file(path).map_err(at(path)),
        Err(_) => Ok(()),
    }
}

/// The sorted entries of a directory whose names begin and end like this; none if it cannot be read.
pub fn list(dir: impl AsRef<Path>, start: &str, end: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.retain(|path| name(path).starts_with(start) && name(path).ends_with(end));
    paths.sort();
    paths
}

/// The last part of a path.
pub fn name(path: &Path) -> &str {
    let name = path.file_name().unwrap_or_default();
    name.to_str().unwrap_or_default()
}

/// Has `make` create `product`, unless that was completed by the same recipe before.
pub fn cached(product: &Path, recipe: &str, make: impl FnOnce() -> Result<()>) -> Result<()> {
    let stamp = product.with_extension("recipe");
    if product.exists() && text(&stamp).is_ok_and(|old| old == recipe) {
        return Ok(());
    }
    remove(&stamp)?;
    remove(product)?;
    make()?;
    write(stamp, recipe)
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_product_is_made_again_after_a_failure_or_with_another_recipe() {
        let dir = TestDir::new("hosts-cache");
        let product = dir.join("root.img");
        let make = |recipe, content, succeeds: bool| {
            let made = cached(&product, recipe, || {
                write(&product, content)?;
                succeeds.then_some(()).ok_or(anyhow!("make"))
            });
            (made.is_ok(), text(&product).unwrap())
        };
        assert_eq!(make("one", "first", true), (true, "first".into()));
        assert_eq!(make("one", "second", true), (true, "first".into()));
        assert_eq!(make("two", "half", false), (false, "half".into()));
        assert_eq!(make("one", "third", true), (true, "third".into()));
    }

    #[test]
    fn only_programs_and_scripts_are_installed_as_executable() {
        let dir = TestDir::new("install");
        let path = dir.join("new/file");
        for (text, mode) in [("#!/bin/sh", 0o755), ("# text", 0o644), ("\x7fELF", 0o755)] {
            install(&path, text).unwrap();
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, mode);
        }
    }
}
