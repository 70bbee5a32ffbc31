//! What people do to whole hosts: switch them off and on, replace them, install programs, and add resources.

use std::ffi::OsStr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{A, B, Cluster, NAMES, NODES, all_links, resource_table, sparse_file};
use crate::Random;
use crate::error::Result;
use crate::network::Loss;

impl Cluster {
    /// The power of these hosts fails. Their last packets are lost, no connection is closed, and nothing answers for
    /// them until [`Self::revive`]. `random` decides what their disks keep, if these have caches.
    pub fn power_off(&mut self, nodes: &[usize], random: &mut Random) -> Result<()> {
        // Else they would go on for a moment as hosts that are only cut off.
        for node in nodes {
            self.pause(*node, true);
        }
        self.set_unplugged(nodes, true)?;
        self.kill_all(nodes);
        self.lose_caches(nodes, random);
        for node in nodes {
            (self.paused[*node], self.is_off[*node]) = (false, true);
            self.change_network(|network| network.renew_host(*node))?;
        }
        Ok(())
    }

    /// Lets these nodes run again, whether they are switched off, killed or stopped.
    pub fn revive(&mut self, nodes: &[usize]) -> Result<()> {
        let mut off = nodes.to_vec();
        off.retain(|node| std::mem::take(&mut self.is_off[*node]));
        if !off.is_empty() {
            self.set_unplugged(&off, false)?;
        }
        for &node in nodes {
            match self.process_id(node) {
                None => self.start(node)?,
                Some(_) => self.pause(node, false),
            }
        }
        Ok(())
    }

    /// Drops all packets from and to these hosts, or ends that. Nobody is told, and no link goes down.
    pub fn set_unplugged(&mut self, nodes: &[usize], unplugged: bool) -> Result<()> {
        let of_node = |&node| all_links().filter(move |&(from, to)| from == node || to == node);
        let links = Vec::from_iter(nodes.iter().flat_map(of_node));
        self.set_loss(Loss::CUT, &links, unplugged)
    }

    /// Replaces a host that is off by one with an empty root disk. A data node gets an empty disk, too, which must be an
    /// ordinary file.
    pub fn replace_host(&self, node: usize) -> Result<()> {
        fs::remove_dir_all(self.state_dir(node))?;
        if [A, B].contains(&node) {
            fs::remove_file(self.meta(node))?;
            fs::remove_file(self.disk(node))?;
            sparse_file(&self.disk(node), self.setup.disk_len)?;
        }
        Ok(())
    }

    /// Installs the node's program from this directory. A process that was started after an earlier installation finds
    /// it at its next `reexec`.
    pub fn install(&mut self, node: usize, dir: &Path) -> Result<()> {
        let name = self.programs[node].file_name().unwrap_or_default();
        self.programs[node] = self.link(node, dir, name)?;
        Ok(())
    }

    /// Like [`Self::install`], together with `twinadm`, as the packages do it.
    pub fn install_packages(&mut self, node: usize, dir: &Path) -> Result<()> {
        self.twinadm[node] = self.link(node, dir, "twinadm".as_ref())?;
        self.install(node, dir)
    }

    /// Links a program of `dir` into the node's directory, and returns the link.
    fn link(&self, node: usize, dir: &Path, name: &OsStr) -> Result<PathBuf> {
        let (program, link) = (dir.join(name), self.node_dir(node).join(name));
        // The first installation has nothing to remove.
        drop(fs::remove_file(&link));
        fs::create_dir_all(self.node_dir(node))?;
        symlink(program, &link)?;
        Ok(link)
    }

    /// Adds resources with these names to the configuration, with disks of `len` bytes in ordinary files.
    pub fn add_resources(&self, names: &[String], len: u64) -> io::Result<()> {
        let mut text = String::new();
        for name in names {
            let disks = [A, B].map(|node| self.dir.join(format!("{name}-{}.img", NAMES[node])));
            for disk in &disks {
                sparse_file(disk, len)?;
            }
            let metas = disks.each_ref().map(|disk| disk.with_extension("md"));
            let size = format!("size = \"{}MiB\"\n", len >> 20);
            text += &resource_table(name, "", &size, &disks, &metas);
        }
        let file = |node| self.config_dir(node).join("resources.d/more.toml");
        (0..NODES).try_for_each(|node| fs::write(file(node), &text))
    }
}
