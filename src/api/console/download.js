// Saves files. A partial file never appears to be complete.

import { address } from "./api.js";
import { el, notice } from "./dom.js";
import { bytes } from "./format.js";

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
