//! Removes secrets from a text: private keys, tokens, and values whose names say that they are secret. None are
//! gathered on purpose, but people paste them into comments, and programs write them into logs. Pure.

/// Replaces each secret.
const REMOVED: &str = "[removed]";

/// Beginning of a token of `twinadm init`.
const TOKEN: &str = "tbj1.";

/// Parts of names whose values are secret; `_` counts as `-`.
const SECRET_NAMES: [&str; 9] = [
    "authorization",
    "password",
    "passwd",
    "passphrase",
    "secret",
    "private-key",
    "api-key",
    "credential",
    "token",
];

/// The text without its secrets.
pub(crate) fn scrub(bytes: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(bytes);
    let mut out = String::with_capacity(text.len());
    let mut in_key = false;
    for line in text.split_inclusive('\n') {
        if line.contains("-----BEGIN") && line.contains("PRIVATE KEY") {
            in_key = true;
            out.push_str(REMOVED);
            out.push('\n');
        }
        if !in_key {
            out.push_str(&scrub_line(line));
        }
        // Anything that follows a key on its last line is removed, too.
        in_key &= !line.contains("-----END");
    }
    out.into_bytes()
}

fn scrub_line(line: &str) -> String {
    let line = without_urls(&without_tokens(line));
    match SECRET_NAMES
        .iter()
        .filter_map(|name| value_of(&line, name))
        .min()
    {
        Some(at) => format!("{} {REMOVED}\n", &line[..at]),
        None => line,
    }
}

/// Where the value of something called `name` begins, anywhere in the line: behind `=` or `:`, or as the next word of
/// an option. Everything that follows may belong to it.
fn value_of(line: &str, name: &str) -> Option<usize> {
    // Has the same length in bytes as the line.
    let plain = line.to_ascii_lowercase().replace('_', "-");
    plain.match_indices(name).find_map(|(begin, _)| {
        let in_name = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.');
        let end = begin + plain[begin..].find(|letter| !in_name(letter))?;
        let head = plain[..begin].rsplit(|letter| !in_name(letter)).next();
        let is_option = head.is_some_and(|word| word.starts_with("--"));
        let rest = plain[end..].trim_start_matches(['"', '\'', '\\', ' ', '\t']);
        let at = plain.len() - rest.len();
        match rest.starts_with(['=', ':']) {
            true => Some(at + 1),
            false => is_option.then_some(end),
        }
    })
}

/// Any part of a webhook's URL may be its secret.
fn without_urls(line: &str) -> String {
    let mut out = String::new();
    for word in line.split_inclusive(char::is_whitespace) {
        let lower = word.to_ascii_lowercase();
        match ["http://", "https://"]
            .iter()
            .filter_map(|scheme| lower.find(scheme))
            .min()
        {
            Some(at) => out.extend([&word[..at], REMOVED, &word[word.trim_end().len()..]]),
            None => out.push_str(word),
        }
    }
    out
}

/// Replaces each join token, from its prefix to the first character that a token cannot contain.
fn without_tokens(line: &str) -> String {
    let mut parts = line.split(TOKEN);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|letter: char| {
            !letter.is_ascii_alphanumeric() && !matches!(letter, '-' | '_' | '.' | '+' | '/' | '=')
        });
        out.push_str(REMOVED);
        out.push_str(&part[end.unwrap_or(part.len())..]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrubbed(text: &str) -> String {
        String::from_utf8(scrub(text.as_bytes())).unwrap()
    }

    #[test]
    fn keys_tokens_and_secrets_are_gone_and_the_rest_stays() {
        let text = "name = \"lab\"\n-----BEGIN EC PRIVATE KEY-----\nMHcCAQ\n-----END EC PRIVATE KEY-----\nnext\n";
        assert_eq!(scrubbed(text), "name = \"lab\"\n[removed]\nnext\n");
        assert_eq!(
            scrubbed("joined with tbj1.AbC-9_x.yz, fine\n"),
            "joined with [removed], fine\n"
        );
        assert_eq!(
            scrubbed("shared-secret = \"x\"\n"),
            "shared-secret = [removed]\n"
        );
        assert_eq!(
            scrubbed("  DB_PASSWORD: hunter2\n"),
            "  DB_PASSWORD: [removed]\n"
        );
        for told in [
            "# password = \"hunter2\"\n",
            "Nov 21 20:04:11 kvm-a twinblkd[7]: + SMTP_PASSWORD=hunter2\n",
            "webhooks = ['https://example.org/hooks/hunter2']\n",
            "# Authorization: Bearer hunter2\n",
            "export DB_PASSWORD=hunter2\n",
            "{\"user\":\"a\",\"password\":\"hunter2\"}\n",
            "ran mail --smtp-password hunter2 --to root\n",
            "ä PassWord: hunter2\n",
        ] {
            let shown = scrubbed(told);
            assert!(
                !shown.contains("hunter2") && shown.contains(REMOVED),
                "{shown}"
            );
        }
        let sentence = "the secret of it is: patience\n";
        assert_eq!(scrubbed(sentence), sentence);
        assert_eq!(
            scrubbed("-----BEGIN PRIVATE KEY-----\ncut off"),
            "[removed]\n"
        );
        let certificate = "-----BEGIN CERTIFICATE-----\nMII\n-----END CERTIFICATE-----\n";
        assert_eq!(scrubbed(certificate), certificate);
    }
}
