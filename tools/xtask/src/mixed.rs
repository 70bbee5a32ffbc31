//! `cargo xtask mixed`: the programs of the last release beside those of this tree, in one cluster.

use crate::{Outcome, at, released, run};

pub(crate) fn mixed(arguments: &[String]) -> Outcome {
    let dir = match arguments {
        [_, dir] => std::path::absolute(dir).map_err(at(&dir))?,
        _ => released::programs()?,
    };
    let mut tests = run::xtask("test released:: --ignored");
    run::passes(tests.env("TWINBLK_TEST_RELEASED", dir).env("CI", "true"))
}
