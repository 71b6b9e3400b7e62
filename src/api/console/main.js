// Starts the console: applies the theme, loads the user, and shows the view that the URL selects.

import { address, call, explain, forgetPassword, json, may, session } from "./api.js";
import {
  breakable,
  button,
  byId,
  clearOutcomes,
  el,
  empty,
  fill,
  focus,
  heading,
  icon,
  ignoreRepeatedPresses,
  row,
  stack,
  toast,
} from "./dom.js";
import { forget, recall, remember } from "./stored.js";
import { backupView } from "./views/backup.js";
import { queryView } from "./views/query.js";
import { restoreView } from "./views/restore.js";
import { runningView } from "./views/running.js";
import { schemaView } from "./views/schema.js";
import { statusView } from "./views/status.js";
import { timelineView } from "./views/timeline.js";
import { usersView } from "./views/users.js";

/**
 * A view is built once, so that its input and uploads survive switching to another view.
 * @typedef {{ element: HTMLElement, onShow?: () => unknown }} View
 */

/** A user needs one of the permissions in `needs`. */
const VIEWS = [
  { name: "Status", needs: ["status"], build: statusView, icon: "M3 12h4l3-8 4 16 3-8h4" },
  { name: "Query", needs: ["query", "execute"], build: queryView, icon: "m4 6 6 6-6 6m9 0h7" },
  { name: "Schema", needs: ["query"], build: schemaView, icon: "M4 5h16v14H4zm0 5h16M10 5v14" },
  {
    name: "Timeline",
    needs: ["backup"],
    build: timelineView,
    icon: "M12 3a9 9 0 0 0 0 18 9 9 0 0 0 0-18m0 4v5l3 2",
  },
  { name: "Backup", needs: ["backup"], build: backupView, icon: "M12 4v11m-5-5 5 5 5-5M4 20h16" },
  { name: "Restore", needs: ["load"], build: restoreView, icon: "M12 15V4M7 9l5-5 5 5M4 20h16" },
  {
    name: "Running",
    needs: ["query", "execute", "backup", "load", "kill"],
    build: runningView,
    icon: "M7 4v16l13-8z",
  },
  {
    name: "Users",
    needs: ["settings"],
    build: usersView,
    icon: "M12 4a4 4 0 0 0 0 8 4 4 0 0 0 0-8M4 20c2-6 14-6 16 0",
  },
].map((view) => ({
  ...view,
  link: el("a", { href: `#${view.name.toLowerCase()}` }, icon(view.icon), view.name),
}));

const FORGOTTEN = "The browser has forgotten your password, your history and your draft.";

/** @type {Map<string, View>} */
const built = new Map();

/** @param {{ needs: string[] }} view */
const isAllowed = ({ needs }) => needs.some((one) => may(one));

/** @type {(view: { name: string, needs: string[] }) => View} */
function forbidden({ name, needs }) {
  const text = `It needs the permission ${needs.join(" or ")}.`;
  return { element: stack(heading(name), empty("You may not use this view", text)) };
}

function show() {
  const chosen =
    VIEWS.find((it) => it.link.hash === location.hash) ?? VIEWS.find(isAllowed) ?? VIEWS[0];
  const view = built.get(chosen.name) ?? (isAllowed(chosen) ? chosen.build() : forbidden(chosen));
  built.set(chosen.name, view);
  for (const { link } of VIEWS) link.ariaCurrent = link === chosen.link ? "page" : null;
  document.title = `${chosen.name} \u00b7 Quorlite ${location.host}`;
  byId("main").ariaLabel = chosen.name;
  clearOutcomes();
  fill(byId("main"), view.element);
  view.onShow?.();
}

function themeButton() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const page = document.documentElement.dataset;
  const usual = () => (system.matches ? "dark" : "light");
  const other = () => ((page.theme || usual()) === "dark" ? "light" : "dark");
  const label = () => {
    toggle.ariaLabel = `Switch to the ${other()} theme`;
    toggle.title = toggle.ariaLabel;
  };
  const change = () => {
    // Switching back to the system's theme clears the override.
    page.theme = other() === usual() ? "" : other();
    remember("theme", page.theme);
    label();
  };
  const toggle = button(icon("M20 14A8 8 0 1 1 10 4a7.2 7.2 0 0 0 10 10"), change, "plain repeats");
  page.theme = recall("theme", "");
  system.onchange = label;
  label();
  return toggle;
}

/** All tabs share the password, so one tells the others that it is gone. */
const tabs = new BroadcastChannel("quorlite.signed-out");

/**
 * Removes all that the user has seen or typed. The browser may cache this page for "Back".
 * @param {string} text
 */
function leave(text) {
  if (!session.user) return;
  forget(session.user);
  session.permissions = [];
  built.clear();
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  for (const id of ["views", "toast"]) fill(byId(id));
  fill(byId("account"), theme);
  const again = button("Sign in", () => location.replace(address("console/")), "primary");
  fill(byId("main"), stack(empty("You are signed out", text), row(again)));
}

async function signOut() {
  if (!(await forgetPassword())) return toast("You are still signed in. The node does not answer.");
  tabs.postMessage(null);
  leave(FORGOTTEN);
}

function account() {
  if (session.user) {
    const name = el("span", "quiet", el("span", "spoken", "Signed in as "), session.user);
    return row(name, button("Sign out", signOut, "plain"));
  }
  const signIn = () =>
    call("console/sign-in").then(
      () => location.reload(),
      () => toast("You are not signed in."),
    );
  return session.has_users && button("Sign in", signIn, "plain");
}

async function start() {
  try {
    Object.assign(session, await json("console/session"));
    fill(byId("account"), theme, account());
    fill(byId("views"), ...VIEWS.filter(isAllowed).map((view) => view.link));
    addEventListener("hashchange", () => {
      scrollTo(0, 0);
      focus(byId("main"));
      show();
    });
    show();
  } catch (error) {
    const again = button("Try again", () => location.reload());
    fill(byId("main"), stack(explain("The console cannot start", error), row(again)));
  }
}

ignoreRepeatedPresses();
tabs.onmessage = () => leave(FORGOTTEN);
addEventListener("userchange", () => leave("Another user has signed in with this browser."));
const theme = themeButton();
fill(byId("host"), breakable(location.host));
byId("skip").onclick = () => focus(byId("main"));
// A password in the URL would undo "Sign out" on a reload or "Back", so remove it. The browser has
// already stored it. `location` hides the password, so `baseURI` is checked instead.
if (new URL(document.baseURI).username) location.replace(address(`console/${location.hash}`));
else await start();
