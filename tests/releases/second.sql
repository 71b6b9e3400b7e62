-- What each release stores after its takeover. Never change this file: the packed data came from it.
ALTER TABLE customers ADD COLUMN city TEXT DEFAULT 'Oslo';
INSERT INTO customers(name) VALUES('after the takeover');
DELETE FROM orders WHERE price < 1;
INSERT INTO orders VALUES(4, 3);
INSERT INTO notes VALUES('the lazy dog');
