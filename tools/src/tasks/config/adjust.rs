//! `twinadm adjust`: makes one running daemon follow its local configuration files, and prints each difference. Unlike
//! `apply`, it sends the files to no other node.

use serde_json::json;
use twinblk_api::{ConfigChange, ErrorReport, exit};

use crate::cli::Adjust;
use crate::client;
use crate::context::{Context, Failure};
use crate::tasks::task::background::names_other_node;
use twinblk_host::rpc;

/// Sends the request to the daemon and prints a line for each difference.
///
/// # Errors
/// If the daemon cannot be reached, the files are not valid, or there is no such resource.
pub(crate) fn adjust(context: &Context, arguments: &Adjust) -> Result<u8, Failure> {
    let named = arguments.resource.as_ref();
    let name = named.and_then(|selector| selector.resource.clone());
    check_backup_schedules(context, name.as_deref())?;
    let changes = apply_files(context, name, context.dry_run)?;
    let changed = changes.iter().any(takes_effect);
    context.record(&json!({ "changed": changed, "changes": changes }))?;
    for change in &changes {
        context.put(&format!("{change}\n"))?;
    }
    if changes.is_empty() {
        context.tell("everything matches the files already");
    }
    Ok(match context.dry_run && !changes.is_empty() {
        true => exit::PENDING,
        false => exit::OK,
    })
}

/// Whether the daemon has followed `change`. It has not if the change waits for a `down`, a `replace-disk` or a
/// restart, or applies only to new metadata. Each `adjust` reports such a change again.
pub(super) fn takes_effect(change: &twinblk_api::ConfigChange) -> bool {
    use twinblk_api::ChangeEffect::{
        ForNewMetadata, OnlyForNewMetadata, WaitsForDown, WaitsForReplaceDisk, WaitsForRestart,
    };
    !matches!(
        change.effect,
        WaitsForDown | WaitsForReplaceDisk | WaitsForRestart | ForNewMetadata | OnlyForNewMetadata
    )
}

/// Makes the daemon follow the files, for one resource or for everything. Returns each difference. With `dry_run`
/// nothing is changed.
///
/// # Errors
/// If the daemon cannot be reached, refuses, or has no such resource.
pub(crate) fn apply_files(
    context: &Context,
    resource: Option<String>,
    dry_run: bool,
) -> Result<Vec<ConfigChange>, ErrorReport> {
    let request = rpc::adjust(resource.as_deref(), dry_run);
    Ok(client::query(context, request.with_time(context.timeout))?)
}

/// Refuses this host's files if they newly schedule backups that could not be written. Other mistakes are left to the
/// command that applies them.
pub(super) fn check_backup_schedules(
    context: &Context,
    resource: Option<&str>,
) -> Result<(), ErrorReport> {
    // A dry run (`true`) gives the keys that would change, which show whether a schedule is new.
    if let Ok(usable) = context.load_usable()
        && !usable.checked.config.backup_targets().is_empty()
        && !names_other_node(context)
        && let Ok(changes) = apply_files(context, resource.map(str::to_owned), true)
    {
        let keys = Vec::from_iter(changes.into_iter().map(|change| change.key));
        super::backup_schedules::check(context, &usable.checked.config, &keys)?;
    }
    Ok(())
}
