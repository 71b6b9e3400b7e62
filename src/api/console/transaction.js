// Turns a script with its own BEGIN and COMMIT into one request with the `transaction` parameter.
//
// Without that parameter, the statements outside the script's transactions would still run after a
// failure.

import { Failure } from "./api.js";
import { unquote, wordsOf } from "./sql.js";

/** Only whole statements match, so that a missing semicolon cannot swallow the next one. */
const BEGIN = /^BEGIN( DEFERRED| IMMEDIATE| EXCLUSIVE)?( TRANSACTION( \S+)?)?$/;
const END = /^(COMMIT|END|ROLLBACK)( TRANSACTION( \S+)?)?$/;

const CONTROLS = ["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"];
const SETS_KEYS = /^(EXPLAIN (QUERY PLAN )?)?PRAGMA (\S+ \. )?\W?FOREIGN_KEYS\W? [=(]/;

/** @param {string} sql */
export const setsKeys = (sql) => SETS_KEYS.test(wordsOf(sql).join(" "));

/** @type {(at: number, fault: string) => Failure} */
const refusal = (at, fault) => new Failure(`Nothing was run: statement ${at + 1} ${fault}`);

/**
 * Returns one statement to send for each given one. Throws if BEGIN and COMMIT do not pair up.
 * @param {string[]} statements
 */
export function plan(statements) {
  const sent = [...statements];
  /** Whether a ROLLBACK in the script undoes each statement. */
  const undone = statements.map(() => false);
  /** @type {{ at: number, name?: string }[]} The open savepoints. BEGIN has no name. */
  const open = [];
  let isWhole = false;
  // The node must know whether PRAGMA foreign_keys is inside one of the script's transactions.
  const keepsBrackets = statements.some(setsKeys);
  for (const [at, sql] of statements.entries()) {
    const words = wordsOf(sql);
    const [first, line, name] = [words[0], words.join(" "), unquote(words.at(-1) ?? "")];
    const named = open.findLastIndex((it) => it.name === name);
    isWhole ||= SETS_KEYS.test(line) || CONTROLS.includes(first);
    if (BEGIN.test(line)) {
      if (open.length > 0) throw refusal(at, "begins a transaction inside another. Commit first");
      open.push({ at });
      sent[at] = keepsBrackets ? "SAVEPOINT console_begin" : "-- BEGIN";
    } else if (END.test(line)) {
      const [begun] = open.splice(0);
      if (!begun) throw refusal(at, 'ends a transaction, but none is open. Put "BEGIN;" before it');
      const release = keepsBrackets && begun.name === undefined ? "RELEASE console_begin" : "";
      sent[at] = release || "-- COMMIT";
      if (first !== "ROLLBACK") continue;
      const own = begun.name === undefined ? "" : `; ${statements[begun.at]}`;
      sent[begun.at] = `SAVEPOINT console_begin${own}`;
      sent[at] = `ROLLBACK TO console_begin${release && `; ${release}`}`;
      undone.fill(true, begun.at + 1, at);
    } else if (first === "SAVEPOINT") {
      open.push({ at, name });
    } else if (first === "RELEASE" && named >= 0) {
      open.length = named;
    } else if (first === "ROLLBACK" && named >= 0) {
      open.length = named + 1;
      undone.fill(true, open[named].at + 1, at);
    }
  }
  if (open.length > 0)
    throw refusal(open[0].at, "begins a transaction that never ends. Add COMMIT");
  return { sent, undone, isWhole };
}
