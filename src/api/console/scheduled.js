// Lists the scheduled backups at each target, as the leader knows them.

import { json } from "./api.js";
import { badge, card, el, empty, notice, row, table } from "./dom.js";
import { bytes, moment, number, sentence } from "./format.js";
import { backupState, ofLeader } from "./health.js";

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
  const leader = ofLeader(await json("overview"));
  if (!leader) {
    const why = "Only a leader of release 0.3.0 or later has it. See the view Status.";
    return [notice("warn", "The list is unknown", why)];
  }
  /** @type {any[]} */
  const targets = leader.backups ?? [];
  if (targets.length === 0)
    return [empty("The leader takes no backups", "The flag -auto-backup turns them on.")];
  return targets.map((target) => {
    const { label, copies, kept, before_takeover } = target;
    const { tone, state, detail, trouble } = backupState(target, leader.time);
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
      trouble && notice(tone, sentence(trouble)),
      copies.length > 0 && table(title, heads, el("tbody", {}, ...copies.map(line))),
      copies.length < kept + before_takeover &&
        el("small", {}, `These are the newest ${copies.length}.`),
      before_takeover > 0 &&
        el("small", {}, "Copies from before the takeover stay until you delete them."),
    );
  });
}
