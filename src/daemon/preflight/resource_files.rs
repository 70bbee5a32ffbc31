//! Loads a data node's configuration, skipping the invalid files of `resources.d`, and keeps a copy of the files that
//! are in use: the [`Record`].
//!
//! If two files conflict, the record shows which one is new, and that one is refused. If an edit breaks a file that is
//! in use, its recorded text is used instead until the host reboots. So neither `twinadm adjust` nor a restart of the
//! daemon takes a disk from a running guest.

use std::path::Path;

use serde::{Deserialize, Serialize};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, UnusedFile};

use crate::state::placement::this_boot;
use twinblk_host::config::{self, Diagnostic, Earlier, FileKind, RefusedFile, SourceFile, Usable};
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};

/// Name of the record in the state directory.
const NAME: &str = "resource-files";

const KIND: Kind<Record> = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Fail);

/// The files of `resources.d` that were last in use.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    boot_id: String,
    /// Paths and texts.
    files: Vec<(String, String)>,
}

impl Record {
    /// Reads the record in `state_dir`. A missing or unreadable one counts as empty.
    pub(crate) fn read(state_dir: &Path) -> Self {
        let record = KIND.at(state_dir, NAME).read();
        record.ok().flatten().unwrap_or_default()
    }

    /// Whether a daemon has written it since this host booted.
    pub(crate) fn is_of_this_boot(&self) -> bool {
        Some(&self.boot_id) == this_boot().as_ref()
    }

    /// Loads the configuration of `config_dir`.
    ///
    /// # Errors
    /// The mistakes of `twinblk.toml`.
    pub(crate) fn load(&self, config_dir: &Path) -> Result<Usable, Vec<Diagnostic>> {
        let files = self.files.iter().map(|(path, text)| SourceFile {
            kind: FileKind::Resources,
            path: path.clone(),
            text: text.clone(),
        });
        let earlier = Earlier {
            files: &files.collect::<Vec<_>>(),
            are_running: self.is_of_this_boot(),
        };
        config::load_usable(config_dir, earlier)
    }

    /// Whether the refused `file` was in use, and no recorded text replaces it, so that its resources would be lost.
    pub(crate) fn loses(&self, file: &RefusedFile) -> bool {
        let name = Path::new(&file.path).file_name();
        let is_it = |(path, _): &(String, String)| Path::new(path).file_name() == name;
        !file.is_replaced && self.files.iter().any(is_it)
    }

    /// The record of the files that `usable` uses.
    pub(crate) fn of(usable: &Usable) -> Self {
        let files = usable
            .files
            .iter()
            .filter(|it| it.kind == FileKind::Resources);
        let mut files: Vec<_> = files.map(|it| (it.path.clone(), it.text.clone())).collect();
        files.sort();
        Self {
            boot_id: this_boot().unwrap_or_default(),
            files,
        }
    }

    /// Replaces the record in `state_dir`. A failure is only logged: a full disk must not prevent a start.
    pub(crate) fn write(&self, state_dir: &Path) {
        if *self == Self::read(state_dir) {
            return;
        }
        let file = KIND.at(state_dir, NAME);
        if let Err(error) = file.write(self) {
            tracing::warn!(%error, "the resource files in use cannot be recorded in {}", state_dir.display());
            // A stale record would bring back definitions that were replaced since.
            file.remove().ok();
        }
    }
}

/// The files that are refused or ignored, for the status.
pub(crate) fn unused(usable: &Usable) -> Vec<UnusedFile> {
    let refused = usable.refused.iter().map(|file| UnusedFile {
        file: file.path.clone(),
        resource: file.resources.first().cloned(),
        refused: true,
        id: Some(file.id().code().to_owned()),
        message: reason(file),
    });
    let ignored = usable.ignored.iter().map(|path| UnusedFile {
        file: path.clone(),
        resource: None,
        refused: false,
        id: None,
        message: config::IGNORED_BECAUSE.to_owned(),
    });
    refused.chain(ignored).collect()
}

fn reason(file: &RefusedFile) -> String {
    match file.is_replaced {
        true => format!(
            "{}; its last valid text stays in use until this host reboots",
            file.reason()
        ),
        false => file.reason(),
    }
}

/// The error for a refused file of `config_dir`.
pub(crate) fn refusal(file: &RefusedFile, config_dir: &Path) -> ErrorReport {
    let id = match file.id() {
        // `Code::Permission` would tell the operator that they lack a permission, but it is the daemon that does.
        Code::Permission => Code::ConfigUnreadable,
        id => id,
    };
    id.error(format!("{} is not valid", file.path), reason(file))
        .next(check_command(config_dir))
        .next("correct the file, then: twinadm adjust")
}

/// The command that shows every mistake in `config_dir`.
pub(crate) fn check_command(config_dir: &Path) -> String {
    format!("twinadm check {}", quoted(&config_dir.to_string_lossy()))
}

/// Logs the files of `resources.d` that are refused or ignored.
pub(crate) fn log_unused(files: &[UnusedFile]) {
    for UnusedFile {
        file, id, message, ..
    } in files
    {
        match id {
            Some(id) => tracing::error!("[{id}] {file} is refused: {message}"),
            None => tracing::warn!("{file} is ignored: {message}"),
        }
    }
}
