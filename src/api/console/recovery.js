// Guides a new cluster through the recovery of a lost one. The client adds the lost cluster's
// target, because a browser has no access to its keys, and may change no setting without a login.

import { aimed, may } from "./api.js";
import { button, card, el, notice, row } from "./dom.js";

const TITLE = "Recover a lost cluster";

const PURPOSE = `This cluster has no data yet. If it replaces one that is gone for good, add that
  cluster's target. Run this on the node's machine, with the URL and the options that it had:`;

const DRILL = "The backups then continue at that target. For a drill, run this instead: ";

const WAITING = `No backup is stored here until this cluster has data. Restore the lost cluster
  before you write anything, and the backups continue.`;

/** The first step. @param {() => void} reload */
export const targetStep = (reload) =>
  card(
    el("h3", {}, TITLE),
    el("p", {}, PURPOSE),
    el("p", {}, el("code", {}, aimed("quorlite backups add URL --recover"))),
    row(button("Find its backups", reload, "primary")),
    el("small", {}, DRILL, el("code", {}, aimed("quorlite restore --from URL"))),
  );

/**
 * The second step. It replaces the target's alarms, which only say that the database is empty.
 * @param {(() => unknown) | false} restore False if the user must choose among timelines.
 */
export function restoreStep(restore) {
  const next = restore
    ? may("load") && button("Restore the newest data", restore, "primary")
    : "Choose its timeline below.";
  return notice("neutral", TITLE, WAITING, next);
}
