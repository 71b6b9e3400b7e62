/* SQLite's source, with two changes, and three functions that its API lacks. */

/* SQLite leaves out the triggers when it loads the schema of a read-only database. We compile
 * statements on such connections to learn what they would do, and open files that way to check
 * them. Without the triggers, DROP TRIGGER IF EXISTS would look like a read, and a file with a
 * malformed trigger would look valid. These macros make the schema loader see a writable database.
 *
 * The first word of the argument tells a call from a declaration or definition, which is only
 * renamed. A new kind of call in a later SQLite does not compile. */
#define sqlite3BtreeIsReadonly(argument) QUORLITE_READONLY_##argument)
#define QUORLITE_READONLY_Btree quorlite_is_readonly(Btree
#define QUORLITE_READONLY_pBt quorlite_is_readonly(pBt
#define QUORLITE_READONLY_db quorlite_seems_readonly(__func__, db

/* SQLite keeps the names of a statement's parameters in a list, and searches it once for each
 * parameter. With 250,000 names that takes minutes, during which nothing can cancel the statement.
 * These macros send the calls of the list's three functions to the versions below, which add hash
 * tables. They work like the macros above. */
#define sqlite3VListAdd(...) QUORLITE_ADD_##__VA_ARGS__)
#define QUORLITE_ADD_sqlite3 quorlite_append_name(sqlite3
#define QUORLITE_ADD_db quorlite_add_name(db
#define sqlite3VListNameToNum(...) QUORLITE_NUMBER_##__VA_ARGS__)
#define QUORLITE_NUMBER_VList quorlite_unused_search_for_number(VList
#define QUORLITE_NUMBER_pParse quorlite_find_number(pParse
#define QUORLITE_NUMBER_p quorlite_find_number(p
#define sqlite3VListNumToName(...) QUORLITE_NAME_##__VA_ARGS__)
#define QUORLITE_NAME_VList quorlite_unused_search_for_name(VList
#define QUORLITE_NAME_pParse quorlite_find_name(pParse
#define QUORLITE_NAME_p quorlite_find_name(p

struct Btree;
struct sqlite3;
static int quorlite_seems_readonly(const char *caller, struct Btree *tree);
static int *quorlite_add_name(struct sqlite3 *db, int *list, const char *name, int length, int number);
static int quorlite_find_number(int *list, const char *name, int length);
static const char *quorlite_find_name(int *list, int number);

/* These macros send the calls that compile a statement to sqlite_outline.c, in the same way. */
#define sqlite3Select(...) QUORLITE_SELECT_##__VA_ARGS__)
#define QUORLITE_SELECT_Parse quorlite_compile_select(Parse
#define QUORLITE_SELECT_pParse quorlite_select(pParse
#define sqlite3MultiValues(...) QUORLITE_VALUES_##__VA_ARGS__)
#define QUORLITE_VALUES_Parse quorlite_compile_values(Parse
#define QUORLITE_VALUES_pParse quorlite_values(pParse
#define sqlite3Insert(...) QUORLITE_INSERT_##__VA_ARGS__)
#define QUORLITE_INSERT_Parse quorlite_compile_insert(Parse
#define QUORLITE_INSERT_pParse quorlite_insert(pParse
#define sqlite3Update(...) QUORLITE_UPDATE_##__VA_ARGS__)
#define QUORLITE_UPDATE_Parse quorlite_compile_update(Parse
#define QUORLITE_UPDATE_pParse quorlite_update(pParse
#define sqlite3DeleteFrom(...) QUORLITE_DELETE_##__VA_ARGS__)
#define QUORLITE_DELETE_Parse quorlite_compile_delete(Parse
#define QUORLITE_DELETE_pParse quorlite_delete(pParse

struct Expr;
struct ExprList;
struct IdList;
struct Parse;
struct SelectDest;
struct SrcList;
struct Upsert;
static struct Select *quorlite_values(struct Parse *, struct Select *, struct ExprList *);
static int quorlite_select(struct Parse *, struct Select *, struct SelectDest *);
static void quorlite_insert(struct Parse *, struct SrcList *, struct Select *, struct IdList *, int,
                            struct Upsert *);
static void quorlite_update(struct Parse *, struct SrcList *, struct ExprList *, struct Expr *, int,
                            struct ExprList *, struct Expr *, struct Upsert *);
static void quorlite_delete(struct Parse *, struct SrcList *, struct Expr *, struct ExprList *,
                            struct Expr *);

#include "sqlite3.c"
#include "sqlite_outline.c"

static int quorlite_seems_readonly(const char *caller, Btree *tree) {
  return strcmp(caller, "sqlite3InitOne") != 0 && quorlite_is_readonly(tree);
}

/* The list is an array of integers: its capacity, the part in use, and then the entries. An entry
 * has a number, its own size and a name, so it takes at least three integers.
 *
 * Two hash tables with linear probing follow in the same allocation, by name and by number. A slot
 * holds the offset of an entry, or 0. Each table has half as many slots as the list has integers,
 * so at least a third of them stay free. */
enum { QUORLITE_BY_NAME, QUORLITE_BY_NUMBER };

/* Returns the slot that a search for this key visits at the given attempt. */
static int *quorlite_slot(int *list, int table, u32 hash, u32 attempt) {
  u32 slots = list[0] / 2;
  /* The multiplication spreads consecutive keys over the table. */
  u32 first = (u64)(u32)(hash * 0x9e3779b1u) * slots >> 32;
  return list + list[0] + table * slots + (first + attempt) % slots;
}

/* FNV-1a. */
static u32 quorlite_hash_name(const char *name, int length) {
  u32 hash = 0x811c9dc5u;
  for (int i = 0; i < length; i++) hash = (hash ^ (u8)name[i]) * 0x01000193u;
  return hash;
}

static void quorlite_index_entry(int *list, int table, u32 hash, int entry) {
  u32 attempt = 0;
  while (*quorlite_slot(list, table, hash, attempt)) attempt++;
  *quorlite_slot(list, table, hash, attempt) = entry;
}

/* If allocation fails, the list is unchanged or freed, and the statement fails to compile. */
static int *quorlite_add_name(sqlite3 *db, int *list, const char *name, int length, int number) {
  int capacity = list ? list[0] : 0;
  int entry = list ? list[1] : 0;
  list = quorlite_append_name(db, list, name, length, number);
  if (list && list[0] != capacity) {
    /* SQLite has resized the allocation, so the tables are built again. */
    list = sqlite3DbReallocOrFree(db, list, 2 * (u64)list[0] * sizeof(int));
    if (list) memset(list + list[0], 0, list[0] * sizeof(int));
    entry = 2;
  }
  for (; list && entry < list[1]; entry += list[entry + 1]) {
    const char *own = (const char *)&list[entry + 2];
    u32 hash = quorlite_hash_name(own, sqlite3Strlen30(own));
    quorlite_index_entry(list, QUORLITE_BY_NAME, hash, entry);
    quorlite_index_entry(list, QUORLITE_BY_NUMBER, list[entry], entry);
  }
  return list;
}

static int quorlite_find_number(int *list, const char *name, int length) {
  u32 hash = quorlite_hash_name(name, length);
  for (u32 attempt = 0; list; attempt++) {
    int entry = *quorlite_slot(list, QUORLITE_BY_NAME, hash, attempt);
    if (!entry) break;
    const char *own = (const char *)&list[entry + 2];
    if (strncmp(own, name, length) == 0 && own[length] == 0) return list[entry];
  }
  return 0;
}

static const char *quorlite_find_name(int *list, int number) {
  for (u32 attempt = 0; list; attempt++) {
    int entry = *quorlite_slot(list, QUORLITE_BY_NUMBER, number, attempt);
    if (!entry) break;
    if (list[entry] == number) return (const char *)&list[entry + 2];
  }
  return 0;
}

/* Sets the result of changes(), as sqlite3_set_last_insert_rowid does for the row id.
 * Overriding the SQL function is not enough: it cannot tell that a statement of a trigger has ended
 * with no changed row. */
void quorlite_set_changes(sqlite3 *db, sqlite3_uint64 count) { db->nChange = count; }

/* Changes the limit of the main database's page cache to `kib`, or with 0 restores it. Unlike
 * PRAGMA cache_size, this compiles no statement and leaves the memory for sorts as it is. */
void quorlite_limit_cache(sqlite3 *db, int kib) {
  sqlite3BtreeSetCacheSize(db->aDb[0].pBt, kib ? -kib : db->aDb[0].pSchema->cache_size);
}

/* Converts a real as the parser does. A query with CAST takes many times as long. */
double quorlite_read_real(const char *text) {
  double value;
  sqlite3AtoF(text, &value);
  return value;
}
