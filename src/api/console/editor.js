// The SQL editor and its results, for the live database and for historical states.

import { attempt } from "./api.js";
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
import { clock, count, shorten, statementsWere } from "./format.js";
import { resultView, summary } from "./results.js";
import { coloured, onlyReads, split } from "./sql.js";

/** @import { Result } from "./answer.js" */

/** Results that are drawn at a time. A pasted script may have thousands. */
const RESULTS_MAX = 20;

/** Characters of a statement above its result. */
const TITLE_MAX = 200;

/** @type {(results: Result[], statements: string[], from?: number) => HTMLElement[]} */
function cards(results, statements, from = 0) {
  const end = from + RESULTS_MAX;
  const shown = results.slice(from, end).map((result, at) => {
    const sql = statements[from + at];
    const view = resultView(result, sql);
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
 * @type {(results: Result[], statements: string[]) => HTMLElement | null}
 */
function failure(results, statements) {
  const at = results.findIndex((result) => result.error);
  if (at < 0 || statements.length === 1) return null;
  const hasWritten = !statements.slice(0, at).every(onlyReads);
  return notice(
    "bad",
    `Statement ${at + 1} of ${statements.length} failed`,
    coloured(shorten(statements[at], TITLE_MAX)),
    results[at].error,
    hasWritten && `${statementsWere(1, at)} applied, and not rolled back.`,
    results.length < statements.length &&
      `${statementsWere(results.length + 1, statements.length)} not run.`,
  );
}

/**
 * @param {(statements: string[], signal: AbortSignal, text: string) => Promise<Result[]>} send
 * @param {import("./dom.js").Child[]} tools
 */
export function editor(send, ...tools) {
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
    const statements = split(text);
    if (statements.length === 0) {
      fill(
        output,
        notice("", "Nothing was run", `The ${part ? "selection" : "text"} has no statement.`),
      );
      return input.focus();
    }
    const stopper = new AbortController();
    const doing = card(
      row(
        waiting("Running"),
        button("Stop", () => stopper.abort()),
      ),
    );
    fill(spoken);
    clearOutcomes();
    await attempt(output, { doing, failed: "The request failed" }, async () => {
      const results = await send(statements, stopper.signal, text);
      fill(
        spoken,
        results.length === 1 ? summary(results[0], statements[0]) : count(results.length, "result"),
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
  return { input, output, element: stack(card(input, row(start, keys, ...tools)), spoken, output) };
}
