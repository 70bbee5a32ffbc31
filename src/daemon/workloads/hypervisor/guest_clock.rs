//! Sets a guest's clock through its QEMU guest agent.
//!
//! A guest that was paused for ten minutes may be ten minutes behind, which Kerberos does not tolerate. The clock is
//! read first and never set back: a guest that keeps its time by NTP is more exact than this could make it.

use std::io;
use std::path::Path;
use std::time::Duration;

use replicator::io::clock;
use serde_json::{Value, json};

use super::command_line;
use super::qmp::Monitor;
use super::running_guest::Control;
use twinblk_host::libvirt::Libvirt;
use twinblk_host::qemu_disks::QemuMonitor;
use twinblk_host::wait::{Timeout, sleep};
use twinblk_policy::guests::Fault;

const AGENT_PORT: &str = "org.qemu.guest_agent.0";

/// Sets the clock of the guest with the QEMU process `pid` forward, if it lags. Returns by how many seconds it was
/// behind. `None` if it was not, if the guest has no agent, or if it was started with a deliberately different date.
pub(crate) fn advance_clock(control: &Control, pid: i32) -> Result<Option<u64>, Fault> {
    let failed = |error: io::Error| Fault::Said(format!("its agent: {error}"));
    let line = command_line::read(pid).map_err(failed)?;
    if has_own_date(&line) {
        return Ok(None);
    }
    if let Control::Libvirt { uri, uuid } = control {
        let domain = Libvirt::new(uri).domain(uuid);
        if !domain.has_agent()? {
            return Ok(None);
        }
        let set = || {
            // `virsh` drops the fraction of the second, so call it just after a new second has begun.
            sleep(Duration::from_millis(1010 - clock::unix_millis() % 1000));
            Ok(domain.set_time()?)
        };
        return advance(|| Ok(domain.unix_seconds()?), set);
    }
    let Some(label) = agent_label(&line) else {
        return Ok(None);
    };
    let devices = control.command("query-chardev")?;
    let Some(socket) = open_socket(&devices, &label) else {
        return Ok(None);
    };
    // Each command opens the agent anew, which fails unless the agent answers now. A paused guest would otherwise get
    // the command later, with a time that is stale by then.
    let open = || Monitor::open_agent(socket, Timeout::Thread.get()).map_err(failed);
    let read = || {
        let nanos = open()?.ask("guest-get-time", &json!({})).map_err(failed)?;
        let nanos = nanos
            .as_u64()
            .ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))?;
        Ok(Duration::from_nanos(nanos).as_secs())
    };
    advance(read, || {
        let mut agent = open()?;
        let now = json!({ "time": clock::unix_millis().saturating_mul(1_000_000) });
        agent.ask("guest-set-time", &now).map(drop).map_err(failed)
    })
}

/// Calls `set` if the guest's clock is more than a second behind, and returns the lag that it has removed. `read`
/// returns the guest's time in whole seconds since 1970.
fn advance(
    read: impl Fn() -> Result<u64, Fault>,
    set: impl FnOnce() -> Result<(), Fault>,
) -> Result<Option<u64>, Fault> {
    let lag = || {
        // The host's clock is read first, so that a slow answer does not look like a lag.
        let host = clock::unix_millis() / 1000;
        read().map(|guest| host.checked_sub(guest).filter(|seconds| *seconds > 1))
    };
    let Some(seconds) = lag()? else {
        return Ok(None);
    };
    // Judge by reading the clock again, and not by the result. The agent reports an error if it has set the clock but
    // lacks `hwclock`, and a slow libvirt reports success after setting a stale time.
    let result = set();
    match lag()? {
        None => Ok(Some(seconds)),
        Some(left) => result.and(Err(Fault::Said(format!("it is still {left} s behind")))),
    }
}

/// Whether QEMU was given a date for the guest's clock, as by libvirt's offsets `variable` and `absolute`.
fn has_own_date(line: &str) -> bool {
    let mut options = command_line::value_of(line, "-rtc")
        .unwrap_or_default()
        .split(',');
    let base = options.find_map(|option| option.strip_prefix("base="));
    base.is_some_and(|base| !["utc", "localtime"].contains(&base))
}

/// The character device behind the agent's port, by QEMU's command line as `/proc` has it.
fn agent_label(line: &str) -> Option<String> {
    let mut ports = line.split('\0').filter(|word| word.contains(AGENT_PORT));
    ports.find_map(|port| match serde_json::from_str::<Value>(port) {
        Ok(port) => port["chardev"].as_str().map(str::to_owned),
        Err(_) => port
            .split(',')
            .find_map(|option| option.strip_prefix("chardev="))
            .map(str::to_owned),
    })
}

/// The Unix socket of that device in an answer to `query-chardev`, if the guest has opened the port.
fn open_socket<'a>(devices: &'a Value, label: &str) -> Option<&'a Path> {
    let is_open = |device: &&Value| device["label"] == label && device["frontend-open"] == true;
    let address = devices.as_array()?.iter().find(is_open)?["filename"].as_str()?;
    Some(Path::new(
        address.split_once("unix:")?.1.rsplit_once(",server")?.0,
    ))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_a_clock_that_is_behind_is_set_and_the_result_is_read_back() {
        // The offset before and after the command, whether that reports success, and whether a correction is reported.
        for (before, after, succeeds, expected) in [
            (0, 0, true, Some(false)),
            (3600, 3600, true, Some(false)),
            (-600, 0, true, Some(true)),
            (-600, 0, false, Some(true)),
            (-600, -600, false, None),
            (-600, -300, true, None),
        ] {
            let offset = Cell::new(before);
            let read = || Ok((clock::unix_millis() / 1000).saturating_add_signed(offset.get()));
            let result = advance(read, || {
                assert!(offset.replace(after) < 0);
                succeeds.then_some(()).ok_or(Fault::TimedOut)
            });
            assert_eq!(
                result.ok().map(|lag| lag.is_some()),
                expected,
                "{before} {after}"
            );
        }
    }

    #[test]
    fn a_guest_that_was_started_in_the_past_is_recognised() {
        let found = [
            "clock=vm",
            "base=utc,driftfix=slew",
            "base=localtime",
            "base=2009-01-01T00:00:00",
        ]
        .map(|options| has_own_date(&format!("qemu\0-rtc\0{options}\0")));
        assert_eq!(found, [false, false, false, true]);
    }

    #[test]
    fn the_agent_of_a_plain_qemu_is_found_once_it_has_opened_its_port() {
        for port in [
            format!("virtserialport,chardev=qga,name={AGENT_PORT}"),
            json!({ "chardev": "qga", "name": AGENT_PORT }).to_string(),
        ] {
            let line =
                format!("qemu\0socket,path=/{AGENT_PORT},id=qga\0isa-serial,chardev=log\0{port}\0");
            assert_eq!(agent_label(&line).as_deref(), Some("qga"));
        }
        for is_open in [false, true] {
            let filename = "disconnected:unix:/run/web.qga,server=on";
            let devices =
                json!([{ "label": "qga", "frontend-open": is_open, "filename": filename }]);
            assert_eq!(
                open_socket(&devices, "qga"),
                is_open.then_some(Path::new("/run/web.qga"))
            );
        }
    }
}
