-- name: triggers
-- The name, table and SQL of each trigger.
SELECT the_trigger.name, its_table.name, the_trigger.sql
FROM main.sqlite_master AS the_trigger
-- A trigger's tbl_name is spelled as its author typed it, so the name is taken from the table or view.
JOIN main.sqlite_master AS its_table
    ON its_table.name = the_trigger.tbl_name COLLATE NOCASE AND its_table.type <> 'trigger'
WHERE the_trigger.type = 'trigger'
-- SQLite fires the newest trigger first.
ORDER BY the_trigger.rowid DESC;
