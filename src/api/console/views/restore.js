// Checks a file and loads it. The page itself reads only the first bytes.

import { attempt, Failure, json, succeeded, upload } from "../api.js";
import { comparison, totals } from "../comparison.js";
import {
  ask,
  badge,
  button,
  card,
  el,
  fill,
  heading,
  notice,
  row,
  stack,
  waiting,
} from "../dom.js";
import { bytes, count, moment, sentence } from "../format.js";
import { undoControl } from "../undo.js";

/** @typedef {keyof typeof KINDS} Kind */

const REPLACES = "A SQLite file replaces the whole database on every node. Undo can reverse that.";
const RUNS = "SQL text runs as a whole or not at all, and only in a database without tables.";
const KINDS = {
  database: { name: "SQLite file", effect: REPLACES },
  sql: { name: "SQL text", effect: RUNS },
  packed: {
    name: "compressed file",
    effect: "It holds a SQLite file or SQL text. A dry run tells which it is.",
  },
};

/** @type {(file: File) => Promise<Kind>} */
async function sniff(file) {
  const start = String.fromCharCode(...new Uint8Array(await file.slice(0, 100).arrayBuffer()));
  /** @param {string[]} marks */
  const begins = (...marks) => marks.some((mark) => start.startsWith(mark));
  if (start === "") throw new Failure("The file is empty");
  if (begins("SQLite format 3\0")) return "database";
  if (begins("\x1f\x8b", "\x28\xb5\x2f\xfd")) return "packed";
  // Only text in UTF-16 has zero bytes.
  if (!start.includes("\0") || begins("\xff\xfe", "\xfe\xff")) return "sql";
  throw new Failure("It is not a SQLite file or SQL text, plain or compressed with gzip or zstd");
}

/**
 * An upload with its progress bar.
 * @param {File} file
 * @param {boolean} writes
 */
function transfer(file, writes) {
  const stopper = new AbortController();
  const bar = el("progress", { max: file.size, value: 0, ariaLabel: "Upload" });
  const step = waiting("Sending");
  const amount = el("small", "grow");
  const stop = button("Stop", () => stopper.abort());
  /** @param {number} sent */
  const tell = (sent) => {
    bar.value = sent;
    fill(amount, `${bytes(sent)} of ${bytes(file.size)}`);
    if (sent < file.size) return;
    fill(step, writes ? "The cluster checks and loads the file" : "The node checks the file");
  };
  /** @param {string} path */
  const send = (path) => {
    window.onbeforeunload = (event) => event.preventDefault();
    return upload(path, file, tell, { signal: stopper.signal, writes }).finally(() => {
      window.onbeforeunload = null;
    });
  };
  return { send, doing: stack(row(step, amount, stop), bar) };
}

/** @type {(file: File, output: HTMLElement, learn: (kind: Kind) => void) => Promise<void>} */
function dryRun(file, output, learn) {
  const { send, doing } = transfer(file, false);
  return attempt(output, { doing, failed: "The dry run failed. Nothing was changed" }, async () => {
    const found = await send("db/inspect");
    learn(found.kind);
    const writer = found.sqlite_version ? `, written by SQLite ${found.sqlite_version}` : "";
    const form =
      found.kind === "sql"
        ? "The SQL text runs in an empty database."
        : `The database has ${count(found.pages, "page")} in ${found.encoding}${writer}.`;
    return [
      notice(
        "good",
        `${found.kind === "sql" ? "The SQL is valid" : "The file is valid"}. Nothing was changed`,
        `It holds ${totals(found)}. ${form}`,
      ),
      found.warnings.length > 0 &&
        notice("warn", "The check has remarks", ...found.warnings.map(sentence)),
      ...(await comparison(found, "Rows in the file")),
    ];
  });
}

/** @type {(file: File, kind: Kind, output: HTMLElement) => Promise<void>} */
async function restore(file, kind, output) {
  const verb = kind === "sql" ? "Run the SQL" : "Replace the data";
  if (!(await ask(`Restore ${file.name}?`, KINDS[kind].effect, verb))) return;
  const { send, doing } = transfer(file, true);
  await attempt(output, { doing, failed: "The restore failed" }, async () => {
    // A node may have joined since the page was loaded.
    const { is_alone, has_leader } = await json("console/session");
    // Check first, because a browser misses an error response during a large upload.
    if (!has_leader) throw new Failure("The cluster has no leader. Nothing was sent");
    const boots = is_alone && (await sniff(file)) === "database";
    succeeded((await send(boots ? "boot" : "db/load?no_append")).results);
    return [
      notice("good", `Restored ${file.name}`, `The cluster loaded it on ${moment(Date.now())}.`),
    ];
  });
}

/** @type {(file: File, zone: HTMLElement) => Promise<HTMLElement[]>} */
async function offer(file, zone) {
  let kind = await sniff(file);
  const effect = el("p", {}, KINDS[kind].effect);
  /** @param {Kind} found */
  const learn = (found) => {
    kind = found;
    fill(effect, KINDS[kind].effect);
  };
  const output = stack();
  /** @param {() => Promise<void>} work Another upload must not hide its outcome. */
  const alone = (work) => async () => {
    if (zone.inert) return;
    zone.inert = true;
    await work();
    zone.inert = false;
  };
  const about = el("small", {}, `${bytes(file.size)}, modified on ${moment(file.lastModified)}`);
  const title = el("div", "grow", row(el("h2", {}, file.name), badge("", KINDS[kind].name)), about);
  const check = alone(() => dryRun(file, output, learn));
  const load = alone(() => restore(file, kind, output));
  const tools = row(button("Dry run", check, "primary"), button("Restore", load, "danger"));
  return [card(row(title, tools), effect, output)];
}

/** @returns {import("../main.js").View} */
export function restoreView() {
  const input = el("input", { type: "file", className: "spoken" });
  const zone = el(
    "label",
    "empty drop",
    input,
    el("b", {}, "Choose a backup, or drop it here"),
    el(
      "small",
      {},
      "A SQLite file or SQL text, plain or compressed. Nothing changes before you confirm.",
    ),
  );
  const chosen = stack();
  /** @param {File | undefined} file */
  const choose = (file) => {
    if (file)
      attempt(chosen, { doing: "Reading", failed: `Cannot use ${file.name}` }, () =>
        offer(file, zone),
      );
    // Otherwise the same file could not be chosen again.
    input.value = "";
  };
  input.onchange = () => choose(input.files?.[0]);
  zone.ondragover = (event) => {
    event.preventDefault();
    zone.classList.add("over");
  };
  zone.ondragleave = () => zone.classList.remove("over");
  zone.ondrop = (event) => {
    event.preventDefault();
    zone.classList.remove("over");
    choose(event.dataTransfer?.files[0]);
  };
  const about = el(
    "p",
    "quiet",
    "The nodes keep the database that the last SQLite file or past state replaced.",
  );
  const undo = card(
    el("div", {}, el("h2", {}, "Restored the wrong thing?"), about),
    undoControl(() => zone.inert || fill(chosen)),
  );
  return { element: stack(heading("Restore"), zone, chosen, undo) };
}
