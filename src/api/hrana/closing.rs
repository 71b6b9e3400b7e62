//! Turns the silent loss of session state into an error, for a Hrana request that also closes its
//! session.
//!
//! libSQL's clients close the session after a single statement. The application then continues in a
//! new session as if the state were still there. For example, a rename breaks foreign keys, a table
//! is dropped although its temporary copy is gone, or the second half of a transaction commits
//! without the first.
//!
//! Therefore, a request that sets up state which the close would discard unused is refused before
//! it runs, and a write that the close rolls back is reported as failed.

use crate::api::sql::request_state;
use crate::common::util::advice::advice;
use crate::engine::run::connection::has_recursive_triggers;
use crate::engine::session::{
    SESSION_CLOSES, SessionKind, SessionStep, SessionStepResult, StepAction, StepError,
};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::lost_state::{LostState, NewRequestSettings};
use crate::engine::sql::pragmas::{Pragma, PragmaPolicy};
use crate::node::Session;

const ROLLED_BACK: &str = "the client closes its session with this request, inside a transaction, \
                           so all of that transaction was rolled back: send COMMIT first; for \
                           MikroORM, see `quorlite help applications`";

const LOST_TRANSACTION: &str = "the client closes its session with this request, so the transaction \
                                would be lost before any statement could use it: use the client's \
                                transaction() or batch()";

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

/// Makes all steps of a closing request fail if they set up state that the close would discard
/// unused. `foreign_keys` is the setting of the client's next session, or `None` if its URL has
/// chosen that. `is_alone` means that the body has only one request other than the close.
pub(super) fn refuse_lost_state(
    steps: Vec<&mut SessionStep>,
    session: &Session,
    foreign_keys: Option<bool>,
    is_alone: bool,
) {
    let kind = session.context.kind;
    if kind == SessionKind::Lasting {
        return;
    }
    let running = steps.iter().filter(|step| step.class() != StatementClass::Blank);
    let texts = running.map(|step| step.statement.sql.as_str());
    let settings =
        NewRequestSettings { foreign_keys, recursive_triggers: has_recursive_triggers() };
    let message = match (LostState::find(texts, settings, !session.is_autocommit()), &steps[..]) {
        (Some(lost), _) if kind == SessionKind::LibSql => {
            request_state::describe(lost, Some(keys_remedy(lost)))
        }
        (Some(lost), _) => request_state::describe(lost, None),
        (None, [step]) if is_alone && step.class().begins() => LOST_TRANSACTION.to_owned(),
        (None, _) => return,
    };
    for step in steps {
        step.kind = StepAction::invalid(SESSION_CLOSES, &message);
    }
}

/// How a client of libSQL gets its foreign key setting in every session.
fn keys_remedy(lost: LostState) -> String {
    if lost == LostState::ForeignKeys(true) {
        let command = advice!("quorlite settings unset session-foreign-keys");
        return format!("turn foreign keys on in all sessions with: {command}");
    }
    "turn foreign keys off for this program by ending its URL with /foreign-keys-off/, including \
     the last slash"
        .to_owned()
}
