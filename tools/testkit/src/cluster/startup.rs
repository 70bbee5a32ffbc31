//! The steps of an operator from new disks to a served volume.

use super::{A, ARBITRATOR, B, Cluster};
use crate::error::Result;

/// How many resources one command is given, so that it ends in its time.
const RESOURCES_AT_ONCE: usize = 20;

impl Cluster {
    /// Gives each node its keys, as an operator does. It does nothing if they have them.
    pub fn make_keys(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.has_keys, true) {
            return Ok(());
        }
        let dirs = [A, B, ARBITRATOR].map(|it| self.state_dir(it).display().to_string());
        let tokens = self.run(A, &["init", self.name(), "--state-dir", &dirs[A]])?;
        self.start(A)?;
        for (node, token) in [B, ARBITRATOR].into_iter().zip(tokens.lines()) {
            self.run(node, &["join", token, "--state-dir", &dirs[node]])?;
        }
        self.kill(A);
        Ok(())
    }

    /// Starts the nodes that do not run, and waits until both data nodes see all voters: the first view records only those
    /// that were met by then.
    pub fn start_nodes(&mut self) -> Result<()> {
        // The arbitrator comes first: if it is not there yet, it is asked again only after a second.
        for node in [ARBITRATOR, A, B] {
            if self.process_id(node).is_none() {
                self.start(node)?;
            }
        }
        self.wait("all voters are seen", |cluster| {
            let sees_all = |node| {
                Some(cluster.ask_about(node, "status", None)?["cluster"]["voters_seen"] == 3)
            };
            (sees_all(A)? && sees_all(B)?).then_some(())
        })
    }

    /// Runs `verb` for all these resources, on each of the nodes.
    pub fn run_for_all(&self, nodes: &[usize], verb: &str, resources: &[&str]) -> Result<()> {
        for some in resources.chunks(RESOURCES_AT_ONCE) {
            for node in nodes {
                self.run_within(self.setup.timeout, *node, &[&[verb], some].concat())?;
            }
        }
        Ok(())
    }

    /// From disks without metadata to running nodes, with these resources up and Secondary.
    pub fn start_resources(&mut self, resources: &[&str]) -> Result<()> {
        self.wait("the disks are mounted", |cluster| {
            cluster.has_disks().then_some(())
        })?;
        self.run_for_all(&[A, B], "create-md", resources)?;
        self.start_nodes()?;
        self.run_for_all(&[A, B], "up", resources)
    }

    /// From disks without metadata to a pair in sync, of which `kvm-a` serves.
    pub fn bring_up(&mut self) -> Result<()> {
        self.start_resources(&[self.resource])?;
        self.run_for_all(&[A], "primary", &[self.resource])?;
        self.wait_mirrored(A).map(drop)
    }
}
