//! A process that looks like QEMU, or like any other program, to whoever reads `/proc`.

use std::io::Read;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A shell under another name, which does nothing. It is killed when this is dropped.
pub struct StandIn(Child);

impl StandIn {
    /// Starts one as `dir/name`, with `arguments` at the end of its command line.
    ///
    /// Waits until the shell speaks: `spawn` returns before the kernel has given a process its name and its command
    /// line.
    pub fn start(dir: &Path, name: &str, arguments: &[&str]) -> Self {
        let program = dir.join(name);
        if !program.exists() {
            symlink("/bin/sh", &program).unwrap();
        }
        let mut child = Command::new(program)
            .args(["-c", "echo; read end"])
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        Self(child)
    }

    pub fn pid(&self) -> i32 {
        i32::try_from(self.0.id()).unwrap()
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}
