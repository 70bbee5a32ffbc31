//! `twinadm wipe-md`: erases a replica's metadata, and refuses an area that holds anything else. The area has two
//! copies of the superblock, an activity log and a dirty bitmap.
//!
//! Both superblock copies are erased first, durably: from then on there is no replica in the area, whatever a crash
//! leaves of the rest. The next `wipe-md` recognises such *leftovers* page by page, and erases them.

use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::os::unix::fs::FileExt;

use replicator::meta::inspect::{CopyContent, is_log_or_bitmap};
use replicator::meta::layout::{ACTIVITY_LOG_OFFSET, BITMAP_OFFSET, SUPERBLOCK_OFFSETS};
use replicator::meta::superblock::SuperblockError;
use replicator::meta::{Inspection, MetaError, PAGE_LEN};
use twinblk_api::{Code, ErrorReport, ResourceStatus};
use twinblk_host::meta_area::MetaArea;

use super::area;
use super::report::{self, Wanted, refusal};
use twinblk_api::text::size;
use twinblk_host::image::{CHUNK_LEN, chunk_len};

const PAGE: u64 = PAGE_LEN as u64;
const ZERO_PAGE: [u8; PAGE_LEN] = [0; PAGE_LEN];

/// How much of the area is erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// This many bytes from its beginning, as the superblock says.
    Bytes(u64),
    /// Unknown: everything that looks like our metadata, up to the first page behind the activity log that
    /// does not.
    Recognised,
}

/// What will be erased.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    reach: Reach,
    /// What is lost by that, in words.
    pub(crate) lost: String,
}

/// What to erase in a locked area; `None` if it holds no metadata of twinblk. `leftovers` is the result of
/// [`has_leftovers`].
///
/// # Errors
/// If the contents are not this replica's metadata.
pub(crate) fn plan(
    wanted: &Wanted,
    seen: &Inspection,
    leftovers: bool,
) -> Result<Option<Plan>, ErrorReport> {
    match seen.refusal {
        // Too short for a magic number, so there is nothing to erase, whatever it holds.
        _ if seen.area.0 < PAGE => Ok(None),
        Some(MetaError::NoMetadata) if leftovers => Ok(Some(Plan {
            reach: Reach::Recognised,
            lost: "nothing more: this is only the rest of metadata that was erased before"
                .to_owned(),
        })),
        Some(MetaError::NoMetadata) => Ok(None),
        Some(MetaError::NotOurs | MetaError::TooNew { .. }) => Err(refusal(wanted, seen, "erased")),
        _ => {
            check_copies(wanted, seen, &format!("{} is not erased", wanted.place))?;
            Ok(Some(plan_for(seen)))
        }
    }
}

/// Refuses an area that holds another replica's metadata, or anything else, even if only in the place of one
/// superblock copy: somebody may have made a filesystem there since.
///
/// # Errors
/// If it holds either.
pub(crate) fn check_copies(
    wanted: &Wanted,
    seen: &Inspection,
    what: &str,
) -> Result<(), ErrorReport> {
    for copy in &seen.copies {
        match copy {
            CopyContent::Not(SuperblockError::Foreign) => {
                let why = "there is something else in the place of one superblock copy";
                return Err(Code::ForeignSignature.error(what, why));
            }
            CopyContent::Whole(superblock) if !wanted.fits(superblock) => {
                let why = "it holds the metadata of another replica (resource, volume or node)";
                return Err(Code::MetadataForeign.error(what, why));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The plan for this replica's metadata. If they are too damaged to give their length, only recognizable pages are
/// erased.
fn plan_for(seen: &Inspection) -> Plan {
    let Some(contents) = &seen.contents else {
        return Plan {
            reach: Reach::Recognised,
            lost: "what is left of damaged metadata".to_owned(),
        };
    };
    let state = report::state_words(contents.superblock.state);
    let marked = contents.bitmap.marked;
    Plan {
        reach: Reach::Bytes(contents.layout.total().0),
        lost: format!(
            "the record that this replica is {state}, and which {} blocks ({}) may differ from the peer; a replica \
             created afterwards is a new one, and a node that had this one attached refuses it",
            marked.0,
            size(marked.bytes().0)
        ),
    }
}

/// Refuses to erase the metadata while a daemon means to use them, whether they are attached or not.
///
/// # Errors
/// If the resource is up.
pub(crate) fn check_down(
    wanted: &Wanted,
    status: Option<&ResourceStatus>,
) -> Result<(), ErrorReport> {
    if !status.is_some_and(|status| status.up) {
        return Ok(());
    }
    let what = format!("the metadata of {} is not erased", wanted.label);
    let why = format!("{} is up on {}", wanted.resource_name, wanted.node_name);
    let down = format!("twinadm down {}, then try again", wanted.resource_name);
    Err(Code::DeviceInUse.error(what, why).next(down))
}

/// Whether an area without a superblock holds the rest of our metadata, and nothing else in the place of the
/// activity log.
pub(crate) fn has_leftovers(file: &MetaArea, seen: &Inspection) -> io::Result<bool> {
    if seen.refusal != Some(MetaError::NoMetadata) {
        return Ok(false);
    }
    let (mut ours, mut foreign) = (false, false);
    visit(file, seen.area.0, |page, offset| {
        // A foreign page within the activity log disqualifies the area. After the log, it only ends the metadata.
        match (is_log_or_bitmap(page), offset < BITMAP_OFFSET.0) {
            (true, _) => ours = true,
            (false, true) => foreign = true,
            (false, false) => return Ok(Break(())),
        }
        Ok(Continue(()))
    })?;
    Ok(ours && !foreign)
}

/// Whether the first `len` bytes of an area whose first page is zero hold only the rest of erased metadata.
///
/// # Errors
/// If the area cannot be read.
pub(crate) fn is_erased_remnant(file: &MetaArea, len: u64) -> io::Result<bool> {
    let mut is_ours = false;
    visit(file, len, |page, _| {
        is_ours = is_log_or_bitmap(page);
        Ok(if is_ours { Continue(()) } else { Break(()) })
    })?;
    Ok(is_ours)
}

/// Erases the metadata; returns how many bytes were overwritten, since they were not zero.
pub(crate) fn erase(file: &MetaArea, len: u64, plan: &Plan) -> io::Result<u64> {
    let mut erased = 0;
    let mut page = ZERO_PAGE;
    for offset in SUPERBLOCK_OFFSETS {
        let readable_len = usize::try_from(len.saturating_sub(offset.0)).unwrap_or(PAGE_LEN);
        let readable_len = readable_len.min(PAGE_LEN);
        area::read(file, &mut page[..readable_len], offset.0)?;
        if page[..readable_len] != ZERO_PAGE[..readable_len] {
            file.write_all_at(&ZERO_PAGE[..readable_len], offset.0)?;
            erased += readable_len as u64;
        }
    }
    file.sync_all()?;
    let end = match plan.reach {
        Reach::Bytes(bytes) => bytes.min(len),
        Reach::Recognised => len,
    };
    visit(file, end, |page, offset| {
        let ours = plan.reach != Reach::Recognised || is_log_or_bitmap(page);
        if ours {
            erased += PAGE;
            file.write_all_at(&ZERO_PAGE, offset)?;
        } else if offset >= BITMAP_OFFSET.0 {
            return Ok(Break(()));
        }
        Ok(Continue(()))
    })?;
    file.sync_all()?;
    Ok(erased)
}

/// Calls `each` for every page behind the first superblock, up to `end`, that is not zero. A partial page at
/// the end is skipped, since it cannot be ours.
fn visit(
    file: &MetaArea,
    end: u64,
    mut each: impl FnMut(&[u8; PAGE_LEN], u64) -> io::Result<ControlFlow<()>>,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_LEN];
    let end = end - end % PAGE;
    let mut at = ACTIVITY_LOG_OFFSET.0;
    while at < end {
        let rest = chunk_len(at, end);
        area::read(file, &mut chunk[..rest], at)?;
        let (pages, _) = chunk[..rest].as_chunks::<PAGE_LEN>();
        for page in pages {
            if *page != ZERO_PAGE && each(page, at)? == Break(()) {
                return Ok(());
            }
            at += PAGE;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use replicator::meta::inspect::Inspector;
    use replicator::types::{ByteLen, NodeId, ResourceId, VolumeId};

    use super::*;
    use crate::render::samples;

    pub(crate) fn wanted() -> Wanted {
        Wanted {
            resource: ResourceId::of_name("vm-web"),
            names: vec![ResourceId::of_name("vm-web")],
            resource_name: "vm-web".to_owned(),
            label: "vm-web/0".to_owned(),
            volume: VolumeId(0),
            further: false,
            node: NodeId::A,
            node_name: "kvm-a".to_owned(),
            place: twinblk_host::config::MetaPlace::external("/x/a.md"),
            volumes: Vec::new(),
            row: replicator::types::VolumeRow::only(VolumeId(0)),
            options: replicator::meta::MetaOptions::default(),
        }
    }

    pub(crate) fn seen(page: [u8; PAGE_LEN]) -> Inspection {
        let mut inspector = Inspector::new(ByteLen(1 << 20));
        while let Some(range) = inspector.next_read() {
            let mut bytes = page.to_vec();
            bytes.resize(usize::try_from(range.len().0).unwrap(), 0);
            inspector.feed(&bytes);
        }
        inspector.finish()
    }

    #[test]
    fn while_the_resource_is_up_it_is_refused_and_down_or_unknown_it_is_not() {
        let up = samples::healthy().resources.remove(1);
        let refused = check_down(&wanted(), Some(&up)).unwrap_err();
        assert_eq!((refused.id.code(), refused.exit), ("E0404", 4));
        assert_eq!(refused.next, ["twinadm down vm-web, then try again"]);
        assert_eq!(check_down(&wanted(), Some(&samples::down())), Ok(()));
        assert_eq!(check_down(&wanted(), None), Ok(()));
    }

    #[test]
    fn nothing_is_planned_for_an_empty_area_unless_something_is_left_over() {
        let empty = seen(ZERO_PAGE);
        assert_eq!(plan(&wanted(), &empty, false), Ok(None));
        let rest = plan(&wanted(), &empty, true).unwrap().unwrap();
        assert_eq!(rest.reach, Reach::Recognised);
        let foreign = seen([7; PAGE_LEN]);
        assert_eq!(plan(&wanted(), &foreign, false).unwrap_err().id, "E0402");
    }
}
