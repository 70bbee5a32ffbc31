//! `cargo xtask hosts`: the packages on three whole Debian machines, with systemd, udev, LVM, libvirt and AppArmor.
//!
//! ```text
//! steps ──▶ lab ──▶ machine (console, network, qemu)   booted from an image, with a payload of packages
//!               ──▶ guest                              journals each acknowledged write on a serial port
//!               ──▶ verdict                            looks for those writes on both disks
//! ```
//!
//! The machines are emulated without KVM, and run the guest in an emulator of their own. That takes too long for CI.

mod ansible;
mod backups;
mod console;
mod container;
mod conversion;
mod daily;
mod defaults;
mod disaster;
mod encryption;
mod guest;
mod image;
mod import;
mod kvm;
mod lab;
mod linux;
mod machine;
mod network;
mod nfs;
mod options;
mod pacemaker;
mod pages;
mod pauses;
mod payload;
mod protection;
mod qemu;
mod qualify;
mod readme;
mod recovery;
mod services;
mod steps;
mod switch;
mod ups;
mod verdict;
mod wait;

use std::path::Path;

use anyhow::{Context, Result, bail};
use xtask::report::{Kind, Report, TestOutput, Verdict, now};
use xtask::{Outcome, at, run};

use lab::Lab;
use options::{Action, Options};
use steps::Step;

/// The programs that are needed here, and their Debian packages.
const PROGRAMS: [(&str, &str); 6] = [
    (crate::machine::QEMU, "qemu-system-x86"),
    ("qemu-img", "qemu-utils"),
    ("debootstrap", "debootstrap"),
    ("mke2fs", "e2fsprogs"),
    ("as", "binutils"),
    ("cc", "gcc"),
];

/// What the 107 bytes of a socket's path leave for the directory of a suite.
const DIR_LEN_MAX: usize = 107 - "/run/kvm-a.agent".len();

pub(crate) fn hosts(arguments: &[String]) -> Outcome {
    if arguments == ["--help"] {
        print!("{}", options::usage());
        return Ok(true);
    }
    let options = Options::parse(arguments).context("see `cargo xtask hosts --help`")?;
    let dir = options.dir.unwrap_or(run::target_dir().join("hosts"));
    let dir = std::path::absolute(dir.join(options.suite)).map_err(at(&dir))?;
    let lab = Lab::new(&dir, options.suite, options.packages);
    match options.action {
        Action::Script(node, script) => {
            let reply = lab.attempt(node, &script)?;
            print!("{}", reply.output);
            Ok(reply.exit == Some(0))
        }
        Action::Steps { steps, keep } => {
            check_requirements(&dir)?;
            run_steps(&lab, &steps, keep)
        }
    }
}

fn check_requirements(dir: &Path) -> Result<()> {
    run::require(&PROGRAMS)?;
    // QEMU splits its options at commas.
    match dir.to_str() {
        Some(text) if text.len() <= DIR_LEN_MAX && !text.contains(',') => Ok(()),
        _ => bail!(
            "{} cannot hold QEMU's sockets: it needs at most {DIR_LEN_MAX} bytes, and no comma; choose another --dir",
            dir.display()
        ),
    }
}

fn run_steps(lab: &Lab, steps: &[&Step], keep: bool) -> Result<bool> {
    let mut report = Report::start();
    for (done, step) in steps.iter().enumerate() {
        println!("\n== {}", step.name);
        println!("step {} of {}: {}", done + 1, steps.len(), step.summary);
        let begun = now();
        let result =
            (step.run)(lab).inspect_err(|error| eprintln!("xtask: {}: {error:#}", step.name));
        let (verdict, took) = (Verdict::of(result.is_ok()), begun.elapsed());
        report.add(step.name, Kind::Check, verdict, took, String::new());
        if result.is_err() && step.is_vital {
            lab.diagnose();
            report.remark(format!("steps not run: {}", steps.len() - done - 1));
            break;
        }
    }
    if !keep {
        lab.stop()?;
    }
    report.remark(format!("transcript: {}", lab.transcript().display()));
    Ok(report.finish(TestOutput::default()))
}
