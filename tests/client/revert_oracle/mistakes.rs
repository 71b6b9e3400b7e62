//! Runs the handwritten cases of `revert_mistakes.txt`, which describes its own format.

use std::collections::BTreeMap;

use super::case::{Case, Repair, Statement};
use super::state::column;
use super::trial::{Failure, Node, Outcome};
use crate::support::golden::print_stderr;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/client/revert_mistakes.txt");

/// The number of ordinary mistakes that must be reverted without an option.
const LEAST_REVERTED: usize = 33;

#[derive(Clone, Default)]
struct Example {
    is_bug: bool,
    title: String,
    case: Case,
    /// Queries, each with the first column that it must return after the repair.
    right_values: Vec<(String, String)>,
}

#[test]
fn most_ordinary_mistakes_are_reverted_at_once_and_each_suggested_command_works() {
    let examples: Vec<_> = parse().into_iter().filter(|example| !example.is_bug).collect();
    assert_eq!(examples.len(), 50);
    assert!(run_all(&examples) >= LEAST_REVERTED, "too many mistakes were refused");
}

#[test]
fn cases_that_once_had_wrong_results_are_right_or_refused() {
    run_all(&parse().into_iter().filter(|example| example.is_bug).collect::<Vec<_>>());
}

/// Returns how many of the mistakes were repaired at once.
fn run_all(examples: &[Example]) -> usize {
    let mut node = Node::start();
    let (mut repaired, mut failed) = (0, Vec::new());
    for example in examples {
        let result = run(&mut node, example).and_then(|outcome| match outcome {
            Outcome::Repaired => {
                repaired += 1;
                Ok(())
            }
            Outcome::Refused(commands) => {
                print_stderr(&format!("refused: {}\n  {}", example.title, commands.join("\n  ")));
                (0..commands.len()).try_for_each(|at| follow(&mut node, &example.case, at))
            }
        });
        if let Err(failure) = result {
            print_stderr(&format!("FAILED: {}: {failure}", example.title));
            failed.push(&example.title);
        }
    }
    print_stderr(&format!("{repaired} of {} mistakes were repaired at once", examples.len()));
    assert!(failed.is_empty(), "{failed:#?}");
    repaired
}

fn run(node: &mut Node, example: &Example) -> Result<Outcome, Failure> {
    let Example { title, case, right_values, .. } = example;
    let trial = node.prepare(case).unwrap_or_else(|| panic!("{title}: the mistake has no effect"));
    assert!(trial.has_run_all_writes, "{title}: a later write has failed");
    let outcome = trial.repair()?;
    if matches!(outcome, Outcome::Repaired) {
        for (query, value) in right_values {
            assert_eq!(&column(&trial.database(), query).unwrap().join(" "), value, "{title}");
        }
    }
    Ok(outcome)
}

/// Repeats the case, and runs the suggested command at this position.
fn follow(node: &mut Node, case: &Case, position: usize) -> Result<(), Failure> {
    let trial = node.prepare(case).expect("it has run before");
    match trial.repair()? {
        Outcome::Refused(commands) => trial.follow(&commands[position]),
        Outcome::Repaired => panic!("the same case was refused and then repaired:\n{case}"),
    }
}

fn parse() -> Vec<Example> {
    let mut schemas = BTreeMap::new();
    let mut examples = Vec::new();
    for paragraph in std::fs::read_to_string(FILE).unwrap().replace("\n    ", " ").split("\n\n") {
        let mut lines = paragraph.lines().filter(|line| !line.starts_with('#'));
        let Some(heading) = lines.next() else { continue };
        let (heading, title) = heading.split_once(": ").expect(heading);
        let (kind, schema) = heading.split_once(' ').unwrap_or((heading, ""));
        let mut example = Example::default();
        if kind != "schema" && !schema.is_empty() {
            example.clone_from(&schemas[schema]);
        }
        (example.is_bug, example.title) = (kind == "bug", title.to_owned());
        lines.for_each(|line| example.add(line));
        if kind == "schema" {
            schemas.insert(schema.to_owned(), example);
        } else {
            examples.push(example);
        }
    }
    examples
}

impl Example {
    fn add(&mut self, line: &str) {
        let case = &mut self.case;
        let (word, rest) = line.split_once(' ').expect(line);
        match word {
            "enforce" => case.enforces_foreign_keys = true,
            "mistake" => case.mistake.push(statement(rest)),
            "later" => case.later.push(vec![statement(rest)]),
            "and" => case.later.last_mut().expect(line).push(statement(rest)),
            "restore" => {
                let words: Vec<_> = rest.split(' ').collect();
                let tables = words.windows(2).filter(|pair| pair[0] == "--table");
                case.repair = Repair::Restore {
                    tables: tables.map(|pair| pair[1].to_owned()).collect(),
                    from_backup: !words.contains(&"--before"),
                    only_missing: words.contains(&"--only-missing"),
                };
            }
            "right" => {
                let (query, value) = rest.split_once(" => ").expect(line);
                self.right_values.push((query.to_owned(), value.to_owned()));
            }
            _ => case.setup.push(line.to_owned()),
        }
    }
}

fn statement(text: &str) -> Statement {
    let (sql, parameters) = text.split_once(" <- ").unwrap_or((text, "[]"));
    Statement { sql: sql.to_owned(), parameters: serde_json::from_str(parameters).expect(text) }
}
