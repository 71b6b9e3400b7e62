// The tables, views, indexes and triggers.

import { aimed, attempt, may, run, succeeded } from "../api.js";
import { columnsView, rowsView } from "../browse.js";
import {
  countSql,
  dropEffects,
  enforcesKeys,
  isTable,
  readNumbers,
  readSchema,
} from "../catalog.js";
import {
  ask,
  button,
  copy,
  el,
  empty,
  fill,
  folded,
  heading,
  notice,
  outcomePlace,
  row,
  stack,
  toast,
} from "../dom.js";
import { count } from "../format.js";
import { coloured, quote, wordsOf } from "../sql.js";

/**
 * @import { Item } from "../catalog.js"
 * @typedef {{ item: Item, note: HTMLElement, element: HTMLDetailsElement }} Entry
 */

const KINDS = { table: "Tables", view: "Views", index: "Indexes", trigger: "Triggers" };

/** @type {(item: Item, level: string, reload: () => void) => HTMLElement[]} */
function details(item, level, reload) {
  const { kind, name, sql } = item;
  const [output, outcome] = [stack(), outcomePlace()];
  const hasRows = isTable(item) || kind === "view";
  const columns = stack();
  if (hasRows)
    attempt(columns, { doing: "Reading", failed: "Cannot read the columns" }, () =>
      columnsView(item, level),
    );
  const browse = () =>
    attempt(output, { doing: "Reading", failed: "Cannot read the rows" }, () =>
      rowsView(item, level),
    );
  const drop = async () => {
    await attempt(
      outcome,
      { doing: "Waiting for the leader", failed: `Cannot drop the ${kind}` },
      async () => {
        const loss = isTable(item)
          ? "the table with its rows, indexes and triggers"
          : `the ${kind}`;
        const others = isTable(item) ? await dropEffects(name) : "";
        const question = `This removes ${loss} on every node. ${others}`;
        if (!(await ask(`Drop ${name}?`, question, "Drop"))) return [];
        succeeded(
          await run("db/execute", [`DROP ${kind.toUpperCase()} ${quote(name)}`], { writes: true }),
        );
        toast(`Dropped ${name}.`);
        reload();
        return [];
      },
    );
  };
  const tools = row(
    hasRows && button("Browse rows", browse),
    button("Copy SQL", () => copy(sql)),
    may("execute") && button(`Drop ${kind}`, drop, "danger"),
  );
  return [columns, el("pre", {}, coloured(sql)), tools, outcome, output];
}

/**
 * Counts one table at a time, and only while it is on the page, to limit the load on the node.
 * @param {Entry[]} entries
 */
async function countRows(entries) {
  for (const { item, note } of entries) {
    if (!isTable(item) || !note.isConnected || item.rows !== undefined) continue;
    item.rows = null;
    [item.rows] = await readNumbers("none", [countSql(item)]).catch(() => [null]);
    fill(note, item.rows === null ? "not counted" : count(item.rows, "row"));
  }
}

/** @type {(entries: Entry[], wanted: string) => HTMLElement[]} */
function groups(entries, wanted) {
  if (entries.length === 0)
    return [
      empty("The database is empty", "Create a table under Query, or load a file under Restore."),
    ];
  const found = entries.filter(({ item }) => item.sql.toLowerCase().includes(wanted.toLowerCase()));
  if (found.length === 0)
    return [empty("Nothing matches", "The filter searches the CREATE statements.")];
  return Object.entries(KINDS).flatMap(([kind, title]) => {
    const own = found.filter(({ item }) => item.kind === kind).map((entry) => entry.element);
    const head = el("h2", {}, title, el("span", "quiet", ` ${own.length}`));
    return own.length > 0 ? el("section", "card list", head, ...own) : [];
  });
}

/** @param {Entry} entry */
const hasForeignKey = ({ item }) => isTable(item) && wordsOf(item.sql).includes("REFERENCES");

/** @param {boolean} isEnforced */
function keysNotice(isEnforced) {
  if (isEnforced) return el("p", "quiet", "Foreign keys are enforced.");
  return notice(
    "neutral",
    "Foreign keys are not enforced",
    "A row may refer to a missing row, and ON DELETE has no effect. To enforce them from now on:",
    el("code", {}, aimed("quorlite settings set fk true")),
  );
}

/** @returns {import("../main.js").View} */
export function schemaView() {
  /** @type {Entry[]} */
  let entries = [];
  const content = stack();
  const list = stack();
  const filter = el("input", {
    type: "search",
    className: "grow",
    placeholder: "Filter by name or column",
    ariaLabel: "Filter",
  });
  const draw = () => {
    fill(list, ...groups(entries, filter.value));
    countRows(entries);
  };
  const read = async () => {
    // Read from the leader, because a follower may not have a newly created table yet.
    const current = await readSchema("linearizable&timeout=2s").catch(() => null);
    const level = current ? "linearizable" : "none";
    const open = new Set(entries.filter((it) => it.element.open).map((it) => it.item.name));
    entries = (current ?? (await readSchema("none"))).map((item) => {
      const note = el("small", {}, item.on !== item.name && `on ${item.on}`);
      const element = folded([item.name, note], () => details(item, level, reload));
      element.open = open.has(item.name);
      return { item, note, element };
    });
    return [
      !current && notice("warn", "No leader answers", "This node's own copy may be out of date."),
      entries.some(hasForeignKey) && keysNotice(await enforcesKeys(level)),
      list,
    ];
  };
  const reload = () =>
    attempt(content, { doing: "Reading the schema", failed: "Cannot read the schema" }, read).then(
      draw,
    );
  /** @param {boolean} isOpen */
  const unfold = (isOpen) => {
    for (const { element } of entries) element.open = isOpen;
  };
  filter.oninput = draw;
  const tools = row(
    filter,
    row(
      button("Expand all", () => unfold(true), "plain"),
      button("Collapse all", () => unfold(false), "plain"),
    ),
  );
  return {
    element: stack(heading("Schema", button("Refresh", reload)), tools, content),
    onShow: reload,
  };
}
