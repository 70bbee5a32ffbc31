//! `twinadm qualify`: the acceptance test of a cluster on its own hardware (docs/qualifying.md). It works on a
//! temporary "scratch" resource with a tiny test guest.
//!
//! ```text
//! plan ─▶ confirmation ─▶ readiness ─▶ scratch resource ─▶ speed ─▶ guest ─▶ failures ─▶ cleanup ─▶ result
//! ```
//!
//! The run is one task, that is, a command with a durable record in the daemons. It excludes only another run, so the
//! commands that it starts are tasks of their own. Before it creates anything, it registers an undo action in its
//! record: if the process dies, the daemon repeats [`recover`] until both hosts are clean.

mod child;
mod cleanup;
mod earlier;
mod failures;
mod guest;
mod hardware;
mod hosts;
mod html;
mod key_figures;
mod last;
mod obstacles;
pub(crate) mod outcome;
mod plan;
mod power_cut;
mod probe;
mod readiness;
mod run;
mod schedule;
mod scratch;
mod session;
mod speed;
mod text;

use std::path::Path;

use twinblk_api::{Code, ErrorReport, TaskKind, exit};

pub(crate) use self::cleanup::recover;
use self::hosts::ClusterUnderTest;
use self::outcome::{Qualification, Verdict};
use self::plan::Plan;
pub(crate) use self::probe::serve;
use self::run::Run;
pub(crate) use self::scratch::delay_cleanup;
use self::session::Session;
use crate::cli;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure, Output, interrupt};
use crate::tasks::task::{self, Intent};

/// Runs the command: shows the stored result for `--last`, prints the plan for a dry run, or else runs the test.
pub(crate) fn qualify(context: &Context, arguments: &cli::Qualify) -> Result<u8, Failure> {
    let hosts = ClusterUnderTest::of(context)?;
    if !arguments.last {
        hosts.check_node_option(context)?;
    }
    let context = &context.here();
    let page = arguments.report.as_deref().filter(|_| !context.dry_run);
    page.map(html::check_writable).transpose()?;
    if arguments.last {
        let result = last::newest(context, &hosts)?;
        return show(context, page, &result);
    }
    let plan = Plan::new(context, &hosts, arguments)?;
    if context.dry_run {
        return put_plan(context, &plan.steps);
    }
    confirm(context, &plan)?;
    let intent = Intent::new(TaskKind::Qualify, scratch::NAME);
    task::run(context, intent, |task| {
        // The session handles the first Ctrl-C itself, so that it still cleans up. An interrupted run stores no result.
        let session = || Session::new(Run::new(context, &hosts, task, &plan)).run();
        let (result, is_interrupted) = interrupt::left_to_child(session);
        if is_interrupted {
            return Err(Failure::Told(exit::INTERRUPTED));
        }
        if let Err(failure) = last::store(context, &result) {
            let why = run::describe(&failure);
            let what = "the result is not kept for --last";
            context.tell_warning(&Code::DirectoryUnusable.error(what, why));
        }
        tell_earlier_findings(context, &hosts);
        context.tell("");
        show(context, page, &result)
    })
}

/// Names the stages that failed or warned in an earlier run, and have not run again since.
fn tell_earlier_findings(context: &Context, hosts: &ClusterUnderTest) {
    let open = last::newest(context, hosts).map_or(Vec::new(), |all| earlier::names(&all));
    if !open.is_empty() {
        context.tell(&format!(
            "the findings of an earlier run still stand in {}: twinadm qualify --last",
            open.join(", ")
        ));
    }
}

fn confirm(context: &Context, plan: &Plan) -> Result<(), ErrorReport> {
    if !plan.needs_scratch() {
        return Ok(());
    }
    context.tell(&format!("qualify will:\n  {}", plan.steps.join("\n  ")));
    if context.agrees("begin") {
        return Ok(());
    }
    let what = "qualify does not begin until you confirm it";
    let why = "it loads the disks and the network of both hosts";
    Err(Code::NeedsYes
        .error(what, why)
        .next("run the command again with --yes"))
}

/// Prints the result as text or JSON, and writes the HTML report to `page` (`--report`). Either is done even if the
/// other fails. Returns the exit code for the verdict.
fn show(context: &Context, page: Option<&Path>, result: &Qualification) -> Result<u8, Failure> {
    let printed = match context.output {
        Output::Plain => {
            context.put_styled(&text::whole(result, context.verbose > 0, context.color))
        }
        Output::Json => context.put_json(result, false),
    };
    let written = page.map_or(Ok(()), |path| html::write(context, path, result));
    match written.and(printed) {
        // The exit code is the verdict, whether or not anybody reads the rest.
        Ok(()) | Err(Failure::ReaderGone) => Ok(exit_of(result)?),
        Err(failure) => Err(failure),
    }
}

fn exit_of(result: &Qualification) -> Result<u8, ErrorReport> {
    let (code, ending) = match result.verdict {
        Verdict::Passed | Verdict::Warning => return Ok(exit::OK),
        Verdict::Skipped => (Code::QualificationIncomplete, "the run is incomplete"),
        Verdict::Failed => (Code::NotQualified, "it has failed"),
    };
    let stages = (result.stages.iter()).filter(|stage| stage.verdict == result.verdict);
    let names = Vec::from_iter(stages.map(|stage| stage.name.word()));
    let why = format!("{ending} in: {}", names.join(", "));
    Err(code.error("the cluster is not qualified", why))
}
