// Reads the schema and the row counts of the live database.

import { Failure, run, succeeded } from "./api.js";
import { written } from "./results.js";
import { quote } from "./sql.js";

/** @typedef {{ kind: string, name: string, sql: string, on?: string, rows?: number | null }} Item */

export const SHADOWS = "SELECT name FROM pragma_table_list WHERE type = 'shadow'";

/** Omits the internal tables of SQLite and its modules. */
const SCHEMA = `SELECT type, name, tbl_name, sql FROM sqlite_schema
  WHERE sql IS NOT NULL AND name NOT GLOB 'sqlite_*'
  AND name NOT IN (${SHADOWS})
  ORDER BY name COLLATE NOCASE`;

/** @type {(level: string) => Promise<Item[]>} */
export async function readSchema(level) {
  const [{ values = [], hasMore }] = succeeded(await run(`db/query?level=${level}`, [SCHEMA]));
  if (hasMore) throw new Failure("The schema is too large for the console. Query sqlite_schema");
  return values.map((cells) => {
    const [kind, name, on, sql] = cells.map(written);
    return { kind, name, on, sql };
  });
}

/** @type {(sql: string | string[], level?: string) => Promise<string[][]>} */
export async function readTexts(sql, level = "linearizable") {
  const [{ values = [] }] = succeeded(await run(`db/query?level=${level}`, [sql]));
  return values.map((cells) => cells.map(written));
}

/** Each child table, its parent, and what a deletion in the parent does to it. */
const REFERENCES = `SELECT DISTINCT t.name, k."table", k.on_delete
  FROM sqlite_schema t, pragma_foreign_key_list(t.name) k
  WHERE t.type = 'table' AND k.on_delete NOT IN ('NO ACTION', 'RESTRICT')`;

/** @param {string} level */
export async function enforcesKeys(level) {
  const [[setting]] = await readTexts("PRAGMA foreign_keys", level);
  return setting === "1";
}

/**
 * Describes which other tables change if these tables lose their rows. Returns "" if none does.
 * @param {string[]} names
 */
export async function cascades(names) {
  const references = await readTexts(REFERENCES);
  const own = names.map((name) => name.toLowerCase());
  const [losing, effects] = [new Set(own), new Set()];
  // The loop also visits the names that it adds.
  for (const name of losing) {
    for (const [child, parent, action] of references) {
      if (parent.toLowerCase() !== name || own.includes(child.toLowerCase())) continue;
      if (action === "CASCADE") losing.add(child.toLowerCase());
      effects.add(`${action === "CASCADE" ? "deletes" : "changes"} rows of ${child}`);
    }
  }
  return effects.size > 0 ? `If foreign keys are on, it also ${[...effects].join(", ")}.` : "";
}

/**
 * Returns the number that each statement selects, or null if it fails.
 * @type {(level: string, statements: string[]) => Promise<(number | null)[]>}
 */
export async function readNumbers(level, statements) {
  const results = await run(`db/query?level=${level}`, statements);
  return results.map(({ values }) => (values ? Number(values[0][0].text) : null));
}

/** @param {Item} item */
export const countSql = (item) => `SELECT count(*) FROM main.${quote(item.name)}`;

/** @param {Item} item */
export const isTable = (item) => item.kind === "table";
