//! For `twinadm import-drbd`: reads the options in DRBD's configuration into [`Setting`]s. Old spellings and sections
//! are normalised to those of DRBD 8.4, and the values that the import uses are validated.
//!
//! An option can be given for a resource, a volume, a host or a connection. That is its [`Scope`], and
//! [`most_specific`] picks the one that applies to a replica, as DRBD does.

use super::model::Setting;
use super::statement::{ParseError, Statement, short};

/// Most options of one resource, or of `common`. DRBD has about 100, and some can be given for each volume.
const SETTINGS_MAX: usize = 1024;

/// What an option is limited to by the sections around it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    /// Index of the `on` section.
    pub(crate) host: Option<usize>,
    pub(crate) volume: Option<u16>,
    /// The hosts of a `connection` or `connection-mesh`, with a bit for each index.
    pub(crate) connection: Option<u64>,
}

/// One volume on one host, and the host at the other end of its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replica {
    pub(crate) host: usize,
    pub(crate) peer: usize,
    pub(crate) volume: u16,
}

impl Scope {
    fn covers(&self, replica: Replica) -> bool {
        let both = (1 << replica.host) | (1 << replica.peer);
        self.host.is_none_or(|host| host == replica.host)
            && self.volume.is_none_or(|volume| volume == replica.volume)
            && self.connection.is_none_or(|hosts| hosts & both == both)
    }
}

/// Of `settings` for one option, the one that applies to `replica`: a connection overrides a host, a host a volume,
/// and a volume the resource. Within a section the last one counts.
pub(crate) fn most_specific<'s>(settings: &[&'s Setting], replica: Replica) -> Option<&'s Setting> {
    let applying = settings.iter().filter(|set| set.scope.covers(replica));
    applying.copied().max_by_key(|set| {
        let scope = &set.scope;
        (
            scope.connection.is_some(),
            scope.host.is_some(),
            scope.volume.is_some(),
        )
    })
}

impl Setting {
    /// The option's present name, whichever spelling the file has.
    pub(crate) fn name(&self) -> &str {
        match self.key.text.as_str() {
            "rate" => "resync-rate",
            "after" => "resync-after",
            "outdate-peer" => "fence-peer",
            key => key.strip_prefix("no-").unwrap_or(key),
        }
    }
}

/// Parses a number with an optional unit; `bare` is the unit of one that has none.
pub(crate) fn number(text: &str, bare: u64) -> Option<u64> {
    let (digits, factor) = match text.char_indices().last()? {
        (at, 'K' | 'k') => (&text[..at], 1 << 10),
        (at, 'M' | 'm') => (&text[..at], 1 << 20),
        (at, 'G' | 'g') => (&text[..at], 1 << 30),
        (at, 's') => (&text[..at], 512),
        _ => (text, bare),
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// Collects the options of a section, or the one option that `statement` is.
pub(super) fn read(
    statement: &Statement,
    scope: &Scope,
    into: &mut Vec<Setting>,
) -> Result<(), ParseError> {
    let (section, options) = match &statement.block {
        Some(inner) => (statement.name(), inner.as_slice()),
        None => ("", std::slice::from_ref(statement)),
    };
    if let Some(word) = statement
        .arguments()
        .first()
        .filter(|_| !section.is_empty())
    {
        let message = format!("`{}` is not a section with a name", short(section));
        let label = "is there a `;` missing before it?";
        return Err(ParseError::new(word.at, message, label));
    }
    for option in options {
        // drbdadm adds options of its own to a dump, such as `_name`.
        let Some(key) = option.words.first().filter(|it| !it.text.starts_with('_')) else {
            continue;
        };
        if into.len() == SETTINGS_MAX {
            return Err(ParseError::too_many(
                key.at,
                SETTINGS_MAX,
                "options in one place",
            ));
        }
        let mut set = Setting {
            section: String::new(),
            key: key.clone(),
            value: match option.arguments() {
                [] if key.text.starts_with("no-") => "no".to_owned(),
                [] => "yes".to_owned(),
                many if section == "proxy" || key.text == "become-primary-on" => {
                    let words: Vec<_> = many.iter().map(|word| word.text.as_str()).collect();
                    words.join(" ")
                }
                _ => option.value()?.text.clone(),
            },
            scope: scope.clone(),
        };
        if option.block.is_some() && section != "proxy" {
            let message = format!(
                "`{}` cannot be within `{}`",
                short(&key.text),
                short(section)
            );
            let label = "is there a `}` missing before it?";
            return Err(ParseError::new(key.at, message, label));
        }
        set.section = present_section(section, set.name()).to_owned();
        if let Some(expected) = expected_instead(&set) {
            let (key, value) = (short(&key.text), short(&set.value));
            let at = option.words.last().map_or(option.at(), |word| word.at);
            let message = format!("`{key}` cannot be `{value}`");
            return Err(ParseError::new(at, message, format!("write {expected}")));
        }
        into.push(set);
    }
    Ok(())
}

/// The section that an option has had since DRBD 8.4.
fn present_section<'s>(section: &'s str, name: &str) -> &'s str {
    match (section, name) {
        ("", "protocol") | ("syncer", "verify-alg" | "csums-alg" | "use-rle") => "net",
        ("syncer", "cpu-mask" | "on-no-data-accessible") => "options",
        ("syncer", _) => "disk",
        _ => section,
    }
}

/// If twinblk imports this option and its value is invalid: a description of the valid values. An invalid value must be
/// an error, or it would silently become the default.
fn expected_instead(set: &Setting) -> Option<String> {
    let value = set.value.as_str();
    let words: &[&str] = match set.name() {
        "protocol" if ["a", "b", "c"].contains(&value) => return None,
        "protocol" => &["A", "B", "C"],
        "al-updates" | "allow-two-primaries" => &["yes", "no"],
        "on-congestion" => &["block", "pull-ahead", "disconnect"],
        "on-no-quorum" => &["suspend-io", "io-error"],
        "quorum" if number(value, 1).is_some() => return None,
        "quorum" => &["off", "majority", "all"],
        "al-extents" | "disk-timeout" | "resync-rate" | "c-max-rate" | "c-plan-ahead" => {
            let expected = "a number, which may end with K, M or G";
            return number(value, 1024).is_none().then(|| expected.to_owned());
        }
        _ => return None,
    };
    (!words.contains(&value)).then(|| format!("one of {}", words.join(", ")))
}
