// Saves rows or a backup as a file. A partial file never appears to be complete.

import { address, attempt, call, Failure } from "./api.js";
import { button, el, notice, row, waiting } from "./dom.js";
import { bytes } from "./format.js";

/**
 * @typedef {string | string[]} Statement The SQL alone, or followed by its parameters.
 * @typedef {{ statement: Statement, parameters: string }} Read
 */

/** How long the object URL stays valid. The browser needs it until it has begun to save. */
const KEPT_MS = 60_000;

/** @type {(file: Blob, name: string) => HTMLElement} */
export function save(file, name) {
  const href = URL.createObjectURL(file);
  el("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), KEPT_MS);
  return notice("", "Your browser has the file", `${name}, ${bytes(file.size)}`);
}

/** @type {(time: number, ending: string) => string} */
export const backupName = (time, ending) =>
  `quorlite-${new Date(time).toISOString().replace(/[-:]|\.\d+/g, "")}.${ending}`;

/**
 * The browser writes this download directly to disk, and marks an interrupted transfer as failed.
 * @type {(path: string, name: string, size: number) => HTMLElement}
 */
export function handOver(path, name, size) {
  el("a", { href: address(path), download: name }).click();
  return notice(
    "",
    "Your browser has taken over the download",
    size ? `${name}, about ${bytes(size)}` : name,
    "You have a backup only when the browser's list of downloads shows it as complete.",
  );
}

/**
 * Runs a query again to fetch all its rows. /db/query rejects writes, and breaks the connection if
 * an error occurs after the first rows.
 * @type {(place: HTMLElement, read: Read, name: string) => Promise<void>}
 */
export function download(place, { statement, parameters }, name) {
  const stopper = new AbortController();
  const doing = row(
    waiting("Reading all rows"),
    button("Stop", () => stopper.abort()),
  );
  return attempt(place, { doing, failed: "No file was saved" }, async () => {
    const response = await call(`db/query?format=csv&exact&no_formulas&${parameters}`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify([statement]),
      signal: stopper.signal,
    });
    const file = await response.blob().catch(() => null);
    if (file) return [save(file, `${name}.csv`)];
    if (stopper.signal.aborted) throw new Failure("You stopped the request");
    throw new Failure(
      "The rows broke off, or the browser has no space for them. Try the command quorlite query",
    );
  });
}
