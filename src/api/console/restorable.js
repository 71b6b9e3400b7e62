// Lists what the files at each target can restore, as `quorlite backups` does. The state of each
// file comes only from that list, for which the leader reads the target.

import { aimed, Failure, json, may } from "./api.js";
import { badge, button, card, el, empty, folded, notice, row, stack } from "./dom.js";
import { bytes, count, instant, moment, sentence } from "./format.js";
import { ofLeader, problemLine } from "./health.js";
import { restoreStep, targetStep } from "./recovery.js";

/** @import { Choice, Picker } from "./fetched.js" */

/** @type {Record<string, import("./dom.js").Tone>} */
const TONES = { newest: "good", diverged: "warn", verified: "good", broken: "bad", missing: "bad" };

/** Backups of a timeline that are shown before a click, and that each click adds. */
const SHOWN_MAX = 20;

const NO_LEADER = `The cluster has no leader, and only the leader reads the targets. Start a
  majority of the voters, or read a target yourself: quorlite backups --from URL`;

const ABANDONS = "Timelines have diverged. The writes of the others are not restored.";

/** @param {string} word */
const mark = (word) => badge(TONES[word] ?? "", word);

/** @param {{ health: string }} file */
const isDamaged = ({ health }) => TONES[health] === "bad";

/** @type {(name: string, picker: Picker, choose: () => Choice | false) => HTMLElement} */
function actions(name, picker, choose) {
  /** @type {(verb: string, action: (choice: Choice) => unknown) => HTMLElement} */
  const one = (verb, action) => {
    const run = () => {
      const choice = choose();
      if (choice) action(choice);
    };
    return Object.assign(button(verb, run, "plain"), { ariaLabel: `${verb} ${name}` });
  };
  return row(may("load") && one("Restore", picker.restore), one("Download", picker.download));
}

/** @type {(file: any, choice: Choice, picker: Picker) => HTMLElement} */
function fileLine(file, choice, picker) {
  const { taken_at, stored_bytes, rows, health, encrypted } = file;
  const facts = [
    choice.title,
    stored_bytes !== null && bytes(stored_bytes),
    rows !== null && count(rows, "row"),
  ];
  const time = el("b", {}, taken_at ? moment(taken_at) : "Time unknown");
  const about = el(
    "div",
    "grow",
    row(time, mark(health), encrypted && badge("", "encrypted")),
    el("small", {}, facts.filter(Boolean).join(", ")),
  );
  return el("li", "row", about, !isDamaged(file) && actions(choice.title, picker, () => choice));
}

/** The value of a `datetime-local` field. @param {number} time */
const fieldValue = (time) =>
  new Date(time - new Date(time).getTimezoneOffset() * 60_000).toISOString().slice(0, -1);

/**
 * The leader resolves the typed time, as it does for `quorlite restore --at`.
 * @type {(label: string, span: any, warnings: Choice["warnings"], picker: Picker) => HTMLElement}
 */
function timeChooser(label, { timeline, from, to }, warnings, picker) {
  const lastSecond = new Date(to ?? from).setMilliseconds(0);
  const value = fieldValue(Math.max(Date.parse(from), lastSecond));
  const properties = { type: "datetime-local", step: "0.001", required: true, value };
  const field = el("input", { ...properties, ariaLabel: "Point in time" });
  const choose = () => {
    if (!field.reportValidity()) return false;
    const selection = { label, timeline, at: new Date(field.value).toISOString() };
    return { title: `The point in time ${instant(field.value)}`, selection, warnings };
  };
  return el("div", "inline", field, actions("this point in time", picker, choose));
}

/**
 * The line of the newest state stands for the end of the last period. Only a restore of that state
 * is refused if the period ends before the archive does.
 * @type {(label: string, span: any, isLast: boolean, warnings: Choice["warnings"], picker: Picker) => HTMLElement}
 */
function periodLine(label, span, isLast, warnings, picker) {
  const { timeline, from, to, first_entry, last_entry } = span;
  const times = `Any point in time from ${instant(from)} to ${to ? instant(to) : "an unknown time"}`;
  const entries = el("small", {}, `Entries ${first_entry} to ${last_entry}`);
  const selection = { label, timeline, before: last_entry + 1 };
  const end = { title: `The state after entry ${last_entry}`, selection, warnings };
  const ending = actions(`the end of the period, entry ${last_entry}`, picker, () => end);
  const chooser = folded(["Choose a point in time"], () => [
    timeChooser(label, span, warnings, picker),
    !isLast && row(el("span", "grow", "The end of the period"), ending),
  ]);
  return el("li", {}, el("div", {}, el("b", {}, times)), entries, chooser);
}

/** @type {(label: string, history: any) => Choice} */
function newest(label, { name, rank, has_log, copies }) {
  const warnings = [rank === "rival" && ABANDONS];
  return has_log
    ? { title: "The newest state", selection: { label, timeline: name, at: "latest" }, warnings }
    : { title: copies[0].name, selection: { label, copy: copies[0].name }, warnings };
}

/**
 * A target may have thousands of backups, so older ones appear on request.
 * @type {(files: any[], line: (file: any) => HTMLElement) => HTMLElement[]}
 */
function someLines(files, line) {
  const rest = files.slice(SHOWN_MAX);
  const show = () => more.replaceWith(...someLines(rest, line));
  /** @type {HTMLElement} */
  const more = el("li", {}, button(`Show older backups (${rest.length})`, show, "plain"));
  return [...files.slice(0, SHOWN_MAX).map(line), ...(rest.length > 0 ? [more] : [])];
}

/** @type {(label: string, history: any, picker: Picker) => HTMLElement} */
function timeline(label, history, picker) {
  const { name, rank, foreign, has_log, lost_file, log, copies } = history;
  const [rival, latest] = [rank === "rival", newest(label, history)];
  const { warnings } = latest;
  /** @param {any} copy */
  const line = (copy) =>
    fileLine(copy, { title: copy.name, selection: { label, copy: copy.name }, warnings }, picker);
  /** @type {(span: any, at: number) => HTMLElement} */
  const period = (span, at) => periodLine(label, span, at === 0, warnings, picker);
  const ofLatest = actions(
    `the newest state${foreign ? " of another cluster" : ""}`,
    picker,
    () => latest,
  );
  const first = has_log && el("li", "row", el("b", "grow", latest.title), ofLatest);
  const title = el("strong", {}, `Timeline ${name}`);
  return stack(
    row(title, mark(rival ? "diverged" : rank), foreign && badge("warn", "another cluster")),
    lost_file &&
      notice(
        "bad",
        "The newest state cannot be restored",
        `It needs ${lost_file}, which is missing or damaged.`,
      ),
    el("ul", "stored", first, ...log.map(period), ...someLines(copies, line)),
  );
}

/** @type {(target: any, check: import("./health.js").Check[], isNew: boolean, picker: Picker) => HTMLElement} */
function targetCard({ label, place, error, histories, pins = [] }, allChecks, isNew, picker) {
  const lost = histories.filter((/** @type {any} */ { foreign }) => isNew && foreign);
  const checks = lost.length > 0 ? [] : allChecks;
  /** @param {any} pin */
  const pinLine = (pin) => {
    const selection = { label, pin: pin.name };
    return fileLine(pin, { title: `Pin ${pin.name}`, selection, warnings: [] }, picker);
  };
  const files = [...histories.flatMap((/** @type {any} */ { copies }) => copies), ...pins];
  const damaged = files.filter(isDamaged).length;
  const problems = checks.flatMap((check) => check.problems);
  const tone = checks.some((check) => check.tone === "bad") ? "bad" : "warn";
  const loss = `Broken or missing: ${count(damaged, "file")}`;
  return card(
    el(
      "div",
      {},
      el("h3", {}, `Target ${label}`),
      el("p", "quiet", [`At ${place}.`, checks[0]?.detail].filter(Boolean).join(" ")),
    ),
    lost.length > 0 &&
      restoreStep(lost.length === 1 && (() => picker.restore(newest(label, lost[0])))),
    error && notice("bad", sentence(aimed(error))),
    damaged > 0 && notice("bad", loss, "The periods below do not depend on such a file."),
    problems.length > 0 && notice(tone, "It needs attention", ...problems.map(problemLine)),
    ...histories.map((/** @type {any} */ history) => timeline(label, history, picker)),
    pins.length > 0 && stack(el("strong", {}, "Pins"), el("ul", "stored", ...pins.map(pinLine))),
  );
}

/** @type {(picker: Picker, reload: () => void) => Promise<import("./dom.js").Child[]>} */
export async function restorable(picker, reload) {
  const { has_leader, is_new } = await json("console/session");
  if (!has_leader) throw new Failure(NO_LEADER);
  // Only the leader knows whether it has a target, because each node may have a file of its own.
  const { targets, has_rivals, reason } = await json("backups").catch((error) =>
    error.status === 409 ? { reason: error.message } : Promise.reject(error),
  );
  if (reason)
    return [is_new && targetStep(reload), empty("There are no scheduled backups", aimed(reason))];
  const overview = may("status") ? await json("overview").catch(() => null) : null;
  /** @type {import("./health.js").Check[]} */
  const checks = overview && ofLeader(overview) ? overview.doctor.checks : [];
  /** @param {any} target */
  const one = (target) => {
    const suffix = targets.length > 1 ? ` (${target.label})` : "";
    const names = [`Backups${suffix}`, `Archive${suffix}`];
    const own = checks.filter(({ name }) => names.includes(name));
    return targetCard(target, own, is_new, picker);
  };
  const why = "None descends from the others, so choose the one that has the right rows.";
  return [
    el("h2", {}, "What can be restored"),
    has_rivals && notice("warn", "Timelines have diverged", why),
    ...targets.map(one),
    !may("load") && el("small", {}, "A restore needs the permission load."),
    !may("status") && el("small", {}, "The health of the schedule needs the permission status."),
  ];
}
