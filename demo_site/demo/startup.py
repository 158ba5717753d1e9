"""Starts the demo's cluster and shows the progress, with or without --serve."""

from typing import Any

from demo_site.demo.story import Story
from raftlog.testing.processes import ProcessCluster, leader_of

TIMEOUT = 120.0  # seconds for the nodes to start and elect a leader


def start_cluster(cluster: ProcessCluster, story: Story) -> None:
    """Start the nodes, wait for a leader and create the tables. Raises ProcessTimeout."""
    started: set[str] = set()

    def is_ready(statuses: dict[str, Any]) -> bool:
        for node_id, status in statuses.items():
            if status is not None and node_id not in started:
                started.add(node_id)
                story.say(f"{node_id} is up ({len(started)} of {len(cluster)})")
        story.show(statuses, down=set(), acknowledged=0)
        return len(started) == len(cluster) and leader_of(statuses) is not None

    story.say(f"the nodes' data directories are in {cluster.directory}")
    with story.step(f"starting {len(cluster)} nodes", "each with its own database and log"):
        cluster.start()
        statuses = cluster.wait_for(is_ready, TIMEOUT, "a first leader")
    leader = str(leader_of(statuses))
    story.say(f"{leader} was elected, in term {statuses[leader]['current_term']}", "bold green")
    with story.step("running manage.py migrate on one node", "which migrates them all"):
        cluster.migrate()
