//! Limits how large a request may make the database.
//!
//! A runaway statement must not fill the disk, because that would block all writes, and replaying
//! its entry would fill the disk again. Each request's `Stamp` (the values that the leader assigns
//! to it) therefore carries a size limit, which is enforced through `max_page_count`. Exceeding the
//! limit is a statement error that does not depend on the local disk.

use crate::engine::run::connection::WriteConnection;
use crate::engine::run::fault::Fault;
use crate::replication::command::BLOCK_BYTES;

/// The most pages a database may have (SQLite: limits.html).
const PAGES_MAX: u64 = 0xffff_fffe;

/// The limit of one connection.
pub(super) struct SizeLimit {
    page_bytes: u64,
    /// The page limit last set, unless the database already exceeded it.
    in_force: Option<u64>,
}

impl SizeLimit {
    /// Creates the state for a connection that has no limit yet.
    pub(super) fn new(writer: &WriteConnection) -> Result<Self, Fault> {
        let page_size = writer.connection.pragma_query_value(None, "page_size", |row| row.get(0));
        let page_bytes: u32 = page_size.map_err(|error| Fault::from_sqlite(&error))?;
        Ok(Self { page_bytes: u64::from(page_bytes), in_force: None })
    }

    /// Sets the limit, where 0 means none. Returns false if the database is already larger. The
    /// limit is then its current size, which another request may change.
    pub(super) fn limit(
        &mut self,
        writer: &WriteConnection,
        blocks_max: u64,
    ) -> Result<bool, Fault> {
        let pages = match blocks_max {
            0 => PAGES_MAX,
            blocks => (blocks.saturating_mul(BLOCK_BYTES) / self.page_bytes).clamp(1, PAGES_MAX),
        };
        if self.in_force == Some(pages) {
            return Ok(true);
        }
        writer.meter.start(0);
        let sql = format!("PRAGMA main.max_page_count={pages}");
        let set = || writer.connection.query_row(&sql, [], |row| row.get::<_, i64>(0));
        let set = writer.authorizer.as_trusted(set);
        let set = set.map_err(|error| Fault::from_sqlite(&error))?;
        let is_exact = u64::try_from(set) == Ok(pages);
        self.in_force = is_exact.then_some(pages);
        Ok(is_exact)
    }
}
