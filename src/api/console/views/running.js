// Lists the running work of all members, with a button to kill each item.

import { attempt, explain, json, may } from "../api.js";
import {
  ask,
  badge,
  button,
  card,
  el,
  empty,
  fill,
  heading,
  notice,
  outcomePlace,
  releaseOf,
  row,
  stack,
} from "../dom.js";
import { clock, duration, sentence } from "../format.js";
import { coloured } from "../sql.js";

/**
 * @typedef {object} Work
 * @property {string} id
 * @property {string} node
 * @property {string | null} user
 * @property {number} age_ms
 * @property {string} kind
 * @property {string} state
 * @property {boolean} blocks_writes
 * @property {string} sql
 * @property {string} detail
 */

const REFRESH_MS = 2000;
/** The request timeout, so that a hung node cannot leave a stale list on display. */
const SILENCE_MS = 15_000;

/** @param {Work} work */
const subject = (work) => el("pre", {}, work.sql ? coloured(work.sql) : work.detail);

/** @type {(work: Work, end: () => unknown) => HTMLElement} */
function workCard(work, end) {
  const who = work.user ? ` of ${work.user}` : "";
  const facts = `${work.kind}${who} on node ${work.node}, for ${duration(work.age_ms / 1000)}`;
  const title = row(
    el("b", {}, work.id),
    badge("", work.state),
    work.blocks_writes && badge("warn", "blocks writes"),
    el("span", "quiet grow", facts),
    Object.assign(button("Kill", end, "danger"), {
      id: `end-${work.id}`,
      ariaLabel: `Kill ${work.id}`,
    }),
  );
  return card(stack(title, subject(work)));
}

/** @returns {import("../main.js").View} */
export function runningView() {
  const [outcome, warnings, list] = [outcomePlace(), stack(), stack()];
  const released = releaseOf(list);
  /** @param {Work} work */
  const end = async (work) => {
    const text = el("p", {}, "Its changes are rolled back, and its client gets an error.");
    if (!(await ask(`Kill this ${work.kind}?`, stack(subject(work), text), "Kill it"))) return;
    await attempt(outcome, { doing: "Killing it", failed: "The request failed" }, async () => {
      await json(`kill?id=${work.id}`, { method: "POST" });
      return [notice("good", `The ${work.kind} ${work.id} was killed at ${clock(Date.now())}`)];
    });
    refresh.click();
  };
  const read = async () => {
    /** @type {{ work: Work[], unknown: Record<string, string> }} */
    const { work, unknown } = await json("ps", { signal: AbortSignal.timeout(SILENCE_MS) });
    await released();
    const focused = list.querySelector("button:focus")?.id;
    const hint = "Statements, transactions, backups and restores appear here.";
    const cards = work.map((it) => workCard(it, () => end(it)));
    fill(list, cards.length === 0 && empty("Nothing is running", hint), ...cards);
    if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
    return Object.entries(unknown).map(([node, why]) =>
      notice("warn", `The work of node ${node} is missing`, sentence(why)),
    );
  };
  const refresh = button("Refresh", async () => {
    const said = await read().catch((error) => [explain("The list is not current", error)]);
    await released();
    // A screen reader would repeat the same sentence at every refresh.
    if (said.map((it) => it.textContent).join("") !== warnings.textContent) fill(warnings, ...said);
  });
  const limit = !may("kill") && badge("", "only your own");
  const element = stack(heading("Running", limit, refresh), outcome, warnings, list);
  setInterval(() => {
    if (element.isConnected && !document.hidden) refresh.click();
  }, REFRESH_MS);
  return { element, onShow: () => refresh.click() };
}
