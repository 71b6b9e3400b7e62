// Restores or downloads a backup, a pin or a point in time that is stored at a target.
//
// The leader first fetches and checks it. The ticket in its response then selects that database.

import { aimed, attempt, explain, Failure, json, succeeded } from "./api.js";
import { comparison, totals } from "./comparison.js";
import {
  ask,
  button,
  card,
  clearOutcomes,
  el,
  fill,
  focus,
  notice,
  outcomePlace,
  row,
  stack,
  toast,
} from "./dom.js";
import { backupName, handOver } from "./download.js";
import { moment, sentence } from "./format.js";
import { undoControl } from "./undo.js";

/**
 * @typedef {object} Choice
 * @property {string} title
 * @property {object} selection The body of /backups/fetch, without a key.
 * @property {(string | false)[]} warnings
 *
 * @typedef {(fetched: any, choice: Choice) => Promise<import("./dom.js").Child[]>} Next
 * @typedef {{ restore: (choice: Choice) => unknown, download: (choice: Choice) => unknown }} Picker
 */

/** The status with which the leader asks for a secret key. */
const LOCKED = 423;

const BUSY = "Wait until the restore has ended.";

/** @type {(reason: Failure, send: (identity: string) => unknown) => HTMLElement[]} */
function keyRequest({ message }, send) {
  if (!isSecureContext) {
    const remedy = `The console sends a secret key only over HTTPS or to localhost. Open it that way,
      or run: quorlite restore --identity KEY_FILE`;
    return [notice("bad", "It needs a secret key", message, aimed(remedy))];
  }
  const input = el("input", { type: "file", className: "grow" });
  input.onchange = async () => input.files?.[0] && send(await input.files[0].text());
  const use = "The leader uses it for this one request, and neither stores nor logs it.";
  return [
    notice("warn", "It needs a secret key", message),
    el("label", "row", "Key file", input),
    el("small", {}, `Choose the file that quorlite keygen wrote. ${use}`),
  ];
}

/** @param {string} text */
const advice = (text) => sentence(aimed(text));

/** @type {(fetched: any) => string} */
const ofTime = ({ unix_ms }) => (unix_ms ? ` of ${moment(unix_ms)}` : "");

/** @type {(fetched: any, choice: Choice, onDone: () => void, place: HTMLElement) => Promise<void>} */
async function load(fetched, { warnings }, onDone, place) {
  const { name, ticket, tag, foreign, settings } = fetched;
  const texts = [
    `The data${ofTime(fetched)} (${totals(fetched)}) replaces the whole database on every node.
      You can undo that until the next restore.`,
    foreign && "It is another cluster's data. This cluster then replaces that one at the targets.",
    settings.length > 0 && "The listed users and settings take effect first. Undo keeps them.",
    ...warnings,
  ];
  const question = stack(...texts.map((text) => text && el("p", {}, text)));
  if (!(await ask(`Restore ${name}?`, question, "Replace the data"))) return;
  await attempt(place, { doing: "Loading the data", failed: "The restore failed" }, async () => {
    const options = { method: "POST", headers: { "If-Match": `"${tag}"` }, writes: true };
    succeeded((await json(`db/archive/restore?fetched=${ticket}`, options)).results);
    onDone();
    return [];
  });
}

/** @type {Next} */
const save = async ({ ticket, unix_ms, pages, page_bytes }) => {
  const name = backupName(unix_ms || Date.now(), "db");
  return [
    handOver(`db/backup?fetched=${ticket}`, name, pages * page_bytes),
    el("small", {}, "It is a checked SQLite file, without compression or encryption."),
  ];
};

/** @type {(onChange: () => void) => Picker & { element: HTMLElement }} */
export function fetchedView(onChange) {
  const [element, undo] = [outcomePlace(), stack()];
  let stopper = new AbortController();
  // Nothing may hide the outcome of a restore that still runs.
  const isLoading = () => element.classList.contains("running");
  /** @type {(choice: Choice, next: Next, identity?: string) => Promise<void>} */
  const open = async (choice, next, identity) => {
    if (isLoading()) return toast(BUSY);
    stopper.abort();
    stopper = new AbortController();
    const content = stack();
    const close = button("Close", () => {
      if (isLoading()) return toast(BUSY);
      stopper.abort();
      fill(element);
    });
    clearOutcomes();
    fill(element, card(row(el("h3", "grow", choice.title), close), content));
    focus(element);
    element.scrollIntoView({ block: "center" });
    const body = JSON.stringify({ ...choice.selection, identity });
    const options = { method: "POST", body, signal: stopper.signal };
    const words = { doing: "The leader fetches and checks it", failed: "Cannot use it" };
    return attempt(content, words, () =>
      json("backups/fetch", options).then(
        (fetched) => next(fetched, choice),
        (error) =>
          error instanceof Failure && error.status === LOCKED
            ? keyRequest(error, (key) => open(choice, next, key))
            : [explain(`${words.failed}. Nothing was changed`, error)],
      ),
    );
  };
  /** @type {Next} */
  const preview = async (fetched, choice) => {
    const { name, settings, notes, refusal } = fetched;
    const done = () => {
      const loaded = `The cluster loaded it on ${moment(Date.now())}.`;
      fill(element, notice("good", `Restored ${name}`, loaded, ...notes.map(advice)));
      // The restored users may require another login.
      if (settings.length > 0)
        return element.append(row(button("Reload the page", () => location.reload(), "primary")));
      if (!undo.hasChildNodes()) fill(undo, undoControl(onChange));
      onChange();
    };
    const result = stack();
    const restore = async () => {
      element.classList.add("running");
      await load(fetched, choice, done, result);
      element.classList.remove("running");
    };
    return [
      notice(
        "good",
        "It is intact, and is not restored yet",
        `The data${ofTime(fetched)}: ${totals(fetched)}.`,
      ),
      choice.warnings.some(Boolean) && notice("warn", "Before you restore it", ...choice.warnings),
      settings.length > 0 && notice("neutral", "Users and settings that come back", ...settings),
      notes.length > 0 && notice("neutral", "What does not come back", ...notes.map(advice)),
      ...(await comparison(fetched, "Rows then")),
      refusal
        ? notice("bad", "It cannot be restored here", advice(refusal))
        : row(button("Restore this data", restore, "danger")),
      result,
    ];
  };
  return {
    element: stack(element, undo),
    restore: (choice) => open(choice, preview),
    download: (choice) => open(choice, save),
  };
}
