//! Works out which huge pages a guest takes from its host: of which size, and from which NUMA nodes.
//!
//! For example, a host has 8 GiB of huge pages free, half on each of its two nodes. A guest of 6 GiB that is bound to
//! node 0 does not start there. Nor does a guest with pages of 1 GiB, unless a hugetlbfs of that size is mounted.
//!
//! The input is the guest's libvirt domain XML, in which a *cell* is one of the guest's own NUMA nodes. The output is a
//! list of [`Need`]s, requirements that twinblk checks on both hosts so that a failover does not fail for lack of
//! pages.

use std::collections::BTreeSet;

use roxmltree::Node;

use super::super::xml::{child, is};
use super::{Need, id_set, value_in};

/// Size of an ordinary page. libvirt lets a cell opt out of huge pages by naming it.
const PAGE_LEN: u64 = 4096;

/// The needs of a `<hugepages>` element: for the guest's NUMA cells that it names, and for the remaining memory.
pub(super) fn of_memory(element: Node<'_, '_>, memory_bytes: u64) -> Vec<Need> {
    let Some(domain) = domain_of(element) else {
        return Vec::new();
    };
    let pages = Vec::from_iter(element.children().filter(|node| is(*node, "page")));
    let size = |page: &Node<'_, '_>| kib(page.attribute("size")?);
    // `None`: ordinary pages. `Some(None)`: huge pages of the default size.
    let size_in = |cell: u32| {
        let names = |page: &&Node<'_, '_>| {
            let cells = page.attribute("nodeset").and_then(id_set);
            cells.is_some_and(|cells| cells.contains(&cell))
        };
        pages.iter().find(names).map(size)
    };
    // A `<page>` without `nodeset` applies to all other cells. `<hugepages/>` without any `<page>` means the default
    // size.
    let general = pages.iter().find(|page| !page.has_attribute("nodeset"));
    let general = general.map(size).or(pages.is_empty().then_some(None));
    let cells = child(domain, "cpu").and_then(|cpu| child(cpu, "numa"));
    let cells = cells.into_iter().flat_map(|numa| numa.children());
    // Each part is a page size, an amount of memory, and the host nodes to which that memory is bound.
    let mut parts = Vec::new();
    let mut rest = memory_bytes;
    for (id, cell) in (0..).zip(cells.filter(|node| is(*node, "cell"))) {
        let id = cell
            .attribute("id")
            .and_then(|id| id.parse().ok())
            .unwrap_or(id);
        let bytes = cell.attribute("memory").and_then(kib).unwrap_or(0);
        rest = rest.saturating_sub(bytes);
        parts.push((size_in(id).or(general), bytes, bound_to(domain, Some(id))));
    }
    // A guest without cells is its own cell 0.
    let of_rest = size_in(0).filter(|_| parts.is_empty()).or(general);
    parts.push((of_rest, rest, bound_to(domain, None)));
    let huge = parts
        .into_iter()
        .filter_map(|(size, bytes, nodes)| Some(needs(domain, size?, bytes, nodes)));
    huge.flatten().collect()
}

/// The needs of the `<pagesize>` element of a memory module.
pub(super) fn of_module(element: Node<'_, '_>) -> Option<Vec<Need>> {
    let (source, domain) = (element.parent_element()?, domain_of(element)?);
    // If the whole guest uses huge pages, `of_memory` has counted this module already.
    if child(domain, "memoryBacking").is_some_and(|backing| child(backing, "hugepages").is_some()) {
        return None;
    }
    let bytes = kib(child(child(source.parent()?, "target")?, "size")?.text()?)?;
    let nodes = child(source, "nodemask").and_then(|mask| id_set(mask.text()?));
    let nodes = nodes.or_else(|| bound_to(domain, None));
    Some(needs(domain, Some(kib(element.text()?)?), bytes, nodes))
}

/// The needs for `bytes` of memory in pages of `page_bytes` (`None`: the default huge page size): the pages, and a
/// hugetlbfs mount unless the memory is a memfd. Empty for ordinary pages.
fn needs(
    domain: Node<'_, '_>,
    page_bytes: Option<u64>,
    bytes: u64,
    nodes: Option<BTreeSet<u32>>,
) -> Vec<Need> {
    if bytes == 0 || page_bytes.is_some_and(|size| size <= PAGE_LEN) {
        return Vec::new();
    }
    let source =
        child(domain, "memoryBacking").and_then(|backing| value_in(backing, "source", "type"));
    let mount = (source != Some("memfd")).then_some(Need::HugePageMount { page_bytes });
    let pages = Need::HugePages {
        page_bytes,
        bytes,
        nodes,
    };
    [pages].into_iter().chain(mount).collect()
}

/// The only nodes of the host from which a cell, or else the guest, may take memory.
fn bound_to(domain: Node<'_, '_>, cell: Option<u32>) -> Option<BTreeSet<u32>> {
    let tuning = child(domain, "numatune")?;
    let is_own = |node: &Node<'_, '_>| {
        cell.is_some() && node.attribute("cellid").and_then(|id| id.parse().ok()) == cell
    };
    let binding = tuning.children().find(is_own).or(child(tuning, "memory"))?;
    // The other modes fall back on any node.
    let is_strict = matches!(
        binding.attribute("mode"),
        None | Some("strict" | "restrictive")
    );
    id_set(binding.attribute("nodeset").filter(|_| is_strict)?)
}

fn domain_of<'a>(element: Node<'a, 'a>) -> Option<Node<'a, 'a>> {
    element.ancestors().find(|node| is(*node, "domain"))
}

fn kib(text: &str) -> Option<u64> {
    text.trim().parse::<u64>().ok()?.checked_mul(1024)
}
