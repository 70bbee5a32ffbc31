//! A background monitor that keeps both hosts informed of what the death of one would cost.
//!
//! Each host offers the other a `PowerReport`. This monitor has the peer fetch it again whenever one of two parts
//! changes: whether this host would start the peer's guests after a failover, and the list of this host's *unprotected*
//! guests, which no resource names. It also stores the peer's list of those, since that matters most while the peer is
//! dead, perhaps after a power cut of both hosts.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::path::{Path, PathBuf};
use std::time::Duration;

use twinblk_api::{Survival, UnprotectedGuest};

use super::scheduler::{Monitor, Node};
use crate::commands::guest::libvirt_hook::libvirt_domain;
use crate::report::survival::Candidate;
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::domain_files::DomainFiles;
use crate::workloads::hypervisor::guest_state::root_of_test;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;

/// A pass reads two directories, and runs no program.
const INTERVAL: Duration = Duration::from_secs(1);

/// `None` if the guests are not known.
type Guests = Option<Vec<UnprotectedGuest>>;

/// The file in the state directory with the peer's unprotected guests. Older versions ignore it.
const FILE: &str = "unprotected-guests-of-peer.json";

const KIND: Kind<Guests> = Kind::new(Format::JSON, OnDamage::Replace, OnFull::Fail);

pub(crate) struct SurvivalMonitor {
    publisher: Publisher<subject::Survival>,
    of_peer: Stored<Guests>,
    /// The two parts as of the last announcement to the peer.
    announced: (Vec<Option<Survival>>, Guests),
    /// The [`trigger`] at the last pass.
    followed: Option<(u64, usize)>,
}

impl SurvivalMonitor {
    pub(crate) fn new(daemon: &Daemon, publisher: Publisher<subject::Survival>) -> Self {
        let of_peer = Stored::open(KIND.at(daemon.state_dir(), FILE), || None);
        publisher.set(|step| step.unprotected_of_peer(), of_peer.get().clone());
        Self {
            publisher,
            of_peer,
            announced: Default::default(),
            followed: None,
        }
    }
}

/// A value that changes with the configuration, and with the number of resources that this host would take over. It
/// triggers a pass at once, since an operator looks at the status right after such a change.
fn trigger(daemon: &Daemon, board: &BoardState) -> (u64, usize) {
    let all = board.resources.values().flat_map(|known| &known.controller);
    let covered = all.filter(|known| !known.activated && known.takeover_blocker.is_none());
    (daemon.resources().version(), covered.count())
}

impl Monitor for SurvivalMonitor {
    fn interval(&self) -> Duration {
        INTERVAL
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        self.followed != Some(trigger(daemon, board))
    }

    fn run(&mut self, node: &Node) {
        let daemon = &*node.daemon;
        self.followed = Some(daemon.read(|board| trigger(daemon, board)));
        let resources = daemon.resources().all();
        let domains = libvirt_root(daemon).and_then(|root| DomainFiles::below(&root).all().ok());
        let unprotected: Guests = domains.map(|mut domains| {
            for protected in resources
                .iter()
                .filter_map(|resource| libvirt_domain(resource))
            {
                domains.remove(protected);
            }
            let guest = |(domain, running)| UnprotectedGuest { domain, running };
            domains.into_iter().map(guest).collect()
        });
        self.publisher
            .set(|step| step.unprotected(), unprotected.clone());
        // For each resource: what this host would do about its guest if the peer died.
        let verdicts = resources.iter().map(|resource| {
            daemon.read(|board| Candidate::of(daemon, board, resource)?.for_primary())
        });
        let news = (verdicts.collect(), unprotected);
        if news != self.announced {
            self.announced = news;
            daemon.power().announce();
        }
        if let Some(reported) = daemon.read(|board| board.power.peer.unprotected.clone()) {
            if let Err(error) = self
                .of_peer
                .update(|stored| *stored = Some(reported.clone()))
            {
                tracing::debug!(%error, "the unprotected guests of the peer are not stored");
            }
            self.publisher
                .set(|step| step.unprotected_of_peer(), Some(reported));
        }
    }
}

/// The directory below which this host's libvirt has its files. `None` unless that is a system instance.
fn libvirt_root(daemon: &Daemon) -> Option<PathBuf> {
    let libvirt = daemon.libvirt();
    let (_, query) = libvirt.uri().split_once(":///system")?;
    // A libvirt with a socket of its own, as in a test, may have its directories beside that socket.
    let beside = query
        .strip_prefix("?socket=")
        .and_then(|socket| Path::new(socket).parent());
    let beside = beside.filter(|root| root.join("etc/libvirt").is_dir());
    root_of_test(daemon).or_else(|| Some(beside.unwrap_or(Path::new("/")).to_owned()))
}
