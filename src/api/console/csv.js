// Saves and copies rows as CSV, which the node writes. A partial file never appears to be complete.
//
// The node puts a mark before each text that a spreadsheet would run as a formula. With an
// apostrophe for each mark, the file is safe to open. Without the marks, it is exact.

import { attempt, call, Failure } from "./api.js";
import { button, copy, fill, notice, row, waiting } from "./dom.js";
import { save } from "./download.js";
import { count } from "./format.js";

/**
 * @import { Cell, Result } from "./answer.js"
 * @typedef {string | string[]} Statement The SQL alone, or followed by its parameters.
 * @typedef {{ statement: Statement | Promise<Statement>, parameters: string }} Read
 */

const [MARK, APOSTROPHE] = [0xff, 0x27];

/** The approximate size of a request with rows, which even a node with little memory accepts. */
const BATCH_BYTES = 250_000;
const CELL_BYTES = 12;

/** @type {(file: Blob, change: (chunk: Uint8Array) => Uint8Array) => Promise<Blob>} */
function rewritten(file, change) {
  const stream = new TransformStream({ transform: (chunk, out) => out.enqueue(change(chunk)) });
  return new Response(file.stream().pipeThrough(stream)).blob();
}

/** @param {Blob} marked */
async function unmark(marked) {
  let guards = 0;
  const safe = await rewritten(marked, (chunk) => {
    for (let at = chunk.indexOf(MARK); at >= 0; at = chunk.indexOf(MARK, at)) {
      chunk[at] = APOSTROPHE;
      guards += 1;
    }
    return chunk;
  });
  const exact = () => rewritten(marked, (chunk) => chunk.filter((byte) => byte !== MARK));
  return { safe, guards, exact };
}

/** @type {(guards: number, label: string, action: () => unknown) => HTMLElement} */
const guardNotice = (guards, label, action) =>
  notice(
    "warn",
    `The CSV has ${count(guards, "added apostrophe")}`,
    "A spreadsheet would otherwise run text such as +49 or =A1 as a formula. " +
      "For other programs, take the exact values.",
    button(label, action),
  );

/** @type {(place: HTMLElement, name: string, get: (signal: AbortSignal) => Promise<Blob>) => Promise<void>} */
function saveMarked(place, name, get) {
  const stopper = new AbortController();
  const doing = row(
    waiting("Reading all rows"),
    button("Stop", () => stopper.abort()),
  );
  return attempt(place, { doing, failed: "No file was saved" }, async () => {
    const file = await get(stopper.signal)
      .then(unmark)
      .catch((error) => {
        if (error instanceof Failure) throw error;
        if (stopper.signal.aborted) throw new Failure("You stopped the request");
        throw new Failure(
          "The rows broke off, or the browser has no space for them. Try the command quorlite query",
        );
      });
    const saveExact = () =>
      attempt(place, { doing: "Saving", failed: "No file was saved" }, async () => [
        save(await file.exact(), `${name}-exact.csv`),
      ]);
    return [
      save(file.safe, `${name}.csv`),
      file.guards > 0 && guardNotice(file.guards, "Download exact CSV", saveExact),
    ];
  });
}

/** @type {(path: string, body: unknown, signal?: AbortSignal) => Promise<Blob>} */
async function post(path, body, signal) {
  const headers = { "Content-Type": "application/json" };
  return (await call(path, { method: "POST", headers, body: JSON.stringify(body), signal })).blob();
}

/** @type {(result: Result, write: (cell: Cell) => string[], signal?: AbortSignal) => Promise<Blob>} */
async function encode({ columns, types, untyped = [], values = [] }, write, signal) {
  const parts = [];
  let at = 0;
  do {
    const cells = [];
    for (let size = 0; at < values.length && size < BATCH_BYTES; at += 1) {
      cells.push(...values[at].map(write));
      for (const cell of values[at]) size += CELL_BYTES + cell.text.length;
    }
    /** @type {object} */
    const batch = { columns, types, untyped, cells, has_header: parts.length === 0 };
    parts.push(await post("console/csv", batch, signal));
  } while (at < values.length);
  return new Blob(parts);
}

/**
 * Saves the rows that the page has.
 * @type {(place: HTMLElement, result: Result, name: string) => Promise<void>}
 */
export const saveRows = (place, result, name) =>
  saveMarked(place, name, (signal) => encode(result, ({ kind, text }) => [kind, text], signal));

/**
 * Runs a query again to fetch all its rows. /db/query rejects writes, and breaks the connection if
 * an error occurs after the first rows. A leader of release 0.8.0 knows only `no_formulas`.
 * @type {(place: HTMLElement, read: Read, name: string) => Promise<void>}
 */
export const download = (place, { statement, parameters }, name) =>
  saveMarked(place, name, async (signal) =>
    post(
      `db/query?format=csv&exact&no_formulas&mark_formulas&${parameters}`,
      [await statement],
      signal,
    ),
  );

/**
 * Copies the rows as `shown` writes them.
 * @type {(place: HTMLElement, result: Result, shown: (cell: Cell) => string, message: string) => Promise<void>}
 */
export const copyRows = (place, result, shown, message) =>
  attempt(place, { doing: "Copying", failed: "Nothing was copied" }, async () => {
    const write = (/** @type {Cell} */ cell) => [cell.kind.replace("blob", "text"), shown(cell)];
    const file = await unmark(await encode(result, write));
    const safe = await file.safe.text();
    const exact = file.guards > 0 ? await (await file.exact()).text() : safe;
    const copyExact = async () => (await copy(exact, message)) && fill(place);
    const guarded = file.guards > 0 && guardNotice(file.guards, "Copy exact CSV", copyExact);
    // A browser may allow copying only directly after a click.
    const isCopied = await copy(safe, message);
    return [!isCopied && row(button("Copy now", () => copy(safe, message))), guarded];
  });
