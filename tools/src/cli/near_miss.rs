//! Suggests the intended subcommand (*verb*) after an unknown one. The unknown word may be a verb of `virsh` or `pcs`,
//! the second word of one of our verbs, or a typing error. `from_drbd.rs` has the words of `drbdadm`. Does no I/O.
//!
//! Invariant: a verb that destroys data or interrupts guests is suggested only for a word with that meaning, or for a
//! word that is at most one keystroke away from it, and farther from every harmless verb.

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::{CommandLine, from_drbd};

/// Words of other programs, and what to type instead. An entry such as `volume rm` matches `rm` only after `volume`.
const INSTEAD: &[(&str, &str)] = &[
    (
        "migrate, relocate, switchover, failover, ban",
        "twinadm move RES NODE",
    ),
    (
        "shutdown, poweroff, halt, disable, suspend, pause, managedsave, save",
        "twinadm stop RES shuts a guest down",
    ),
    (
        "destroy, kill",
        "twinadm stop RES --force switches a guest off; its disks stay",
    ),
    (
        "reboot, reset",
        "a guest: twinadm restart RES; before you reboot a host: twinadm node drain NODE",
    ),
    ("enable, boot, poweron, cleanup", "twinadm start RES"),
    (
        "resume",
        "a guest: twinadm start RES; a host: twinadm node resume NODE",
    ),
    (
        "define, autostart, manage",
        "define the guest in libvirt, then: twinadm guest protect DOMAIN",
    ),
    (
        "undefine, delete, del, rm, unprotect, guest remove",
        "to keep the guest: twinadm guest release DOMAIN; to delete it with its disks: twinadm guest delete DOMAIN; a resource without a guest: twinadm remove RES",
    ),
    (
        "list, ls",
        "twinadm status lists the resources, twinadm guest list the guests",
    ),
    (
        "dominfo, domstate, domblklist, nodeinfo, info, node list, volume list",
        "twinadm status -v",
    ),
    (
        "df, space, pool, pool-list, pool-info",
        "twinadm status shows the free space of the pools",
    ),
    (
        "dumpxml",
        "virsh has the definition; for the disks: twinadm guest xml RES",
    ),
    (
        "attach-disk, vol-create-as, volume create",
        "twinadm volume add RES --size SIZE --attach",
    ),
    (
        "detach-disk, vol-delete, volume remove, volume delete, volume rm",
        "twinadm volume del RES/VOL",
    ),
    (
        "blockresize, vol-resize, grow, extend",
        "twinadm resize RES --size SIZE --extend",
    ),
    (
        "snapshot-create-as, snapshot take, snapshot add",
        "twinadm snapshot create RES NAME",
    ),
    (
        "snapshot-revert, revert, snapshot revert, snapshot restore",
        "twinadm snapshot rollback RES NAME",
    ),
    (
        "snapshot-delete, snapshot delete, snapshot del, snapshot rm",
        "twinadm snapshot remove RES NAME",
    ),
    ("snapshot ls", "twinadm snapshot list RES"),
    (
        "schedule, backup-begin",
        "now: twinadm backup RES --to DIR; regularly: twinadm set backup.schedule TIME backup.directory DIR",
    ),
    (
        "standby, cordon, node standby, node cordon, cluster standby, node reboot, node shutdown, node stop",
        "twinadm node drain NODE",
    ),
    (
        "unstandby, uncordon, online, node unstandby, node uncordon, node online, node start, cluster unstandby",
        "twinadm node resume NODE",
    ),
    (
        "resource",
        "the verb comes first: twinadm status, twinadm move RES NODE, twinadm start RES, twinadm stop RES",
    ),
    (
        "config, edit, property, constraint",
        "twinadm dump prints the settings, twinadm set KEY VALUE changes one",
    ),
    ("unmanage", "twinadm maintenance on"),
    (
        "stonith, fence",
        "fencing is automatic; twinadm why RES says what a takeover waits for",
    ),
    ("cluster setup", "twinadm init"),
];

/// The last words of the verbs that destroy data, interrupt guests or override a safety rule.
const HARMFUL: &str = "remove delete del restore rollback resolve leave release replace replace-disk invalidate \
    invalidate-remote undo-resync wipe-md wipe-drbd-md create-md repair-md confirm-fenced primary secondary down stop \
    restart detach disconnect suspend-io drill isolate reexec finish";

/// Adds to clap's refusal of a command line, given as its `arguments`, what to type instead.
pub(crate) fn with_tip(error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let mut error = from_drbd::with_tip(error);
    let word = match (error.kind(), error.get(ContextKind::InvalidSubcommand)) {
        (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word))) => word.clone(),
        _ => return error,
    };
    let top = CommandLine::command();
    let mut before = arguments
        .iter()
        .skip(1)
        .take_while(|typed| **typed != *word);
    let parent = before.find_map(|typed| {
        top.find_subcommand(typed)
            .filter(|verb| verb.has_subcommands())
    });
    // clap's own tips only compare letters.
    error.remove(ContextKind::SuggestedSubcommand);
    // The tip for a word of `drbdadm` is kept, unless the word follows a verb: `drbdadm` has no second words.
    if from_drbd::instead_of(&word).is_none() || parent.is_some() {
        error.remove(ContextKind::Suggested);
        if let Some(tip) = tip(parent.map(clap::Command::get_name), &word) {
            from_drbd::suggest(&mut error, tip);
        }
    }
    error
}

/// What to type instead of `word`, which stands first or follows the verb `parent`.
pub(crate) fn tip(parent: Option<&str>, word: &str) -> Option<String> {
    let word = &word.to_lowercase();
    let listed = |typed: &str| {
        let row = INSTEAD
            .iter()
            .find(|(words, _)| words.split(", ").any(|own| own == typed));
        row.map(|(_, tip)| (*tip).to_owned())
    };
    // Most words of other programs are about guests. Below another verb they mean something else.
    let is_about_guests = parent.is_none_or(|parent| parent == "guest");
    let below_parent = parent.and_then(|parent| listed(&format!("{parent} {word}")));
    let known = below_parent.or_else(|| listed(word).filter(|_| is_about_guests));
    known.or_else(|| nearest(parent, word))
}

/// The verbs whose spelling is nearest to `word` by edit distance, if any is near. At equal distance, harmless verbs
/// win over harmful ones.
fn nearest(parent: Option<&str>, word: &str) -> Option<String> {
    let top = CommandLine::command();
    let mut near = Vec::new();
    for verb in top.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        let below = verb
            .get_subcommands()
            .map(|own| (Some(verb.get_name()), own));
        for (first, own) in below.chain([(None, verb)]) {
            let name = own.get_name();
            let typed = first.map_or(name.to_owned(), |first| format!("{first} {name}"));
            let is_harmful = HARMFUL.split(' ').any(|harmful| harmful == name);
            let spellings = own
                .get_name_and_visible_aliases()
                .into_iter()
                .map(str::to_owned);
            let spellings = spellings.chain([typed.replace(' ', "-")]);
            let distance = spellings
                .map(|spelling| strsim::osa_distance(&spelling, word))
                .min()?;
            let is_prefix = word.len() >= 3 && name.starts_with(word);
            let is_near = match parent {
                // `node remove` must not lead to `remove`, which is about resources, but `guest stop` is `stop`.
                Some(parent) if first != Some(parent) => {
                    first.is_none() && distance == 0 && (!is_harmful || parent == "guest")
                }
                // A harmful verb tolerates one typing error only if it was typed in its proper place, after its own
                // parent verb or first on the line. Otherwise it must match exactly.
                _ if is_harmful => distance <= usize::from(first == parent),
                // A harmless verb tolerates one typing error, or two in a longer word, and may be abbreviated.
                _ => distance <= 1 + usize::from(word.len() > 5) || is_prefix,
            };
            near.extend(is_near.then_some(((distance, is_harmful), format!("twinadm {typed}"))));
        }
    }
    let best = near.iter().map(|(rank, _)| *rank).min()?;
    let best = near.into_iter().filter(|(rank, _)| *rank == best);
    Some(Vec::from_iter(best.map(|(_, typed)| typed)).join(", or "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command::TASKS;
    use crate::cli::tests::parse_words;

    /// The tips in the refusal of `line`.
    fn tips(line: &str) -> String {
        let words = Vec::from_iter(
            ["twinadm"]
                .into_iter()
                .chain(line.split(' '))
                .map(OsString::from),
        );
        let text = with_tip(parse_words(&words).expect_err(line), &words).to_string();
        String::from_iter(
            text.lines()
                .filter_map(|line| line.trim().strip_prefix("tip: ")),
        )
    }

    #[test]
    fn a_near_miss_leads_to_the_verb_that_was_meant() {
        for (line, wanted) in [
            ("protect web", "twinadm guest protect"),
            ("protcet web", "twinadm guest protect"),
            ("drain kvm-a", "twinadm node drain"),
            ("--node b Status", "twinadm status"),
            ("staus", "twinadm status"),
            ("snap", "twinadm snapshot"),
            ("snapshot-list r", "twinadm snapshot list"),
            ("snapshot craete r", "twinadm snapshot create"),
            ("rollback r", "twinadm snapshot rollback"),
            ("guest stop web", "twinadm stop"),
            ("guest migrate web", "twinadm move RES NODE"),
            ("cluster status", "twinadm status"),
            ("promte r", "twinadm primary"),
            ("get-gi r", "twinadm show-gi RES"),
        ] {
            assert_eq!(tips(line), wanted, "{line}");
        }
    }

    #[test]
    fn no_harmful_verb_is_suggested_for_another_meaning() {
        for line in [
            "node remove a",
            "node delete a",
            "cluster destroy",
            "remount r",
            "restored-x",
            "wipe r",
            "frobnicate",
        ] {
            assert_eq!(tips(line), "", "{line}");
        }
        assert_eq!(tips("emove r"), "twinadm move");
        assert!(!tips("destroy web").contains("delete"));
    }

    /// A word that becomes a verb must leave the list, or its tip would never be seen.
    #[test]
    fn each_listed_word_gets_its_tip() {
        for (words, tip) in INSTEAD {
            for line in words.split(", ") {
                assert_eq!(tips(line), *tip, "{line}");
            }
        }
    }

    #[test]
    fn tips_and_tasks_name_only_verbs_and_options_that_exist() {
        let top = CommandLine::command();
        let texts = INSTEAD.iter().chain(TASKS).map(|(_, text)| text);
        for command in texts.flat_map(|text| text.split("twinadm ").skip(1)) {
            let mut words = command.split([' ', ',', ';']);
            let mut verb = top.find_subcommand(words.next().unwrap()).expect(command);
            for word in words {
                verb = verb.find_subcommand(word).unwrap_or(verb);
                if let Some(option) = word.strip_prefix("--") {
                    assert!(
                        verb.get_arguments()
                            .any(|own| own.get_long() == Some(option)),
                        "{command}"
                    );
                }
            }
        }
    }
}
