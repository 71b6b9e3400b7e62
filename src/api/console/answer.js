// Parses statement results incrementally as they arrive, in bounded memory.
//
// JSON.parse would need the whole response at once, and would round 64-bit integers.

/**
 * @typedef {object} Cell
 * @property {"null" | "number" | "text" | "blob"} kind
 * @property {string} text The digits, the text or a blob in hexadecimal; only the start if long.
 * @property {number} length The length that `text` would have if it were whole.
 * @property {number} [pairs] The number of characters that count twice in `length`.
 *
 * @typedef {object} Result
 * @property {string[]} [columns]
 * @property {string[]} [types]
 * @property {number[]} [untyped] The columns that come from a table but have no declared type.
 * @property {Cell[][]} [values]
 * @property {boolean} [hasMore] Rows were left out.
 * @property {number} [rows_affected]
 * @property {number} [time]
 * @property {string} [error]
 * @property {string} [cause]
 * @property {number | "unknown"} [kept] The rows that stay changed although the statement failed.
 * @property {string} [remark] Added by the console if the result alone would mislead.
 * @property {import("./csv.js").Read} [read] Set if the statement may be run again.
 *
 * @typedef {{ results?: Result[], error?: string }} Answer
 */

/** Limits on rows per result, characters per value, and approximate bytes per response. */
const LIMITS = { rows: 10_000, cell: 100_000, kept: 32_000_000 };

/** The memory overhead of a cell, in addition to its text. */
const CELL_BYTES = 50;

/** The nesting depth of a cell: the response, `results`, the result, `values` and the row. */
const ROW_DEPTH = 5;

/** Neither pattern matches a token that the next chunk may continue. */
const OUTSIDE = /[\s,:]*([[\]{}"]|[\w.+-]+(?=[\s,\]}]))/y;
const INSIDE = /([^"\\]+|\\u.{4}|\\[^u]|")/y;

/**
 * Decodes a text that may not be UTF-8 from base64. If it is cut, its bytes count as characters.
 * @type {(base64: Cell) => Cell}
 */
function decoded({ text: base64, length }) {
  const bytes = Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  return { kind: "text", text, length: length > base64.length ? length * 0.75 : text.length };
}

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
  #limits;

  constructor(keepsAll = false) {
    this.#limits = keepsAll ? { rows: Infinity, cell: Infinity, kept: Infinity } : LIMITS;
  }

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
      if (/[\ud800-\udbff]/.test(cell.text.slice(-1))) cell.text = cell.text.slice(0, -1);
      this.#add(this.#open.length === ROW_DEPTH ? cell : cell.text);
      return;
    }
    const space = this.#limits.cell - cell.length;
    if (cell.kind === "blob" && space <= 0) {
      cell.length += 2;
      return;
    }
    let piece = token;
    if (cell.kind === "blob") piece = Number(token).toString(16).padStart(2, "0");
    else if (token[0] === "\\") piece = JSON.parse(`"${token}"`);
    if (space > 0) cell.text += piece.slice(0, space);
    cell.pairs = (cell.pairs ?? 0) + (piece.match(/[\udc00-\udfff]/g)?.length ?? 0);
    cell.length += piece.length;
  }

  /** @param {string} token */
  #take(token) {
    const isInRow = this.#open.length === ROW_DEPTH;
    if (token === '"' || (token === "[" && isInRow)) {
      this.#cell = { kind: token === "[" ? "blob" : "text", text: "", length: 0 };
    } else if (isInRow && (token === "{" || token === "}")) {
      // The key and the value of {"$text": "..."} have been added as two cells.
      const cells = this.#open.at(-1);
      if (token === "}") cells.splice(-2, 2, decoded(cells.at(-1)));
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
    result.hasMore = result.values.length >= this.#limits.rows || this.#kept >= this.#limits.kept;
    if (result.hasMore) return;
    result.values.push(cells);
    for (const cell of cells) this.#kept += CELL_BYTES + cell.text.length;
  }
}
