//! Keeps a log filter working when it names a module by the path that the module had in a release.
//!
//! The target of an event is its module path. `info,twinblk::daemon::commands=debug` is meant to include the events of
//! `commands::notify`, whose path is `notifications`, so the filter also gets `twinblk::daemon::notifications=debug`.

/// The released and the current path of each module that has moved. A row covers submodules, too. A submodule needs
/// its own row only if it logs and has moved elsewhere than its parent.
const MOVED: [(&str, &str); 5] = [
    ("twinblk::daemon::hypervisor", "twinblk::daemon::workloads"),
    (
        "twinblk::daemon::hypervisor::guest_state",
        "twinblk::daemon::workloads::hypervisor::guest_state",
    ),
    (
        "twinblk::daemon::commands::notify",
        "twinblk::daemon::notifications",
    ),
    (
        "twinblk::daemon::commands::guest::tunnel",
        "twinblk::daemon::migration",
    ),
    (
        "twinblk::daemon::commands::guest::readiness",
        "twinblk::daemon::readiness",
    ),
];

/// Appends a directive for the current path of each moved module that `filter` selects by its released path. Modules
/// that `filter` also selects by their current path keep that level.
///
/// `filter` has the form that `parse_log_level` returns. As in `EnvFilter`, a target matches by string prefix.
pub(super) fn with_current_paths(filter: &str) -> String {
    let mut directives = Vec::from_iter(filter.split(',').filter_map(|it| it.split_once('=')));
    // Several targets may yield the same path. The longest must win, and `EnvFilter` keeps the last of equal ones.
    directives.sort_by_key(|(target, _)| target.len());
    let mut extended = filter.to_owned();
    for (target, level) in &directives {
        for (released, current) in MOVED {
            let path = match target.strip_prefix(released) {
                Some(submodule) => format!("{current}{submodule}"),
                None if released.starts_with(target) && !current.starts_with(target) => {
                    current.to_owned()
                }
                None => continue,
            };
            // A parent of both paths, such as `twinblk::daemon`, does not count.
            let names_current_path =
                |other| path.starts_with(other) && !released.starts_with(other);
            if !directives
                .iter()
                .any(|(other, _)| names_current_path(*other))
            {
                extended += &format!(",{path}={level}");
            }
        }
    }
    extended
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tracing::callsite::{Callsite, Identifier};
    use tracing::field::FieldSet;
    use tracing::metadata::Kind;
    use tracing::subscriber::Interest;
    use tracing::{Level, Metadata, Subscriber};
    use tracing_subscriber::EnvFilter;
    use tracing_subscriber::layer::SubscriberExt;

    use super::super::filter;
    use super::*;

    /// Released and current paths below `twinblk::daemon`: all moved modules that log, and two that have not moved.
    const LOGGING: [(&str, &str); 13] = [
        ("commands::guest::state", "commands::guest::state"),
        ("commands::guest::tunnel::target", "migration::target"),
        ("commands::notify", "notifications"),
        ("hypervisor::driver", "workloads::driver"),
        ("hypervisor::freezer", "workloads::freezer"),
        (
            "hypervisor::guest_state",
            "workloads::hypervisor::guest_state",
        ),
        ("hypervisor::memo", "workloads::memo"),
        ("hypervisor::service", "workloads::service"),
        ("hypervisor::service::fence", "workloads::service::fence"),
        ("hypervisor::stopped", "workloads::stopped"),
        ("hypervisor::supervisor", "workloads::supervisor"),
        ("hypervisor::watchdog", "workloads::watchdog"),
        ("report::decisions", "report::decisions"),
    ];

    /// Stands in for the callsite of an event, whose target would have to be a constant.
    struct AnyCallsite;

    impl Callsite for AnyCallsite {
        fn set_interest(&self, _: Interest) {}

        fn metadata(&self) -> &Metadata<'_> {
            unreachable!("a filter gets the metadata as a parameter")
        }
    }

    /// The most verbose level that `filter` enables for each of these modules of the daemon.
    fn levels<const N: usize>(filter: EnvFilter, modules: [&str; N]) -> [Option<Level>; N] {
        let subscriber = tracing_subscriber::registry().with(filter);
        modules.map(|module| {
            let target = format!("twinblk::daemon::{module}");
            let levels = [
                Level::TRACE,
                Level::DEBUG,
                Level::INFO,
                Level::WARN,
                Level::ERROR,
            ];
            levels.into_iter().find(|level| {
                let fields = FieldSet::new(&[], Identifier(&AnyCallsite));
                let event =
                    Metadata::new("", &target, *level, None, None, None, fields, Kind::EVENT);
                subscriber.enabled(&event)
            })
        })
    }

    #[test]
    fn any_two_released_targets_select_the_same_events_as_in_the_release() {
        let (released, current) = (LOGGING.map(|it| it.0), LOGGING.map(|it| it.1));
        let parents = [
            "",
            "commands",
            "commands::guest",
            "commands::guest::tunnel",
            "hypervisor",
        ];
        let partial_names = ["comm", "hypervisor::", "hypervisor::guest", "hypervisor::s"];
        let modules = released.iter().chain(&parents).chain(&partial_names);
        let mut targets = Vec::from_iter(modules.map(|it| format!("twinblk::daemon::{it}")));
        targets.push("twinblk".to_owned());
        for first in &targets {
            for second in &targets {
                let text = format!("info,{first}=debug,{second}=off");
                assert_eq!(
                    levels(filter(&text).unwrap(), current),
                    levels(EnvFilter::new(&text), released),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_current_path_wins_over_a_released_one_in_either_order() {
        let modules = [
            "workloads::driver",
            "workloads::hypervisor::guest_state",
            "notifications",
        ];
        let (debug, info, warn) = (Level::DEBUG, Level::INFO, Level::WARN);
        for (released, current, expected) in [
            ("hypervisor", "workloads", [warn, warn, info]),
            ("hypervisor", "workloads::driver", [warn, debug, info]),
            ("hypervisor", "workloads::hypervisor", [debug, warn, info]),
            ("hypervisor::driver", "workloads", [warn, warn, info]),
            ("commands", "notifications", [info, info, warn]),
            ("commands", "migration", [info, info, debug]),
        ] {
            let released = format!("twinblk::daemon::{released}=debug");
            let current = format!("twinblk::daemon::{current}=warn");
            for text in [
                format!("info,{released},{current}"),
                format!("info,{current},{released}"),
            ] {
                let found = levels(filter(&text).unwrap(), modules);
                assert_eq!(found, expected.map(Some), "{text}");
            }
        }
    }

    #[test]
    fn a_filter_that_names_no_moved_module_is_unchanged() {
        for text in ["info", "off,replicator=debug", "warn,twinblk::daemon=trace"] {
            assert_eq!(with_current_paths(text), text);
        }
    }

    /// Fails if a module moves again and the table does not follow.
    #[test]
    fn every_current_path_is_a_module() {
        let in_table = MOVED.map(|it| it.1.strip_prefix("twinblk::daemon::").unwrap());
        for module in in_table.into_iter().chain(LOGGING.map(|it| it.1)) {
            let daemon = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/daemon");
            let path = daemon.join(module.replace("::", "/"));
            assert!(
                path.is_dir() || path.with_extension("rs").is_file(),
                "{module}"
            );
        }
    }
}
