//! `set --dry-run --planned RES`: checks the keys of a resource that does not exist yet.
//!
//! In a dry run of a whole script, an earlier `create` or `guest protect` creates nothing, so a later `set` would not
//! find that resource. `--planned` therefore adds a stand-in resource of that name to the configuration, in memory
//! only.

use replicator::types::NodeId;
use twinblk_host::config::{Config, FileKind, SourceFile, parse, read_sources};

use super::Assignment;
use super::files::Files;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};
use crate::tasks::config::edit::first_error;

/// Refuses unknown keys and wrong values, and otherwise prints the assignments as a plan.
pub(super) fn check(
    context: &Context,
    config: &Config,
    name: &str,
    assignments: &[Assignment<'_>],
) -> Result<u8, Failure> {
    let [a, b] = [NodeId::A, NodeId::B].map(|node| config.node_name(node));
    // The stand-in is the smallest valid resource: one volume with made-up paths, and a made-up guest if a key needs
    // one.
    let [disk, meta] = ["img", "md"]
        .map(|end| format!("{{ '{a}' = '/a/{name}.{end}', '{b}' = '/b/{name}.{end}' }}"));
    let mut text = format!("[[resource.'{name}'.volume]]\nid = 0\ndisk = {disk}\nmeta = {meta}\n");
    if assignments.iter().any(|(key, _)| key.contains(".guest.")) {
        text += &format!("[resource.'{name}'.guest]\ndomain = 'vm-{name}'\ntarget = 'vda'\n");
    }
    let refuse = |found: Vec<_>| first_error(&found);
    let mut sources = read_sources(&context.config_dir).map_err(refuse)?;
    let (kind, path) = (FileKind::Resources, format!("resources.d/{name}.toml"));
    sources.push(SourceFile { kind, path, text });
    let (mut files, mut steps) = (Files::of(&sources), Vec::new());
    for (key, value) in assignments {
        files
            .change(key, *value)
            .map_err(|error| error.report(key))?;
        steps.push(value.map_or(format!("unset {key}"), |value| format!("set {key}={value}")));
    }
    for (number, source) in sources.iter_mut().enumerate() {
        source.text = files.edited(number).unwrap_or(source.text.clone());
    }
    parse(&sources).map_err(refuse)?;
    put_plan(context, &steps)
}
