// Shows the server's judgement, which /overview has in `doctor`.

import { el } from "./dom.js";
import { sentence } from "./format.js";

/**
 * @typedef {{ check: string, text: string, fix: string }} Problem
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

/** @param {Problem} problem */
export function problemLine({ check, text, fix }) {
  const [, words = "", command] = fix.match(/^(.*: )?(.*)$/s) ?? [];
  const advice = el("small", {}, `Fix: ${words}`, el("code", {}, command));
  return el("span", {}, sentence(`${check}: ${text}`), el("br"), advice);
}
