// Tests knex with its libSQL dialect, whose pool keeps one session open permanently.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import knex from "knex";
import { explain } from "./cluster.js";
import { besideLocalFile, fails, LOST, stored, withTable } from "./support.js";

const require = createRequire(import.meta.url);

/** The driver for local files that needs no compiler. */
class LocalClient extends require("knex/lib/dialects/better-sqlite3") {
  _driver() {
    return require("libsql");
  }
}

/**
 * @param {import("./cluster.js").Nodes} nodes
 * @returns {import("knex").Knex}
 */
function open(nodes) {
  const filename = `${nodes.follower}?authToken=${nodes.token}`;
  const client = require("@libsql/knex-libsql");
  return knex({ client, connection: { filename }, useNullAsDefault: true });
}

/**
 * @param {string} filename
 * @returns {Promise<import("knex").Knex>}
 */
async function openLocal(filename) {
  const client = /** @type {any} */ (LocalClient);
  const db = knex({ client, connection: { filename }, useNullAsDefault: true });
  // This is SQLite's default.
  await db.raw("PRAGMA foreign_keys=OFF");
  return db;
}

/** @type {Record<string, import("knex").Knex.Migration & {config?: object}>} */
const MIGRATIONS = {
  "1 tables": {
    async up(db) {
      await db.schema.createTable("authors", (table) => {
        table.increments();
        table.string("name");
        table.string("born");
      });
      await db.schema.createTable("books", (table) => {
        table.integer("author").references("authors.id").onDelete("CASCADE");
      });
      await db("authors").insert([{ name: "ann", born: "1970" }, { name: "bob" }]);
      await db("books").insert([1, 2, 2].map((author) => ({ author })));
    },
  },
  // knex turns foreign keys off and on around this one.
  "2 without a transaction": {
    config: { transaction: false },
    up: (db) => db.schema.alterTable("authors", (table) => table.integer("born").alter()),
  },
  "3 in a transaction": {
    up: (db) =>
      db.schema.alterTable("authors", (table) => table.text("name").notNullable().alter()),
  },
};

/** @type {import("./support.js").Tests} */
export const tests = {
  async "a column changes, and the children stay"(nodes) {
    const migrationSource = {
      getMigrations: async () => Object.keys(MIGRATIONS),
      getMigrationName: (/** @type {string} */ name) => name,
      getMigration: async (/** @type {string} */ name) => ({
        ...MIGRATIONS[name],
        down: async () => {},
      }),
    };
    await besideLocalFile(nodes, "knex", async (file) => {
      const db = file ? await openLocal(file) : open(nodes);
      await db.migrate.latest({ migrationSource }).finally(() => db.destroy());
    });
  },

  async "the pool goes on after a COMMIT has failed with its leader"(nodes, cluster) {
    await withTable(nodes);
    const db = open(nodes);
    try {
      const lost = db.transaction(async (tx) => {
        await tx("t").insert({ v: "lost" });
        await cluster.ask("kill_leader");
      });
      await fails(lost, LOST);
      await db.transaction((tx) => tx("t").insert({ v: "next" }));
      assert.deepEqual(await stored(nodes), ["next"]);
    } finally {
      await db.destroy();
    }
  },

  async "the pool goes on after a deferred key has failed a COMMIT"(nodes) {
    await withTable(nodes);
    const db = open(nodes);
    try {
      await db.raw("CREATE TABLE owner(id INTEGER PRIMARY KEY)");
      await db.raw("CREATE TABLE pet(owner REFERENCES owner DEFERRABLE INITIALLY DEFERRED)");
      const orphan = db.transaction((tx) => tx("pet").insert({ owner: 9 }));
      await assert.rejects(orphan, /FOREIGN KEY/);
      await db("t").insert({ v: "next" });
      assert.deepEqual(await stored(nodes), ["next"]);
      assert.deepEqual(await db("pet").select(), []);
    } finally {
      await db.destroy();
    }
  },

  async "the pool goes on whichever request loses its leader"(nodes, cluster) {
    await withTable(nodes);
    const outcomes = new Map();
    /** @type {(db: import("knex").Knex, v: string) => Promise<void>} */
    const write = async (db, v) => {
      const done = db.transaction((tx) => tx("t").insert({ v }));
      outcomes.set(v, await done.then(() => "done", explain));
    };
    const pools = [1, 2, 3, 4].map(() => open(nodes));
    try {
      await Promise.all(pools.map((db, pool) => write(db, `first ${pool}`)));
      let isOver = false;
      const failover = cluster.ask("kill_leader").finally(() => {
        isOver = true;
      });
      const work = pools.map(async (db, pool) => {
        for (let round = 0; !isOver && round < 10_000; round++) await write(db, `${pool} ${round}`);
      });
      await Promise.all([failover, ...work]);
      for (const [pool, db] of pools.entries()) {
        await write(db, `last ${pool}`);
        assert.equal(outcomes.get(`last ${pool}`), "done");
      }
    } finally {
      await Promise.all(pools.map((db) => db.destroy()));
    }
    const present = new Set(await stored(nodes));
    for (const [v, outcome] of outcomes) {
      if (!/OUTCOME_UNKNOWN/.test(outcome))
        assert.equal(present.has(v), outcome === "done", outcome);
    }
  },
};
