// Quotes and highlights SQL text. What runs, and how, is decided by the node (see plan.rs).

import { el } from "./dom.js";

const TOKEN =
  /--[^\n]*|\/\*.*?(?:\*\/|$)|'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?|[\w$\u0080-\uffff]+|\s+|./gs;
const BLANK = /^(\s|--|\/\*)/;
const KEYWORDS = new Set(
  `ADD AFTER ALL ALTER AND AS BEFORE BEGIN BY CASE CHECK COMMIT CREATE DEFAULT DELETE DESC DISTINCT
  DROP ELSE END EXISTS FOREIGN FROM GROUP HAVING IF IN INDEX INSERT INTO IS JOIN KEY LEFT LIKE LIMIT
  NOT NULL ON OR ORDER PRAGMA PRIMARY REFERENCES REPLACE RETURNING ROLLBACK SELECT SET TABLE THEN
  TRIGGER UNION UNIQUE UPDATE USING VALUES VIEW VIRTUAL WHEN WHERE WITH`.split(/\s+/),
);

/** Longer text is not highlighted, because each word would need an element. */
const COLOURED_MAX = 10_000;

/** @param {string} text */
const tokens = (text) => text.match(TOKEN) ?? [];

/**
 * Returns the tokens in upper case, without spaces and comments.
 * @param {string} sql
 */
export const wordsOf = (sql) => tokens(sql.toUpperCase()).filter((token) => !BLANK.test(token));

/** @param {string} word */
export const unquote = (word) => word.replace(/^["'`[](.*).$/s, "$1");

/** @param {string} name */
export const quote = (name) => `"${name.replaceAll('"', '""')}"`;

/**
 * Returns the first word in upper case. For WITH, it returns the verb of the main statement.
 * @param {string} sql
 */
export function verb(sql) {
  const words = wordsOf(sql);
  if (words[0] !== "WITH") return words[0] ?? "";
  return words.find((word, at) => changesRows(word) && words[at + 1] !== "(") ?? "SELECT";
}

/** @param {string} word */
const changesRows = (word) => ["INSERT", "REPLACE", "UPDATE", "DELETE"].includes(word);

/** @param {string} sql */
export function coloured(sql) {
  if (sql.length > COLOURED_MAX) return el("code", {}, sql);
  const parts = tokens(sql).map((token) => {
    if (KEYWORDS.has(token.toUpperCase())) return el("span", "keyword", token);
    return /^['\d]/.test(token) ? el("span", "literal", token) : token;
  });
  return el("code", {}, ...parts);
}
