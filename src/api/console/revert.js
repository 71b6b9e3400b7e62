// Reverts one entry of the timeline, and keeps all later writes.

import { attempt, call, explain, json } from "./api.js";
import {
  ask,
  badge,
  button,
  card,
  el,
  fill,
  notice,
  outcomePlace,
  row,
  stack,
  table,
} from "./dom.js";
import { save } from "./download.js";
import { forTimeline, number, sentence } from "./format.js";

/**
 * @typedef {{ added: number, removed: number, changed: number }} Rows
 * @typedef {{ type: string, name: string, change: string, rows: Rows | null }} Change
 * @typedef {{ shared: boolean, requests: string[], changes: Change[], pragmas: string[] }} Effect
 * @typedef {{ request: number | null, numbers: (number | null)[] }} Part
 * @typedef {keyof typeof RESOLUTIONS} Resolution
 * @typedef {{ doubtful_statements: string[] | null, doubts: object | null }} Later
 * @typedef {{ refusal: string | null, remedies: Resolution[][], can_revert_part: boolean }} Refusal
 * @typedef {{ table: string, old: number, new: number }} NewId
 * @typedef {Effect & Part & Later & Refusal & { entry: number, tag: string, shown: string, new_ids: NewId[] | null }} Preview
 */

const KINDS = /** @type {const} */ (["added", "removed", "changed"]);

/** The parameters that resolve conflicts, each with its name on a button and its effect. */
const RESOLUTIONS = {
  new_ids: { label: "new ids", effect: "Newer rows that took a deleted id get other ids." },
  keep_later: { label: "later values", effect: "Where later writes conflict, their values stay." },
  overwrite: { label: "old values", effect: "Where later writes conflict, they are overwritten." },
  assume_unaffected: {
    label: "the listed risks",
    effect: "You check the listed statements, keys and columns yourself.",
  },
};

const STAY =
  "Conflicting rows are left unchanged. You get an SQLite file of them, with the later statements to check.";

/** Lines that a notice lists. They fit on a screen. */
const LISTED_MAX = 20;

/** @type {(title: string, all: string[]) => HTMLElement | false} */
function listed(title, all) {
  const more = all.length > LISTED_MAX ? [`and ${number(all.length - LISTED_MAX)} more`] : [];
  return all.length > 0 && notice("warn", title, ...all.slice(0, LISTED_MAX), ...more);
}

/**
 * Returns the reason of a refusal with its indented conflicts. The rest is about statements and
 * parameters, for which the page has its own list and buttons.
 * @param {string} refusal
 */
const reasons = (refusal) => sentence(forTimeline(refusal.replace(/\n\S.*/s, ""))).split("\n");

/** @param {Resolution[]} resolutions */
const effects = (resolutions) => resolutions.map((it) => RESOLUTIONS[it].effect);

/** @param {NewId} id */
const pair = (id) => `${id.table}: ${id.old} becomes ${id.new}`;

/** @param {Change} change */
function line({ type, name, change, rows }) {
  const kind = type !== "table" && el("span", "quiet", `${type} `);
  const mark = change !== "changed" && badge(change === "added" ? "good" : "warn", change);
  const counts = KINDS.map((it) => (rows?.[it] ? el("p", {}, `${number(rows[it])} ${it}`) : null));
  return el("tr", {}, el("td", {}, kind, name, " ", mark), el("td", "number", ...counts));
}

/**
 * `onDone` gets the outcome of a revert that has changed the data.
 * @type {(preview: Preview, chosen: Resolution[], onDone: (outcome: HTMLElement) => void, again: () => unknown) => HTMLElement}
 */
function control({ entry, tag, shown, shared, request, doubts }, chosen, onDone, again) {
  const part = request ? `request ${request} of ` : "";
  const outcome = outcomePlace();
  const later =
    [...effects(chosen), ...(doubts ? [STAY] : [])].join(" ") || "All later writes are kept.";
  const send = async () => {
    const options = { method: "POST", headers: { "If-Match": `"${tag}"` }, writes: true };
    const which = shared ? "&force" : request ? `&request=${request}` : "";
    const path = [`db/archive/revert?index=${entry}${which}`, ...chosen].join("&");
    if (doubts) {
      const file = await (await call(`${path}&conflicts`, options)).blob();
      onDone(outcome);
      const keep = () => save(file, `conflicts-${entry}.db`);
      return [
        notice("warn", "Each conflict-free row is reverted, and conflicts remain", later),
        keep(),
        row(button("Save the file again", keep)),
      ];
    }
    const done = await json(`${path}&shown=${shown}`, options);
    onDone(outcome);
    const what = request ? `Request ${request} of entry ${entry}` : `Entry ${entry}`;
    return [notice("good", `${what} is reverted`, later, ...(done.new_ids ?? []).map(pair))];
  };
  const failed = "Cannot revert";
  /** @param {Error} error The same request would fail again if the preview is outdated. */
  const onError = (error) => {
    error.message = forTimeline(error.message.split("\n")[0]);
    return [explain(failed, error), row(button("Preview again", again))];
  };
  const revert = async () => {
    const question = `This reverts ${shared ? "all requests of " : part}entry ${entry} on every
      node. ${later} The revert becomes an entry of its own, which you can revert too.`;
    if (!(await ask(`Revert ${part}entry ${entry}?`, question, "Revert now"))) return;
    await attempt(outcome, { doing: "Reverting the entry", failed }, () => send().catch(onError));
  };
  const label = shared ? "Revert the whole entry" : `Revert this ${request ? "request" : "entry"}`;
  const caption = doubts ? "Revert conflict-free rows" : label;
  return stack(row(button(caption, revert, "danger")), outcome);
}

/**
 * `query` has the parameters of the preview, and `choose` shows it again with more of them.
 * @type {(preview: Preview, query: string, onChange: () => void, choose: (parameters: string) => void) => HTMLElement}
 */
export function revertView(preview, query, onChange, choose) {
  const chosen = /** @type {Resolution[]} */ (query.split("&").filter((it) => it in RESOLUTIONS));
  /** @param {Resolution[]} remedy */
  const offer = (remedy) => {
    const label = `Preview with ${remedy.map((it) => RESOLUTIONS[it].label).join(" and ")}`;
    return stack(
      el("p", {}, effects(remedy).join(" ")),
      row(button(label, () => choose(remedy.join("&")))),
    );
  };
  /** @param {number | null | undefined} request */
  const only = (request) =>
    shared && request
      ? row(button(`Only request ${request}`, () => choose(`request=${request}`)))
      : null;
  const { shared, numbers, requests, changes, pragmas, refusal, remedies } = preview;
  const hasButton = !refusal || preview.can_revert_part;
  const heads = [el("th", {}, "What the revert changes"), el("th", "number", "Rows")];
  /** @param {HTMLElement} outcome The preview and its buttons describe a state that is gone. */
  const onDone = (outcome) => {
    fill(element, outcome);
    onChange();
  };
  const element = card(
    shared && notice("warn", "Several requests share this entry", "Revert one, or all."),
    ...requests.flatMap((text, at) => [el("pre", {}, text), only(numbers[at])]),
    changes.length > 0 &&
      table("Changes", heads, el("tbody", {}, ...changes.map(line)), "comparison"),
    listed("Newer rows get other ids", (preview.new_ids ?? []).map(pair)),
    ...pragmas.map((name) => el("p", {}, `${name} gets its earlier value.`)),
    refusal &&
      (hasButton || remedies.length > 0
        ? notice("warn", "Later writes conflict", ...reasons(refusal))
        : notice("bad", "This entry cannot be reverted", ...reasons(refusal))),
    listed("These later statements may depend on the entry", preview.doubtful_statements ?? []),
    ...remedies.map(offer),
    hasButton && control(preview, chosen, onDone, () => choose("")),
  );
  return element;
}
