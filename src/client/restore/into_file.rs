//! `restore --table --into FILE`: fetches and checks the source for an application's file.

use super::RestoreCommand;
use super::table::TableRestore;
use crate::client::application_file::{ApplicationFile, Descent};
use crate::client::failure::Failure;
use crate::client::input::CheckedInput;
use crate::client::input::local::{LocalDatabase, OnBrokenIndex};
use crate::client::session::Session;
use crate::recovery::restore::Moment;

impl RestoreCommand {
    pub(super) fn restore_into(
        &self,
        into: &ApplicationFile,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if let Some(table) = self.new_table(Some(into)) {
            table.check(session)?;
        }
        let (fetched, _dir);
        let (file, moment) = match &self.file {
            Some(path) if self.reindex => {
                (LocalDatabase::verified(path, OnBrokenIndex::Reindex, session)?, None)
            }
            Some(path) => (LocalDatabase::intact(path, session)?, None),
            None => {
                self.past.origin.require_target("--into without a backup file")?;
                (fetched, _dir) = self.source().fetch_temporary(session)?;
                let open = CheckedInput::from_argument;
                let mut file = LocalDatabase::unverified(&fetched.path, open, session)?;
                file.name.clone_from(&fetched.name);
                (file, fetched.moment)
            }
        };
        self.restore_tables(&TableRestore { file: &file, moment, into: Some(into) }, session)
    }

    /// Copies the file for a plan. A backup file is the user's own choice, and records no descent.
    pub(super) fn copy_destination(
        &self,
        into: &ApplicationFile,
        source: &LocalDatabase,
        session: &mut Session,
    ) -> Result<LocalDatabase, Failure> {
        let copy = into.copy(session.terminal)?;
        if self.file.is_none() {
            let archive = self.past.origin.open(Moment::Latest, session)?;
            let (state, tables) = (source.path.clone(), self.tables.clone());
            into.check_descent(&copy, &Descent { archive, entry: None, state, tables })?;
        }
        Ok(LocalDatabase::scratch(into.name.clone(), copy))
    }
}
