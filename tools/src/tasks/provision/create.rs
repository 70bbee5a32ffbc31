//! `twinadm create`: creates a resource with one volume on new disks, and makes one node Primary.
//!
//! This file chooses the disks, refuses a name that is or was in use, and prints how to give the resource to a guest.
//! Each data node gets an order (a [`PartOrder`]) and carries out its own part: configuration file, disk, metadata and
//! `up`. An interrupted command is resumed by running it again.

use std::path::{Path, PathBuf};

use replicator::types::NodeId;
use serde_json::json;
use twinblk_api::text::quoted;
use twinblk_api::{
    Code, DiskOrigin, ErrorReport, PartOrder, PartStep, ResourceStatus, TaskKind, exit,
};
use twinblk_host::config::{Config, is_ambiguous_domain_name, size_text};
use twinblk_host::lvm;
use twinblk_policy::guests::definition::cache::CacheMode;

use super::node_orders::NodeOrders;
use super::part::{meta_len, served_before_error};
use super::plan::{self, Step};
use super::pool::{self, Place};
use super::{answering, first_disk, known, reaches_goal_soon};
use crate::cli;
use crate::cli::{Pool, Transport};
use crate::client::local;
use crate::client::wait::Goal;
use crate::context::{Context, Failure};
use crate::tasks::config::apply::{apply_resource, check_resource};
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::guest::replication::Replication;
use crate::tasks::guest::{Endpoint, QemuVersions};
use crate::tasks::task::{self, Intent, described};

/// Has each node create its part of the resource, and makes one node Primary.
///
/// # Errors
/// What was refused or failed. What has been made stays, and the command can be repeated.
pub(crate) fn create(context: &Context, order: &cli::CreateArgs) -> Result<u8, Failure> {
    let arguments = &order.new;
    let name = &arguments.resource;
    let intent = Intent::new(TaskKind::Create, name);
    let creation = task::run(context, intent, |task| {
        let creation = Creation::new(context, arguments)?;
        if order.transport == Some(Transport::VhostUser) {
            QemuVersions::ask(context, &creation.config).refuse_old()?;
        }
        if creation.already_exists {
            pool::check_in_pools(context, &creation.config, &arguments.pools, name, Some(0))?;
        }
        let (node, (_, first)) = (&creation.parts.serving, &creation.parts.orders[0]);
        context.note(json!({ "resource": name, "node": node, "disks": first.disks }));
        if let Some(node) = &creation.new_preference {
            check_resource(context, name)?;
            let text = format!("{name}: set prefer = {node} on both nodes");
            task.perform(&[((), text)], |()| {
                let mut file = ConfigFile::of_resource(&context.config_dir, name)?;
                file.set(Table::Resource, "prefer", node.clone())?;
                file.save()?;
                Ok(apply_resource(context, name)?)
            })?;
        }
        match task.perform(&creation.plan()?, |step| creation.carry_out(*step)) {
            // A dry run without steps ends with `Told(OK)`. It goes on too, to report that the resource exists.
            Ok(()) | Err(Failure::Told(exit::OK)) => Ok(creation),
            Err(failure) => Err(failure),
        }
    })?;
    if creation.already_exists {
        if order.transport.is_some() {
            tell_how_to_use(context, &creation, order.transport);
        }
        let Some(node) = &creation.new_preference else {
            return context.unchanged(&format!("{name}: it exists already: twinadm status {name}"));
        };
        context.tell_result(&format!(
            "{name}: it exists already, and prefers {node} now"
        ));
        return Ok(exit::OK);
    }
    if !reaches_goal_soon(context, &creation.parts.serving, name, Goal::InSync) {
        context.tell_result(&format!(
            "{name}: it is being copied to the other node, and there is only one copy until that ends: twinadm \
             wait-sync {name}"
        ));
    }
    tell_how_to_use(context, &creation, order.transport);
    Ok(exit::OK)
}

/// A resource with one volume that is to be made, or was made before.
pub(super) struct Creation {
    config: Config,
    /// The node whose daemon answers.
    here: String,
    /// Where each data node makes its disks.
    pub(super) places: [Place; 2],
    /// This host's only volume group, if no `--pool` was given. The other host is assumed to have a group of that name.
    assumed_pool: Option<Pool>,
    /// The order for each data node, and the node that serves first.
    pub(super) parts: NodeOrders,
    /// Both nodes have the resource up already, with this size and in these pools, as after an earlier run.
    pub(super) already_exists: bool,
    /// `--prefer`, if the resource exists already, and does not prefer that node.
    new_preference: Option<String>,
}

impl Creation {
    /// Refuses if a node does not answer, or knows another resource of this name.
    pub(super) fn new(context: &Context, arguments: &cli::Create) -> Result<Self, Failure> {
        let config = context.load_config()?.config;
        let here = answering(context)?;
        if let Some(node) = &arguments.prefer {
            local::data_node(&config, node)?;
        }
        meta_len(arguments.size)?;
        let pools = pools(arguments)?;
        let places = pool::places(&config, &pools, None)?;
        let mut order = part_order(&config, arguments, &places)?;
        let name = &arguments.resource;
        let nodes = places.each_ref().map(|place| place.node.as_str());
        let found = [
            known(context, name, nodes[0])?,
            known(context, name, nodes[1])?,
        ];
        check_no_left_over(name, &found, nodes)?;
        let already_exists = already_exists(&found, &places, arguments.size);
        match already_exists {
            true => order.disks = pool::disks_of_volume(&config, &pools, name, 0)?,
            false => check_never_served(&found, nodes, arguments.size)?,
        }
        let first = nodes.into_iter().find(|node| *node == here);
        let existing = || found.iter().flatten().filter(|_| already_exists);
        let primary = existing().find_map(|own| own.view_primary.as_deref());
        let serving = primary.or(arguments.prefer.as_deref()).or(first);
        let prefers_other = existing().any(|own| own.prefer != arguments.prefer);
        let part = |place: &Place| {
            let mut order = order.clone();
            order.thin_pool = place.thin_pool().map(str::to_owned);
            (place.node.clone(), order)
        };
        Ok(Self {
            parts: NodeOrders {
                context: context.clone(),
                orders: places.each_ref().map(part),
                serving: serving.unwrap_or(nodes[0]).to_owned(),
            },
            assumed_pool: arguments.pools.is_empty().then(|| pools[0].clone()),
            config,
            here,
            places,
            already_exists,
            new_preference: arguments.prefer.clone().filter(|_| prefers_other),
        })
    }

    /// Lets both nodes check the steps that are left, and returns them with their text.
    pub(super) fn plan(&self) -> Result<Vec<(Step, String)>, ErrorReport> {
        described(plan::create(self.already_exists), |step| match *step {
            Step::Make(part) => self.check_replica(part),
            step => self.parts.check(step),
        })
    }

    /// Has one node check its part, and returns its steps.
    fn check_replica(&self, part: usize) -> Result<String, ErrorReport> {
        let (node, _) = &self.parts.orders[part];
        // The assumed group often does not exist on the other host: Debian's installer names it after the host.
        let assumed_pool = self.assumed_pool.as_ref().filter(|_| *node != self.here);
        let checked = self.parts.check(Step::Make(part));
        checked.map_err(|report| match assumed_pool {
            Some(group) => with_group_advice(report, (&self.here, &group.place), node),
            None => report,
        })
    }

    pub(super) fn carry_out(&self, step: Step) -> Result<(), Failure> {
        let (context, name) = (&self.parts.context, self.parts.name());
        if step == Step::Serve {
            // Wait briefly for the nodes to connect. If one served alone first, even its blank disk would need a full
            // resync.
            reaches_goal_soon(context, &self.parts.serving, name, Goal::Connected);
        }
        self.parts.carry_out(step)
    }
}

/// Refuses a name if a node still has data of an earlier resource with it.
fn check_no_left_over(
    name: &str,
    found: &[Option<ResourceStatus>; 2],
    nodes: [&str; 2],
) -> Result<(), ErrorReport> {
    let is_left = |known: &Option<ResourceStatus>| known.as_ref().is_some_and(|own| own.removed);
    let Some(node) = found.iter().position(is_left).map(|at| nodes[at]) else {
        return Ok(());
    };
    let what = format!("{node} still has data of an earlier {name}");
    let why = "the earlier one was removed while the node was away";
    Err(Code::ResourceExists
        .error(what, why)
        .next(format!("twinadm remove {name} --left-over")))
}

/// Refuses a name if a resource with it was served before. Such a resource has a `view`: the voters' numbered decision
/// on its Primary. `wanted` is the size of the new resource, in bytes.
fn check_never_served(
    found: &[Option<ResourceStatus>; 2],
    nodes: [&str; 2],
    wanted: u64,
) -> Result<(), ErrorReport> {
    let served = found
        .iter()
        .flatten()
        .filter(|status| status.view.is_some());
    let Some(known) = served.max_by_key(|status| status.up) else {
        return Ok(());
    };
    let is_up = |known: &Option<ResourceStatus>| known.as_ref().is_some_and(|status| status.up);
    let away = found.iter().zip(nodes).find(|(known, _)| !is_up(known));
    let away = away.map(|(_, node)| node);
    Err(already_exists_error(known, away, wanted))
}

/// Prints the commands that give the new resource to a guest. They name the Primary, since only that host can run them.
fn tell_how_to_use(context: &Context, creation: &Creation, transport: Option<Transport>) {
    let (name, host) = (creation.parts.name(), &creation.parts.serving);
    let socket = socket_on(&creation.config, host, &context.run_dir, name);
    let by_vhost_user = transport
        .filter(|chosen| *chosen == Transport::VhostUser)
        .and_then(|chosen| {
            let config = context.load_config().ok()?.config;
            let endpoint = local::resource(&config, name).and_then(|resource| {
                Endpoint::of(context, &config, resource, resource.row().first(), chosen)
            });
            endpoint
                .inspect_err(|report| context.tell_warning(report))
                .ok()
        });
    let flag = by_vhost_user
        .as_ref()
        .map_or("", |_| " --transport vhost-user");
    let cache = Replication::survey(context, &creation.config, Some(name)).suitable_cache(name);
    let disk = by_vhost_user
        .unwrap_or_else(|| Endpoint::nbd(&socket, name))
        .virt_install(cache.unwrap_or(CacheMode::WriteBack));
    let domain = match name.strip_prefix("vm-").unwrap_or(name) {
        short if short.starts_with(char::is_alphanumeric) && !is_ambiguous_domain_name(short) => {
            short.to_owned()
        }
        short => format!("vm-{short}"),
    };
    context.tell_result(&format!(
        "{name}: to install a new guest on it, on {host}: virt-install --name {domain} --memory 4096 --vcpus 2 \
         --osinfo detect=on,require=off --cdrom INSTALLER.iso {disk}"
    ));
    context.tell_result(&format!(
        "{name}: or, to print the disk for virt-manager or virsh, on {host}: twinadm guest xml {name}{flag}"
    ));
    context.tell_result(&format!(
        "{name}: the installed guest fails over only after this, on {host}: twinadm guest protect {domain}"
    ));
    context.tell_result(&format!(
        "{name}: to copy an image into it, write to its NBD socket on {host}, never to its disk: qemu-img convert -n -O raw \
         IMAGE {}",
        quoted(&format!("nbd+unix:///{name}?socket={}", socket.display()))
    ));
}

/// The NBD socket of a resource on the node `here`.
fn socket_on(config: &Config, here: &str, run_dir: &Path, name: &str) -> PathBuf {
    let node = config.node_id(here).unwrap_or(NodeId::A);
    config.nbd_socket(node, run_dir, name)
}

/// The error for a resource that exists already: it is not up on the node `away`, or differs from what this
/// command would make.
fn already_exists_error(known: &ResourceStatus, away: Option<&str>, wanted: u64) -> ErrorReport {
    let name = &known.name;
    if let Some(away) = away.filter(|_| known.up) {
        let what = format!("{name} exists already");
        let why = format!("it is not up on {away}");
        return Code::ResourceExists
            .error(what, why)
            .next(format!("on {away}: twinadm up {name}"));
    }
    if !known.up {
        return served_before_error(name, known.view.unwrap_or(0));
    }
    let (disk, size) = first_disk(known);
    let volume = if known.volumes.len() > 1 { "/0" } else { "" };
    let enlarge = size.filter(|size| *size < wanted).map(|_| {
        let wanted = size_text(wanted);
        format!("to make this one larger: twinadm resize {name}{volume} --size {wanted} --extend")
    });
    let size = size.map(size_text);
    let what = format!("{name} exists already, but it differs from what this command would create");
    let why = format!(
        "it has {} on {}",
        size.as_deref().unwrap_or("a volume"),
        disk.unwrap_or("a disk"),
    );
    Code::ResourceExists
        .error(what, why)
        .next("give the new resource another name")
        .steps(enlarge)
}

/// Whether both nodes have the resource up, served before, with this `size`, and in these places. The name of its disk
/// does not count, since `replace-disk` may have changed it.
fn already_exists(found: &[Option<ResourceStatus>; 2], places: &[Place; 2], size: u64) -> bool {
    found.iter().zip(places).all(|(known, place)| {
        let served = known.as_ref().filter(|own| own.up && own.view.is_some());
        let (disk, bytes) = served.map(first_disk).unwrap_or_default();
        bytes == Some(size) && disk.is_some_and(|disk| place.has(Path::new(disk)))
    })
}

/// Where the disks are made: in the pools that were named, or in the only volume group of this host.
fn pools(arguments: &cli::Create) -> Result<Vec<Pool>, ErrorReport> {
    if !arguments.pools.is_empty() {
        return Ok(arguments.pools.clone());
    }
    let groups = lvm::groups()?;
    if let [only] = groups.as_slice() {
        let place = only.clone();
        return Ok(vec![Pool { node: None, place }]);
    }
    let why = match groups.is_empty() {
        true => "this host has no volume group".to_owned(),
        false => format!("this host has the volume groups {}", groups.join(", ")),
    };
    let what = "it is not known where to create its disks";
    Err(Code::MissingKey
        .error(what, why)
        .next("name a volume group, or a directory for files: --pool vg0, --pool /srv/images"))
}

/// Adds advice if `node` lacks the volume group: only the one of this host was looked up, and the other
/// host's may have another name.
fn with_group_advice(report: ErrorReport, (here, group): (&str, &str), node: &str) -> ErrorReport {
    match report.id == Code::VolumeManager {
        true => report.next(format!(
            "if its volume group has another name, add: --pool {here}:{group} --pool {node}:ITS-GROUP"
        )),
        false => report,
    }
}

/// The order for both nodes.
fn part_order(
    config: &Config,
    arguments: &cli::Create,
    places: &[Place; 2],
) -> Result<PartOrder, ErrorReport> {
    let name = &arguments.resource;
    let disks = pool::disks(config, places, name, 0)?;
    Ok(PartOrder {
        step: PartStep::Look,
        resource: name.clone(),
        prefer: arguments.prefer.clone(),
        size: Some(arguments.size),
        disks,
        origin: DiskOrigin::New,
        copy_of: None,
        remembered: None,
        thin_pool: None,
    })
}

#[cfg(test)]
mod tests {
    use twinblk_host::config::{FileKind, SourceFile, parse};

    use super::*;

    fn config(address: &str) -> Config {
        let text = format!(
            "[cluster]\nname = \"lab\"\n[net]\ntls = \"off\"\ninsecure = true\n\
             [nbd]\nsocket-dir = \"/srv/{{node}}\"\n\
             [node.kvm-a]\naddress = [\"{address}1:7790\"]\n[node.kvm-b]\naddress = [\"{address}2:7790\"]\n"
        );
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: String::new(),
            text,
        };
        parse(&[file]).unwrap().config
    }

    fn planned(pools: &[&str], address: &str) -> Result<[String; 2], ErrorReport> {
        let pools = pools.iter().map(|text| {
            let (node, place) = text.split_once(':').unwrap_or(("", text));
            Pool {
                node: Some(node.to_owned()).filter(|node| !node.is_empty()),
                place: place.to_owned(),
            }
        });
        let pools: Vec<_> = pools.collect();
        let arguments = cli::Create {
            resource: "vm".to_owned(),
            size: 1 << 30,
            prefer: None,
            pools: pools.clone(),
        };
        let config = config(address);
        let order = part_order(&config, &arguments, &pool::places(&config, &pools, None)?)?;
        Ok(order.disks.map(|disk| disk.path))
    }

    #[test]
    fn a_group_that_only_this_host_has_is_told_apart() {
        let told = |id: Code| {
            let report = id.error("lvs failed", "not found");
            with_group_advice(report, ("kvm-a", "kvm-a-vg"), "kvm-b").next
        };
        let pools = "--pool kvm-a:kvm-a-vg --pool kvm-b:ITS-GROUP";
        assert!(told(Code::VolumeManager)[0].ends_with(pools));
        assert!(!told(Code::DeviceInUse)[0].contains("--pool"));
    }

    /// Story: the sockets were in a `socket-dir`, and the command that was printed after `create` found none.
    #[test]
    fn an_image_is_copied_to_the_socket_where_that_is() {
        let socket = socket_on(&config("10.0.0."), "kvm-b", Path::new("/run/twinblk"), "vm");
        assert_eq!(socket, PathBuf::from("/srv/kvm-b/vm.sock"));
    }

    #[test]
    fn a_pool_is_of_both_nodes_or_of_one() {
        let paths = |pools: &[&str]| planned(pools, "10.0.0.").unwrap().map(PathBuf::from);
        assert_eq!(
            paths(&["vg0"]),
            ["/dev/vg0/vm", "/dev/vg0/vm"].map(PathBuf::from)
        );
        assert_eq!(paths(&["vg0/thin"]), paths(&["vg0"]));
        let mixed = ["/dev/fast/vm", "/srv/vm.img"].map(PathBuf::from);
        assert_eq!(paths(&["/srv", "kvm-a:fast"]), mixed);
        let id = |pools: &[&str], address: &str| planned(pools, address).unwrap_err().id;
        assert_eq!(id(&["kvm-a:fast"], "10.0.0."), Code::MissingKey);
        assert_eq!(id(&["kvm-c:fast", "vg0"], "10.0.0."), Code::NoSuchNode);
        assert_eq!(id(&["/srv"], "127.0.0."), Code::DeviceTwice);
    }
}
