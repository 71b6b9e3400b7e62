// Shows the server's health findings, from the `doctor` field of /overview.

import { aimed } from "./api.js";
import { el, notice } from "./dom.js";
import { sentence } from "./format.js";

/**
 * @typedef {{ check: string, text: string, fix: string, id: string, can_accept: boolean, node?: string }} Problem
 * @typedef {{ check: string, text: string, id: string, is_present: boolean }} Accepted
 *
 * @typedef {object} Check
 * @property {string} name
 * @property {import("./dom.js").Tone} tone
 * @property {string} state
 * @property {string} detail
 * @property {Problem[]} problems
 */

/**
 * Returns the leader's report, unless it is missing or the node has stopped leading.
 * @param {{ leader: string | null, members: Record<string, any> }} overview
 */
export function ofLeader({ leader, members }) {
  const report = leader === null ? null : members[leader];
  return report?.leads ? report : null;
}

/** @type {(words: string, command: string | undefined) => HTMLElement[]} */
const adviceLine = (words, command) => [el("br"), el("small", {}, words, el("code", {}, command))];

/**
 * Aims the commands of a fix at the node that serves this page, except those that the fix wants
 * run on a certain machine. They must reach that machine's own node.
 * @type {(fix: string, node?: string) => string} `node` is the URL of the member concerned.
 */
function aimedFix(fix, node) {
  const clauses = fix.split(";").map((clause) => {
    if (node && clause.includes("on that machine")) return aimed(clause, node);
    return /\bon (that|the|those|a|one) /.test(clause) ? clause : aimed(clause);
  });
  return clauses.join(";");
}

/** @param {Problem} problem */
export function problemLine({ check, text, fix, id, can_accept, node }) {
  const [, words = "", command] = aimedFix(fix, node).match(/^(.*: )?(.*)$/s) ?? [];
  const lines = adviceLine(`Fix: ${words}`, command);
  if (can_accept)
    lines.push(...adviceLine("Or accept it: ", aimed(`quorlite doctor --accept ${id}`)));
  return el("span", {}, sentence(`${check}: ${aimedFix(text, node)}`), ...lines);
}

/** @param {Accepted} accepted */
function acceptedLine({ check, text, id }) {
  const undo = adviceLine("To undo that: ", aimed(`quorlite doctor --unaccept ${id}`));
  return el("span", {}, sentence(`${check}: ${text}`), ...undo);
}

/**
 * Shows the findings that do not count as problems: notes and accepted findings.
 * @param {{ notes: Problem[], accepted: Accepted[] }} verdict
 */
export function otherFindings({ notes, accepted }) {
  const present = accepted.filter((it) => it.is_present);
  return [
    notes.length > 0 && notice("neutral", "Notes", ...notes.map(problemLine)),
    present.length > 0 && notice("neutral", "Accepted", ...present.map(acceptedLine)),
  ];
}
