"""The shop application's writes through SQLAlchemy's ORM, and a record of each write's intent.

The record identifies rows by stamps (unique creation numbers), because SQLite reuses ids.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import TypeVar

from sqlalchemy import QueuePool, UpdateBase, create_engine, delete, func, select, update
from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import flag_modified

from .models import (
    BRANDS,
    CUSTOMERS,
    STATUSES,
    Base,
    Customer,
    Line,
    Order,
    Product,
    ProductTag,
    Review,
    Stamped,
    Tag,
)
from .node import Node

S = TypeVar("S", bound=Stamped)


@dataclass
class Intent:
    """A statement that uses stamps instead of ids, and sets only the values meant to change."""

    sql: str
    # The log entry of the write. Set only for bulk statements.
    entry: int | None = None


class NothingToDo(Exception):
    """The application's reads show that this write is not possible."""


class Application:
    def __init__(self, node: Node, dice: Random, first_stamp: int, *, saves_all: bool) -> None:
        self.node, self.dice, self.saves_all = node, dice, saves_all
        self.stamps = count(first_stamp)
        self.engine = create_engine("sqlite+libsql://127.0.0.1:4001", poolclass=QueuePool)
        self.session = Session(self.engine)
        self.record: list[Intent] = []
        self.pending: list[str] = []

    def close(self) -> None:
        self.engine.dispose()

    def write(self, weights: "Weights") -> None:
        """Commits one transaction."""
        while True:
            (action,) = self.dice.choices(list(weights), list(weights.values()))
            self.pending = []
            try:
                with self.session, self.session.begin():
                    action(self)
            except NothingToDo:
                continue
            entry = self.node.newest_entry() if action is Application.run_bulk else None
            self.record += [Intent(sql, entry) for sql in self.pending]
            return

    def pick(self, model: type[S]) -> S:
        place = select(self.dice.random() * func.max(model.id)).correlate(None).scalar_subquery()
        row = self.session.scalar(select(model).where(model.id > place).order_by(model.id).limit(1))
        if row is None:
            raise NothingToDo
        return row

    def insert(self, model: type[S], **values: Stamped | int | str) -> S:
        values["created"] = stamp = next(self.stamps)
        row = model(**{k: v.id if isinstance(v, Stamped) else v for k, v in values.items()})
        self.session.add(row)
        self.session.flush()
        meant = (stamp, *(v.created if isinstance(v, Stamped) else v for v in values.values()))
        self.pending.append(
            f"INSERT INTO {row.__tablename__} (id, {', '.join(values)}) VALUES {meant}"
        )
        return row

    def save(self, row: Stamped, column: str, value: object, meant: str) -> None:
        self.pending.append(
            f"UPDATE {row.__tablename__} SET {column} = {meant} WHERE id = {row.created}"
        )
        if self.saves_all:
            for other in row.__table__.columns:
                if not other.primary_key:
                    getattr(row, other.name)
                    flag_modified(row, other.name)
        setattr(row, column, value)
        self.session.flush()

    def assign(self, row: Stamped, column: str, value: int | str) -> None:
        if getattr(row, column) == value:
            raise NothingToDo
        self.save(row, column, value, repr(value))

    def add(self, row: Stamped, column: str, amount: int) -> None:
        self.save(row, column, getattr(type(row), column) + amount, f"{column} + {amount}")

    def sell(self) -> None:
        customer = self.pick(Customer)
        products = [self.pick(Product) for _ in range(self.dice.randint(1, 2))]
        order = self.insert(Order, customer_id=customer, status="new", note="", total=0)
        for product in dict.fromkeys(products):
            quantity, cents = self.dice.randint(1, 4), product.cents
            self.insert(Line, order_id=order, product_id=product, quantity=quantity, cents=cents)
            self.add(product, "stock", -quantity)

    def register(self) -> None:
        # A customer whose account has gone may register again.
        email = f"{self.dice.randrange(4 * CUSTOMERS)}@example.org"
        if self.session.scalar(select(Customer).filter_by(email=email)):
            raise NothingToDo
        self.insert(Customer, email=email, city=f"city {self.dice.randint(1, 9)}")

    def offer(self) -> None:
        self.insert(Product, title="new", brand=self.dice.randint(1, BRANDS), cents=990, stock=10)

    def review(self) -> None:
        customer, product = self.pick(Customer), self.pick(Product)
        self.insert(Review, customer_id=customer, product_id=product, stars=self.dice.randint(1, 5))

    def edit(self) -> None:
        number = self.dice.randint(1, 9000)
        edits: list[tuple[type[Stamped], str, int | str]] = [
            (Customer, "city", f"city {number}"),
            (Customer, "email", f"{next(self.stamps)}@example.org"),
            (Product, "title", f"title {number}"),
            (Product, "cents", number),
            (Product, "stock", number % 100),
            (Order, "note", f"note {number}"),
            (Line, "quantity", 1 + number % 4),
            (Review, "stars", 1 + number % 5),
        ]
        model, column, value = self.dice.choice(edits)
        self.assign(self.pick(model), column, value)

    def set_status(self) -> None:
        self.assign(self.pick(Order), "status", self.dice.choice(STATUSES))

    def restock(self) -> None:
        self.add(self.pick(Product), "stock", self.dice.randint(5, 50))

    def toggle_tag(self) -> None:
        product, tag = self.pick(Product), self.pick(Tag)
        pair = (product.created, tag.created)
        if link := self.session.get(ProductTag, (product.id, tag.id)):
            self.session.delete(link)
            self.pending.append(f"DELETE FROM product_tag WHERE (product_id, tag_id) = {pair}")
        else:
            self.session.add(ProductTag(product_id=product.id, tag_id=tag.id))
            self.pending.append(f"INSERT INTO product_tag VALUES {pair}")

    def remove(self) -> None:
        models: list[type[Stamped]] = [Line, Line, Review, Review, Order, Order, Customer, Product]
        row = self.pick(self.dice.choice(models))
        if isinstance(row, Product) and self.session.scalar(
            select(Line).filter_by(product_id=row.id)
        ):
            raise NothingToDo
        self.session.delete(row)
        self.pending.append(f"DELETE FROM {row.__tablename__} WHERE id = {row.created}")

    def run_bulk(self) -> None:
        brand, stamp = self.dice.randint(1, BRANDS), self.pick(Order).created
        due = (Order.status == "paid") & Order.created.between(stamp - 100, stamp)
        # These statements contain no ids, so they can be recorded as intents unchanged.
        statements: list[UpdateBase] = [
            update(Product).filter_by(brand=brand).values(cents=Product.cents + 10),
            update(Order).where(due).values(status="shipped"),
            delete(Review).filter_by(stars=1),
        ]
        statement = self.dice.choice(statements)
        self.session.execute(statement)
        self.pending.append(
            str(statement.compile(self.engine, compile_kwargs={"literal_binds": True}))
        )

    def create_missing_tables(self) -> None:
        Base.metadata.create_all(self.engine)


Weights = dict[Callable[[Application], None], float]
# The meaning of these writes is the same just before a revert and just after it.
BESIDE_A_REVERT: Weights = {
    Application.sell: 20,
    Application.review: 8,
    Application.edit: 30,
    Application.set_status: 12,
    Application.restock: 8,
}
ALL_WRITES: Weights = BESIDE_A_REVERT | {
    Application.register: 6,
    Application.offer: 2,
    Application.toggle_tag: 5,
    Application.remove: 8.5,
    Application.run_bulk: 0.5,
}
