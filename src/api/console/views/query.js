// Runs statements on the live database, and remembers them.

import { Failure, may, run, session } from "../api.js";
import { badge, button, checkbox, el, empty, fill, heading, row, stack } from "../dom.js";
import { editor } from "../editor.js";
import { sentence, shorten, statementsWere } from "../format.js";
import { coloured } from "../sql.js";
import { keepDraft, recall, remember } from "../stored.js";

/**
 * @import { Result } from "../answer.js"
 * @import { Plan, Planned } from "../editor.js"
 */

const LEVELS = ["linearizable", "weak", "none", "strong"];

/** SQLite does not say which statement has violated the key. */
const DEFERRED_KEY = "FOREIGN KEY constraint failed";

/** The whole history must fit into the few megabytes of a browser's storage. */
const HISTORY_MAX = 20;
const REMEMBERED_MAX = 50_000;

/** Characters of a line in the history. */
const LINE_MAX = 160;

function requestOptions() {
  const level = el("select", {}, ...LEVELS.map((name) => el("option", {}, name)));
  const freshness = el("input", { placeholder: "e.g. 5s", size: 6 });
  const strict = checkbox("Strict");
  const ofNone = row(el("label", {}, "Freshness", freshness), strict.label);
  ofNone.hidden = true;
  level.onchange = () => {
    ofNone.hidden = level.value !== "none";
  };
  const whole = checkbox("All or nothing");
  const parameters = () => {
    const all = new URLSearchParams({ level: level.value });
    if (!ofNone.hidden && freshness.value.trim()) all.set("freshness", freshness.value.trim());
    if (!ofNone.hidden && strict.input.checked) all.set("freshness_strict", "");
    if (whole.input.checked) all.set("transaction", "");
    return all;
  };
  const reading = may("query") && el("label", {}, "Read level", level);
  return { parameters, element: row(reading, ofNone, may("execute") && whole.label) };
}

/**
 * Lists the texts that were run. A click puts one into the editor, and moves a text that would be
 * lost by that to the top of the list, where it stays until the tab is closed.
 * @param {HTMLTextAreaElement} input
 */
function historyList(input) {
  const [key, draftsKey] = ["history", "drafts"].map((name) => `${name}.${session.user ?? ""}`);
  const element = el("div", "card list");
  /** @returns {string[]} */
  const texts = () => recall(key, []);
  /** @type {string[]} */
  let drafts = recall(draftsKey, [], "sessionStorage");
  /** @param {string} text */
  const choose = (text) => {
    const draft = input.value.trim();
    if (draft && !texts().includes(draft)) drafts = [...new Set([draft, ...drafts])];
    drafts = drafts.filter((other) => other !== text);
    input.value = text;
    keep(texts());
    input.focus();
  };
  const clear = () => {
    drafts = [];
    keep([]);
  };
  /** @param {string} text */
  const line = (text) => {
    const mark = drafts.includes(text) ? [badge("warn", "draft"), " "] : [];
    const sql = coloured(shorten(text.replace(/\s+/g, " "), LINE_MAX));
    return button(el("span", {}, ...mark, sql), () => choose(text));
  };
  /** @param {string[]} all */
  const keep = (all) => {
    remember(key, all);
    remember(draftsKey, drafts, "sessionStorage");
    const lines = [...new Set([...drafts, ...all])].map(line);
    fill(element, row(el("h2", "grow", "History"), button("Clear", clear, "plain")), ...lines);
    element.hidden = lines.length === 0;
  };
  /** @param {string} text */
  const add = (text) => {
    if (text.length <= REMEMBERED_MAX) keep([...new Set([text, ...texts()])].slice(0, HISTORY_MAX));
  };
  keep(texts());
  return { element, add };
}

/**
 * Chooses a route that the user may call, because a 401 would open a password prompt.
 * @param {Planned[]} statements
 */
function routeFor(statements) {
  if (!may("query")) return "db/execute";
  return may("execute") && statements.some((it) => it.kind !== "read") ? "db/request" : "db/query";
}

/** @type {(statements: Planned[], at: number, error: string) => Failure} */
function rolledBack(statements, at, error) {
  if (at === statements.length) {
    const why = error === DEFERRED_KEY ? "A deferred foreign key is checked only then." : "";
    return new Failure(
      `Nothing was changed. Every statement ran, but the commit failed: ${sentence(error)} ${why}`,
    );
  }
  const sql = shorten(statements[at].sql, LINE_MAX);
  return new Failure(
    [
      `Nothing was changed. The whole text was rolled back at statement ${at + 1} (${sql}).`,
      sentence(error),
      at > 0 ? `${statementsWere(1, at)} rolled back.` : "",
      at + 1 < statements.length ? "The rest was not run." : "",
    ].join(" "),
  );
}

/** @type {(error: Failure, writes: boolean) => never} */
function advise(error, writes) {
  if (/^Leader not (found|reachable)/.test(error.message))
    error.message += writes
      ? " A write needs a leader, so most voters must be running."
      : ' The read level "none" reads the copy of this node, which may be out of date.';
  if (writes && error.status === 413 && /the answer/.test(error.message))
    error.message += " A text that only reads can return any number of rows.";
  throw error;
}

/** @type {(sent: string[], plan: Plan, parameters: URLSearchParams, signal: AbortSignal) => Promise<Result[]>} */
async function send(sent, { statements, is_whole }, parameters, signal) {
  if (is_whole) parameters.set("transaction", "");
  const isAtomic = parameters.has("transaction");
  // A later statement may rely on an earlier one, as a DROP TABLE relies on the copy before it.
  if (!isAtomic) parameters.set("stop_on_error", "");
  const route = routeFor(statements);
  const writes = route !== "db/query";
  // Storing a key is a write, which a pragma does not justify: it is harmless to repeat.
  const needsKey = writes && statements.some(({ kind }) => kind !== "read" && kind !== "pragma");
  // The node reports a failed commit in the last result, so that must not be a statement's own.
  const all = isAtomic && needsKey ? [...sent, "-- COMMIT"] : sent;
  const results = await run(`${route}?${parameters}`, all, { signal, writes, needsKey }).catch(
    (error) => advise(error, writes),
  );
  /** @type {string[]} */
  const pragmas = [];
  for (const [at, result] of results.entries()) {
    // The earlier results would report changes that have been rolled back.
    if (result.error && writes && isAtomic) throw rolledBack(statements, at, result.error);
    if (result.cause === "read-only" && !may("execute"))
      result.error = "Your user may only read. This statement needs the permission execute.";
    // After a write, or outside its transaction, a read could return different rows.
    if (needsKey || is_whole || !may("query")) continue;
    const { sql, kind } = statements[at];
    if (kind === "pragma" && !result.error && !result.columns) pragmas.push(sql);
    if (kind === "read")
      result.read = { statement: [...pragmas, sql].join("\n;"), parameters: `${parameters}` };
  }
  return results.slice(0, statements.length);
}

/** @returns {import("../main.js").View} */
export function queryView() {
  const options = requestOptions();
  const { input, output, element } = editor(
    (sent, signal, plan) => send(sent, plan, options.parameters(), signal),
    options.element,
    (text) => past.add(text),
  );
  const past = historyList(input);
  keepDraft(`draft.${session.user ?? ""}`, input);
  fill(
    output,
    empty(
      "Results appear here",
      "Separate statements with semicolons. Nothing is written after one has failed.",
    ),
  );
  const limit = !may("query", "execute") && badge("", may("query") ? "read only" : "write only");
  return {
    element: stack(heading("Query", limit), element, past.element),
    onShow: () => input.focus(),
  };
}
