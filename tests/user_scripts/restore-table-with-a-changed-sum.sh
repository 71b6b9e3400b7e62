#!/usr/bin/env bash
# `restore --table` updates a sum that triggers maintain, and keeps a direct change of that sum.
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
quorlite restore --table payments monday.db
rows '10 20 30' 'SELECT amount FROM payments'
rows 65 'SELECT balance FROM accounts'
