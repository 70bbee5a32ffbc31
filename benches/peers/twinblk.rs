//! Starts twinblk with default settings: two daemons and an arbitrator.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::Result;
use testkit::cluster::{self, A, B, Cluster, Topology, resource_table};
use testkit::network::Cable;

use crate::cases::Server;
use crate::ledger::Ledger;
use crate::load::BLOCK;
use crate::replicas::{Replicas, Storage};
use crate::systems::{Sockets, System};

/// Bytes of each metadata device.
const METADATA_SIZE: u64 = 64 << 20;
/// At which end of a cable each node is. The arbitrator shares the Primary's.
const HOSTS: [usize; cluster::NODES] = [0, 1, 0];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings<'a> {
    pub(crate) programs: &'a Path,
    pub(crate) tls: bool,
    /// Set only where it is needed: older builds do not know the key.
    pub(crate) vhost_user: bool,
    pub(crate) compression: bool,
    /// Joins the data nodes; `None`: loopback does.
    pub(crate) cable: Option<&'a Cable>,
}

impl<'a> Settings<'a> {
    /// The defaults of these programs, on loopback.
    pub(crate) fn new(programs: &'a Path) -> Self {
        Self {
            programs,
            tls: true,
            vhost_user: false,
            compression: false,
            cable: None,
        }
    }

    pub(crate) fn of(server: Server, programs: &'a Path) -> Self {
        Self {
            tls: server != Server::Plaintext,
            compression: server == Server::Compressing,
            ..Self::new(programs)
        }
    }
}

/// The name of resource `nr`.
pub(crate) fn resource(nr: usize) -> String {
    format!("vol-{nr}")
}

/// Returns the cluster, and a system for each of `storages`, in sync and served by the first node.
pub(crate) fn start(
    storages: &[&Storage],
    settings: Settings<'_>,
) -> Result<(Rc<Cluster>, Vec<System>)> {
    let storage = storages[0];
    std::fs::create_dir_all(&storage.dir)?;
    let mut cluster = Cluster::prepare(&cluster::Setup {
        programs: settings.programs.into(),
        dir: Some(storage.dir.clone()),
        keep: true,
        shields_daemons: false,
        cluster_name: "bench",
        timing: "default",
        tls: if settings.tls { "required" } else { "off" },
        net: if settings.compression {
            "compression = \"lz4\"\n"
        } else {
            ""
        },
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
    let names = Vec::from_iter((0..storages.len()).map(resource));
    let create = |(name, storage): (&String, &&Storage)| create(&cluster, name, storage, settings);
    let replicas = names
        .iter()
        .zip(storages)
        .map(create)
        .collect::<Result<Vec<_>>>()?;
    cluster.start_nodes()?;
    serve(&cluster)?;
    let cluster = Rc::new(cluster);
    let blocks = usize::try_from(storage.size)? / BLOCK;
    let system = |(name, [replicas, metadata]): (String, [Replicas; 2])| System {
        sockets: Some(Sockets {
            nbd: cluster.export_socket(A, &name),
            vhost: cluster.run_dir(A).join(format!("vhost/{name}.sock")),
            export: name,
        }),
        ledger: Ledger::new(blocks),
        servers: Vec::from_iter([A, B].into_iter().filter_map(|it| cluster.process_id(it))),
        neighbour: None,
        processes: cluster.clone(),
        replicas,
        _metadata: Some(metadata),
    };
    let systems = names.into_iter().zip(replicas).map(system).collect();
    Ok((cluster, systems))
}

fn serve(cluster: &Cluster) -> Result<()> {
    for node in [A, B] {
        cluster.run(node, &["up", "all"])?;
    }
    cluster.run(A, &["primary", "all"])?;
    cluster.run(A, &["wait-sync", "all", "--timeout", "60s"])?;
    Ok(())
}

/// Empties the activity logs of a system that has any, by a clean stop.
pub(crate) fn empty_logs(system: &System) -> Result<()> {
    let Some(cluster) = system.processes.downcast_ref::<Cluster>() else {
        return Ok(());
    };
    cluster.run(A, &["secondary", "all"])?;
    for node in [A, B] {
        cluster.run(node, &["down", "all"])?;
    }
    serve(cluster)
}

/// Makes the disks, the configuration and the metadata of a resource.
fn create(
    cluster: &Cluster,
    name: &str,
    storage: &Storage,
    settings: Settings<'_>,
) -> Result<[Replicas; 2]> {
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
    let configure = |disks: &[PathBuf]| {
        let disks = [A, B].map(|node| disks[node].clone());
        let file = format!("resources.d/{name}.toml");
        let table = resource_table(name, lines, "", &disks, &metas);
        std::fs::write(cluster.config_dir(A).join(file), table)
    };
    // `create-md` sees that a sparse file is empty, but not that a loop device is. The first sync would fill memory.
    configure(&replicas.files)?;
    for node in [A, B] {
        cluster.run(node, &["create-md", name])?;
    }
    let replicas = replicas.attach(storage)?;
    configure(&replicas.devices)?;
    Ok([replicas, metadata])
}
