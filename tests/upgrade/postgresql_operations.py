"""Schema changes for which a node asks all other members about their PostgreSQL servers."""

import re


def _executing(sql):
    return f"from django.db import connection; connection.cursor().execute({sql!r})"


def create_index_concurrently(cluster, host, name):
    host.shell(_executing(f"CREATE INDEX CONCURRENTLY {name} ON project_note (text)"))
    is_valid = f"SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass('{name}')"
    cluster.wait_until(
        lambda: all(each.query(is_valid) == [(True,)] for each in cluster.running), "every server has the index"
    )


def grant_to_new_role(cluster, host, leader, role):
    """The grant needs an answer from every member, and is refused for as long as the third host lacks the role."""
    (lacking,) = (each for each in cluster.running if each not in (host, leader))
    for each in cluster.running:
        if each is not lacking:
            each.query(f"CREATE ROLE {role}")
    grant = _executing(f"GRANT SELECT ON project_note TO {role}")
    refused = host.run("shell", "--command", grant)
    assert refused.returncode != 0
    assert re.search(rf"On {lacking.node_id}, the role \W?{role}\W? does not exist", refused.stdout), refused.stdout

    lacking.query(f"CREATE ROLE {role}")
    host.shell(grant)
    is_granted = f"SELECT has_table_privilege('{role}', 'project_note', 'SELECT')"
    cluster.wait_until(lambda: lacking.query(is_granted) == [(True,)], "the third host has applied the grant")
    # A host that joins later has no such role.
    host.shell(_executing(f"REVOKE SELECT ON project_note FROM {role}"))
