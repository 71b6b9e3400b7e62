// Helpers that build DOM elements. Strings always become text nodes, so they cannot inject markup.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {"" | "neutral" | "good" | "warn" | "bad"} Tone */

/** Long enough to read one sentence. */
const TOAST_MS = 4000;
let toastTimer = 0;

/** The usual limit for a double click. Not every browser counts the taps on a touch screen. */
const DOUBLE_TAP_MS = 500;

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string | Partial<HTMLElementTagNameMap[Tag]>} properties A string is the class.
 * @param {Child[]} children
 */
export function el(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  Object.assign(element, typeof properties === "string" ? { className: properties } : properties);
  fill(element, ...children);
  return element;
}

/** @type {(parent: Element, ...children: Child[]) => void} */
export function fill(parent, ...children) {
  const hadFocus = parent.contains(document.activeElement);
  parent.replaceChildren(...children.flatMap((child) => child || []));
  // Otherwise a screen reader would begin again at the top of the page.
  if (hadFocus && parent instanceof HTMLElement) focus(parent);
}

/** @param {HTMLElement} element */
export function focus(element) {
  if (element.tabIndex < 0) element.tabIndex = -1;
  element.focus({ preventScroll: true });
}

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Child[]} children */
export const stack = (...children) => el("div", "stack", ...children);

/**
 * A place for the outcome of an action. Its content is removed when the next action begins, and
 * when the user leaves the view, so that it cannot be mistaken for the present state.
 * @param {Child[]} children
 */
export const outcomePlace = (...children) => el("div", "stack outcome", ...children);

/** Removes the outcomes of the current view, except those of actions that still run. */
export function clearOutcomes() {
  for (const place of document.querySelectorAll(".outcome:not(.running)")) fill(place);
}

/** @param {Child[]} children */
export const row = (...children) => el("div", "row", ...children);

/** @param {Child[]} children */
export const card = (...children) => el("div", "card", ...children);

/** @type {(tone: Tone, text: string) => HTMLElement} */
export const badge = (tone, text) => el("span", `badge ${tone}`, text);

/** @param {string} text */
export const waiting = (text) => el("p", { className: "waiting", role: "status" }, text);

/** @type {(title: string, text: string) => HTMLElement} */
export const empty = (title, text) => el("div", "empty", el("h2", {}, title), el("p", {}, text));

/** @type {(title: string, ...tools: Child[]) => HTMLElement} */
export const heading = (title, ...tools) => row(el("h1", "grow", title), ...tools);

/** @type {(tone: Tone, title: string, ...texts: Child[]) => HTMLElement} */
export function notice(tone, title, ...texts) {
  const properties = { className: `notice ${tone}`, role: tone === "bad" ? "alert" : "status" };
  return el("div", properties, el("b", {}, title), ...texts.map((it) => it && el("p", {}, it)));
}

/**
 * The button ignores clicks while its action runs. Unlike a disabled one, it keeps the focus.
 * @type {(label: Child, action: () => unknown, className?: string) => HTMLButtonElement}
 */
export function button(label, action, className = "") {
  const element = el("button", { type: "button", className }, label);
  element.onclick = async () => {
    if (element.ariaDisabled) return;
    element.ariaDisabled = "true";
    try {
      await action();
    } finally {
      element.ariaDisabled = null;
    }
  };
  return element;
}

/**
 * Makes a double click, a double tap or a held Enter key press a button once. A write may finish
 * between two clicks, and the second may also hit the dialog that the first has opened. A button
 * with the class "repeats", such as one that turns a page, accepts every click.
 */
export function ignoreRepeatedPresses() {
  /** @param {Event} event */
  const ignore = (event) => {
    if (!(event.target instanceof Element && event.target.closest("button:not(.repeats)"))) return;
    event.preventDefault();
    event.stopPropagation();
  };
  let [lastTap, isDoubleTap] = [-Infinity, false];
  /** @param {PointerEvent} event */
  const onPointerDown = ({ pointerType, timeStamp }) => {
    isDoubleTap = pointerType !== "mouse" && timeStamp - lastTap < DOUBLE_TAP_MS;
    lastTap = timeStamp;
  };
  addEventListener("pointerdown", onPointerDown, true);
  // `detail` counts the clicks in a row. It is 0 for the keyboard.
  addEventListener("click", (event) => event.detail > (isDoubleTap ? 0 : 1) && ignore(event), true);
  addEventListener(
    "keydown",
    (event) => event.repeat && event.key === "Enter" && ignore(event),
    true,
  );
}

/**
 * Returns a function that waits until nothing is pressed in `element`. A browser drops a click
 * if its button is replaced or moved between the press and the release.
 * @param {HTMLElement} element
 */
export function releaseOf(element) {
  let released = Promise.resolve();
  const hold = () => {
    released = new Promise((resolve) => {
      const ended = new AbortController();
      const end = () => {
        ended.abort();
        // After a tap, the click follows the release with a delay.
        setTimeout(resolve, DOUBLE_TAP_MS);
      };
      for (const name of ["pointerup", "pointercancel", "keyup", "contextmenu", "blur"])
        addEventListener(name, end, { signal: ended.signal });
    });
  };
  element.addEventListener("pointerdown", hold);
  // The space bar also clicks only when it is released.
  element.addEventListener("keydown", ({ key }) => key === " " && hold());
  return async () => {
    for (let awaited; awaited !== released; await awaited) awaited = released;
  };
}

/** @type {(text: string, hint?: string) => { input: HTMLInputElement, label: HTMLElement }} */
export function checkbox(text, hint) {
  const input = el("input", { type: "checkbox" });
  const words = el("span", {}, text, hint && el("small", {}, hint));
  return { input, label: el("label", {}, input, words) };
}

/**
 * A section that builds its content when it is first opened.
 * @type {(summary: Child[], content: () => Child[]) => HTMLDetailsElement}
 */
export function folded(summary, content) {
  const details = el("details", {}, el("summary", {}, ...summary));
  details.addEventListener("toggle", () => details.append(stack(...content())), { once: true });
  return details;
}

/**
 * A table that scrolls by itself, also with the arrow keys.
 * @type {(label: string, heads: Node[], body: Node, className?: string) => HTMLElement}
 */
export function table(label, heads, body, className = "") {
  const frame = { className: "scroll", tabIndex: 0, role: "group", ariaLabel: label };
  return el("div", frame, el("table", className, el("thead", {}, el("tr", {}, ...heads)), body));
}

/** @type {(label: string, heads: string[], lines: string[][]) => HTMLElement} */
export function textTable(label, heads, lines) {
  const rows = lines.map((cells) => el("tr", {}, ...cells.map((it) => el("td", {}, it))));
  const titles = heads.map((it) => el("th", {}, it));
  return table(label, titles, el("tbody", {}, ...rows));
}

/** @type {(viewBox: string, ...outlines: string[]) => SVGSVGElement} */
export function drawing(viewBox, ...outlines) {
  const space = "http://www.w3.org/2000/svg";
  const svg = document.createElementNS(space, "svg");
  svg.setAttribute("viewBox", viewBox);
  svg.ariaHidden = "true";
  for (const outline of outlines)
    svg.appendChild(document.createElementNS(space, "path")).setAttribute("d", outline);
  return svg;
}

/** @param {string} outline A path in a square of 24 units. */
export const icon = (outline) => drawing("0 0 24 24", outline);

/**
 * A long address breaks before a dot or a colon, and not in the middle of its port.
 * @param {string} text
 */
export const breakable = (text) =>
  el("span", {}, ...text.split(/(?=[.:])/).flatMap((part) => [el("wbr"), part]));

/**
 * Opens a dialog, and returns whether the user chose `verb`. The safe button has the focus.
 * @type {(title: string, content: Child, verb?: string) => Promise<boolean>}
 */
export function ask(title, content, verb) {
  const dialog = el("dialog", { ariaLabel: title });
  const no = button(verb ? "Cancel" : "Close", () => dialog.close());
  const yes = verb && button(verb, () => dialog.close("yes"), "primary danger");
  const text = el("div", { id: "question" }, content);
  const parts = verb ? [text, row(no, yes)] : [row(no), text];
  dialog.append(stack(el("h2", {}, title), ...parts));
  dialog.setAttribute("aria-describedby", text.id);
  document.body.appendChild(dialog).showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    };
  });
}

/** @param {string} text */
export function toast(text) {
  fill(byId("toast"), text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => fill(byId("toast")), TOAST_MS);
}

/** @type {(text: string, message?: string) => Promise<boolean>} */
export async function copy(text, message = "Copied.") {
  let isCopied = true;
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // The Clipboard API is unavailable over plain HTTP, so fall back to the older interface.
    document.oncopy = (event) => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    isCopied = document.execCommand("copy");
    document.oncopy = null;
  }
  toast(isCopied ? message : "The browser does not allow copying.");
  return isCopied;
}
