/* SQLite's source, with one correction and two functions that its API lacks. */

/* SQLite strips a leading byte order mark from UTF-16 text that an application hands to it. By
 * mistake, vdbeColumnFromOverflow does that to a stored text too, and the next UPDATE of the row
 * stores the loss. These macros skip the stripping for a stored text. They know it by its
 * destructor, sqlite3RCStrUnref, which no other UTF-16 text has.
 *
 * Where the function is declared or defined, its argument begins with `Mem`: that is only renamed.
 * At its one call, the argument is `pMem`: that gets the condition. */
#define sqlite3VdbeMemHandleBom(argument) QUORLITE_BOM_##argument)
#define QUORLITE_BOM_Mem quorlite_strip_bom(Mem
#define QUORLITE_BOM_pMem (xDel != sqlite3RCStrUnref && quorlite_strip_bom(pMem)

#include "sqlite3.c"

/* Sets the result of changes(), as sqlite3_set_last_insert_rowid does for the row id.
 * Overriding the SQL function is not enough: it cannot tell that a statement of a trigger has ended
 * with no changed row. */
void quorlite_set_changes(sqlite3 *db, sqlite3_uint64 count) { db->nChange = count; }

/* Converts a real as the parser does. A query with CAST takes many times as long. */
double quorlite_read_real(const char *text) {
  double value;
  sqlite3AtoF(text, &value);
  return value;
}
