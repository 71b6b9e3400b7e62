//! Refuses state that a request sets and loses at once, because it also closes its session.
//!
//! libSQL's clients do that to a single statement. Their program then goes on in a new session, as if
//! the state were there: a rename breaks foreign keys, or a table is dropped whose copy is gone.

use crate::db::class::{self, Class};
use crate::db::connection::has_recursive_triggers;
use crate::db::pragmas::{Pragma, Use, is_on};
use crate::db::session::{Kind, Step};

const IN_ONE_SESSION: &str = "send it in one batch, script or transaction with the statements that \
                              need it";

/// `steps` are those of the closing request. `is_alone` says that it holds only one other request.
pub(super) fn refuse_lost_state(steps: Vec<&mut Step>, is_alone: bool) {
    if !steps.iter().all(|step| only_prepares(step)) {
        return;
    }
    let is_alone = is_alone && steps.len() == 1;
    for step in steps {
        let (what, way_out) = match (step.class(), Pragma::of(&step.statement.sql)) {
            (Class::Create, _) => ("temporary object", IN_ONE_SESSION),
            (Class::Pragma, Some(pragma)) if pragma.name == "recursive_triggers" => {
                if pragma.value.map(is_on) == Some(has_recursive_triggers()) {
                    continue;
                }
                ("setting", "send it with the statements that need it, or set -recursive-triggers")
            }
            (Class::Pragma, Some(Pragma { used: Use::Steer, value: Some(value), .. }))
                if is_on(value) =>
            {
                ("setting", IN_ONE_SESSION)
            }
            (class, _) if class.begins() && is_alone => {
                ("transaction", "use the client's transaction() or batch()")
            }
            _ => continue,
        };
        let message = format!(
            "the client closes its session with this request, so the {what} would be lost before \
             any statement could use it: {way_out}"
        );
        step.kind = Kind::invalid("SESSION_CLOSES", &message);
    }
}

/// Whether the step neither reads nor writes the database.
fn only_prepares(step: &Step) -> bool {
    let sql = &step.statement.sql;
    match step.class() {
        Class::Create => class::creates_temporary(sql),
        Class::Pragma => {
            Pragma::of(sql).is_none_or(|pragma| pragma.value.is_some() && pragma.used != Use::Ask)
        }
        class => class.is_control() || matches!(class, Class::Blank | Class::ForeignKeys(_)),
    }
}
