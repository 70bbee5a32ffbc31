//! Delays the end of a process, as the freeing of a large memory does.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};

use crate::process::KillOnDrop;

/// Traces the thread in its argument, and never collects it. Perl makes the system call, which would need `unsafe` here.
const TRACER: &str = r#"$| = 1; syscall($ARGV[0] + 0, 0x4206, $ARGV[1] + 0, 0, 0) == 0 or die "PTRACE_SEIZE: $!\n";
    print "traced\n"; <STDIN>"#;
const PTRACE: &str = if cfg!(target_arch = "x86_64") {
    "101"
} else {
    "117"
};

/// While this exists, a QEMU that exits or is killed stays a zombie that its parent cannot collect. libvirt waits 40 s
/// for such a process, and answers nothing about its domain meanwhile.
pub struct SlowExit(KillOnDrop);

impl SlowExit {
    /// Delays the exit of the QEMU with this process id.
    ///
    /// # Errors
    /// If it cannot be traced.
    pub fn of(process: i32) -> io::Result<Self> {
        // QEMU's first further thread only frees memory, lives as long as the process, and blocks all signals.
        let threads = fs::read_dir(format!("/proc/{process}/task"))?.flatten();
        let mut further = threads.filter(|it| it.file_name() != *process.to_string());
        let thread = further.next().ok_or(io::ErrorKind::NotFound)?;
        let mut perl = Command::new("perl");
        perl.args(["-e", TRACER, PTRACE]).arg(thread.file_name());
        perl.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut tracer = Self(KillOnDrop(perl.spawn()?));
        let output = tracer.0.0.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        match BufReader::new(output).read_line(&mut String::new())? {
            0 => Err(io::Error::other("the process cannot be traced")),
            _ => Ok(tracer),
        }
    }
}
