"""The options of a torture run."""

from dataclasses import dataclass
from pathlib import Path

READS = 50_000


@dataclass(frozen=True)
class Options:
    minutes: float
    seed: int
    nodes: int = 5
    network: str = "auto"
    clients: int = 4
    threads: int = 3
    kinds: tuple[str, ...] = ()  # of faults; if empty, all that suit the workload
    workload: str = "commands"
    engine: str = "sqlite"  # or "postgresql", with some workloads
    tls: bool = False  # wss:// between the nodes
    leases: bool = True  # RAFTLOG["LEASES"]
    reads: int = READS  # that "fresh-reads" checks at least
    mutation: str = ""  # one of the workload's
    directory: Path | None = None  # None: a temporary directory, which stays only after a violation
    all_hosts: bool = False  # whether to add the faults that strike all hosts at once
    default_timeouts: bool = False  # instead of `election_timeout` and the workload's timeouts
    election_timeout: float = 0.5
    segment_bytes: int = 1 << 20

    @property
    def command(self) -> str:
        parts = [f"python -m tests.torture --minutes {self.minutes:g} --nodes {self.nodes} --seed {self.seed}"]
        if self.network != "auto":
            parts.append(f"--network {self.network}")
        if (self.clients, self.threads) != (4, 3):
            parts.append(f"--clients {self.clients} --threads {self.threads}")
        if self.workload != "commands":
            parts.append(f"--workload {self.workload}")
        if self.engine != "sqlite":
            parts.append(f"--engine {self.engine}")
        flags = {
            "--all-hosts": self.all_hosts,
            "--default-timeouts": self.default_timeouts,
            "--tls": self.tls,
            "--no-leases": not self.leases,
        }
        parts += [flag for flag, is_set in flags.items() if is_set]
        if self.reads != READS:
            parts.append(f"--reads {self.reads}")
        if self.mutation:
            parts.append(f"--mutation {self.mutation}")
        if self.kinds:
            parts.append(f"--faults {','.join(self.kinds)}")
        return " ".join(parts)
