// Reverts one entry of the timeline, and keeps all later writes.

import { attempt, call, json } from "./api.js";
import { ask, badge, button, card, el, fill, notice, row, stack, table } from "./dom.js";
import { save } from "./download.js";
import { number, sentence } from "./format.js";

/**
 * @typedef {{ added: number, removed: number, changed: number }} Rows
 * @typedef {{ type: string, name: string, change: string, rows: Rows | null }} Change
 * @typedef {{ shared: boolean, requests: string[], changes: Change[], pragmas: string[] }} Effect
 * @typedef {{ request: number | null, numbers: (number | null)[] }} Part
 * @typedef {{ kept_statements?: string[], doubtful_statements?: string[], doubts?: object | null }} Later
 * @typedef {{ table: string, old: number, new: number }} NewId
 * @typedef {Effect & Part & Later & { entry: number, tag: string, shown?: string, refusal: string | null, new_ids?: NewId[], can_renumber?: boolean, can_revert_part?: boolean }} Preview
 */

const KINDS = /** @type {const} */ (["added", "removed", "changed"]);

const STAY =
  "Conflicting rows are left unchanged. You get an SQLite file of them, with the later statements that may need repeating.";

/** Lines that a notice lists. They fit on a screen. */
const LISTED_MAX = 20;

/** @type {(title: string, all?: string[]) => HTMLElement | false} */
function listed(title, all = []) {
  const more = all.length > LISTED_MAX ? [`and ${number(all.length - LISTED_MAX)} more`] : [];
  return all.length > 0 && notice("warn", title, ...all.slice(0, LISTED_MAX), ...more);
}

/**
 * Removes the lines about options, which the buttons replace. The last line is the advice.
 * @param {string} refusal
 * @param {boolean} hasButton
 */
const withoutOptions = (refusal, hasButton) =>
  refusal
    .split("\n")
    .slice(0, hasButton ? -1 : undefined)
    .filter((line) => !line.startsWith("If you know more"));

/** @param {NewId} id */
const pair = (id) => `${id.table}: ${id.old} becomes ${id.new}`;

/** @param {Change} change */
function line({ type, name, change, rows }) {
  const kind = type !== "table" && el("span", "quiet", `${type} `);
  const mark = change !== "changed" && badge(change === "added" ? "good" : "warn", change);
  const counts = KINDS.map((it) => (rows?.[it] ? el("p", {}, `${number(rows[it])} ${it}`) : null));
  return el("tr", {}, el("td", {}, kind, name, " ", mark), el("td", "number", ...counts));
}

/** @type {(preview: Preview, onChange: () => void) => HTMLElement} */
function control({ entry, tag, shown, shared, request, doubts, new_ids }, onChange) {
  const part = request ? `request ${request} of ` : "";
  const [element, outcome] = [stack(), stack()];
  const later = doubts ? STAY : "All later writes are kept.";
  const send = async () => {
    const options = { method: "POST", headers: { "If-Match": `"${tag}"` }, writes: true };
    const which = shared ? "&force" : request ? `&request=${request}` : "";
    const ids = new_ids?.length ? "&new_ids" : "";
    const path = `db/archive/revert?index=${entry}${which}${ids}`;
    if (doubts) {
      const file = await (await call(`${path}&conflicts`, options)).blob();
      const keep = () => fill(outcome, save(file, `conflicts-${entry}.db`));
      fill(
        element,
        notice("good", "Each conflict-free row is reverted", STAY),
        row(button("Save the file again", keep)),
        outcome,
      );
      keep();
      onChange();
      return [];
    }
    const done = await json(shown ? `${path}&shown=${shown}` : path, options);
    const what = request ? `Request ${request} of entry ${entry}` : `Entry ${entry}`;
    fill(element, notice("good", `${what} is reverted`, later, ...(done.new_ids ?? []).map(pair)));
    onChange();
    return [];
  };
  const revert = async () => {
    const question = `This reverts ${shared ? "all requests of " : part}entry ${entry} on every
      node. ${later} The revert becomes an entry of its own, which you can revert too.`;
    if (!(await ask(`Revert ${part}entry ${entry}?`, question, "Revert now"))) return;
    await attempt(outcome, { doing: "Reverting the entry", failed: "Cannot revert" }, send);
  };
  const label = shared ? "Revert the whole entry" : `Revert this ${request ? "request" : "entry"}`;
  const caption = doubts ? "Revert conflict-free rows" : label;
  fill(element, row(button(caption, revert, "danger")), outcome);
  return element;
}

/**
 * `choose` shows the preview with one more parameter.
 * @type {(preview: Preview, onChange: () => void, choose: (parameter: string) => void) => HTMLElement}
 */
export function revertView(preview, onChange, choose) {
  /** @param {number | null | undefined} request */
  const only = (request) =>
    shared && request
      ? row(button(`Only request ${request}`, () => choose(`request=${request}`)))
      : null;
  const { shared, numbers, requests, changes, pragmas, refusal } = preview;
  const hasButton = !refusal || preview.can_revert_part !== false;
  const heads = [el("th", {}, "What the revert changes"), el("th", "number", "Rows")];
  return card(
    shared && notice("warn", "Several requests share this entry", "Revert one, or all."),
    ...requests.flatMap((text, at) => [el("pre", {}, text), only(numbers[at])]),
    changes.length > 0 &&
      table("Changes", heads, el("tbody", {}, ...changes.map(line)), "comparison"),
    listed("Newer rows get other ids", preview.new_ids?.map(pair)),
    ...pragmas.map((name) => el("p", {}, `${name} gets its earlier value.`)),
    listed("Values that these later statements set again stay", preview.kept_statements),
    listed("The revert may undo these later statements", preview.doubtful_statements),
    refusal &&
      preview.doubts &&
      notice("warn", "Later writes conflict", ...withoutOptions(refusal, hasButton)),
    refusal && !preview.doubts
      ? notice("bad", "This entry cannot be reverted", ...sentence(refusal).split("\n"))
      : hasButton && control(preview, onChange),
    preview.can_renumber && row(button("Preview with new ids", () => choose("new_ids"))),
  );
}
