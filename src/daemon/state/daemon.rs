//! This node as its threads see it: identity, configuration in force, and current state.
//!
//! Nearly every command and every monitor (a periodic background job) gets a [`Daemon`]. The current state is on the
//! *board*, which all threads read and wait on; each group of its fields (a *subject*) has one owner that may write it.
//! `adjust` is the command that applies edited configuration files to the running daemon.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{NodeId, ReplicationProtocol, ResourceId};
use twinblk_api::TaskRecord;

use super::board::{Board, BoardState};
use super::file_ledger::FileLedger;
use super::file_status::FileStatus;
use super::memory_uses::MemoryUses;
use super::power::PowerState;
use super::resources::Resources;
use super::tasks::TaskClaims;
use super::workload_handle::WorkloadHandle;
use twinblk_datapath::save_watch::SaveWatch;
use twinblk_host::config::{
    BackupConfig, Config, GuestConfig, ResourceConfig, ResyncConfig, TimingProfile, VerifyConfig,
};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::wait::{Wait, set_scale};
use twinblk_os::guarded::Guarded;
use twinblk_quorum::controller::Timing;

/// The heartbeat and lease durations of a configured profile.
pub(crate) fn timing(profile: TimingProfile) -> Timing {
    match profile {
        TimingProfile::Fast => Timing::FAST,
        TimingProfile::Default => Timing::DEFAULT,
        TimingProfile::Relaxed => Timing::RELAXED,
    }
}

/// What this process was started with.
pub(crate) struct Invocation {
    /// Name of the program, for `version`.
    pub(crate) program: &'static str,
    /// Path of the program's file.
    pub(crate) program_path: PathBuf,
    /// The directory that the configuration was read from.
    pub(crate) config_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
    pub(crate) state_dir: PathBuf,
}

/// The handle through which a command or monitor reads this node. Only `adjust` changes the configuration, and only
/// the owner of a subject changes the board.
pub(crate) struct Daemon {
    pub(crate) board: Board,
    invocation: Invocation,
    started: f64,
    node: NodeId,
    config: Arc<Config>,
    /// Like `config`, with the keys that have changed since. Each `adjust` makes a new one.
    live: Guarded<Arc<Config>>,
    resync: Guarded<ResyncConfig>,
    resources: Resources,
    /// Held while `adjust` changes the configuration.
    adjusting: Guarded<()>,
    ledger: FileLedger,
    operations: TaskClaims,
    files: FileStatus,
    power: PowerState,
    workloads: Arc<WorkloadHandle>,
    /// The recorded memory use of guests.
    memory_uses: MemoryUses,
    save_watches: Guarded<BTreeMap<String, Arc<SaveWatch>>>,
}

impl Daemon {
    #[allow(clippy::too_many_arguments, reason = "one owner for each subject")]
    pub(crate) fn new(
        board: Board,
        invocation: Invocation,
        node: NodeId,
        mut config: Config,
        files: FileStatus,
        operations: TaskClaims,
        power: PowerState,
        workloads: WorkloadHandle,
    ) -> Self {
        let resources = Resources::new(std::mem::take(&mut config.resources));
        // Shared with `live` until the first `adjust`, since an arbitrator has one for each of hundreds of clusters.
        let config = Arc::new(config);
        let daemon = Self {
            board,
            ledger: FileLedger::open(&invocation.state_dir),
            memory_uses: MemoryUses::open(&invocation.state_dir),
            save_watches: Guarded::default(),
            operations,
            files,
            power,
            workloads: Arc::new(workloads),
            invocation,
            started: Duration::from_millis(clock::unix_millis()).as_secs_f64(),
            node,
            live: Guarded::new(Arc::clone(&config)),
            resync: Guarded::new(config.resync),
            resources,
            adjusting: Guarded::new(()),
            config,
        };
        daemon.scale_timeouts();
        daemon
    }

    /// Reads from the board.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&BoardState) -> T) -> T {
        self.board.read(look)
    }

    /// Waits until `look` finds something on the board, at most `timeout`.
    pub(crate) fn wait<'a, T>(
        &self,
        timeout: impl Into<Wait<'a>>,
        look: impl FnMut(&BoardState) -> Option<T>,
    ) -> Option<T> {
        self.board.wait(timeout, look)
    }

    pub(crate) fn program(&self) -> &'static str {
        self.invocation.program
    }

    pub(crate) fn program_path(&self) -> &Path {
        &self.invocation.program_path
    }

    pub(crate) fn config_dir(&self) -> &Path {
        &self.invocation.config_dir
    }

    pub(crate) fn run_dir(&self) -> &Path {
        &self.invocation.run_dir
    }

    pub(crate) fn state_dir(&self) -> &Path {
        &self.invocation.state_dir
    }

    /// When this process started, in seconds since 1970-01-01 UTC.
    pub(crate) fn started(&self) -> f64 {
        self.started
    }

    /// This node.
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// The other data node.
    pub(crate) fn peer(&self) -> NodeId {
        self.node.peer()
    }

    /// The configuration as it was read at the start, without its resources.
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn nbd_socket(&self, resource: &str) -> PathBuf {
        self.config.nbd_socket(self.node, self.run_dir(), resource)
    }

    /// This host's libvirt.
    pub(crate) fn libvirt(&self) -> Libvirt {
        Libvirt::of(self.config().node(self.node()))
    }

    pub(crate) fn resources(&self) -> &Resources {
        &self.resources
    }

    /// What is known of the other nodes' configuration files.
    pub(crate) fn ledger(&self) -> &FileLedger {
        &self.ledger
    }

    /// The in-memory bookkeeping of tasks (long commands): their locks, announcements and records.
    pub(crate) fn operations(&self) -> &TaskClaims {
        &self.operations
    }

    /// Publishes which configuration files are missing, refused or in conflict.
    pub(crate) fn files(&self) -> &FileStatus {
        &self.files
    }

    /// Which workloads operators have stopped, and the state of a cluster stop.
    pub(crate) fn power(&self) -> &PowerState {
        &self.power
    }

    pub(crate) fn memory_uses(&self) -> &MemoryUses {
        &self.memory_uses
    }

    /// The shared tracker of writes to `resource`, which tells whether its guest's saved memory has become stale.
    pub(crate) fn save_watch(&self, resource: &str) -> Arc<SaveWatch> {
        let mut watches = self.save_watches.lock();
        let open = || Arc::new(SaveWatch::open(self.state_dir(), resource));
        Arc::clone(watches.entry(resource.to_owned()).or_insert_with(open))
    }

    /// The handle of the workload supervisor.
    pub(crate) fn workloads(&self) -> &Arc<WorkloadHandle> {
        &self.workloads
    }

    /// The applied files that other nodes still have to get, as tasks.
    pub(crate) fn deliveries(&self) -> Vec<TaskRecord> {
        let delivery = |id| {
            self.ledger
                .delivery(self.name(), (id, &self.config.node(id)?.name))
        };
        NodeId::ALL.into_iter().filter_map(delivery).collect()
    }

    pub(crate) fn node_name(&self, node: NodeId) -> &str {
        self.config.node_name(node)
    }

    pub(crate) fn peer_name(&self) -> &str {
        self.node_name(self.peer())
    }

    pub(crate) fn name(&self) -> &str {
        self.config.node_name(self.node)
    }

    /// Hash of the cluster's identity, as sent in datagrams and preambles.
    pub(crate) fn cluster(&self) -> u64 {
        ResourceId::of_name(&self.config.cluster).0
    }

    /// Name of a resource for people.
    pub(crate) fn resource_name(&self, id: ResourceId) -> String {
        self.resources.with_id(id).map_or_else(
            || format!("resource {:016x}", id.0),
            |resource| resource.name.clone(),
        )
    }

    pub(crate) fn net_protocol(&self) -> ReplicationProtocol {
        self.live.lock().net.protocol
    }

    pub(crate) fn verify(&self) -> VerifyConfig {
        self.live.lock().verify
    }

    /// How many bytes of memory the guests of `node` may have together; `None`: any number.
    pub(crate) fn guest_memory(&self, node: NodeId) -> Option<u64> {
        self.live.lock().node(node)?.guest_memory_bytes
    }

    /// What this process runs with: the configuration of its start, with what was applied since.
    pub(crate) fn config_in_force(&self) -> Config {
        let mut config = Config::clone(&self.live());
        config.resync = *self.resync();
        let resources = self.resources.all().into_iter();
        config.resources = resources.map(Arc::unwrap_or_clone).collect();
        config
    }

    /// Whether this is a cluster that an arbitrator serves beside its first one, which has the log and the metrics.
    pub(crate) fn is_additional_cluster(&self) -> bool {
        !self.node.is_data()
            && self
                .config_dir()
                .parent()
                .is_some_and(|dir| dir.ends_with("clusters.d"))
    }

    /// Current `[resync]`, locked. Keep the lock until a new engine has been given these values: a later change
    /// then reaches that engine, too.
    pub(crate) fn resync(&self) -> MutexGuard<'_, ResyncConfig> {
        self.resync.lock()
    }

    /// The keys of the cluster in force, without the resources.
    pub(crate) fn live(&self) -> Arc<Config> {
        Arc::clone(&self.live.lock())
    }

    /// The backup keys of a resource, with those that it inherits.
    pub(crate) fn backup_of(&self, resource: &str) -> BackupConfig {
        let resource = self.resources.named(resource);
        let own = resource
            .as_ref()
            .and_then(|resource| resource.backup.as_ref());
        BackupConfig::inheriting(own, self.live().backup.as_ref())
    }

    /// The keys of a resource's guest or service, or their defaults if it has none.
    pub(crate) fn guest_of(&self, resource: &str) -> GuestConfig {
        let resource = self.resources.named(resource);
        resource
            .and_then(|resource| resource.guest.clone())
            .unwrap_or_default()
    }

    /// Whether the disks of a resource are probed; for `None`, the system disk.
    pub(crate) fn allows_probes(&self, resource: Option<&str>) -> bool {
        let resource = resource.and_then(|name| self.resources.named(name));
        self.live().disk.probe && resource.is_none_or(|resource| resource.probe)
    }

    /// The protocol that a resource is configured with.
    pub(crate) fn protocol_of(&self, resource: &ResourceConfig) -> ReplicationProtocol {
        resource.protocol.unwrap_or_else(|| self.net_protocol())
    }

    /// Takes from `new` the cluster-wide keys that can change without a restart.
    pub(crate) fn set_live_keys(&self, new: &Config) {
        let mut live = Config::clone(&self.live());
        live.take_live_cluster_keys(new);
        *self.live.lock() = Arc::new(live);
        self.scale_timeouts();
    }

    /// Replaces the `Arc` of [`Self::live`] by an equal one. Monitors compare that pointer to notice an `adjust`, even
    /// one that changed only resources.
    pub(crate) fn note_adjusted(&self) {
        let mut live = self.live.lock();
        *live = Arc::new(Config::clone(&live));
    }

    /// Applies the configured factor to the timeouts of the whole process.
    fn scale_timeouts(&self) {
        // An arbitrator's process serves several clusters, and one of them must not slow the others down.
        if self.node().is_data() {
            set_scale(self.live().timeout_scale);
        }
    }

    /// Keeps other threads from changing the settings for as long as the guard lives.
    pub(crate) fn lock_for_adjust(&self) -> MutexGuard<'_, ()> {
        self.adjusting.lock()
    }
}
