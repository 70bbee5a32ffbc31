//! Hosts that lose power: what their disks had not flushed is gone, and their daemons see another boot id.
//!
//! Voter stores are ordinary files, and lose nothing.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::{A, B, Cluster};
use crate::Random;
use crate::error::Result;
use crate::fault_disk::{BOOTED, Fault, FaultDisk, SECTOR_LEN};
use crate::network::tethered;
use crate::pattern::BLOCK_LEN;

/// Bytes of each replica's metadata.
const META_LEN: usize = 2 << 20;

impl Cluster {
    /// Begins to mount the disks of data nodes whose hosts can lose power.
    pub(super) fn make_volatile_disks(&mut self, len: u64) -> Result<()> {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        for node in [A, B] {
            let (data, meta) = (self.disk(node), self.meta(node));
            let start = |path, len| {
                let nbdfuse = match self.network {
                    Some(_) => tethered("nbdfuse"),
                    None => Command::new("nbdfuse"),
                };
                FaultDisk::start_by(nbdfuse, path, len)
            };
            let both = [start(data, len)?, start(meta, META_LEN)?];
            self.disks.push(both);
        }
        Ok(())
    }

    /// Whether the disks can be used already.
    pub fn has_disks(&self) -> bool {
        self.disks.iter().flatten().all(FaultDisk::is_mounted)
    }

    /// The power of these hosts has failed; their daemons were killed before. Of what was written since the last flush,
    /// their disks have nothing, some or most.
    pub fn lose_caches(&mut self, nodes: &[usize], random: &mut Random) {
        // The sectors of the data have the length of a block, as many disks have them. The checker of histories knows no
        // torn blocks.
        self.lose_sectors(nodes, BLOCK_LEN, 45 * random.below(3), random);
    }

    /// Kills these hosts. About `percent` of the 512-byte sectors that were written since the last flush reach their disks.
    pub fn cut_power(&mut self, nodes: &[usize], percent: u64) {
        self.kill_all(nodes);
        self.power_cuts += 1;
        self.lose_sectors(
            nodes,
            SECTOR_LEN,
            percent,
            &mut Random::new(self.power_cuts),
        );
    }

    /// The data and the metadata of a host that can lose power.
    pub fn fault_disks(&self, node: usize) -> &[FaultDisk; 2] {
        &self.disks[node]
    }

    fn lose_sectors(
        &mut self,
        nodes: &[usize],
        data_sector_len: usize,
        percent: u64,
        random: &mut Random,
    ) {
        for node in nodes {
            self.rebooted[*node] = true;
            // The next start makes a new one.
            drop(fs::remove_file(self.boot_id(*node)));
            let Some([data, meta]) = self.disks.get(*node) else {
                continue;
            };
            data.cut_power(data_sector_len, || random.below(100) < percent);
            meta.cut_power(SECTOR_LEN, || random.below(100) < percent);
        }
    }

    /// Begins a fault of a data node's disk, on which its metadata are, too, or ends it.
    pub fn set_disk(&self, node: usize, fault: Option<Fault>) {
        for disk in self.disks.get(node).into_iter().flatten() {
            match fault {
                Some(fault) => disk.break_bytes(fault, 0..usize::MAX),
                None => disk.heal(),
            }
        }
    }

    /// The blocks that a data disk has spoilt, by swallowing or misdirecting writes.
    pub fn spoilt_blocks(&self) -> BTreeSet<usize> {
        let spoilt = self.disks.iter().flat_map(|[data, _]| data.spoilt());
        spoilt
            .flat_map(|bytes| bytes.start / BLOCK_LEN..bytes.end.div_ceil(BLOCK_LEN))
            .collect()
    }

    /// Makes the disks ordinary files with the same content. No daemon may run.
    pub fn release_disks(&mut self) -> Result<()> {
        let mut disks = self.disks.drain(..).flatten();
        Ok(disks.try_for_each(FaultDisk::into_file)?)
    }

    /// The command that starts a node's program as its host would: after a power cut, in another boot.
    pub(super) fn program_after_boot(&self, node: usize) -> Command {
        let program = &self.programs[node];
        if !self.rebooted[node] {
            return self.on_host(node, program);
        }
        let mut command = self.on_host(node, BOOTED[0]);
        command
            .args(&BOOTED[1..])
            .arg(self.boot_id(node))
            .arg(program);
        command
    }

    /// The file with the boot id that a node's daemon sees after its host has lost power.
    fn boot_id(&self, node: usize) -> PathBuf {
        self.node_dir(node).join("boot-id")
    }
}
