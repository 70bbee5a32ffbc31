//! Files and directories that take minutes to make, and are kept until their recipe changes.

use std::fs;
use std::path::Path;

use crate::{Error, Result, at};

/// Removes a file or a directory, if it exists.
pub fn remove(path: &Path) -> Result<()> {
    match fs::symlink_metadata(path) {
        Ok(it) if it.is_dir() => fs::remove_dir_all(path).map_err(at(path)),
        Ok(_) => fs::remove_file(path).map_err(at(path)),
        Err(_) => Ok(()),
    }
}

/// Has `make` create `product`, unless that was completed by the same recipe before.
pub fn cached<E: From<Error>>(
    product: &Path,
    recipe: &str,
    make: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let stamp = product.with_extension("recipe");
    if product.exists() && fs::read_to_string(&stamp).is_ok_and(|old| old == recipe) {
        return Ok(());
    }
    remove(&stamp)?;
    remove(product)?;
    make()?;
    Ok(fs::write(&stamp, recipe).map_err(at(&stamp))?)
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
                fs::write(&product, content).unwrap();
                succeeds
                    .then_some(())
                    .ok_or(Error::Unexpected("make".into()))
            });
            (made.is_ok(), fs::read_to_string(&product).unwrap())
        };
        assert_eq!(make("one", "first", true), (true, "first".into()));
        assert_eq!(make("one", "second", true), (true, "first".into()));
        assert_eq!(make("two", "half", false), (false, "half".into()));
        assert_eq!(make("one", "third", true), (true, "third".into()));
    }
}
