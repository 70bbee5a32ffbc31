//! Drives a guest without libvirt: the administrator's program starts its QEMU, and QMP does everything else.
//!
//! Only QEMU knows how its guest ended. So QEMU is told to pause instead of exiting when the guest shuts down, and is
//! ended here once that state was seen. A QEMU that disappears otherwise counts as crashed.
//!
//! The guest's driver thread calls this through [`Backend`]. QEMU must start paused (`-S`), since a guest may run only
//! once it has a guardian, the process that stops it when the host's lease expires.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::poll::PollTimeout;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, geteuid};
use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::Instant;
use serde_json::{Value, json};

use super::qmp::Monitor;
use crate::workloads::backend::{Answer, Backend};
use crate::workloads::cgroup;
use crate::workloads::process::ProcessMatcher;
use twinblk_host::config::QemuConfig;
use twinblk_host::libvirt::Xml;
use twinblk_host::wait::{Deadline, Timeout, Wait, scaled, sleep};
use twinblk_os::process_stat::ProcessStat;
use twinblk_os::subprocess;
use twinblk_os::threads::{WAITER_STACK_LEN, spawn_named};
use twinblk_policy::guests::condition::DomainStatus;
use twinblk_policy::guests::{DomainState, Ended, Fault, IoErrors, PauseReason};
use twinblk_policy::workloads::START_TIME_MAX;

/// A QEMU that has used no CPU time for this long is not busy.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// How a guest is ended, and how many milliseconds each signal has. At SIGTERM, QEMU first flushes its disks.
const ENDINGS: [(Signal, u16); 2] = [(Signal::SIGTERM, 10_000), (Signal::SIGKILL, 5_000)];

/// For this long after a shutdown request, a running guest is reported as shutting down, so that it is probed often and
/// its end is noticed soon. The request is repeated at shorter intervals.
const SHUTS_DOWN_FOR: Duration = Duration::from_secs(30);

/// A log that is longer begins anew: the run directory is in memory, and with `-nographic` the guest writes there, too.
const LOG_LEN_MAX: u64 = 1 << 20;

/// Most characters of a line in the log that become a message.
const MESSAGE_LEN_MAX: usize = 300;

/// Exists if systemd runs this host: see `sd_booted(3)`.
pub(crate) const SYSTEMD: &str = "/run/systemd/system";

/// A guest that is a QEMU process, and nothing more.
pub(crate) struct Qemu {
    domain: String,
    config: QemuConfig,
    matcher: ProcessMatcher,
    /// The file that gets what the program and QEMU print.
    log: PathBuf,
    /// How the guest has ended. While it runs, this is `Crashed`, which is the right answer if its process disappears
    /// unnoticed.
    ended: Cell<Ended>,
    /// When it was last asked to shut down.
    shutdown_asked_at: Cell<Option<Instant>>,
}

impl Backend for Qemu {
    fn status(&self) -> Result<DomainStatus, Fault> {
        self.bound_log();
        let Some(mut monitor) = self.connect(Timeout::Query.get())? else {
            self.shutdown_asked_at.set(None);
            return match self.config.program.exists() {
                true => Ok(DomainState::Off(self.ended.get()).into()),
                false => Err(Fault::NoDomain),
            };
        };
        let status = self.run_state(&mut monitor)?;
        self.ended.set(match status.as_str() {
            "shutdown" => Ended::ByHand,
            _ => Ended::Crashed,
        });
        if matches!(status.as_str(), "shutdown" | "guest-panicked") {
            // It may end before it answers.
            monitor.ask("quit", &json!({})).ok();
            // Report the end now. The process exits within milliseconds, and after a restart the daemon could not find
            // out how it ended.
            return Ok(DomainState::Off(self.ended.get()).into());
        }
        let shutdown_asked_at = self.shutdown_asked_at.get();
        let was_asked = shutdown_asked_at.is_some_and(|at| clock::now().since(at) < SHUTS_DOWN_FOR);
        Ok(status_of(&status, was_asked))
    }

    /// There is no cache, as there is for libvirt: a QMP query is cheap, since it starts no process.
    fn cached(&self) -> Option<Answer> {
        Some(Answer {
            at: clock::now(),
            status: self.status().ok()?,
            definition: self.definition(Xml::Live).ok()?.into(),
        })
    }

    fn disk_error(&self) -> Result<Option<IoErrors>, Fault> {
        self.run_command("query-block")
            .map(|disks| disk_error_in(&disks))
    }

    /// There is no definition, so the NBD socket's path stands in for it. The guest's process is recognised by that
    /// socket on its command line, so its disk is always the resource.
    fn definition(&self, _: Xml) -> Result<String, Fault> {
        Ok(self.matcher.socket().display().to_string())
    }

    fn create(&self) -> Result<(), Fault> {
        let monitor = self.config.monitor.display();
        // QEMU itself prevents no second start.
        if self.process()?.is_some() {
            return Err(Fault::Said("its QEMU runs already".to_owned()));
        }
        if self.connect(Timeout::Query.get())?.is_some() {
            return Err(Fault::Said(format!("another QEMU listens at {monitor}")));
        }
        // A shutdown request to the previous QEMU does not concern the new one.
        self.shutdown_asked_at.set(None);
        let program = self.config.program.display();
        let mut child = self
            .start()
            .map_err(|error| Fault::Said(format!("{program} cannot be run: {error}")))?;
        let created = self
            .wait_for_start(&mut child, Timeout::Change.get(), IDLE_AFTER)
            .and_then(|mut monitor| self.check_new(&mut monitor));
        if created.is_err() {
            self.clean_up(&mut child);
        }
        // A thread waits for it, so that it does not stay a zombie.
        spawn_named("guest-qemu", WAITER_STACK_LEN, move || child.wait().ok()).ok();
        created
    }

    fn resume(&self) -> Result<(), Fault> {
        self.run_command("cont").map(drop)
    }

    fn wake(&self) -> Result<(), Fault> {
        self.run_command("system_wakeup").map(drop)
    }

    fn shutdown(&self) -> Result<(), Fault> {
        self.run_command("system_powerdown")?;
        self.shutdown_asked_at.set(Some(clock::now()));
        Ok(())
    }

    fn destroy(&self) -> Result<(), Fault> {
        let Some(process) = self.process()? else {
            return Ok(());
        };
        self.ended.set(Ended::ByOthers);
        let ends = |(signal, timeout): (Signal, u16)| {
            process.signal(signal).ok();
            process.wait(PollTimeout::from(timeout))
        };
        match ENDINGS.into_iter().any(ends) {
            true => Ok(()),
            false => Err(Fault::Said("its QEMU does not end".to_owned())),
        }
    }
}

impl Qemu {
    /// For the guest `domain`, whose process `matcher` recognises.
    pub(crate) fn new(
        domain: &str,
        config: &QemuConfig,
        matcher: ProcessMatcher,
        log: PathBuf,
    ) -> Self {
        Self {
            domain: domain.to_owned(),
            config: config.clone(),
            matcher,
            log,
            ended: Cell::new(Ended::Never),
            shutdown_asked_at: Cell::new(None),
        }
    }

    fn process(&self) -> Result<Option<PidFd>, Fault> {
        let found = self.matcher.clone().find();
        let found = found.map_err(|error| Fault::Said(error.to_string()))?;
        Ok(found.map(|(_, process)| process))
    }

    /// Connects to the guest's QEMU; `None` if none listens.
    fn connect(&self, timeout: Duration) -> Result<Option<Monitor>, Fault> {
        let connected = Monitor::open(&self.config.monitor, timeout).and_then(|mut monitor| {
            // Check the name: with a wrong monitor path in the configuration, another guest would be shut down.
            if monitor.ask("query-name", &json!({}))?["name"] != self.domain {
                let wanted = format!("it lacks `-name guest={}`", self.domain);
                return Err(io::Error::other(wanted));
            }
            monitor.ask("set-action", &json!({ "shutdown": "pause" }))?;
            Ok(monitor)
        });
        match connected {
            Ok(monitor) => Ok(Some(monitor)),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => Ok(None),
                _ => Err(self.fault(&error)),
            },
        }
    }

    fn run_command(&self, command: &str) -> Result<Value, Fault> {
        let monitor = self.connect(Timeout::Query.get())?;
        let mut monitor = monitor.ok_or_else(|| Fault::Said("its QEMU has ended".to_owned()))?;
        let answer = monitor.ask(command, &json!({}));
        answer.map_err(|error| self.fault(&error))
    }

    fn run_state(&self, monitor: &mut Monitor) -> Result<String, Fault> {
        let answer = monitor.ask("query-status", &json!({}));
        let answer = answer.map_err(|error| self.fault(&error))?;
        Ok(answer["status"].as_str().unwrap_or_default().to_owned())
    }

    fn fault(&self, error: &io::Error) -> Fault {
        let monitor = self.config.monitor.display();
        Fault::Said(match error.kind() {
            io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => {
                format!("QEMU does not answer at {monitor}")
            }
            _ => format!("QEMU at {monitor}: {error}"),
        })
    }

    /// Starts the program so that it outlives the daemon.
    fn start(&self) -> io::Result<Child> {
        // What a script prints may be secret.
        let log = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&self.log)?;
        log.set_len(0)?;
        let gets_scope = Path::new(SYSTEMD).exists() && geteuid().is_root();
        let name = cgroup::name_for(&self.domain);
        let cgroup_procs = cgroup::make(&name, gets_scope).unwrap_or_default();
        let launch = |program: &Path| subprocess::command_in(&cgroup_procs, program);
        // In a scope of its own, a guest does not count as a part of the daemon's service.
        let mut command = match gets_scope {
            true => {
                let mut command = launch(Path::new("systemd-run"));
                command.args(["--scope", "--quiet", "--collect", "--slice=machine.slice"]);
                // The name is unique, since a helper of the previous QEMU may keep the old scope alive.
                command.arg(format!("--unit={name}-{}.scope", clock::now().0));
                // Without this unit ordering, a host shutdown would end the guest before the drain has moved it.
                command.args([
                    "--property=Before=twinblk-drain.service",
                    "--property=After=twinblkd.service",
                ]);
                command.arg("--").arg(&self.config.program);
                command
            }
            false => launch(&self.config.program),
        };
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
    }

    /// Like [`Self::wait_for_qemu`], but waits beyond `timeout` until the guest's QEMU has been idle for `idle_after`.
    /// It answers nobody while it preallocates its memory.
    fn wait_for_start(
        &self,
        child: &mut Child,
        timeout: Duration,
        idle_after: Duration,
    ) -> Result<Monitor, Fault> {
        let began = clock::now();
        let answer = self.wait_for_qemu(child, timeout);
        if answer.is_ok() || clock::now().since(began) < timeout {
            return answer;
        }
        let Ok(Some((process, _))) = self.matcher.clone().find() else {
            return answer;
        };
        let ticks = || {
            ProcessStat::of(process.pid)
                .map(|stat| stat.user_ticks + stat.system_ticks)
                .ok()
        };
        let mut last = ticks();
        while clock::now().since(began) < scaled(START_TIME_MAX) {
            sleep(idle_after);
            if std::mem::replace(&mut last, ticks()) == last {
                break;
            }
        }
        self.wait_for_qemu(child, timeout.min(Timeout::Query.get()))
    }

    /// Waits until a QEMU answers, which `child` becomes or starts.
    fn wait_for_qemu(&self, child: &mut Child, timeout: Duration) -> Result<Monitor, Fault> {
        let deadline = Deadline::after(timeout);
        let mut wait = Wait::new(deadline);
        loop {
            let fault = match self.connect(deadline.left()) {
                Ok(Some(monitor)) => return Ok(monitor),
                Ok(None) => None,
                Err(fault) => Some(fault),
            };
            // A QEMU that closes its socket while it starts is about to end, and has said why.
            if fault.is_some() {
                subprocess::ends_within(child, Timeout::Brief.get());
            }
            // A program that exits with 0 has left QEMU in the background, so only a failure ends the wait.
            if matches!(child.try_wait(), Ok(Some(status)) if !status.success()) {
                return Err(self.last_log_line());
            }
            if let Some(fault) = fault {
                return Err(fault);
            }
            if wait.pause().is_err() {
                let monitor = self.config.monitor.display();
                return Err(Fault::Said(format!("no QEMU listens at {monitor}")));
            }
            self.bound_log();
        }
    }

    /// Ends what is left of a start that failed: the program with its children, and a QEMU in the background, which
    /// would keep the volume, or count as the guest and never run.
    fn clean_up(&self, child: &mut Child) {
        // Nobody has waited for this process yet, so its id cannot belong to another one.
        if let (Ok(None), Ok(pid)) = (child.try_wait(), i32::try_from(child.id())) {
            killpg(Pid::from_raw(pid), Signal::SIGKILL).ok();
            subprocess::ends_within(child, Timeout::Brief.get());
        }
        // Nobody listened there before the start, so this is its QEMU, even if it lacks what `connect` needs.
        let monitor = Monitor::open(&self.config.monitor, Timeout::Query.get());
        monitor
            .and_then(|mut monitor| monitor.ask("quit", &json!({})))
            .ok();
        self.destroy().ok();
        self.ended.set(Ended::Never);
    }

    /// Truncates the log once it exceeds [`LOG_LEN_MAX`].
    fn bound_log(&self) {
        if fs::metadata(&self.log).is_ok_and(|log| log.len() > LOG_LEN_MAX) {
            let log = File::options().write(true).open(&self.log);
            log.and_then(|log| log.set_len(0)).ok();
        }
    }

    /// The last line that the program or QEMU has printed.
    fn last_log_line(&self) -> Fault {
        let output = fs::read(&self.log).unwrap_or_default();
        let output = String::from_utf8_lossy(&output);
        let mut lines = output
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty());
        Fault::Said(lines.next_back().map_or_else(
            || format!("{} fails without a word", self.config.program.display()),
            |line| line.chars().take(MESSAGE_LEN_MAX).collect(),
        ))
    }

    /// Checks a QEMU that was just started: it must wait for its guardian, and be recognised by every later daemon.
    fn check_new(&self, monitor: &mut Monitor) -> Result<(), Fault> {
        if self.run_state(monitor)? != "prelaunch" {
            return Err(Fault::Said("its QEMU lacks the option -S".to_owned()));
        }
        if self.process()?.is_some() {
            return Ok(());
        }
        let (domain, socket) = (&self.domain, self.matcher.socket().display());
        Err(Fault::Said(format!(
            "its QEMU lacks `-name guest={domain}`, or a disk from {socket}"
        )))
    }
}

/// The state of a guest whose QEMU has this status; `was_asked`: to shut down, a moment ago.
fn status_of(status: &str, was_asked: bool) -> DomainStatus {
    let state = match status {
        "suspended" => return DomainStatus::SUSPENDED,
        "running" if was_asked => DomainState::ShuttingDown,
        "running" => DomainState::Running,
        "prelaunch" => DomainState::Paused(PauseReason::Starting),
        "io-error" => DomainState::Paused(PauseReason::IoError),
        _ => DomainState::Paused(PauseReason::Other),
    };
    state.into()
}

/// The disks with errors in an answer to `query-block`.
fn disk_error_in(disks: &Value) -> Option<IoErrors> {
    let disks = disks.as_array()?;
    let errors = disks.iter().filter_map(|disk| {
        let error = match disk["io-status"].as_str()? {
            "ok" => return None,
            "nospace" => "no space",
            _ => "I/O error",
        };
        let name = disk["inserted"]["node-name"].as_str().unwrap_or("a disk");
        Some(format!("{name}: {error}"))
    });
    let errors: Vec<_> = errors.collect();
    (!errors.is_empty()).then(|| IoErrors {
        text: errors.join(", "),
        is_out_of_space: disks.iter().any(|disk| disk["io-status"] == "nospace"),
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::thread;

    use nix::sys::socket::{Shutdown, shutdown};

    use super::*;
    use test_common::TestDir;

    const SOCKET: &str = "/run/test-of-qemu/vm-web.sock";

    fn guest(dir: &Path) -> Qemu {
        let config = QemuConfig {
            program: dir.join("web"),
            monitor: dir.join("web.qmp"),
        };
        let domain = format!("test-qemu-{}", std::process::id());
        let matcher = ProcessMatcher::new(&domain, Path::new(SOCKET));
        Qemu::new(&domain, &config, matcher, dir.join("log"))
    }

    /// The guest's state while its QEMU reports this `name` and `status`, and the commands that QEMU got.
    fn state(guest: &Qemu, name: &str, status: &str) -> (Result<DomainState, Fault>, Vec<String>) {
        let monitor = UnixListener::bind(&guest.config.monitor).unwrap();
        let serve = || {
            let (client, _) = monitor.accept().unwrap();
            writeln!(&client, "{}", json!({ "QMP": {} })).unwrap();
            let answer = json!({ "return": { "name": name, "status": status } });
            let mut commands = Vec::new();
            for line in BufReader::new(&client).lines().map_while(Result::ok) {
                let line: Value = serde_json::from_str(&line).unwrap();
                commands.push(line["execute"].as_str().unwrap().to_owned());
                writeln!(&client, "{answer}").unwrap();
            }
            commands
        };
        let output = thread::scope(|scope| {
            let qemu = scope.spawn(serve);
            (guest.state(), qemu.join().unwrap())
        });
        // It is gone, and its socket stays behind, as if QEMU was killed.
        // Closing alone is not enough: a child that another test has just forked holds a copy until its exec.
        shutdown(monitor.as_raw_fd(), Shutdown::Both).unwrap();
        output
    }

    /// Story: a guest was switched off from within. Nothing else tells that from a crash, after which it would have to
    /// be started again. It was, if that happened while the daemon was upgraded: the first answer did not say it yet.
    #[test]
    fn a_guest_that_shut_down_is_ended_and_stays_off() {
        let dir = TestDir::new("qemu-ends");
        let guest = guest(&dir);
        assert_eq!(guest.state(), Err(Fault::NoDomain), "no program");
        fs::write(&guest.config.program, "").unwrap();
        let off = |how| Ok(DomainState::Off(how));
        assert_eq!(guest.state(), off(Ended::Never));
        for (status, seen, ended, quits) in [
            ("running", Ok(DomainState::Running), Ended::Crashed, false),
            ("shutdown", off(Ended::ByHand), Ended::ByHand, true),
            ("guest-panicked", off(Ended::Crashed), Ended::Crashed, true),
        ] {
            let (reported, commands) = state(&guest, &guest.domain, status);
            assert_eq!(reported, seen, "{status}");
            assert_eq!(commands.iter().any(|it| it == "quit"), quits, "{status}");
            assert_eq!(guest.state(), off(ended), "{status}");
            fs::remove_file(&guest.config.monitor).unwrap();
        }
    }

    /// Story: a guest was shut down for a move that was refused, and started again. Soon after that its QEMU was
    /// killed, and it stayed off, as if it had been shutting down.
    #[test]
    fn a_request_to_shut_down_does_not_concern_the_next_qemu() {
        let dir = TestDir::new("qemu-asked");
        let guest = guest(&dir);
        fs::write(&guest.config.program, "").unwrap();
        guest.shutdown_asked_at.set(Some(clock::now()));
        for seen in [DomainState::ShuttingDown, DomainState::Running] {
            let (reported, _) = state(&guest, &guest.domain, "running");
            assert_eq!(reported, Ok(seen));
            assert_eq!(guest.state(), Ok(DomainState::Off(Ended::Crashed)));
            fs::remove_file(&guest.config.monitor).unwrap();
        }
    }

    /// Story: a table was copied, and still named the socket of another guest, which was then shut down.
    #[test]
    fn another_guest_at_the_socket_gets_no_orders() {
        let dir = TestDir::new("qemu-other");
        let guest = guest(&dir);
        let (reported, commands) = state(&guest, "db", "shutdown");
        assert!(matches!(reported, Err(Fault::Said(_))), "{reported:?}");
        assert_eq!(commands, ["qmp_capabilities", "query-name"]);
    }

    /// Story: a script without `exec` gave its QEMU another QMP socket than the table says. The start was given up, but
    /// this QEMU stayed, and counted as a guest that runs.
    #[test]
    fn a_start_that_failed_leaves_no_qemu() {
        let dir = TestDir::new("qemu-leaves");
        let guest = guest(&dir);
        let qemu = dir.join("qemu-system-x86_64");
        symlink("/bin/sh", &qemu).unwrap();
        let script = "\"$0\" -c 'echo there; read end' \"$1\" \"$2\"; exit 1";
        let mut program = Command::new("sh")
            .args(["-c", script])
            .arg(&qemu)
            .arg(format!("guest={}", guest.domain))
            .arg(SOCKET)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut there = String::new();
        let output = program.stdout.take().unwrap();
        BufReader::new(output).read_line(&mut there).unwrap();
        assert!(guest.process().unwrap().is_some());
        guest.clean_up(&mut program);
        assert!(guest.process().unwrap().is_none());
        program.wait().unwrap();
    }

    #[test]
    fn a_qemu_that_is_busy_with_its_memory_gets_more_time_and_an_idle_one_does_not() {
        let dir = TestDir::new("qemu-busy");
        let mut guest = guest(&dir);
        guest.domain += "-busy";
        guest.matcher = ProcessMatcher::new(&guest.domain, Path::new(SOCKET));
        let (qemu, allocated) = (dir.join("qemu-system-x86_64"), dir.join("allocated"));
        symlink("/bin/bash", &qemu).unwrap();
        // It works for one to two seconds, and never listens.
        let script = "echo there; while ((SECONDS < 2)); do :; done; : >\"$0\"; read end";
        let mut program = Command::new(&qemu)
            .args(["-c", script])
            .arg(&allocated)
            .args([&format!("guest={}", guest.domain), SOCKET])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = program.stdout.take().unwrap();
        BufReader::new(output)
            .read_line(&mut String::new())
            .unwrap();

        let answer = guest.wait_for_start(
            &mut program,
            Duration::from_millis(50),
            Duration::from_millis(800),
        );

        let has_waited = allocated.exists();
        program.kill().unwrap();
        program.wait().unwrap();
        assert!(has_waited && answer.is_err());
    }

    #[test]
    fn a_guest_that_was_asked_is_looked_at_often() {
        assert_eq!(status_of("running", true).state, DomainState::ShuttingDown);
        let paused = DomainState::Paused(PauseReason::Other);
        assert_eq!(status_of("paused", true), paused.into());
        assert_eq!(status_of("suspended", true), DomainStatus::SUSPENDED);
    }

    fn disk(status: &str, name: &str) -> Value {
        json!({ "io-status": status, "inserted": { "node-name": name } })
    }

    #[test]
    fn only_disks_with_errors_are_named() {
        let drive = json!({ "device": "cd", "removable": true });
        assert_eq!(disk_error_in(&json!([disk("ok", "root"), drive])), None);
        let output = disk_error_in(&json!([disk("nospace", "root"), disk("failed", "data")]));
        let IoErrors {
            text,
            is_out_of_space,
        } = output.unwrap();
        assert_eq!(
            (&*text, is_out_of_space),
            ("root: no space, data: I/O error", true)
        );
        assert!(
            !disk_error_in(&json!([disk("failed", "data")]))
                .unwrap()
                .is_out_of_space
        );
    }
}
