//! Runs `twinadm`, asks for the status as JSON, and finds the configuration.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::Ordering;

use serde_json::Value;

use crate::cluster::{A, B, Cluster, NAMES};
use crate::process::{Ran, run};
use crate::wait::poll;

impl Cluster {
    /// Runs twinadm for `node`.
    pub fn adm(&self, node: usize, words: &[&str]) -> Ran {
        run(&mut self.adm_command(node, words))
    }

    /// Runs twinadm for `kvm-a`, then for `kvm-b`; both must succeed.
    #[track_caller]
    pub fn adm_on_both(&self, words: &[&str]) {
        self.adm(A, words).ok();
        self.adm(B, words).ok();
    }

    /// Like [`Self::adm`], but not started yet.
    pub fn adm_command(&self, node: usize, words: &[&str]) -> Command {
        self.wait_started(node);
        self.twinadm(node, words)
    }

    /// Runs twinadm for `node`, on its state directory.
    pub fn with_state(&self, node: usize, words: &[&str]) -> Ran {
        let state_dir = self.state_dir(node).display().to_string();
        self.adm(node, &[words, &["--state-dir", &state_dir]].concat())
    }

    /// Sends a request about `node` to the daemon of `asked`, which passes it on.
    pub fn passed_on(&self, asked: usize, node: usize, words: &[&str]) -> Ran {
        self.wait_started(asked);
        run(Command::new(self.setup.programs.join("twinadm"))
            .arg("--config")
            .arg(self.dir.join("etc"))
            .arg("--run-dir")
            .arg(self.run_dir(asked))
            .args(["--node", NAMES[node]])
            .args(words))
    }

    /// Waits until a node that was started answers for the first time, or has ended. On a busy machine a start takes
    /// longer than `twinadm` tries to connect.
    fn wait_started(&self, node: usize) {
        let Some(pid) = self.process_id(node) else {
            return;
        };
        if self.have_answered[node].load(Ordering::Relaxed) {
            return;
        }
        let has_ended = || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
            stat.is_ok_and(|stat| stat.contains(") Z "))
        };
        poll(self.setup.timeout, || {
            (self.ask_status(node).is_some() || has_ended()).then_some(())
        });
        self.have_answered[node].store(true, Ordering::Relaxed);
    }

    /// The resource as `node` sees it; `None` while it does not answer.
    pub fn status(&self, node: usize) -> Option<Value> {
        let ran = self.adm(node, &["status", self.resource, "--json"]);
        if ran.code != Some(0) {
            return None;
        }
        let mut status: Value = serde_json::from_str(&ran.stdout).expect("status --json is JSON");
        Some(status["resources"][0].take())
    }

    /// Like [`Self::status`], but asks the daemon directly, without a process for it: for frequent checks.
    pub fn query(&self, node: usize) -> Option<Value> {
        self.resource_status(node, self.resource)
    }

    /// The daemon's answer, which has the members of `status --json` with this resource alone, or those of an error:
    /// an arbitrator knows no resource.
    pub fn ask_status(&self, node: usize) -> Option<Value> {
        self.ask_about(node, "status", Some(self.resource))
    }

    /// Like [`Self::ask_status`], with all resources of the node. An arbitrator answers, too.
    pub fn ask_status_of_all(&self, node: usize) -> Option<Value> {
        self.ask_about(node, "status", None)
    }

    /// The file that defines the resource.
    pub fn resource_file(&self) -> PathBuf {
        self.dir
            .join(format!("etc/resources.d/{}.toml", self.resource))
    }

    /// The `twinblk.toml` that all nodes share.
    pub fn config_file(&self) -> PathBuf {
        self.dir.join("etc/twinblk.toml")
    }
}
