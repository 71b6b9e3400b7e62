"""The soak test's application: records exactly one sale for each line of input."""

import sys
import time

import quorlite

RETRY_SECONDS = 0.2


def sell(db: quorlite.Connection, number: int) -> None:
    with db:
        db.execute("BEGIN IMMEDIATE")
        # An earlier try may have committed.
        if not db.execute("SELECT 1 FROM sales WHERE n = ?", (number,)).fetchone():
            db.execute("INSERT INTO sales VALUES(?)", (number,))
            db.execute("UPDATE till SET sold = sold + 1")


def main() -> None:
    db = quorlite.connect(sys.argv[1])
    for line in sys.stdin:
        while True:
            try:
                sell(db, int(line))
                break
            except quorlite.DatabaseError as error:
                print(repr(error), file=sys.stderr)
                time.sleep(RETRY_SECONDS)


if __name__ == "__main__":
    main()
