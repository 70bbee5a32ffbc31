//! Counts the outside calls, and injects a fault into one of them.

use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::os::{self, HOSTS, Host};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Door {
    Peer,
    Libvirt,
    Program,
    File,
}

impl Door {
    /// How long a fault lasts at most, since some callers wait without a timeout on purpose.
    fn hang_max(self) -> Duration {
        Duration::from_secs(match self {
            Self::Libvirt => 70,
            Self::Peer => 35,
            Self::Program | Self::File => 12,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// The call fails at once, without an effect.
    Fails,
    /// It takes effect only after its caller has given up.
    Late,
    /// It never answers, although the peer and libvirt carry it out. Until the command has ended, all further calls
    /// through the same door of that host fail.
    Silent,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Call {
    /// The thread that makes it, or whose request causes it.
    pub(crate) caller: String,
    pub(crate) door: Door,
    /// The host that carries it out.
    pub(crate) host: Host,
    pub(crate) what: String,
    /// Known only in a run without a fault.
    site: u64,
}

impl std::fmt::Display for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { caller, what, .. } = self;
        write!(f, "{caller}: {:?} {} {what}", self.door, HOSTS[self.host])
    }
}

/// Empty unless the swept command runs.
#[derive(Default)]
pub(crate) struct Injector(Mutex<Option<Window>>);

struct Window {
    calls: Vec<Call>,
    fault: Option<(usize, Fault)>,
    outage: Option<(Door, Host, Duration)>,
    hangs_until: Duration,
}

impl Injector {
    pub(crate) fn begin(&self, fault: Option<(usize, Fault)>) {
        os::record_sites(fault.is_none());
        *self.0.lock().unwrap() = Some(Window {
            calls: Vec::new(),
            fault,
            outage: None,
            hangs_until: Duration::ZERO,
        });
    }

    pub(crate) fn is_hanging(&self) -> bool {
        matches!(&*self.0.lock().unwrap(), Some(window) if os::now() < window.hangs_until)
    }

    pub(crate) fn end(&self) -> Vec<Call> {
        os::record_sites(false);
        self.0.lock().unwrap().take().unwrap().calls
    }

    pub(crate) fn call(&self, door: Door, what: &str) -> Option<Fault> {
        let host = os::host();
        let call = Call {
            caller: os::thread_name(),
            door,
            host,
            what: what.to_owned(),
            site: os::call_site(),
        };
        let mut window = self.0.lock().unwrap();
        let window = window.as_mut()?;
        let fault = match (window.fault, window.outage) {
            (Some((index, fault)), _) if index == window.calls.len() => Some(fault),
            (_, Some(outage)) if (outage.0, outage.1) == (door, host) && os::now() < outage.2 => {
                Some(Fault::Fails)
            }
            _ => None,
        };
        if fault == Some(Fault::Silent) {
            window.outage = Some((door, host, os::now() + 2 * door.hang_max()));
        }
        crate::trace(format_args!("#{} {call}: {fault:?}", window.calls.len()));
        window.calls.push(call);
        fault
    }

    /// Blocks until the caller has given up, or the command has ended.
    pub(crate) fn hang(&self, door: Door, has_given_up: impl Fn() -> bool) {
        let set_end = |time| {
            if let Some(window) = &mut *self.0.lock().unwrap() {
                window.hangs_until = time
            }
        };
        let step = Duration::from_millis(250);
        set_end(os::now() + door.hang_max());
        while !has_given_up() && self.is_hanging() {
            os::sleep_with_slack(step);
        }
        // The caller's reaction comes first.
        os::sleep(step);
        set_end(Duration::ZERO);
    }

    /// For a call whose caller cannot give up. Returns whether it is carried out.
    pub(crate) fn admits(&self, door: Door, what: &str) -> bool {
        let fault = self.call(door, what);
        if matches!(fault, Some(Fault::Late | Fault::Silent)) {
            self.hang(door, || false);
        }
        matches!(fault, None | Some(Fault::Late))
    }
}
