// Judges the cluster from /overview and /nodes. What is not known never counts as good.

import { bytes, count, duration, number, seconds, sentence } from "./format.js";

/**
 * @import { Tone } from "./dom.js"
 *
 * @typedef {object} Member
 * @property {string} id
 * @property {string} addr
 * @property {string} [api_addr]
 * @property {boolean} leader
 * @property {boolean} voter
 * @property {boolean} reachable
 * @property {number} time
 * @property {number} [behind]
 * @property {number} [pages_healed]
 * @property {string} [lost_writes]
 * @property {string} [error]
 *
 * @typedef {object} Check
 * @property {string} name
 * @property {Tone} tone
 * @property {string} state
 * @property {string} [detail]
 * @property {string} [trouble] A sentence for the verdict.
 *
 * @typedef {object} Overview
 * @property {string | null} leader
 * @property {string | null} superseded What this node says if another one has taken over.
 * @property {Record<string, any>} members
 * @property {any} last_hour
 */

/** Members are asked at slightly different moments, so a busy one always seems a little behind. */
const BEHIND_MAX = 10_000;

/** A backup may hang if it is this many seconds late, or takes so much longer than the last. */
const LATE_MAX = 300;

/**
 * Returns the leader's report, unless it is missing or the node has stopped leading.
 * @param {Overview} overview
 */
export function ofLeader({ leader, members }) {
  const report = leader === null ? null : members[leader];
  return report?.leads ? report : null;
}

/** @type {(member: Member, report: any) => Omit<Check, "name">} */
export function memberState(member, report) {
  const { id, reachable, error, behind = 0, pages_healed, lost_writes } = member;
  if (!reachable)
    return { tone: "bad", state: "unreachable", trouble: `Node ${id} does not answer: ${error}` };
  if (lost_writes)
    return { tone: "bad", state: "lost writes", trouble: `Node ${id}: ${lost_writes}` };
  if (!report || report.unknown) {
    const why = report?.unknown.includes("status 409") ? "it needs an upgrade" : report?.unknown;
    const trouble = `Node ${id} does not report its health: ${why ?? "it has just joined"}`;
    return { tone: "warn", state: "unknown", trouble };
  }
  if (report.not_ready)
    return { tone: "warn", state: "not ready", trouble: `Node ${id}: ${report.not_ready}` };
  if (behind > BEHIND_MAX)
    return { tone: "warn", state: "behind", trouble: `Node ${id} is far behind the leader` };
  if (pages_healed) {
    const trouble = `Node ${id} has healed ${count(pages_healed, "damaged page")}. Check its disk`;
    return { tone: "warn", state: "disk errors", trouble };
  }
  return { tone: "good", state: "ready" };
}

/** @type {(members: Member[]) => Check} */
function majority(members) {
  const name = "Majority";
  const voters = members.filter((it) => it.voter);
  const up = voters.filter((it) => it.reachable).length;
  const needed = Math.floor(voters.length / 2) + 1;
  const detail = `Voters that answer: ${up} of ${voters.length}. Writes need ${needed}.`;
  if (members.length === 1) return { name, tone: "", state: "one node", detail };
  if (up > needed)
    return { name, tone: "good", state: `survives ${count(up - needed, "failure")}`, detail };
  if (up < needed)
    return { name, tone: "bad", state: "lost", detail, trouble: "Too few voters answer" };
  const remedy = up < voters.length ? "Bring the missing voters back" : "Use at least three voters";
  const trouble = `The cluster survives no failure: writes stop if a voter fails. ${remedy}`;
  return { name, tone: "warn", state: "survives no failure", detail, trouble };
}

/** @type {(target: any, now: string) => Omit<Check, "name">} */
export function backupState(target, now) {
  const { last_error, doubt, warning, running_since, next_due, kept } = target;
  /** @param {string} time */
  const since = (time) => (Date.parse(now) - Date.parse(time)) / 1000;
  const detail = [
    `${number(kept)} kept.`,
    kept > 0 && `The newest is ${duration(Math.max(1, since(target.last_upload_time)))} old.`,
    running_since && "One is running.",
    !running_since && next_due && `Next in ${duration(Math.max(1, -since(next_due)))}.`,
  ]
    .filter(Boolean)
    .join(" ");
  const isLate = running_since
    ? since(running_since) > LATE_MAX + seconds(target.last_upload_duration)
    : since(next_due) > LATE_MAX;
  /** @type {[unknown, Tone, string, string][]} */
  const faults = [
    [last_error, "bad", "failing", `the last one failed: ${last_error}`],
    [doubt, "bad", "in doubt", doubt],
    [isLate, "warn", "late", "the next one is late, so the target may hang"],
    [!running_since && !next_due, "warn", "unknown", "the leader has not read the target yet"],
    [kept === 0, "warn", "none yet", "there is none yet"],
    [
      target.verifies && !target.last_verified,
      "warn",
      "not verified",
      "the newest has failed its verification",
    ],
    [warning, "warn", "warning", warning],
  ];
  const [, tone = "good", state = "ok", trouble] = faults.find(([is]) => is) ?? [];
  return { tone, state, detail, trouble };
}

/** @type {(log: any) => Omit<Check, "name">} */
function archiveState({ alarm, timeline, last_entry, lag_entries, gaps }) {
  const holes = gaps.length > 0 ? ` It has ${count(gaps.length, "gap")}.` : "";
  const detail = `Up to entry ${number(last_entry)}, ${number(lag_entries)} to go.${holes}`;
  if (alarm) return { tone: "bad", state: "failing", detail, trouble: alarm };
  if (!timeline) return { tone: "warn", state: "starting", trouble: "it has no first copy yet" };
  return { tone: "good", state: "ok", detail };
}

/** @type {(cdc: any) => Omit<Check, "name">} */
function cdcState({ endpoint, error, dropping, queue_bytes }) {
  const detail = `To ${endpoint}, with ${bytes(queue_bytes)} waiting.`;
  if (dropping)
    return { tone: "bad", state: "dropping", detail, trouble: `events are dropped: ${dropping}` };
  if (error) return { tone: "bad", state: "failing", detail, trouble: `events wait: ${error}` };
  return { tone: "good", state: "ok", detail };
}

/** @type {(name: string, state: Omit<Check, "name">) => Check} */
const named = (name, it) => ({ ...it, name, trouble: it.trouble && `${name}: ${it.trouble}` });

/**
 * Only the leader does the work, so each voter needs the flag.
 * @type {(overview: Overview, members: Member[], flag: string, key: string) => Omit<Check, "name"> | null}
 */
function flagState(overview, members, flag, key) {
  const known = members.filter((it) => it.voter && overview.members[it.id]?.id);
  const lacking = known.filter((it) => !overview.members[it.id][key]).map((it) => it.id);
  if (lacking.length === 0) return null;
  if (lacking.length === known.length)
    return { tone: "", state: "off", detail: `No voter has ${flag}.` };
  const detail = `Voters without ${flag}: ${lacking.join(", ")}.`;
  return ofLeader(overview)[key]
    ? { tone: "warn", state: "not everywhere", detail, trouble: `some voters lack ${flag}` }
    : { tone: "bad", state: "stopped", detail, trouble: `the leader lacks ${flag}` };
}

/** @type {(overview: Overview, members: Member[]) => Check[]} */
function duties(overview, members) {
  const leader = ofLeader(overview);
  if (!leader) {
    const { alarm, verified_age_ms: age } = overview.members[overview.leader ?? ""] ?? {};
    const old =
      typeof age === "number" ? ` The last verified backup is ${duration(age / 1000)} old.` : "";
    const detail = `Only the leader knows.${old}`;
    const trouble = alarm ?? "their state is unknown";
    const tone = alarm ? "bad" : "warn";
    return [named("Backups, archive and CDC", { tone, state: "unknown", detail, trouble })];
  }
  /** @type {any[]} */
  const targets = leader.backups ?? [];
  /** @type {(name: string, target: any) => string} */
  const at = (name, target) => (targets.length > 1 ? `${name} (${target.label})` : name);
  const backups = flagState(overview, members, "-auto-backup", "has_backups");
  const cdc = flagState(overview, members, "-cdc-config", "cdc");
  const archived = targets.filter((it) => it.log);
  return [
    ...targets.map((it) => named(at("Backups", it), backupState(it, leader.time))),
    backups && named("Backups", backups),
    ...archived.map((it) => named(at("Archive", it), archiveState(it.log))),
    archived.length === 0 &&
      named("Archive", { tone: "", state: "off", detail: "No backup target has a log." }),
    leader.cdc && named("CDC", cdcState(leader.cdc)),
    cdc && named("CDC", cdc),
  ].filter(Boolean);
}

/** @type {(overview: Overview, members: Member[]) => { checks: Check[], tone: Tone, title: string, texts: string[] }} */
export function judge(overview, members) {
  if (overview.superseded) {
    const detail = "The members below are those from before it.";
    return {
      checks: [{ name: "Takeover", tone: "bad", state: "left out", detail }],
      tone: "bad",
      title: "Another node has taken over",
      texts: [sentence(overview.superseded)],
    };
  }
  const checks = [majority(members), ...duties(overview, members)];
  const states = members.map((it) => memberState(it, overview.members[it.id]));
  const strangers = Object.keys(overview.members).filter((id) =>
    members.every((it) => it.id !== id),
  );
  for (const id of strangers)
    states.push({ tone: "warn", state: "", trouble: `Node ${id} is not a member` });
  const texts = [...checks, ...states].flatMap(({ trouble }) => (trouble ? sentence(trouble) : []));
  if (overview.leader === null) return { checks, tone: "bad", title: "There is no leader", texts };
  if (texts.length > 0) {
    const tone = checks.some((it) => it.tone === "bad") ? "bad" : "warn";
    return { checks, tone, title: "The cluster needs attention", texts };
  }
  const who = members.length > 1 ? `All ${members.length} nodes answer` : "The node runs alone";
  const text = `${who}, and ${overview.leader} leads.`;
  return { checks, tone: "good", title: "The cluster is up", texts: [text] };
}
