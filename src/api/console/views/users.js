// Lists the users that are in effect on this node.

import { aimed, attempt, json } from "../api.js";
import { button, card, el, heading, stack, textTable } from "../dom.js";

/** @type {Record<string, string>} */
const SOURCES = {
  cluster: "the cluster",
  file: "this node's file",
  both: "the cluster, which overrides this node's file",
  default: "the default",
};

/** @param {any} user */
const cells = ({ username, perms, tokens, source }) => [
  username === "*" ? "* (everybody)" : username,
  perms.join(", ") || "none",
  String(tokens),
  SOURCES[source] ?? source,
];

async function list() {
  const { users, removed } = await json("users");
  const example = users[0]?.source === "default" ? "admin --perms all" : "NAME --perms ui,query";
  return [
    card(
      textTable("Users", ["User", "Permissions", "Tokens", "From"], users.map(cells)),
      removed.length > 0 && el("p", {}, `Removed, whatever a file says: ${removed.join(", ")}`),
      el("small", {}, "To add one: ", el("code", {}, aimed(`quorlite users add ${example}`))),
      el(
        "small",
        {},
        "It prints the password. Only a user with the permission ui can sign in here.",
      ),
    ),
  ];
}

/** @returns {import("../main.js").View} */
export function usersView() {
  const place = stack();
  const onShow = () =>
    attempt(place, { doing: "Asking the node", failed: "The users are unknown" }, list);
  return { element: stack(heading("Users", button("Refresh", onShow)), place), onShow };
}
