// The console's HTTP client. It distinguishes a rejected request from a write whose outcome is
// unknown, and cancels running writes by killing them on the node.

import { Parser } from "./answer.js";
import { clearOutcomes, fill, notice, waiting } from "./dom.js";
import { sentence, shorten } from "./format.js";

/** @typedef {RequestInit & { writes?: boolean, needsKey?: boolean }} Options */

/** The parser yields this often, so that the browser can render and handle clicks. */
const SLICE_MS = 30;

/** Characters parsed between two checks of the clock. One network chunk may have millions. */
const SLICE_LENGTH = 32_768;

/** Error messages are truncated, because a proxy may respond with a whole page. */
const MESSAGE_MAX = 1000;

/** A proxy sends these statuses when it has lost the node's answer. */
const OF_PROXY = [502, 504];

/** With this header, the node refuses a write that the browser has silently sent again. */
const ONCE = "X-QUORLITE-ONCE";
/** With this header, a later leader refuses that write too. */
const TERM = "X-QUORLITE-TERM";
/** With this header, the cluster runs SQL only once, even if its leader changes. */
const KEY = "Idempotency-Key";
/** This header's value identifies the request, so that it can be killed. */
const TAG = "X-QUORLITE-TAG";
/** With this header, the node refuses to act as another user than the one that the page shows. */
const USER = "X-QUORLITE-USER";
/** "Stop" repeats its kill, which can arrive before the request, and finally disconnects. */
const [KILL_EVERY_MS, KILL_MAX_MS] = [200, 10_000];

const unique = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

export const session = {
  user: /** @type {string | null} */ (null),
  permissions: /** @type {string[]} */ ([]),
  has_users: false,
  is_alone: false,
};

/** @param {string[]} needed */
export const may = (...needed) => needed.every((one) => session.permissions.includes(one));

/**
 * Returns the URL of an API path. Works under a proxy's prefix, and omits any password in the
 * page's URL, which `fetch` rejects.
 * @param {string} path
 */
export const address = (path) => new URL(`../${path}`, location.origin + location.pathname).href;

/**
 * Adds the options that reach a node to each `quorlite` command in a text. Without them, a command
 * would act on whichever node listens on the default address.
 * @param {string} text
 * @param {string} [node] The node's URL. By default, it is the node that serves this page.
 */
export function aimed(text, node = address(""), user = session.user) {
  const { protocol, hostname, port, pathname } = new URL(node);
  const host =
    protocol === "https:" ? `https://${hostname}:${port || 443}` : `${hostname}:${port || 80}`;
  const options = [
    ["-H", host],
    ["-P", pathname.slice(0, -1)],
    ["-u", user],
  ];
  const words = options.flatMap(([name, value]) => (value ? [name, shellWord(value)] : []));
  return text.replace(
    /(?<![\w/-])quorlite (?!help\b|with\b)(?=[a-z])/g,
    () => `quorlite ${words.join(" ")} `,
  );
}

/** @param {string} word */
const shellWord = (word) =>
  /^[\w./:=@,+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

export class Failure extends Error {
  /** @param {string} message */
  constructor(message, isUnknown = false, status = 0) {
    super(sentence(shorten(message, MESSAGE_MAX)));
    /** A write was sent, and it may have been applied. */
    this.isUnknown = isUnknown;
    this.status = status;
  }
}

/** @param {Options} options */
function lost({ signal, writes }) {
  const isStopped = signal?.aborted && signal.reason.name === "AbortError";
  const silent = "The node's answer did not arrive. Check the node and the network";
  return new Failure(isStopped ? "You stopped the request" : silent, writes);
}

/** @type {(response: Response, options: Options) => Promise<Response>} */
async function judge(response, { writes }) {
  const { ok, status, headers } = response;
  const isUnknown = headers.get("X-QUORLITE-OUTCOME") === "unknown" || OF_PROXY.includes(status);
  if (ok && !isUnknown) return response;
  if (headers.has(USER)) dispatchEvent(new Event("userchange"));
  let text = await response.text().catch(() => "");
  try {
    const { error, results } = JSON.parse(text);
    text = error ?? results?.[0]?.error ?? text;
  } catch {
    // Most errors are plain text.
  }
  if (status === 401) text ||= "Your user may not do this. Reload the page to sign in again";
  throw new Failure(text || `The answer has status ${status}`, writes && isUnknown, status);
}

/**
 * Makes "Stop" kill a write, which would keep running after a mere disconnect. The write's own
 * response then reports the outcome.
 * @template T
 * @param {AbortSignal} stop
 * @param {(tag: string, hangUp: AbortSignal) => Promise<T>} send
 */
async function killable(stop, send) {
  const tag = crypto.getRandomValues(new BigUint64Array(1))[0].toString(16);
  const line = new AbortController();
  let isAnswered = false;
  stop.addEventListener("abort", async () => {
    if (isAnswered) return line.abort();
    const signal = AbortSignal.timeout(KILL_MAX_MS);
    while (!isAnswered && !signal.aborted) {
      await fetch(address(`kill?tag=${tag}`), { method: "POST", signal }).catch(() => null);
      await new Promise((resolve) => setTimeout(resolve, KILL_EVERY_MS));
    }
    if (!isAnswered) line.abort();
  });
  return send(tag, line.signal).finally(() => {
    isAnswered = true;
  });
}

/**
 * Returns the headers that keep a write from running twice.
 * @param {Options} options
 */
async function once({ signal }) {
  const { term } = await json("console/session", { signal });
  return Object.entries({ [ONCE]: unique(), [TERM]: String(term) });
}

/** @type {(path: string, options?: Options) => Promise<Response>} */
export async function call(path, options = {}) {
  const headers = new Headers(options.headers);
  const guards = options.writes && !headers.has(KEY) ? await once(options) : [];
  for (const [name, value] of guards) headers.set(name, value);
  if (session.user) headers.set(USER, encodeURIComponent(session.user));
  /** @type {(tag: string, signal?: AbortSignal | null) => Promise<Response>} */
  const send = (tag, signal) => {
    if (tag) headers.set(TAG, tag);
    return fetch(address(path), { cache: "no-store", ...options, headers, signal });
  };
  const { writes, signal } = options;
  const sent = writes && signal ? killable(signal, send) : send("", signal);
  const response = await sent.catch(() => null);
  if (!response) throw lost(options);
  return judge(response, options);
}

/** @type {(path: string, options?: Options) => Promise<any>} */
export async function json(path, options = {}) {
  return (await call(path, options)).json().catch(() => Promise.reject(lost(options)));
}

/**
 * Runs statements. Disconnects once the last one has returned more rows than the console keeps.
 * @param {string} path
 * @param {(string | string[])[]} statements
 * @param {Options} options
 */
export async function run(path, statements, options = {}) {
  const { needsKey = options.writes } = options;
  const key = needsKey && { [KEY]: unique() };
  const response = await call(
    `${path}${path.includes("?") ? "&" : "?"}timings&lossless&blob_array&codes&errors=v1`,
    {
      ...options,
      method: "POST",
      headers: { "Content-Type": "application/json", ...key, ...options.headers },
      body: JSON.stringify(statements),
    },
  );
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  // The node limits an answer with a key to 1 MiB, and the rows in it may be their last copy.
  const parser = new Parser(needsKey);
  let [text, rested] = ["", performance.now()];
  while (!parser.answer.results?.[statements.length - 1]?.hasMore) {
    text ||= (await reader?.read().catch(() => null))?.value ?? "";
    if (!text && parser.isComplete) break;
    if (!text) throw lost(options);
    parser.push(text.slice(0, SLICE_LENGTH));
    text = text.slice(SLICE_LENGTH);
    if (performance.now() - rested > SLICE_MS) {
      await new Promise((resolve) => setTimeout(resolve));
      rested = performance.now();
    }
  }
  reader?.cancel().catch(() => null);
  if (parser.answer.error) throw new Failure(parser.answer.error);
  return parser.answer.results ?? [];
}

/**
 * Throws the first statement error, because a failed statement still has HTTP status 200.
 * @param {import("./answer.js").Result[]} results
 */
export function succeeded(results = []) {
  const error = results.find((result) => result.error)?.error;
  if (error) throw new Failure(error);
  return results;
}

/**
 * The browser sends the file straight from the disk. Unlike `fetch`, this reports the progress.
 * @type {(path: string, file: File, tell: (sent: number) => void, options: Options) => Promise<any>}
 */
export async function upload(path, file, tell, options) {
  // A browser sends the password only after a 401. Trigger that 401 before uploading the file.
  if (session.user) await call(path, { signal: options.signal }).catch(() => null);
  const guards = options.writes ? await once(options) : [];
  if (options.signal?.aborted) throw lost({ signal: options.signal });
  const request = new XMLHttpRequest();
  request.open("POST", address(path));
  request.setRequestHeader("Content-Type", "application/octet-stream");
  for (const [name, value] of guards) request.setRequestHeader(name, value);
  request.upload.onprogress = (event) => tell(event.loaded);
  /** @type {(tag: string, signal?: AbortSignal | null) => Promise<unknown>} */
  const send = (tag, signal) =>
    new Promise((resolve) => {
      if (tag) request.setRequestHeader(TAG, tag);
      signal?.addEventListener("abort", () => request.abort());
      request.onloadend = resolve;
      request.send(file);
    });
  const { writes, signal } = options;
  await (writes && signal ? killable(signal, send) : send("", signal));
  const { status, responseText } = request;
  if (status === 0) throw lost(options);
  const headers = { "X-QUORLITE-OUTCOME": request.getResponseHeader("X-QUORLITE-OUTCOME") ?? "" };
  await judge(new Response(responseText, { status, headers }), options);
  return JSON.parse(responseText || "{}");
}

/**
 * Makes the browser forget the password by sending a wrong one, which the node rejects. Unlike
 * `fetch`, XMLHttpRequest can specify a password, and its rejection opens no prompt.
 */
export async function forgetPassword() {
  const request = new XMLHttpRequest();
  request.open("GET", address("console/sign-in"), true, "signed-out", unique());
  await new Promise((resolve) => {
    request.onloadend = resolve;
    request.send();
  });
  // 429 means that wrong passwords have blocked this address. The password is forgotten anyway.
  return [401, 429].includes(request.status);
}

/** @type {(title: string, error: unknown) => HTMLElement} */
export function explain(title, error) {
  if (error instanceof Failure && error.isUnknown) {
    const advice =
      "The change may or may not have been made. Look at the data before you repeat it.";
    const unknown = notice("warn", "The outcome is unknown", advice, error.message);
    return Object.assign(unknown, { role: "alert" });
  }
  return notice("bad", title, aimed(error instanceof Error ? error.message : String(error)));
}

/**
 * Shows a progress indicator in `place`, then the result or error. A later call supersedes it.
 * @param {HTMLElement} place
 * @param {{ doing: string | HTMLElement, failed: string }} words
 * @param {() => Promise<import("./dom.js").Child[]>} work
 */
export async function attempt(place, { doing, failed }, work) {
  const sign = typeof doing === "string" ? waiting(doing) : doing;
  place.classList.add("running");
  if (place.matches(".outcome")) clearOutcomes();
  fill(place, sign);
  const content = await work().catch((error) => [explain(failed, error)]);
  if (sign.parentNode !== place) return;
  place.classList.remove("running");
  fill(place, ...content);
}
