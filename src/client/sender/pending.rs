//! Holds the statements that are not sent yet, with bounded memory.
//!
//! A large transaction is sent in as few requests as possible, because between two requests the
//! server aborts a transaction for which other writes have waited too long. Its SQL therefore waits
//! in a spool (a temporary file), and only 16 bytes for each statement stay in memory.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read as _, Write as _};

use super::statement::{InputStatement, StatementKind};
use crate::client::failure::Failure;
use crate::client::temporary::spool::{Spool, SpoolReader, spool_failure};
use crate::engine::sql::class::StatementClass;

/// Where a statement stands in the transactions of its input, provided that nothing fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum TransactionRole {
    /// It commits by itself.
    Outside,
    /// It begins or continues a transaction.
    Inside,
    /// It commits or rolls back a transaction.
    End,
}

/// What is needed of an [`InputStatement`] to send it and to report its result.
#[derive(Clone, Copy)]
pub(in crate::client) struct PendingStatement {
    pub(super) bytes: u32,
    line: u32,
    pub(in crate::client) class: StatementClass,
    pub(in crate::client) kind: StatementKind,
    pub(in crate::client) role: TransactionRole,
    pub(in crate::client) is_joined: bool,
    pub(in crate::client) is_silent: bool,
    pub(super) is_loadable: bool,
}

impl PendingStatement {
    pub(in crate::client) fn line(self) -> u64 {
        self.line.into()
    }

    /// Whether this is a write that commits by itself, and may share a request with others.
    pub(in crate::client) fn may_share_request(self) -> bool {
        self.role == TransactionRole::Outside
            && matches!(self.kind, StatementKind::PlainInsert | StatementKind::PlainWrite)
    }

    /// Whether this is BEGIN, COMMIT or ROLLBACK.
    pub(in crate::client) fn is_begin_or_end(self) -> bool {
        self.class.is_begin() || self.class.is_end()
    }
}

pub(in crate::client) struct PendingStatements {
    sql: Spool,
    all: Vec<PendingStatement>,
    /// The values of parameters, by the index in `all`.
    arguments: BTreeMap<usize, String>,
    /// How many statements of `all` have been consumed. `offset` is the length of their SQL.
    consumed: usize,
    offset: u64,
    may_have_rows: bool,
}

/// Reads the SQL of the pending statements, in order.
pub(super) struct SqlReader<'p>(BufReader<SpoolReader<&'p Spool>>);

impl Default for PendingStatements {
    fn default() -> Self {
        let (sql, all, arguments) = (Spool::new(), Vec::new(), BTreeMap::new());
        Self { sql, all, arguments, consumed: 0, offset: 0, may_have_rows: false }
    }
}

impl PendingStatements {
    /// Collects statements that the client has generated itself, for one request.
    pub(in crate::client) fn from_statements(all: &[InputStatement]) -> Result<Self, Failure> {
        let mut pending = Self::default();
        all.iter().try_for_each(|next| pending.push(next, TransactionRole::Inside).map(drop))?;
        Ok(pending)
    }

    pub(in crate::client) fn push(
        &mut self,
        statement: &InputStatement,
        role: TransactionRole,
    ) -> Result<PendingStatement, Failure> {
        let InputStatement { ref sql, line, class, is_joined, is_silent, .. } = *statement;
        let bytes = u32::try_from(sql.len()).expect("the readers limit a statement's length");
        let line = u32::try_from(line).unwrap_or(u32::MAX);
        self.sql.write_all(sql.as_bytes()).map_err(spool_failure)?;
        self.arguments.extend(statement.arguments.clone().map(|values| (self.all.len(), values)));
        let (kind, is_loadable) = statement.classify();
        self.may_have_rows |= kind != StatementKind::PlainInsert && statement.may_have_rows();
        let added =
            PendingStatement { bytes, line, class, kind, role, is_joined, is_silent, is_loadable };
        self.all.push(added);
        Ok(added)
    }

    pub(in crate::client) fn list(&self) -> &[PendingStatement] {
        &self.all[self.consumed..]
    }

    /// Removes the first `count` statements.
    pub(in crate::client) fn consume(&mut self, count: usize) {
        self.offset += self.list()[..count].iter().map(|next| u64::from(next.bytes)).sum::<u64>();
        self.consumed += count;
    }

    /// Removes the statements of a last transaction that has no end. Nothing may be pushed later.
    pub(in crate::client) fn drop_unfinished(&mut self) {
        while self.all.pop_if(|last| last.role == TransactionRole::Inside).is_some() {}
    }

    /// The number of statements that have been pushed, including those that are consumed.
    pub(super) fn pushed(&self) -> usize {
        self.all.len()
    }

    /// The length of all SQL that has been pushed.
    pub(in crate::client) fn bytes(&self) -> usize {
        usize::try_from(self.sql.bytes()).unwrap_or(usize::MAX)
    }

    pub(in crate::client) fn may_have_rows(&self) -> bool {
        self.may_have_rows
    }

    /// Whether further SQL would stay in memory, because the temporary file cannot grow.
    pub(in crate::client) fn is_disk_full(&self) -> bool {
        self.sql.check_space().is_err()
    }

    /// Returns the values for the statement at `index` of [`Self::list`].
    pub(super) fn arguments(&self, index: usize) -> Option<&str> {
        self.arguments.get(&(self.consumed + index)).map(String::as_str)
    }

    pub(super) fn reader(&self) -> SqlReader<'_> {
        SqlReader(BufReader::new(SpoolReader { spool: &self.sql, offset: self.offset }))
    }
}

impl SqlReader<'_> {
    /// Returns the SQL of `statements`, which must be the next ones, as one text.
    pub(super) fn read(&mut self, statements: &[PendingStatement]) -> io::Result<String> {
        let mut bytes = vec![0; statements.iter().map(|next| next.bytes as usize).sum()];
        self.0.read_exact(&mut bytes)?;
        String::from_utf8(bytes).map_err(io::Error::other)
    }
}
