// Stores preferences in the browser. The console also works if storage is blocked or full.

/** @typedef {"localStorage" | "sessionStorage"} Place */

/** @type {<T>(key: string, fallback: T, place?: Place) => T} */
export function recall(key, fallback, place = "localStorage") {
  try {
    return JSON.parse(window[place].getItem(`quorlite.${key}`) ?? "null") ?? fallback;
  } catch {
    return fallback;
  }
}

/** @type {(key: string, value: unknown, place?: Place) => void} */
export function remember(key, value, place = "localStorage") {
  try {
    window[place].setItem(`quorlite.${key}`, JSON.stringify(value));
  } catch {
    // The choice then lasts as long as the page.
  }
}

/**
 * Removes what a user has typed. The listener runs after that of `keepDraft`.
 * @param {string} user
 */
export function forget(user) {
  remember(`history.${user}`, []);
  remember(`drafts.${user}`, [], "sessionStorage");
  addEventListener("pagehide", () => remember(`draft.${user}`, "", "sessionStorage"));
}

/**
 * Keeps the text of a field over a reload, until its tab is closed.
 * @type {(key: string, field: HTMLTextAreaElement) => void}
 */
export function keepDraft(key, field) {
  field.value = recall(key, "", "sessionStorage");
  addEventListener("pagehide", () => remember(key, field.value, "sessionStorage"));
}
