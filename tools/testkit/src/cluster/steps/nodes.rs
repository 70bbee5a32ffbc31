//! Starts and ends nodes, and changes their roles.

use std::process::Command;
use std::time::Duration;

use crate::cluster::{A, ARBITRATOR, B, Cluster, wait_for};

impl Cluster {
    /// Like [`Self::bring_up`], but `kvm-b` stays off until [`Self::bring_up_peer`].
    pub fn bring_up_alone(&mut self) {
        self.adm_on_both(&["create-md", self.resource]);
        self.start(A).unwrap();
        self.start(ARBITRATOR).unwrap();
        self.adm(A, &["up", self.resource]).ok();
        self.adm(A, &["primary", self.resource]).ok();
    }

    /// Starts `kvm-b` beside `kvm-a`, which serves, and waits until both replicas are UpToDate.
    pub fn bring_up_peer(&mut self) {
        self.start(B).unwrap();
        self.adm(B, &["up", self.resource]).ok();
        self.wait_both_up_to_date(A);
    }

    pub fn start_all(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.start(*node).unwrap());
    }

    /// Kills `node`, and starts it again.
    pub fn restart(&mut self, node: usize) {
        self.kill(node);
        self.start(node).unwrap();
    }

    /// Starts a data node beside the one that serves, and waits until both replicas are UpToDate.
    #[track_caller]
    pub fn rejoin(&mut self, node: usize) {
        self.start(node).unwrap();
        self.wait_both_up_to_date(1 - node);
    }

    /// Kills the other data node, and waits until `node` is Primary.
    #[track_caller]
    pub fn fail_over_to(&mut self, node: usize) {
        self.kill(1 - node);
        self.wait_primary(node);
    }

    /// Like [`Self::start`], with a command that `change` has modified.
    pub fn start_with(&mut self, node: usize, change: impl FnOnce(&mut Command) -> &mut Command) {
        let mut command = self.daemon(node);
        self.spawn(node, change(&mut command)).unwrap();
        self.have_answered[node] = false.into();
    }

    pub fn pid(&self, node: usize) -> u32 {
        self.process_id(node).expect("the node runs")
    }

    /// Sends SIGTERM, and waits at most `limit` for the node to end in order.
    #[track_caller]
    pub fn terminate(&mut self, node: usize, limit: Duration) {
        let status = self.stop(node, limit).unwrap();
        assert!(status.success(), "{status}");
    }

    /// Demotes the Primary by hand, and waits until the other data node knows that no node serves.
    #[track_caller]
    pub fn demote(&self, node: usize) {
        self.adm(node, &["secondary", self.resource]).ok();
        wait_for("the other node knows it", self.setup.timeout, || {
            let is_held = self.query(1 - node)?["held"] == true;
            let is_told =
                self.ask_about(1 - node, "why", Some(self.resource))?["peer"]["active"] == false;
            (is_held && is_told).then_some(())
        });
    }
}
