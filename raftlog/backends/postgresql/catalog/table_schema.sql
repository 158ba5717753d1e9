-- name: partition_root
-- The schema and name of the topmost partitioned table above pg_class c as an array, or NULL if c is not a partition.
CASE WHEN c.relispartition THEN (
    SELECT ARRAY[root_schema.nspname::text, root.relname::text]
    FROM pg_class root
    JOIN pg_namespace root_schema ON root_schema.oid = root.relnamespace
    WHERE root.oid = pg_catalog.pg_partition_root(c.oid)::oid
) END

-- name: partition_roots
-- The OID and the partition_root of each partition that stores rows.
SELECT c.oid::bigint, {{ partition_root }}
FROM pg_class c
WHERE c.relispartition AND c.relkind = 'r';

-- name: tables
-- The OID, schema and name of each table, PostgreSQLTable.is_opaque and is_view, and its partition_root.
SELECT
    c.oid,
    n.nspname,
    c.relname,
    c.relrowsecurity
        OR EXISTS (
            SELECT 1
            FROM pg_trigger t
            WHERE t.tgrelid = c.oid
                AND NOT t.tgisinternal
                AND t.tgname NOT LIKE 'raftlog\_%%'
        )
        OR EXISTS (SELECT 1 FROM pg_rewrite r WHERE r.ev_class = c.oid),
    c.relkind = 'm',
    {{ partition_root }}
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'm')

-- name: table_by_name
{{ tables }} AND n.nspname = %s AND c.relname = %s;

-- name: table_by_oid
{{ tables }} AND c.oid = %s;

-- name: columns
-- The columns of a table, as the fields of a _Column. Parameter: its OID.
-- Nothing here depends on the session's search_path, so every host describes a table in the same way. Nothing locks
-- the table, as pg_get_expr() would: a commit runs this after PREPARE, and would wait for its own transaction.
SELECT
    a.attname,
    a.attnum,
    concat_ws(' ', (SELECT nspname FROM pg_namespace WHERE oid = t.typnamespace), t.typname, a.atttypmod),
    a.attgenerated <> '',
    a.attidentity = 'a',
    description.*
FROM pg_attribute a
-- Without OFFSET 0, the planner may scan pg_type, which has two rows for each table.
CROSS JOIN LATERAL (SELECT * FROM pg_type WHERE oid = a.atttypid OFFSET 0) AS t,
LATERAL ({{ description }}) AS description
WHERE a.attrelid = %s
    AND a.attnum > 0
    AND NOT a.attisdropped
ORDER BY a.attnum;

-- name: indexes
-- The indexes of a table, as the fields of an _Index. Parameter: its OID.
SELECT
    i.indisprimary,
    i.indisunique OR i.indisexclusion,
    i.indpred IS NULL AND i.indexprs IS NULL AND NOT i.indisexclusion,
    (i.indkey::int2[])[0:i.indnkeyatts - 1]::int[]
FROM pg_index i
WHERE i.indrelid = %s
ORDER BY i.indexrelid;

-- name: is_in_extension
-- The condition that pg_class c belongs to an extension. Without OFFSET 0, the planner may read all dependencies.
EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e') OFFSET 0)

-- name: is_read_only_extension
-- The condition that pg_class c is an extension's table that the role cannot write.
-- It can therefore give that table neither triggers nor rows.
(
    NOT has_table_privilege(session_user, c.oid, 'INSERT, UPDATE, DELETE, TRUNCATE')
    AND {{ is_in_extension }}
)

-- name: is_unlogged
-- The condition that pg_class c is one of the project's unlogged tables or sequences, which cannot be replicated.
relpersistence = 'u'
AND relkind IN ('r', 'p', 'S')
AND NOT {{ is_in_extension }}

-- name: is_of_project
-- The condition that pg_class c in pg_namespace n is permanent, and belongs to the project.
c.relpersistence = 'p'
AND c.relname NOT IN ({{ own_table_names }})
AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog')
AND NOT starts_with(n.nspname, 'raftlog_replaced_')
AND NOT {{ is_read_only_extension }}

-- name: has_own_trigger
-- The condition that it has one of raftlog's triggers, which marks the tables that the log has created.
EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgname IN ({{ own_trigger_names }}) OFFSET 0)

-- name: is_project_table
-- The condition that it is a table that can be replicated.
c.relkind = 'r'
AND {{ is_of_project }}

-- name: is_replicated
-- The condition that it is a replicated table (rule: replicated tables).
{{ is_project_table }}
AND {{ has_own_trigger }}

-- name: has_rows
-- The condition that it is one of the project's tables or materialized views.
c.relkind IN ('r', 'm')
AND {{ is_of_project }}

-- name: table_names
-- The schema and name of each replicated table.
SELECT n.nspname, c.relname
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE {{ is_replicated }};

-- name: unreplicated_table_names
-- The same for each table that another program has created, except for those of extensions.
SELECT n.nspname, c.relname
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE {{ is_project_table }}
    AND NOT {{ has_own_trigger }}
    AND NOT {{ is_in_extension }};

-- name: other_relations
-- The names of everything that a query can read besides replicated tables, including the system's relations.
SELECT c.relname
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'v', 'm', 'f')
    AND NOT ({{ is_replicated }});

-- name: volatile_functions
-- Functions that may write, including those of extensions.
SELECT p.proname
FROM pg_proc p
JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE p.provolatile = 'v'
    AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog');

-- name: any_function
-- One of the functions that can change the schema or call another one that does, if there is any. Those in C that are
-- not volatile, such as the operators of an extension's type, can do neither.
SELECT proname
FROM pg_proc p
WHERE oid >= 16384
    AND pronamespace::regnamespace::text <> 'raftlog'
    AND (provolatile = 'v' OR prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('c', 'internal')))
LIMIT 1;

-- name: passes_on
-- Pairs of a relation and another one that a statement on it may reach.
SELECT inhparent, inhrelid
FROM pg_inherits
UNION ALL
SELECT confrelid, conrelid
FROM pg_constraint
WHERE contype = 'f'
    AND NOT (confdeltype IN ('a', 'r') AND confupdtype IN ('a', 'r'))
UNION ALL
SELECT ev_class, refobjid
FROM pg_rewrite r
JOIN pg_depend ON (classid, objid, refclassid) = ('pg_rewrite'::regclass, r.oid, 'pg_class'::regclass)
WHERE r.oid >= 16384

-- name: relations_with_schema_code
-- The relations whose defaults, constraints or policies call a function that looks as if it changed the schema.
-- Observing every function would slow down ordinary writes. The commit refuses what this misses (catalog_guard.py).
SELECT coalesce(adrelid, conrelid, polrelid)
FROM pg_proc p
JOIN pg_depend d ON (refclassid, refobjid) = (p.tableoid, p.oid)
LEFT JOIN pg_attrdef a ON (classid, objid) = (a.tableoid, a.oid)
LEFT JOIN pg_constraint k ON (classid, objid) = (k.tableoid, k.oid)
LEFT JOIN pg_policy o ON (classid, objid) = (o.tableoid, o.oid)
WHERE p.oid >= 16384
    AND provolatile = 'v'
    AND prosrc ~* '\m(create|alter|drop|truncate|refresh|grant|revoke|comment|execute)\M'

-- name: triggered_relations
-- Tables and views on which a write may run triggers, rules or such a function, also those of a table that the write
-- is passed on to.
WITH RECURSIVE passes_on (source, target) AS (
    {{ passes_on }}
),
triggered (id) AS (
    SELECT ev_class
    FROM pg_rewrite
    WHERE ev_type <> '1'
    UNION
    SELECT tgrelid
    FROM pg_trigger
    WHERE NOT tgisinternal AND tgname NOT LIKE 'raftlog\_%'
    UNION
    {{ relations_with_schema_code }}
    UNION
    SELECT source
    FROM passes_on
    JOIN triggered ON id = target
)
SELECT relname
FROM pg_class
WHERE oid IN (TABLE triggered);

-- name: function_sources
-- The name, source and language of each function that may leave something in a session.
-- Extensions such as PostGIS have many functions with dynamic SQL, none of which is meant to change the session.
-- A body in BEGIN ATOMIC is reduced to its calls, because printing it would lock its tables.
SELECT
    proname,
    coalesce(
        (
            SELECT string_agg(called.proname || '()', ', ')
            FROM regexp_matches(p.prosqlbody::text, ':funcid (\d+)', 'g') AS id
            JOIN pg_proc called ON called.oid = id[1]::oid
        ),
        prosrc
    ),
    lanname
FROM pg_proc p
JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384
    AND pronamespace::regnamespace::text <> 'raftlog'
    AND lanname NOT IN ('c', 'internal')
    AND (
        prosrc ~* 'set_config|advisory_lock'
        OR NOT EXISTS (
            SELECT FROM pg_depend
            WHERE (classid, objid, deptype) = ('pg_proc'::regclass, p.oid, 'e')
        )
    );

-- name: uses
-- Pairs of a relation and a function or relation that it uses. pg_depend leaves out PostgreSQL's own functions.
WITH parts (classid, objid, relation) AS (
    SELECT tableoid, oid, tgrelid
    FROM pg_trigger
    UNION ALL
    SELECT tableoid, oid, ev_class
    FROM pg_rewrite
    UNION ALL
    SELECT tableoid, oid, adrelid
    FROM pg_attrdef
    UNION ALL
    SELECT tableoid, oid, polrelid
    FROM pg_policy
)
SELECT relname, proname
FROM parts
JOIN pg_depend USING (classid, objid)
JOIN pg_class c ON c.oid = relation
JOIN pg_proc p ON (refclassid, refobjid) = (p.tableoid, p.oid)
UNION
SELECT a.relname, b.relname
FROM ({{ passes_on }}) AS passes_on (source, target)
JOIN pg_class a ON a.oid = source
JOIN pg_class b ON b.oid = target;

-- name: referring_tables
-- The tables whose foreign keys refer to a table. Parameter: its OID.
SELECT n.nspname, c.relname
FROM pg_constraint k
JOIN pg_class c ON c.oid = k.conrelid
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE k.contype = 'f' AND k.confrelid = %s;

-- name: referenced_tables
-- The tables to which a table's foreign keys refer. Parameter: its OID.
SELECT n.nspname, c.relname
FROM pg_constraint k
JOIN pg_class c ON c.oid = k.confrelid
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE k.contype = 'f' AND k.conrelid = %s;

-- name: names_that_need_primary
-- The relations, and the functions with "()" after their names, whose results depend on the server or that may write.
-- A view counts if it uses any of the others, or another view. The project's objects have OIDs from 16384.
WITH calls AS (
    SELECT oid, proname
    FROM pg_proc p
    WHERE proname <> 'set_config'
        AND (
            -- Volatile, and callable from SQL: 2281 is the type `internal`.
            provolatile = 'v' AND prorettype <> 2281
            OR proname IN ('now', 'statement_timestamp', 'transaction_timestamp', 'age', 'pg_backend_pid')
            OR proname ~ '^(txid_|pg_current_(xact|snap))'
            -- The project's own stable functions may call any of those.
            OR provolatile = 's'
                AND oid >= 16384
                AND pronamespace::regnamespace::text <> 'raftlog'
                AND NOT EXISTS (
                    SELECT FROM pg_depend
                    WHERE (classid, objid, deptype) = ('pg_proc'::regclass, p.oid, 'e')
                )
        )
)
SELECT proname || '()'
FROM calls
UNION ALL
SELECT relname
FROM pg_class
WHERE relkind = 'S'
UNION ALL
SELECT unnest('{pg_locks,pg_stat_activity,pg_sequences,pg_prepared_xacts}'::text[])
UNION ALL
SELECT relname
FROM pg_rewrite r
JOIN pg_class c ON c.oid = ev_class
WHERE c.oid >= 16384
    AND relkind = 'v'
    AND (
        ev_action::text ~ 'SQLVALUEFUNCTION|:hasForUpdate true'
        OR EXISTS (
            SELECT FROM regexp_matches(ev_action::text, ':(funcid|relid) (\d+)', 'g') AS used
            WHERE used[2]::oid <> c.oid
                AND used[2]::oid = ANY (
                    ARRAY(
                        SELECT oid
                        FROM calls
                        UNION ALL
                        SELECT oid
                        FROM pg_class
                        WHERE relkind IN ('v', 'S')
                    )
                )
        )
    );

-- name: may_use_sequence
-- The condition that the function pg_proc p may use a sequence. A stable function can call a volatile one.
-- The generator of random() counts as a sequence, because setseed() fixes its values and no rollback returns them.
(p.proname IN ('nextval', 'setval', 'random', 'random_normal') OR p.oid >= 16384 AND p.provolatile <> 'i')

-- name: expression_may_use_sequence
-- The same for `expression`, which is the text of a pg_node_tree.
EXISTS (
    SELECT FROM regexp_matches(expression, 'funcid (\d+)', 'g') AS called
    WHERE EXISTS (SELECT FROM pg_proc p WHERE p.oid = called[1]::oid AND {{ may_use_sequence }} OFFSET 0)
)

-- name: names_that_may_use_sequences
-- The functions, with "()" after their names, and the relations through which any write may use a sequence.
WITH RECURSIVE passes_on (source, target) AS (
    {{ passes_on }}
),
expressions (id, expression) AS (
    SELECT conrelid, conbin::text
    FROM pg_constraint
    WHERE contype = 'c'
    UNION ALL
    SELECT polrelid, concat(polqual, polwithcheck)
    FROM pg_policy
),
users (id) AS (
    SELECT id
    FROM expressions
    WHERE {{ expression_may_use_sequence }}
    UNION
    -- A foreign key with the action SET DEFAULT.
    SELECT confrelid
    FROM pg_constraint
    WHERE 'd' IN (confdeltype, confupdtype)
    UNION
    SELECT source
    FROM passes_on
    JOIN users ON id = target
)
SELECT relname::text
FROM pg_class
WHERE oid IN (TABLE users) OR relkind = 'v' AND oid >= 16384
UNION ALL
SELECT proname || '()'
FROM pg_proc p
WHERE {{ may_use_sequence }} AND pronamespace::regnamespace::text <> 'raftlog';

-- name: sequence_columns
-- The columns whose default, or whose domain's default, may use a sequence. Parameter: the names of tables.
SELECT a.attname
FROM pg_class c
JOIN pg_attribute a ON a.attrelid = c.oid
LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum),
LATERAL (
    SELECT coalesce(d.adbin, typdefaultbin)::text FROM pg_type WHERE oid = a.atttypid OFFSET 0
) AS defaults (expression)
WHERE c.relname = ANY(%s::name[])
    AND (a.attidentity <> '' OR {{ expression_may_use_sequence }});

-- name: has_unusual_column
-- The condition that pg_class c has rows, and a column whose type the next query has to examine.
c.relkind IN ('r', 'm')
AND c.relpersistence = 'p'
AND c.relispopulated
AND c.relnamespace <> 'pg_catalog'::regnamespace
AND EXISTS (
    SELECT FROM pg_attribute
    WHERE attrelid = c.oid AND (atttypid >= 16384 OR atttypid = ANY ('{regproc,_regproc,regoper,_regoper}'::regtype[]))
    OFFSET 0
)

-- name: columns_that_may_be_unreadable
-- The columns of a table whose values have elements, fields or bounds of a NOT NULL domain, or name a function or an
-- operator without its arguments. Parameter: the table's OID.
WITH RECURSIVE parts (name, type, is_inside) AS (
    SELECT attname, atttypid, false
    FROM pg_attribute
    WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped
    UNION
    SELECT name, part, is_inside OR t.typtype <> 'd'
    FROM parts,
    LATERAL (SELECT * FROM pg_type WHERE oid = parts.type OFFSET 0) AS t,
    LATERAL (
        VALUES (t.typbasetype), (t.typelem)
        UNION ALL
        SELECT atttypid
        FROM pg_attribute
        WHERE attrelid = t.typrelid
        UNION ALL
        SELECT rngsubtype
        FROM pg_range
        WHERE t.oid IN (rngtypid, rngmultitypid)
    ) AS found (part)
    WHERE part <> 0
)
SELECT DISTINCT name
FROM parts
WHERE is_inside AND (SELECT typnotnull FROM pg_type WHERE oid = parts.type)
    OR type IN ('regproc'::regtype, 'regoper'::regtype);
