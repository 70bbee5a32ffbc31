//! Reads the definitions of a domain whose QEMU is halted from libvirt's files.
//!
//! From libvirt 11.0 on, `dumpxml` waits up to 30 s for the domain's job. A guest that is frozen, or paused for held I/O,
//! may keep that for hours, and every command that looks at all domains would fail for it.

use std::fs;
use std::path::Path;

use super::{Libvirt, SYSTEM_URI, Xml};
use twinblk_control::guests::definition::as_printed;

impl Libvirt {
    /// Whether the process of this domain is stopped or traced. A libvirt on another host is never known to have one.
    pub(super) fn is_halted(&self, domain: &str) -> bool {
        let state = || {
            let pid: u32 = self
                .read("run", &format!("{domain}.pid"))?
                .trim()
                .parse()
                .ok()?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            stat.rsplit_once(") ")?.1.chars().next()
        };
        matches!(state(), Some('T' | 't'))
    }

    /// The reply to the command `words`, if that asks for the definition of a halted domain.
    pub(super) fn reply_from_files(&self, words: &[&str]) -> Option<String> {
        let [verb @ .., "--", domain] = words else {
            return None;
        };
        let mut kinds = [Xml::Live, Xml::Next, Xml::Editable].into_iter();
        let kind = kinds.find(|kind| kind.verb().split(' ').eq(verb.iter().copied()))?;
        let dir = if kind == Xml::Live { "run" } else { "etc" };
        let text = (self.is_halted(domain)).then(|| self.read(dir, &format!("{domain}.xml")))??;
        as_printed(&text, kind == Xml::Editable)
    }

    /// A file in `TOP/libvirt/qemu`. An instance with a socket of its own may have these directories beside that.
    fn read(&self, top: &str, name: &str) -> Option<String> {
        let root = match self.uri.strip_prefix("qemu+unix:///system?socket=") {
            Some(socket) => Path::new(socket).parent()?,
            None => (self.uri == SYSTEM_URI).then_some(Path::new("/"))?,
        };
        fs::read_to_string(root.join(top).join("libvirt/qemu").join(name)).ok()
    }
}
