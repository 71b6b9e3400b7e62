//! The files of one test, and the revert between them.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::{RevertError, RevertOptions, RevertPlan, SHOP, run};
use crate::db::diff::Comparison;
use crate::db::virtual_file::VirtualDatabase;
use crate::db::virtual_file::tests::MemoryState;

/// Plays the shop, a mistake and later writes.
pub(super) struct RevertScenario(pub(super) tempfile::TempDir);

impl RevertScenario {
    pub(super) fn of(start: &str, mistake: &str, later: &str) -> Self {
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

    pub(super) fn branch(&self, from: &str, to: &str, sql: &str) {
        fs::copy(self.file(from), self.file(to)).unwrap();
        run(&self.file(to), &format!("PRAGMA synchronous=OFF; {sql}"));
    }

    /// Reverts the mistake in the named file. The history shows nothing.
    pub(super) fn revert(&self, name: &str) -> Result<(), RevertError> {
        self.revert_with(name, RevertOptions::default(), None)
    }

    /// The history has the text `later`, if there is one. A revert that reads only the changed
    /// pages must give the same.
    pub(super) fn revert_with(
        &self,
        name: &str,
        options: RevertOptions,
        later: Option<&str>,
    ) -> Result<(), RevertError> {
        let [before, after, copy] = ["before", "after", "copy"].map(|name| self.file(name));
        fs::copy(self.file(name), &copy).unwrap();
        let states = self.virtual_states();
        let overlay = VirtualDatabase::writable(MemoryState::of(&copy), self.0.path());
        let paths = states.each_ref().map(VirtualDatabase::path);
        let narrowed = self.dry_run(paths, overlay.path(), options.clone(), later);
        let whole = self.dry_run([&before, &after], &copy, options, later);
        let shown = |done: &Result<(), RevertError>| {
            format!("{done:?}").split(" (statement ").next().map(String::from)
        };
        assert_eq!(shown(&narrowed), shown(&whole));
        whole?;
        assert_eq!(Comparison::exact([&copy, overlay.path()], &[]).unwrap().differences, []);
        Ok(fs::rename(copy, self.file(name))?)
    }

    /// The states before and after the mistake, which know their changed pages.
    pub(super) fn virtual_states(&self) -> [VirtualDatabase; 2] {
        let states = ["before", "after"].map(|name| MemoryState::of(&self.file(name)));
        MemoryState::related(states.each_ref())
    }

    pub(super) fn dry_run(
        &self,
        states: [&Path; 2],
        copy: &Path,
        options: RevertOptions,
        later: Option<&str>,
    ) -> Result<(), RevertError> {
        let mut plan = RevertPlan::of_entry((7, None), states, options)?;
        if let Some(sql) = later {
            plan.read_later(&self.file("replay"), |note| -> Result<(), RevertError> {
                note(&json!({ "sql": sql }));
                Ok(())
            })??;
        }
        plan.dry_run(copy, &self.file("script"))?;
        run(copy, "DROP TABLE quorlite_recount; PRAGMA journal_mode=DELETE");
        Ok(())
    }
}
