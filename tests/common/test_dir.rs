//! A directory for one test.

use std::ops::Deref;
use std::path::Path;

/// A new, empty directory. It is removed with everything in it when this value is dropped, even if the test fails.
/// With `TWINBLK_TEST_KEEP` in the environment it stays.
#[derive(Debug)]
pub struct TestDir(tempfile::TempDir);

impl TestDir {
    /// A directory among the temporary files. If the test is killed, `name` shows whose directory was left behind.
    pub fn new(name: &str) -> Self {
        Self::under(&std::env::temp_dir(), name)
    }

    /// Like [`Self::new`], but in `parent`, which is created if it does not exist.
    pub fn under(parent: &Path, name: &str) -> Self {
        std::fs::create_dir_all(parent).unwrap();
        let dir = tempfile::Builder::new()
            .prefix(&format!("twinblk-{name}-"))
            .disable_cleanup(std::env::var_os("TWINBLK_TEST_KEEP").is_some())
            .tempdir_in(parent);
        Self(dir.unwrap())
    }
}

impl Deref for TestDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.0.path()
    }
}

impl AsRef<Path> for TestDir {
    fn as_ref(&self) -> &Path {
        self
    }
}
