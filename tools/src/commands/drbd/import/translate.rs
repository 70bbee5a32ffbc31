//! The core of `import-drbd`: translates the parsed DRBD configuration into the texts of twinblk's files, with a report
//! of what was mapped, dropped or refused. Does no I/O: the sizes found on disks come in as [`Facts`].
//!
//! [`translate`] refuses the resources that twinblk cannot represent, picks the [`Pair`] (the two data nodes and the
//! arbitrator), and makes a [`Draft`] of each resource's file. It then drops drafts that share a disk or fail twinblk's
//! own validation, and settles the options that are cluster-wide here. A refused resource does not stop the others.

use std::collections::{BTreeMap, BTreeSet};

use twinblk_host::config::canonical::{Value, toml_text};
use twinblk_host::config::{Diagnostic, FileKind, SourceFile, parse, size_text};

use super::fates::{Fate, fate, reason};
use super::notes::{ImportOutcome, Notes};
use super::options::{ClusterOptions, Effect, Effects, Options};
use super::pair::{self, Pair};
use super::resource::Draft;
use crate::drbd::model::{Drbd, Resource, Setting, UnsupportedFeature};
use crate::drbd::statement::{Span, Word, short};

/// Most errors of twinblk's configuration that one refusal quotes.
const ERRORS_MAX: usize = 3;

/// Size in bytes of the DRBD device behind a volume, by where it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    /// The user typed it.
    Typed(u64),
    /// DRBD's own metadata have it.
    Metadata(u64),
    /// DRBD's metadata have it, and say that both nodes hold the same data.
    InSync(u64),
    /// Not known: the disk is here, and does not end with the internal metadata that it is configured with.
    NoMetadata,
}

/// Sizes by name of the resource and number of the volume.
pub(super) type Sizes = BTreeMap<(String, u16), Size>;

/// What the devices of this machine show, and what the user has typed.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) sizes: Sizes,
    /// The paths below /dev/mapper that are known to be logical volumes.
    pub(super) mapped_volumes: BTreeSet<String>,
}

/// The result of an import.
#[derive(Debug, Default)]
pub(super) struct Import {
    /// `twinblk.toml`, without resources.
    pub(super) cluster: String,
    /// Name of each resource, and the text of its file.
    pub(super) resources: Vec<(String, String)>,
    pub(super) notes: Notes,
    /// Names of nodes, each with a command that must be run there first.
    pub(super) commands: Vec<(String, String)>,
    /// DRBD had no third node, so its files only say how the two hosts reach each other.
    pub(super) lacks_arbitrator: bool,
    /// Number of resources that are left out.
    pub(super) refused: usize,
}

/// Why a resource cannot be imported, and where that stands.
#[derive(Clone, Debug)]
pub(super) struct ImportBlocker {
    pub(super) what: String,
    pub(super) why: String,
    pub(super) at: Span,
}

impl ImportBlocker {
    pub(super) fn new(what: impl Into<String>, why: impl Into<String>, at: Span) -> Self {
        let (what, why) = (what.into(), why.into());
        Self { what, why, at }
    }
}

/// Translates everything. Without a resource on two hosts there is no cluster to write.
pub(super) fn translate(drbd: &Drbd, facts: &Facts, cluster: &str) -> Import {
    let mut import = Import::default();
    let options: Vec<_> = drbd
        .resources
        .iter()
        .map(|resource| supported(drbd, resource))
        .collect();
    let all = || drbd.resources.iter().zip(&options);
    let supported_resources: Vec<_> = all()
        .filter(|(_, options)| options.is_ok())
        .map(|(resource, _)| resource)
        .collect();
    let pair = pair::find(&supported_resources);
    let drafts = all().map(|(resource, options)| {
        let options = options.as_ref().map_err(ImportBlocker::clone)?;
        Draft::new(resource, options, pair.as_ref(), facts)
    });
    let mut drafts: Vec<_> = drafts.collect();
    refuse_shared_disks(&mut drafts);
    if let Some(pair) = &pair {
        import.cluster = format!(
            "# Created from DRBD's configuration by `twinadm import-drbd`.\nconfig-version = 1\n\n[cluster]\nname = {}\n{}",
            toml_text(&Value::Text(cluster.to_owned())),
            pair.tables(drbd, &supported_resources),
        );
        import.lacks_arbitrator = pair.arbitrator.is_none();
        refuse_invalid(&import.cluster, &mut drafts);
    }
    let mut options: Vec<_> = drafts
        .iter_mut()
        .flatten()
        .map(|draft| &mut draft.options)
        .collect();
    import.cluster += &shared_tables(&ClusterOptions::settle(&mut options));
    import.report_shared_settings(drbd, &drafts, pair.as_ref());
    for (resource, draft) in drbd.resources.iter().zip(drafts) {
        match draft {
            Ok(draft) => import.accept(drbd, draft),
            Err(ImportBlocker { what, why, at }) => {
                import.refused += 1;
                let name = &resource.name.text;
                import
                    .notes
                    .add(ImportOutcome::Refused, name, &what, &why, Some(at));
            }
        }
    }
    import
}

impl Import {
    /// Everything in one file, as `twinblk.toml` may have it.
    pub(super) fn as_single_file(&self) -> String {
        let resources = self.resources.iter().map(|(_, text)| format!("\n{text}"));
        self.cluster.clone() + &resources.collect::<String>()
    }

    /// Reports the settings that belong to no single resource: `global`, `common` and templates.
    fn report_shared_settings(
        &mut self,
        drbd: &Drbd,
        drafts: &[Result<Draft<'_>, ImportBlocker>],
        pair: Option<&Pair>,
    ) {
        let accepted = drafts.iter().flatten();
        let effects = Effects::collect(accepted.flat_map(|draft| &draft.options.effects));
        self.note_settings("global", &drbd.global, &effects);
        self.note_settings("common", &drbd.common, &effects);
        let templates = drbd.resources.iter().filter_map(|it| it.template.as_ref());
        let paths: BTreeMap<_, _> = templates
            .filter_map(|template| Some((template.index?, &template.path.text)))
            .collect();
        for (settings, path) in drbd.templates.iter().zip(paths.values()) {
            self.note_settings(&format!("template {path}"), settings, &effects);
        }
        let mut note = |what: &str, to| {
            self.notes
                .add(ImportOutcome::Mapped, "every resource", what, to, None)
        };
        note("device", "an NBD socket: twinadm guest xml");
        note(
            "meta-disk",
            "`meta`, created beside the disk; DRBD's own metadata is kept, so that you can go back",
        );
        note(
            "address",
            "[node.NAME], with one port for all resources that DRBD does not use",
        );
        if let Some(name) = pair.and_then(|pair| pair.arbitrator.as_ref()) {
            note(&format!("diskless host {name}"), "the arbitrator");
        }
    }

    /// Adds a translated resource to the import: its file, its preparatory commands and its lines of the report.
    fn accept(&mut self, drbd: &Drbd, draft: Draft<'_>) {
        let resource = draft.resource;
        let name = &resource.name.text;
        for (verdict, what, why) in &draft.notes {
            self.notes.add(*verdict, name, what, why, None);
        }
        if let Some(template) = &resource.template {
            let to = format!(
                "the options of {} apply instead of `common`, as in DRBD",
                template.path.text
            );
            self.notes
                .add(ImportOutcome::Mapped, name, "template-file", &to, None);
        }
        let effects = Effects::collect(&draft.options.effects);
        self.note_settings(name, &resource.settings, &effects);
        // Inherited settings were reported once for all resources, as mapped if they applied to any. Those that this
        // resource has lost are reported again under its name.
        let is_lost =
            |set: &&Setting| !matches!(effects.of(set), Effect::Applied | Effect::Overridden);
        let lost: Vec<_> = drbd
            .inherited_by(resource)
            .iter()
            .filter(is_lost)
            .cloned()
            .collect();
        if drbd.resources.len() > 1 {
            self.note_settings(name, &lost, &effects);
        }
        self.commands.extend(draft.commands);
        self.resources.push((name.clone(), draft.text));
    }

    /// Adds a line to the report for each of `settings`: mapped, dropped or refused, and why.
    fn note_settings(&mut self, subject: &str, settings: &[Setting], effects: &Effects) {
        for set in settings {
            let is_one_copy = set.name() == "quorum-minimum-redundancy"
                && matches!(set.value.as_str(), "off" | "1");
            let (verdict, why) = match fate(&set.section, set.name()) {
                _ if is_one_copy => (
                    ImportOutcome::Dropped,
                    "one up-to-date copy is always needed",
                ),
                Some(Fate::Mapped(to)) => match reason(effects.of(set)) {
                    Some(why) => (ImportOutcome::Dropped, why),
                    None => (ImportOutcome::Mapped, to),
                },
                Some(Fate::Dropped(why)) => (ImportOutcome::Dropped, why),
                Some(Fate::Refused(why)) => (ImportOutcome::Refused, why),
                None => (ImportOutcome::Dropped, "twinblk does not know it"),
            };
            let Word { text, at } = &set.key;
            self.notes
                .add(verdict, subject, &short(text), why, Some(*at));
        }
    }
}

/// The options of a resource, unless it is of a kind that twinblk cannot have.
fn supported<'d>(drbd: &'d Drbd, resource: &'d Resource) -> Result<Options<'d>, ImportBlocker> {
    if let Some((feature, at)) = resource.unsupported.first() {
        let (what, why) = match feature {
            UnsupportedFeature::Floating => (
                "floating",
                "twinblk knows nodes by name: write `on NAME` instead, and import it again",
            ),
            UnsupportedFeature::Stacked => (
                "a stacked resource, or several names after `on`",
                "twinblk has no third copy; import the resource below it, or write one name",
            ),
            UnsupportedFeature::Proxy => (
                "proxy",
                "twinblk has no buffer for long links; protocol A may be enough without it",
            ),
        };
        return Err(ImportBlocker::new(what, why, *at));
    }
    if let Some(template) = resource.template.as_ref().filter(|it| it.index.is_none()) {
        return Err(ImportBlocker::new(
            "template-file",
            "it was not read",
            template.path.at,
        ));
    }
    let Some(options) = Options::of(drbd, resource) else {
        let hosts = resource
            .hosts
            .iter()
            .filter(|host| !host.volumes.is_empty());
        let what = format!("{} hosts with a disk", hosts.count());
        let why = "a resource of twinblk has two replicas";
        return Err(ImportBlocker::new(what, why, resource.name.at));
    };
    let two_primaries = options.each("net", "allow-two-primaries").into_iter();
    if let Some(set) = two_primaries.flatten().find(|set| set.value != "no") {
        let why = "only one node serves a volume at a time, so cluster filesystems do not work; if you need it only \
                   for live migration, remove it and import again: guests move by shutdown and start, or live with \
                   `migrate-to` (/usr/share/doc/twinblk/guests.md)";
        return Err(ImportBlocker::new("allow-two-primaries", why, set.key.at));
    }
    Ok(options)
}

/// Refuses a resource that has a disk of an earlier one.
fn refuse_shared_disks(drafts: &mut [Result<Draft<'_>, ImportBlocker>]) {
    let mut owners: BTreeMap<(usize, &str), &str> = BTreeMap::new();
    for entry in drafts {
        let Ok(draft) = entry else { continue };
        let Word { text: name, at } = &draft.resource.name;
        match draft
            .disks
            .iter()
            .find_map(|disk| owners.get_key_value(disk))
        {
            Some(((_, disk), owner)) => {
                let why = format!("{owner} has it, too");
                *entry = Err(ImportBlocker::new(format!("disk {disk}"), why, *at));
            }
            None => owners.extend(draft.disks.iter().map(|disk| (*disk, name.as_str()))),
        }
    }
}

/// Refuses the resources that the rules of twinblk's configuration do not allow, with the errors as the reason.
fn refuse_invalid(cluster: &str, drafts: &mut [Result<Draft<'_>, ImportBlocker>]) {
    let cluster_errors = errors(cluster, &[]);
    if !cluster_errors.is_empty() {
        for draft in drafts {
            refuse(draft, "its hosts", &cluster_errors);
        }
        return;
    }
    let texts: Vec<_> = drafts.iter().flatten().map(|it| it.text.clone()).collect();
    if !errors(cluster, &texts).is_empty() {
        // The first pass checks the resources without those accepted earlier, and so removes the ones that are invalid
        // on their own. The second finds the remaining conflicts. It is slower, since it parses all accepted files
        // again at each step.
        refuse_invalid_by_bisection(cluster, None, drafts);
        refuse_invalid_by_bisection(cluster, Some(&mut Vec::new()), drafts);
    }
}

/// Refuses the invalid drafts, which it finds by bisection. If `accepted` is given, it collects the texts of the valid
/// drafts, and each later draft is validated together with them, which reveals conflicts between resources.
fn refuse_invalid_by_bisection(
    cluster: &str,
    mut accepted: Option<&mut Vec<String>>,
    drafts: &mut [Result<Draft<'_>, ImportBlocker>],
) {
    let mut texts = accepted.as_deref().cloned().unwrap_or_default();
    texts.extend(drafts.iter().flatten().map(|draft| draft.text.clone()));
    let found = errors(cluster, &texts);
    match drafts {
        _ if found.is_empty() => {
            if let Some(accepted) = accepted {
                *accepted = texts;
            }
        }
        [] => {}
        [draft] => refuse(draft, "its values", &found),
        _ => {
            let (first, second) = drafts.split_at_mut(drafts.len() / 2);
            refuse_invalid_by_bisection(cluster, accepted.as_deref_mut(), first);
            refuse_invalid_by_bisection(cluster, accepted, second);
        }
    }
}

fn refuse(draft: &mut Result<Draft<'_>, ImportBlocker>, what: &str, errors: &[Diagnostic]) {
    if let Ok(Draft { resource, .. }) = draft {
        let quoted = errors.iter().take(ERRORS_MAX);
        let why: Vec<_> = quoted
            .map(|error| format!("{} ({})", error.message, error.label))
            .collect();
        *draft = Err(ImportBlocker::new(what, why.join("; "), resource.name.at));
    }
}

/// The errors that twinblk's own validation finds in these texts, without warnings.
fn errors(cluster: &str, resources: &[String]) -> Vec<Diagnostic> {
    let file = SourceFile {
        kind: FileKind::Cluster,
        path: "twinblk.toml".to_owned(),
        text: format!("{cluster}\n{}", resources.join("\n")),
    };
    let mut found = parse(&[file]).err().unwrap_or_default();
    found.retain(|error| !error.id.is_warning());
    found
}

/// The `[quorum]` and `[resync]` tables of `twinblk.toml`, as far as they differ from the defaults.
fn shared_tables(options: &ClusterOptions<'_>) -> String {
    let mut text = String::new();
    if options.io_error {
        text += "\n[quorum]\non-no-quorum = \"io-error\"\n";
    }
    if options.rate.is_some() || options.checksums {
        text += "\n[resync]\n";
    }
    if let Some((rate, set)) = options.rate {
        let (key, value) = (&set.key.text, &set.value);
        text += &format!(
            "max-rate = \"{}/s\"  # DRBD: {key} {value}; \"auto\" measures the link\n",
            size_text(rate)
        );
    }
    if options.checksums {
        text += "checksum-first = true\n";
    }
    text
}
