//! `twinadm snapshot clone`: creates a new resource with the options of its source and the content of a snapshot. With
//! `--guest` it also defines a copy of the guest on it.
//!
//! It runs as two nested tasks (commands with a durable record, which exclude conflicting ones): one on the source, so
//! that the snapshot stays, and one on the new resource. The data are written as in a restore, through the new
//! resource's NBD export. A repeated command continues only with a resource that its record shows to be its own.

use serde_json::json;
use toml_edit::{DocumentMut, Item, Value};
use twinblk_api::text::quoted;
use twinblk_api::{
    Code, ContentOrigin, ErrorReport, SnapshotInfo, TaskKind, TaskRecord, Verb, exit,
};

use super::compare::bytes;
use super::guest::{self, ClonedGuest};
use super::replace::{self, Replacement, Target};
use super::source::unreadable;
use super::{Listing, ReplicaPair, Reservation, Source, command, list_on, scrub, show};
use crate::cli::selector::Selector;
use crate::cli::{self, Pool, SnapshotName};
use crate::client::wait::Goal;
use crate::context::{Context, Failure};
use crate::tasks::clear_text::check_clone;
use crate::tasks::config::apply::apply_resource;
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::provision::{
    NewResource, answering, check_in_pools, check_thin_resource, ensure_thin_resource, known,
    pool_of, pool_text,
};
use crate::tasks::receipt::Receipt;
use crate::tasks::resource::await_goal;
use crate::tasks::task::{self, Intent, Task};

/// Key in the task's record: the id of the snapshot for which the resource is being created.
const CREATED_FOR: &str = "clone";

/// The configuration keys that a clone does not inherit: those that say where the data lie, or who uses them. `prefer`,
/// the preferred host, could move the clone during the copy.
const NOT_INHERITED: [&str; 10] = [
    "volume", "layout", "guest", "service", "backup", "prefer", "id", "size", "disk", "meta",
];

/// How far an earlier run has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The new resource or some of its volumes do not exist yet.
    LacksVolumes,
    /// All volumes exist, and nothing is copied yet.
    Blank,
    /// The copy has begun.
    HalfWritten,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Create,
    Configure,
    DefineGuest,
    Copy,
}

/// The actions that are left. The guest is defined before the copy, since a command whose copy has finished cannot be
/// resumed.
fn plan(stage: Stage, has_options: bool, has_guest: bool) -> Vec<Action> {
    let actions = [
        (stage == Stage::LacksVolumes).then_some(Action::Create),
        (stage <= Stage::Blank && has_options).then_some(Action::Configure),
        has_guest.then_some(Action::DefineGuest),
        Some(Action::Copy),
    ];
    actions.into_iter().flatten().collect()
}

/// The cloning of the snapshot `info` of `resource`, whose hosts are `nodes`, into the resource `new`.
struct Cloning<'a> {
    context: &'a Context,
    task: &'a Task,
    resource: &'a str,
    new: &'a str,
    info: &'a SnapshotInfo,
    nodes: &'a ReplicaPair,
    /// The command line without its options.
    command: String,
}

/// Runs the command. The inner task records the whole command line, so that `tasks --resume` can repeat it.
pub(super) fn clone(context: &Context, arguments: &cli::SnapshotClone) -> Result<u8, Failure> {
    let (SnapshotName { resource, name }, new) = (&arguments.snapshot, &arguments.new);
    let on_source = Intent::new(TaskKind::Clone, resource).subject(name);
    task::run(context, on_source, |_| {
        let nodes = &ReplicaPair::of(context, resource)?;
        let listing = list_on(context, resource, &nodes.names)?;
        let info = listing.usable(resource, name)?;
        context.note(json!({ "resource": new }));
        // A finished clone looks like any resource. A receipt file records it, so that a repetition changes nothing.
        let receipt = Receipt::of(context, &TaskKind::Clone, new)?;
        if receipt_text(context, info, arguments)?.is_some_and(|text| receipt.names(&text)) {
            let config = context.load_config()?.config;
            check_in_pools(context, &config, &arguments.pools, new, None)?;
            return context.unchanged(&format!(
                "{new} is a clone of {name} already; nothing is copied again"
            ));
        }
        if !arguments.decrypt.yes_decrypt {
            check_clone(context, resource, new, &arguments.pools)?;
        }
        let on_clone = Intent::new(TaskKind::Restore, new).command(command_words(arguments));
        let code = task::run(context, on_clone, |task| {
            let cloning = Cloning {
                context,
                task,
                resource,
                new,
                info,
                nodes,
                command: format!("twinadm snapshot clone {resource} {name} {new}"),
            };
            cloning.run(arguments, &listing)
        })?;
        if let Some(text) = receipt_text(context, info, arguments)? {
            receipt.write(context, &text);
        }
        Ok(code)
    })
}

/// The arguments of twinadm that repeat the command.
fn command_words(arguments: &cli::SnapshotClone) -> Vec<String> {
    let SnapshotName { resource, name } = &arguments.snapshot;
    let words = ["snapshot", "clone", resource, name, &arguments.new];
    let mut words = Vec::from(words.map(str::to_owned));
    let pools = arguments.pools.iter().map(pool_text);
    words.extend(pools.map(|pool| format!("--pool={pool}")));
    words.extend((arguments.decrypt.yes_decrypt).then(|| "--yes-decrypt".to_owned()));
    words.extend(arguments.salvage.then(|| "--salvage".to_owned()));
    words.extend(arguments.guest.iter().map(|name| format!("--guest={name}")));
    words
}

/// The text of the clone's receipt: its data generation, the snapshot, and its guest. `None` unless it was ever served.
fn receipt_text(
    context: &Context,
    info: &SnapshotInfo,
    arguments: &cli::SnapshotClone,
) -> Result<Option<String>, ErrorReport> {
    let new = known(context, &arguments.new, &answering(context)?)?;
    let domain = arguments.guest.as_deref().unwrap_or_default();
    let generation = new.and_then(|new| new.data_generation);
    Ok(generation.map(|generation| format!("{generation} {} {domain}", info.id)))
}

/// Refuses to remove a snapshot from which a clone has begun to make its resource: nothing else could finish that.
pub(crate) fn check_no_unfinished_clone(
    unfinished: Result<Vec<TaskRecord>, ErrorReport>,
    snapshot: &SnapshotName,
) -> Result<(), ErrorReport> {
    let SnapshotName { resource, name } = snapshot;
    // The task on the new resource has the kind `Restore`. `incomplete` lists its half-written volumes.
    let needs_it = |record: &TaskRecord| {
        let has_begun =
            record.step.is_some() || !record.data.is_empty() || !record.incomplete.is_empty();
        let source = ["snapshot", "clone", resource, name];
        record.kind == TaskKind::Restore && has_begun && record.command.iter().take(4).eq(source)
    };
    let Some(clone) = unfinished?.into_iter().find(needs_it) else {
        return Ok(());
    };
    let (id, node, new) = (&clone.id, &clone.node, &clone.resource);
    let what = format!("the snapshot {name} is not removed");
    let why = format!("its clone {new} is not finished (task {id})");
    // A half-written resource cannot be left as it is.
    let give_up = match clone.incomplete.is_empty() {
        true => format!("or to give it up: twinadm tasks --abandon {id}"),
        false => format!(
            "or to give it up, on its Primary: twinadm secondary {new}; then: twinadm remove {new}"
        ),
    };
    Err(Code::NotReplaced
        .error(what, why)
        .next(format!(
            "to finish the clone, on {node}: twinadm tasks --resume {id}"
        ))
        .next(give_up))
}

impl Cloning<'_> {
    /// Plans the new resource and its guest, checks the snapshot for corruption, and performs the actions.
    fn run(&self, arguments: &cli::SnapshotClone, listing: &Listing) -> Result<u8, Failure> {
        let (pools, domain) = (&arguments.pools[..], arguments.guest.as_deref());
        let (context, task) = (self.context, self.task);
        let (resource, new, info) = (self.resource, self.new, self.info);
        let stage = self.stage()?;
        let config = context.load_config()?.config;
        let pools_of_snapshot = self.nodes.names.iter().filter_map(|node| {
            let copy = listing.named(&info.name).find(|(host, _)| host == node);
            let of_copy = copy.and_then(|(_, copy)| Some(copy.volumes.first()?.pool.clone()));
            // Without `--pool`, each host uses the pool of its copy. A replaced host has none, and uses the source's.
            let place = of_copy.or_else(|| pool_of(&config, resource, node))?;
            let node = Some(node.clone());
            Some(Pool { node, place })
        });
        let data =
            (0..info.volumes.len()).map(|index| info.extents(index).map(|extents| bytes(&extents)));
        let wanted = NewResource {
            name: new.to_owned(),
            sizes: info
                .volumes
                .iter()
                .map(|volume| volume.size_bytes)
                .collect(),
            pools: if pools.is_empty() {
                pools_of_snapshot.collect()
            } else {
                pools.to_vec()
            },
            data_bytes: data.collect::<Result<_, _>>()?,
        };
        let mut options = self.options()?;
        // `resync-snapshot` needs LVM, so a clone in a directory does not inherit it.
        let has_directory = wanted.pools.iter().any(|pool| pool.place.starts_with('/'));
        options.retain(|(_, key, _)| key != "resync-snapshot" || !has_directory);
        let derive = |domain| {
            ClonedGuest::derive(
                context,
                &config,
                &listing.here,
                resource,
                info,
                (new, domain),
            )
        };
        let guest = domain.map(derive).transpose()?;
        let mut steps = Vec::new();
        for action in plan(stage, !options.is_empty(), guest.is_some()) {
            let text = match action {
                Action::Create => check_thin_resource(context, &wanted)?.join("\n"),
                Action::Configure => {
                    let keys: Vec<_> = options.iter().map(|(_, key, _)| key.as_str()).collect();
                    format!("{new}: set {} as for {resource}", keys.join(", "))
                }
                Action::DefineGuest => format!(
                    "{new}: define {} with the saved definition, UEFI variables and TPM state",
                    domain.unwrap_or_default()
                ),
                Action::Copy => format!(
                    "{new}: copy the snapshot {} of {resource} into it",
                    info.name
                ),
            };
            steps.push((action, text));
        }
        let has_guest =
            info.has_guest_state || guest::domain(context, &self.nodes.status).is_some();
        if has_guest && guest.is_none() {
            let warning = match info.has_guest_state {
                true => {
                    guest::left_out(new, "a guest that you define on it starts with blank ones")
                        .next("to take them along, clone with --guest DOMAIN")
                }
                false => {
                    guest::left_out(new, format!("the snapshot on {} lacks them", listing.here))
                }
            };
            context.tell_warning(&warning);
        }
        if !context.dry_run {
            let has_checksums = self.nodes.has_checksums();
            match scrub::check_before_use(context, resource, info, listing, has_checksums) {
                Err(doubt) if arguments.salvage => {
                    let next =
                        format!("check the filesystems and data in {new} before you rely on them");
                    let warning = Code::SnapshotAtRisk.error(doubt.what, doubt.why);
                    context.tell_warning(&warning.next(next));
                }
                checked => checked?,
            }
        }
        task.perform(&steps, |action| match action {
            Action::Create => {
                task.set_data(CREATED_FOR, &info.id)?;
                ensure_thin_resource(context, &wanted)?;
                self.wait(Goal::InSync)
            }
            Action::Configure => self.configure(&options),
            Action::DefineGuest => Ok(guest
                .iter()
                .try_for_each(|guest| guest::define(context, new, &guest.domain, &guest.state))?),
            Action::Copy => self.copy(),
        })?;
        let Some(guest) = guest else {
            context.tell(&format!(
                "to print the disk for its guest: twinadm guest xml {new}"
            ));
            return Ok(exit::OK);
        };
        let domain = &guest.domain;
        if !guest.omitted.is_empty() {
            let devices = guest.omitted.join(", ");
            context.tell_result(&format!(
                "{domain} lacks these devices of the original: {devices}"
            ));
        }
        context.tell(&format!(
            "to have it fail over: twinadm guest protect {}",
            quoted(domain)
        ));
        Ok(exit::OK)
    }

    /// How far an earlier run has come. Refuses an existing resource that this command has not created.
    fn stage(&self) -> Result<Stage, ErrorReport> {
        let (status, primary) = match ReplicaPair::of(self.context, self.new) {
            Ok(nodes) => (nodes.status, nodes.primary),
            Err(report) if report.id == Code::NoSuchResource => return Ok(Stage::LacksVolumes),
            Err(report) => return Err(report),
        };
        let was_created_by_task =
            self.task.data::<String>(CREATED_FOR)?.as_ref() == Some(&self.info.id);
        let has_volumes =
            status.volumes.len() == self.info.volumes.len() && status.waiting_volume().is_none();
        // While a copy into a resource is unfinished, the daemon keeps it locked as half written. The lock's `origin`
        // is the command that would finish it.
        let lock = show(self.context, self.new)?.replacement;
        if was_created_by_task && lock.is_none() && primary.is_some() && !self.context.dry_run {
            self.check_unused(&Reservation::take(self.context, self.new)?)?;
        }
        match lock.map(|lock| lock.origin) {
            // The resource is locked as half written by this same command. Only the six words before its options count.
            Some(ContentOrigin::External { command })
                if command.split(' ').take(6).eq(self.command.split(' ')) =>
            {
                Ok(Stage::HalfWritten)
            }
            None if was_created_by_task && has_volumes && status.view_primary.is_some() => {
                Ok(Stage::Blank)
            }
            None if was_created_by_task => Ok(Stage::LacksVolumes),
            _ => Err(self.exists_error()),
        }
    }

    /// The keys that the file of the source sets, each with its table in the clone.
    fn options(&self) -> Result<Vec<(Table, String, Value)>, ErrorReport> {
        let file = ConfigFile::of_resource(&self.context.config_dir, self.resource)?;
        let document = std::fs::read_to_string(file.path())
            .and_then(|text| text.parse::<DocumentMut>().map_err(std::io::Error::other))
            .map_err(|error| unreadable(&file.path().to_string_lossy(), &error))?;
        let resources = document.get("resource");
        let own = resources.and_then(|all| all.get(self.resource));
        let mut volumes = (0_usize..).map_while(|nr| own?.get("volume")?.get(nr));
        let first =
            volumes.find(|volume| volume.get("id").and_then(Item::as_integer).unwrap_or(0) == 0);
        let mut options = Vec::new();
        for (table, item) in [(Table::Resource, own), (Table::Volume(0), first)] {
            let keys = item.and_then(Item::as_table_like).into_iter();
            for (key, item) in keys.flat_map(|keys| keys.iter()) {
                if !NOT_INHERITED.contains(&key)
                    && let Ok(value) = item.clone().into_value()
                {
                    options.push((table, key.to_owned(), value.decorated(" ", "")));
                }
            }
        }
        Ok(options)
    }

    /// Writes the inherited options into the clone's file. Some take effect only when a resource comes up, so it is
    /// taken down and up on both hosts.
    fn configure(&self, options: &[(Table, String, Value)]) -> Result<(), Failure> {
        let (context, force) = (self.context, false);
        let mut file = ConfigFile::of_resource(&context.config_dir, self.new)?;
        for (table, key, value) in options {
            file.set(*table, key, value.clone())?;
        }
        file.check()?;
        let send = |node: Option<&str>, verb: &dyn Fn(String) -> Verb| {
            command(context, node, verb(self.new.to_owned()))
        };
        if let Some(primary) = ReplicaPair::of(context, self.new)?.primary {
            send(Some(&primary), &|resource| Verb::Secondary {
                resource,
                force,
            })?;
        }
        for node in &self.nodes.names {
            send(Some(node), &|resource| Verb::Down { resource, force })?;
        }
        file.save()?;
        apply_resource(context, self.new)?;
        for node in &self.nodes.names {
            send(Some(node), &|resource| Verb::Up { resource })?;
        }
        self.wait(Goal::Connected)?;
        send(None, &|resource| Verb::Primary {
            resource,
            force,
            yes_lose: None,
        })?;
        self.wait(Goal::InSync)
    }

    /// Refuses a clone that is neither half written nor blank: somebody has used it since the interruption.
    fn check_unused(&self, reservation: &Reservation) -> Result<(), ErrorReport> {
        if reservation.is_half_written() {
            return Ok(());
        }
        for (volume, _) in reservation.volumes() {
            let is_blank = reservation.open(*volume)?.is_blank();
            if !is_blank.map_err(|error| reservation.failed(error))? {
                self.task.clear_data(CREATED_FOR)?;
                return Err(self.exists_error());
            }
        }
        Ok(())
    }

    /// Writes the snapshot's data into the new resource.
    fn copy(&self) -> Result<(), Failure> {
        let (context, task, new, info) = (self.context, self.task, self.new, self.info);
        let target = &Target::survey(context, task, new)?;
        if task.previous().is_some() || !task.incomplete().is_empty() {
            self.check_unused(target.reservation()?)?;
        }
        let mut facts = target.facts(info)?;
        // Map the saved volumes, whose numbers may have gaps, to the clone's volumes 0, 1, 2 and so on.
        facts.chosen = info
            .volumes
            .iter()
            .map(|saved| saved.volume)
            .zip(0..)
            .collect();
        let name = format!("the snapshot {}", info.name);
        let plan = replace::plan(&facts)
            .map_err(|refusal| refusal.report(Code::NotReplaced, &name, new, Some(target)))?;
        let replacement = Replacement {
            target,
            plan,
            source: info,
            origin: ContentOrigin::External {
                command: self.command.clone(),
            },
        };
        let result = format!("{new}: it has the content of {}", info.name);
        replacement.run(None, "", &result)
    }

    fn wait(&self, goal: Goal) -> Result<(), Failure> {
        await_goal(self.context, Selector::of(self.new), goal)
    }

    fn exists_error(&self) -> ErrorReport {
        let what = format!("{} exists already", self.new);
        Code::ResourceExists
            .error(what, "a clone overwrites nothing")
            .next("give the new resource another name")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    /// `nbd-allow` is such an option.
    #[test]
    fn a_clone_has_its_options_before_it_has_data_wherever_it_is_interrupted() {
        let apply = |(stage, is_configured): &mut (Stage, bool), action: &Action| match action {
            Action::Create => *stage = Stage::Blank,
            Action::Configure => *is_configured = *stage == Stage::Blank,
            Action::DefineGuest => assert_ne!(*stage, Stage::LacksVolumes),
            Action::Copy => *stage = Stage::HalfWritten,
        };
        let invariant = |it: &(Stage, bool)| assert_ne!(*it, (Stage::HalfWritten, false));
        let end = after_every_step(
            &(Stage::LacksVolumes, false),
            |it| plan(it.0, true, true),
            apply,
            invariant,
        );
        assert_eq!(end, (Stage::HalfWritten, true));
    }

    #[test]
    fn unknown_never_permits_removing_a_snapshot() {
        let snapshot = SnapshotName {
            resource: "web".to_owned(),
            name: "monday".to_owned(),
        };
        test_common::assert_unknown_never_permits(|[clones_another]| {
            let tasks = clones_another.map(|clones_another| {
                let source = if clones_another { "friday" } else { "monday" };
                let mut clone = TaskRecord::new(TaskKind::Restore, "copy");
                clone.command = ["snapshot", "clone", "web", source]
                    .map(str::to_owned)
                    .into();
                clone.data.insert("stage".to_owned(), Default::default());
                vec![clone]
            });
            let silence = Code::TimedOut.error("", "");
            check_no_unfinished_clone(tasks.ok_or(silence), &snapshot).is_ok()
        });
    }
}
