//! Decides whether this host gets a watchdog, and with which settings. The *warden* is the process that feeds it.
//!
//! The watchdog resets a host whose guests outlive their lease, which hardly ever happens. A false reset ends all
//! guests of a healthy host. So the default, "auto", arms a watchdog only if its timeout is long enough: one busy CPU
//! can keep even a real-time process from running for seconds, for example while the kernel writes much to a serial
//! console.

use nix::errno::Errno;

use twinblk_host::config::WatchdogMode;

/// Shortest timeout, in seconds, with which "auto" arms a watchdog.
const AUTO_TIMEOUT_MIN: u32 = 10;

/// The settings that the warden is started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WardenSettings {
    /// Longest timeout of the watchdog, in seconds.
    pub(super) timeout: u32,
    /// The configuration says "required": it accepts the risks of any watchdog.
    pub(super) required: bool,
}

impl WardenSettings {
    /// `longest`: longest timeout that the leases allow, in seconds. `Err` says why no watchdog is armed.
    pub(super) fn new(wanted: WatchdogMode, longest: Option<u32>) -> Result<Self, String> {
        let required = match wanted {
            WatchdogMode::Off => return Err("it is switched off in the configuration".to_owned()),
            WatchdogMode::Auto => false,
            WatchdogMode::Required => true,
        };
        match longest {
            None => Err("leases are too short for a watchdog (`timing`)".to_owned()),
            Some(timeout) if !required && timeout < AUTO_TIMEOUT_MIN => Err(format!(
                "this `timing` leaves it only {timeout} s, so it could also reset a busy host; \"auto\" needs timing \
                 = \"relaxed\""
            )),
            Some(timeout) => Ok(Self { timeout, required }),
        }
    }

    /// Checks that the process that feeds the watchdog is fit for it. `protected`: whether it got real-time priority
    /// and locked memory.
    pub(super) fn check_feeder(self, protected: Result<(), Errno>) -> Result<(), String> {
        match protected {
            Err(errno) if !self.required => Err(format!(
                "the process that feeds it does not get real-time priority or locked memory: {errno}"
            )),
            _ => Ok(()),
        }
    }

    /// As arguments of the warden's process.
    pub(super) fn words(self) -> [String; 2] {
        let word = if self.required { "required" } else { "auto" };
        [self.timeout.to_string(), word.to_owned()]
    }

    pub(super) fn parse(timeout: &str, word: &str) -> Option<Self> {
        let timeout = timeout.parse().ok()?;
        let required = match word {
            "auto" => false,
            "required" => true,
            _ => return None,
        };
        Some(Self { timeout, required })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinblk_policy::guests::watchdog_timeout;
    use twinblk_quorum::controller::lease::Timing;

    #[test]
    fn by_default_no_host_is_armed_that_a_busy_cpu_could_cost() {
        let armed = |wanted| {
            [Timing::FAST, Timing::DEFAULT, Timing::RELAXED].map(|timing| {
                let settings = WardenSettings::new(wanted, watchdog_timeout(&timing));
                settings.ok().map(|it| it.timeout)
            })
        };
        assert_eq!(armed(WatchdogMode::Off), [None, None, None]);
        assert_eq!(armed(WatchdogMode::Auto), [None, None, Some(10)]);
        assert_eq!(armed(WatchdogMode::Required), [None, Some(3), Some(10)]);
    }

    #[test]
    fn who_may_be_starved_feeds_only_what_is_required() {
        for (wanted, may) in [(WatchdogMode::Auto, false), (WatchdogMode::Required, true)] {
            let settings = WardenSettings::new(wanted, Some(10)).unwrap();
            assert_eq!(settings.check_feeder(Err(Errno::EPERM)).is_ok(), may);
            assert_eq!(settings.check_feeder(Ok(())), Ok(()));
        }
    }

    #[test]
    fn terms_come_back_as_they_went() {
        for wanted in [WatchdogMode::Auto, WatchdogMode::Required] {
            let settings = WardenSettings::new(wanted, Some(10)).unwrap();
            let [timeout, word] = settings.words();
            assert_eq!(WardenSettings::parse(&timeout, &word), Some(settings));
        }
        assert_eq!(WardenSettings::parse("10", "off"), None);
        assert_eq!(WardenSettings::parse("x", "auto"), None);
    }
}
