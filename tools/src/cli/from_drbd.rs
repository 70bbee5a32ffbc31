//! Helps users and scripts that type `drbdadm` commands. Does no I/O.
//!
//! [`rearranged`] accepts DRBD's order of words, with options before the subcommand (*verb*). [`with_tip`] adds advice
//! to the usage error for a DRBD verb or option that twinblk calls otherwise or does not need.

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::CommandLine;

/// Verbs with a DRBD option that is dropped, since twinblk always behaves like that: it does not negotiate a disconnect
/// or a detach with the peer, and a resize copies nothing.
const IMPLIED: &[(&str, &str)] = &[
    ("disconnect", "--force"),
    ("detach", "--force"),
    ("resize", "--assume-clean"),
];

const EQUAL_DISKS: &str =
    "if both disks hold the same data, on both nodes: twinadm create-md RES --assume-clean";
const IN_THE_FILES: &str = "settings are in the files: twinadm set KEY VALUE";

/// Words of `drbdadm` and `drbdsetup` that this program does not know, and what to do instead. Options begin with `-`.
const INSTEAD: &[(&[&str], &str)] = &[
    (&["get-gi"], "twinadm show-gi RES"),
    (
        &["set-gi"],
        "to choose the data to keep: twinadm primary RES --force, or twinadm split-brain resolve RES --keep NODE",
    ),
    (&["check-resize"], "twinadm resize RES"),
    (&["dump-xml"], "twinadm dump --format json"),
    (
        &["show"],
        "twinadm dump RES prints the settings; twinadm -n adjust says which are not in force yet",
    ),
    (
        &["overview", "drbd-overview", "sh-status"],
        "twinadm status",
    ),
    (&["peer-role"], "twinadm status RES --json"),
    (&["state"], "twinadm role RES"),
    (&["hidden-commands"], "twinadm help all"),
    (&["adjust-with-progress"], "twinadm adjust"),
    (
        &[
            "wait-con-int",
            "wait-connect-resource",
            "wait-connect-connection",
            "wait-connect-volume",
        ],
        "twinadm wait-connect RES --timeout TIME",
    ),
    (
        &[
            "wait-sync-resource",
            "wait-sync-connection",
            "wait-sync-volume",
        ],
        "twinadm wait-sync RES --timeout TIME",
    ),
    (
        &["sh-dev", "sh-minor", "sh-udev", "sh-mod-parms"],
        "a volume is an NBD export, not a kernel device: twinadm status RES -v prints its URI, twinadm guest xml RES \
         its <disk> element",
    ),
    (
        &["sh-b-pri"],
        "twinadm set RES.prefer NODE; to promote now: twinadm primary RES",
    ),
    (&["new-current-uuid", "--clear-bitmap"], EQUAL_DISKS),
    (
        &["--force-resync"],
        "twinadm invalidate-remote RES --peer NODE",
    ),
    (
        &[
            "disk-options",
            "net-options",
            "peer-device-options",
            "resource-options",
            "syncer",
            "new-path",
            "del-path",
            "-W",
            "--setup-option",
            "--protocol",
            "--verify-alg",
            "--allow-two-primaries",
            "--al-extents",
        ],
        IN_THE_FILES,
    ),
    (
        &["--c-max-rate", "--resync-rate"],
        "twinadm resync RES --max-rate RATE",
    ),
    (
        &["new-resource", "new-peer"],
        "twinadm create RES --size SIZE; if its file exists: twinadm adjust",
    ),
    (&["new-minor", "sh-new-minor"], "twinadm volume add RES/VOL"),
    (&["del-minor"], "twinadm volume del RES/VOL"),
    (
        &["del-resource"],
        "twinadm down RES; permanently: twinadm remove RES",
    ),
    (&["del-peer"], "twinadm disconnect RES"),
    (
        &["forget-peer"],
        "there is always one peer; after its host was replaced: twinadm voter replace NODE",
    ),
    (
        &["rename-resource"],
        "a resource keeps its name: twinadm remove RES, then twinadm adopt NEW --source DISK",
    ),
    (
        &["outdate", "apply-al"],
        "twinblk does this automatically when it is necessary",
    ),
    (
        &["proxy-up", "proxy-down", "sh-lr-of", "-S", "--stacked"],
        "there are no proxies and no stacked resources; for a slow link: twinadm set RES.protocol A RES.failover bounded",
    ),
    (
        &[
            "before-resync-target",
            "after-resync-target",
            "before-resync-source",
            "pri-on-incon-degr",
            "pri-lost-after-sb",
            "pri-lost",
            "fence-peer",
            "unfence-peer",
            "local-io-error",
            "initial-split-brain",
            "out-of-sync",
            "quorum-lost",
            "disconnected",
        ],
        "the daemon runs hooks instead of handlers: /usr/share/doc/twinblk/hooks.md",
    ),
    (
        &["--discard-my-data"],
        "choose the data to keep: twinadm split-brain resolve RES --keep NODE",
    ),
    (
        &["--tentative"],
        "leave it out: diverged replicas are never overwritten; to compare them: twinadm split-brain show RES",
    ),
    (&["--overwrite-data-of-peer"], "twinadm primary RES --force"),
    (&["--max-peers"], "leave it out: there is always one peer"),
    (
        &[
            "--al-stripes",
            "--al-stripe-size-kB",
            "--peer-max-bio-size",
            "--diskless",
            "--reset-bitmap",
        ],
        "leave it out: twinblk chooses this automatically",
    ),
    (
        &["--assume-peer-has-space"],
        "connect the peer, then: twinadm resize RES",
    ),
    (
        &["--start"],
        "leave it out: twinadm verify RES compares the whole volume",
    ),
    (
        &["--sync-from-peer-node-id"],
        "twinadm invalidate RES --from NODE",
    ),
    (
        &[
            "--wfc-timeout",
            "--degr-wfc-timeout",
            "--outdated-wfc-timeout",
            "--wait-after-sb",
        ],
        "--timeout TIME limits the wait",
    ),
    (
        &["--skip-disk", "--skip-net"],
        "leave it out; twinadm -n adjust shows what would change",
    ),
    (
        &["--poll"],
        "for the present counters, run again: twinadm events2 --now --statistics",
    ),
    (&["--json"], "every verb has -o json"),
    (&["-d"], "-n shows what would change"),
    (
        &["-c", "--config-file"],
        "-C DIR names twinblk's configuration directory; to read DRBD's files: twinadm import-drbd FILE",
    ),
    (
        &["-t", "--config-to-test", "-E", "--config-to-exclude"],
        "twinadm check FILE",
    ),
];

/// Options that are required here but not in DRBD, as clap names them.
const REQUIRED: &[(&str, &str)] = &[
    (
        "--from <PEER>",
        "name the node whose data is kept: twinadm invalidate RES --from NODE",
    ),
    (
        "--peer <PEER>",
        "name the node whose data is discarded: twinadm invalidate-remote RES --peer NODE",
    ),
];

/// The command line in twinadm's order, if it has `drbdadm`'s: that takes the options of a verb before it, too, as in
/// `drbdadm -- --force primary r0`.
pub(super) fn rearranged(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let command = CommandLine::command();
    let (program, mut rest) = arguments.split_first()?;
    let (mut line, mut options) = (vec![program.clone()], Vec::new());
    let verb = loop {
        let word = rest.first()?.to_str()?;
        if !word.starts_with('-') {
            break word;
        }
        let long = word.strip_prefix("--");
        let global = command.get_arguments().find(|argument| match long {
            Some(long) => argument.get_long() == long.split('=').next(),
            None => argument
                .get_short()
                .is_some_and(|short| word[1..].starts_with(short)),
        });
        let has_value = word.contains('=') || (long.is_none() && word.len() > 2);
        let takes_next = global.is_some_and(|it| it.get_action().takes_values()) && !has_value;
        let (taken, after) = rest.split_at_checked(1 + usize::from(takes_next))?;
        match global {
            Some(_) => line.extend_from_slice(taken),
            None => options.extend_from_slice(taken),
        }
        rest = after;
    };
    if command.find_subcommand(verb).is_none() && instead_of(verb).is_none() {
        return None;
    }
    line.push(verb.into());
    let is_needed = |word: &&OsString| {
        *word != "--"
            && !IMPLIED
                .iter()
                .any(|(of, option)| *of == verb && word == option)
    };
    line.extend(options.iter().chain(&rest[1..]).filter(is_needed).cloned());
    (line != arguments).then_some(line)
}

/// Adds what to do instead to clap's error about a word of [`INSTEAD`] or [`REQUIRED`]. It replaces clap's own tips,
/// which only compare letters.
pub fn with_tip(mut error: clap::Error) -> clap::Error {
    let kind = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument => ContextKind::InvalidArg,
        _ => return error,
    };
    let tip = match error.get(kind) {
        Some(ContextValue::String(word)) => instead_of(word),
        Some(ContextValue::Strings(missing)) => {
            let found = REQUIRED
                .iter()
                .find(|(option, _)| missing.iter().any(|name| name == option));
            found.map(|(_, tip)| *tip)
        }
        _ => None,
    };
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        suggest(&mut error, tip.to_owned());
    }
    error
}

pub(super) fn suggest(error: &mut clap::Error, tip: String) {
    let tips = ContextValue::StyledStrs(vec![tip.into()]);
    error.insert(ContextKind::Suggested, tips);
}

pub(super) fn instead_of(word: &str) -> Option<&'static str> {
    let found = INSTEAD.iter().find(|(words, _)| words.contains(&word));
    found.map(|(_, tip)| *tip)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::cli::tests::parse_words as parse;

    fn refused(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        with_tip(parse(&words).expect_err(line)).to_string()
    }

    /// A word that twinadm learns later must leave the list, or its tip would never be seen.
    #[test]
    fn each_word_of_drbdadm_is_refused_with_what_to_do_instead() {
        for (words, tip) in INSTEAD {
            for word in *words {
                let line = match word.starts_with('-') {
                    true => format!("twinadm connect r {word}"),
                    false => format!("twinadm {word} r"),
                };
                let text = refused(&line);
                assert!(text.contains(&format!("tip: {tip}")), "{line}: {text}");
                assert_eq!(text.matches("tip:").count(), 1, "{line}: {text}");
            }
        }
    }

    #[test]
    fn the_order_of_drbdadm_means_the_same_as_ours() {
        let read = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            format!("{:?}", parse(&words).expect(line))
        };
        for (drbd, ours) in [
            ("-- --force primary r", "primary r --force"),
            ("--force primary r", "primary r --force"),
            (
                "-n --node b -ojson -- --force create-md r",
                "create-md r --force -n --node b -o json",
            ),
            (
                "--node=b -- --size=1GiB --assume-clean resize r",
                "resize r --size 1GiB --node b",
            ),
            ("disconnect --force r", "disconnect r"),
            ("detach r --force", "detach r"),
        ] {
            assert_eq!(
                read(&format!("twinadm {drbd}")),
                read(&format!("twinadm {ours}"))
            );
        }
        for (line, tip) in [
            ("-- --clear-bitmap new-current-uuid r", EQUAL_DISKS),
            ("-- --discard-my-data connect r", "split-brain resolve"),
            ("-c /etc/drbd.conf dump", "import-drbd"),
            ("invalidate r", "RES --from NODE"),
            ("invalidate-remote r", "RES --peer NODE"),
            ("-- --force connect r", "'--force'"),
        ] {
            let text = refused(&format!("twinadm {line}"));
            assert!(text.contains(tip), "{line}: {text}");
        }
    }

    #[test]
    fn other_mistakes_keep_their_own_tips() {
        assert!(refused("twinadm cstat r").contains("cstate"));
        assert!(!refused("twinadm frobnicate").contains("tip:"));
    }
}
