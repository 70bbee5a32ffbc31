//! The configuration file of a new resource, as `create` and `adopt` write it.
//!
//! Each data node generates the file from the same request ([`PartOrder`]), so the bytes are identical on both. A
//! repeated command recognizes its own file by comparing the text, and never overwrites a different one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use twinblk_api::{Code, ErrorReport, PartOrder, QUALIFY_RESOURCE};
use twinblk_host::config::canonical::{Value, key_text, toml_text};
use twinblk_host::config::{
    Config, Earlier, FileKind, SourceFile, load_usable, load_with, size_text,
};
use twinblk_host::config_editor::ConfigEditor;

use super::metas;
use crate::tasks::config::edit::first_error;

/// `resources.d/RES.toml`.
#[derive(Debug)]
pub(super) struct ResourceFile {
    pub(super) path: PathBuf,
    config_dir: PathBuf,
    text: String,
}

impl ResourceFile {
    /// The file for a volume of `size` bytes.
    pub(super) fn of(config_dir: &Path, order: &PartOrder, size: u64) -> Self {
        let name = format!("{}.toml", order.resource);
        Self {
            path: config_dir.join("resources.d").join(name),
            config_dir: config_dir.to_path_buf(),
            text: text(order, size),
        }
    }

    /// Whether the file has to be written. If it exists with other contents, it is not touched, and that is
    /// an error.
    pub(super) fn is_missing(&self) -> Result<bool, ErrorReport> {
        let path = self.path.display();
        let why = match fs::read_to_string(&self.path) {
            Ok(text) if text == self.text => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            Ok(_) => "its content differs from what this command would write".to_owned(),
            Err(error) => error.to_string(),
        };
        let what = format!("{path} exists already");
        Err(Code::ResourceExists
            .error(what, why)
            .next("give the new resource another name")
            .next(format!(
                "read it, and check whether it is still needed: {path}"
            )))
    }

    /// Loads the configuration as it will be with this file, so that mistakes are found before it is written.
    pub(super) fn check(&self, is_missing: bool) -> Result<Config, ErrorReport> {
        let (kind, path) = (FileKind::Resources, self.path.display().to_string());
        let refuse = |found: Vec<_>| first_error(&found);
        if is_missing {
            let text = self.text.clone();
            let checked = load_with(&self.config_dir, SourceFile { kind, path, text });
            return Ok(checked.map_err(refuse)?.config);
        }
        let usable = load_usable(&self.config_dir, Earlier::default()).map_err(refuse)?;
        let mut refused = usable.refused.into_iter();
        let own = refused.find(|file| Path::new(&file.path) == self.path);
        own.map_or(Ok(usable.checked.config), |own| Err(refuse(own.errors)))
    }

    /// Writes the file, whole or not at all; returns `false` if it has been written by somebody else
    /// meanwhile.
    pub(super) fn write(&self) -> Result<bool, ErrorReport> {
        match ConfigEditor::lock(&self.config_dir)?.create(&self.path, &self.text)? {
            true => Ok(true),
            // On a machine with one directory for both nodes, the other node's part has been faster.
            false => self.is_missing().map(|_| false),
        }
    }

    /// Deletes the file that was written a moment ago.
    pub(super) fn remove(&self) {
        drop(ConfigEditor::lock(&self.config_dir).and_then(|editor| editor.remove(&self.path)));
    }
}

/// The TOML text of the resource with one volume of `size` bytes.
fn text(order: &PartOrder, size: u64) -> String {
    let text = |text: &str| toml_text(&Value::Text(text.to_owned()));
    let nodes = order.disks.each_ref().map(|disk| disk.node.clone());
    let per_node = |[a, b]: [String; 2]| match a == b {
        true => text(&a),
        false => {
            let [first, second] = nodes.clone();
            toml_text(&Value::PerNode(vec![(first, a), (second, b)]))
        }
    };
    let name = key_text(&order.resource);
    let prefer = order.prefer.as_deref();
    let prefer = prefer.map_or(String::new(), |node| format!("prefer = {}\n", text(node)));
    // The test resource of `twinadm qualify` always replicates synchronously, whatever the default in `[net]`: the test
    // requires every acknowledged write to survive a failover.
    let protocol = match order.resource == QUALIFY_RESOURCE {
        true => "protocol = \"C\"\n",
        false => "",
    };
    let disks = order.disks.each_ref().map(|disk| disk.path.clone());
    let metas = metas(order, size).map(|path| path.display().to_string());
    format!(
        "[resource.{name}]\n{prefer}{protocol}[[resource.{name}.volume]]\nid = 0\nsize = {}\ndisk = {}\nmeta = {}\n",
        text(&size_text(size)),
        per_node(disks),
        per_node(metas),
    )
}

#[cfg(test)]
mod tests {
    use twinblk_api::{DiskOrigin, NodePath, PartStep};

    use super::*;

    #[test]
    fn paths_are_written_once_where_they_are_the_same() {
        let order = |a: &str, b: &str| PartOrder {
            step: PartStep::Look,
            resource: "vm-web".to_owned(),
            prefer: Some("kvm-b".to_owned()),
            size: None,
            disks: [("kvm-a", a), ("kvm-b", b)].map(|(node, path)| NodePath {
                node: node.to_owned(),
                path: path.to_owned(),
            }),
            origin: DiskOrigin::New,
            copy_of: None,
            remembered: None,
            thin_pool: None,
        };
        assert_eq!(
            text(&order("/dev/vg0/vm-web", "/dev/vg0/vm-web"), 40 << 30),
            "[resource.vm-web]\nprefer = \"kvm-b\"\n[[resource.vm-web.volume]]\nid = 0\nsize = \"40GiB\"\n\
             disk = \"/dev/vg0/vm-web\"\nmeta = \"/dev/vg0/vm-web.md\"\n"
        );
        let differing = text(&order("/dev/vg0/web", "/srv/vm-web.img"), 40 << 30);
        let disk = "disk = { kvm-a = \"/dev/vg0/web\", kvm-b = \"/srv/vm-web.img\" }\n";
        let meta = "meta = { kvm-a = \"/dev/vg0/web.md\", kvm-b = \"/srv/vm-web.img.md\" }\n";
        assert!(differing.ends_with(&format!("{disk}{meta}")), "{differing}");
        let partitions = text(&order("/dev/sda3", "/dev/sdb3"), 40 << 30);
        let meta = "meta = { kvm-a = \"/var/lib/twinblk/vm-web.kvm-a.md\", kvm-b = \"/var/lib/twinblk/vm-web.kvm-b.md\" }\n";
        assert!(partitions.ends_with(meta), "{partitions}");
    }
}
