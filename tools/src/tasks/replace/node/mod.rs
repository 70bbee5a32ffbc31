//! `twinadm node replace`: makes a new machine a full member of the cluster, in the place of a lost host or arbitrator.
//!
//! The machine joins with a token, gets the configuration files, and is readmitted as a voter. A host also gets a
//! replica of each resource, what its guests need, and a full resync. The command then reports whatever still prevents
//! a failover. A resource that fails a step is reported and left out, so that all others get their second copy.
//!
//! Invariant: a replica is brought up only while the remaining host serves the resource from its own disk.
//!
//! The *remaining* host is a data host that stays: this one, unless it is the new one. The *third* node is neither the
//! remaining nor the new one.

mod invitation;
mod nodes;
mod plan;
mod readiness;
mod replicas;

use serde_json::json;
use twinblk_api::{Code, ErrorReport, Problem, TaskKind, Verb, exit};

use self::invitation::Invitation;
use self::nodes::NodeRoles;
use self::plan::{Facts, Replica, Stage, Step, plan};
use crate::cli;
use crate::client::local;
use crate::context::{Context, Failure};
use crate::tasks::provision::relocation::NodePool;
use crate::tasks::provision::{answering, is_in_pool};
use crate::tasks::task::moves::between_moves;
use crate::tasks::task::{self, Executed, Intent, Task, described};
use twinblk_host::rpc;

/// Runs `node replace` as a task, so that repeating the command continues it.
pub(crate) fn replace_node(context: &Context, arguments: &cli::NodeReplace) -> Result<u8, Failure> {
    let (here, config) = (answering(context)?, context.load_config()?.config);
    let nodes = NodeRoles::new(context, &config, &here, &arguments.which)?;
    let pool_of = |pool| NodePool::new(&config, nodes.new_id, pool);
    let pool = arguments.pool.as_ref().map(pool_of).transpose()?;
    // Here and in `between_moves`, an empty resource name stands for all resources. `between_moves` runs its step while
    // the resources are not moving between the hosts, and repeats it if a move interferes.
    let intent = Intent::new(TaskKind::ReplaceNode, "").subject(nodes.new);
    task::run(context, intent, |task| {
        Replacement {
            nodes,
            task,
            pool,
            arguments,
        }
        .run()
    })
}

/// One run of the command. `pool` is `--pool`, the place for the new host's disks.
struct Replacement<'a> {
    nodes: NodeRoles<'a>,
    task: &'a Task,
    pool: Option<NodePool>,
    arguments: &'a cli::NodeReplace,
}

impl Replacement<'_> {
    /// Surveys the remaining host and the new machine. Refuses if the new one has more resources, since the user has
    /// then probably named the wrong node.
    fn facts(&self) -> Result<Facts, ErrorReport> {
        let (remaining, new) = between_moves(self.nodes.context, "", || self.nodes.survey())?;
        let facts = Facts::of(self.nodes.new, &remaining, new.as_ref());
        if let Some(new) = new.filter(|new| new.resources.len() > remaining.resources.len()) {
            let what = format!("{} is not replaced", new.node);
            let why = format!("it has resources that {} lacks", remaining.node);
            return Err(Code::LastGoodCopy.error(what, why)
                .next(format!("name the new machine: twinadm node replace {}", remaining.node))
                .next(format!("or, if those resources were removed, delete their files on {0}; then, on {0}: twinadm adjust", new.node)));
        }
        if plan(&facts).contains(&Step::SendFiles) {
            replicas::check_files(&self.nodes)?;
        }
        Ok(facts)
    }

    /// Lets the new machine join, plans and executes the other steps, and reports what still prevents a failover.
    fn run(&self) -> Result<u8, Failure> {
        let context = self.nodes.context;
        let mut facts = self.facts()?;
        self.check_pool_applies(&facts)?;
        let is_complete = self.is_complete(&facts);
        if is_complete && context.dry_run {
            return context.unchanged(&format!("{} is set up already", self.nodes.new));
        }
        context.note(json!({ "changed": !is_complete }));
        if !facts.has_joined && !context.dry_run {
            // Join first and survey again, since the other steps depend on the new machine's disks and state.
            self.execute(&facts, vec![Step::Join], &mut Vec::new())?;
            facts = self.facts()?;
        }
        // A replica is left out if the remaining host does not serve its resource from an up-to-date disk.
        let mut failed = Vec::new();
        for replica in facts
            .replicas
            .iter()
            .filter(|replica| replica.is_left_out())
        {
            context.tell_error(&self.no_source_error(&replica.name));
            failed.push(replica.name.clone());
        }
        match self.execute(&facts, plan(&facts), &mut failed)? {
            Executed::DryRun(code) if failed.is_empty() => Ok(code),
            Executed::DryRun(_) => Ok(exit::REFUSED),
            Executed::Done => between_moves(context, "", || self.conclude(&failed)),
        }
    }

    /// Whether the new machine has its vote, its data, and all that its guests need.
    fn is_complete(&self, facts: &Facts) -> bool {
        let can_start_guest = |name: &str| {
            let assessed = self.nodes.ask(self.nodes.new, rpc::assess(name));
            assessed.is_ok_and(|assessed| assessed.obstacles.is_empty())
        };
        facts.has_vote
            && facts.replicas.iter().all(|replica| {
                replica.stage == Stage::Mirrored
                    && (!replica.has_guest || can_start_guest(&replica.name))
            })
    }

    /// Refuses a `--pool` that would have no effect: all replicas are up, and none of them is there.
    fn check_pool_applies(&self, facts: &Facts) -> Result<(), ErrorReport> {
        let (new, resources) = (self.nodes.new, &self.nodes.config.resources);
        let is_up = |replica: &Replica| replica.stage >= Stage::Up;
        let all_up = !facts.replicas.is_empty() && facts.replicas.iter().all(is_up);
        let Some(pool) = self.arguments.pool.as_ref().filter(|_| all_up) else {
            return Ok(());
        };
        let (context, config) = (self.nodes.context, self.nodes.config);
        for resource in resources {
            if is_in_pool(context, config, (new, &pool.place), &resource.name, None)? {
                return Ok(());
            }
        }
        let what = format!("{new} has its replicas already");
        Err(Code::ReplicasElsewhere.error(what, "they are not in the place that --pool names"))
    }

    /// Performs the steps. If a step of one resource fails, the resource is added to `failed`, and its later steps are
    /// skipped. Any other error, and an unreachable node, ends the command.
    fn execute(
        &self,
        facts: &Facts,
        steps: Vec<Step>,
        failed: &mut Vec<String>,
    ) -> Result<Executed, Failure> {
        let context = self.nodes.context;
        let steps = described(steps, |step| self.describe(facts, step))?;
        self.task.execute(&steps, |(step, text)| {
            let resource = match step {
                Step::CreateReplica(name) | Step::PrepareGuest(name) => Some(name),
                _ => None,
            };
            if resource.is_some_and(|name| failed.contains(name)) {
                return Ok(());
            }
            text.lines().for_each(|line| context.tell(line));
            let result = match step {
                // The other steps wait until no resource is being moved. Joining does not, since it concerns none.
                Step::Join => self.carry_out(step),
                _ => between_moves(context, resource.map_or("", String::as_str), || {
                    self.carry_out(step)
                }),
            };
            match (result, resource) {
                (Err(Failure::Report(report)), Some(name)) if report.exit != exit::UNREACHABLE => {
                    context.tell_error(&report);
                    failed.push(name.clone());
                    Ok(())
                }
                (result, _) => result,
            }
        })
    }

    fn describe(&self, facts: &Facts, step: &Step) -> Result<String, Failure> {
        let NodeRoles { new, remaining, .. } = self.nodes;
        Ok(match step {
            Step::Join => Invitation::survey(&self.nodes)?.describe(&self.nodes),
            Step::SendFiles => format!("{new}: take the configuration files of {remaining}"),
            Step::CreateReplica(name) => {
                let mut lines = vec![format!("{name}: set up its replica on {new}")];
                if let Some(pool) = &self.arguments.pool {
                    lines[0] += &format!(" in {}, with new paths in its file", pool.place);
                }
                let replica = facts.replicas.iter().find(|replica| replica.name == *name);
                if self.nodes.context.dry_run && replica.is_some_and(|own| own.stage == Stage::Down)
                {
                    lines.extend(self.provide(name)?);
                }
                lines.join("\n")
            }
            Step::Readmit if facts.has_vote => String::new(),
            Step::Readmit => format!("{new}: get the vote of the old machine"),
            Step::PrepareGuest(name) => {
                format!("{name}: give {new} its guest's definition, networks and read-only files")
            }
            Step::Resync => format!("{new}: copy the data from {remaining}"),
        })
    }

    fn carry_out(&self, step: &Step) -> Result<(), Failure> {
        let nodes = &self.nodes;
        match step {
            Step::Join => Invitation::survey(nodes)?.carry_out(nodes, self.task)?,
            // `apply` on the remaining host sends its configuration files to the other nodes.
            Step::SendFiles => _ = nodes.ask(nodes.remaining, rpc::apply(None, false, false))?,
            Step::CreateReplica(name) => {
                for line in self.provide(name)? {
                    nodes.context.tell(&line);
                }
                let resource = name.clone();
                nodes.ask(nodes.new, rpc::verb(Verb::Up { resource }))?;
            }
            Step::Readmit => {
                // A resource's Primary readmits a voter for it. When the arbitrator is replaced, both hosts may serve
                // resources, so both are asked.
                let other_host = nodes.third.filter(|_| !nodes.new_id.is_data());
                for host in [nodes.remaining].into_iter().chain(other_host) {
                    let voter = nodes.new.to_owned();
                    match nodes.ask(host, rpc::verb(Verb::VoterReadmit { voter })) {
                        // Some resource has no Primary. The node has got its vote on all others, so go on.
                        Err(report) if report.id == Code::NobodyServes => {
                            nodes.context.tell_error(&report)
                        }
                        Ok(done) if done.changed => nodes.context.note(json!({ "changed": true })),
                        readmitted => drop(readmitted?),
                    }
                }
            }
            Step::PrepareGuest(name) => readiness::prepare_guest(nodes, name)?,
            Step::Resync => replicas::wait_for_resync(nodes)?,
        }
        Ok(())
    }

    /// Has the new host create the disks and metadata of the resource `name`, and returns the steps of that.
    fn provide(&self, name: &str) -> Result<Vec<String>, Failure> {
        // Check the source again, since earlier steps may have taken long.
        let remaining = self.nodes.status(self.nodes.remaining)?;
        let source = remaining
            .resource(name)
            .ok_or_else(|| local::no_such_resource(name))?;
        if !plan::is_source(&remaining.node, source) {
            return Err(self.no_source_error(name).into());
        }
        replicas::provide(&self.nodes, source, self.pool.as_ref(), self.arguments)
    }

    /// The error for a resource that the remaining host does not serve from an up-to-date disk.
    fn no_source_error(&self, name: &str) -> ErrorReport {
        let NodeRoles { new, remaining, .. } = self.nodes;
        let why = format!(
            "{remaining} does not serve it from an up-to-date disk, so {new} may have its newest data"
        );
        Code::LastGoodCopy.error(format!("{name} is left out"), why)
            .next(format!("on {remaining}: twinadm up {name} && twinadm primary {name}"))
            .next(format!("if that is refused, and the disks of {new} have survived, on {new}: twinadm up {name} && twinadm why {name}"))
    }

    /// Fails with a list of whatever still prevents a failover to the new machine; otherwise prints the success.
    fn conclude(&self, failed: &[String]) -> Result<u8, Failure> {
        let NodeRoles { context, new, .. } = self.nodes;
        let mut gaps = readiness::gaps(&self.nodes, failed)?;
        if !failed.is_empty() {
            let what = format!("it is not set up for {}", failed.join(", "));
            gaps.push(Problem::new(Code::NotProtected, what).steps(["follow the errors above"]));
        }
        if !gaps.is_empty() {
            let why: Vec<_> = gaps.iter().map(|gap| gap.what.as_str()).collect();
            let report = Code::NotProtected.error(
                format!("{new} has joined, but not everything can fail over"),
                why.join("; "),
            );
            return Err(report
                .steps(gaps.iter().filter_map(|gap| gap.next.first()))
                .next(format!("then: {}", self.arguments.command_line()))
                .into());
        }
        // Secrets and a mail server do not come with the files, and nobody is notified of their absence.
        let problems = self.nodes.status(new)?.problems();
        for problem in problems
            .iter()
            .filter(|own| own.is(Code::NotificationFailed))
        {
            context.tell(&format!(
                "warning: {}; {}",
                problem.what,
                problem.next.join("; ")
            ));
        }
        let text = match self.nodes.new_id.is_data() {
            true => format!("{new} votes, is in sync, and can take over"),
            false => format!("{new} votes"),
        };
        let resources = self.nodes.status(self.nodes.remaining)?.resources;
        let names = Vec::from_iter(resources.iter().map(|own| &own.name));
        context.tell_as(json!({ "node": new, "protected": names }), &text)
    }
}
