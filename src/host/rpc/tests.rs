//! Tests of replies, errors and timeouts.

use twinblk_api::{GuestStateStep, PowerRequest, TaskRequest};

use super::*;
use crate::wait::Timeout;

#[test]
fn an_error_is_refused_unsupported_or_unknown() {
    let read = |id: Code| version().read(Reply::Error(id.error("", "")));
    assert!(matches!(read(Code::NotUp), Err(RpcError::Refused(_))));
    assert!(read(Code::BadRequest).is_err_and(|error| error.is_unsupported()));
    for id in [
        Code::NodeUnreachable,
        Code::DaemonUnreachable,
        Code::DaemonGone,
    ] {
        assert!(matches!(read(id), Err(RpcError::Unknown(..))), "{id:?}");
    }
}

/// Several checks are skipped for an older peer.
#[test]
fn a_reply_of_another_kind_is_not_taken_for_an_older_version() {
    let reply = || Reply::Paths { paths: Vec::new() };
    assert!(measure_paths().read(reply()).is_ok());
    assert!(matches!(
        version().read(reply()),
        Err(RpcError::Unknown(..))
    ));
}

#[test]
fn a_request_outlasts_the_one_that_it_causes() {
    let step = |step| guest_state_step("web", step).time();
    let pull = step(GuestStateStep::Pull {
        domain: "web".into(),
    });
    for (outer, inner) in [
        (
            step(GuestStateStep::Send {
                domain: "web".into(),
            }),
            pull,
        ),
        (pull, guest_state("web", "web").time()),
        (apply(None, false, false).time(), fetch_files().time()),
        (fetch_files().time(), list_files().time()),
        (assess("web").time(), migration_source(Vec::new()).time()),
        (
            prepare_host("web", "a", Vec::new()).time(),
            describe_guest("web").time(),
        ),
        (
            operations(TaskRequest::Refresh).time(),
            operations(TaskRequest::List).time(),
        ),
        (
            power_report(PowerRequest::Refresh).time(),
            power_report(PowerRequest::Report).time(),
        ),
    ] {
        assert!(outer > inner + Timeout::Peer, "{outer:?} around {inner:?}");
    }
}
