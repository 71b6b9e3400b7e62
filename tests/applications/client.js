// Tests @libsql/client without an ORM.

import assert from "node:assert/strict";
import { explain } from "./cluster.js";
import { connect, fails, LOST, rivalWrites, stored, TIMED_OUT, withTable } from "./support.js";

/**
 * @param {string} value
 * @returns {import("@libsql/client").InStatement}
 */
const insert = (value) => ({ sql: "INSERT INTO t(v) VALUES (?)", args: [value] });

/** @type {import("./support.js").Tests} */
export const tests = {
  async "values of every type, on every node"(nodes) {
    const blobs = [0, 1, 2, 3, 100_000].map((n) => Uint8Array.from({ length: n }, (_, i) => ~i));
    const texts = ["", "a'\"\\\n\0\u00e9\u2028\u{1f600}"];
    const numbers = [2n ** 63n - 1n, -(2n ** 63n), 0.1, 2, 1e300, 5e-324];
    const values = [null, ...numbers, ...texts, ...blobs.map((blob) => blob.buffer)];
    await connect(nodes).batch([
      "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
      ...values.map((v) => ({ sql: "INSERT INTO t(v) VALUES (:v)", args: { v } })),
      "INSERT INTO t(v) VALUES (1e999)",
    ]);
    for (const url of nodes.urls) {
      const client = connect(nodes, { url, intMode: "bigint" });
      const { rows, columnTypes } = await client.execute("SELECT v, id FROM t ORDER BY id");
      const found = rows.map((row) => row.v);
      assert.deepEqual(found, [...values, Infinity]);
      assert.deepEqual(columnTypes, ["", "INTEGER"]);
    }
  },

  async "others see only what is committed"(nodes) {
    const client = await withTable(nodes);
    const kept = await client.transaction("write");
    await kept.execute(insert("kept"));
    assert.equal((await kept.execute("SELECT * FROM t")).rows.length, 1);
    assert.deepEqual(await stored(nodes), []);
    await kept.commit();
    const dropped = await client.transaction("write");
    assert.equal((await dropped.execute("DELETE FROM t")).rowsAffected, 1);
    await dropped.rollback();
    assert.deepEqual(await stored(nodes), ["kept"]);
  },

  async "savepoints and constraints leave the rest of a transaction"(nodes) {
    const tx = await (await withTable(nodes)).transaction("write");
    await tx.batch([insert("before"), "SAVEPOINT s", insert("inside"), "ROLLBACK TO s"]);
    await fails(tx.execute(insert("before")), /SQLITE_CONSTRAINT.*UNIQUE constraint failed: t.v/);
    const { rows, lastInsertRowid } = await tx.execute("INSERT INTO t VALUES (9, 'a') RETURNING *");
    assert.deepEqual([rows[0].v, lastInsertRowid], ["a", 9n]);
    await tx.commit();
    assert.deepEqual(await stored(nodes), ["before", "a"]);
  },

  async "a batch is all or nothing, and a script stops at its error"(nodes) {
    const client = await withTable(nodes);
    await fails(client.batch([insert("a"), insert("a")], "write"), /SQLITE_CONSTRAINT/);
    const results = await client.batch([insert("b"), "SELECT count(*) FROM t"], "deferred");
    assert.equal(results[1].rows[0][0], 1);
    const script = "INSERT INTO t(v) VALUES ('c'); SELECT * FROM missing; DELETE FROM t";
    await fails(client.executeMultiple(script), /no such table/);
    assert.deepEqual(await stored(nodes), ["b", "c"]);
  },

  async "foreign keys are on, except in a migration"(nodes) {
    const client = await withTable(nodes);
    await client.execute("CREATE TABLE child (id REFERENCES t ON DELETE CASCADE)");
    await fails(client.execute("INSERT INTO child VALUES (1)"), /FOREIGN KEY/);
    await client.batch([insert("a"), insert("b"), "INSERT INTO child VALUES (1), (2)"]);
    await client.migrate(["DELETE FROM t WHERE id = 1"]);
    await client.execute("DELETE FROM t WHERE id = 2");
    assert.deepEqual(await stored(nodes, "SELECT id FROM child"), [1]);
  },

  async "a transaction that has read keeps its snapshot, and cannot write later"(nodes) {
    const client = await withTable(nodes);
    const [read, deferred] = [
      await client.transaction("read"),
      await client.transaction("deferred"),
    ];
    for (const tx of [read, deferred]) await tx.execute("SELECT * FROM t");
    await rivalWrites(nodes);
    for (const tx of [read, deferred])
      assert.deepEqual((await tx.execute("SELECT * FROM t")).rows, []);
    await fails(read.execute(insert("a")), /SQLITE_READONLY/);
    await fails(deferred.execute(insert("a")), /SQLITE_BUSY/);
    for (const tx of [read, deferred]) await tx.rollback();
  },

  async "concurrent transactions lose no update"(nodes) {
    await (await withTable(nodes)).execute(insert("0"));
    /** @type {(url: string) => Promise<void>} */
    const increment = async (url) => {
      const tx = await connect(nodes, { url }).transaction("write");
      try {
        const old = Number((await tx.execute("SELECT v FROM t")).rows[0].v);
        await tx.execute({ sql: "UPDATE t SET v = ?", args: [String(old + 1)] });
        return await tx.commit();
      } catch (error) {
        if (!/TRANSACTION_TIMEOUT|TRANSACTION_LOST|UNAVAILABLE/.test(explain(error))) throw error;
      } finally {
        tx.close();
      }
      return increment(url);
    };
    const all = await Promise.allSettled([...nodes.urls, ...nodes.urls].map(increment));
    for (const one of all) if (one.status === "rejected") throw one.reason;
    assert.deepEqual(await stored(nodes), ["6"]);
  },

  async "tokens and permissions"(nodes) {
    await withTable(nodes);
    for (const authToken of [undefined, "wrong", "reader:wrong"]) {
      await fails(connect(nodes, { authToken }).execute("SELECT 1"), /UNAUTHORIZED|401/);
    }
    const reader = connect(nodes, { authToken: "reader:password-of-the-reader" });
    assert.deepEqual((await reader.execute("SELECT * FROM t")).rows, []);
    await fails(reader.execute(insert("a")), /SQLITE_AUTH/);
  },

  async "commit fails after a time-out"(nodes) {
    const tx = await (await withTable(nodes)).transaction("write");
    await tx.execute(insert("lost"));
    await rivalWrites(nodes);
    await fails(tx.execute(insert("later")), TIMED_OUT);
    await fails(tx.commit(), TIMED_OUT);
    assert.deepEqual(await stored(nodes), ["rival"]);
  },

  async "commit fails after a failover, and the client goes on"(nodes, cluster) {
    const client = await withTable(nodes);
    const tx = await client.transaction("write");
    await tx.execute(insert("lost"));
    await cluster.ask("kill_leader");
    await fails(tx.execute(insert("later")), LOST);
    await fails(tx.commit(), /TRANSACTION_LOST|TRANSACTION_CLOSED/);
    await client.execute(insert("again"));
    assert.deepEqual(await stored(nodes), ["again"]);
  },
};
