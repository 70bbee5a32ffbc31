//! What people do to whole hosts: switch them off and on, replace them, install programs, and add resources.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::super::error::DemoError;
use super::super::network::Loss;
use super::super::random::Random;
use super::{A, B, Cluster, NAMES, NODES};

impl Cluster {
    /// The power of these hosts fails. Their last packets are lost, no connection is closed, and nothing answers for
    /// them until [`Self::power_on`]. `random` decides what their disks keep, if these have caches.
    pub(in crate::demo) fn power_off(
        &mut self,
        nodes: &[usize],
        random: &mut Random,
    ) -> Result<(), DemoError> {
        // Else they would go on for a moment as hosts that are only cut off.
        for node in nodes {
            self.pause(*node, true);
        }
        let links: Vec<_> = nodes.iter().copied().flat_map(links_of).collect();
        self.set_loss(Loss::CUT, &links, true)?;
        self.kill_all(nodes);
        self.lose_caches(nodes, random);
        for node in nodes {
            self.paused[*node] = false;
            self.change_network(|network| network.renew_host(*node))?;
        }
        Ok(())
    }

    /// These hosts boot after [`Self::power_off`], and start their programs.
    pub(in crate::demo) fn power_on(&mut self, nodes: &[usize]) -> Result<(), DemoError> {
        let links: Vec<_> = nodes.iter().copied().flat_map(links_of).collect();
        self.set_loss(Loss::CUT, &links, false)?;
        nodes.iter().try_for_each(|node| self.start(*node))
    }

    /// Replaces a host that is off by one with an empty root disk. A data node gets an empty disk, too, which must be an
    /// ordinary file.
    pub(in crate::demo) fn replace_host(&self, node: usize) -> Result<(), DemoError> {
        let replace = || {
            fs::remove_dir_all(self.state_dir(node))?;
            if [A, B].contains(&node) {
                let disk = self.disk(node);
                let len = fs::metadata(&disk)?.len();
                fs::remove_file(disk.with_extension("img.md"))?;
                fs::remove_file(&disk)?;
                File::create_new(disk)?.set_len(len)?;
            }
            Ok(())
        };
        replace().map_err(|error| DemoError::io(format!("replacing {}", NAMES[node]), error))
    }

    /// Installs the node's program from this directory. A process that was started after an earlier installation finds
    /// it at its next `reexec`.
    pub(in crate::demo) fn install(&mut self, node: usize, dir: &Path) -> Result<(), DemoError> {
        let name = self.programs[node].file_name().unwrap_or_default();
        let (program, link) = (dir.join(name), self.node_dir(node).join(name));
        // The first installation has nothing to remove.
        drop(fs::remove_file(&link));
        fs::create_dir_all(self.node_dir(node))
            .and_then(|()| symlink(program, &link))
            .map_err(|error| DemoError::io("installing a program", error))?;
        self.programs[node] = link;
        Ok(())
    }

    /// Adds resources with these names to the configuration, with disks of `len` bytes in ordinary files.
    pub(in crate::demo) fn add_resources(&self, names: &[String], len: u64) -> io::Result<()> {
        let mut text = String::new();
        for name in names {
            let disks = [A, B].map(|node| self.dir.join(format!("{name}-{}.img", NAMES[node])));
            for disk in &disks {
                File::create_new(disk)?.set_len(len)?;
            }
            let [a, b] = disks.each_ref().map(|disk| disk.display());
            text += &format!(
                "[resource.{name}]\n[[resource.{name}.volume]]\nid = 0\nsize = \"{}MiB\"\n\
                 disk = {{ kvm-a = \"{a}\", kvm-b = \"{b}\" }}\n\
                 meta = {{ kvm-a = \"{a}.md\", kvm-b = \"{b}.md\" }}\n",
                len >> 20
            );
        }
        let file = |node| self.config_dir(node).join("resources.d/more.toml");
        (0..NODES).try_for_each(|node| fs::write(file(node), &text))
    }
}

/// Each direction between this node and another one.
fn links_of(node: usize) -> impl Iterator<Item = (usize, usize)> {
    let others = (0..NODES).filter(move |other| *other != node);
    others.flat_map(move |other| [(node, other), (other, node)])
}
