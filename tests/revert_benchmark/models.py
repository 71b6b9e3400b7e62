"""The shop application's tables, their initial rows, and the mistaken statements to revert."""

import sqlite3
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random

from sqlalchemy import ForeignKey, NullPool, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

CUSTOMERS, PRODUCTS, TAGS, ORDERS, LINES, REVIEWS = 500, 500, 20, 1000, 2500, 600
BRANDS = 25
STATUSES = ("new", "paid", "shipped", "cancelled")
# The first stamps of the doubled import and of the later writes. No two rows share a stamp.
IMPORT_STAMP, LATER_STAMP = 100_000, 200_000

MISTAKES = {
    "constant": "UPDATE orders SET status = 'cancelled'",
    "computed": "UPDATE product SET cents = cents * 2",
    "counter": "UPDATE product SET stock = 0",
    "all-children": "DELETE FROM line",
    "many-children": "DELETE FROM line WHERE quantity > 2",
    "parents": "DELETE FROM customer WHERE city < 'city 3'",
    "links": "DELETE FROM product_tag",
    "import": "INSERT INTO product (created, title, brand, cents, stock)"
    f" SELECT {IMPORT_STAMP} + id, title, brand, cents, stock FROM product",
    "drop": "DROP TABLE review",
}

ADD = "UPDATE orders SET total = total + new.quantity * new.cents WHERE id = new.order_id;"
SUBTRACT = "UPDATE orders SET total = total - old.quantity * old.cents WHERE id = old.order_id;"
TRIGGERS = f"""
CREATE TRIGGER line_added AFTER INSERT ON line BEGIN {ADD} END;
CREATE TRIGGER line_removed AFTER DELETE ON line BEGIN {SUBTRACT} END;
CREATE TRIGGER line_changed AFTER UPDATE ON line BEGIN {SUBTRACT} {ADD} END;
"""
WRONG_TOTALS = """SELECT 'orders', id FROM orders
    WHERE total != (SELECT total(quantity * cents) FROM line WHERE order_id = orders.id)"""


class Base(DeclarativeBase):
    pass


class Stamped(Base):
    """A row with a stamp (a unique creation number) to identify it, because SQLite reuses ids."""

    __abstract__ = True
    id: Mapped[int] = mapped_column(primary_key=True, sort_order=-2)
    created: Mapped[int] = mapped_column(sort_order=-1)


def owner(table: str) -> ForeignKey:
    return ForeignKey(f"{table}.id", ondelete="CASCADE")


class Customer(Stamped):
    __tablename__ = "customer"
    email: Mapped[str] = mapped_column(unique=True)
    city: Mapped[str]


class Product(Stamped):
    __tablename__ = "product"
    title: Mapped[str]
    brand: Mapped[int]
    cents: Mapped[int]
    stock: Mapped[int]


class Tag(Stamped):
    __tablename__ = "tag"
    name: Mapped[str] = mapped_column(unique=True)


class ProductTag(Base):
    __tablename__ = "product_tag"
    product_id: Mapped[int] = mapped_column(owner("product"), primary_key=True)
    tag_id: Mapped[int] = mapped_column(owner("tag"), primary_key=True)


class Order(Stamped):
    __tablename__ = "orders"
    customer_id: Mapped[int] = mapped_column(owner("customer"), index=True)
    status: Mapped[str]
    note: Mapped[str]
    total: Mapped[int]


class Line(Stamped):
    __tablename__ = "line"
    order_id: Mapped[int] = mapped_column(owner("orders"), index=True)
    product_id: Mapped[int] = mapped_column(ForeignKey("product.id"), index=True)
    quantity: Mapped[int]
    cents: Mapped[int]


class Review(Stamped):
    __tablename__ = "review"
    customer_id: Mapped[int] = mapped_column(owner("customer"), index=True)
    product_id: Mapped[int] = mapped_column(owner("product"), index=True)
    stars: Mapped[int]


# Parents come before their children.
TABLES = {table.name: table for table in Base.metadata.sorted_tables}
PARENTS = {
    name: {key.parent.name: key.column.table.name for key in table.foreign_keys}
    for name, table in TABLES.items()
}


def create(file: Path, dice: Random) -> None:
    Base.metadata.create_all(create_engine(f"sqlite:///{file}", poolclass=NullPool))

    def up_to(last: int) -> int:
        return dice.randint(1, last)

    rows: dict[str, list[tuple[object, ...]]] = {
        "customer": [(f"{n}@example.org", f"city {up_to(9)}") for n in range(CUSTOMERS)],
        "product": [(f"title {n}", up_to(BRANDS), up_to(9000), up_to(99)) for n in range(PRODUCTS)],
        "tag": [(f"tag {n}",) for n in range(TAGS)],
        "orders": [(up_to(CUSTOMERS), dice.choice(STATUSES), "", 0) for _ in range(ORDERS)],
        "line": [
            (1 + n * ORDERS // LINES, up_to(PRODUCTS), up_to(4), up_to(9000)) for n in range(LINES)
        ],
        "review": [(up_to(CUSTOMERS), up_to(PRODUCTS), up_to(5)) for _ in range(REVIEWS)],
    }
    links = [(up_to(PRODUCTS), up_to(TAGS)) for _ in range(2 * PRODUCTS)]
    stamps = count(1)
    with closing(sqlite3.connect(file)) as db, db:
        db.executescript(TRIGGERS)
        for table, values in rows.items():
            insert = f"INSERT INTO {table} VALUES (NULL, ?{', ?' * len(values[0])})"
            db.executemany(insert, [(next(stamps), *row) for row in values])
        db.executemany("INSERT OR IGNORE INTO product_tag VALUES (?, ?)", links)
