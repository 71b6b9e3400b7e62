//! Runs SQL in the shell and prints the results.

use std::io::Write as _;

use super::options::Consistency;
use super::{Outcome, Shell, Trouble, explain};
use crate::client::connection::{Body, Call, Effect, Patience};
use crate::client::failure::Failure;
use crate::client::output::{self, Format, Loss, Printer};
use crate::client::parts::Parts;
use crate::client::results::{self, Done, Received, Rows};
use crate::client::stream::{Statement, Step};
use crate::client::terminal;
use crate::db::class::Class;
use crate::db::lexer::{Kind, Tokens};
use crate::db::splitter::Splitter;

/// Runs `sql` and prints the result of its last statement, as rqlite's shell does.
pub(super) fn run(shell: &mut Shell<'_>, sql: &str) -> Outcome {
    if Tokens::of(sql).all(|token| token.kind == Kind::Blank) {
        return Ok(());
    }
    let path = if shell.options.forcewrites { "db/execute" } else { "db/request" };
    send(shell, path, sql)
}

pub(super) fn tables(shell: &mut Shell<'_>, _: &str) -> Outcome {
    let sql = "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name";
    send(shell, "db/query", sql)
}

pub(super) fn indexes(shell: &mut Shell<'_>, _: &str) -> Outcome {
    send(shell, "db/query", "SELECT sql FROM sqlite_master WHERE type = 'index'")
}

pub(super) fn schema(shell: &mut Shell<'_>, _: &str) -> Outcome {
    send(shell, "db/query", "SELECT sql FROM sqlite_master")
}

/// Runs `sql` in the session, or else sends it to `path`.
fn send(shell: &mut Shell<'_>, path: &str, sql: &str) -> Outcome {
    let piece = |piece: &str| Statement::new(piece.to_owned(), 1);
    let statements: Vec<Statement> = Splitter::pieces(sql).into_iter().map(piece).collect();
    let is_read = statements.iter().all(|it| it.class.is_read());
    // Set even on error, because the write may have been applied.
    shell.is_schema_changed |= !is_read;
    // For other statements the server repeats the counts of the previous write.
    let counts = statements.last().is_some_and(|last| last.class.changes_rows());
    let asked = parameters(shell);
    let is_for_cluster = shell.is_at_prompt()
        && !shell.is_in_transaction()
        && matches!(statements[..], [Statement { class: Class::ForeignKeys(_), .. }]);
    statements.iter().for_each(|statement| shell.switch.follow(statement));
    if is_for_cluster {
        send_plain(shell, (path, &asked), sql, Effect::Some, counts)?;
        // A session has the setting that the cluster had when it began.
        let has_begun = shell.stream.has_begun();
        return if has_begun { shell.run_in_session(&statements, &[]).map(drop) } else { Ok(()) };
    }
    match shell.run_in_session(&statements, &asked)? {
        Some(Step::Rows(received)) => print(shell, [Ok(received)].into_iter(), counts),
        Some(Step::Done(done)) => print_done(shell, done, counts),
        Some(Step::Failed(failure)) => Err(Trouble::Sql(failure)),
        None => {
            let effect = if is_read { Effect::None } else { Effect::Some };
            send_plain(shell, (path, &asked), sql, effect, counts)
        }
    }
}

fn parameters(shell: &Shell<'_>) -> Vec<String> {
    let mut parameters = Vec::new();
    let options = &shell.options;
    // Omit the default level, as rqlite's shell does.
    if options.consistency != Consistency::Weak && !options.forcewrites {
        parameters.push(format!("level={}", options.consistency.name()));
    }
    parameters.extend(options.blobarray.then(|| "blob_array".to_owned()));
    parameters.extend((options.mode == Format::Insert).then(|| output::LOSSLESS.to_owned()));
    parameters.extend(options.timer.then(|| "timings".to_owned()));
    parameters
}

/// Sends `sql` outside the session.
fn send_plain(
    shell: &mut Shell<'_>,
    (path, parameters): (&str, &[String]),
    sql: &str,
    effect: Effect,
    counts: bool,
) -> Outcome {
    let target = match parameters {
        [] => path.to_owned(),
        some => format!("{path}?{}", some.join("&")),
    };
    let json = serde_json::to_vec(&[sql]).expect("a text is JSON");
    let (body, patience) = (Body::Json(&json), Patience::Printing);
    let call = Call { method: "POST", target: &target, headers: &[], body, effect, patience };
    let answer = shell.session.client.send(call)?.worded(explain)?;
    print(shell, Parts::of_success(answer, effect), counts).inspect_err(|trouble| {
        if let Trouble::Sql(failure) | Trouble::Other(failure) = trouble
            && failure.text.ends_with(results::INCOMPLETE)
        {
            shell.incomplete = Some(failure.status);
        }
    })
}

fn print(
    shell: &mut Shell<'_>,
    parts: impl Iterator<Item = Result<Received, Failure>>,
    counts: bool,
) -> Outcome {
    let mut printer = Printer::default();
    for part in parts {
        for outcome in &part?.results()?.results {
            match outcome {
                results::Outcome::Rows(rows) => print_rows(shell, &mut printer, rows)?,
                results::Outcome::Done(done) => print_done(shell, *done, counts)?,
                results::Outcome::Failed(text) => return Err(Trouble::Sql(Failure::refused(text))),
            }
        }
    }
    Ok(())
}

fn print_rows(shell: &mut Shell<'_>, printer: &mut Printer, rows: &Rows<'_>) -> Outcome {
    let has_colours = shell.session.terminal.has_colours();
    let style = shell.options.style(shell.session.output.is_terminal(), has_colours);
    let standard = &mut shell.session.output;
    shell.options.write_rows(standard, |sink| printer.write(sink, &style, rows))?;
    if let Some(loss) = printer.new_loss(&style, rows).filter(Loss::breaks_promise) {
        terminal::warn(loss);
    }
    if shell.options.timer && !rows.goes_on {
        let seconds = rows.seconds.unwrap_or_default();
        writeln!(shell.session.output, "Run Time: {seconds:.6} seconds")?;
    }
    Ok(())
}

fn print_done(shell: &mut Shell<'_>, done: Done, counts: bool) -> Outcome {
    let count = done.rows_affected.filter(|_| counts).unwrap_or_default();
    let rows = if count > 1 { "rows" } else { "row" };
    let output = &mut shell.session.output;
    write!(output, "{count} {rows} affected")?;
    if shell.options.timer {
        write!(output, " ({:.6} sec)", done.seconds.unwrap_or_default())?;
    }
    writeln!(output)?;
    if shell.options.changes {
        writeln!(output, "last insert ID: {}", done.last_insert_id.unwrap_or_default())?;
    }
    Ok(())
}
