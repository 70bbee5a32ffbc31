//! Stops `twinadm` between two of its requests, so that a test can kill it or change the cluster at that moment.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use twinblk_api::OPERATION_LOCKS;

use super::cluster::{Cluster, TIMEOUT};
use super::programs::{Ran, wait_for};

const SOCKET: &str = "control.sock";

/// A command whose requests reach the daemon only through this relay.
pub(crate) struct Stepped {
    child: Child,
    listener: UnixListener,
    daemon: PathBuf,
    /// The request that the daemon has not got yet, and its connection.
    held: Option<(String, UnixStream)>,
}

impl Stepped {
    pub(crate) fn start(cluster: &Cluster, node: usize, words: &[&str]) -> Self {
        let (real, relayed) = (cluster.run_dir(node), cluster.dir.join("relay"));
        fs::remove_dir_all(&relayed).ok();
        fs::create_dir(&relayed).unwrap();
        symlink(real.join(OPERATION_LOCKS), relayed.join(OPERATION_LOCKS)).unwrap();
        let listener = UnixListener::bind(relayed.join(SOCKET)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let usual = cluster.adm_command(node, words);
        let arguments = usual
            .get_args()
            .map(|it| if it == real { relayed.as_os_str() } else { it });
        let mut command = Command::new(usual.get_program());
        command.args(arguments).stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Self {
            child: command.spawn().unwrap(),
            listener,
            daemon: real.join(SOCKET),
            held: None,
        }
    }

    /// Passes requests on, and holds back the first for which `is_time` holds. Returns `false` if the command ends first.
    pub(crate) fn run_until(&mut self, mut is_time: impl FnMut(&str) -> bool) -> bool {
        loop {
            if let Some((request, mut client)) = self.held.take() {
                let mut daemon = UnixStream::connect(&self.daemon).unwrap();
                daemon.write_all(request.as_bytes()).unwrap();
                std::thread::spawn(move || std::io::copy(&mut daemon, &mut client));
            }
            let next = wait_for("a request, or the end", TIMEOUT, || {
                match self.listener.accept() {
                    Ok((client, _)) => Some(Some(client)),
                    Err(_) => self.child.try_wait().unwrap().map(|_| None),
                }
            });
            let Some(client) = next else { return false };
            let mut request = String::new();
            BufReader::new(&client).read_line(&mut request).unwrap();
            let stops = is_time(&request);
            self.held = Some((request, client));
            if stops {
                return true;
            }
        }
    }

    /// Lets the command run to its end.
    pub(crate) fn finish(mut self) -> Ran {
        self.run_until(|_| false);
        Ran::of(&self.child.wait_with_output().unwrap())
    }

    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        assert!(!self.child.wait().unwrap().success());
    }
}
