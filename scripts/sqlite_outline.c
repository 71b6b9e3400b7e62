/* Reports the expressions of a statement with their names resolved, so that the module
 * `engine::run::untyped` can see how each parameter is used. sqlite.c includes this file.
 *
 * While a thread is in quorlite_outline, the parser's calls that would generate code arrive here
 * instead. Each part of the statement is put into a SELECT, for which SQLite expands the views and
 * resolves the names. The trees are then reported as the steps of a stack machine, operands first.
 * `untyped::uses` documents the steps. Nothing runs, and no trigger is compiled. */

typedef struct {
  const char *op;
  const char *text;
  /* How many entries the step takes from the stack. */
  int operands;
  int cursor;
  int number;
  int affinity;
} QuorliteStep;

typedef struct {
  void (*report)(void *context, const QuorliteStep *step);
  void *context;
} QuorliteListener;

static _Thread_local const QuorliteListener *quorlite_listener;

#define QUORLITE_STEP(...) \
  quorlite_listener->report(quorlite_listener->context, &(QuorliteStep){__VA_ARGS__})

static void quorlite_report_expr(Expr *expr);
static void quorlite_report_select(Select *select);

/* SQLite also compiles statements of its own, for example to load the schema. */
static int quorlite_is_outlined(Parse *parse) {
  return quorlite_listener && !parse->pOuterParse && !parse->nested;
}

/* Pushes each expression, and returns how many there are. */
static int quorlite_report_list(ExprList *list) {
  int count = list ? list->nExpr : 0;
  for (int i = 0; i < count; i++) quorlite_report_expr(list->a[i].pExpr);
  return count;
}

/* Reports a clause that SQLite converts to a number, such as WHERE or LIMIT. */
static void quorlite_report_clause(Expr *expr) {
  if (!expr) return;
  quorlite_report_expr(expr);
  QUORLITE_STEP("call", "+", 1);
  QUORLITE_STEP("drop", 0, 1);
}

static void quorlite_report_sort(ExprList *terms) {
  QUORLITE_STEP("sort", 0, quorlite_report_list(terms));
}

static int quorlite_is_full_text(Table *table) {
  return IsVirtual(table) && !sqlite3StrNICmp(table->u.vtab.azArg[0], "fts", 3);
}

/* A negative column is the row id. */
static void quorlite_report_column(Table *table, int cursor, int column) {
  Column *declared = table && column >= 0 ? &table->aCol[column] : 0;
  if (declared && quorlite_is_full_text(table) && !sqlite3StrICmp(declared->zCnName, table->zName)) {
    /* This hidden column is compared with the words to search for. */
    QUORLITE_STEP("column", .cursor = -1, .affinity = SQLITE_AFF_TEXT);
    return;
  }
  QUORLITE_STEP("column", declared ? sqlite3ColumnType(declared, "") : "", .cursor = cursor,
                .number = column, .affinity = declared ? declared->affinity : SQLITE_AFF_INTEGER);
}

/* Pushes the operands of any expression, and returns how many there are. */
static int quorlite_report_operands(Expr *expr) {
  int count = 0;
  if (ExprHasProperty(expr, EP_TokenOnly | EP_Leaf)) return 0;
  if (expr->pLeft) quorlite_report_expr(expr->pLeft), count++;
  if (expr->pRight) quorlite_report_expr(expr->pRight), count++;
  if (!ExprUseXSelect(expr)) return count + quorlite_report_list(expr->x.pList);
  quorlite_report_select(expr->x.pSelect);
  return count + 1;
}

static void quorlite_report_call(Expr *call) {
  if (call->pLeft) quorlite_report_sort(call->pLeft->x.pList);
  if (ExprHasProperty(call, EP_WinFunc)) {
    quorlite_report_clause(call->y.pWin->pFilter);
    quorlite_report_clause(call->y.pWin->pStart);
    quorlite_report_clause(call->y.pWin->pEnd);
    quorlite_report_sort(call->y.pWin->pPartition);
    quorlite_report_sort(call->y.pWin->pOrderBy);
  }
  QUORLITE_STEP("call", call->u.zToken, quorlite_report_list(call->x.pList));
}

static void quorlite_report_expr(Expr *expr) {
  QuorliteStep step = {"call", ""};
  switch (expr->op) {
    case TK_FUNCTION: case TK_AGG_FUNCTION: quorlite_report_call(expr); return;
    case TK_COLUMN: quorlite_report_column(expr->y.pTab, expr->iTable, expr->iColumn); return;
    case TK_COLLATE: case TK_SELECT: quorlite_report_operands(expr); return;
    case TK_SELECT_COLUMN:
      quorlite_report_expr(expr->pLeft);
      QUORLITE_STEP("field", 0, 1, .number = expr->iColumn);
      return;
    case TK_VARIABLE:
      step = (QuorliteStep){"parameter", expr->u.zToken, .number = expr->iColumn};
      break;
    case TK_CAST:
      step = (QuorliteStep){"cast", .affinity = sqlite3AffinityType(expr->u.zToken, 0)};
      break;
    case TK_STRING: step = (QuorliteStep){"string", expr->u.zToken}; break;
    case TK_NULL: step.op = "null"; break;
    case TK_VECTOR: step.op = "row"; break;
    case TK_EQ: case TK_NE: case TK_IS: case TK_ISNOT: step.op = "equal"; break;
    case TK_IN: step.op = ExprUseXSelect(expr) ? "equal" : "in"; break;
    case TK_LT: case TK_LE: case TK_GT: case TK_GE: case TK_BETWEEN: step.op = "less"; break;
    case TK_CASE: step = (QuorliteStep){expr->pLeft ? "case" : "call", "iif"}; break;
    case TK_UPLUS: step.text = "coalesce"; break;
    case TK_CONCAT: step.text = "concat"; break;
    case TK_EXISTS: case TK_ISNULL: case TK_NOTNULL: step.text = "count"; break;
    case TK_INTEGER: case TK_FLOAT: case TK_TRUEFALSE: case TK_TRUTH: case TK_LIMIT:
    case TK_AND: case TK_OR: case TK_NOT: case TK_UMINUS:
    case TK_PLUS: case TK_MINUS: case TK_STAR: case TK_SLASH: case TK_REM:
    case TK_BITAND: case TK_BITOR: case TK_BITNOT: case TK_LSHIFT: case TK_RSHIFT:
      step.text = "+";
      break;
  }
  step.operands = quorlite_report_operands(expr);
  quorlite_listener->report(quorlite_listener->context, &step);
}

/* Pushes the row of a SELECT, without the others of its compound. */
static void quorlite_report_arm(Select *arm) {
  for (int i = 0; i < arm->pSrc->nSrc; i++) {
    SrcItem *item = &arm->pSrc->a[i];
    if (item->fg.isRecursive) {
      QUORLITE_STEP("source", .cursor = item->iCursor);
    } else if (item->fg.isSubquery) {
      quorlite_report_select(item->u4.pSubq->pSelect);
      QUORLITE_STEP("source", .cursor = item->iCursor);
      QUORLITE_STEP("drop", 0, 1);
    } else if (item->fg.isTabFunc) {
      const char *name = quorlite_is_full_text(item->pSTab) ? "match" : item->zName;
      QUORLITE_STEP("call", name, quorlite_report_list(item->u1.pFuncArg));
      QUORLITE_STEP("drop", 0, 1);
    }
  }
  quorlite_report_clause(arm->pWhere);
  quorlite_report_clause(arm->pHaving);
  quorlite_report_clause(arm->pLimit);
  quorlite_report_sort(arm->pGroupBy);
  QUORLITE_STEP("row", 0, quorlite_report_list(arm->pEList));
}

/* Pushes one row. The arms are visited in a loop, because each row of VALUES is an arm. */
static void quorlite_report_select(Select *select) {
  Select *arm = select;
  for (; arm->pPrior; arm = arm->pPrior) arm->pPrior->pNext = arm;
  quorlite_report_arm(arm);
  while (arm != select) {
    arm = arm->pNext;
    quorlite_report_arm(arm);
    QUORLITE_STEP(arm->op == TK_ALL ? "union all" : "union", 0, 2);
  }
  for (int i = 0; select->pOrderBy && i < select->pOrderBy->nExpr; i++) {
    struct ExprList_item *term = &select->pOrderBy->a[i];
    if (term->u.x.iOrderByCol) {
      QUORLITE_STEP("field", .number = term->u.x.iOrderByCol - 1);
    } else {
      quorlite_report_expr(term->pExpr);
    }
    QUORLITE_STEP("sort", 0, 1);
  }
}

/* Resolves a SELECT and pushes its row. Returns false after an error. */
static int quorlite_resolve(Parse *parse, Select *select, NameContext *outer) {
  if (select) sqlite3SelectPrep(parse, select, outer);
  if (!select || parse->nErr || parse->db->mallocFailed) return 0;
  quorlite_report_select(select);
  return 1;
}

/* Returns the table that a statement changes, or 0 after an error. */
static Table *quorlite_find_target(Parse *parse, SrcList *tables) {
  if (parse->nErr || parse->db->mallocFailed) return 0;
  tables->a[0].fg.notCte = 1;
  Table *table = sqlite3LocateTableItem(parse, 0, &tables->a[0]);
  return table && !sqlite3ViewGetColumnNames(parse, table) ? table : 0;
}

/* Builds SELECT columns FROM target AS alias WHERE condition, from copies of its arguments. */
static Select *quorlite_select_from(Parse *parse, SrcList *tables, const char *alias,
                                    ExprList *columns, Expr *condition) {
  sqlite3 *db = parse->db;
  SrcList *from = sqlite3SrcListAppend(parse, 0, 0, 0);
  if (!from) return 0;
  from->a[0].zName = sqlite3DbStrDup(db, tables->a[0].zName);
  from->a[0].zAlias = sqlite3DbStrDup(db, alias);
  from->a[0].fg.notCte = 1;
  return sqlite3SelectNew(parse, sqlite3ExprListDup(db, columns, 0), from,
                          sqlite3ExprDup(db, condition, 0), 0, 0, 0, 0, 0);
}

/* Pushes a column that receives a value. */
static void quorlite_report_destination(Table *table, int column) {
  if (column >= 0 && quorlite_is_full_text(table)) {
    /* A full-text table stores any value as it is, and only reads its text. */
    QUORLITE_STEP("null");
    return;
  }
  quorlite_report_column(table, -1, column);
  /* The trigger of a view gets the value without the conversion that a table would apply. */
  if (IsView(table)) QUORLITE_STEP("call", "coalesce", 1);
}

/* Reports and deletes a SELECT whose columns are the assignments of SET. */
static void quorlite_report_set(Parse *parse, Table *table, Select *select, NameContext *outer) {
  if (quorlite_resolve(parse, select, outer)) {
    for (int i = 0; i < select->pEList->nExpr; i++) {
      quorlite_report_destination(table, sqlite3ColumnIndex(table, select->pEList->a[i].zEName));
    }
    QUORLITE_STEP("row", 0, select->pEList->nExpr);
    QUORLITE_STEP("store", 0, 2);
  }
  sqlite3SelectDelete(parse->db, select);
}

static void quorlite_report_returning(Parse *parse, SrcList *tables) {
  if (!parse->bReturning || parse->nErr) return;
  Select *select = quorlite_select_from(parse, tables, 0, parse->u1.d.pReturning->pReturnEL, 0);
  if (quorlite_resolve(parse, select, 0)) QUORLITE_STEP("show", 0, 1);
  sqlite3SelectDelete(parse->db, select);
}

static void quorlite_report_upsert(Parse *parse, Table *table, SrcList *tables, Upsert *upsert) {
  Select *excluded = quorlite_select_from(parse, tables, "excluded", 0, 0);
  if (quorlite_resolve(parse, excluded, 0)) {
    NameContext outer = {.pParse = parse, .pSrcList = excluded->pSrc};
    QUORLITE_STEP("drop", 0, 1);
    quorlite_report_set(parse, table,
                        quorlite_select_from(parse, tables, tables->a[0].zAlias,
                                             upsert->pUpsertSet, upsert->pUpsertWhere),
                        &outer);
  }
  sqlite3SelectDelete(parse->db, excluded);
}

static int quorlite_select(Parse *parse, Select *select, SelectDest *destination) {
  if (!quorlite_is_outlined(parse)) return quorlite_compile_select(parse, select, destination);
  if (!quorlite_resolve(parse, select, 0)) return 1;
  /* The other destination is CREATE TABLE AS, in which a parameter's column gets no type. */
  if (destination->eDest != SRT_Output) QUORLITE_STEP("call", "", 1);
  QUORLITE_STEP("show", 0, 1);
  return 0;
}

/* The parser would generate code for the rows of VALUES at once, unless it has seen WITH. */
static Select *quorlite_values(Parse *parse, Select *rows, ExprList *row) {
  if (quorlite_is_outlined(parse)) parse->bHasWith = 1;
  return quorlite_compile_values(parse, rows, row);
}

/* Like the functions that they replace, the next three own their arguments. */
static void quorlite_insert(Parse *parse, SrcList *tables, Select *rows, IdList *names,
                            int on_error, Upsert *upserts) {
  if (!quorlite_is_outlined(parse)) {
    quorlite_compile_insert(parse, tables, rows, names, on_error, upserts);
    return;
  }
  Table *table = quorlite_find_target(parse, tables);
  if (table && quorlite_resolve(parse, rows, 0)) {
    int count = 0;
    for (int i = 0; i < (names ? names->nId : table->nCol); i++) {
      if (!names && (table->aCol[i].colFlags & COLFLAG_NOINSERT)) continue;
      quorlite_report_destination(table, names ? sqlite3ColumnIndex(table, names->a[i].zName) : i);
      count++;
    }
    QUORLITE_STEP("row", 0, count);
    QUORLITE_STEP("store", 0, 2);
  }
  for (Upsert *upsert = upserts; table && upsert; upsert = upsert->pNextUpsert) {
    if (upsert->pUpsertSet) quorlite_report_upsert(parse, table, tables, upsert);
  }
  if (table) quorlite_report_returning(parse, tables);
  sqlite3SrcListDelete(parse->db, tables);
  sqlite3SelectDelete(parse->db, rows);
  sqlite3IdListDelete(parse->db, names);
  sqlite3UpsertDelete(parse->db, upserts);
}

static void quorlite_update(Parse *parse, SrcList *tables, ExprList *changes, Expr *where,
                            int on_error, ExprList *order, Expr *limit, Upsert *upsert) {
  if (!quorlite_is_outlined(parse)) {
    quorlite_compile_update(parse, tables, changes, where, on_error, order, limit, upsert);
    return;
  }
  Table *table = quorlite_find_target(parse, tables);
  if (table) quorlite_report_returning(parse, tables);
  Select *select = sqlite3SelectNew(parse, changes, tables, where, 0, 0, order, 0, limit);
  quorlite_report_set(parse, table, select, 0);
}

static void quorlite_delete(Parse *parse, SrcList *tables, Expr *where, ExprList *order,
                            Expr *limit) {
  if (!quorlite_is_outlined(parse)) {
    quorlite_compile_delete(parse, tables, where, order, limit);
    return;
  }
  if (quorlite_find_target(parse, tables)) quorlite_report_returning(parse, tables);
  Select *select = sqlite3SelectNew(parse, 0, tables, where, 0, 0, order, 0, limit);
  if (quorlite_resolve(parse, select, 0)) QUORLITE_STEP("drop", 0, 1);
  sqlite3SelectDelete(parse->db, select);
}

/* Reports the first statement of `sql`, and returns the result code of compiling it. */
int quorlite_outline(sqlite3 *db, const char *sql, int bytes,
                     void (*report)(void *, const QuorliteStep *), void *context) {
  sqlite3_stmt *statement = 0;
  QuorliteListener listener = {report, context};
  quorlite_listener = &listener;
  int code = sqlite3_prepare_v2(db, sql, bytes, &statement, 0);
  quorlite_listener = 0;
  sqlite3_finalize(statement);
  return code;
}
