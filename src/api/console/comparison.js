// Compares a file or historical state with the live database, like `quorlite restore --dry-run`.

import { explain, may } from "./api.js";
import { countSql, isTable, readNumbers, readSchema, readTexts, SHADOWS } from "./catalog.js";
import { badge, el, table } from "./dom.js";
import { bytes, count, number } from "./format.js";

/**
 * @import { Item } from "./catalog.js"
 * @typedef {{ elements: Item[], user_version: number | null, application_id: number | null }} Contents
 * @typedef {Contents & { pages: number, page_bytes: number }} Description
 * @typedef {{ item: Item, other?: Item, live?: Item }} Pair
 */

const PRAGMAS = /** @type {const} */ (["user_version", "application_id"]);

/** @returns {Promise<Contents>} */
async function readLive() {
  const elements = await readSchema("linearizable");
  const tables = elements.filter(isTable);
  const statements = [...PRAGMAS.map((name) => `PRAGMA ${name}`), ...tables.map(countSql)];
  const [user_version, application_id, ...counts] = await readNumbers("linearizable", statements);
  for (const [at, item] of tables.entries()) item.rows = counts[at];
  return { elements, user_version, application_id };
}

/** @param {Description} described */
export function totals({ elements, pages, page_bytes }) {
  const rows = elements.reduce((sum, item) => sum + (item.rows ?? 0), 0);
  return `${count(elements.filter(isTable).length, "table")}, ${count(rows, "row")}, ${bytes(pages * page_bytes)}`;
}

/** @type {(others: Item[], lives: Item[]) => Pair[]} */
function pairs(others, lives) {
  /** @type {Map<string, Pair>} */
  const all = new Map(others.map((item) => [item.kind + item.name, { item, other: item }]));
  for (const item of lives) {
    all.set(item.kind + item.name, { ...all.get(item.kind + item.name), item, live: item });
  }
  return [...all.values()].sort((a, b) => Number(isTable(b.item)) - Number(isTable(a.item)));
}

/**
 * Describes what a restore does to one table, index, view or trigger.
 * @type {(pair: Pair) => HTMLElement | null}
 */
function effect({ other, live }) {
  if (!live) return badge("good", "added");
  if (!other) return badge("bad", "removed");
  if (other.sql !== live.sql) return badge("warn", "redefined");
  if (typeof other.rows !== "number" || typeof live.rows !== "number") return null;
  const gain = other.rows - live.rows;
  if (gain === 0) return null;
  return gain > 0
    ? badge("good", `+${count(gain, "row")}`)
    : badge("bad", `\u2212${count(-gain, "row")}`);
}

/** @param {Item | undefined} item */
const rowsCell = (item) =>
  el("td", "number", typeof item?.rows === "number" ? number(item.rows) : "\u2013");

/** @type {(described: Description, title: string, live?: Contents) => import("./dom.js").Child[]} */
function report(described, title, live) {
  const all = pairs(described.elements, live?.elements ?? []);
  const marked = all.map((pair) => ({ ...pair, change: live && effect(pair) }));
  const changed = marked.filter((it) => it.change);
  const lines = [...changed, ...marked.filter((it) => !it.change && isTable(it.item))].map((it) => {
    const kind = !isTable(it.item) && el("span", "quiet", `${it.item.kind} `);
    const name = el("td", {}, kind, it.item.name, " ", it.change);
    return el("tr", {}, name, rowsCell(it.other), live && rowsCell(it.live));
  });
  const heads = [
    el("th", {}, live ? "What a restore changes" : "Table"),
    el("th", "number", title),
  ];
  if (live) heads.push(el("th", "number", "Rows now"));
  const versions = PRAGMAS.filter((name) => live && live[name] !== described[name]);
  return [
    lines.length > 0 && table("Comparison", heads, el("tbody", {}, ...lines), "comparison"),
    ...versions.map((name) =>
      el("p", {}, `${name} changes from ${live?.[name]} to ${described[name]}.`),
    ),
    live &&
      el("small", {}, "This compares the schema and the numbers of rows. Values may differ too."),
  ];
}

/** @type {(described: Description, title: string) => Promise<import("./dom.js").Child[]>} */
export async function comparison(described, title) {
  if (!may("query")) {
    return [
      ...report(described, title),
      el("small", {}, "A comparison with the live data needs the permission query."),
    ];
  }
  try {
    const live = await readLive();
    // The file check cannot recognise the shadow tables of an extension.
    const shadows = (await readTexts(SHADOWS)).flat();
    const elements = described.elements.filter((item) => !shadows.includes(item.name));
    return report({ ...described, elements }, title, live);
  } catch (error) {
    return [...report(described, title), explain("Cannot compare with the live data", error)];
  }
}
