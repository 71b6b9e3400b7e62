// Shows the result of one statement. Each value is either exact or marked as truncated.

import { copyRows, download, saveRows } from "./csv.js";
import {
  ask,
  badge,
  button,
  copy,
  el,
  fill,
  notice,
  outcomePlace,
  row,
  stack,
  table,
} from "./dom.js";
import { count, duration, number, shorten } from "./format.js";

/** @import { Cell, Result } from "./answer.js" */

/** Pages are small enough for the browser to render without delay. */
const PAGE_ROWS = 100;
const PAGE_CELLS = 4000;

/** Characters that a cell shows before it is opened. */
const SHOWN_MAX = 48;

/** Characters that are invisible, or that change the order of their neighbours. */
const HIDDEN = /([\p{Cc}\p{Bidi_Control}\u200b\ufeff])/u;

/** @param {Cell} cell */
const isCut = (cell) => cell.length > cell.text.length;

/** @param {Cell} cell */
const size = (cell) =>
  cell.kind === "blob"
    ? count(cell.length / 2, "byte")
    : count(cell.length - (cell.pairs ?? 0), "character");

/** @param {Cell} cell */
export function written(cell) {
  const text = isCut(cell) ? `${cell.text}\u2026 [cut from ${size(cell)}]` : cell.text;
  return cell.kind === "blob" ? `x'${text}'` : text;
}

/** @param {string} letter */
function escaped(letter) {
  const code = `\\u${letter.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return badge("", { "\n": "\\n", "\r": "\\r", "\t": "\\t" }[letter] ?? code);
}

/** @type {(cell: Cell, column: string) => import("./dom.js").Child[]} */
function content(cell, column) {
  if (cell.kind === "null") return [badge("", "NULL")];
  const text = written(cell);
  const parts = shorten(text, SHOWN_MAX)
    .split(HIDDEN)
    .map((it, at) => (at % 2 ? escaped(it) : it));
  const open = () => {
    const cut = `The value has ${size(cell)}. substr() reads the other parts.`;
    return ask(
      column,
      stack(isCut(cell) && notice("warn", "This is only the start", cut), el("pre", {}, text)),
    );
  };
  return [
    el("span", cell.kind === "blob" ? "keyword" : {}, ...parts),
    text.length > SHOWN_MAX && button(size(cell), open, "plain"),
  ];
}

/** @type {(columns: string[], rows: Cell[][]) => string} */
export function toJson(columns, rows) {
  // A JSON parser would keep only one of two duplicate keys.
  const keys = columns.map((name, at) => (columns.indexOf(name) < at ? `${name}:${at + 1}` : name));
  /** @type {(cell: Cell, at: number) => string} */
  const pair = (cell, at) => {
    const isBare = cell.kind === "null" || cell.kind === "number";
    return `${JSON.stringify(keys[at])}: ${isBare ? cell.text : JSON.stringify(written(cell))}`;
  };
  return `[${rows.map((cells) => `{${cells.map(pair).join(", ")}}`).join(",\n ")}]\n`;
}

/** @param {number} columns */
export const pageRows = (columns) => Math.min(PAGE_ROWS, Math.ceil(PAGE_CELLS / columns));

/** @type {(result: Result, rows: Cell[][], sort?: (column: number) => unknown) => HTMLElement} */
export function rowsTable({ columns = [], types = [], values = [] }, rows, sort) {
  const aligned = columns.map((_, at) =>
    values.some((cells) => cells[at].kind === "number") ? "number" : "",
  );
  const heads = columns.map((name, at) => {
    const title = shorten(name, SHOWN_MAX);
    const label = sort ? button(title, () => sort(at), "plain repeats") : title;
    return el("th", aligned[at], label, el("small", {}, types[at]));
  });
  const lines = rows.map((cells) =>
    el("tr", {}, ...cells.map((it, at) => el("td", aligned[at], ...content(it, columns[at])))),
  );
  return table("Rows", heads, el("tbody", {}, ...lines), "values");
}

/** @param {Result} result */
function grid(result) {
  const { columns = [], values = [] } = result;
  const frame = el("div");
  const place = el("span", { className: "quiet grow", role: "status" });
  const step = pageRows(columns.length);
  let first = 0;
  /** @param {number} by */
  const turn = (by) => {
    if (by !== 0 && !values[first + by]) return;
    first += by;
    const rows = values.slice(first, first + step);
    const left = frame.firstElementChild?.scrollLeft;
    fill(frame, rowsTable(result, rows));
    if (left) frame.firstElementChild?.scrollTo({ left });
    fill(place, `Rows ${number(first + 1)} to ${number(first + rows.length)}`);
  };
  turn(0);
  const pager = row(
    place,
    row(
      button("Previous", () => turn(-step), "repeats"),
      button("Next", () => turn(step), "repeats"),
    ),
  );
  return [frame, values.length > step && pager];
}

/** @type {(result: Result, kind: string) => string} */
export function summary({ error, kept, columns, values = [], hasMore, rows_affected = 0 }, kind) {
  if (error) return `The statement failed${kept ? " midway" : ""}`;
  if (columns) return `${hasMore ? "The first " : ""}${count(values.length, "row")}`;
  return kind === "change" ? `${count(rows_affected, "row")} changed` : "Done";
}

/**
 * Says what a failed statement has changed nevertheless.
 * @param {Result} result
 */
export function keptChanges({ kept }) {
  if (kept === "unknown")
    return "Because of a FAIL clause, the changes of its triggers may be kept.";
  return kept ? `Because of a FAIL clause, its changes to ${count(kept, "row")} are kept.` : "";
}

/** @type {(result: Result, kind: string) => HTMLElement} */
export function resultView(result, kind) {
  const { error, columns, values = [], hasMore, read, time = 0 } = result;
  const said = summary(result, kind);
  if (error) return notice("bad", said, error, keptChanges(result));
  const title = el(
    "p",
    "grow",
    el("b", {}, said),
    el("span", "quiet", !hasMore && ` in ${duration(time)}`),
    " ",
    result.remark && badge("warn", result.remark),
  );
  if (!columns) return row(title);
  const cut = values.some((cells) => cells.some(isCut)) ? " Very long values are cut." : "";
  const copied = `Copied ${said.toLowerCase()}.${cut}`;
  const saving = outcomePlace();
  // Only a read is run again, and only if the displayed result is incomplete.
  const saveAll =
    !hasMore && !cut
      ? () => saveRows(saving, result, "result")
      : read && (() => download(saving, read, "result"));
  const rest = read
    ? '"Download CSV" runs the query again, and saves them all.'
    : "The page cannot show or save them.";
  return stack(
    row(
      title,
      row(
        button("Copy CSV", () => copyRows(saving, result, written, copied), "plain"),
        button("Copy JSON", () => copy(toJson(columns, values), copied), "plain"),
        saveAll && button("Download CSV", saveAll, "plain"),
      ),
    ),
    saving,
    hasMore && notice("warn", "There are more rows", rest),
    ...grid(result),
  );
}
