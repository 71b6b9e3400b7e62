// Checks a file and loads it. The node decides what kind of file it is.

import { aimed, attempt, Failure, json, may, succeeded, upload } from "../api.js";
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
  outcomePlace,
  row,
  stack,
  waiting,
} from "../dom.js";
import { bytes, count, moment, sentence } from "../format.js";
import { undoControl, undoOutlook } from "../undo.js";

/** @typedef {keyof typeof KINDS} Kind */

const KINDS = {
  database: {
    name: "SQLite file",
    effect: "A SQLite file replaces the whole database on every node.",
  },
  sql: {
    name: "SQL dump",
    effect: `A SQL dump replaces the whole database on every node, which also removes the tables
      that it lacks.`,
  },
};

/** The node classifies a file by this many leading bytes. */
const START_BYTES = 160 << 10;

/** @type {(file: File) => Promise<Kind>} */
async function classify(file) {
  const headers = { "Content-Type": "application/octet-stream" };
  const body = file.slice(0, START_BYTES);
  return (await json("db/inspect?start", { method: "POST", headers, body })).kind;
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

/** @type {(file: File, output: HTMLElement) => Promise<void>} */
function dryRun(file, output) {
  const { send, doing } = transfer(file, false);
  return attempt(output, { doing, failed: "The dry run failed. Nothing was changed" }, async () => {
    const found = await send("db/inspect?replace");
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
        notice(
          "warn",
          "The check has remarks",
          ...found.warnings.map((/** @type {string} */ it) => sentence(aimed(it))),
        ),
      ...(await comparison(found, "Rows in the file")),
    ];
  });
}

/** @type {(file: File, kind: Kind, output: HTMLElement) => Promise<void>} */
async function restore(file, kind, output) {
  const question = `${KINDS[kind].effect} ${(await undoOutlook()).text ?? ""}`;
  if (!(await ask(`Restore ${file.name}?`, question, "Replace the data"))) return;
  const { send, doing } = transfer(file, true);
  await attempt(output, { doing, failed: "The restore failed" }, async () => {
    const { has_leader } = await json("console/session");
    // Check first, because a browser misses an error response during a large upload.
    if (!has_leader) throw new Failure("The cluster has no leader. Nothing was sent");
    // A leader of an older release ignores `replace`, and must not add the dump to the tables.
    const path = `db/load?replace&no_append&name=${encodeURIComponent(file.name)}`;
    succeeded((await send(path)).results);
    return [
      notice("good", `Restored ${file.name}`, `The cluster loaded it on ${moment(Date.now())}.`),
    ];
  });
}

/** @type {(file: File, zone: HTMLElement) => Promise<HTMLElement[]>} */
async function offer(file, zone) {
  const kind = await classify(file);
  const output = outcomePlace();
  /** @param {() => Promise<void>} work Another upload must not hide its outcome. */
  const alone = (work) => async () => {
    if (zone.inert) return;
    zone.inert = true;
    await work();
    zone.inert = false;
  };
  const about = el("small", {}, `${bytes(file.size)}, modified on ${moment(file.lastModified)}`);
  const title = el("div", "grow", row(el("h2", {}, file.name), badge("", KINDS[kind].name)), about);
  const check = alone(() => dryRun(file, output));
  const load = alone(() => restore(file, kind, output));
  const tools = row(button("Dry run", check, "primary"), button("Restore", load, "danger"));
  return [card(row(title, tools), el("p", {}, KINDS[kind].effect), output)];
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
      "A SQLite file or SQL dump, plain or compressed. Nothing changes before you confirm.",
    ),
  );
  const [chosen, refusal] = [stack(), outcomePlace()];
  /** @param {File | undefined} file */
  const choose = (file) => {
    if (file) {
      fill(chosen);
      attempt(refusal, { doing: "Reading", failed: `Cannot use ${file.name}` }, async () => {
        const sign = refusal.firstChild;
        const offered = await offer(file, zone);
        // Another file may have been chosen meanwhile.
        if (sign?.parentNode) fill(chosen, ...offered);
        return [];
      });
    }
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
  const link = el("a", { href: "#backup" }, "Backup");
  const stored =
    may("backup") &&
    el(
      "small",
      {},
      "To restore a scheduled backup, or to recover a lost cluster, go to ",
      link,
      ".",
    );
  const about = el("p", "quiet", "The nodes keep any data that the last restore replaced.");
  const undo = card(
    el("div", {}, el("h2", {}, "Restored the wrong thing?"), about),
    undoControl(() => zone.inert || fill(chosen)),
  );
  return { element: stack(heading("Restore"), zone, stored, refusal, chosen, undo) };
}
