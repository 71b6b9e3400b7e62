// Downloads a new backup, and lists the scheduled backups for a restore or a download.

import { attempt, call, Failure, may } from "../api.js";
import { readSchema } from "../catalog.js";
import {
  button,
  card,
  checkbox,
  clearOutcomes,
  el,
  fill,
  heading,
  outcomePlace,
  row,
  stack,
} from "../dom.js";
import { backupName, handOver } from "../download.js";
import { fetchedView } from "../fetched.js";
import { restorable } from "../restorable.js";
import { backUpNow, targetList } from "../scheduled.js";

const FORMATS = [
  ["binary", "SQLite file", "An exact copy in WAL mode. The usual choice."],
  ["delete", "SQLite file, DELETE mode", "For read-only media and tools without WAL."],
  ["sql", "SQL text", "A dump that you can read, of all tables or some."],
];

/**
 * Checks the table names, so that a typo cannot silently omit a table from the backup.
 * @param {URLSearchParams} parameters
 */
async function checkTables(parameters) {
  const names = parameters.get("tables")?.split(",");
  if (!names || !may("query")) return;
  const known = await readSchema(parameters.has("noleader") ? "none" : "linearizable");
  const missing = names.find((name) => name && !known.some((item) => item.name === name));
  if (missing) throw new Failure(`There is no table named "${missing}"`);
}

/** @param {URLSearchParams} parameters */
async function download(parameters) {
  await checkTables(parameters);
  const path = `db/backup?${parameters}`;
  // The page cannot observe the download, so probe first. Only a GET returns the error message.
  const probe = await call(path, { method: "HEAD" }).catch(() => call(path));
  await probe.body?.cancel();
  const ending = parameters.get("fmt") === "sql" ? "sql" : "db";
  const name = backupName(Date.now(), `${ending}${parameters.has("compress") ? ".gz" : ""}`);
  return [handOver(path, name, Number(probe.headers.get("Content-Length")))];
}

/** @returns {import("../main.js").View} */
function scheduled() {
  const [taken, targets, list] = [outcomePlace(), stack(), stack()];
  const picker = fetchedView(
    () => reload(),
    () => fill(list),
  );
  const reload = () => {
    attempt(targets, { doing: "Asking the node", failed: "The targets are unknown" }, targetList);
    const words = { doing: "Reading the targets", failed: "The backups cannot be listed" };
    attempt(list, words, () => restorable(picker, reload));
  };
  const now = button("Back up now", async () => {
    await attempt(taken, { doing: "Backing up", failed: "No backup is confirmed" }, backUpNow);
    reload();
  });
  const refresh = button("Refresh", () => {
    clearOutcomes();
    reload();
  });
  const title = row(el("h2", "grow", "Scheduled backups"), row(now, refresh));
  return { element: stack(title, taken, targets, picker.element, list), onShow: reload };
}

/** @returns {import("../main.js").View} */
export function backupView() {
  const formats = FORMATS.map(([value, title, hint], at) => {
    const choice = checkbox(title, hint);
    Object.assign(choice.input, { type: "radio", name: "format", value, checked: at === 0 });
    return choice;
  });
  const switches = {
    compress: checkbox("Compress", "Compresses the file with gzip."),
    vacuum: checkbox("Vacuum", "Leaves out free pages. This takes longer."),
    noleader: checkbox("From this node", "Needs no leader. May miss the newest writes."),
  };
  const tables = el("input", {
    className: "grow",
    placeholder: "All, or names like a,b",
    autocapitalize: "off",
  });
  const tablesLabel = el("label", { hidden: true }, "Tables", tables);
  const format = () => formats.find((it) => it.input.checked)?.input.value ?? "";
  const onchange = () => {
    tablesLabel.hidden = format() !== "sql";
    switches.vacuum.label.hidden = format() !== "binary";
  };
  const started = outcomePlace();
  const start = () => {
    const parameters = new URLSearchParams({ fmt: format() });
    if (!tablesLabel.hidden && tables.value) parameters.set("tables", tables.value);
    for (const [name, { input, label }] of Object.entries(switches)) {
      if (input.checked && !label.hidden) parameters.set(name, "");
    }
    return attempt(started, { doing: "Asking the node", failed: "No backup was made" }, () =>
      download(parameters),
    );
  };
  const form = card(
    el("fieldset", { onchange }, el("legend", {}, "Format"), ...formats.map((it) => it.label)),
    tablesLabel,
    el(
      "fieldset",
      {},
      el("legend", {}, "Options"),
      ...Object.values(switches).map((it) => it.label),
    ),
    row(
      button("Download", start, "primary"),
      el("small", {}, "The backup is a consistent snapshot. Writes continue meanwhile."),
    ),
  );
  const { element, onShow } = scheduled();
  return { element: stack(heading("Backup"), form, started, element), onShow };
}
