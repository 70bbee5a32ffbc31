use super::*;
use twinblk_host::config::parse_schedule;

const UPGRADE: u64 = 1_800_000_000;

/// One node, which passes are run on.
struct Host {
    routine: Routine,
    records: Records,
    schedule: VerifySchedule,
    seconds: u64,
}

fn served(name: &str) -> ReplicaPair<'_> {
    ReplicaPair {
        name,
        serves: true,
        ready: true,
        verifying: false,
        resyncing: false,
        verifies_begun: 0,
        unclean_end: None,
        completed: None,
        stopped: None,
    }
}

impl Host {
    fn new(schedule: VerifySchedule) -> Self {
        Self {
            routine: Routine::new(NodeId::A),
            records: Records::new(),
            schedule,
            seconds: 0,
        }
    }

    fn now(&self) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(self.seconds))
    }

    /// Runs a pass each minute until a verify begins, for `seconds` at most.
    fn run<'n>(&mut self, all: &[ReplicaPair<'n>], seconds: u64) -> Option<(&'n str, Occasion)> {
        (0..seconds / 60).find_map(|_| {
            self.seconds += 60;
            let clocks = (self.now(), UPGRADE + self.seconds);
            self.routine.observe(&mut self.records, clocks, all);
            self.routine.next(&self.records, self.schedule, clocks, all)
        })
    }

    fn report(&self, pair: &ReplicaPair<'_>) -> Verification {
        self.records[pair.name].report(pair, self.schedule, UPGRADE + self.seconds)
    }
}

#[test]
fn after_an_upgrade_verifies_are_spread_over_four_weeks_and_then_repeated() {
    let names = Vec::from_iter((0..8).map(|nr| format!("vm-{nr}")));
    let mut all = Vec::from_iter(names.iter().map(|name| served(name)));
    let mut host = Host::new(VerifySchedule::Auto);
    let mut days = BTreeMap::<&str, Vec<u64>>::new();
    while host.seconds < 57 * DAY_SECONDS {
        if let Some((name, occasion)) = host.run(&all, HOUR_SECONDS) {
            assert_eq!(occasion, Occasion::Interval);
            let day = host.seconds / DAY_SECONDS;
            days.entry(name).or_default().push(day);
            let pair = all.iter_mut().find(|pair| pair.name == name).unwrap();
            pair.completed = Some(host.now());
        }
        assert!(all.iter().all(|pair| !host.report(pair).overdue));
    }
    assert_eq!(days.len(), all.len());
    for days in days.values() {
        assert!((1..28).contains(&days[0]), "{days:?}");
        assert!((28..=29).contains(&(days[1] - days[0])), "{days:?}");
    }
    let first = std::collections::BTreeSet::from_iter(days.values().map(|days| days[0]));
    assert!(first.len() >= 5, "{first:?}");
}

#[test]
fn the_unclean_boot_of_a_secondary_has_its_primary_verify_once() {
    let [mut primary, mut secondary] = [VerifySchedule::Auto; 2].map(Host::new);
    let mut here = served("web");
    let there = ReplicaPair {
        serves: false,
        unclean_end: Some(UncleanEnd::Host),
        ..here
    };
    let tell = |from: &Host, to: &mut Host| {
        let report = from.report(&served("web"));
        to.records.get_mut("web").unwrap().merge(&report);
    };
    assert_eq!(primary.run(&[here], 300), None);
    // The Secondary's clock is far ahead.
    secondary.seconds = 100 * DAY_SECONDS;
    assert_eq!(secondary.run(&[there], 300), None);
    tell(&secondary, &mut primary);
    assert_eq!(
        primary.run(&[here], 60),
        Some(("web", Occasion::UncleanEnd))
    );

    here.completed = Some(primary.now());
    assert_eq!(primary.run(&[here], 60), None);
    tell(&secondary, &mut primary);
    assert_eq!(primary.run(&[here], HOUR_SECONDS), None);
    tell(&primary, &mut secondary);
    let report = secondary.report(&there);
    assert!(report.served == report.requested && report.last_complete.is_some());
}

#[test]
fn a_verify_waits_for_other_work_and_is_repeated_unless_an_operator_has_stopped_it() {
    let mut host = Host::new(VerifySchedule::Auto);
    let mut all = [served("web"), served("mail")];
    all[0].unclean_end = Some(UncleanEnd::Process);
    assert_eq!(host.run(&all, CRASH_DELAY_SECONDS), None);
    for (verifying, resyncing) in [(true, false), (false, true)] {
        (all[1].verifying, all[1].resyncing) = (verifying, resyncing);
        assert_eq!(host.run(&all, HOUR_SECONDS), None);
    }
    all[1] = served("mail");
    assert_eq!(host.run(&all, 120), Some(("web", Occasion::UncleanEnd)));
    assert_eq!(host.run(&all, 300), None);
    assert_eq!(host.run(&all, 600), Some(("web", Occasion::UncleanEnd)));
    all[0].stopped = Some(host.now());
    assert_eq!(host.run(&all[..1], DAY_SECONDS - 60), None);
    assert_eq!(
        host.run(&all[..1], 120),
        Some(("web", Occasion::UncleanEnd))
    );
}

#[test]
fn a_verify_is_overdue_a_week_late_unless_verifies_are_off() {
    let at = |text| VerifySchedule::At(parse_schedule(text).unwrap().unwrap());
    for (schedule, is_overdue) in [
        (VerifySchedule::Auto, true),
        (at("weekly"), true),
        // Not due between 2027-01-15 and August.
        (at("Fri *-*-13 03:00"), false),
        (VerifySchedule::Never, false),
    ] {
        let (mut host, mut pair) = (Host::new(schedule), served("web"));
        pair.unclean_end = Some(UncleanEnd::Host);
        let is_off = schedule == VerifySchedule::Never;
        assert_eq!(host.run(&[pair], 300).is_none(), is_off);
        host.seconds = 35 * DAY_SECONDS;
        assert!(!host.report(&pair).overdue);
        host.seconds += HOUR_SECONDS;
        assert_eq!(host.report(&pair).overdue, is_overdue, "{schedule:?}");
        pair.completed = Some(host.now());
        host.run(&[pair], 60);
        assert!(!host.report(&pair).overdue);
    }
}
