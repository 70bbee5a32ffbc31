//! Stores the result of `twinadm qualify`, and loads it for `--last`.
//!
//! Each host keeps the results of the runs that were started on it, so `--last` asks both and merges them. A failure or
//! warning of an earlier run stays in the result until its stage has run again.

use std::{fs, io};

use twinblk_api::Code;

use super::hosts::ClusterUnderTest;
use super::outcome::Qualification;
use super::probe::Probe;
use super::run::describe;
use super::{earlier, scratch};
use crate::context::{Context, Failure};

const FILE: &str = "last.json";

pub(super) fn store(context: &Context, result: &Qualification) -> Result<(), Failure> {
    // A damaged file must not keep every later result from being stored.
    let merged = match stored_here(context) {
        Ok(Some(older)) => earlier::with_older(result.clone(), older.judged()),
        Ok(None) | Err(_) => result.clone(),
    };
    scratch::store(context, FILE, &merged)
}

pub(super) fn stored_here(context: &Context) -> Result<Option<Qualification>, Failure> {
    let path = scratch::qualify_dir(context)?.join(FILE);
    let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map_err(|error| scratch::unusable(&path, &error)),
    }
}

/// Merges the stored results of both hosts. Of the stages from earlier runs, only those with a failure or warning are
/// kept. If the peer does not answer, this host's result is used alone, with a note.
pub(super) fn newest(
    context: &Context,
    hosts: &ClusterUnderTest,
) -> Result<Qualification, Failure> {
    let own = stored_here(context)?;
    let (theirs, why) = match hosts.ask::<Option<Qualification>>(&hosts.peer, Probe::LastResult) {
        Ok(theirs) => (
            theirs,
            "it has not run to its end on either host".to_owned(),
        ),
        Err(failure) => {
            let why = format!(
                "{} may have a newer one: {}",
                hosts.peer,
                describe(&failure)
            );
            if own.is_some() {
                context.tell(&why);
            }
            (None, why)
        }
    };
    let both = own.into_iter().chain(theirs).map(Qualification::judged);
    let what = "there is no result of qualify";
    both.reduce(earlier::merged)
        .map(earlier::with_open_findings)
        .ok_or_else(|| Code::NoQualification.error(what, why).into())
}
