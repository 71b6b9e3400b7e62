// What the tests of all libraries share.

import assert from "node:assert/strict";
import { createClient } from "@libsql/client";
import { explain } from "./cluster.js";

/** @typedef {import("./cluster.js").Nodes} Nodes */
/** @typedef {import("./cluster.js").Cluster} Cluster */
/** @typedef {import("@libsql/client").Client} Client */
/** @typedef {Record<string, (nodes: Nodes, cluster: Cluster) => Promise<void>>} Tests */

export const TIMED_OUT = /TRANSACTION_TIMEOUT/;
export const LOST = /TRANSACTION_LOST/;

/**
 * @param {Nodes} nodes
 * @param {Partial<import("@libsql/client").Config>} [options]
 * @returns {Client}
 */
export function connect(nodes, options) {
  return createClient({ url: nodes.follower, authToken: nodes.token, ...options });
}

/**
 * @param {Nodes} nodes
 * @returns {Promise<Client>}
 */
export async function withTable(nodes) {
  const client = connect(nodes);
  await client.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT UNIQUE)");
  return client;
}

/**
 * @param {Nodes} nodes
 * @param {string} [sql]
 * @returns {Promise<unknown[]>}
 */
export async function stored(nodes, sql = "SELECT v FROM t ORDER BY id") {
  return (await connect(nodes).execute(sql)).rows.map((row) => row[0]);
}

/**
 * Returns only after the node has rolled back the open transaction.
 * @param {Nodes} nodes
 * @returns {Promise<void>}
 */
export async function rivalWrites(nodes) {
  await connect(nodes).execute("INSERT INTO t(v) VALUES ('rival')");
}

/**
 * @param {PromiseLike<unknown>} work
 * @param {RegExp} reason
 * @returns {Promise<void>}
 */
export async function fails(work, reason) {
  await assert.rejects(Promise.resolve(work), (error) => {
    assert.match(explain(error), reason);
    return true;
  });
}
