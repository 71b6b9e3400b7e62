#!/usr/bin/env bash
# `restore --table` refuses to leave a sum stale that triggers maintain, and restores it on request.
source "$(dirname "$0")/lib.sh"

start_node 1
quorlite script - <<'END'
CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INTEGER);
CREATE TABLE payments(id INTEGER PRIMARY KEY, account INTEGER, amount INTEGER);
CREATE TRIGGER paid AFTER INSERT ON payments BEGIN
    UPDATE accounts SET balance = balance + new.amount WHERE id = new.account;
END;
CREATE TRIGGER cancelled AFTER DELETE ON payments BEGIN
    UPDATE accounts SET balance = balance - old.amount WHERE id = old.account;
END;
INSERT INTO accounts VALUES (1, 0);
INSERT INTO payments VALUES (1, 1, 10), (2, 1, 20), (3, 1, 30);
END
quorlite backup -o monday.db
sql 'DELETE FROM payments WHERE id = 2'
sql 'UPDATE accounts SET balance = balance + 5'
exits 1 quorlite restore --table payments monday.db
rows '10 30' 'SELECT amount FROM payments'
rows 45 'SELECT balance FROM accounts'
quorlite restore --table payments --table accounts monday.db
rows '10 20 30' 'SELECT amount FROM payments'
rows 60 'SELECT balance FROM accounts'
