//! For `twinadm doctor`: finds out whether AppArmor lets libvirt's guests connect to twinblk's sockets, by reading the
//! file rules that all their profiles share.
//!
//! libvirt adds a rule for each file of a guest, but none for the socket of a network disk. So without a local rule,
//! such a guest does not start.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use twinblk_api::text::quoted;
use twinblk_host::input_file::read_text;

use super::Denial;

/// What the profile of each guest consists of, below the policy's directory.
const SOURCES: [&str; 2] = ["libvirt/TEMPLATE.qemu", "abstractions/libvirt-qemu"];

/// Where local rules go: in libvirt's own directory if the abstraction includes it, otherwise in Debian's older file.
const DROP_IN_DIR: &str = "abstractions/libvirt-qemu.d";
const LOCAL_FILE: &str = "local/abstractions/libvirt-qemu";

/// Longest file that is read, in bytes.
const FILE_LEN_MAX: u64 = 1 << 20;

/// Whether the kernel applies file rules when a process connects to a Unix socket. Ubuntu's kernels do; those of Debian
/// 12 and 13 do not.
pub(super) fn mediates_sockets(root: &Path) -> bool {
    let features = root.join("sys/kernel/security/apparmor/features");
    ["network/af_unix", "network_v9/af_unix"]
        .iter()
        .any(|feature| features.join(feature).exists())
}

/// A rule for files.
#[derive(Debug)]
struct Rule {
    denies: bool,
    pattern: String,
    permissions: String,
}

/// The file rules of a guest's profile.
#[derive(Debug)]
pub(super) struct Profile {
    dir: PathBuf,
    included: BTreeSet<PathBuf>,
    rules: Vec<Rule>,
}

impl Profile {
    /// Reads the shared rules from the policy below `root`.
    pub(super) fn of_guests(root: &Path) -> Self {
        let mut profile = Self {
            dir: root.join("etc/apparmor.d"),
            included: BTreeSet::new(),
            rules: Vec::new(),
        };
        for source in SOURCES {
            profile.include(profile.dir.join(source));
        }
        profile
    }

    /// Adds the rules of a file, or of all files in a directory, following `include` lines. Each path is read once.
    fn include(&mut self, path: PathBuf) {
        if !self.included.insert(path.clone()) {
            return;
        }
        for entry in fs::read_dir(&path).into_iter().flatten().flatten() {
            if entry.path().is_file() {
                self.include(entry.path());
            }
        }
        let Ok(file) = read_text(&path, FILE_LEN_MAX) else {
            return;
        };
        for line in file.text.lines().map(str::trim) {
            match line
                .strip_prefix('#')
                .unwrap_or(line)
                .strip_prefix("include")
            {
                Some(rest) => {
                    let name = rest.split(['<', '>', '"']).nth(1);
                    name.into_iter()
                        .for_each(|name| self.include(self.dir.join(name)));
                }
                None => self.rules.extend(Rule::parse(line)),
            }
        }
    }

    /// Whether QEMU may connect to `socket`, which takes the permissions to read and to write.
    pub(super) fn allows(&self, socket: &Path) -> bool {
        let path = socket.to_string_lossy();
        let rules = self.rules.iter().filter(|it| matches(&it.pattern, &path));
        let rules: Vec<_> = rules.collect();
        ['r', 'w'].into_iter().all(|permission| {
            let mut relevant = rules
                .iter()
                .filter(|rule| rule.permissions.contains(permission));
            relevant.clone().next().is_some() && relevant.all(|rule| !rule.denies)
        })
    }

    /// The explanation for a denied `socket`, with the shell command that allows all sockets in its directory.
    pub(super) fn denial(&self, socket: &Path) -> Denial {
        let file = match self.included.contains(&self.dir.join(DROP_IN_DIR)) {
            true => self.dir.join(DROP_IN_DIR).join("twinblk"),
            false => self.dir.join(LOCAL_FILE),
        };
        let word =
            |path: Option<&Path>| quoted(&path.unwrap_or(&file).to_string_lossy()).into_owned();
        let rule = format!("\"{}\" rw,", socket.with_file_name("*.sock").display());
        let command = format!(
            "mkdir -p {} && echo {} >> {}",
            word(file.parent()),
            quoted(&rule),
            word(None)
        );
        Denial {
            why: "no rule in libvirt's profile for guests allows it, or one denies it, so guests do not start".to_owned(),
            steps: vec![format!("on both hosts: {command}")],
        }
    }
}

impl Rule {
    /// Parses `[audit] [allow|deny] [file] PATH PERMISSIONS,`, where the last two may be swapped. A rule with `owner`
    /// does not count: the sockets belong to the daemon.
    fn parse(line: &str) -> Option<Self> {
        let rule = line.split('#').next()?.trim().strip_suffix(',')?;
        let rule = rule.replace("@{run}", "/{,var/}run");
        let (pattern, others) = match rule.split('"').collect::<Vec<_>>()[..] {
            [before, pattern, after] => (pattern, format!("{before} {after}")),
            _ => {
                let pattern = rule.split_whitespace().find(|word| word.starts_with('/'))?;
                (pattern, rule.replacen(pattern, " ", 1))
            }
        };
        let words = others
            .split_whitespace()
            .filter(|word| !["audit", "allow", "file"].contains(word));
        let (denies, permissions) = match words.collect::<Vec<_>>()[..] {
            [permissions] => (false, permissions),
            ["deny", permissions] => (true, permissions),
            _ => return None,
        };
        Some(Self {
            denies,
            pattern: pattern.replace("//", "/"),
            permissions: permissions.to_owned(),
        })
    }
}

/// Whether one of AppArmor's patterns matches all of `path`. Unlike in a shell, `**` may stand anywhere.
fn matches(pattern: &str, path: &str) -> bool {
    let matches_after_wildcard = |len_max: usize, rest: &str| {
        (0..=len_max).any(|len| path.get(len..).is_some_and(|path| matches(rest, path)))
    };
    let (mut wanted, mut given) = (pattern.chars(), path.chars());
    match (wanted.next(), wanted.as_str()) {
        (None, _) => path.is_empty(),
        (Some('*'), rest) => match rest.strip_prefix('*') {
            Some(rest) => matches_after_wildcard(path.len(), rest),
            None => matches_after_wildcard(path.find('/').unwrap_or(path.len()), rest),
        },
        (Some('{'), rest) => alternatives(rest).is_some_and(|(all, rest)| {
            all.iter().any(|one| matches(&format!("{one}{rest}"), path))
        }),
        (Some('['), rest) => rest.split_once(']').is_some_and(|(class, rest)| {
            let class = glob::Pattern::new(&format!("[{}]", class.replacen('^', "!", 1)));
            let is_in = |letter: char| class.is_ok_and(|class| class.matches(&letter.to_string()));
            given.next().is_some_and(is_in) && matches(rest, given.as_str())
        }),
        (Some(wanted), rest) => {
            let fits = |letter| letter == wanted || (wanted == '?' && letter != '/');
            given.next().is_some_and(fits) && matches(rest, given.as_str())
        }
    }
}

/// Splits what follows a `{` into the alternatives and the text after their `}`.
fn alternatives(text: &str) -> Option<(Vec<&str>, &str)> {
    let (mut all, mut start, mut depth) = (Vec::new(), 0, 0_usize);
    for (at, character) in text.char_indices() {
        match (character, depth) {
            ('{', _) => depth += 1,
            (',' | '}', 0) => {
                all.push(&text[start..at]);
                start = at + 1;
                if character == '}' {
                    return Some((all, &text[start..]));
                }
            }
            ('}', _) => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use test_common::TestDir;

    const SOCKET: &str = "/run/twinblk/nbd/vm-web.sock";

    fn with_abstraction(text: &str) -> TestDir {
        let root = TestDir::new("apparmor");
        let dir = root.join("etc/apparmor.d/abstractions");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("libvirt-qemu"), text).unwrap();
        root
    }

    #[test]
    fn only_a_rule_for_reading_and_writing_the_socket_counts() {
        for (rules, allows) in [
            ("/run/twinblk/nbd/*.sock rw,", true),
            ("  /{,var/}run/twinblk/** rwk, # ours\r\n", true),
            (
                "audit allow file wr @{run}/twinblk/nbd/vm-[a-z]?b.sock,",
                true,
            ),
            ("/run/**.sock r,\n\"/run/{a,twinblk{,2}}/*/*\" w,", true),
            ("# /run/twinblk/nbd/*.sock rw,", false),
            ("/run/twinblk/nbd/*.sock r,", false),
            ("/run/twinblk/* rw,", false),
            ("owner /run/twinblk/** rw,", false),
            ("/run/** rw,\ndeny /run/twinblk/** w,", false),
            ("#include <abstractions/libvirt-qemu>", false),
        ] {
            let profile = Profile::of_guests(&with_abstraction(rules));
            assert_eq!(profile.allows(Path::new(SOCKET)), allows, "{rules}");
        }
    }

    #[test]
    fn the_printed_command_adds_a_rule_that_the_profile_includes() {
        let socket = Path::new("/run/it's here/vm-web.sock");
        for include in [
            "#include <local/abstractions/libvirt-qemu>",
            "include if exists <abstractions/libvirt-qemu.d>",
        ] {
            let root = with_abstraction(include);
            let denial = Profile::of_guests(&root).denial(socket);
            let command = denial.steps[0].strip_prefix("on both hosts: ").unwrap();
            assert!(
                Command::new("sh")
                    .args(["-c", command])
                    .status()
                    .unwrap()
                    .success()
            );
            assert!(Profile::of_guests(&root).allows(socket), "{command}");
        }
    }
}
