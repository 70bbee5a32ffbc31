//! `twinadm guest transport`: changes how a libvirt guest reaches its replicated volumes from its next start on: over
//! NBD, or over vhost-user. It also sets the disks' queue length and cache mode. Only the guest's definition is edited.
//!
//! Invariant: at each step both hosts can run the old definition and the new one. So the resource's key `vhost-user`,
//! which gives QEMU's group access to the vhost-user sockets, is set first, and is never removed here.
//!
//! The file also gives newly added disks the transport of the guest's other disks ([`with_transport_of_other_disks`]).

mod definition;

use serde_json::json;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, ResourceStatus, TaskKind};
use twinblk_host::config::{ResourceConfig, is_ambiguous_domain_name};
use twinblk_host::libvirt::Xml;
use twinblk_policy::guests::definition::{VhostUse, is_same_definition};

use self::definition::{switched, volumes_in};
use crate::cli::{CacheChoice, GuestTransport, QueueChoice, Transport};
use crate::client::local;
use crate::client::orders::missing;
use crate::context::{Context, Failure};
use crate::tasks::backup::can_snapshot;
use crate::tasks::config::apply::{apply_resource, check_resource};
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::guest::disk::unfit;
use crate::tasks::guest::fit::{DiskPolicy, Fitted};
use crate::tasks::guest::replication::Replication;
use crate::tasks::guest::vhost_user::{Unfit, is_defined};
use crate::tasks::guest::{Endpoint, QemuVersions};
use crate::tasks::hosts::Hosts;
use crate::tasks::task::{self, Executed, Intent};

enum Action {
    /// Set `vhost-user = true` in the resource's configuration on both hosts.
    SetKey,
    /// Write the guest's new libvirt definition.
    Define,
}

/// A guest of this host, and what it is switched to.
struct Switch<'a> {
    hosts: &'a Hosts<'a>,
    domain: &'a str,
    resource: &'a ResourceConfig,
    /// Its `transport` is `None` if only the queue or the cache mode changes.
    arguments: &'a GuestTransport,
}

/// The guest's new definition, and how it differs from the present one.
struct NewDefinition {
    fitted: Fitted,
    /// The transport of a disk changes.
    switches: bool,
    /// Anything changes.
    differs: bool,
}

/// Runs `guest transport`. The guest's volumes must all belong to one resource.
pub(crate) fn transport(context: &Context, arguments: &GuestTransport) -> Result<u8, Failure> {
    let hosts = &Hosts::find(context, "guest")?;
    let (config, domain) = (&hosts.config, arguments.domain.as_str());
    let refusal = |why| unfit(&format!("{domain} stays as it is"), why);
    if is_ambiguous_domain_name(domain) {
        return Err(refusal("that is an id or UUID, and no name").into());
    }
    let defined = hosts.domain(domain).xml(Xml::Editable)?;
    let all = config.resources.iter();
    let used = Vec::from_iter(all.filter(|resource| !volumes_in(&defined, resource).is_empty()));
    let resource = match used[..] {
        [only] => only,
        [] => {
            let next = format!("twinadm guest protect {}", quoted(domain));
            return Err(refusal("none of its disks is a volume").next(next).into());
        }
        _ => {
            return Err(refusal("it has volumes of several resources")
                .next("switch each disk with twinadm guest bind")
                .into());
        }
    };
    let switch = Switch {
        hosts,
        domain,
        resource,
        arguments,
    };
    switch.run()
}

fn has_no_vhost_sockets(status: &ResourceStatus) -> bool {
    let mut volumes = status.volumes.iter();
    volumes.all(|volume| volume.export_vhost_user.is_none())
}

/// `definition` with vhost-user for the new volumes `targets`, if the guest's other disks use that. QEMU can copy a
/// disk only to NBD.
pub(super) fn with_transport_of_other_disks(
    hosts: &Hosts<'_>,
    name: &str,
    definition: &str,
    targets: &[String],
) -> Result<String, ErrorReport> {
    let (context, mut new) = (hosts.context, definition.to_owned());
    if !VhostUse::of(definition).on(name).is_used() {
        return Ok(new);
    }
    // Load the configuration again, since `hosts.config` was read before the new volumes were added.
    let loaded = context.load_config();
    let config = loaded.map_err(|_| missing("a valid configuration"))?.config;
    let resource = local::resource(&config, name)?;
    let disks = volumes_in(definition, resource).into_iter();
    for disk in disks.filter(|disk| targets.contains(&disk.target)) {
        let volume = resource.volumes[disk.index].id;
        let to = Endpoint::of(context, &config, resource, volume, Transport::VhostUser)?;
        match switched(&new, &disk.target, &to) {
            Ok(xml) => {
                new = xml;
                context.tell_result(&format!(
                    "{name}: {} uses NBD until the guest's next start, and then vhost-user",
                    disk.target
                ));
            }
            Err(why) => context.tell_result(&format!("{name}: a disk stays on NBD: {why}")),
        }
    }
    Ok(new)
}

impl Switch<'_> {
    /// `definition` with each volume on the requested transport.
    fn switched(&self, definition: &str) -> Result<String, ErrorReport> {
        let (mut new, disks) = (definition.to_owned(), volumes_in(definition, self.resource));
        let Some(transport) = self.arguments.transport else {
            return Ok(new);
        };
        // The daemons recognize a vhost-user guest by the socket of the resource's first volume.
        let lacks_first = self.resource.guest.is_some() && disks.iter().all(|disk| disk.index > 0);
        if transport == Transport::VhostUser && lacks_first {
            return Err(Unfit::NoFirstVolume.report(self.domain));
        }
        let (context, config) = (self.hosts.context, &self.hosts.config);
        for disk in disks {
            let volume = self.resource.volumes[disk.index].id;
            let to = Endpoint::of(context, config, self.resource, volume, transport)?;
            new = switched(&new, &disk.target, &to).map_err(|why| why.report(self.domain))?;
        }
        Ok(new)
    }

    /// Reads the guest's present definition, switches its disks to the requested transport, and "fits" them: sets the
    /// queue length and cache mode that `policy` has chosen.
    fn new_definition(&self, policy: &DiskPolicy) -> Result<NewDefinition, ErrorReport> {
        self.check_host()?;
        let defined = self.hosts.domain(self.domain).xml(Xml::Editable)?;
        let new = self.switched(&defined)?;
        let volumes = volumes_in(&new, self.resource).into_iter();
        let targets = Vec::from_iter(volumes.map(|disk| disk.target));
        let fitted = policy.fit(&defined, &new, &targets);
        policy.check(&fitted, &targets)?;
        Ok(NewDefinition {
            switches: !is_same_definition(&new, &defined),
            differs: !is_same_definition(&fitted.xml, &defined),
            fitted,
        })
    }

    fn run(&self) -> Result<u8, Failure> {
        let (context, name) = (self.hosts.context, self.resource.name.as_str());
        let replication = Replication::survey(context, &self.hosts.config, Some(name));
        let policy = DiskPolicy::chosen(
            &replication,
            name,
            self.arguments.queue,
            self.arguments.cache,
        );
        if self.arguments.cache.is_some() && policy.cache.is_none() {
            let what = format!("{} stays as it is", self.domain);
            let why = "it is unknown whether the replicas have a write cache";
            let next =
                "run the command again when both are connected, and both hosts have this version";
            return Err(unfit(&what, why).next(next).into());
        }
        let intent = Intent::new(TaskKind::Transport, name);
        task::run(context, intent, |task| {
            let mut new = self.new_definition(&policy)?;
            let steps = self.plan(&new, task.previous().is_some())?;
            let executed = task.execute(&steps, |(action, text)| {
                context.tell(text);
                match action {
                    Action::SetKey => {
                        let mut file = ConfigFile::of_resource(&context.config_dir, name)?;
                        file.set(Table::Resource, "vhost-user", true)?;
                        file.save()?;
                        apply_resource(context, name)?;
                    }
                    // Somebody may have edited the guest meanwhile.
                    Action::Define => {
                        new.fitted = self.new_definition(&policy)?.fitted;
                        self.define(&new.fitted.xml)?;
                    }
                }
                Ok(())
            })?;
            policy.tell(context, &new.fitted);
            if let Executed::DryRun(code) = executed {
                return Ok(code);
            }
            self.tell_result(new.differs);
            context.record(&json!({
                "domain": self.domain, "resource": name, "transport": self.transport_word(),
                "changed": !steps.is_empty(), "restarted": [],
            }))
        })
    }

    fn transport_word(&self) -> Option<&'static str> {
        self.arguments.transport.map(|transport| match transport {
            Transport::Nbd => "nbd",
            Transport::VhostUser => "vhost-user",
        })
    }

    /// This command as it is typed, for advice.
    fn command(&self) -> String {
        let queue = self.arguments.queue.map(|choice| match choice {
            QueueChoice::Auto => "--queue auto",
            QueueChoice::Short => "--queue short",
            QueueChoice::Long => "--queue long",
        });
        let cache = self.arguments.cache.map(|choice| match choice {
            CacheChoice::Auto => "--cache auto",
            CacheChoice::WriteBack => "--cache write-back",
        });
        let words =
            Vec::from_iter([self.transport_word(), queue, cache].into_iter().flatten()).join(" ");
        format!("twinadm guest transport {} {words}", quoted(self.domain))
    }

    /// Whether the daemons replicate this guest's definition.
    fn is_replicated(&self) -> bool {
        let table = self.resource.guest.as_ref();
        table.is_some_and(|table| table.domain == self.domain && table.replicate_state)
    }

    /// Refuses to edit a replicated definition on the Secondary, where the Primary's would replace it.
    fn check_host(&self) -> Result<(), ErrorReport> {
        let (here, name) = (&self.hosts.here, &self.resource.name);
        if !self.is_replicated() || self.hosts.status_on(here, name)?.is_primary() {
            return Ok(());
        }
        let what = format!("{} stays as it is", self.domain);
        let why = format!(
            "{here} does not serve {name}, so the Primary's definition would replace the one here"
        );
        Err(unfit(&what, &why).next(format!("on the Primary: {}", self.command())))
    }

    /// The actions with their descriptions, after all checks.
    fn plan(
        &self,
        new: &NewDefinition,
        is_resumed: bool,
    ) -> Result<Vec<(Action, String)>, Failure> {
        let (name, mut steps) = (&self.resource.name, Vec::new());
        if self.arguments.transport == Some(Transport::VhostUser) {
            let nodes = [&self.hosts.here, &self.hosts.peer];
            let status = |node: &str| self.hosts.status_on(node, name);
            let statuses = [status(nodes[0])?, status(nodes[1])?];
            // If the guest changes over to vhost-user now (`is_defined` says whether it has that already), it may lose
            // its live backups.
            if new.switches
                && !is_defined(&self.hosts.libvirt, self.resource)?
                && !can_snapshot(&statuses[0])
            {
                self.check_backups()?;
            }
            // Check QEMU's version on both hosts, unless the guest has vhost-user disks already.
            let defined = self.hosts.domain(self.domain).xml(Xml::Editable)?;
            if !VhostUse::of(&defined).on(name).is_used() {
                let versions = QemuVersions::ask(self.hosts.context, &self.hosts.config);
                versions.refuse_old()?;
                versions.refuse_unknown()?;
            }
            // A command that failed before it defined the guest may have saved the key here, and not sent it.
            let may_be_unsent = is_resumed && new.differs;
            if !self.resource.vhost_user
                || may_be_unsent
                || statuses.iter().any(has_no_vhost_sockets)
            {
                check_resource(self.hosts.context, name)?;
                let text = format!("{name}: set vhost-user = true on both hosts");
                steps.push((Action::SetKey, text));
            }
        }
        if new.differs {
            let domain = self.domain;
            let text = match self.transport_word().filter(|_| new.switches) {
                Some(word) => format!("{domain}: define it with {word} disks"),
                None => format!("{domain}: define it with another queue or cache mode"),
            };
            steps.push((Action::Define, text));
        }
        Ok(steps)
    }

    /// For disks that cannot have snapshots: a live backup then reads through QEMU, which does not see vhost-user
    /// disks. Refuses if backups are scheduled, and warns otherwise.
    fn check_backups(&self) -> Result<(), Failure> {
        let (context, name) = (self.hosts.context, self.resource.name.as_str());
        let backup = context.load_config()?.config.backup_of(name);
        let domain = self.domain;
        let what = format!("with vhost-user, {domain} cannot be backed up while it runs");
        let why = "its disks cannot have snapshots, and its data no longer pass through QEMU";
        let next =
            "to keep such backups, move its disks to LVM, XFS or Btrfs: twinadm help replace-disk";
        let report = unfit(&what, why).next(next);
        if backup.plan(name).is_some() {
            let next =
                format!("or end its scheduled backups first: twinadm set {name}.backup.schedule=");
            return Err(report.next(next).into());
        }
        context.tell_warning(&report);
        Ok(())
    }

    fn define(&self, definition: &str) -> Result<(), ErrorReport> {
        self.hosts.libvirt.define(definition)?;
        if self.is_replicated()
            && let Err(error) = self.hosts.send_state(&self.resource.name, self.domain)
        {
            let peer = &self.hosts.peer;
            let what = format!("{peer} still has the old definition, which works, too");
            let next = "none; the daemon keeps trying to send the new one";
            let warning = Code::GuestStateRefused.error(what, error.why).next(next);
            self.hosts.context.tell_warning(&warning);
        }
        Ok(())
    }

    fn tell_result(&self, has_changed: bool) {
        let (context, domain) = (self.hosts.context, self.domain);
        if self.arguments.transport.is_none() && !has_changed {
            return context.tell(&format!("{domain} keeps the disks that it is defined with"));
        }
        let (name, word) = (
            &self.resource.name,
            self.transport_word().unwrap_or("the new settings"),
        );
        context.tell(&format!(
            "{domain} uses {word} from its next start on; a reboot from within is no new start"
        ));
        if self.resource.guest.iter().any(|own| own.domain == domain) {
            context.tell(&format!("to start it anew now: twinadm restart {name}"));
        }
        if !self.is_replicated() {
            let (peer, command) = (&self.hosts.peer, self.command());
            context.tell(&format!("if {peer} defines it, too, run there: {command}"));
        }
    }
}
