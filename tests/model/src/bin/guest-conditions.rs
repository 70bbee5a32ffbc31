//! The program behind `cargo xtask conditions`.

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let options = model_tests::conditions::Options::parse();
    if let Some(obstacle) = model_tests::conditions::obstacle() {
        eprintln!("the test of the conditions {obstacle}");
        return ExitCode::from(2);
    }
    match model_tests::conditions::run(&options) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
