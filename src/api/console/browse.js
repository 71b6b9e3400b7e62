// The columns of a table or view, and its rows in pages. The node sorts and filters them.

import { attempt, run, succeeded } from "./api.js";
import { readTexts } from "./catalog.js";
import { download } from "./csv.js";
import {
  badge,
  button,
  clearOutcomes,
  el,
  fill,
  outcomePlace,
  row,
  stack,
  table,
  waiting,
} from "./dom.js";
import { bound, cell, condition, TESTS } from "./filter.js";
import { number } from "./format.js";
import { pageRows, rowsTable } from "./results.js";
import { quote } from "./sql.js";

/**
 * @import { Item } from "./catalog.js"
 * @import { Filter } from "./filter.js"
 * @typedef {{ name: string, type: string, key: number, rules: string[] }} Column
 * @typedef {{ columns: Column[], key: string[] }} Shape `key` identifies a row, if possible.
 * @typedef {{ column: Column, isDown: boolean }} Order
 */

/** Leaves out the hidden columns of a virtual table, as `SELECT *` does. */
const COLUMNS = `SELECT c.name, c.type, c.pk, c."notnull", c.dflt_value IS NOT NULL, c.dflt_value,
  c.hidden, t.wr FROM pragma_table_list t, pragma_table_xinfo(t.name, 'main') c
  WHERE t.schema = 'main' AND t.name = substr(?, 2) AND c.hidden <> 1 ORDER BY c.cid`;

/** The foreign keys of a table, each with the number and the names of its columns. */
const REFERENCES = `SELECT count(*), group_concat("from", ', ' ORDER BY seq), "table",
  coalesce(' (' || group_concat("to", ', ' ORDER BY seq) || ')', ''), on_delete, on_update
  FROM pragma_foreign_key_list(substr(?, 2), 'main') GROUP BY id ORDER BY id DESC`;

/** @type {(item: Item, level: string) => Promise<Shape>} */
async function readShape({ name, kind }, level) {
  const lines = await readTexts([COLUMNS, bound(name)], level);
  const keyLength = lines.filter(([, , key]) => key !== "0").length;
  const columns = lines.map(([name, type, key, isNeeded, hasDefault, usual, hidden]) => {
    const rules = [
      key !== "0" && `primary key${keyLength > 1 ? `, part ${key} of ${keyLength}` : ""}`,
      isNeeded === "1" && "not null",
      hasDefault === "1" && `default ${usual}`,
      hidden !== "0" && "generated",
    ];
    return { name, type, key: Number(key), rules: rules.filter((it) => it !== false) };
  });
  if (kind === "view") return { columns, key: [] };
  if (lines[0]?.at(-1) === "1") {
    const parts = columns.filter((it) => it.key).sort((a, b) => a.key - b.key);
    return { columns, key: parts.map((it) => it.name) };
  }
  const isFree = (alias = "") => columns.every((it) => it.name.toLowerCase() !== alias);
  return { columns, key: ["rowid", "_rowid_", "oid"].filter(isFree).slice(0, 1) };
}

/** @type {(name: string, shape: Shape, filter?: Filter, order?: Order) => Promise<string[]>} */
async function select(name, { columns, key }, filter, order) {
  const [where, ...values] = filter ? await condition(filter, columns) : [];
  // Break ties, or a row could appear on two pages. A view keeps its own order.
  const all = order ? columns.map((it) => `${cell(it.name)} COLLATE BINARY`) : [];
  const terms = [
    ...(order ? [cell(order.column.name)] : []),
    ...(key.length ? key.map(cell) : all),
  ];
  const sql = [
    `SELECT * FROM main.${quote(name)} AS t`,
    where && `WHERE ${where}`,
    terms.length > 0 && `ORDER BY ${terms.map((it) => (order?.isDown ? `${it} DESC` : it))}`,
  ];
  return [sql.filter(Boolean).join(" "), ...values];
}

/** @type {(columns: Column[], apply: (filter?: Filter) => void) => HTMLElement} */
function filterForm(columns, apply) {
  /** @type {(label: string, names: string[]) => HTMLSelectElement} */
  const choice = (label, names) =>
    el("select", { ariaLabel: label }, ...names.map((name) => el("option", {}, name)));
  const column = choice("Column", ["Any column", ...columns.map((it) => it.name)]);
  const test = choice("Test", TESTS);
  const value = el("input", { type: "search", ariaLabel: "Value", placeholder: "Value" });
  const onchange = () => {
    test.disabled = column.selectedIndex === 0;
    if (test.disabled) test.value = "contains";
    value.hidden = test.value.startsWith("is");
  };
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const filter = {
      column: columns[column.selectedIndex - 1],
      test: test.value,
      value: value.value,
    };
    apply(filter.test === "contains" && !filter.value ? undefined : filter);
  };
  onchange();
  const properties = { className: "inline", onchange, onsubmit };
  return el("form", properties, column, test, value, el("button", {}, "Filter"));
}

/** @param {string[]} reference A row of `REFERENCES`. */
const referenceRules = ([, , parent, column, onDelete, onUpdate]) => [
  `references ${parent}${column}`,
  ...[`on delete ${onDelete}`, `on update ${onUpdate}`]
    .map((rule) => rule.toLowerCase())
    .filter((rule) => !rule.endsWith("no action")),
];

/** @type {(item: Item, level: string) => Promise<HTMLElement[]>} */
export async function columnsView(item, level) {
  const { columns } = await readShape(item, level);
  const references = await readTexts([REFERENCES, bound(item.name)], level);
  /** @type {(name: string, type: string, rules: string[]) => HTMLElement} */
  const line = (name, type, rules) => {
    const cells = [name, type, row(...rules.map((it) => badge("", it)))];
    return el("tr", {}, ...cells.map((it) => el("td", {}, it)));
  };
  const lines = columns.map(({ name, type, rules }) => {
    const own = references.filter(([length, from]) => length === "1" && from === name);
    return line(name, type, [...rules, ...own.flatMap(referenceRules)]);
  });
  for (const composite of references.filter(([length]) => length !== "1"))
    lines.push(line(`(${composite[1]})`, "", referenceRules(composite)));
  const heads = ["Column", "Type", "Rules"].map((it) => el("th", {}, it));
  return [table("Columns", heads, el("tbody", {}, ...lines))];
}

/** @type {(item: Item, level: string) => Promise<HTMLElement[]>} */
export async function rowsView(item, level) {
  const shape = await readShape(item, level);
  const size = pageRows(shape.columns.length);
  const [page, saving] = [stack(), outcomePlace()];
  const place = el("span", { className: "quiet grow", role: "status" });
  /** @type {{ filter?: Filter, order?: Order }} */
  const chosen = {};
  /** The first row of each page so far. Very large values make a page shorter. */
  let starts = [0];
  let next = 0;
  let stopper = new AbortController();
  /** @param {number} at */
  const sort = async (at) => {
    const column = shape.columns[at];
    chosen.order = { column, isDown: chosen.order?.column === column && !chosen.order.isDown };
    const scrolled = page.firstElementChild?.scrollLeft;
    await turn([0]);
    page.firstElementChild?.scrollTo({ left: scrolled });
    page.querySelectorAll("th")[at]?.querySelector("button")?.focus();
  };
  /** @param {number[]} to */
  const turn = (to) => {
    stopper.abort();
    stopper = new AbortController();
    const { signal } = stopper;
    const first = to.at(-1) ?? 0;
    // The page keeps its height meanwhile, so the window does not jump.
    page.style.minHeight = `${page.offsetHeight}px`;
    fill(place);
    clearOutcomes();
    // If a new order or filter fails, the user must not keep paging through the old one.
    if (first === 0) [back.disabled, forth.disabled] = [true, true];
    const read = async () => {
      const [sql, ...values] = await select(item.name, shape, chosen.filter, chosen.order);
      const statement = [`${sql} LIMIT ${size + 1} OFFSET ${first}`, ...values];
      const [result] = succeeded(await run(`db/query?level=${level}`, [statement], { signal }));
      if (stopper.signal !== signal) return [];
      const rows = result.values?.slice(0, size) ?? [];
      const goesOn = result.hasMore || rows.length < (result.values?.length ?? 0);
      [starts, next] = [to, goesOn ? first + rows.length : 0];
      [back.disabled, forth.disabled] = [first === 0, !goesOn];
      const range = `Rows ${number(first + 1)} to ${number(first + rows.length)}`;
      fill(place, rows.length === 0 ? "No rows" : goesOn ? range : `${range}, the last`);
      const frame = rowsTable(result, rows, sort);
      const sorted =
        chosen.order && frame.querySelectorAll("th")[shape.columns.indexOf(chosen.order.column)];
      if (sorted) sorted.ariaSort = chosen.order?.isDown ? "descending" : "ascending";
      return [frame];
    };
    const doing = row(
      waiting("Reading"),
      button("Stop", () => stopper.abort()),
    );
    return attempt(page, { doing, failed: "Cannot read the rows" }, read).then(() => {
      if (stopper.signal === signal) page.style.minHeight = "";
    });
  };
  const back = button("Previous", () => turn(starts.slice(0, -1)), "repeats");
  const forth = button("Next", () => turn([...starts, next]), "repeats");
  const saveAll = () => {
    const statement = select(item.name, shape, chosen.filter, chosen.order);
    return download(saving, { statement, parameters: `level=${level}` }, item.name);
  };
  const form = filterForm(shape.columns, (filter) => {
    chosen.filter = filter;
    turn([0]);
  });
  turn([0]);
  return [
    form,
    page,
    row(place, button("Download CSV", saveAll, "plain"), row(back, forth)),
    saving,
  ];
}
