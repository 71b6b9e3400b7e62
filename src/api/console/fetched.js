// Restores or downloads a backup, a pin or a point in time that is stored at a target.
//
// The leader first fetches and checks it. The ticket in its response then selects that database.

import { address, aimed, attempt, explain, Failure, json, session, succeeded } from "./api.js";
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
import { forTimeline, instant, moment, OFFER, sentence, withLocalTimes } from "./format.js";
import { backUpNow } from "./scheduled.js";
import { undoControl, undoOutlook } from "./undo.js";

/**
 * @typedef {object} Choice
 * @property {string} title
 * @property {{ label: string, timeline?: string, [field: string]: unknown }} selection The body of
 *   /backups/fetch, without a key.
 * @property {(string | false)[]} warnings
 *
 * @typedef {(fetched: any, choice: Choice) => Promise<import("./dom.js").Child[]>} Next
 * @typedef {{ restore: (choice: Choice) => unknown, download: (choice: Choice) => unknown }} Picker
 */

/** The status with which the leader asks for a secret key. */
const LOCKED = 423;

const BUSY = "Wait until the restore has ended.";

const CLAIMS_ALL = "This cluster then replaces that one at the targets.";

const CLAIMS_PART = `A restore from the targets still prefers that cluster's later writes, until you
  run: quorlite backups claim`;

const OUTDATED = "The archive has later writes, which this data lacks.";

/** @type {(reason: Failure, send: (identity: string) => unknown) => HTMLElement[]} */
function keyRequest({ message }, send) {
  if (!isSecureContext) {
    const remedy = `The console sends a secret key only over HTTPS or to localhost. Open it that way,
      or use the client with --identity, as described by: quorlite help restore`;
    return [notice("bad", "It needs a secret key", message, remedy)];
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

/**
 * The notes are for the time after the restore, whose users may require a login.
 * @type {(fetched: any) => string[]}
 */
function notesOf({ notes, needs_login }) {
  const user = session.user ?? (needs_login ? "ADMIN" : null);
  return notes.map((/** @type {string} */ text) => sentence(aimed(text, address(""), user)));
}

/**
 * Shows why the leader has refused a choice, with a button for each state that it suggests instead.
 * @type {(title: string, error: Error, choice: Choice, open: (other: Choice) => unknown) => import("./dom.js").Child[]}
 */
function refused(title, { message }, { selection: { label, timeline }, warnings }, open) {
  const offers = [...message.matchAll(/with before=(\d+)/g)].map(([, next]) => {
    const [title, before] = [`The state after entry ${Number(next) - 1}`, Number(next)];
    return button(title, () => open({ title, selection: { label, timeline, before }, warnings }));
  });
  const reason = forTimeline(message.replace(OFFER, ""));
  return [explain(title, reason), offers.length > 0 && row(...offers)];
}

/** @type {(fetched: any) => string} */
const ofTime = ({ unix_ms }) => (unix_ms ? ` of ${instant(unix_ms)}` : "");

/** @type {(fetched: any, choice: Choice) => (string | false)[]} */
const warningsOf = ({ outdated }, { warnings }) => [...warnings, outdated && OUTDATED];

/** @type {(fetched: any, choice: Choice, onDone: (canUndo: boolean) => void, place: HTMLElement) => Promise<void>} */
async function load(fetched, choice, onDone, place) {
  const { name, ticket, tag, foreign, outdated, settings } = fetched;
  const undo = await undoOutlook();
  const texts = [
    `The data${ofTime(fetched)} (${totals(fetched)}) replaces the whole database on every node.`,
    undo.text,
    foreign && `It is another cluster's data. ${outdated ? aimed(CLAIMS_PART) : CLAIMS_ALL}`,
    settings.length > 0 && "The listed users and settings take effect first.",
    ...warningsOf(fetched, choice),
  ];
  const question = stack(...texts.map((text) => text && el("p", {}, text)));
  if (!(await ask(`Restore ${withLocalTimes(name)}?`, question, "Replace the data"))) return;
  await attempt(place, { doing: "Loading the data", failed: "The restore failed" }, async () => {
    const options = { method: "POST", headers: { "If-Match": `"${tag}"` }, writes: true };
    succeeded((await json(`db/archive/restore?fetched=${ticket}`, options)).results);
    onDone(undo.canUndo);
    return [];
  });
}

/** @type {(fetched: any, choice: Choice, restore: () => unknown) => Promise<import("./dom.js").Child[]>} */
async function described(fetched, choice, restore) {
  const { settings, refusal } = fetched;
  const [notes, warnings] = [notesOf(fetched), warningsOf(fetched, choice)];
  const about = `The data${ofTime(fetched)}: ${totals(fetched)}.`;
  return [
    notice("good", "It is intact, and is not restored yet", about),
    warnings.some(Boolean) && notice("warn", "Before you restore it", ...warnings),
    settings.length > 0 && notice("neutral", "Users and settings that come back", ...settings),
    notes.length > 0 && notice("neutral", "What does not come back", ...notes),
    ...(await comparison(fetched, "Rows then")),
    refusal
      ? notice("bad", "It cannot be restored here", sentence(aimed(refusal)))
      : row(button("Restore this data", restore, "danger")),
  ];
}

/** @type {Next} */
const save = async ({ ticket, unix_ms, pages, page_bytes }) => {
  const name = backupName(unix_ms || Date.now(), "db");
  return [
    handOver(`db/backup?fetched=${ticket}`, name, pages * page_bytes),
    el("small", {}, "It is a checked SQLite file, without compression or encryption."),
  ];
};

/**
 * `onNewUsers` replaces `onChange` after a restore whose users may require another login.
 * @type {(onChange: () => void, onNewUsers: () => void) => Picker & { element: HTMLElement }}
 */
export function fetchedView(onChange, onNewUsers) {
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
            : refused(`${words.failed}. Nothing was changed`, error, choice, (other) =>
                open(other, next, identity),
              ),
      ),
    );
  };
  /** @type {Next} */
  const preview = async (fetched, choice) => {
    const { name, foreign, settings } = fetched;
    /** @param {boolean} canUndo */
    const done = (canUndo) => {
      const loaded = `The cluster loaded it on ${moment(Date.now())}.`;
      fill(
        element,
        notice("good", `Restored ${withLocalTimes(name)}`, loaded, ...notesOf(fetched)),
      );
      if (settings.length > 0) {
        element.append(row(button("Reload the page", () => location.reload(), "primary")));
        return onNewUsers();
      }
      if (canUndo && !undo.hasChildNodes()) fill(undo, undoControl(onChange));
      if (!foreign) return onChange();
      // A recovery is complete once the targets have a backup of this cluster.
      const words = { doing: "Waiting for a backup", failed: "No backup is confirmed" };
      attempt(element.appendChild(stack()), words, backUpNow).then(onChange);
    };
    const result = stack();
    const restore = async () => {
      element.classList.add("running");
      await load(fetched, choice, done, result);
      element.classList.remove("running");
    };
    return [...(await described(fetched, choice, restore)), result];
  };
  return {
    element: stack(element, undo),
    restore: (choice) => open(choice, preview),
    download: (choice) => open(choice, save),
  };
}
