//! `twinadm split-brain show` and `resolve`, for a resource whose two replicas have diverged, as after a forced
//! promotion or writes to a backing disk that bypassed twinblk.
//!
//! `show` fetches the status of both *sides* (nodes), and prints how much each has written that the other may lack.
//! `resolve --keep NODE` has the other side discard its data by an `invalidate`, and reconnects both. The daemon's own
//! checks of `invalidate` apply, including the typed confirmation of the loss. A *view* is the numbered record of a
//! resource's Primary and in-sync replicas.

use std::fmt::Write;

use serde_json::{Value, json};
use twinblk_api::{Code, DiskFault, ErrorCause, ErrorReport, ResourceStatus, Verb, exit};

use crate::cli;
use crate::client::orders::{only_resource, send_order, snapshot};
use crate::context::{Context, Failure};
use twinblk_api::text::size;
use twinblk_host::wait::{Timeout, Wait};

/// What a node reports about the resource, or why it does not.
struct Side {
    node: String,
    status: Result<ResourceStatus, ErrorReport>,
}

impl Side {
    /// Bytes that this side wrote and the other one never acknowledged, as far as this side knows; `None` if
    /// it does not.
    fn marked_bytes(&self) -> Option<u64> {
        let status = self.status.as_ref().ok()?;
        status
            .peer_volumes()
            .map(|volume| volume.out_of_sync_bytes)
            .try_fold(0_u64, |sum, bytes| Some(sum.saturating_add(bytes?)))
    }

    fn is_primary(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.is_primary())
    }

    /// Whether this side knows of a split brain: it has refused its peer's data as diverged, or has found writes to its
    /// backing disk that bypassed twinblk.
    fn is_diverged(&self) -> bool {
        let has_outside_writes = |status: &ResourceStatus| {
            (status.volumes.iter())
                .any(|volume| volume.disk_fault == Some(DiskFault::OutsideWrites))
        };
        self.status.as_ref().is_ok_and(|status| {
            status.problem == Some(Code::Diverged)
                || has_outside_writes(status)
                || status.peers.iter().any(|peer| peer.diverged)
        })
    }
}

/// Both sides, beginning with the node that was asked.
fn sides(context: &Context, name: &str) -> Result<Vec<Side>, Failure> {
    let own = snapshot(context, Some(name))?;
    let resource = only_resource(&own)?;
    let peers = resource.peers.iter().map(|peer| {
        let status = snapshot(&context.at(&peer.node), Some(name));
        (
            peer.node.clone(),
            status.and_then(|status| only_resource(&status).cloned()),
        )
    });
    let all = [(own.node.clone(), Ok(resource.clone()))]
        .into_iter()
        .chain(peers);
    Ok(all.map(|(node, status)| Side { node, status }).collect())
}

/// `split-brain show`.
///
/// # Errors
/// If the daemon cannot be reached or there is no such resource.
pub(crate) fn show(context: &Context, arguments: &cli::OneResource) -> Result<u8, Failure> {
    let name = &arguments.resource;
    let sides = sides(context, name)?;
    context.put_as(&document(name, &sides), &text(name, &sides))
}

fn diverged(sides: &[Side]) -> bool {
    sides.iter().any(Side::is_diverged)
}

fn text(name: &str, sides: &[Side]) -> String {
    let is_diverged = diverged(sides);
    let what = match is_diverged {
        true => "the two replicas have different histories; neither is overwritten",
        false => "the two replicas are not known to have different histories",
    };
    let mut text = format!("{name}: {what}\n");
    for side in sides {
        let lines = match &side.status {
            Err(report) => format!("  {} does not answer: {}\n", side.node, report.what),
            Ok(status) => side_text(side, status),
        };
        text += &lines;
    }
    if is_diverged {
        text += &ways_out(name, sides);
    }
    text
}

/// What a side holds, and what only it has.
fn side_text(side: &Side, status: &ResourceStatus) -> String {
    let disk = status.volumes.first().and_then(|volume| volume.disk);
    let state = format!(
        "  {} role:{} disk:{} view:{}{}",
        side.node,
        word(status.role.as_ref()),
        word(disk.as_ref()),
        word(status.view.as_ref()),
        if status.forced && side.is_primary() {
            " forced:yes"
        } else {
            ""
        }
    );
    let other = status.peers.first().map_or("the other", |peer| &peer.node);
    let wrote = match side.marked_bytes() {
        Some(0) => format!("wrote nothing that {other} is known to lack"),
        Some(bytes) => format!("wrote {} that {other} may lack", size(bytes)),
        None => format!("it is not known how much it wrote that {other} may lack"),
    };
    format!("{state}\n    {wrote}\n")
}

/// The commands that end the state, for each side that could be kept.
fn ways_out(name: &str, sides: &[Side]) -> String {
    let mut text = String::new();
    let mut statuses = sides.iter().flat_map(|side| &side.status);
    if let Some(removed) = statuses.find(|status| status.removed) {
        // This is no split brain: the resource was removed while one node was away, and that node still has the old
        // data. Its own status says what to do.
        let lines = removed.status.iter().chain(&removed.action);
        return lines.map(|line| line.clone() + "\n").collect();
    }
    for keep in sides {
        let resolve = format!("twinadm split-brain resolve {name} --keep {}", keep.node);
        let first = match sides.iter().find(|side| side.is_primary()) {
            Some(primary) if primary.node != keep.node => format!(
                "twinadm secondary {name} --node {}, then twinadm primary {name} --force --node {}, \
                 then ",
                primary.node, keep.node
            ),
            Some(_) => String::new(),
            None => format!("twinadm primary {name} --force --node {}, then ", keep.node),
        };
        writeln!(text, "keep {}: {first}{resolve}", keep.node).unwrap_or(());
    }
    text
}

fn word(state: Option<&impl ToString>) -> String {
    state.map_or("none".to_owned(), ToString::to_string)
}

fn document(name: &str, sides: &[Side]) -> Value {
    let of = |side: &Side| {
        let status = side.status.as_ref().ok();
        json!({
            "node": side.node,
            "reachable": status.is_some(),
            "role": status.and_then(|status| status.role).map(|role| role.to_string()),
            "view": status.and_then(|status| status.view),
            "forced": status.map(|status| status.forced),
            "marked_bytes": side.marked_bytes(),
        })
    };
    json!({
        "schema": "twinblk.split-brain/1",
        "resource": name,
        "diverged": diverged(sides),
        "sides": sides.iter().map(of).collect::<Vec<_>>(),
    })
}

/// `split-brain resolve`.
///
/// # Errors
/// If both have the same history, the node to keep is not Primary, or the other one refuses.
pub(crate) fn resolve(context: &Context, arguments: &cli::Resolve) -> Result<u8, Failure> {
    let name = arguments.resource.resource.as_deref().unwrap_or_default();
    let keep = &arguments.keep;
    let sides = sides(context, name)?;
    let what = format!("refusing `split-brain resolve {name} --keep {keep}`");
    let Some(kept) = sides.iter().find(|side| side.node == *keep) else {
        let report = Code::NoSuchPart.error(what, format!("{keep} holds no replica"));
        return Err(report.into());
    };
    let Some(other) = sides.iter().find(|side| side.node != *keep) else {
        let report = Code::NoSuchPart.error(what, "there is no other replica");
        return Err(report.into());
    };
    if !diverged(&sides) {
        // Only a handshake shows that the histories are the same. After an earlier run, it may still be under way.
        let is_connected = || {
            let status = snapshot(&context.at(keep), Some(name));
            let resources = status.iter().flat_map(|status| &status.resources);
            let mut peers = resources.flat_map(|resource| &resource.peers);
            peers.any(|peer| peer.is_connected())
        };
        if kept.is_primary()
            && other.status.is_ok()
            && Wait::new(Timeout::Commit).until(is_connected)
        {
            return context.unchanged(&format!("{name} has no split brain, and {keep} serves it"));
        }
        let why = "the two replicas are not known to have different histories";
        let report = Code::Unrelated.error(what, why);
        return Err(report.next(format!("twinadm status {name}")).into());
    }
    if !kept.is_primary() {
        let why = format!("{keep} is not Primary, so nothing can be copied from it");
        let mut report = Code::NoPrimary.error(what, why);
        if other.is_primary() {
            report = report.next(format!("twinadm secondary {name} --node {}", other.node));
        }
        let report = report
            .next(format!("twinadm primary {name} --force --node {keep}"))
            .next(format!(
                "then: twinadm split-brain resolve {name} --keep {keep}"
            ));
        return Err(report.into());
    }
    let there = context.at(&other.node);
    // `--yes` does not answer this: the loss is reported first, and then has to be typed.
    let invalidate = Verb::Invalidate {
        resource: name.to_owned(),
        from: keep.clone(),
        yes_discard: arguments.yes_discard,
    };
    let code = send_order(&there, name, invalidate)
        .map_err(|failure| in_own_words(failure, name, keep))?;
    if code == exit::OK {
        // Both nodes stopped connecting after they had refused each other.
        for node in [&other.node, keep] {
            let there = context.at(node);
            let connect = Verb::Connect {
                resource: name.to_owned(),
                peer: None,
            };
            send_order(&there, name, connect)?;
        }
    }
    Ok(code)
}

/// The side that loses its data reports errors about `invalidate`; this puts the verb that the user typed in
/// its place.
fn in_own_words(failure: Failure, name: &str, keep: &str) -> Failure {
    let Failure::Report(mut report) = failure else {
        return failure;
    };
    if let Some(ErrorCause::WouldDiscard { bytes }) = report.cause {
        let size = twinblk_host::config::size_text(bytes);
        let resolve = format!("twinadm split-brain resolve {name} --keep {keep}");
        report.next = vec![
            format!("look first: twinadm split-brain show {name}"),
            format!("discard them: {resolve} --yes-discard={size}"),
        ];
    }
    Failure::Report(report)
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;

    use super::*;
    use crate::render::samples::healthy;

    fn side(node: &str, role: Role, forced: bool, bytes: u64) -> Side {
        let mut status = healthy().resources.remove(1);
        status.role = Some(role);
        status.forced = forced;
        status.peers[0].node = if node == "kvm-a" { "kvm-b" } else { "kvm-a" }.to_owned();
        status.peers[0].diverged = true;
        status.peers[0].volumes[0].out_of_sync_bytes = Some(bytes);
        Side {
            node: node.to_owned(),
            status: Ok(status),
        }
    }

    #[test]
    fn both_sides_and_both_ways_out_are_told() {
        let sides = [
            side("kvm-b", Role::Primary, true, 0),
            side("kvm-a", Role::Secondary, false, 4 << 20),
        ];
        let text = text("vm-web", &sides);
        for wanted in [
            "different histories",
            "kvm-b role:Primary disk:UpToDate view:7 forced:yes",
            "wrote 4.0 MiB that kvm-b may lack",
            "keep kvm-b: twinadm split-brain resolve vm-web --keep kvm-b",
            "keep kvm-a: twinadm secondary vm-web --node kvm-b, then twinadm primary vm-web --force",
        ] {
            assert!(text.contains(wanted), "{wanted}: {text}");
        }
        let document = document("vm-web", &sides);
        assert_eq!(document["sides"][1]["marked_bytes"], 4 << 20);
        assert_eq!(document["diverged"], true);
    }

    #[test]
    fn a_side_that_does_not_answer_is_named() {
        let gone = Side {
            node: "kvm-a".to_owned(),
            status: Err(Code::NodeUnreachable.error("no route", "")),
        };
        let text = text("vm-web", &[side("kvm-b", Role::Primary, true, 0), gone]);
        assert!(text.contains("kvm-a does not answer: no route"), "{text}");
    }
}
