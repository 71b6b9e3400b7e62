//! Single pages for the peers, and what a node must know of the others before it gives up its data.
//!
//! A node of an older release refuses both calls, which counts as no answer.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::error::Declined;
use crate::db::PageId;
use crate::node::handle::Handle;
use crate::raft::Index;

/// Handles a member's request for a page. A damaged node answers too, because the page is checked.
pub(in crate::node) fn answer(handle: &Handle, question: &Value) -> Result<Value, Declined> {
    let number = |name| {
        let number = question[name].as_u64().and_then(|number| u32::try_from(number).ok());
        number.ok_or(Declined::Incomplete(name))
    };
    let id = PageId { page: number("page")?, sum: number("sum")? };
    let bytes = handle.inner.readers.find_page(id).ok_or(Declined::NoBody)?;
    Ok(json!({ "bytes": STANDARD.encode(bytes) }))
}

/// Handles the call `sound`: the last entry applied, if the database has no known damage.
pub(in crate::node) fn answer_sound(handle: &Handle) -> Value {
    let (board, readers) = (&handle.inner.board, &handle.inner.readers);
    let is_sound = board.damage().is_none() && readers.unhealed().is_empty();
    let disk = is_sound.then(|| board.writer.disk());
    let (applied, changed) = disk.map(|disk| (disk.applied.index, disk.changed.index)).unzip();
    json!({ "applied": applied, "changed": changed })
}

/// Whether a majority of the voters has applied the entry `index`. Each of them has then found the
/// pages that the entry was made from.
pub(super) fn is_outvoted(voters_applied: &[Option<Index>], index: Index) -> bool {
    let agreeing = voters_applied.iter().filter(|applied| applied.is_some_and(|at| at >= index));
    agreeing.count() > voters_applied.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_alone_outvotes_only_a_replica_of_its_own() {
        assert!(is_outvoted(&[Some(9), Some(7), None], 7));
        assert!(!is_outvoted(&[Some(9), Some(6), None], 7), "the other follower has refused it");
        assert!(!is_outvoted(&[Some(9), None], 7));
        assert!(!is_outvoted(&[Some(9), Some(9), None, None, None], 7));
        assert!(is_outvoted(&[Some(9)], 7));
    }
}
