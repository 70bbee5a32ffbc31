//! Keeps a guest's state with its UUID when its name changes.
//!
//! For example, libvirt before 9.2 may derive the path of the UEFI variables from the name, so a renamed guest would
//! start with blank ones. Only [`Naming::rename`] calls libvirt, so the other methods are safe within libvirt's hook
//! script, where such a call would deadlock.
//!
//! The state is the guest's definition, UEFI variables and TPM state. Three names may disagree: that in the *table*
//! (the guest's section of twinblk's configuration), that in libvirt, and that in the *record* (twinblk's copy of the
//! last complete state).

use twinblk_api::StatePart;

use super::{
    DEFINITIONS, GuestState, InstallLock, STATE_LEN_MAX, Stamp, StateError, decode, files,
};
use twinblk_host::libvirt::{Xml, if_defined};
use twinblk_policy::guest_generation::CopyKind;
use twinblk_policy::guests::definition::{StateFiles, escaped, state_files, with_name};

/// Compares the name in the guest's table with those in libvirt and in the record.
pub(crate) struct Naming<'a>(pub(super) &'a GuestState);

impl Naming<'_> {
    /// The inode and ctime of libvirt's directory of definitions, which change whenever any domain is defined or
    /// renamed.
    pub(crate) fn stamp(&self) -> Option<Stamp> {
        Stamp::of(&self.0.path(DEFINITIONS))
    }

    /// The name, UUID and files of the last recorded state.
    pub(crate) fn recorded(&self) -> Option<StateFiles> {
        state_files(&self.0.store.record()?.state.definition?).ok()
    }

    fn other_domains(&self) -> impl Iterator<Item = (String, String)> {
        files::xml_in(self.0.path(DEFINITIONS)).filter(|(name, _)| name != self.0.domain.name())
    }

    /// The guest's new name if it was renamed in libvirt: the configured domain does not use the resource's socket, but
    /// another one does. That one must have the recorded UUID, if there is a record; without `replicate-state` there is
    /// none.
    pub(crate) fn other_name(&self) -> Option<String> {
        let socket = format!("/{}.sock", self.0.store.resource);
        let definition = self.0.stored_definition();
        if definition.is_some_and(|xml| xml.contains(&socket)) {
            return None;
        }
        let uuid = self
            .recorded()
            .map_or_else(String::new, |files| format!("<uuid>{}</uuid>", files.uuid));
        let mut others = self.other_domains();
        let (name, _) = others.find(|(_, xml)| xml.contains(&socket) && xml.contains(&uuid))?;
        Some(name)
    }

    /// Another domain that uses this file of UEFI variables.
    pub(crate) fn other_user(&self, nvram: &str) -> Option<String> {
        let uses = |(name, xml): &(String, String)| {
            let is_default =
                || state_files(xml).is_ok_and(|files| files.nvram.as_deref() == Some(nvram));
            xml.contains(&escaped(nvram)) || nvram.contains(name) && is_default()
        };
        Some(self.other_domains().find(uses)?.0)
    }

    /// Gives the table's name to the domain with `uuid`, if `is_guest` accepts its definition. Returns its old name.
    pub(crate) fn rename(
        &self,
        _lock: &InstallLock,
        uuid: &str,
        is_guest: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, StateError> {
        let domain = self.0.domain.libvirt().domain(uuid);
        let Some(before) = if_defined(domain.xml(Xml::Editable))?.filter(|xml| is_guest(xml))
        else {
            return Ok(None);
        };
        let old = state_files(&before)?.name;
        domain.rename(self.0.domain.name())?;
        // Update the digest of the last installed definition, or the rename would count as a local edit at the next
        // transfer.
        let digest = |definition: Option<String>| definition.as_deref().map(super::digest_of);
        if let Some(mut receipt) = self.0.store.receipt()
            && receipt.installed.definition == digest(Some(before))
        {
            receipt.installed.definition = digest(self.0.definition()?);
            self.0.store.set_receipt(Some(&receipt))?;
        }
        Ok(Some(old))
    }

    /// Gives the table's name to the record of the guest with `uuid`. Its UEFI variables move if their path follows
    /// from the name. `lock` is taken if the caller has none, and only after a rename.
    pub(crate) fn update_record(
        &self,
        lock: Option<&InstallLock>,
        uuid: &str,
    ) -> Result<(), StateError> {
        let (guest, name) = (self.0, self.0.domain.name());
        let outdated = || {
            self.recorded()
                .filter(|old| old.uuid == uuid && old.name != name)
        };
        if outdated().is_none() {
            return Ok(());
        }
        let _lock = lock.is_none().then(|| guest.lock()).transpose()?;
        // Check again under the lock.
        let Some((old, mut record)) = outdated().zip(guest.store.record()) else {
            return Ok(());
        };
        let definition = &mut record.state.definition;
        *definition = definition.as_ref().and_then(|xml| with_name(xml, name));
        let new = guest.files_of(&record.state)?;
        let paths = old.nvram.as_ref().zip(new.nvram.as_ref());
        let Some((from, to)) = paths.filter(|(from, to)| from != to) else {
            return guest.store.set_record(Some(&record));
        };
        // The path of the UEFI variables has changed. Refuse it if another domain uses that file.
        guest.check_own(&new, None)?;
        // If a new guest has the old name, it may have written to the old file. The recorded variables are used then.
        let from = self.other_user(from).is_none().then(|| guest.path(from));
        let content = from.as_ref().map(|path| files::read(path, STATE_LEN_MAX));
        let content = content.transpose()?.flatten();
        if let Some(content) = content.or(decode(record.state.nvram.as_deref())?) {
            let present = guest.with_files(&new, record.state.definition.clone())?;
            if present.nvram.is_some() {
                guest.copies().keep(&present, CopyKind::Own)?;
            }
            files::install(StatePart::Nvram, &guest.path(to), &content)?;
        }
        guest.store.set_record(Some(&record))?;
        from.map_or(Ok(()), |path| files::remove(&path))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use test_common::TestDir;
    use twinblk_host::libvirt::Libvirt;

    use super::super::{Record, Store, encode};
    use super::*;

    const OWN: &str = "11111111-1111-4111-8111-111111111111";
    const OTHER: &str = "22222222-2222-4222-8222-222222222222";

    #[test]
    fn variables_at_a_default_path_follow_the_uuid_and_not_the_name() {
        for is_name_reused in [false, true] {
            let dir = TestDir::new("naming");
            let [web, shop] = ["web", "shop"].map(|name| GuestState {
                domain: Libvirt::new("test:///default").domain(name),
                root: dir.to_path_buf(),
                store: Store::new(&dir, "vm-web"),
            });
            let xml = |name, uuid| {
                format!(
                    "<domain><name>{name}</name><uuid>{uuid}</uuid><os firmware='efi'/><host socket='/vm-web.sock'/></domain>"
                )
            };
            let nvram = |name| web.path(&format!("/var/lib/libvirt/qemu/nvram/{name}_VARS.fd"));
            let mut record = Record::default();
            (record.state.definition, record.state.nvram) =
                (Some(xml("web", OWN)), Some(encode(b"recorded")));
            web.store.set_record(Some(&record)).unwrap();
            files::install(StatePart::Nvram, &nvram("web"), b"later").unwrap();
            fs::create_dir_all(web.path(DEFINITIONS)).unwrap();
            fs::write(shop.definition_file(), xml("shop", OWN)).unwrap();
            if is_name_reused {
                fs::write(
                    web.definition_file(),
                    xml("web", OTHER).replace("vm-web", "other"),
                )
                .unwrap();
            }
            assert_eq!(web.naming().other_name().as_deref(), Some("shop"));
            assert_eq!(shop.naming().other_name(), None);

            shop.naming().update_record(None, OTHER).unwrap();
            assert_eq!(shop.recorder().read(), Record::default());
            shop.naming().update_record(None, OWN).unwrap();
            assert_eq!(shop.recorder().read().state.nvram, record.state.nvram);
            let expected = if is_name_reused { "recorded" } else { "later" };
            assert_eq!(fs::read_to_string(nvram("shop")).unwrap(), expected);
            assert_eq!(nvram("web").exists(), is_name_reused);
        }
    }
}
