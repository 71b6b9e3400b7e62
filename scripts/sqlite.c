/* SQLite's source, unchanged, and one function that its API lacks. */
#include "sqlite3.c"

/* Sets the result of changes(), as sqlite3_set_last_insert_rowid does for the row id.
 * Overriding the SQL function is not enough: it cannot tell that a statement of a trigger has ended
 * with no changed row. */
void quorlite_set_changes(sqlite3 *db, sqlite3_uint64 count) { db->nChange = count; }
