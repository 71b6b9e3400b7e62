// Undoes the last restore.

import { aimed, attempt, call, json } from "./api.js";
import { ask, button, notice, outcomePlace, row, stack } from "./dom.js";
import { moment, withLocalTimes } from "./format.js";

/** Whether a restore could now be undone, and the sentence that says so in its dialog. */
export async function undoOutlook() {
  const now = await json("console/session").catch(() => null);
  const text = now?.is_new
    ? "The cluster has no data yet, so there will be nothing to undo."
    : "You can undo that until the next restore.";
  return { canUndo: !now?.is_new, text: now && text };
}

/** @param {() => void} [onUndone] */
export function undoControl(onUndone) {
  const place = outcomePlace();
  const undo = async () => {
    const response = await call("db/undo");
    const { entry, kind, restored, unix_ms, later_writes, warning } = await response.json();
    const source = withLocalTimes(restored ?? (kind === "sql" ? "SQL text" : "a SQLite file"));
    const restore = `the restore of ${source}${unix_ms ? ` on ${moment(unix_ms)}` : ""}`;
    const question = `This undoes ${restore} (entry ${entry}). The database from just before it
      replaces the current one on every node. ${aimed(warning)}`;
    if (!(await ask("Undo the last restore?", question, "Undo"))) return [];
    // The ETag ensures that the node reverses the restore that the confirmation dialog described.
    const headers = { "If-Match": response.headers.get("ETag") ?? "" };
    // Naming the entry accepts the loss of later writes, so do that only if the dialog showed some.
    const isUnchanged = later_writes.exact && later_writes.count === 0;
    const path = isUnchanged ? "db/undo" : `db/undo?index=${entry}`;
    const done = await (await call(path, { method: "POST", headers, writes: true })).json();
    onUndone?.();
    return [
      notice(
        "good",
        "The previous database is back",
        `You have undone ${restore}.`,
        aimed(done.warning),
      ),
    ];
  };
  const words = { doing: "Waiting for the leader", failed: "Cannot undo" };
  return stack(row(button("Undo the last restore", () => attempt(place, words, undo))), place);
}
