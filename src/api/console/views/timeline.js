// The timeline view: lists the changes in the undo log and the archive, shows the data at any point
// in time, and restores the database to that point.

import { aimed, attempt, explain, json, may, run, succeeded } from "../api.js";
import { isTable } from "../catalog.js";
import { comparison, totals } from "../comparison.js";
import {
  ask,
  badge,
  button,
  card,
  el,
  empty,
  fill,
  folded,
  heading,
  notice,
  outcomePlace,
  row,
  stack,
  waiting,
} from "../dom.js";
import { editor } from "../editor.js";
import {
  clock,
  count,
  day,
  forTimeline,
  moment,
  OFFER,
  sentence,
  shorten,
  withLocalTimes,
} from "../format.js";
import { revertView } from "../revert.js";
import { coloured, quote, unquote, verb, wordsOf } from "../sql.js";
import { undoControl } from "../undo.js";

/**
 * @typedef {{ entry: number, unix_ms: number }} Point
 * @typedef {{ sql: string, parameters: string, user?: string, rows: number | null }} Statement
 * @typedef {Point & Statement & { failed: boolean, rolled_back?: boolean, unchanged?: boolean, cut?: boolean, origin?: string }} Change
 * @typedef {{ why: string } | null} Locked
 * @typedef {{ changes: Change[], summaries: Record<number, string> }} Listing
 * @typedef {Listing & { next: number | null, gaps: string[], oldest: Point | null, last_load?: number, locked?: Locked }} Page
 * @typedef {Point & import("../comparison.js").Description & { tag: string }} State
 * @typedef {(query: string, title: string, sql?: string) => Promise<void>} Open
 * @typedef {{ elements: HTMLElement[], refresh: () => unknown }} Detail
 */

/** Statements of an entry, and characters of a statement, that are shown before a click. */
const STATEMENTS_MAX = 3;
const SQL_MAX = 300;

/** How often the page polls for a state that is not in the archive yet. */
const ASK_EVERY_MS = 2000;

const AFTER_RESTORE = `To reverse it, choose "Data before", and then "Go back to this point". Earlier
  writes cannot be reverted.`;

/** @param {string} text */
const inOwnWords = (text) => aimed(forTimeline(text));

/** @param {Change} change */
function statement({ sql, parameters, rows, failed, rolled_back, unchanged, cut }) {
  const text = parameters === "[]" ? sql : `${sql}  ${parameters}`;
  const showAll = () => ask("Statement", el("pre", {}, coloured(text)));
  let outcome = rows !== null && badge("", count(rows, "row"));
  if (unchanged) outcome = badge("", "changed nothing");
  if (rolled_back) outcome = badge("warn", "rolled back");
  if (failed) outcome = badge("bad", "failed");
  const more = text.length > SQL_MAX && button("Show all", showAll, "plain");
  const rest = cut && el("small", {}, "Only its start is recorded, so every search lists it.");
  return el("pre", {}, coloured(shorten(text, SQL_MAX)), more, " ", outcome, rest);
}

/** @type {(changes: Change[], page: Page, open: Open) => HTMLElement} */
function entryLine(changes, { oldest, summaries, last_load = 0 }, open) {
  const { entry, unix_ms, origin } = changes[0];
  const summary = summaries[entry];
  const users = [...new Set(changes.flatMap((it) => it.user ?? []))].join(", ");
  const about = el("span", "quiet", ` entry ${entry}`, users && ` by ${users}`);
  const kept = changes.filter((it) => !it.failed && !it.rolled_back && !it.unchanged);
  const removes = kept.find((it) => ["DELETE", "DROP"].includes(verb(it.sql)));
  const sql = summary ?? removes?.sql ?? kept.map((it) => it.sql).join("\n");
  const look = button(
    "Data before",
    () => open(`before=${entry}`, `Before entry ${entry}`, sql),
    "plain",
  );
  look.ariaLabel = `Data before entry ${entry}`;
  const revert = button("Revert", () => open(`index=${entry}`, `Revert entry ${entry}`), "plain");
  revert.ariaLabel = `Revert entry ${entry}`;
  const canRevert = may("load") && kept.length > 0 && origin !== "file" && entry > last_load;
  const tools = oldest && entry > oldest.entry ? [look, canRevert && revert] : [];
  const rest = changes.slice(STATEMENTS_MAX);
  const content = stack(
    row(el("p", "grow", el("b", {}, clock(unix_ms)), about), ...tools),
    ...(summary
      ? [el("p", {}, sentence(withLocalTimes(summary)))]
      : changes.slice(0, STATEMENTS_MAX).map(statement)),
    origin === "file" && el("small", {}, AFTER_RESTORE),
    rest.length > 0 && folded([count(rest.length, "more statement")], () => rest.map(statement)),
  );
  return el("li", removes ? "removes" : {}, content);
}

/** @type {(page: Page, open: Open) => HTMLElement[]} */
function days(page, open) {
  return [...Map.groupBy(page.changes, (it) => day(it.unix_ms))].map(([title, ofDay]) => {
    const entries = [...Map.groupBy(ofDay, (it) => it.entry).values()];
    const lines = entries.map((ofEntry) => entryLine(ofEntry.reverse(), page, open));
    return card(el("h2", {}, title), el("ol", "timeline", ...lines));
  });
}

/** @type {(place: HTMLElement, grep: string, index: number, open: Open) => Promise<void>} */
function list(place, grep, index, open) {
  return attempt(
    place,
    { doing: "Reading the changes", failed: "Cannot read the timeline" },
    async () => {
      /** @type {Page} */
      const page = await json(`db/archive?index=${index}&grep=${encodeURIComponent(grep)}`);
      const { changes, next, oldest, locked } = page;
      const gaps = page.gaps.concat(locked?.why ?? []);
      const older = stack();
      if (next) fill(older, row(button("Older changes", () => list(older, grep, next, open))));
      else if (oldest)
        fill(older, el("small", {}, `You can go back as far as ${moment(oldest.unix_ms)}.`));
      const reach = next
        ? `The search went back to entry ${next + 1}.`
        : "The search reached the end.";
      const nothing = grep
        ? empty("No change matches", reach)
        : empty("No changes yet", "Every write will appear here.");
      return [
        gaps.length > 0 &&
          notice("warn", "The list is not complete", ...gaps.map(inOwnWords).map(sentence)),
        changes.length === 0 && nothing,
        ...days(page, open),
        older,
      ];
    },
  );
}

/** @type {(state: State, preview: HTMLElement, onChange: () => void) => HTMLElement} */
function wayBack(state, preview, onChange) {
  if (!may("load")) return el("small", {}, "Going back needs the permission load.");
  const outcome = outcomePlace();
  const load = async () => {
    const options = { method: "POST", headers: { "If-Match": `"${state.tag}"` }, writes: true };
    succeeded((await json(`db/archive/restore?before=${state.entry + 1}`, options)).results);
    const done = outcomePlace(notice("good", `The database is back at entry ${state.entry}`));
    fill(
      preview,
      done,
      undoControl(() => {
        done.remove();
        onChange();
      }),
    );
    onChange();
    return [];
  };
  const goBack = async () => {
    const question = `The state of ${moment(state.unix_ms)} (${totals(state)}) replaces the whole
      database on every node. That discards every later write, in all tables. You can undo it
      until the next restore.`;
    if (!(await ask("Go back to this point?", question, "Replace the data"))) return;
    await attempt(outcome, { doing: "Loading the state", failed: "Cannot go back" }, load);
  };
  return stack(row(button("Go back to this point", goBack, "danger")), outcome);
}

/** @type {(state: State, sql: string, onChange: () => void) => Promise<Detail>} */
async function stateView(state, sql, onChange) {
  const about = el("p", "quiet", `After entry ${state.entry}: ${totals(state)}`);
  const preview = stack();
  const refresh = () =>
    attempt(preview, { doing: "Comparing", failed: "Cannot compare" }, async () => [
      ...(await comparison(state, "Rows then")),
      wayBack(state, preview, onChange),
    ]);
  await refresh();
  const summary = card(
    el("div", {}, el("h2", {}, `The data of ${moment(state.unix_ms)}`), about),
    preview,
  );
  if (!may("query")) return { elements: [summary], refresh };
  const path = `db/archive/query?before=${state.entry + 1}`;
  const headers = { "If-Match": `"${state.tag}"` };
  const past = editor(
    (statements, signal) => run(path, statements, { signal, headers }),
    badge("warn", "past data, read only"),
  );
  const tables = new Map(state.elements.filter(isTable).map((it) => [it.name.toUpperCase(), it]));
  const changed = wordsOf(sql).map((word) => tables.get(unquote(word)));
  const first = changed.find(Boolean) ?? state.elements.find(isTable);
  if (first) past.input.value = `SELECT * FROM ${quote(first.name)} LIMIT 100`;
  return { elements: [summary, el("h2", {}, "Query this point"), past.element], refresh };
}

/**
 * Without an undo log, an entry is listed before it reaches the archive. This waits until it does.
 * @type {(path: string, signal: AbortSignal, sign: HTMLElement) => Promise<any>}
 */
async function readPast(path, signal, sign) {
  for (;;) {
    const state = await json(path, { method: "POST", signal }).catch((error) => {
      if (!error.message.startsWith("The archive ends at") || !sign.isConnected) throw error;
    });
    if (state) return state;
    fill(sign, "Waiting until the leader has sent this entry to the archive");
    await new Promise((resolve) => setTimeout(resolve, ASK_EVERY_MS));
  }
}

/** @type {(error: Error, failed: string, again: () => unknown, open: Open) => HTMLElement[]} */
function unavailable({ message }, failed, again, open) {
  const offers = [...message.matchAll(OFFER)].map(([, next]) => {
    const title = `Data after entry ${Number(next) - 1}`;
    return button(title, () => open(`before=${next}`, title));
  });
  return [
    explain(failed, inOwnWords(message.replace(OFFER, ""))),
    row(...offers, button("Try again", again)),
  ];
}

/**
 * Replaces the list with a historical state or a revert preview. "Back" returns to the list.
 * @type {(overview: HTMLElement, reload: () => void) => { element: HTMLElement, open: Open, onShow: () => void }}
 */
function detailView(overview, reload) {
  const element = stack();
  /** Replaces what may have become outdated while another view was shown. */
  let refresh = () => {};
  const onChange = () => {
    refresh = () => history.back();
    reload();
  };
  const onShow = () => {
    // The user has not yet seen the outcome of an action that went on in the background.
    if (overview.hidden && !element.querySelector(".outcome:not(:empty)")) refresh();
  };
  let stopper = new AbortController();
  let opener = document.activeElement;
  /** Identifies the browser history entry that shows the state. */
  let step = 0;
  addEventListener("popstate", () => {
    if (location.hash !== "#timeline" && location.hash !== "") return;
    // An open state survives switching to another view.
    if (!element.isConnected && overview.hidden && history.state !== step)
      history.pushState(step, "");
    overview.hidden = history.state === step;
    element.hidden = !overview.hidden;
    if (overview.hidden) return;
    stopper.abort();
    if (opener instanceof HTMLElement) opener.focus();
  });
  /** @type {Open} */
  const open = async (query, title, sql = "") => {
    if (!overview.hidden) {
      [opener, step] = [document.activeElement, Date.now()];
      history.pushState(step, "");
    }
    stopper = new AbortController();
    const sign = waiting("Reading the earlier state");
    const content = stack(sign);
    const back = button("All changes", () => history.back());
    [overview.hidden, element.hidden] = [true, false];
    fill(element, heading(title, back), content);
    back.focus();
    const reverts = query.startsWith("index=");
    const path = `db/archive/${reverts ? "preview" : "state"}?${query}`;
    const failed = reverts ? "Cannot revert this entry" : "Cannot show this point";
    /** @param {string} parameters */
    const choose = (parameters) => open(`${query}&${parameters}`, title, sql);
    const again = () => open(query, title, sql);
    refresh = again;
    const shown = await readPast(path, stopper.signal, sign)
      .then((past) =>
        reverts
          ? { elements: [revertView(past, query, onChange, choose)], refresh: again }
          : stateView(past, sql, onChange),
      )
      .catch((error) => ({ elements: unavailable(error, failed, again, open), refresh: again }));
    if (refresh === again) refresh = shown.refresh;
    fill(content, ...shown.elements);
  };
  return { element, open, onShow };
}

/** @type {(action: () => unknown, label: string, field: HTMLElement) => HTMLElement} */
function form(action, label, field) {
  const element = el("form", "inline", field, el("button", {}, label));
  element.onsubmit = (event) => {
    event.preventDefault();
    action();
  };
  return element;
}

/** @returns {import("../main.js").View} */
export function timelineView() {
  const changes = stack();
  const overview = stack();
  const detail = detailView(overview, () => reload());
  const { open } = detail;
  const search = el("input", {
    type: "search",
    ariaLabel: "Search",
    placeholder: "SQL, value or user",
  });
  const time = el("input", {
    type: "datetime-local",
    step: "1",
    required: true,
    ariaLabel: "Local time",
  });
  time.valueAsNumber = (Math.floor(Date.now() / 60_000) - new Date().getTimezoneOffset()) * 60_000;
  const reload = () => list(changes, search.value.trim(), 0, open);
  const jump = () => open(`at=${new Date(time.value).toISOString()}`, `At ${moment(time.value)}`);
  const tools = row(form(reload, "Search", search), form(jump, "Data then", time));
  fill(overview, heading("Timeline", button("Refresh", reload)), tools, changes);
  const onShow = () => {
    reload();
    detail.onShow();
  };
  return { element: stack(overview, detail.element), onShow };
}
