//! `twinadm verify`: starts an online comparison of a resource's two replicas, as in DRBD. The daemons do the work.
//! With `--wait` this command polls the Primary's status until the comparison has ended, and reports the ranges that
//! differ.

use replicator::types::{ReplicationState, Role};
use twinblk_api::{
    Code, ErrorReport, LastVerify, PeerVolumeStatus, ResourceStatus, VERIFY_DONE, Verb, exit,
};
use twinblk_host::wait::{FOREVER, Wait};

use crate::cli;
use crate::client::orders;
use crate::context::{Context, Failure};
use twinblk_api::text::size;

/// Starts or stops the verify; with `--wait` waits for each resource in turn.
///
/// # Errors
/// If the daemon cannot be reached, a selector fits nothing, or the replicas differ.
pub(crate) fn verify(context: &Context, arguments: &cli::Verify) -> Result<u8, Failure> {
    let start_code = orders::give(context, &arguments.resources, |resource, _| Verb::Verify {
        resource,
        repair: arguments.repair,
        stop: arguments.stop,
        keep: arguments.keep.clone(),
    })?;
    if !arguments.wait || context.dry_run || start_code != exit::OK {
        return Ok(start_code);
    }
    let mut code = exit::OK;
    for name in orders::names(context, &arguments.resources)? {
        let told = wait(context, &name).map(|result| context.tell_result(&result));
        code = orders::after(
            context,
            code,
            told.map(|()| exit::OK).map_err(Failure::from),
        )?;
    }
    context.note(serde_json::json!({ "equal": code == exit::OK }));
    Ok(code)
}

/// Polls until the verify of resource `name` has ended, following the Primary if that is the other node.
fn wait(context: &Context, name: &str) -> Result<String, ErrorReport> {
    let mut wait = Wait::new(context.timeout.unwrap_or(FOREVER));
    let mut context = context.clone();
    loop {
        let resource = &orders::status_of(&context, name)?;
        // Only the Primary knows what was found.
        if let Some(primary) = primary_elsewhere(resource) {
            context.node = Some(primary);
        } else if resource.role != Some(Role::Primary) {
            return Err(unfinished(name, "no node is Primary any more"));
        } else if let Some(ended) = ended(resource) {
            return conclude(name, &ended);
        }
        if wait.pause().is_err() {
            let what = format!("{name} is still being compared");
            let why = "the time of --timeout is over; the verify continues";
            return Err(Code::TimedOut.error(what, why));
        }
    }
}

fn primary_elsewhere(resource: &ResourceStatus) -> Option<String> {
    let mut peers = resource.peers.iter();
    let peer = peers.find(|peer| peer.role == Role::Primary)?;
    (resource.role != Some(Role::Primary)).then(|| peer.node.clone())
}

/// The result for each volume number; `None` while the verify runs.
fn ended(resource: &ResourceStatus) -> Option<Vec<(u16, LastVerify)>> {
    let volumes: Vec<&PeerVolumeStatus> = resource.peer_volumes().collect();
    let runs = |volume: &&PeerVolumeStatus| {
        volume.verify.is_some() || volume.replication == ReplicationState::VerifyS
    };
    if volumes.iter().any(runs) {
        return None;
    }
    Some(
        volumes
            .iter()
            .filter_map(|volume| Some((volume.volume, volume.last_verify.clone()?)))
            .collect(),
    )
}

/// The result of an ended verify, in words. Fails if it was interrupted, or if differences remain unrepaired.
fn conclude(name: &str, found: &[(u16, LastVerify)]) -> Result<String, ErrorReport> {
    let Some((_, first)) = found.first() else {
        return Err(unfinished(name, "the daemon knows of no verify"));
    };
    let why = first.why.as_deref().unwrap_or("it is not known why");
    if why != VERIFY_DONE {
        return Err(unfinished(name, why));
    }
    let compared = size(sum(found, |result| result.checked_bytes));
    if sum(found, LastVerify::unrepaired_bytes) > 0 {
        let what = format!("the replicas of {name} differ");
        let report = Code::ReplicasDiffer.error(what, difference(found));
        return Err(report.next(format!(
            "find out which copy is good; if it is that of the Primary, NODE: twinadm verify {name} --repair --keep \
             NODE"
        )));
    }
    let repaired = match sum(found, |result| result.repaired_bytes) {
        0 => "nothing differs".to_owned(),
        bytes => format!("{} differed and were repaired", size(bytes)),
    };
    Ok(format!("{name}: {compared} compared, {repaired}"))
}

/// The sum over all volumes of the resource, which are compared as one.
fn sum(found: &[(u16, LastVerify)], of: impl Fn(&LastVerify) -> u64) -> u64 {
    found.iter().map(|(_, result)| of(result)).sum()
}

/// How much differs, and where.
fn difference(found: &[(u16, LastVerify)]) -> String {
    let place = |(volume, result): &(u16, LastVerify)| {
        let of_volume = match volume {
            0 => String::new(),
            volume => format!(" of volume {volume}"),
        };
        let ranges = result.ranges.iter();
        let ranges = ranges.map(move |range| {
            let len = size(range.len_bytes);
            format!("{len} at {}{of_volume}", range.offset_bytes)
        });
        ranges.collect::<Vec<_>>()
    };
    let mut places: Vec<String> = found.iter().flat_map(place).collect();
    let listed_bytes = sum(found, |result| {
        result.ranges.iter().map(|range| range.len_bytes).sum()
    });
    let differing = sum(found, |result| result.differing_bytes);
    if listed_bytes < differing {
        places.push("and more".to_owned());
    }
    let unreadable = match sum(found, |result| result.unreadable_bytes) {
        0 => String::new(),
        bytes => format!(", {} could not be read", size(bytes)),
    };
    format!(
        "{} of {} differ{unreadable}: {}",
        size(differing),
        size(sum(found, |result| result.checked_bytes)),
        places.join(", ")
    )
}

fn unfinished(name: &str, why: &str) -> ErrorReport {
    let what = format!("the verify of {name} did not finish");
    Code::VerifyUnfinished
        .error(what, why)
        .next(format!("twinadm verify {name}, once both are up to date"))
}

#[cfg(test)]
mod tests {
    use twinblk_api::ByteSpan;

    use super::*;

    /// The daemon reports the sums with the first volume, and the places with the volume that they are in.
    #[test]
    fn what_differs_is_told_of_all_volumes_with_its_place() {
        let place = |offset_bytes| ByteSpan {
            offset_bytes,
            len_bytes: 4096,
        };
        let first = LastVerify {
            checked_bytes: 8 << 20,
            differing_bytes: 12_288,
            ranges: vec![place(0)],
            ..LastVerify::default()
        };
        let log = LastVerify {
            ranges: vec![place(4096)],
            ..LastVerify::default()
        };
        assert_eq!(
            difference(&[(0, first), (3, log)]),
            "12.0 KiB of 8.0 MiB differ: 4.0 KiB at 0, 4.0 KiB at 4096 of volume 3, and more"
        );
    }
}
