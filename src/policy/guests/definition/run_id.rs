//! The identifier of one run of a guest, which twinblk keeps in the `<metadata>` of the running domain.
//!
//! A guest's saved memory may be restored only if its disks have not been written since. But libvirt does not tell
//! twinblk's hook which file it restores, or when that was saved. Saved memory does contain the definition of the
//! running domain, and with it this identifier. So last week's file can be told from today's.

use super::xml::{child, escaped, read};

/// The XML namespace of the element.
pub const NAMESPACE: &str = "urn:twinblk:run";

/// The element that records `id`, without its namespace.
pub fn element(id: &str) -> String {
    format!("<run id='{}'/>", escaped(id))
}

/// The identifier in a definition, if it has one.
pub fn find(domain: &str) -> Option<String> {
    let found = read(domain, |tree| {
        let metadata = child(child(tree.top, "domain")?, "metadata")?;
        let mut elements = metadata.children();
        let run = elements.find(|node| node.has_tag_name((NAMESPACE, "run")))?;
        run.attribute("id").map(str::to_owned)
    });
    found.ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_element_of_twinblk_counts() {
        let with =
            |metadata: &str| find(&format!("<domain><metadata>{metadata}</metadata></domain>"));
        let other = "<app:run xmlns:app='urn:other' id='1'/>";
        let own = format!("<twinblk:run xmlns:twinblk='{NAMESPACE}' id='2'/>");
        assert_eq!(with(other), None);
        assert_eq!(with(&format!("{other}{own}")).as_deref(), Some("2"));
        assert_eq!(find("<domain"), None);
    }
}
