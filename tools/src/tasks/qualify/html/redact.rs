//! Removes secrets and addresses from the result of `twinadm qualify`, before it becomes an HTML page that may be
//! attached to a public bug report. No I/O.
//!
//! Messages quote `doctor`, libvirt and the kernel, so addresses are found by their form. Equal addresses get the same
//! number, which keeps "`[address 1]` does not reach `[address 2]`" useful. In doubt a word is removed.

use std::net::Ipv6Addr;

use super::super::outcome::Qualification;
use crate::render::scrub::scrub;
use crate::tasks::config::set::is_key;

/// The longest DNS name; every other address is shorter.
const ADDRESS_LEN_MAX: usize = 255;

/// Endings of files and units, which would otherwise pass for top-level domains.
const EXTENSIONS: [&str; 24] = [
    "bin", "conf", "fd", "html", "img", "iso", "json", "lock", "log", "md", "mount", "pem", "pid",
    "qcow2", "raw", "rom", "rules", "service", "sock", "socket", "target", "timer", "toml", "xml",
];

/// The result without secrets and addresses. Models and versions stay as they are: they come from no user, and a
/// kernel `5.15.167.4` looks like an address.
pub(super) fn redacted(result: &Qualification) -> Qualification {
    let hosts = result.hosts.iter().map(|host| host.node.clone());
    let mut redactor = Redactor {
        hosts: hosts.collect(),
        seen: Vec::new(),
    };
    let mut result = result.clone();
    let mut texts = vec![&mut result.cluster, &mut result.node];
    for host in &mut result.hosts {
        texts.push(&mut host.node);
        texts.extend(host.links.iter_mut().map(|link| &mut link.interface));
    }
    for check in result.stages.iter_mut().flat_map(|stage| &mut stage.checks) {
        texts.extend(check.subject.as_mut());
        texts.push(&mut check.message);
        texts.extend(check.next.as_mut());
        texts.extend(check.figures.iter_mut().map(|figure| &mut figure.name));
    }
    for suggestion in &mut result.suggestions {
        texts.extend([&mut suggestion.command, &mut suggestion.reason]);
    }
    for text in texts {
        *text = redactor.redact(text);
    }
    result
}

/// Replaces addresses in texts, and numbers them consistently. `hosts` are the names of the cluster's hosts.
struct Redactor {
    hosts: Vec<String>,
    /// The addresses so far; each one's number is its place here.
    seen: Vec<String>,
}

impl Redactor {
    /// Removes the secrets from `text`, and replaces each address that begins at a word boundary by `[address N]`.
    fn redact(&mut self, text: &str) -> String {
        let text = self.without_domains(&String::from_utf8_lossy(&scrub(text.as_bytes())));
        let mut rest = text.trim_end();
        let mut out = String::new();
        while let Some(first) = rest.chars().next() {
            let begins_word = !out.ends_with(char::is_alphanumeric);
            let word = prefix(rest, is_in_name).trim_end_matches('.');
            let len = match begins_word.then(|| self.address_len(rest)).flatten() {
                // Keep a configuration key such as `quorum.timing`, although it has the form of a DNS name.
                Some(_) if is_key(word) => {
                    out += word;
                    word.len()
                }
                Some(len) => {
                    out += &format!("[address {}]", self.number_of(&rest[..len]));
                    len
                }
                None => {
                    out.push(first);
                    first.len_utf8()
                }
            };
            rest = &rest[len..];
        }
        out
    }

    /// Shortens a host `kvm-a.example.org` to `kvm-a`, unless the other one would get the same name.
    fn without_domains(&self, text: &str) -> String {
        let shortened = self.hosts.iter().filter_map(|host| {
            let short = first_label(host);
            let namesakes = self.hosts.iter().filter(|it| first_label(it) == short);
            (namesakes.count() == 1 && dns_name(host).is_some()).then_some((host, short))
        });
        shortened.fold(text.to_owned(), |text, (host, short)| {
            text.replace(host, short)
        })
    }

    fn number_of(&mut self, address: &str) -> usize {
        let address = address.to_lowercase();
        let known = self.seen.iter().position(|seen| *seen == address);
        1 + known.unwrap_or_else(|| {
            self.seen.push(address);
            self.seen.len() - 1
        })
    }

    /// The length of the address with which `text` begins, if any.
    fn address_len(&self, text: &str) -> Option<usize> {
        let forms = [url, disk_id, wwid, ipv6, hardware_id, dns_name, ipv4];
        self.mail(text)
            .or_else(|| forms.iter().find_map(|form| form(text)))
    }

    /// The length of a leading mail address. `web@kvm-a`, where `kvm-a` is a host of the cluster, names a guest and is
    /// kept.
    fn mail(&self, text: &str) -> Option<usize> {
        let user = prefix(text, |letter| is_in_name(letter) || letter == '+');
        let domain =
            prefix(text[user.len()..].strip_prefix('@')?, is_in_name).trim_end_matches('.');
        let is_host = self.hosts.iter().any(|host| first_label(host) == domain);
        let is_mail = !user.is_empty() && domain.starts_with(char::is_alphanumeric) && !is_host;
        is_mail.then_some(user.len() + 1 + domain.len())
    }
}

/// The length of a leading URL of any scheme. One without host and query, such as `qemu:///system`, is kept.
fn url(text: &str) -> Option<usize> {
    let scheme = prefix(text, |letter| {
        letter.is_ascii_alphanumeric() || letter == '+'
    });
    let rest = text[scheme.len()..].strip_prefix("://")?;
    let rest = rest.split(char::is_whitespace).next()?;
    let rest = rest.trim_end_matches(['\'', '"', '`', ')', ',', ';', ':', '.']);
    (!rest.starts_with('/') || rest.contains('?'))
        .then_some(scheme.len() + "://".len() + rest.len())
}

/// The length of a leading `/dev/disk/by-*` path. These contain serial numbers, and the addresses of iSCSI targets.
fn disk_id(text: &str) -> Option<usize> {
    let is_in_path = |letter| is_in_name(letter) || matches!(letter, '/' | ':');
    (text.starts_with("/dev/disk/by-"))
        .then(|| prefix(text, is_in_path).trim_end_matches([':', '.']).len())
}

/// The length of a leading WWID, the serial number after which multipath names a disk. The shortest kind has 64 bits.
fn wwid(text: &str) -> Option<usize> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let len = prefix(digits, |letter| letter.is_ascii_hexdigit()).len();
    (len >= 16).then_some(text.len() - digits.len() + len)
}

/// The length of the longest leading IPv6 address. A colon or a full stop of the sentence may follow it.
fn ipv6(text: &str) -> Option<usize> {
    let candidate = prefix(text, |letter| {
        letter.is_ascii_hexdigit() || matches!(letter, ':' | '.')
    });
    ("::1".len()..=candidate.len()).rev().find(|len| {
        candidate[..*len].parse::<Ipv6Addr>().is_ok()
            && !text[*len..].starts_with(char::is_alphanumeric)
    })
}

/// The length of a leading IPv4 address, also with hyphens, as in the host name `dhcp-192-168-0-66`.
fn ipv4(text: &str) -> Option<usize> {
    ['.', '-'].into_iter().find_map(|separator| {
        let candidate = prefix(text, |letter| {
            letter.is_ascii_digit() || letter == separator
        });
        let octets = Vec::from_iter(candidate.split(separator).take(4));
        let is_address = octets.len() == 4 && octets.iter().all(|it| it.parse::<u8>().is_ok());
        is_address.then(|| octets.concat().len() + 3)
    })
}

/// A MAC address, an interface that is named after one, or a UUID: that of a host is often its serial number.
fn hardware_id(text: &str) -> Option<usize> {
    let named = text
        .strip_prefix("enx")
        .or_else(|| text.strip_prefix("wlx"));
    if named.is_some_and(|rest| prefix(rest, |letter| letter.is_ascii_hexdigit()).len() == 12) {
        return Some("enx".len() + 12);
    }
    [':', '-'].into_iter().find_map(|separator| {
        let candidate = prefix(text, |letter| {
            letter.is_ascii_hexdigit() || letter == separator
        });
        let lens = Vec::from_iter(candidate.split(separator).map(str::len));
        let pairs = lens.iter().take_while(|len| **len == 2).count();
        match pairs {
            6.. => Some(3 * pairs - 1),
            _ => lens.starts_with(&[8, 4, 4, 4, 12]).then_some(36),
        }
    })
}

/// The length of a leading DNS name: a word with dots that is neither a number nor a file name.
fn dns_name(text: &str) -> Option<usize> {
    let mut name = prefix(text, is_in_name).trim_end_matches(['.', '-']);
    if !name.starts_with(char::is_alphanumeric) {
        return None;
    }
    loop {
        let (stem, last) = name.rsplit_once('.')?;
        // A file may be named after a machine, as in `db.example.org.1.img`.
        if EXTENSIONS.contains(&last) || !last.starts_with(char::is_alphabetic) {
            name = stem;
        } else {
            let letters = last.chars().take_while(|it| it.is_alphabetic()).count();
            return (letters >= 2 && !last.contains('_')).then_some(name.len());
        }
    }
}

fn first_label(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '.' | '-' | '_')
}

/// The characters at the beginning of `text` that `belongs` accepts.
fn prefix(text: &str, belongs: impl Fn(char) -> bool) -> &str {
    let accepted = text
        .chars()
        .take(ADDRESS_LEN_MAX)
        .take_while(|letter| belongs(*letter));
    &text[..accepted.map(char::len_utf8).sum::<usize>()]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::outcome::sample;
    use super::*;

    fn redact(text: &str) -> String {
        let hosts = vec!["kvm-a.example.org".to_owned(), "kvm-b".to_owned()];
        let seen = Vec::new();
        Redactor { hosts, seen }.redact(text)
    }

    #[test]
    fn each_form_of_address_is_removed_and_its_sentence_stays() {
        for (text, expected) in [
            (
                "10.9.0.1:7790, 10.9.0.2 and 10.9.0.1.",
                "#1:7790, #2 and #1.",
            ),
            ("to [2001:db8::7]:7790", "to [#1]:7790"),
            ("fe80::240:56aa:abba:1234: refused", "#1: refused"),
            (
                "{\"address\":\"2001:db8:8c00::34/64\"}",
                "{\"address\":\"#1/64\"}",
            ),
            ("addr:fe80::1%eno1 ::ffff:10.0.0.1", "addr:#1%eno1 #2"),
            (
                "52:54:00:AB:cd:01 or 52-54-00-ab-cd-02: twice",
                "#1 or #2: twice",
            ),
            ("enx525400abcd01 is down", "#1 is down"),
            ("host 4c4c4544-0042-3510-8054-b4c04f4e3732", "host #1"),
            ("abc-10.159.14.1 dhcp-192-168-0-66", "abc-#1 dhcp-#2"),
            (
                "nas.example.org:/backup, NAS.example.org.",
                "#1:/backup, #1.",
            ),
            (
                "/srv/db.example.org.1.img bücher.example",
                "/srv/#1.1.img #2",
            ),
            (
                "mail to <ops+kvm@example.org>, root@nas",
                "mail to <#1>, #2",
            ),
            ("at 'qemu+ssh://root:pw@nas/system': no", "at '#1': no"),
            ("qemu+unix:///system?socket=/x", "#1"),
            ("/dev/disk/by-id/ata-WDC_WCC4E1234567: slow", "#1: slow"),
            (
                "/dev/mapper/3600a098038303053453f463045727a6b-part1 wwn-0x5000c500a1b2c3d4",
                "/dev/mapper/#1-part1 wwn-#2",
            ),
            ("https://example.org/hook/s3cr3t failed", "[removed] failed"),
            ("join tbj1.AbC-9_x.yz", "join [removed]"),
            ("it said password=hunter2", "it said password= [removed]"),
            ("node.example.org node.lan=1", "#1 #2=1"),
            ("kvm-a.example.org to kvm-b", "kvm-a to kvm-b"),
        ] {
            let expected = expected
                .replace("#1", "[address 1]")
                .replace("#2", "[address 2]");
            assert_eq!(redact(text), expected);
        }
    }

    #[test]
    fn figures_files_keys_and_versions_stay() {
        for text in [
            "1.25 ms, e.g. at 09:24:45 on 2026-11-21; 1,003,400/s",
            "twinadm set quorum.timing fast, or resource.vm-web.guest.migrate-to=peer",
            "/etc/twinblk/twinblk.toml, /srv/vm-web.1.img, libvirtd.service, twinblk-backup@.timer",
            "QEMU 10.0.3 on 6.12.48+deb13-amd64 at qemu:///system, device 0000:00:1f.2",
            "kernel.io_uring_disabled is 2 for web@kvm-b; see /usr/share/doc/twinblk/guests.md",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn every_text_of_a_result_is_redacted_but_no_version() {
        let stored = serde_json::to_string(&sample()).unwrap();
        let mut stored = stored
            .replace("kvm-a", "kvm.north.example")
            .replace("kvm-b", "kvm.south.example");
        for word in ["lab", "br0", "throughput", "lz4", "slower", "switch"] {
            stored = stored.replace(word, &format!("{word} 10.9.0.1"));
        }
        let result = redacted(&serde_json::from_str(&stored).unwrap());
        let shown = serde_json::to_string(&result).unwrap();
        assert!(
            !shown.contains("10.9.") && !shown.contains("example"),
            "{shown}"
        );
        assert_ne!(result.hosts[0].node, result.hosts[1].node);
        assert_eq!(result.hosts[1].kernel.as_deref(), Some("6.12.48.1-amd64"));
    }

    proptest! {
        #[test]
        fn no_ip_address_survives_in_any_text(
            address: std::net::IpAddr,
            before in "[a-f0-9ä.:@/ -]{0,12}[ (=]",
            after in "[:.,/]?( [a-f0-9ä.:@/ -]{0,12})?",
        ) {
            let shown = redact(&format!("{before}{address}{after}"));
            prop_assert!(address.is_unspecified() || !shown.contains(&address.to_string()), "{}", shown);
        }
    }
}
