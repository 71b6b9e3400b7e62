// Lists the backup targets, and runs the scheduled backups on demand.

import { aimed, json } from "./api.js";
import { card, notice, textTable } from "./dom.js";
import { sentence } from "./format.js";

/** @type {Record<string, string>} */
const SOURCES = { cluster: "the cluster", file: "this node's file", both: "both; the file wins" };

export async function targetList() {
  /** @type {{ targets: any[] }} */
  const { targets } = await json("backups/targets");
  const lines = targets.map((it) => [
    it.label,
    it.error ? `not run: ${aimed(it.error)}` : it.every,
    it.log ?? "off",
    it.recipients.length > 0 ? "yes" : "no",
    SOURCES[it.source],
    it.place,
  ]);
  const heads = ["Target", "Schedule", "Archive", "Encrypted", "From", "Place"];
  return [lines.length > 0 && card(textTable("Targets", heads, lines))];
}

export async function backUpNow() {
  /** @type {{ targets: any[] }} */
  const { targets } = await json("backups", { method: "POST" });
  return targets.map(({ label, result, copy, error }) => {
    const problem = error && sentence(aimed(error));
    if (result === "failed") return notice("bad", `Target ${label} has failed`, problem);
    const text = result === "taken" ? `Stored ${copy}.` : `Nothing has changed since ${copy}.`;
    if (problem) return notice("bad", `Target ${label} needs attention`, text, problem);
    return notice("good", `Target ${label} is up to date`, text);
  });
}
