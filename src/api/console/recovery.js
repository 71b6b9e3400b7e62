// Guides a new cluster through the recovery of a lost one: it adds the lost cluster's target, and
// then offers the newest state there.

import { aimed, attempt, json, may } from "./api.js";
import { button, card, el, notice, outcomePlace, row, stack } from "./dom.js";

const TITLE = "Recover a lost cluster";

const PURPOSE = `This cluster has no data yet. If it replaces one that is gone for good, enter the
  URL of that cluster's target, with the options that it had, such as recipient=KEY. This cluster
  then restores from the target, and continues the backups there.`;

const WITH_CLIENT = "For a drill, or for another kind of target, run: ";

const NEEDS_HTTPS = "The console sends a bucket's key only over HTTPS or to localhost.";

const WAITING = `No backup is stored here until this cluster has data. Restore the lost cluster
  before you write anything, and the backups continue.`;

/** @type {(title: string, properties: Partial<HTMLInputElement>) => { input: HTMLInputElement, label: HTMLElement }} */
function field(title, properties) {
  const plain = { className: "grow", autocapitalize: "off", spellcheck: false, ariaLabel: title };
  const input = el("input", { ...plain, ...properties });
  return { input, label: el("label", "row", title, input) };
}

/** The first step. @param {() => void} onAdded */
export function targetForm(onAdded) {
  const url = field("Target URL", { placeholder: "file:///DIRECTORY or s3://BUCKET/PATH" });
  const id = field("Access key ID", { autocomplete: "off" });
  const secret = field("Secret access key", { type: "password", autocomplete: "off" });
  const keys = isSecureContext ? stack(id.label, secret.label) : notice("warn", NEEDS_HTTPS);
  url.input.oninput = () => {
    keys.hidden = !url.input.value.trim().startsWith("s3://");
  };
  keys.hidden = true;
  const outcome = outcomePlace();
  const add = async () => {
    const [access_key_id, secret_access_key] = [id, secret].map((it) => it.input.value.trim());
    const key = !keys.hidden && { access_key_id, secret_access_key };
    const body = JSON.stringify({ recover: { url: url.input.value.trim(), ...key } });
    await json("backups/targets", { method: "POST", body });
    onAdded();
    return [];
  };
  const words = { doing: "Trying the target", failed: "Cannot use the target" };
  const start = button("Find its backups", () => attempt(outcome, words, add), "primary");
  return card(
    el("h3", {}, TITLE),
    el("p", {}, PURPOSE),
    may("settings", "load")
      ? stack(url.label, keys, row(start), outcome)
      : el("small", {}, "That needs the permissions settings and load."),
    el("small", {}, WITH_CLIENT, el("code", {}, aimed("quorlite restore --from URL"))),
  );
}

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
