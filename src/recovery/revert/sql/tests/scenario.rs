//! The fixture of the revert tests: database files from before a mistake, after it and after later
//! writes, and helpers that revert the mistake.

use std::fs;
use std::path::Path;

use super::{RevertError, RevertOptions, RevertPlan, SHOP, run};
use crate::engine::compare::Comparison;
use crate::engine::db::history::LoggedStatement;
use crate::engine::db::virtual_file::VirtualDatabase;
use crate::engine::db::virtual_file::tests::MemoryState;
use crate::recovery::revert::sql::ConflictTracker;

/// A temporary directory with the `SHOP` database in three states: `before` a mistake, `after` it,
/// and `live` after later writes.
pub(super) struct RevertScenario(pub(super) tempfile::TempDir);

impl RevertScenario {
    pub(super) fn new(start: &str, mistake: &str, later: &str) -> Self {
        let scenario = Self(tempfile::tempdir().unwrap());
        run(
            &scenario.file("before"),
            &format!("PRAGMA synchronous=OFF; BEGIN; {SHOP} COMMIT; {start}"),
        );
        scenario.branch("before", "after", mistake);
        scenario.branch("after", "live", later);
        scenario
    }

    pub(super) fn file(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    /// Copies the file `from` to `to`, and runs `sql` on the copy.
    pub(super) fn branch(&self, from: &str, to: &str, sql: &str) {
        fs::copy(self.file(from), self.file(to)).unwrap();
        run(&self.file(to), &format!("PRAGMA synchronous=OFF; {sql}"));
    }

    /// Reverts the mistake in the file `name`, without any history of later statements.
    pub(super) fn revert(&self, name: &str) -> Result<(), RevertError> {
        self.revert_with(name, RevertOptions::default(), None)
    }

    /// Reverts the mistake in the file `name`, with `later` as the history if it is given. Also
    /// checks that a revert which reads only the changed pages gives the same result.
    pub(super) fn revert_with(
        &self,
        name: &str,
        options: RevertOptions,
        later: Option<&str>,
    ) -> Result<(), RevertError> {
        let [before, after, copy] = ["before", "after", "copy"].map(|name| self.file(name));
        fs::copy(self.file(name), &copy).unwrap();
        let states = self.virtual_states();
        let overlay = VirtualDatabase::writable(MemoryState::from_file(&copy), self.0.path());
        let paths = states.each_ref().map(VirtualDatabase::path);
        let narrowed = self.dry_run(paths, overlay.path(), options.clone(), later);
        let whole = self.dry_run([&before, &after], &copy, options.clone(), later);
        let shown = |done: &Result<(), RevertError>| {
            format!("{done:?}").split(" (statement ").next().map(String::from)
        };
        assert_eq!(shown(&narrowed), shown(&whole));
        if whole.is_err() {
            self.check_conflicts(name, options, later);
        }
        whole?;
        assert_eq!(Comparison::exact([&copy, overlay.path()], &[]).unwrap().differences, []);
        Ok(fs::rename(copy, self.file(name))?)
    }

    /// Checks that a refused revert completes with `--conflicts`, and leaves a valid database.
    fn check_conflicts(&self, name: &str, options: RevertOptions, later: Option<&str>) {
        let (states, copy) = (self.virtual_states(), self.file("settled"));
        let paths = states.each_ref().map(VirtualDatabase::path);
        let Ok(mut plan) = RevertPlan::for_entry((7, None), paths, options) else { return };
        let rehearse = |plan: &mut RevertPlan| {
            fs::copy(self.file(name), &copy).unwrap();
            self.rehearse(plan, &copy, later)
        };
        let failure = rehearse(&mut plan).unwrap_err();
        if !plan.can_exclude_rows(&failure) {
            return;
        }
        let mut tracker =
            ConflictTracker::new(["wanted", "seen", "conflicts"].map(|file| self.file(file)));
        let excluded = tracker
            .exclude_conflicts(&mut plan, &failure, |plan| Ok::<_, RevertError>(rehearse(plan)));
        let written = excluded.and_then(|()| tracker.write_file(&plan, &self.file(name)));
        drop(written.unwrap_or_else(|error| panic!("{error}, after {failure}")));
        let count = |file: &str, rows: &str| -> Option<u32> {
            let sql = format!("SELECT count(*) FROM {rows}");
            rusqlite::Connection::open(self.file(file))
                .unwrap()
                .query_row(&sql, [], |row| row.get(0))
                .ok()
        };
        assert_eq!(
            count("conflicts", "conflicts").map(u64::from),
            Some(tracker.counts(&plan).unwrap().in_doubt),
            "{failure}"
        );
        for flaws in
            ["pragma_foreign_key_check", "pragma_integrity_check WHERE integrity_check<>'ok'"]
        {
            assert!(
                count("settled", flaws) <= count(name, flaws).max(count("before", flaws)),
                "{failure}"
            );
        }
    }

    /// Returns the states before and after the mistake as virtual databases that track their
    /// changed pages.
    pub(super) fn virtual_states(&self) -> [VirtualDatabase; 2] {
        let states = ["before", "after"].map(|name| MemoryState::from_file(&self.file(name)));
        MemoryState::related(states.each_ref())
    }

    pub(super) fn dry_run(
        &self,
        states: [&Path; 2],
        copy: &Path,
        options: RevertOptions,
        later: Option<&str>,
    ) -> Result<(), RevertError> {
        self.rehearse(&mut RevertPlan::for_entry((7, None), states, options)?, copy, later)
    }

    fn rehearse(
        &self,
        plan: &mut RevertPlan,
        copy: &Path,
        later: Option<&str>,
    ) -> Result<(), RevertError> {
        if let Some(sql) = later {
            plan.read_later(&self.file("replay"), |record| -> Result<(), RevertError> {
                record(&LoggedStatement { sql: sql.to_owned(), ..LoggedStatement::default() });
                Ok(())
            })??;
        }
        plan.dry_run(copy, &self.file("script"))?;
        run(copy, "DROP TABLE quorlite_recount; PRAGMA journal_mode=DELETE");
        Ok(())
    }
}
