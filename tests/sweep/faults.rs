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
    /// The thread that makes it.
    pub(crate) caller: String,
    pub(crate) door: Door,
    /// The host that carries it out.
    pub(crate) host: Host,
    pub(crate) what: String,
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
}

impl Injector {
    pub(crate) fn begin(&self, fault: Option<(usize, Fault)>) {
        *self.0.lock().unwrap() = Some(Window {
            calls: Vec::new(),
            fault,
            outage: None,
        });
    }

    pub(crate) fn end(&self) -> Vec<Call> {
        self.0.lock().unwrap().take().unwrap().calls
    }

    pub(crate) fn call(&self, door: Door, caller: &str, what: &str) -> Option<Fault> {
        let (caller, what, host) = (caller.to_owned(), what.to_owned(), os::host());
        let call = Call {
            caller,
            door,
            host,
            what,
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
        let (deadline, step) = (os::now() + door.hang_max(), Duration::from_millis(250));
        while !has_given_up() && os::now() < deadline && self.0.lock().unwrap().is_some() {
            os::sleep(step);
        }
        // The caller's reaction comes first.
        os::sleep(step);
    }

    /// For a call whose caller cannot give up. Returns whether it is carried out.
    pub(crate) fn admits(&self, door: Door, what: &str) -> bool {
        let fault = self.call(door, &os::thread_name(), what);
        if matches!(fault, Some(Fault::Late | Fault::Silent)) {
            self.hang(door, || false);
        }
        matches!(fault, None | Some(Fault::Late))
    }
}
