//! Parsers for the values of `[notify]`, which says who is told about problems: mail addresses, webhook names and
//! delays.
//!
//! The table holds neither the secret URLs of webhooks nor a program to run, because it is copied to every node.

use std::time::Duration;

use twinblk_api::Code;

use super::diagnostic::Findings;
use super::quantity::parse_duration;
use super::source::Located;
use super::units::name_fault;

const LIST_LEN_MAX: usize = 16;
const ADDRESS_LEN_MAX: usize = 254;
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(3600);

/// Accepts nothing that sendmail could take for an option, a file, a program or another header.
pub(super) fn parse_address(text: &str) -> Result<String, String> {
    let is_word = |part: &str| {
        part.starts_with(|letter: char| letter.is_ascii_alphanumeric() || letter == '_')
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-+='".contains(&byte))
    };
    match text.len() <= ADDRESS_LEN_MAX && text.splitn(2, '@').all(is_word) {
        true => Ok(text.to_owned()),
        false => Err("write one plain address, such as \"ops@example.org\" or \"root\"".to_owned()),
    }
}

pub(super) fn parse_webhook(text: &str) -> Result<String, String> {
    match name_fault(text) {
        None => Ok(text.to_owned()),
        Some(_) => Err("write a name such as \"chat\"; its URL is secret, and belongs in /etc/twinblk/webhooks/chat".to_owned()),
    }
}

pub(super) fn parse_delay(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|delay| (DELAY_MIN..=DELAY_MAX).contains(delay))
        .ok_or_else(|| "write a time from \"1s\" to \"1h\"".to_owned())
}

pub(super) fn read_list(
    key: &str,
    items: &[Located<&str>],
    parse: fn(&str) -> Result<String, String>,
    found: &mut Findings,
) -> Vec<String> {
    let mut list = Vec::new();
    for item in items {
        let hint = match parse(item.value) {
            Ok(value) if list.contains(&value) => "it is listed twice".to_owned(),
            Ok(_) if list.len() == LIST_LEN_MAX => format!("write at most {LIST_LEN_MAX}"),
            Ok(value) => {
                list.push(value);
                continue;
            }
            Err(hint) => hint,
        };
        // The message reaches the log and the status, so it does not quote what may be a URL.
        found.at(
            Code::BadValue,
            item.span,
            format!("`{key}` has an invalid entry"),
            hint,
        );
    }
    list
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Diagnostic, FileKind, SourceFile};

    const HEAD: &str = "cluster.name = 'lab'\nnode.a.address = ['10.0.0.1:1']\nnode.b.address = ['10.0.0.2:1']\n[notify]\n";

    fn read(text: String) -> Result<Config, Vec<Diagnostic>> {
        let (kind, path) = (FileKind::Cluster, "lab.toml".to_owned());
        crate::config::parse(&[SourceFile { kind, path, text }]).map(|checked| checked.config)
    }

    #[test]
    fn a_dump_keeps_every_key() {
        let keys = "mail = ['root', 'a+b@c.org']\nfrom = 'x@c.org'\nwebhooks = ['chat']\ndelay = '5s'\ndowntime = '2h'";
        let config = read(format!("{HEAD}{keys}")).unwrap();
        assert_eq!(config.tables().last().unwrap().entries.len(), 5);
        assert_eq!(read(config.to_toml(false)).unwrap(), config);
    }

    #[test]
    fn options_headers_paths_and_urls_are_refused() {
        for line in [
            "mail = ['-Xfile']",
            "mail = ['|cat']",
            "mail = ['a@b@c']",
            "mail = ['a@']",
            "mail = ['a', 'a']",
            "from = \"a\\nBcc: b\"",
            "webhooks = ['../hunter2']",
            "webhooks = ['https://example.org/hunter2']",
            "delay = '0s'",
        ] {
            let found = read(format!("{HEAD}{line}")).unwrap_err();
            assert!(
                found.iter().all(|it| !it.message.contains("hunter2")),
                "{line}"
            );
        }
    }
}
