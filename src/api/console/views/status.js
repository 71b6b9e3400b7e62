// The health of the cluster, its last hour, its members, and the state of this node.

import { call, explain, json } from "../api.js";
import { charts } from "../charts.js";
import {
  badge,
  breakable,
  button,
  card,
  checkbox,
  copy,
  el,
  fill,
  folded,
  heading,
  notice,
  releaseOf,
  row,
  stack,
  table,
  waiting,
} from "../dom.js";
import { bytes, clock, duration, moment, number } from "../format.js";
import { ofLeader, otherFindings, problemLine } from "../health.js";
import { recall, remember } from "../stored.js";

/**
 * @import { Check } from "../health.js"
 *
 * @typedef {object} Listed
 * @property {string} id
 * @property {string} addr
 * @property {string} [api_addr]
 * @property {boolean} leader
 * @property {boolean} voter
 * @property {boolean} reachable
 * @property {number} time
 * @property {number} [behind]
 *
 * @typedef {Listed & Check} Member
 */

const REFRESH_MS = 5000;

/** A node that hangs must not look healthy for longer than this. */
const SILENCE_MS = 15_000;

/** @param {Member} it */
const role = (it) => (it.leader ? "Leader" : it.voter ? "Follower" : "Read replica");

/** @type {Record<string, (member: Member) => string>} The columns and their sort keys. */
const COLUMNS = {
  Node: (it) => it.id,
  Role: role,
  State: (it) => it.state,
  Behind: (it) => String(it.behind ?? ""),
  Response: (it) => it.time.toFixed(9),
  Console: (it) => it.api_addr ?? "",
  "Raft address": (it) => it.addr,
};

/** @param {Listed} [member] */
const urlOf = (member) => member?.api_addr?.match(/^https?:\/\/.+/)?.[0];

/** @param {Member} it */
function memberLine(it) {
  const href = urlOf(it) && `${it.api_addr}/console/`;
  const cells = [
    el("b", {}, it.id),
    role(it),
    badge(it.tone, it.state),
    it.behind === undefined
      ? "unknown"
      : `${number(it.behind)} ${it.behind === 1 ? "entry" : "entries"}`,
    it.reachable && duration(it.time),
    href && el("a", { href }, it.api_addr),
    it.addr,
  ];
  return el("tr", {}, ...cells.map((cell) => el("td", {}, cell)));
}

function memberTable() {
  /** @type {Member[]} */
  let members = [];
  let order = { name: "Node", sign: 1 };
  const replicas = checkbox("Read replicas");
  const body = el("tbody");
  const heads = Object.keys(COLUMNS).map((name) => {
    const sort = () => {
      order = { name, sign: order.name === name ? -order.sign : 1 };
      draw();
    };
    return el("th", {}, button(name, sort, "plain repeats"));
  });
  const draw = (fresh = members) => {
    members = fresh;
    const key = COLUMNS[order.name];
    const shown = members.filter((it) => it.voter || replicas.input.checked);
    shown.sort((a, b) => order.sign * key(a).localeCompare(key(b), "en", { numeric: true }));
    const focused = body.querySelector("a:focus")?.textContent;
    fill(body, ...shown.map(memberLine));
    [...body.querySelectorAll("a")]
      .find((it) => it.text === focused)
      ?.focus({ preventScroll: true });
    const direction = order.sign > 0 ? "ascending" : "descending";
    for (const head of heads) head.ariaSort = head.textContent === order.name ? direction : null;
  };
  replicas.input.checked = true;
  replicas.input.onchange = () => draw();
  return {
    draw,
    element: card(row(el("h2", "grow", "Nodes"), replicas.label), table("Nodes", heads, body)),
  };
}

/** @param {any} status */
function figures({ store, node, build }) {
  const { raft, sqlite3, leader, quorlite } = store;
  const uptime = (Date.parse(node.current_time) - Date.parse(node.start_time)) / 1000;
  return [
    ["This node", breakable(store.node_id), `${raft.state} in term ${raft.term}`],
    ["Leader", breakable(leader.node_id || "None"), breakable(leader.addr)],
    ["Database", bytes(sqlite3.size ?? 0), `the WAL has ${bytes(sqlite3.wal_size)}`],
    ["Free on the disk", bytes(quorlite.disk.free_bytes), `the node uses ${bytes(store.dir_size)}`],
    ["Uptime", duration(uptime), `since ${moment(node.start_time)}`],
    [
      "Applied entry",
      number(raft.applied_index),
      `committed ${number(raft.commit_index)}, last ${number(raft.last_log_index)}`,
    ],
    [
      "Last snapshot",
      raft.last_snapshot_index ? `Entry ${number(raft.last_snapshot_index)}` : "None yet",
      `the log has ${bytes(raft.log_size)}`,
    ],
    ["Version", build.quorlite_version, `SQLite ${sqlite3.version}, rqlite API ${build.version}`],
  ].map(([name, value, detail]) =>
    card(el("dt", {}, name), el("dd", {}, value, el("small", {}, detail))),
  );
}

/** @param {Check} check */
const checkLine = ({ name, tone, state, detail }) =>
  el(
    "div",
    "check",
    el("b", {}, name),
    el("span", {}, badge(tone, state)),
    el("span", "quiet", detail),
  );

/** @returns {import("../main.js").View} */
export function statusView() {
  const health = stack(waiting("Asking the nodes"));
  const cards = el("dl", "figures");
  const checks = el("div", "card list");
  const hour = el("div", "charts");
  const members = memberTable();
  const raw = el("pre");
  const rawTools = row(button("Copy", () => copy(raw.textContent ?? "")));
  const details = stack(
    checks,
    hour,
    members.element,
    cards,
    card(folded(["Raw status"], () => [rawTools, raw])),
  );
  const updated = el("small");
  details.hidden = true;
  const released = releaseOf(details);
  const read = async () => {
    const options = { signal: AbortSignal.timeout(SILENCE_MS) };
    const [text, { nodes }, overview] = await Promise.all([
      call("status?pretty", options).then((response) => response.text()),
      json("nodes?ver=2&nonvoters&timeout=2s", options),
      json("overview", options),
    ]);
    await released();
    const verdict = overview.doctor;
    fill(checks, ...verdict.checks.map(checkLine));
    fill(hour, ...charts(overview.last_hour));
    fill(cards, ...figures(JSON.parse(text)));
    fill(raw, text);
    fill(updated, `As of ${clock(Date.now())}`);
    /** @param {Listed} it Only the leader knows how far behind an unreachable member is. */
    const described = (it) => ({
      behind: ofLeader(overview)?.lacking[it.id],
      ...it,
      ...(verdict.members[it.id] ?? { tone: "warn", state: "unknown" }),
    });
    members.draw(nodes.map(described));
    details.hidden = false;
    details.classList.remove("stale");
    const who = nodes.length > 1 ? `All ${nodes.length} nodes answer` : "This is a single node";
    const well = verdict.ok && `${who}, and ${overview.leader} leads.`;
    for (const finding of [...verdict.problems, ...verdict.notes])
      finding.node = urlOf(
        nodes.find((/** @type {Listed} */ { id }) => finding.check === `Node ${id}`),
      );
    const problems = verdict.problems.map(problemLine);
    return stack(notice(verdict.tone, verdict.title, well, ...problems), ...otherFindings(verdict));
  };
  const refresh = button("Refresh", async () => {
    const said = await read().catch((error) => {
      details.classList.add("stale");
      return explain("The status is not current", error);
    });
    // A screen reader would repeat the same sentence at every refresh.
    if (said.textContent !== health.textContent) fill(health, said);
  });
  const auto = checkbox("Every 5 s");
  auto.input.checked = recall("refresh", true);
  auto.input.onchange = () => remember("refresh", auto.input.checked);
  const element = stack(heading("Status", row(updated, auto.label, refresh)), health, details);
  setInterval(() => {
    if (auto.input.checked && element.isConnected && !document.hidden) refresh.click();
  }, REFRESH_MS);
  return { element, onShow: () => refresh.click() };
}
