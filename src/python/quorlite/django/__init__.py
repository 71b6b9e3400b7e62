"""Django's SQLite backend on a Quorlite cluster: `"ENGINE": "quorlite.django"`.

| module     | job                                                     |
|------------|---------------------------------------------------------|
| base       | connects, and begins transactions                       |
| client     | starts `dbshell`                                        |
| creation   | gives tests a node of their own, and guards the cluster |
| operations | implements Django's SQL hooks                           |
| compiler   | replaces the expressions that have no such hook         |
| dates      | SQL for dates, times and durations                      |
| zones      | SQL that converts between time zones                    |
| fragments  | SQL with its parameters                                 |

Django's own backend registers Python functions with SQLite, which a server cannot
call. Most of this package replaces them with plain SQL.
"""
