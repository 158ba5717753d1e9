"""Databases as the guide sets them up: an ordinary role owns them, and the node logs in as a role of its own."""

import os
from contextlib import closing, contextmanager
from types import SimpleNamespace
from unittest.mock import patch

from raftlog.backends.postgresql.own_objects.ownership import assign_own_objects
from tests.backends import postgresql

# Each object with its owner and privileges. An ACL of NULL means the same as the default one.
ACCESS_RULES = """
WITH project AS (SELECT oid FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$|raftlog$)'),
object (name, owner, acl) AS (
    SELECT relname::text, relowner,
        coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
    FROM pg_class WHERE relnamespace IN (TABLE project) AND relname !~ '^raftlog_'
    UNION ALL SELECT relname || '.' || attname, relowner, attacl FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attacl IS NOT NULL AND relnamespace IN (TABLE project) AND relname !~ '^raftlog_'
    UNION ALL SELECT proname, proowner, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc
    WHERE pronamespace IN (TABLE project)
    UNION ALL SELECT nspname, nspowner, coalesce(nspacl, acldefault('n', nspowner)) FROM pg_namespace
    WHERE oid IN (TABLE project)
    UNION ALL SELECT concat('default ', defaclnamespace::regnamespace, defaclobjtype), defaclrole, defaclacl
    FROM pg_default_acl
    UNION ALL SELECT concat(polname, polroles::regrole[]), 0, NULL FROM pg_policy
    UNION ALL SELECT extname, extowner, NULL FROM pg_extension)
SELECT name, owner::regrole::text, ARRAY(SELECT unnest(acl)::text ORDER BY 1) FROM object ORDER BY 1, 2, 3"""


@contextmanager
def ordinary_roles(count):
    """Yield the roles' names, the settings of `count` empty databases, and a superuser's connection to each.

    `site` owns the databases and is a member of `clerk`, `node` is a member of `site`, and `reader` is unrelated.
    """
    with postgresql.parameter_privileges_locked():
        yield from _set_up(count)


@contextmanager
def ordinary_cluster(count):
    """Yield a cluster on such databases. `roles` has the roles' names, and `admins` a superuser's connections."""
    replica = postgresql.Replica
    with (
        ordinary_roles(count) as (names, databases, admins),
        patch.object(postgresql, "settings", lambda number, tables: databases[number]),
        patch.object(postgresql, "Replica", lambda database: replica(database | {"USER": names.node})),
        closing(postgresql.PostgreSQLBackendCluster(count)) as cluster,
    ):
        cluster.roles, cluster.admins = names, admins
        for host in cluster.hosts:
            assign_own_objects(host.replica.connection.cursor(), names.site)
        yield cluster


def _set_up(count):
    made = SimpleNamespace(**{name: f"raftlog_{name}_{os.getpid()}" for name in ("site", "node", "clerk", "reader")})
    names = ", ".join(vars(made).values())
    databases = [postgresql.settings(number) for number in range(count)]
    admins = [postgresql.connect(database) for database in databases]
    admins[0].execute(
        f"""CREATE ROLE {made.reader} LOGIN;
        CREATE ROLE {made.clerk} LOGIN;
        CREATE ROLE {made.site} LOGIN IN ROLE {made.clerk};
        CREATE ROLE {made.node} LOGIN BYPASSRLS IN ROLE {made.site};
        GRANT SET ON PARAMETER session_replication_role TO {made.site}"""
    )
    try:
        for admin in admins:
            admin.execute(
                f"""ALTER DATABASE {admin.info.dbname} OWNER TO {made.site};
                ALTER SCHEMA public OWNER TO pg_database_owner;
                GRANT USAGE ON SCHEMA public TO PUBLIC"""
            )
        yield made, [database | {"USER": made.site} for database in databases], admins
    finally:
        for admin in admins:
            postgresql.roll_back_prepared(admin)
            admin.execute(f"ALTER DATABASE {admin.info.dbname} OWNER TO CURRENT_USER")
        for admin in admins:
            for name in vars(made).values():
                admin.execute(f"DROP OWNED BY {name} CASCADE")
        admins[0].execute(f"DROP ROLE {names}")
        for admin in admins:
            admin.close()
