//! Turns the fault of a cell on and off, and collects evidence that it has taken effect.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use testkit::clock::pause;
use testkit::cluster::{HOSTS, all_links};
use testkit::error::Result;
use testkit::fault_disk::{Fault as DiskFault, FaultDisk};
use testkit::libvirt::Libvirt;
use testkit::network::{Congestion, Loss};
use testkit::parallel::Workers;
use testkit::process::{is_running, signal};

use super::cell::{Cell, Fault, Part};
use super::site::Site;

const LOSS_PERCENT: u64 = 20;
const SLOW_REQUEST: Duration = Duration::from_millis(1500);
const COMMIT_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Injector {
    part: Part,
    fault: Fault,
    congestion: Vec<Congestion>,
    /// The processes that the fault has last killed or stopped.
    victims: Vec<u32>,
    /// Another program that commits to the system disk, as journald does.
    _neighbour: Option<Workers<()>>,
    pub(super) has_struck: bool,
}

impl Injector {
    /// The fault has to be off when this is dropped.
    pub(super) fn new(cell: &Cell, site: &Site) -> Self {
        let neighbour = |node| {
            let log = site.cluster.state_dir(node).join("neighbour");
            Workers::start(1, move |_, continues| {
                while continues() {
                    let file = File::options().create(true).append(true).open(&log);
                    file.and_then(|mut file| file.write_all(b".").and(file.sync_all()))
                        .ok();
                    pause(COMMIT_INTERVAL);
                }
            })
        };
        Self {
            part: cell.part,
            fault: cell.fault,
            congestion: Vec::new(),
            victims: Vec::new(),
            _neighbour: match cell.part {
                Part::SystemDisk(node) => Some(neighbour(node)),
                _ => None,
            },
            has_struck: false,
        }
    }

    pub(super) fn switch(&mut self, site: &mut Site, is_on: bool) -> Result<()> {
        let cluster = &mut site.cluster;
        cluster.note(if is_on { "fault on" } else { "fault off" });
        self.victims = match self.part {
            Part::Daemon(node) => Vec::from_iter(cluster.process_id(node)),
            Part::Libvirt => {
                Vec::from_iter(cluster.libvirts.iter().flatten().map(Libvirt::process_id))
            }
            _ => Vec::new(),
        };
        match (self.part, self.fault) {
            (Part::Ports(net, nodes), Fault::Gone | Fault::Flapping) => {
                cluster.change_network(|network| network.set_ports(net, nodes, !is_on))?;
            }
            (Part::Ports(net, nodes), Fault::Slow) if is_on => {
                for &node in nodes {
                    self.congestion
                        .push(cluster.change_network(|network| network.congest(net, node))?);
                }
            }
            (Part::Ports(..), Fault::Slow) => {
                for congestion in self.congestion.drain(..) {
                    cluster.change_network(|network| network.relieve(congestion))?;
                }
            }
            (Part::Ports(net, nodes), Fault::Lossy) => {
                let links =
                    all_links().filter(|(from, to)| nodes.contains(from) || nodes.contains(to));
                let loss = Loss {
                    only_on: Some(net),
                    percent: LOSS_PERCENT,
                };
                cluster.set_loss(loss, &Vec::from_iter(links), is_on)?;
            }
            (Part::DataDisk(_) | Part::SystemDisk(_), _) => {
                for disk in self.disks(site) {
                    match is_on {
                        true => disk.break_bytes(self.disk_fault(), 0..usize::MAX),
                        false => disk.heal(),
                    }
                }
            }
            (Part::Daemon(_) | Part::Libvirt, Fault::Slow | Fault::Lossy) => {
                for &id in &self.victims {
                    signal(id, if is_on { SIGSTOP } else { SIGCONT });
                }
            }
            (Part::Daemon(node), _) if is_on => cluster.kill(node),
            (Part::Daemon(node), _) => site.start(node)?,
            (Part::Libvirt, _) if is_on => cluster.libvirts = [None, None],
            (Part::Libvirt, _) => HOSTS
                .into_iter()
                .try_for_each(|it| site.start_libvirt(it))?,
        }
        Ok(())
    }

    /// Called again and again while the fault is on.
    pub(super) fn sustain(&mut self, site: &mut Site) -> Result<()> {
        let full_queues = self.congestion.iter().filter(|port| port.fill()).count();
        if self.has_struck {
            return Ok(());
        }
        self.has_struck = match (self.part, self.fault) {
            (Part::Ports(_, nodes), Fault::Slow) => full_queues == nodes.len(),
            (Part::Ports(..), Fault::Lossy) => site.cluster.dropped_packets()? > 0,
            (Part::Ports(net, nodes), _) => !site
                .cluster
                .change_network(|network| network.has_carrier(net, nodes[0]))?,
            (Part::DataDisk(_) | Part::SystemDisk(_), _) => {
                self.disks(site).iter().any(|disk| disk.hits() > 0)
            }
            (Part::Daemon(_) | Part::Libvirt, _) => {
                !self.victims.is_empty()
                    && !self.victims.iter().any(|id| is_running(id.cast_signed()))
            }
        };
        Ok(())
    }

    fn disks<'a>(&self, site: &'a Site) -> &'a [FaultDisk] {
        match self.part {
            Part::DataDisk(host) => site.cluster.fault_disks(host),
            Part::SystemDisk(node) => site.system_disks[node].as_slice(),
            _ => &[],
        }
    }

    fn disk_fault(&self) -> DiskFault {
        match (self.fault, self.part) {
            (Fault::Flapping, Part::DataDisk(_)) => DiskFault::Fail,
            (Fault::Gone | Fault::Flapping, _) => DiskFault::Freeze,
            (Fault::Slow, _) => DiskFault::Slow(SLOW_REQUEST),
            (Fault::Lossy, _) => DiskFault::FailEvery(4),
        }
    }
}
