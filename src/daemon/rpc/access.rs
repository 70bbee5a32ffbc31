//! Decides whether the sender of a request may make it, and words the refusal.
//!
//! Each verb has an [`Access`] level. The [`Asker`] says which user has sent the request, and which node has forwarded
//! it, if any. From that follows the kind of [`Caller`]: a user who may only read, a local administrator, the other
//! host, or the arbitrator, which must not touch data or configuration.

use replicator::types::NodeId;
use twinblk_api::{Access, Caller, Code, ErrorReport, Verb};

use crate::state::daemon::Daemon;
use twinblk_net::request::Asker;

/// Who `asker` is to the node `target`. A request that this node forwards is judged as it will be there, which also
/// protects a node of an older version.
pub(super) fn caller(daemon: &Daemon, asker: Asker, target: NodeId) -> Caller {
    match asker.relayed_by.unwrap_or(daemon.node()) {
        _ if !asker.may_change => Caller::Reader,
        origin if !origin.is_data() && origin != target => Caller::Arbitrator,
        origin if origin != target => Caller::Host,
        _ => Caller::Local,
    }
}

/// Refuses a request that `asker` may not make of the node `target`.
pub(super) fn authorize(
    daemon: &Daemon,
    command: &Verb,
    asker: Asker,
    target: NodeId,
) -> Result<(), ErrorReport> {
    let (access, caller) = (command.access(), caller(daemon, asker, target));
    if access.admits(caller) {
        return Ok(());
    }
    let name = daemon.node_name(target);
    let (why, next) = match (caller, access) {
        (Caller::Reader, _) => return Err(only_reads(daemon, asker)),
        (_, Access::Daemon) => (
            "only the daemon of another host may make it",
            "use the command of which it is a step: twinadm apply, or twinadm move".to_owned(),
        ),
        (_, Access::Discard) => (
            "it can discard the data of a replica, which the arbitrator may not decide",
            format!("run the command on {name}"),
        ),
        (_, Access::Local) => (
            "it must come from a process on that node",
            format!("run the command on {name}"),
        ),
        _ => (
            "the arbitrator has no access to the configuration, files or disks of a host",
            format!("run the command on {name}"),
        ),
    };
    let what = format!("{name} does not accept this request");
    Err(Code::NotFromElsewhere.error(what, why).next(next))
}

/// The refusal for a caller who may only read. `asker.doubted` means that a forwarded request claims more rights, but
/// its node has not proved its identity, which without TLS takes a privileged source port.
fn only_reads(daemon: &Daemon, asker: Asker) -> ErrorReport {
    let by = asker.relayed_by.filter(|_| asker.doubted);
    let Some(by) = by.map(|by| daemon.node_name(by)) else {
        let why = format!("user {} may only read the status", asker.uid);
        return Code::Permission.error("not permitted", why);
    };
    let why = format!(
        "the forwarding program cannot prove that it is the daemon of {by}: it has neither a port below 1024 \
         nor, on this machine, this daemon's user"
    );
    let next = format!(
        "run the daemon of {by} with CAP_NET_BIND_SERVICE, or run the command on {}",
        daemon.name()
    );
    Code::Permission.error("not permitted", why).next(next)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use twinblk_api::{Code, Request, TaskRequest, Verb};

    use super::*;
    use crate::peer::relay::RELAYS_MAX;
    use crate::tests::pair;

    const READER: Asker = Asker {
        may_change: false,
        uid: 1000,
        ..Asker::DAEMON
    };

    fn from(node: NodeId) -> Asker {
        Asker {
            relayed_by: Some(node),
            ..Asker::DAEMON
        }
    }

    /// The requests behind a word of the manual's table.
    fn requests(example: &str) -> Vec<Verb> {
        let verb = |verb: &str| json!({ "verb": verb });
        let with = |mut request: Value, key: &str, value: Value| {
            request[key] = value;
            request
        };
        let step = |name: &str, step: Value| with(verb(name), "step", step);
        let state = |name: &str| {
            let fields = json!({ "domain": "web", "file": "/etc/shadow" });
            step("guest-state", json!({ name: fields }))
        };
        let ticket = |name: &str| with(verb(name), "ticket", json!(1));
        let all = match example {
            "status" | "why" | "events2" | "up" | "down" | "primary" | "verify" | "reexec"
            | "adjust" => vec![verb(example)],
            "move" => vec![with(verb("move"), "to", json!("kvm-b"))],
            "invalidate" | "split-brain resolve" => {
                vec![with(verb("invalidate"), "from", json!("kvm-b"))]
            }
            "invalidate-remote" => vec![with(verb(example), "peer", json!("kvm-b"))],
            "primary --force" => vec![with(verb("primary"), "force", json!(true))],
            "down --force" => vec![with(verb("down"), "force", json!(true))],
            "verify --repair" => vec![with(verb("verify"), "repair", json!(true))],
            "confirm-fenced" => vec![with(verb(example), "dead", json!("kvm-b"))],
            "accept-loss" => vec![verb(example)],
            "apply" | "set" => vec![verb("apply"), with(verb("apply"), "dry_run", json!(true))],
            "remove" => vec![verb("end"), step("remove-half", json!("forget"))],
            "volume" => ["volume-add", "volume-del"]
                .map(|it| with(verb(it), "volume", json!(1)))
                .into(),
            "snapshot" => vec![step("snapshot", json!("list"))],
            "guest protect" => vec![state("send"), state("fetch")],
            "guest release" => vec![state("forget")],
            "guest delete" => {
                let part = json!({ "delete": { "domain": "web", "dry_run": false } });
                vec![with(verb("guest-part"), "part", part)]
            }
            "node replace" => vec![step("replace", json!("find-authority"))],
            "qualify" => vec![with(
                verb("operation"),
                "request",
                json!({ "probe": { "payload": "" } }),
            )],
            "restore" => vec![state("define"), step("snapshot", json!("end"))],
            "bench volume" => vec![verb("reserve")],
            "migrate-to" => vec![
                ticket("await-guest"),
                with(ticket("tunnel"), "stream", json!("libvirt")),
                with(ticket("release-guest"), "view", json!(1)),
            ],
            "replicate-state" => vec![state("pull")],
            _ => panic!("add the requests of `{example}`"),
        };
        let parse = |request| {
            let line = with(request, "resource", json!("web")).to_string();
            serde_json::from_str::<Request>(&line).expect(&line).verb
        };
        all.into_iter().map(parse).collect()
    }

    #[test]
    fn each_caller_may_make_the_requests_that_the_manual_gives_it_and_a_host_refuses_the_others() {
        let columns = [
            (Caller::Reader, READER, Code::Permission),
            (Caller::Local, Asker::DAEMON, Code::NotFromElsewhere),
            (Caller::Host, from(NodeId::B), Code::NotFromElsewhere),
            (
                Caller::Arbitrator,
                from(NodeId::ARBITRATOR),
                Code::NotFromElsewhere,
            ),
        ];
        let page = include_str!("../../../docs/security.md");
        let (_, section) = page.split_once("## Requests").unwrap();
        let table = section.lines().skip_while(|it| !it.starts_with("|-"));
        let rows = Vec::from_iter(table.skip(1).take_while(|it| it.starts_with('|')));
        assert_eq!(rows.len(), 6);
        let (a, _b) = pair();
        for row in rows {
            let cells = Vec::from_iter(row.split('|').skip(1).map(str::trim));
            let examples = cells[0].split('`').skip(1).step_by(2);
            let commands = Vec::from_iter(examples.flat_map(requests));
            assert!(!commands.is_empty(), "{row}");
            for command in commands {
                for ((caller, asker, code), cell) in columns.into_iter().zip(&cells[1..]) {
                    let is_admitted = command.access().admits(caller);
                    assert_eq!(is_admitted, *cell == "yes", "{caller:?}: {command:?}");
                    if !is_admitted {
                        a.call_as(asker, command.clone(), None).assert_refused(code);
                    }
                }
            }
        }
        assert!(a.take_events().is_empty() && a.tasks().is_empty());
    }

    #[test]
    fn a_host_does_not_forward_what_its_caller_may_not_ask_for() {
        let (a, b) = pair();
        drop((a.take_requests(), b.take_requests()));
        let apply = || requests("apply").remove(0);
        a.call_as(READER, apply(), Some("kvm-b"))
            .assert_refused(Code::Permission);
        a.call_as(from(NodeId::ARBITRATOR), apply(), Some("kvm-b"))
            .assert_refused(Code::BadRequest);
        // The Secondary passes this one on by itself.
        b.call_as(READER, requests("move").remove(0), None)
            .assert_refused(Code::Permission);
        assert!(a.take_requests().is_empty() && b.take_requests().is_empty());
    }

    #[test]
    fn the_watchers_of_a_reader_leave_room_for_the_commands_of_root() {
        let (a, _b) = pair();
        let watch = || requests("events2").remove(0);
        let mut watchers = Vec::new();
        let refusal = (0..=RELAYS_MAX).find_map(|_| {
            watchers.push(a.spawn_as(READER, watch(), Some("kvm-b")));
            watchers.last_mut()?.refusal()
        });
        assert_eq!(refusal.unwrap().id, Code::Busy);
        let list = Verb::Operation {
            request: TaskRequest::List,
        };
        a.call(list, Some("kvm-b")).assert_accepted();
    }

    #[test]
    fn the_arbitrator_may_make_the_requests_of_its_own_daemon() {
        for verb in [Verb::ListFiles, Verb::Version, Verb::Quorum] {
            assert!(verb.access().admits(Caller::Arbitrator));
        }
    }
}
