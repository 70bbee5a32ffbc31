use std::io::{BufRead, BufReader, Read};

use super::*;

const LONG: Duration = Duration::from_secs(120);

fn shell(script: &str) -> Program {
    Program::new("sh").args(["-c", script])
}

#[test]
fn input_and_output_may_be_longer_than_a_pipe() {
    let input = vec![b'x'; 3 << 20];
    let program = shell("cat; echo \"in\n $LC_ALL\" >&2; exit 3").input(input.clone());
    let output = program.run(LONG).unwrap();
    assert!(output.stdout == input);
    assert_eq!(output.status.code(), Some(3));
    assert_eq!(output.success().unwrap_err().to_string(), "in C");
    assert!(
        shell("true")
            .input(input)
            .run(LONG)
            .unwrap()
            .status
            .success()
    );
}

#[test]
fn endless_output_is_bounded() {
    let output = Program::new("yes").output_limit(1000).run(LONG).unwrap();
    assert_eq!(output.stdout.len(), 1000);
    assert!(matches!(
        output.success(),
        Err(ProgramError::TooMuchOutput(1000))
    ));
    let program = shell("seq 100000; seq 100000 >&2").keep_tail(7);
    let output = program.run(LONG).unwrap();
    assert_eq!(output.stderr.len(), STDERR_LEN_MAX);
    assert_eq!(output.success().unwrap(), "100000\n");
    let flood = Program::new("yes")
        .keep_tail(7)
        .run(Duration::from_millis(50));
    assert!(matches!(flood, Err(ProgramError::TimedOut { .. })));
}

#[test]
fn a_timeout_kills_the_process_group() {
    let (mut witness, held) = io::pipe().unwrap();
    let program = shell("(sleep 100; echo survived >&2) & echo begun; wait").stderr(held);
    let mut running = program.process_group().spawn().unwrap();
    let first = BufReader::new(&mut running).lines().next();
    assert_eq!(first.unwrap().unwrap(), "begun");
    assert!(!running.ends_within(Duration::ZERO));
    let ended = running.finish(Duration::from_millis(10));
    assert!(matches!(ended, Err(ProgramError::TimedOut { .. })));
    assert_eq!(witness.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_background_child_does_not_delay_the_result() {
    let output = shell("yes >&2 & echo done").run(NO_TIMEOUT).unwrap();
    assert_eq!(output.success().unwrap(), "done\n");
}

#[test]
fn a_missing_program_is_not_installed() {
    let result = Program::new("twinblk-no-such-program").run(LONG);
    assert!(matches!(result, Err(ProgramError::NotInstalled)));
}

#[test]
fn a_program_inherits_a_lower_priority_but_no_higher_one() {
    let nice_of_child = |own| {
        let in_own_thread = std::thread::spawn(move || {
            setpriority_process(None, own).ok()?;
            let child = Program::new("sleep").arg("60").spawn().unwrap();
            let pid = Pid::from_raw(child.id().cast_signed());
            let nice = getpriority_process(pid).unwrap();
            child.finish(Duration::ZERO).ok();
            Some(nice)
        });
        in_own_thread.join().unwrap()
    };
    assert_eq!(nice_of_child(19), Some(19));
    if rustix::process::geteuid().is_root() {
        assert_eq!(nice_of_child(-10), Some(0));
    }
}
