//! Turns the silent loss of session state into an error, for a Hrana request that also closes its
//! session.
//!
//! libSQL's clients close the session after a single statement. The application then continues in a
//! new session as if the state were still there. For example, a rename breaks foreign keys, a table
//! is dropped although its temporary copy is gone, or the second half of a transaction commits
//! without the first.
//!
//! Therefore, a statement (step) that only sets up state that the close would discard is refused
//! before it runs, and a write that the close rolls back is reported as failed.

use crate::engine::db::class::{self, StatementClass};
use crate::engine::db::connection::has_recursive_triggers;
use crate::engine::db::pragmas::{Pragma, PragmaPolicy, is_on};
use crate::engine::db::session::{
    SESSION_CLOSES, SessionStep, SessionStepResult, StepAction, StepError,
};

const ROLLED_BACK: &str = "the client closes its session with this request, inside a transaction, \
                           so all of that transaction was rolled back: send COMMIT first; for \
                           MikroORM, see `quorlite help transactions`";

const IN_ONE_SESSION: &str = "send it in one batch, script or transaction with the statements that \
                              need it";

/// What a successful step loses if its transaction is rolled back.
#[derive(Clone, Copy)]
pub(super) enum RollbackLoss {
    Nothing,
    Savepoint,
    Write,
}

impl RollbackLoss {
    pub(super) fn for_step(step: &SessionStep) -> Self {
        match step.class() {
            class if class.is_write() => Self::Write,
            class if class.names_savepoint() => Self::Savepoint,
            StatementClass::Pragma => match Pragma::parse(&step.statement.sql) {
                Some(
                    Pragma { policy: PragmaPolicy::FileSetting, value: Some(_), .. }
                    | Pragma { policy: PragmaPolicy::Action, .. },
                ) => Self::Write,
                _ => Self::Nothing,
            },
            _ => Self::Nothing,
        }
    }
}

/// Changes the results of the steps that the close rolls back from success to failure. `results`
/// and `losses` have one element for each step of the request. The open transaction consists of the
/// session's last `uncommitted` steps.
pub(super) fn fail_rolled_back<'d>(
    results: impl Iterator<Item = &'d mut SessionStepResult>,
    losses: &[RollbackLoss],
    uncommitted: usize,
) {
    let has_begun_earlier = uncommitted > losses.len();
    for (result, loss) in results.zip(losses).skip(losses.len().saturating_sub(uncommitted)) {
        let misleads = match loss {
            RollbackLoss::Nothing => false,
            // If the transaction began in an earlier request, the client believes that it
            // continues.
            RollbackLoss::Savepoint => has_begun_earlier,
            RollbackLoss::Write => true,
        };
        if misleads && result.has_succeeded() {
            *result = SessionStepResult::Failed(StepError::new(SESSION_CLOSES, ROLLED_BACK));
        }
    }
}

/// Makes the steps of a closing request fail if they only set up state that the close would
/// discard. `is_alone` means that the body has only one request other than the close.
pub(super) fn refuse_lost_state(steps: Vec<&mut SessionStep>, is_alone: bool) {
    if !steps.iter().all(|step| is_setup_only(step)) {
        return;
    }
    let is_alone = is_alone && steps.len() == 1;
    for step in steps {
        let (what, remedy) = match (step.class(), Pragma::parse(&step.statement.sql)) {
            (StatementClass::Create, _) => ("temporary object", IN_ONE_SESSION),
            (StatementClass::Pragma, Some(pragma)) if pragma.name == "recursive_triggers" => {
                if pragma.value.map(is_on) == Some(has_recursive_triggers()) {
                    continue;
                }
                let remedy = "send it with the statements that need it, or change \
                               -recursive-triggers with quorlite settings set";
                ("setting", remedy)
            }
            (
                StatementClass::Pragma,
                Some(Pragma { policy: PragmaPolicy::AffectsRows, value: Some(value), .. }),
            ) if is_on(value) => ("setting", IN_ONE_SESSION),
            (class, _) if class.begins() && is_alone => {
                ("transaction", "use the client's transaction() or batch()")
            }
            _ => continue,
        };
        let message = format!(
            "the client closes its session with this request, so the {what} would be lost before \
             any statement could use it: {remedy}"
        );
        step.kind = StepAction::invalid(SESSION_CLOSES, &message);
    }
}

/// Returns the value of the last `PRAGMA foreign_keys` in a request, if that value is ON, or if it
/// is OFF and the session closes before any statement uses it. Otherwise returns `None`.
pub(super) fn lost_foreign_keys(steps: &[&mut SessionStep], closes: bool) -> Option<bool> {
    let is_on = steps.iter().rev().find_map(|step| match step.class() {
        StatementClass::ForeignKeys(is_on) => Some(is_on),
        _ => None,
    })?;
    let is_unused =
        steps.iter().all(|step| is_setup_only(step) || step.class() == StatementClass::Pragma);
    (is_on || closes && is_unused).then_some(is_on)
}

/// Whether the step neither reads nor writes the database.
fn is_setup_only(step: &SessionStep) -> bool {
    let sql = &step.statement.sql;
    match step.class() {
        StatementClass::Create => class::creates_temporary(sql),
        StatementClass::Pragma => Pragma::parse(sql)
            .is_none_or(|pragma| pragma.value.is_some() && pragma.policy != PragmaPolicy::Query),
        class => {
            class.is_control()
                || matches!(class, StatementClass::Blank | StatementClass::ForeignKeys(_))
        }
    }
}
