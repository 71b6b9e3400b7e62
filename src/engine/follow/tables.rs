//! Finds the tables whose pages a difference changes, so that the history can name them.
//!
//! A page does not record its table. This module therefore descends each table's b-tree towards the
//! row ids on the changed pages, and stops at the first changed page that it meets. It reads only
//! interior pages. The reads are not validated and overflow pages are not followed, so the result
//! is a description for people, and nothing else may depend on it.

use std::sync::Arc;

use super::delta::Delta;
use super::view::{FileIdentity, FileView};
use crate::engine::btree_page::{BtreePage, DEPTH_MAX};
use crate::engine::check::load;
use crate::engine::sql::column::lossy;
use crate::engine::state_pages::StatePages as _;
use crate::engine::virtual_file::VirtualDatabase;

/// The header offset of the number that each change of the schema increases.
const SCHEMA_COOKIE_AT: usize = 40;

/// The search in one table ends after this many pages.
const READS_MAX: usize = 2048;

/// The name and the root page of each table, cached until the schema changes.
#[derive(Default)]
pub(crate) struct TableRoots {
    version: Option<(FileIdentity, u32)>,
    roots: Vec<(String, u32)>,
}

struct TreeSearch<'a> {
    view: &'a FileView,
    delta: &'a Delta<'a>,
    reads_left: usize,
}

impl TableRoots {
    /// Returns the names of the changed tables. A change of the schema counts as `sqlite_schema`.
    pub(crate) fn changed_by(&mut self, delta: &Delta<'_>, view: &FileView) -> Vec<String> {
        let version =
            view.header_word(SCHEMA_COOKIE_AT).ok().map(|cookie| (view.identity(), cookie));
        let mut names = Vec::new();
        if version != self.version
            && let Some(roots) = read_roots(view)
        {
            names.extend(self.version.map(|_| "sqlite_schema".to_owned()));
            (self.version, self.roots) = (version, roots);
        }
        let mut row_ids = delta.row_ids.clone();
        row_ids.sort_unstable();
        for (name, root) in &self.roots {
            let mut search = TreeSearch { view, delta, reads_left: READS_MAX };
            if delta.contains(*root) || search.finds_change(*root, &row_ids) {
                names.push(name.clone());
            }
        }
        names
    }
}

fn read_roots(view: &FileView) -> Option<Vec<(String, u32)>> {
    let database = VirtualDatabase::read_only(Arc::new(view.clone()));
    let connection = load::open_untrusted(database.path()).ok()?;
    let sql = "SELECT name, rootpage FROM sqlite_schema WHERE type = 'table' AND rootpage > 0 \
               ORDER BY name";
    let mut statement = connection.prepare(sql).ok()?;
    let rows = statement.query_map([], |row| Ok((lossy(row, 0)?, row.get(1)?))).ok()?;
    rows.collect::<rusqlite::Result<_>>().ok()
}

impl TreeSearch<'_> {
    fn finds_change(&mut self, root: u32, row_ids: &[i64]) -> bool {
        let (mut height, mut number) = (0, root);
        while let Some(page) = self.read(number).filter(|page| !page.is_leaf()) {
            if height == DEPTH_MAX || page.is_index() && !self.delta.has_index_pages() {
                return false;
            }
            (height, number) = (height + 1, page.last_child().unwrap_or(0));
        }
        self.descend(root, height, row_ids)
    }

    /// Searches below a page that has `height` levels under it. `row_ids` are sorted.
    fn descend(&mut self, number: u32, height: usize, mut row_ids: &[i64]) -> bool {
        let Some(page) = (height > 0).then(|| self.read(number)).flatten() else { return false };
        let (children, dividers) = (page.children().ok(), page.dividers().ok());
        let mut dividers = dividers.into_iter().flatten();
        children.into_iter().flatten().any(|child| {
            let last = dividers.next().unwrap_or(i64::MAX);
            let below;
            (below, row_ids) = row_ids.split_at(row_ids.partition_point(|id| *id <= last));
            self.delta.contains(child)
                || (page.is_index() || !below.is_empty()) && self.descend(child, height - 1, below)
        })
    }

    fn read(&mut self, number: u32) -> Option<BtreePage> {
        self.reads_left = self.reads_left.checked_sub(1)?;
        let mut bytes = vec![0; self.view.page_bytes as usize];
        self.view.read(number, &mut bytes).ok()?;
        BtreePage::new(number, bytes).ok()
    }
}
