//! The program behind `cargo xtask transients`.

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let options = model_tests::transients::Options::parse();
    if let Some(obstacle) = model_tests::transients::obstacle() {
        eprintln!("the table of transient faults {obstacle}");
        return ExitCode::from(2);
    }
    match testkit::wait::catch_signals().and_then(|()| model_tests::transients::run(&options)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}
