// Parses statement results incrementally as they arrive, in bounded memory.
//
// JSON.parse would need the whole response at once, and would round 64-bit integers.

/**
 * @typedef {object} Cell
 * @property {"null" | "number" | "text" | "blob"} kind
 * @property {string} text The digits, the text or a blob in hexadecimal; only the start if long.
 * @property {number} length The length that `text` would have if it were whole.
 *
 * @typedef {object} Result
 * @property {string[]} [columns]
 * @property {string[]} [types]
 * @property {Cell[][]} [values]
 * @property {boolean} [hasMore] Rows were left out.
 * @property {number} [rows_affected]
 * @property {number} [time]
 * @property {string} [error]
 * @property {string} [cause]
 * @property {string} [remark] Added by the console if the result alone would mislead.
 * @property {import("./download.js").Read} [read] Set if the statement may be run again.
 *
 * @typedef {{ results?: Result[], error?: string }} Answer
 */

/** Limits on rows per result, characters per value, and approximate bytes per response. */
const ROWS_MAX = 10_000;
const CELL_MAX = 100_000;
const KEPT_MAX = 32_000_000;

/** The memory overhead of a cell, in addition to its text. */
const CELL_BYTES = 50;

/** The nesting depth of a cell: the response, `results`, the result, `values` and the row. */
const ROW_DEPTH = 5;

/** Neither pattern matches a token that the next chunk may continue. */
const OUTSIDE = /[\s,:]*([[\]{}"]|[\w.+-]+(?=[\s,\]}]))/y;
const INSIDE = /([^"\\]+|\\u.{4}|\\[^u]|")/y;

export class Parser {
  /** @type {Answer} */
  answer = {};
  isComplete = false;
  /** @type {any[]} The open objects and arrays, the outermost first. */
  #open = [];
  /** @type {string | undefined} */
  #key;
  /** @type {Cell | undefined} The string or blob that is being read. */
  #cell;
  #rest = "";
  #kept = 0;

  /** @param {string} chunk */
  push(chunk) {
    const text = this.#rest + chunk;
    let at = 0;
    for (;;) {
      const pattern = this.#cell?.kind === "text" ? INSIDE : OUTSIDE;
      pattern.lastIndex = at;
      const token = pattern.exec(text)?.[1];
      if (token === undefined) break;
      at = pattern.lastIndex;
      if (this.#cell) this.#extend(this.#cell, token);
      else this.#take(token);
    }
    this.#rest = text.slice(at);
  }

  /** @type {(cell: Cell, token: string) => void} */
  #extend(cell, token) {
    if (token === (cell.kind === "blob" ? "]" : '"')) {
      this.#cell = undefined;
      this.#add(this.#open.length === ROW_DEPTH ? cell : cell.text);
      return;
    }
    if (cell.kind === "blob" && cell.length >= CELL_MAX) {
      cell.length += 2;
      return;
    }
    let piece = token;
    if (cell.kind === "blob") piece = Number(token).toString(16).padStart(2, "0");
    else if (token[0] === "\\") piece = JSON.parse(`"${token}"`);
    if (cell.length < CELL_MAX) cell.text += piece.slice(0, CELL_MAX - cell.length);
    cell.length += piece.length;
  }

  /** @param {string} token */
  #take(token) {
    const isInRow = this.#open.length === ROW_DEPTH;
    if (token === '"' || (token === "[" && isInRow)) {
      this.#cell = { kind: token === "[" ? "blob" : "text", text: "", length: 0 };
    } else if (token === "[" || token === "{") {
      const container = token === "[" ? [] : {};
      if (this.#open.length === 0) this.answer = container;
      else if (this.#open.length < ROW_DEPTH - 1) this.#add(container);
      this.#open.push(container);
    } else if (token === "]" || token === "}") {
      const closed = this.#open.pop();
      if (isInRow) this.#addRow(closed);
      this.isComplete = this.#open.length === 0;
    } else if (isInRow) {
      this.#add({ kind: token === "null" ? "null" : "number", text: token, length: token.length });
    } else {
      this.#add(JSON.parse(token));
    }
  }

  /** @param {unknown} value */
  #add(value) {
    const parent = this.#open.at(-1);
    if (Array.isArray(parent)) {
      parent.push(value);
    } else if (this.#key === undefined) {
      this.#key = String(value);
    } else {
      parent[this.#key] = value;
      this.#key = undefined;
    }
  }

  /** @param {Cell[]} cells */
  #addRow(cells) {
    const result = this.#open.at(-2);
    result.hasMore = result.values.length >= ROWS_MAX || this.#kept >= KEPT_MAX;
    if (result.hasMore) return;
    result.values.push(cells);
    for (const cell of cells) this.#kept += CELL_BYTES + cell.text.length;
  }
}
