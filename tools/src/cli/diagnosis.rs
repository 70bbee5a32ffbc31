//! The verbs that look for problems on the hosts, and collect evidence of them.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Qualify;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DiagnosisCommand {
    /// Check all hosts for problems that are not visible yet, and say how to fix them
    ///
    /// Checks clocks, kernels, MTU at both ends, files and versions that differ, free space, disk caches that
    /// are not flushed, sockets, and how long guests wait for their disks. Changes nothing. The exit codes
    /// are those of `status --check`.
    Doctor,
    /// Prove the cluster on its own hardware: speed, a test guest, failovers, and on request a power cut
    ///
    /// Runs `doctor`, measures the network and the disks, starts, migrates, backs up and restores a tiny guest, and
    /// cuts each node off in turn. It works on a scratch resource, announces its load, and asks you to confirm that
    /// unless you add --yes. It takes up to ten minutes, or longer if guests start very slowly. It leaves nothing
    /// behind, even after a crash. A check that would stop other guests is skipped without --disturb. The exit code is
    /// 1 if a check has failed or a requested stage is incomplete, and otherwise 0.
    Qualify(Qualify),
    /// Collect states, decisions, files, logs and metadata for support
    ///
    /// Writes one tar file. It contains no key, no token and no data of the volumes, but it does contain
    /// names, addresses and logs: look through it before you pass it on.
    SupportBundle(SupportBundle),
}

/// `support-bundle`.
#[derive(Clone, Debug, Args)]
pub struct SupportBundle {
    /// The file to write, or `-` for standard output [default: twinblk-support-NODE-TIME.tar in this
    /// directory]
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}
