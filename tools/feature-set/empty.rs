//! Cargo requires a target in each package. `Cargo.toml` explains what this package is for.

fn main() {}
