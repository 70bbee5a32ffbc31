//! Joins the problems that have one cause, so that people read about a dead host once, and not once for each resource.
//!
//! Problems of equal severity are joined if they have the same [`Cause`], and then if their words differ only in the
//! names of their resources and guests. The joined problem lists its resources, and its words have `RES` and `GUEST`
//! for those names. This is only for display: metrics, hooks and decisions use the single problems.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cause, Problem};
use crate::Code;
use crate::text::{brief_list, classes, shared_wording};

/// The verbs that take several resources, and that are harmless enough to be advised for all at once.
const VERBS_FOR_MANY: [&str; 5] = ["up", "connect", "attach", "resume-sync", "resume-io"];

/// Longest list of resource names, in bytes, that is put into a command. Two such lists fit into one line of a mail.
const NAMES_LEN_MAX: usize = 400;

/// Every resource of the node, and the name of its guest if it has one.
pub type GuestNames<'a> = BTreeMap<&'a str, Option<&'a str>>;

/// One problem for each cause, in the order of their first mention, each with its `resources`.
pub fn by_cause(mut problems: Vec<Problem>, guests: &GuestNames<'_>) -> Vec<Problem> {
    // A node may repeat the problem of another one, under another id.
    let mut seen = BTreeSet::new();
    problems.retain(|problem| seen.insert((problem.resource.clone(), problem.what.clone())));
    let cause_of = |problem: &Problem| {
        let cause = problem
            .cause
            .clone()
            .filter(|cause| *cause != Cause::Unknown)?;
        Some((problem.severity, cause))
    };
    // First pass: group by cause. `classes` groups the items that have equal keys and satisfy the predicate; an item
    // without a key stays alone.
    let causes = classes(problems, cause_of, |_, _| true);
    let causes = causes.iter().map(|members| joined(members, guests));

    // Second pass: group the results whose texts are equal apart from the names of their resources and guests.
    let names = guests
        .iter()
        .flat_map(|(name, guest)| guest.iter().chain([name]));
    let usual = names
        .flat_map(|name| words(name))
        .filter(|word| word.chars().all(char::is_alphabetic));
    let usual = BTreeSet::from_iter(usual);
    let key = |problem: &Problem| {
        Some((
            problem.severity,
            problem.id,
            outline(problem, guests, &usual)?,
        ))
    };
    let is_alike =
        |members: &[Problem], new: &Problem| shared(&members[0], new, guests, all_words).is_some();
    let groups = classes(causes, key, is_alike);
    groups
        .iter()
        .map(|members| joined(members, guests))
        .collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|character: char| !character.is_alphanumeric());
    words.filter(|word| !word.is_empty())
}

/// The words of a problem without its names, so that only problems with equal outlines need to be compared. A name such
/// as `data` is also a word in the problems of other resources, so the `usual` words of all names are left out, too.
fn outline(problem: &Problem, guests: &GuestNames<'_>, usual: &BTreeSet<&str>) -> Option<String> {
    let name = problem.resource.as_deref()?;
    let domain = guests.get(name).copied().flatten().unwrap_or_default();
    let (own, text) = (
        Vec::from_iter(words(name).chain(words(domain))),
        all_words(problem)?,
    );
    let others = words(&text).filter(|word| !own.contains(word) && !usual.contains(word));
    Some(others.collect())
}

fn all_words(problem: &Problem) -> Option<String> {
    Some(format!(
        "{}\n{:?}\n{}",
        problem.what,
        problem.why,
        problem.next.join("\n")
    ))
}

/// The common text of this `part` of two problems about different resources, with `RES` and `GUEST` in place of their
/// names; `None` if the texts differ in more than those.
fn shared(
    one: &Problem,
    other: &Problem,
    guests: &GuestNames<'_>,
    part: impl Fn(&Problem) -> Option<String>,
) -> Option<String> {
    let names = [one.resource.as_deref()?, other.resource.as_deref()?];
    let domains = names.map(|name| guests.get(name).copied().flatten().unwrap_or(name));
    shared_wording(
        [&part(one)?, &part(other)?],
        &[(domains, "GUEST"), (names, "RES")],
    )
    .filter(|_| names[0] != names[1])
}

/// The problem that stands for `members`. It has the text of the member that is nearest to the cause: one about the
/// node rather than a resource, and one of the host that has the fault rather than of its peer.
fn joined(members: &[Problem], guests: &GuestNames<'_>) -> Problem {
    let distance = |member: &&Problem| {
        let is_of_peer = matches!(member.id, Code::PeerDiskAway | Code::NoFailover);
        (member.resource.is_some(), is_of_peer)
    };
    let lead = members.iter().min_by_key(distance).unwrap_or(&members[0]);
    let names = Vec::from_iter(BTreeSet::from_iter(
        members.iter().flat_map(Problem::subjects).cloned(),
    ));
    let mut joined = Problem {
        resources: names.clone(),
        ..lead.clone()
    };
    if names.len() == lead.subjects().len() {
        return joined;
    }
    // A wording with `GUEST` is the longest, and also fits a guest that is named like its resource.
    let general = |part: &dyn Fn(&Problem) -> Option<String>| {
        members
            .iter()
            .filter_map(|other| shared(lead, other, guests, part))
            .max_by_key(String::len)
    };
    let list = brief_list(&names);
    joined.resource = None;
    joined.what = match general(&|problem| Some(problem.what.clone())) {
        Some(what) => format!("{list}: {}", what.strip_prefix("RES: ").unwrap_or(&what)),
        None => format!("{}; this concerns {list}", lead.what),
    };
    joined.why = general(&|problem| problem.why.clone()).or(joined.why);
    // The argument for the advised commands: `all` if every resource of the node is affected.
    let selector = match names.iter().eq(guests.keys()) {
        true => "all".to_owned(),
        false => names.join(" "),
    };
    for (index, step) in joined.next.iter_mut().enumerate() {
        if let Some(text) = general(&|problem| Some(problem.next.get(index)?.to_string())) {
            *step = for_all(text, &selector).into();
        }
    }
    joined
}

/// Puts `selector` into the commands of `step` that take several resources. A chain of commands keeps its `RES`.
fn for_all(mut step: String, selector: &str) -> String {
    if selector.len() <= NAMES_LEN_MAX && !step.contains(" && ") {
        for verb in VERBS_FOR_MANY {
            step = step.replace(
                &format!("twinadm {verb} RES"),
                &format!("twinadm {verb} {selector}"),
            );
        }
    }
    step
}
