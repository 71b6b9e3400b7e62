// Undoes the last restore.

import { attempt, call } from "./api.js";
import { ask, button, notice, row, stack } from "./dom.js";
import { bytes } from "./format.js";

/** @param {() => void} [onUndone] */
export function undoControl(onUndone) {
  const outcome = stack();
  const undo = async () => {
    const response = await call("db/undo");
    const { entry, kind, later_writes, warning, ...previous } = await response.json();
    const restore = kind === "sql" ? "which ran SQL text" : bytes(previous.bytes);
    const question = `The database from just before the last restore (entry ${entry}, ${restore})
      replaces the current one on every node. ${warning}`;
    if (!(await ask("Undo the last restore?", question, "Undo"))) return [];
    // The ETag ensures that the node reverses the restore that the confirmation dialog described.
    const headers = { "If-Match": response.headers.get("ETag") ?? "" };
    // Naming the entry accepts the loss of later writes, so do that only if the dialog showed some.
    const isUnchanged = later_writes.exact && later_writes.count === 0;
    const path = isUnchanged ? "db/undo" : `db/undo?index=${entry}`;
    const done = await (await call(path, { method: "POST", headers, writes: true })).json();
    onUndone?.();
    return [notice("good", "The previous database is back", done.warning)];
  };
  const words = { doing: "Waiting for the leader", failed: "Cannot undo" };
  return stack(row(button("Undo the last restore", () => attempt(outcome, words, undo))), outcome);
}
