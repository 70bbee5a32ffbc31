//! The requests ("probes") by which `twinadm qualify` runs a piece of its test on a certain host, and their dispatch.
//!
//! A probe for the other host travels as opaque JSON through the daemons, to a `twinadm worker` process there.
//!
//! Invariant: a probe names no command and no existing file. A stage's probe that writes is answered only while this
//! host has a claim, which is the file that proves that `qualify` itself has created the test resource.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use twinblk_api::{Code, ErrorReport, TaskRequest, exit};

use super::scratch::{self, NAME};
use super::{failures, guest, hardware, hosts, last, power_cut, readiness, speed};
use crate::client;
use crate::context::{Context, Failure};
use twinblk_host::rpc;

/// A request from the process that runs the test to one host. The first four variants belong to the stages of the same
/// name, and `Scratch` prepares or deletes that host's part of the test resource. The others ask for the host's
/// hardware, the findings of `twinadm doctor`, its stored result, and its daemon's state directory.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Probe {
    Speed(speed::Probe),
    Guest(guest::Probe),
    Failures(failures::Probe),
    PowerCut(power_cut::Probe),
    Scratch(scratch::Probe),
    Hardware,
    Doctor,
    LastResult,
    StateDirectory,
}

/// Carries out a probe in this process.
pub(super) fn answer(context: &Context, probe: Probe) -> Result<Value, Failure> {
    // A probe that writes holds a shared lock on the claim, so that the cleanup waits for it even if its requester has
    // gone. The probes of a power cut only read, and must work on a host whose disk has lost the claim in the cut.
    let _claim = match probe {
        Probe::Speed(_) | Probe::Guest(_) | Probe::Failures(_) => {
            Some(scratch::use_claim(context)?)
        }
        _ => None,
    };
    match probe {
        Probe::Speed(speed::Probe::Disk(loads)) => to_value(&speed::measure_here(context, loads)?),
        Probe::Guest(probe) => guest::answer(context, probe),
        Probe::Failures(failures::Probe::Leases) => to_value(&failures::observe(context)?),
        Probe::PowerCut(probe) => power_cut::answer(context, probe),
        Probe::Scratch(probe) => scratch::answer(context, probe),
        Probe::Hardware => to_value(&hardware::here(context, NAME)),
        Probe::Doctor => to_value(&readiness::doctor_here(context)?),
        Probe::LastResult => to_value(&last::stored_here(context)?),
        Probe::StateDirectory => to_value(&scratch::state_directory(context)?),
    }
}

/// Has the worker of the node of `context` carry out a probe.
pub(super) fn send(
    context: &Context,
    probe: &Probe,
    timeout: Duration,
) -> Result<Value, ErrorReport> {
    let payload = serde_json::to_string(probe).map_err(|error| misunderstood(&error))?;
    let request = rpc::command_output(TaskRequest::Probe { payload });
    let host = context.node.as_deref().unwrap_or("this host");
    let output = client::query(context, request.with_time(Some(timeout)))?;
    serde_json::from_str::<Result<Value, ErrorReport>>(&output.stdout).unwrap_or_else(|_| {
        let what = format!("twinadm on {host} has given no answer");
        let why = output.stderr.lines().next().unwrap_or("it printed nothing");
        Err(Code::PartFailed.error(what, why))
    })
}

/// Answers a probe in the worker process. Its result, also an error, is printed as JSON for [`send`].
pub(crate) fn serve(context: &Context, payload: &str, state_dir: PathBuf) -> Result<u8, Failure> {
    scratch::note_state_directory(state_dir);
    let probe = serde_json::from_str(payload).map_err(|error| misunderstood(&error).into());
    let answer = probe
        .and_then(|probe| answer(&hosts::quiet(context), probe))
        .map_err(|failure| match failure {
            Failure::Report(report) => *report,
            Failure::Told(_) | Failure::ReaderGone => {
                let what = format!("a step has failed on {}", context.local_node());
                Code::PartFailed.error(what, "twinadm check there may say why")
            }
        });
    context.put_json(&answer, true).map(|()| exit::OK)
}

pub(super) fn to_value(answer: &impl Serialize) -> Result<Value, Failure> {
    serde_json::to_value(answer).map_err(|error| misunderstood(&error).into())
}

pub(super) fn misunderstood(error: &serde_json::Error) -> ErrorReport {
    let what = "a message between the parts of qualify is not understood";
    Code::CannotQualify
        .error(what, error.to_string())
        .next("install the same version of twinblk on both hosts")
}
