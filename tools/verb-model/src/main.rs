//! The program behind `cargo xtask verbs`.

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    if let Some(obstacle) = verb_model::obstacle() {
        eprintln!("the model test {obstacle}");
        return ExitCode::from(2);
    }
    match verb_model::run(&verb_model::Options::parse()) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
