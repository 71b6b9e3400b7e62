// The SQL editor and its results, for the live database and for historical states.

import { aimed, attempt, json, may, session } from "./api.js";
import {
  button,
  card,
  clearOutcomes,
  el,
  fill,
  folded,
  notice,
  row,
  stack,
  waiting,
} from "./dom.js";
import { clock, count, sentence, shorten, statementsWere } from "./format.js";
import { keptChanges, resultView, summary } from "./results.js";
import { coloured } from "./sql.js";

/**
 * The node splits the text and plans its request, see plan.rs.
 * @import { Result } from "./answer.js"
 * @typedef {"read" | "pragma" | "change" | "other"} Kind
 * @typedef {{ sql: string, sent?: string, kind: Kind, remark?: string }} Planned
 * @typedef {{ at: number, reason: string }} Refusal
 * @typedef {{ statements: Planned[], is_whole: boolean, refusal: Refusal | null }} Plan
 */

/** Results that are drawn at a time. A pasted script may have thousands. */
const RESULTS_MAX = 20;

/** Characters of a statement above its result. */
const TITLE_MAX = 200;

/** @type {(results: Result[], statements: Planned[], from?: number) => HTMLElement[]} */
function cards(results, statements, from = 0) {
  const end = from + RESULTS_MAX;
  const shown = results.slice(from, end).map((result, at) => {
    const { sql, kind } = statements[from + at];
    const view = resultView(result, kind);
    if (statements.length > 1) return card(coloured(shorten(sql, TITLE_MAX)), view);
    return result.error ? view : card(view);
  });
  if (results.length <= end) return shown;
  return [
    ...shown,
    folded([count(results.length - end, "more result")], () => cards(results, statements, end)),
  ];
}

/**
 * Reports the first failure, and what became of the other statements. The results end there, unless
 * the text only reads.
 * @type {(results: Result[], statements: Planned[]) => HTMLElement | null}
 */
function failure(results, statements) {
  const isUndone = (/** @type {Result} */ result) => result.cause === "rolled-back";
  const at = results.findIndex((result) => result.error && !isUndone(result));
  if (at < 0 || statements.length === 1) return null;
  const hasWritten = statements.slice(0, at).some(({ kind }) => kind !== "read");
  return notice(
    "bad",
    `Statement ${at + 1} of ${statements.length} failed`,
    coloured(shorten(statements[at].sql, TITLE_MAX)),
    results[at].error,
    keptChanges(results[at]),
    results.some(isUndone)
      ? "The earlier writes of its transaction were rolled back."
      : hasWritten && `${statementsWere(1, at)} applied, and not rolled back.`,
    results.length < statements.length &&
      `${statementsWere(results.length + 1, statements.length)} not run.`,
  );
}

/** @type {(statements: Planned[], refusal: Refusal) => HTMLElement} */
const refused = (statements, { at, reason }) =>
  notice(
    "bad",
    `Statement ${at + 1} of ${statements.length} is refused`,
    coloured(shorten(statements[at].sql, TITLE_MAX)),
    // A full stop would become a part of a command at the end.
    aimed(
      sentence(reason).replace(/(: quorlite .*)\.$/, "$1"),
      undefined,
      may("settings") ? session.user : "ADMIN",
    ),
  );

/**
 * @param {(statements: string[], signal: AbortSignal, plan: Plan) => Promise<Result[]>} send
 * @param {import("./dom.js").Child} tools
 * @param {(text: string) => unknown} [onRun]
 */
export function editor(send, tools, onRun) {
  const input = el("textarea", {
    ariaLabel: "SQL",
    placeholder: "SELECT * FROM sqlite_schema",
    spellcheck: false,
    autocapitalize: "off",
  });
  const output = stack();
  const spoken = el("p", { className: "spoken", role: "status" });
  const selection = () => input.value.slice(input.selectionStart, input.selectionEnd);
  const runAll = async () => {
    const text = selection() || input.value;
    const part = text !== input.value && el("small", {}, "Only the selected text was run.");
    const stopper = new AbortController();
    const doing = card(
      row(
        waiting("Running"),
        button("Stop", () => stopper.abort()),
      ),
    );
    if (text.trim()) onRun?.(text.trim());
    fill(spoken);
    clearOutcomes();
    await attempt(output, { doing, failed: "The request failed" }, async () => {
      const { signal } = stopper;
      /** @type {Plan} */
      const plan = await json("console/plan", { method: "POST", body: text, signal });
      const { statements, refusal } = plan;
      if (refusal) return [part, refused(statements, refusal)];
      if (statements.length === 0)
        return [
          notice("", "Nothing was run", `The ${part ? "selection" : "text"} has no statement.`),
        ];
      const sent = statements.map((it) => it.sent ?? it.sql);
      const results = await send(sent, signal, plan);
      for (const [at, result] of results.entries()) result.remark = statements[at].remark;
      fill(
        spoken,
        results.length === 1
          ? summary(results[0], statements[0].kind)
          : count(results.length, "result"),
      );
      const time = el("small", {}, `Run at ${clock(Date.now())}`);
      return [part, failure(results, statements), ...cards(results, statements), time];
    });
    // The editor and the start of its results should be in view together.
    if (output.getBoundingClientRect().top > innerHeight * 0.75)
      input.parentElement?.scrollIntoView();
  };
  const start = button("Run", runAll, "primary");
  input.addEventListener("selectionchange", () => {
    start.textContent = selection() ? "Run selection" : "Run";
  });
  input.onkeydown = (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    if (!event.repeat) start.click();
  };
  const keys = el(
    "small",
    "grow",
    navigator.userAgent.includes("Mac") ? "Cmd+Enter" : "Ctrl+Enter",
  );
  return { input, output, element: stack(card(input, row(start, keys, tools)), spoken, output) };
}
