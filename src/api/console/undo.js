// Undoes the last restore.

import { attempt, call } from "./api.js";
import { ask, button, notice, row, stack } from "./dom.js";
import { bytes } from "./format.js";

// A leader of release 0.5.0 sends no warning.
const UNCOUNTED = "That removes every write since the restore. A second undo reverses this.";

/** @param {() => void} [onUndone] */
export function undoControl(onUndone) {
  const outcome = stack();
  const undo = async () => {
    const response = await call("db/undo");
    const previous = await response.json();
    const question = `The database from just before the last restore (${bytes(previous.bytes)})
      replaces the current one on every node. ${previous.warning ?? UNCOUNTED}`;
    if (!(await ask("Undo the last restore?", question, "Undo"))) return [];
    // The ETag ensures that the node loads the database that the confirmation dialog described.
    const headers = { "If-Match": response.headers.get("ETag") ?? "" };
    const done = await call("db/undo", { method: "POST", headers, writes: true });
    const { warning = UNCOUNTED } = await done.json();
    onUndone?.();
    return [notice("good", "The previous database is back", warning)];
  };
  const words = { doing: "Waiting for the leader", failed: "Cannot undo" };
  return stack(row(button("Undo the last restore", () => attempt(outcome, words, undo))), outcome);
}
