//! Plans a run of `twinadm qualify` before the administrator confirms it: which stages run or are skipped, and in which
//! pools (directories or volume groups) the scratch resource, its temporary test resource, is created. Also makes the
//! refusals that are known in advance. Changes nothing.

use twinblk_api::Code;
use twinblk_api::text::{quoted, size};

use super::cleanup::scratch_resource;
use super::hosts::{ClusterUnderTest, has_id, is_outage};
use super::outcome::{Check, StageName};
use super::probe::Probe;
use super::scratch::{self, BYTES, NAME, Presence};
use super::{failures, guest, obstacles, power_cut};
use crate::cli::{self, Pool, QualifyStage};
use crate::context::{Context, Failure};
use crate::tasks::provision::{check_pool_nodes, check_thin_resource, place_named_for, pool_text};

/// The beginning of each command line with which a check advises another run.
pub(super) const COMMAND: &str = "twinadm qualify";

/// What a run will do, as the administrator confirms it.
pub(super) struct Plan {
    /// The requested stages in order, without the cleanup.
    pub(super) stages: Vec<StageName>,
    /// The stages that cannot run, each with the reasons.
    skipped: Vec<(StageName, Vec<Check>)>,
    /// [`COMMAND`] with the pools that were named.
    pub(super) command: String,
    /// Whether `--disturb` allows checks that pause or reboot other guests.
    pub(super) may_disturb: bool,
    /// The host that `--power-cut` names.
    pub(super) power_cut: Option<String>,
    pub(super) site: Site,
    /// What is announced, and printed for `-n`.
    pub(super) steps: Vec<String>,
}

/// Where the scratch resource goes.
pub(super) enum Site {
    /// No stage that will run needs a scratch resource.
    Unneeded,
    Found {
        /// The pool on this host, and the pool on the peer.
        pools: [String; 2],
        /// An earlier run has left its scratch resource, or its claim on the name, on at least one host.
        has_remains: bool,
    },
    /// A host does not answer. The run still checks the nodes that do, and reports this failure.
    Unreachable(Failure),
}

impl Plan {
    pub(super) fn new(
        context: &Context,
        hosts: &ClusterUnderTest,
        arguments: &cli::Qualify,
    ) -> Result<Self, Failure> {
        if let Some(host) = &arguments.power_cut {
            power_cut::check(hosts, host)?;
        }
        let mut plan = Self {
            stages: stages(arguments),
            skipped: Vec::new(),
            command: command_with(&arguments.pools),
            may_disturb: arguments.disturb,
            power_cut: arguments.power_cut.clone(),
            site: Site::Unneeded,
            steps: Vec::new(),
        };
        match plan.survey(hosts, &arguments.pools) {
            Err(failure) if is_outage(&failure) && !context.dry_run => {
                plan.site = Site::Unreachable(failure);
                plan.steps = vec!["check the nodes that answer, and skip the rest".to_owned()];
            }
            surveyed => surveyed?,
        }
        Ok(plan)
    }

    /// Asks both hosts, and fills in the skipped stages, the site, and the announced steps.
    fn survey(&mut self, hosts: &ClusterUnderTest, pools: &[Pool]) -> Result<(), Failure> {
        if self.needs_scratch() {
            let statuses = hosts.statuses()?;
            for &stage in &self.stages {
                let found = obstacles::of(stage, hosts, &statuses, self.may_disturb);
                self.skipped
                    .extend((!found.is_empty()).then_some((stage, found)));
            }
        }
        // Check again, since all stages that need the scratch resource may have been skipped.
        if self.needs_scratch() {
            self.site = find_site(hosts, pools)?;
        }
        self.steps = self.announcement(hosts)?;
        Ok(())
    }

    pub(super) fn obstacles_of(&self, stage: StageName) -> Option<&[Check]> {
        let found = self.skipped.iter().find(|(name, _)| *name == stage);
        found.map(|(_, checks)| checks.as_slice())
    }

    pub(super) fn runs(&self, stage: StageName) -> bool {
        self.stages.contains(&stage) && self.obstacles_of(stage).is_none()
    }

    pub(super) fn needs_scratch(&self) -> bool {
        self.stages
            .iter()
            .any(|&stage| stage != StageName::Readiness && self.runs(stage))
    }

    /// One line for each thing that the run will do or skip.
    fn announcement(&self, hosts: &ClusterUnderTest) -> Result<Vec<String>, Failure> {
        let [node, peer] = hosts.both();
        let mut steps = Vec::new();
        if let Site::Found { pools, has_remains } = &self.site {
            steps.extend(has_remains.then(|| "remove what an earlier run has left".to_owned()));
            let ([own, theirs], size) = (pools, size(BYTES));
            steps.push(format!(
                "create the scratch resource {NAME} of {size}, in {own} on {node} and {theirs} on {peer}"
            ));
        }
        for stage in &self.stages {
            if let Some(checks) = self.obstacles_of(*stage) {
                let why =
                    Vec::from_iter(checks.iter().map(|check| check.message.as_str())).join("; ");
                steps.push(format!(
                    "skip the stage {}, and so end as incomplete: {why}",
                    stage.word()
                ));
                continue;
            }
            let load = match (stage, &self.power_cut) {
                (StageName::PowerCut, Some(host)) => power_cut::announcement(node, host),
                (StageName::Speed, _) => {
                    "load the network and the disks fully for about a minute; other guests' I/O is slower meanwhile"
                        .to_owned()
                }
                (StageName::Guest, _) => guest::announcement(hosts, self.may_disturb)?,
                (StageName::Failures, _) => failures::announcement(hosts, self.may_disturb)?,
                _ => "run doctor on both hosts".to_owned(),
            };
            steps.push(format!("{}: {load}", stage.word()));
        }
        let removal = || "remove the scratch resource, its disks and its guest".to_owned();
        steps.extend(self.needs_scratch().then(removal));
        Ok(steps)
    }
}

fn command_with(pools: &[Pool]) -> String {
    pools.iter().fold(COMMAND.to_owned(), |command, pool| {
        format!("{command} --pool {}", quoted(&pool_text(pool)))
    })
}

/// The requested stages in their fixed order, whatever the order in `--only` is.
fn stages(arguments: &cli::Qualify) -> Vec<StageName> {
    if arguments.power_cut.is_some() {
        return vec![StageName::Readiness, StageName::PowerCut];
    }
    let all = [
        (QualifyStage::Readiness, StageName::Readiness),
        (QualifyStage::Speed, StageName::Speed),
        (QualifyStage::Guest, StageName::Guest),
        (QualifyStage::Failures, StageName::Failures),
    ];
    let is_wanted = |flag| arguments.only.is_empty() || arguments.only.contains(&flag);
    let wanted = all.into_iter().filter(|(flag, _)| is_wanted(*flag));
    wanted.map(|(_, stage)| stage).collect()
}

/// Chooses each host's pool, and checks that the scratch resource can be created there. Refuses if somebody else's
/// resource has its name.
fn find_site(hosts: &ClusterUnderTest, named: &[Pool]) -> Result<Site, Failure> {
    let here = hosts.on(&hosts.node);
    check_pool_nodes(&here.load_config()?.config, named)?;
    let mut has_remains = false;
    for node in hosts.both() {
        match hosts.ask(node, Probe::Scratch(scratch::Probe::Survey))? {
            // A claim is the file by which a host records that `qualify` owns the name and the disks. `Busy` means that
            // a process still works under that claim, and `Foreign` that a user's resource has the name.
            Presence::Nothing => {}
            Presence::Claimed | Presence::Busy => has_remains = true,
            Presence::Foreign => return Err(scratch::name_taken(node).into()),
        }
    }
    let [own, theirs] = hosts.both().map(|node| pool_on(hosts, node, named));
    let pools = [own?, theirs?];
    // The remains of an earlier run would fail this check. They are removed only after the confirmation.
    if !has_remains {
        check_thin_resource(&here, &scratch_resource(hosts, &pools)).map_err(with_other_pool)?;
    }
    Ok(Site::Found { pools, has_remains })
}

/// The pool for `node`: the one that `--pool` names for it, or else one named for all hosts, or else its default.
fn pool_on(hosts: &ClusterUnderTest, node: &str, named: &[Pool]) -> Result<String, Failure> {
    if let Some(place) = place_named_for(named, node) {
        return Ok(place.to_owned());
    }
    let pool: Option<String> = hosts.ask(node, Probe::Scratch(scratch::Probe::DefaultPool))?;
    pool.ok_or_else(|| {
        let what = format!("it is not known where to create the scratch resource on {node}");
        let why = "it has no resource in a pool yet, and not exactly one volume group";
        let next = "name the place of your guests' disks: --pool vg0, or --pool /srv/images";
        let report = Code::MissingKey.error(what, why);
        report.next(next).into()
    })
}

/// Replaces the advice of `create`, which names arguments that `qualify` does not have.
fn with_other_pool(mut failure: Failure) -> Failure {
    if has_id(&failure, &[Code::NoRoom, Code::DiskExists])
        && let Failure::Report(report) = &mut failure
    {
        let next = format!("make room for {NAME} there, or name another place with --pool");
        report.next = vec![next];
    }
    failure
}
