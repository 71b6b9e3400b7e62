// Lists the backup targets and their backups, and runs the scheduled backups on demand.

import { json } from "./api.js";
import { badge, card, el, empty, notice, row, table, textTable } from "./dom.js";
import { bytes, moment, number, sentence } from "./format.js";
import { ofLeader, problemLine } from "./health.js";

/** @param {any} copy */
function line({
  name,
  taken_at,
  stored_bytes,
  index,
  verified,
  encrypted,
  broken,
  before_takeover,
}) {
  const sound = verified ? badge("good", "verified") : badge("", "not verified");
  return el(
    "tr",
    {},
    el("td", {}, moment(taken_at)),
    el("td", {}, name),
    el("td", "number", bytes(stored_bytes)),
    el("td", "number", number(index)),
    el(
      "td",
      {},
      broken ? badge("bad", "broken or missing") : sound,
      " ",
      encrypted && badge("", "encrypted"),
      " ",
      before_takeover && badge("", "before the takeover"),
    ),
  );
}

/** @returns {Promise<HTMLElement[]>} */
export async function scheduledBackups() {
  const overview = await json("overview");
  const leader = ofLeader(overview);
  if (!leader) {
    const why = "Only the leader has it, and no leader has answered. See the view Status.";
    return [notice("warn", "The list is unknown", why)];
  }
  /** @type {any[]} */
  const targets = leader.backups ?? [];
  if (targets.length === 0)
    return [empty("The leader takes no backups", "Run quorlite backups add URL.")];
  /** @type {import("./health.js").Check[]} */
  const checks = overview.doctor.checks;
  return targets.map((target) => {
    const { label, copies, kept, before_takeover } = target;
    const checkName = targets.length > 1 ? `Backups (${label})` : "Backups";
    // After a takeover by another node, that is the only check.
    const { tone, state, detail, problems } =
      checks.find((it) => it.name === checkName) ?? checks[0];
    const heads = ["Taken", "File", "Size", "Entry", "State"].map((name) =>
      el("th", ["Size", "Entry"].includes(name) ? "number" : "", name),
    );
    const title = targets.length > 1 ? `Target ${label}` : "Target";
    return card(
      el(
        "div",
        {},
        row(el("h3", {}, title), badge(tone, state)),
        el("p", "quiet", `At ${target.upload_destination}. ${detail}`),
      ),
      problems.length > 0 && notice(tone, "It needs attention", ...problems.map(problemLine)),
      copies.length > 0 && table(title, heads, el("tbody", {}, ...copies.map(line))),
      copies.length < kept + before_takeover &&
        el("small", {}, `These are the newest ${copies.length}.`),
      before_takeover > 0 &&
        el("small", {}, "Backups from before the takeover stay until you delete them."),
    );
  });
}

/** @type {Record<string, string>} */
const SOURCES = { cluster: "the cluster", file: "this node's file", both: "both; the file wins" };

export async function targetList() {
  /** @type {{ targets: any[] }} */
  const { targets } = await json("backups/targets");
  const lines = targets.map((it) => [
    it.label,
    it.error ? `not run: ${it.error}` : it.every,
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
    if (error) return notice("bad", `Target ${label} has failed`, sentence(error));
    const text = result === "taken" ? `Stored ${copy}.` : `Nothing has changed since ${copy}.`;
    return notice("good", `Target ${label} is up to date`, text);
  });
}
