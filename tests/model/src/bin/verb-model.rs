//! The program behind `cargo xtask verbs`.

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let options = model_tests::verbs::Options::parse();
    if let Some(obstacle) = options.obstacle() {
        eprintln!("the model test {obstacle}");
        return ExitCode::from(2);
    }
    match model_tests::verbs::run(&options) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
