//! Starts twinblk with default settings: two daemons and an arbitrator.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use testkit::cluster::{self, A, B, Cluster, Topology, resource_table};
use testkit::network::Cable;

use crate::cases::Server;
use crate::replicas::{Replicas, Storage};
use crate::systems::{Sockets, System};

/// Bytes of each metadata device.
const METADATA_SIZE: u64 = 64 << 20;
/// At which end of a cable each node is. The arbitrator shares the Primary's.
const HOSTS: [usize; cluster::NODES] = [0, 1, 0];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings<'a> {
    pub(crate) programs: &'a Path,
    pub(crate) server: Server,
    /// Set only where it is needed: older builds do not know the key.
    pub(crate) vhost_user: bool,
    /// Joins the data nodes; `None`: loopback does.
    pub(crate) cable: Option<&'a Cable>,
}

impl<'a> Settings<'a> {
    /// The defaults of these programs, on loopback.
    pub(crate) fn new(programs: &'a Path) -> Self {
        Self {
            programs,
            server: Server::Twinblk,
            vhost_user: false,
            cable: None,
        }
    }
}

/// The name of resource `nr`.
pub(crate) fn resource(nr: usize) -> String {
    format!("vol-{nr}")
}

/// Returns a system for each of `storages`, in sync and served by the first node.
pub(crate) fn start(storages: &[&Storage], settings: Settings<'_>) -> Result<Vec<System>> {
    let storage = storages[0];
    std::fs::create_dir_all(&storage.dir)?;
    let (tls, net) = match settings.server {
        Server::Plaintext => ("off", ""),
        Server::Compressing => ("required", "compression = \"lz4\"\n"),
        Server::ProtocolA => ("required", "protocol = \"A\"\n"),
        Server::ProtocolB => ("required", "protocol = \"B\"\n"),
        _ => ("required", ""),
    };
    let mut cluster = Cluster::prepare(&cluster::Setup {
        programs: settings.programs.into(),
        dir: Some(storage.dir.clone()),
        keep: true,
        shields_daemons: false,
        cluster_name: "bench",
        timing: "default",
        tls,
        net,
        topology: match settings.cable {
            Some(_) => Topology::At(HOSTS.map(Cable::address)),
            None => Topology::Loopback,
        },
        disk_len: 0,
        ..cluster::Setup::default()
    })?;
    if let Some(cable) = settings.cable {
        cluster.wrappers = HOSTS.map(|host| cable.prefix(host));
    }
    cluster.make_keys()?;
    let mut systems = Vec::new();
    for (nr, storage) in storages.iter().enumerate() {
        systems.push(create(&cluster, &resource(nr), storage, settings)?);
    }
    cluster.start_nodes()?;
    serve(&cluster)?;
    let cluster = Arc::new(cluster);
    for system in &mut systems {
        let servers = [A, B].map(|node| cluster.process_id(node));
        system.servers.extend(servers.into_iter().flatten());
        system.processes = cluster.clone();
    }
    Ok(systems)
}

fn serve(cluster: &Cluster) -> Result<()> {
    cluster.run_for_all(&[A, B], "up", &["all"])?;
    cluster.run(A, &["primary", "all"])?;
    cluster.run(A, &["wait-sync", "all", "--timeout", "60s"])?;
    Ok(())
}

/// Empties the activity logs of a system that has any, by a clean stop.
pub(crate) fn empty_logs(system: &System) -> Result<()> {
    let Some(cluster) = system.cluster() else {
        return Ok(());
    };
    cluster.run(A, &["secondary", "all"])?;
    cluster.run_for_all(&[A, B], "down", &["all"])?;
    serve(&cluster)
}

/// Makes the disks, the configuration and the metadata of a resource.
fn create(
    cluster: &Cluster,
    name: &str,
    storage: &Storage,
    settings: Settings<'_>,
) -> Result<System> {
    let replicas = Replicas::files(storage, name, 2)?;
    let small = Storage {
        size: storage.size.min(METADATA_SIZE),
        ..storage.clone()
    };
    let metadata = Replicas::make(&small, &format!("{name}-meta"), 2)?;
    let metas = [A, B].map(|node| metadata.devices[node].clone());
    let lines = match settings.vhost_user {
        true => "vhost-user = true\n",
        false => "",
    };
    let (failover, volume) = match settings.server {
        Server::ProtocolA => ("failover = \"manual\"\n", ""),
        Server::Checksums => ("", "integrity = \"crc32c\"\n"),
        _ => ("", ""),
    };
    let lines = [lines, failover].concat();
    let configure = |disks: &[PathBuf]| {
        let disks = [A, B].map(|node| disks[node].clone());
        let file = format!("resources.d/{name}.toml");
        let table = resource_table(name, &lines, volume, &disks, &metas);
        std::fs::write(cluster.config_dir(A).join(file), table)
    };
    // `create-md` sees that a sparse file is empty, but not that a loop device is. The first sync would fill memory.
    configure(&replicas.files)?;
    cluster.run_for_all(&[A, B], "create-md", &[name])?;
    let replicas = replicas.attach(storage)?;
    configure(&replicas.devices)?;
    Ok(System {
        sockets: Some(Sockets {
            nbd: cluster.export_socket(A, name),
            vhost: cluster.run_dir(A).join(format!("vhost/{name}.sock")),
            export: name.to_owned(),
        }),
        _metadata: Some(metadata),
        ..System::new(replicas, storage.size)?
    })
}
