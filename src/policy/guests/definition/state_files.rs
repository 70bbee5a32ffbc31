//! Finds the files in which libvirt keeps the UEFI variables and the TPM state of a guest (a virtual machine), from its
//! domain XML.
//!
//! These files are outside the guest's replicated disks, so twinblk copies them to the other host separately. Without
//! them, a Windows guest with BitLocker would ask for its recovery key after a failover. The copy overwrites the same
//! path on the other host, so paths in system directories are refused, as is state that the other host could not use.

use roxmltree::Node;
use thiserror::Error;

use super::edit::edited;
use super::xml::{Tree, XmlError, child, escaped, node_at, read, value_in};

/// libvirt's directory of UEFI variables.
const NVRAM_DIR: &str = "/var/lib/libvirt/qemu/nvram/";

/// libvirt's directory for firmware that leaves its variables to QEMU (`<varstore>`).
const VARSTORE_DIR: &str = "/var/lib/libvirt/qemu/varstore/";

/// Top-level directories of the host's own files, such as firmware templates, which a guest's state must never
/// overwrite.
const SYSTEM_DIRS: [&str; 11] = [
    "bin", "boot", "dev", "etc", "lib", "lib64", "proc", "run", "sbin", "sys", "usr",
];

/// Exceptions to [`SYSTEM_DIRS`], in which guests do keep their files.
const GUEST_DIRS: [&str; 2] = ["/etc/libvirt/qemu/nvram/", "/run/media/"];

/// libvirt's directory of TPM states, with one directory for each UUID.
const TPM_DIR: &str = "/var/lib/libvirt/swtpm/";

/// A domain's identity and its state files. The paths are absolute, and outside the system's directories; the files
/// need not exist before the first start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateFiles {
    /// Name of the domain.
    pub name: String,
    /// Its UUID.
    pub uuid: String,
    /// The file with its UEFI variables.
    pub nvram: Option<String>,
    /// The file with the permanent state of its TPM.
    pub tpm: Option<String>,
}

/// Why a domain's state cannot be replicated.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UnsupportedState {
    /// The definition cannot be parsed.
    #[error("its definition cannot be read: {0}")]
    Xml(#[from] XmlError),
    /// It is not a definition as libvirt prints it.
    #[error("its definition has no name or no valid UUID")]
    NoIdentity,
    /// Its UEFI variables are not in a file that may be overwritten.
    #[error(
        "its UEFI variables are not a file, or in a directory of the system: copy them into {NVRAM_DIR}"
    )]
    NvramElsewhere,
    /// Its TPM is a device of the host, or run by another program.
    #[error("its TPM is not emulated by libvirt")]
    TpmNotEmulated,
    /// Its TPM state is encrypted, and the other host would need the secret.
    #[error("its TPM state is encrypted with a secret of this host")]
    TpmEncrypted,
    /// Its TPM state is not in libvirt's default directory.
    #[error("its TPM state is not in {TPM_DIR}")]
    TpmElsewhere,
}

/// Reads [`StateFiles`] from a whole definition.
///
/// # Errors
/// If the domain has state that cannot be replicated.
pub fn state_files(domain: &str) -> Result<StateFiles, UnsupportedState> {
    let files = |tree: &Tree<'_>| {
        let domain = child(tree.top, "domain").ok_or(UnsupportedState::NoIdentity)?;
        let text = |name| child(domain, name).and_then(|node| node.text());
        let is_uuid = |uuid: &&str| {
            uuid.len() == 36
                && uuid
                    .bytes()
                    .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        };
        let identity = text("name").zip(text("uuid").filter(is_uuid));
        let (name, uuid) = identity.ok_or(UnsupportedState::NoIdentity)?;
        let nvram = child(domain, "os").map(|os| nvram_of(os, name));
        let mut tpm = None;
        for device in tree.elements("tpm") {
            tpm = Some(tpm_of(device, uuid)?);
        }
        Ok(StateFiles {
            name: name.to_owned(),
            uuid: uuid.to_owned(),
            nvram: nvram.transpose()?.flatten(),
            tpm,
        })
    };
    read(domain, files)?
}

/// The definition as it is after `virsh domrename`; `None` if it has no name.
pub fn with_name(domain: &str, name: &str) -> Option<String> {
    edited(domain, |tree| {
        let old = node_at(tree.top, &["domain", "name"])?;
        let new = format!("<name>{}</name>", escaped(name));
        Some(vec![(tree.locate(old.range()), new)])
    })
}

/// Path of the blank UEFI variables of the firmware that a definition names.
pub fn nvram_template(domain: &str) -> Option<String> {
    let template = |tree: &Tree<'_>| {
        let os = child(child(tree.top, "domain")?, "os")?;
        match value_in(os, "nvram", "template") {
            Some(path) => Some(path.to_owned()),
            // Distributions name a firmware's code and variables alike, such as `OVMF_CODE.fd` and `OVMF_VARS.fd`.
            None => {
                let (before, after) = child(os, "loader")?.text()?.rsplit_once("CODE")?;
                Some(format!("{before}VARS{after}"))
            }
        }
    };
    read(domain, template).ok()?
}

/// The path of the UEFI variables of the domain `name`; `None` for BIOS and for stateless firmware.
fn nvram_of(os: Node<'_, '_>, name: &str) -> Result<Option<String>, UnsupportedState> {
    if let Some(varstore) = child(os, "varstore") {
        let written = varstore.attribute("path").map(str::to_owned);
        return check_overwritable(written.unwrap_or_else(|| format!("{VARSTORE_DIR}{name}.json")))
            .map(Some);
    }
    let loader = |key| value_in(os, "loader", key);
    let nvram = child(os, "nvram");
    let is_uefi = os.attribute("firmware") == Some("efi") || loader("type") == Some("pflash");
    if nvram.is_none() && (!is_uefi || loader("stateless") == Some("yes")) {
        return Ok(None);
    }
    let written = match nvram.and_then(|nvram| child(nvram, "source")) {
        Some(source) => Some(source.attribute("file").unwrap_or_default()),
        None => nvram
            .and_then(|nvram| nvram.text())
            .filter(|text| !text.trim().is_empty()),
    };
    // Before 9.2, libvirt may choose the path only when it starts the guest.
    let path = written.map_or_else(|| format!("{NVRAM_DIR}{name}_VARS.fd"), str::to_owned);
    check_overwritable(path).map(Some)
}

/// Accepts a path that may be overwritten with a guest's UEFI variables.
fn check_overwritable(path: String) -> Result<String, UnsupportedState> {
    let mut parts = path.split('/').filter(|part| !part.is_empty());
    let is_plain = path.starts_with('/')
        && !path.ends_with('/')
        && parts.clone().all(|part| part != "." && part != "..");
    let is_of_system = parts.next().is_some_and(|top| SYSTEM_DIRS.contains(&top))
        && !GUEST_DIRS.iter().any(|prefix| path.starts_with(prefix));
    match is_plain && !is_of_system {
        true => Ok(path),
        false => Err(UnsupportedState::NvramElsewhere),
    }
}

/// The path of the state file of a TPM that libvirt emulates, in its default directory.
fn tpm_of(device: Node<'_, '_>, uuid: &str) -> Result<String, UnsupportedState> {
    let backend =
        child(device, "backend").filter(|backend| backend.attribute("type") == Some("emulator"));
    let backend = backend.ok_or(UnsupportedState::TpmNotEmulated)?;
    if child(backend, "encryption").is_some() {
        return Err(UnsupportedState::TpmEncrypted);
    }
    if child(backend, "source").is_some() {
        return Err(UnsupportedState::TpmElsewhere);
    }
    Ok(match backend.attribute("version") {
        Some("1.2") => format!("{TPM_DIR}{uuid}/tpm1.2/tpm-00.permall"),
        _ => format!("{TPM_DIR}{uuid}/tpm2/tpm2-00.permall"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "6ba7b810-9dad-41d1-80b4-00c04fd430c8";

    fn files(inner: &str) -> Result<StateFiles, UnsupportedState> {
        state_files(&format!(
            "<domain><name>web</name><uuid>{UUID}</uuid>{inner}</domain>"
        ))
    }

    #[test]
    fn uefi_variables_are_any_file_but_one_of_the_system() {
        let inside = |file: &str| Ok(Some(format!("{NVRAM_DIR}{file}")));
        let written = |path: &str| format!("<os><nvram template='/t'>{path}</nvram></os>");
        let source =
            |source: &str| format!("<os><nvram type='file'>\n<source {source}/></nvram></os>");
        let at = |path: &str| Ok(Some(path.to_owned()));
        let varstore = |path: &str| format!("<os firmware='efi'><varstore {path}/></os>");
        let elsewhere = || Err(UnsupportedState::NvramElsewhere);
        for (os, wanted) in [
            ("<os><type>hvm</type></os>".to_owned(), Ok(None)),
            ("<os firmware='efi'/>".to_owned(), inside("web_VARS.fd")),
            (
                "<os firmware='efi'><loader stateless='yes'/></os>".to_owned(),
                Ok(None),
            ),
            (written(""), inside("web_VARS.fd")),
            (written(&format!("{NVRAM_DIR}a&amp;b.fd")), inside("a&b.fd")),
            (source(&format!("file='{NVRAM_DIR}x'")), inside("x")),
            (source("protocol='iscsi'"), elsewhere()),
            (written("/srv/my vms/web.fd"), at("/srv/my vms/web.fd")),
            (varstore("path='/srv/web.json'"), at("/srv/web.json")),
            (varstore(""), at(&format!("{VARSTORE_DIR}web.json"))),
            (varstore("path='web.json'"), elsewhere()),
            (written("//usr/share/OVMF/OVMF_VARS.fd"), elsewhere()),
            (written("/dev/vg0/vars"), elsewhere()),
            (written(&format!("{NVRAM_DIR}../web.fd")), elsewhere()),
            (written(&format!("{NVRAM_DIR}..")), elsewhere()),
        ] {
            assert_eq!(files(&os).map(|state| state.nvram), wanted, "{os}");
        }
    }

    #[test]
    fn only_a_plain_emulated_tpm_is_replicated() {
        let inside = |file: &str| Ok(Some(format!("{TPM_DIR}{UUID}/{file}")));
        for (attributes, inner, wanted) in [
            ("type='emulator'", "", inside("tpm2/tpm2-00.permall")),
            (
                "type='emulator' version='1.2'",
                "",
                inside("tpm1.2/tpm-00.permall"),
            ),
            (
                "type='passthrough'",
                "",
                Err(UnsupportedState::TpmNotEmulated),
            ),
            (
                "type='emulator'",
                "<encryption secret='s'/>",
                Err(UnsupportedState::TpmEncrypted),
            ),
            (
                "type='emulator'",
                "<source type='dir' path='/srv'/>",
                Err(UnsupportedState::TpmElsewhere),
            ),
        ] {
            let tpm =
                format!("<devices><tpm><backend {attributes}>{inner}</backend></tpm></devices>");
            assert_eq!(files(&tpm).map(|state| state.tpm), wanted, "{tpm}");
        }
        let no_uuid = "<domain><name>web</name><uuid>../web</uuid></domain>";
        assert_eq!(state_files(no_uuid), Err(UnsupportedState::NoIdentity));
    }
}
