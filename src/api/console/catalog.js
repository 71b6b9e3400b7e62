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

/** The other tables with a foreign key to a table. The parameter has a prefix, as in a filter. */
const CHILDREN = `SELECT DISTINCT t.name FROM sqlite_schema t, pragma_foreign_key_list(t.name) k
  WHERE t.type = 'table' AND k."table" = substr(?1, 2) COLLATE NOCASE
  AND t.name <> substr(?1, 2) COLLATE NOCASE ORDER BY t.name`;

/** @param {string} level */
export async function enforcesKeys(level) {
  const [[setting]] = await readTexts("PRAGMA foreign_keys", level);
  return setting === "1";
}

/**
 * Describes what dropping a table means for the tables that refer to it. Returns "" if none does.
 * @param {string} name
 */
export async function dropEffects(name) {
  const children = (await readTexts([CHILDREN, `:${name}`])).flat().join(", ");
  if (!children) return "";
  return (await enforcesKeys("linearizable"))
    ? `No row of ${children} is changed. If any of them refers to ${name}, the node refuses.`
    : `No row of ${children} is changed, so any that refers to ${name} is left without a parent.`;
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
