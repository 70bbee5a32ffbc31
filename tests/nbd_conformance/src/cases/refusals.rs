//! A server that will not serve: by its policy, or because it shuts down. The last case ends the server.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::process::{Command, Stdio};

use crate::case::{Case, Verdict, ensure, fail, must, same, should};
use crate::conn::Conn;
use crate::target::Context;
use crate::wire::{info_request, opt, rep};

const OPTION_TYPES: &str = "Option types";
const OPTION_REPLY_TYPES: &str = "Option reply types";
const TERMINATION: &str = "Termination of the session during option haggling";

const POLICY: &str = "NBD_REP_ERR_POLICY: the option is known and valid, but forbidden by policy";

/// Connections that wait while the server shuts down, and how often each asks meanwhile. Together that is for seconds.
const WITNESSES: usize = 50;
const QUESTIONS: usize = 500;

pub(super) const CASES: &[Case] = &[
    should("policy-refuses-info", OPTION_REPLY_TYPES, POLICY, |c| {
        refuses(&c.refusing()?, opt::INFO)
    }),
    should("policy-refuses-go", OPTION_REPLY_TYPES, POLICY, |c| {
        refuses(&c.refusing()?, opt::GO)
    })
    .in_each_style(),
    must(
        "policy-closes-at-export-name",
        OPTION_TYPES,
        "EXPORT_NAME: if the export does not exist or requirements are not met, the server MUST terminate",
        |c| {
            let c = c.refusing()?;
            let mut conn = c.haggling()?;
            conn.send_option(opt::EXPORT_NAME, c.export())?;
            conn.expect_closed()
        },
    ),
    should(
        "shutdown-is-announced",
        TERMINATION,
        "a server that is being shut down SHOULD reply to each option with NBD_REP_ERR_SHUTDOWN",
        announces_its_end,
    ),
];

fn refuses(c: &Context<'_>, option: u32) -> Verdict {
    let mut conn = c.styled()?;
    let replies = conn.option(option, &info_request(c.export(), &[]))?;
    let kinds: Vec<u32> = replies.iter().map(|it| it.kind).collect();
    same("replies", kinds, vec![rep::ERR_POLICY])?;
    conn.expect_in_step()
}

fn announces_its_end(c: &Context<'_>) -> Verdict {
    let command = c.stop_command()?;
    let witnesses = (0..WITNESSES).map(|_| c.haggling());
    let witnesses = witnesses.collect::<Verdict<Vec<_>>>()?;
    let mut shell = Command::new("sh");
    let Ok(mut stopping) = shell.args(["-c", command]).stdout(Stdio::null()).spawn() else {
        return fail("sh cannot be run");
    };
    let verdict = await_announcement(witnesses);
    let has_stopped = stopping.wait().is_ok_and(|status| status.success());
    ensure(has_stopped, || "the --stop-command failed".to_owned())?;
    verdict
}

/// Asks until the answer is ERR_SHUTDOWN. Servers limit the options of one connection.
fn await_announcement(witnesses: Vec<Conn>) -> Verdict {
    for mut conn in witnesses {
        for _ in 0..QUESTIONS {
            if conn.option_kind(opt::LIST, &[])? == rep::ERR_SHUTDOWN {
                return Ok(());
            }
            conn.breathe();
        }
    }
    fail("it is never announced")
}
