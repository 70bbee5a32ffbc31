//! `guest transport`: switches a guest's volumes between NBD and vhost-user, in its definition for the next start.
//!
//! Invariant: at each step both hosts can run the old definition and the new one. So the vhost-user sockets are opened
//! on both first, and stay on the way back.

mod definition;

use replicator::admin::text::quoted;
use replicator::admin::{
    ErrorId, ErrorReport, GuestStateStep, OperationKind, ResourceStatus, exit,
};
use replicator::types::Role;
use serde_json::json;
use twinblk_host::config::canonical::Value;
use twinblk_host::config::{Configuration, ResourceConfig, is_no_domain_name};
use twinblk_host::libvirt::{Libvirt, Xml};
use twinblk_host::rpc;

use self::definition::{Sockets, switched, volumes_in};
use crate::cli::{GuestTransport, Transport};
use crate::client::orders::{only_resource, snapshot};
use crate::client::{self, local};
use crate::context::{Context, Failure, Output};
use crate::operations::backup::can_snapshot;
use crate::operations::config::apply::{apply_resource, check_resource};
use crate::operations::config::edit::{ConfigFile, Table};
use crate::operations::config::rolling;
use crate::operations::guest::disk::unfit;
use crate::operations::guest::{reconnects, socket_of, vhost_user};
use crate::operations::task::{self, Executed, Intent};

enum Action {
    SetKey,
    /// The daemons of these nodes open the sockets at their start.
    Restart(Vec<String>),
    Define,
}

/// A guest of this host, and what it is switched to.
struct Switch<'a> {
    context: &'a Context,
    libvirt: Libvirt,
    domain: &'a str,
    resource: &'a ResourceConfig,
    /// This host, then its peer.
    hosts: [&'a str; 2],
    transport: Transport,
}

/// `guest transport`.
pub(crate) fn transport(context: &Context, arguments: &GuestTransport) -> Result<u8, Failure> {
    let (config, domain) = (context.load_config()?.config, arguments.domain.as_str());
    let node = local::data_node(&config, &local::node_name(context, "guest")?)?;
    let refusal = |why| unfit(&format!("{domain} stays as it is"), why);
    if is_no_domain_name(domain) {
        return Err(refusal("that is an id or UUID, and no name").into());
    }
    let libvirt = Libvirt::of(config.node(node));
    let defined = libvirt.domain(domain).xml(Xml::Editable)?;
    let used: Vec<_> = config
        .resources
        .iter()
        .filter(|it| !volumes_in(&defined, it).is_empty())
        .collect();
    let resource = match used[..] {
        [only] => only,
        [] => {
            return Err(refusal("none of its disks is a volume")
                .next(format!("twinadm guest protect {}", quoted(domain)))
                .into());
        }
        _ => {
            return Err(refusal("it has volumes of several resources")
                .next("switch each disk with twinadm guest bind")
                .into());
        }
    };
    let sockets = match arguments.transport {
        Transport::Nbd => Sockets::Nbd {
            socket: socket_of(context, &config, &resource.name)?,
            reconnects: reconnects(),
        },
        Transport::VhostUser => Sockets::VhostUser(vhost_user::sockets(
            context,
            &ResourceConfig {
                vhost_user: true,
                ..resource.clone()
            },
        )?),
    };
    let switch = Switch {
        context,
        libvirt,
        domain,
        resource,
        hosts: [node, node.peer()].map(|it| config.node_name(it)),
        transport: arguments.transport,
    };
    switch.run(&sockets)
}

impl Switch<'_> {
    fn run(&self, sockets: &Sockets) -> Result<u8, Failure> {
        let (context, name) = (self.context, self.resource.name.as_str());
        let new_definition = || -> Result<_, ErrorReport> {
            self.check_host()?;
            let defined = self.libvirt.domain(self.domain).xml(Xml::Editable)?;
            switched(&defined, self.resource, sockets).map_err(|it| it.report(self.domain))
        };
        task::run(
            context,
            Intent::new(OperationKind::Transport, name),
            |task| {
                let (steps, mut restarted) = (self.plan(new_definition()?.is_some())?, Vec::new());
                let executed = task.execute(&steps, |(action, text)| {
                    context.tell(text);
                    match action {
                        Action::SetKey => {
                            let mut file = ConfigFile::of_resource(&context.config_dir, name)?;
                            file.set(Table::Resource(name), "vhost-user", true)?;
                            file.save()?;
                            apply_resource(context, name)?;
                        }
                        Action::Restart(nodes) => {
                            restarted =
                                rolling::restart(context, |node| nodes.iter().any(|it| it == node))?
                        }
                        // Somebody may have edited the guest during the restarts.
                        Action::Define => {
                            new_definition()?.map_or(Ok(()), |it| self.define(&it))?
                        }
                    }
                    Ok(())
                })?;
                if let Executed::DryRun(code) = executed {
                    return Ok(code);
                }
                self.tell_result();
                if context.output == Output::Json {
                    let done = json!({
                        "domain": self.domain, "resource": name, "transport": self.word(),
                        "changed": !steps.is_empty(), "restarted": restarted,
                    });
                    context.put_json(&done, true)?;
                }
                Ok(exit::OK)
            },
        )
    }

    fn word(&self) -> &'static str {
        match self.transport {
            Transport::Nbd => "nbd",
            Transport::VhostUser => "vhost-user",
        }
    }

    fn command(&self) -> String {
        format!(
            "twinadm guest transport {} {}",
            quoted(self.domain),
            self.word()
        )
    }

    fn is_replicated(&self) -> bool {
        self.resource
            .guest
            .iter()
            .any(|it| it.domain == self.domain && it.replicate_state)
    }

    fn status_on(&self, node: &str) -> Result<ResourceStatus, ErrorReport> {
        let status = snapshot(&self.context.at(node), Some(&self.resource.name))?;
        only_resource(&status).cloned()
    }

    fn check_host(&self) -> Result<(), ErrorReport> {
        if !self.is_replicated() || self.status_on(self.hosts[0])?.role == Some(Role::Primary) {
            return Ok(());
        }
        let (what, name) = (
            format!("{} stays as it is", self.domain),
            &self.resource.name,
        );
        let why = format!(
            "{} does not serve {name}, so the Primary's definition would replace the one here",
            self.hosts[0]
        );
        Err(unfit(&what, &why).next(format!("on the Primary: {}", self.command())))
    }

    /// Refuses now what a step would refuse.
    fn plan(&self, needs_definition: bool) -> Result<Vec<(Action, String)>, Failure> {
        let (name, mut steps) = (&self.resource.name, Vec::new());
        if self.transport == Transport::VhostUser {
            let statuses = [
                self.status_on(self.hosts[0])?,
                self.status_on(self.hosts[1])?,
            ];
            if needs_definition && !can_snapshot(&statuses[0]) {
                self.check_backups()?;
            }
            let is_closed =
                |it: &ResourceStatus| it.volumes.iter().all(|it| it.export_vhost_user.is_none());
            if !self.resource.vhost_user || statuses.iter().any(is_closed) {
                check_resource(self.context, name)?;
                steps.push((
                    Action::SetKey,
                    format!("{name}: set vhost-user = true on both hosts"),
                ));
            }
            let closed = self
                .hosts
                .iter()
                .zip(&statuses)
                .filter(|(_, it)| it.up && is_closed(it));
            let closed: Vec<_> = closed.map(|(node, _)| (*node).to_owned()).collect();
            if !closed.is_empty() {
                let planning = Context {
                    dry_run: true,
                    ..self.context.clone()
                };
                let lines = rolling::plan(&planning, |node| closed.iter().any(|it| it == node))?;
                steps.push((Action::Restart(closed), lines.join("\n")));
            }
        }
        if needs_definition {
            steps.push((
                Action::Define,
                format!("{}: define it with {} disks", self.domain, self.word()),
            ));
        }
        Ok(steps)
    }

    /// Without snapshots a backup reads through QEMU, which does not see vhost-user disks.
    fn check_backups(&self) -> Result<(), Failure> {
        let (context, name) = (self.context, self.resource.name.as_str());
        let files = context
            .load_usable()
            .and_then(|it| Configuration::parse(&it.files));
        let tables = files.map_err(|found| context.refuse(&found))?.tables();
        // The resource's table comes last.
        let backup = tables
            .iter()
            .filter(|it| it.path == ["backup"] || it.path == ["resource", name, "backup"]);
        let schedule = backup
            .flat_map(|it| &it.entries)
            .rfind(|it| it.key == "schedule");
        let what = format!(
            "with vhost-user, {} cannot be backed up while it runs",
            self.domain
        );
        let report = unfit(
            &what,
            "its disks cannot have snapshots, and its data no longer pass through QEMU",
        )
        .next(
            "to keep such backups, move its disks to LVM, XFS or Btrfs: twinadm help replace-disk",
        );
        if schedule.is_some_and(|it| it.value != Value::Text(String::new())) {
            return Err(report
                .next(format!(
                    "or end its scheduled backups first: twinadm set {name}.backup.schedule="
                ))
                .into());
        }
        context.tell_warning(&report);
        Ok(())
    }

    fn define(&self, definition: &str) -> Result<(), ErrorReport> {
        self.libvirt.define(definition)?;
        let domain = self.domain.to_owned();
        let request = rpc::guest_state_step(&self.resource.name, GuestStateStep::Send { domain });
        if self.is_replicated()
            && let Err(error) = client::send(self.context, None, request)
        {
            let what = format!(
                "{} still has the old definition, which works, too",
                self.hosts[1]
            );
            let warning = ErrorReport::new(ErrorId::GuestStateRefused, what, &error.report().why);
            self.context
                .tell_warning(&warning.next("none; the daemon keeps trying to send the new one"));
        }
        Ok(())
    }

    fn tell_result(&self) {
        let (domain, word) = (self.domain, self.word());
        self.context.tell(&format!(
            "{domain} uses {word} from its next start on; a reboot from within is no new start"
        ));
        if self.resource.guest.iter().any(|it| it.domain == domain) {
            self.context.tell(&format!(
                "to start it anew now: twinadm restart {}",
                self.resource.name
            ));
        }
        if !self.is_replicated() {
            self.context.tell(&format!(
                "if {} defines it, too, run there: {}",
                self.hosts[1],
                self.command()
            ));
        }
    }
}
