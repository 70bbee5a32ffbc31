//! Helpers that keep output short when many resources have the same message: they abbreviate a list of names, group
//! similar items, and merge two sentences that differ only in names.

use std::borrow::Borrow;
use std::collections::BTreeMap;

/// Most names in one sentence.
const NAMES_MAX: usize = 5;

/// The first few of `names`, and the number of the others.
pub fn brief_list(names: &[impl Borrow<str>]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((named, others @ [_, ..])) => {
            format!("{} and {} more", named.join(", "), others.len())
        }
        _ => names.join(", "),
    }
}

/// Groups `items` into classes, none of which is empty. Each item goes into the first class for which `joins` holds, or
/// else into a new one. To save comparisons, an item is offered only to the classes with the same `key`. An item whose
/// key is `None` gets a class of its own.
pub fn classes<T, K: Ord>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> Option<K>,
    joins: impl Fn(&[T], &T) -> bool,
) -> Vec<Vec<T>> {
    let (mut classes, mut by_key) = (Vec::<Vec<T>>::new(), BTreeMap::<K, Vec<usize>>::new());
    for item in items {
        let Some(key) = key(&item) else {
            classes.push(vec![item]);
            continue;
        };
        let candidates = by_key.entry(key).or_default();
        if let Some(&index) = candidates
            .iter()
            .find(|index| joins(&classes[**index], &item))
        {
            classes[index].push(item);
        } else {
            candidates.push(classes.len());
            classes.push(vec![item]);
        }
    }
    classes
}

/// Merges two texts that differ only in names, or returns `None` if they differ in anything else. For example, "web is
/// down" and "db is down" become "RES is down".
///
/// Each entry of `names` has a name in the first text, its counterpart in the second, and the placeholder for both. A
/// word that is equal in both texts stays, even if it is also one of the names.
pub fn shared_wording(texts: [&str; 2], names: &[([&str; 2], &str)]) -> Option<String> {
    let ([mut left, mut right], mut shared) = (texts, String::new());
    while let Some(next) = left.chars().next() {
        let here = names.iter().filter(|([one, other], _)| {
            one != other && left.starts_with(one) && right.starts_with(other)
        });
        if let Some(([one, other], placeholder)) =
            here.max_by_key(|([one, other], _)| one.len() + other.len())
        {
            (left, right) = (&left[one.len()..], &right[other.len()..]);
            shared += placeholder;
        } else {
            (left, right) = (&left[next.len_utf8()..], right.strip_prefix(next)?);
            shared.push(next);
        }
    }
    right.is_empty().then_some(shared)
}
