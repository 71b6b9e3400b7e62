//! Records the SQL of the session's open transaction, in case it turns out to be a dump.
//!
//! A dump that writes `sqlite_schema` cannot run in a session, but that becomes apparent only
//! midway. `sender::dump` then sends this copy to `/db/load` instead. The copy is kept only as long
//! as every statement would behave the same there.

use std::io::{self, Write as _};

use super::statement::{InputStatement, SessionNeed};
use crate::client::spool::Spool;
use crate::engine::db::class::{StatementClass, creates_temporary};
use crate::engine::db::dump::terminator;

pub(super) struct TransactionCopy {
    /// The SQL for `/db/load`, or the error that prevented storing it.
    text: io::Result<Spool>,
    /// Whether the session has rolled the transaction back, so that it exists only in this copy.
    pub(super) is_detached: bool,
}

impl TransactionCopy {
    pub(super) fn new() -> Self {
        Self {
            text: Ok(Spool::from_bytes(b"PRAGMA foreign_keys=OFF;\nBEGIN;".to_vec())),
            is_detached: false,
        }
    }

    /// Whether a statement may be added: it must print nothing, and behave the same in `/db/load`
    /// as in a session.
    pub(super) fn accepts(statement: &InputStatement) -> bool {
        let is_plain = match statement.class {
            StatementClass::Blank => true,
            StatementClass::ForeignKeys(is_on) => !is_on,
            StatementClass::Pragma => !statement.shows_setting(),
            StatementClass::Create => !creates_temporary(&statement.sql),
            class => !class.is_control() && !statement.may_have_rows(),
        };
        is_plain && statement.arguments.is_none() && statement.need != Some(SessionNeed::Counter)
    }

    /// Appends statements. Most transactions never need their copy, so an error is deferred until
    /// [`Self::finish`].
    pub(super) fn extend(&mut self, statements: &[InputStatement]) {
        let Ok(text) = &mut self.text else { return };
        let written = statements.iter().try_for_each(|stmt| {
            let end = if stmt.stored.is_some() { "\n;" } else { terminator(&stmt.sql) };
            write!(text, "{}{end}", stmt.text()?)?;
            text.check_space()
        });
        if let Err(error) = written {
            self.text = Err(error);
        }
    }

    pub(super) fn finish(self) -> io::Result<Spool> {
        let mut text = self.text?;
        text.write_all(b"\nCOMMIT;\n")?;
        Ok(text)
    }
}
