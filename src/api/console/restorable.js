// Lists what the files at each target can restore, as `quorlite backups` does.

import { json } from "./api.js";
import { badge, card, el, notice, row, table } from "./dom.js";
import { bytes, moment, number, sentence } from "./format.js";
import { ofLeader } from "./health.js";

/** @type {Record<string, import("./dom.js").Tone>} */
const TONES = { newest: "good", diverged: "warn", verified: "good", broken: "bad", missing: "bad" };

/** @param {string} word */
const mark = (word) => badge(TONES[word] ?? "", word);

/** @param {any} history */
function describe({ name, rank, log, copies }) {
  /** @type {(value: any, format: (value: any) => string) => string} */
  const known = (value, format) => (value === null ? "unknown" : format(value));
  /** @param {any} copy */
  const line = (copy) =>
    el(
      "tr",
      {},
      el("td", {}, known(copy.taken_at, moment)),
      el("td", {}, copy.name),
      el("td", "number", known(copy.stored_bytes, bytes)),
      el("td", "number", known(copy.rows, number)),
      el("td", {}, mark(copy.health)),
    );
  /** @param {any} span */
  const covered = ({ from, to }) =>
    el("p", {}, `Any point in time from ${moment(from)} to ${moment(to)}`);
  const heads = ["Taken", "File", "Size", "Rows", "Health"].map((head) =>
    el("th", ["Size", "Rows"].includes(head) ? "number" : "", head),
  );
  return [
    row(el("strong", {}, `Timeline ${name}`), mark(rank === "rival" ? "diverged" : rank)),
    ...log.map(covered),
    copies.length > 0 && table(`Timeline ${name}`, heads, el("tbody", {}, ...copies.map(line))),
  ];
}

/** @returns {Promise<HTMLElement[]>} */
export async function restorable() {
  if (!ofLeader(await json("overview"))?.backups) return [];
  const { targets, has_rivals } = await json("backups");
  /** @param {any} target */
  const one = ({ place, error, histories }) =>
    card(
      el("h3", {}, place),
      error && notice("bad", sentence(error)),
      !error && histories.length === 0 && el("p", "quiet", "Nothing is there."),
      ...histories.flatMap(describe),
    );
  const why = "None descends from the others, so a restore of the newest state asks for one.";
  const warnings = has_rivals ? [notice("warn", "Timelines have diverged", why)] : [];
  return [el("h2", {}, "What can be restored"), ...warnings, ...targets.map(one)];
}
