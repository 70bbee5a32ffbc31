//! The result of the last run. The host on which it ran keeps it, and `--last` asks both.

use std::{fs, io};

use replicator::admin::{Code, ErrorReport};

use super::hosts::Hosts;
use super::outcome::Qualification;
use super::probe::Probe;
use super::run::describe;
use super::scratch;
use crate::context::{Context, Failure};

const FILE: &str = "last.json";

pub(super) fn store(context: &Context, result: &Qualification) -> Result<(), Failure> {
    scratch::store(context, FILE, result)
}

pub(super) fn stored_here(context: &Context) -> Result<Option<Qualification>, Failure> {
    let path = scratch::home(context)?.join(FILE);
    let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map_err(|error| scratch::unusable(&path, &error)),
    }
}

pub(super) fn newest(context: &Context, hosts: &Hosts) -> Result<Qualification, Failure> {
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
    let newest = (own.into_iter().chain(theirs)).max_by_key(|it| it.started_unix_millis);
    let what = "there is no result of qualify";
    newest
        .map(Qualification::judged)
        .ok_or_else(|| ErrorReport::new(Code::NoQualification, what, why).into())
}
