"""The checks that the primary is never lost, and that both Patroni nodes keep using the cluster."""

from collections.abc import Callable

from member import Member
from node import PREFIX, Node
from processes import wait_until
from writer import Writer

LEADER_KEY = f"{PREFIX}leader"
POSTMASTER_AND_TIMELINE = "SELECT pg_postmaster_start_time(), left(pg_walfile_name(pg_current_wal_lsn()), 8)"


class Oracle:
    def __init__(self, voters: list[Member], primary: Node, replica: Node, writer: Writer) -> None:
        self.voters, self.primary, self.replica, self.writer = voters, primary, replica, writer
        self.nodes = [primary, replica]
        self.identity = primary.query(POSTMASTER_AND_TIMELINE)
        leader = voters[0].get(LEADER_KEY)
        assert leader, "there is no leader key"
        self.create_revision = leader["create_revision"]

    def wait_until(self, description: str, condition: Callable[[], object]) -> None:
        """Waits for a condition, but fails as soon as the primary is lost."""

        def checked() -> object:
            for node in self.nodes:
                assert node.is_running(), f"the {node.name}'s Patroni exited"
                changes = node.logged(r"(?i).*(?:demot|promot)(?:ed|ing).*")
                assert not changes, f"the {node.name} changed its role: {changes[0]}"
            assert not self.writer.failure, f"a write failed: {self.writer.failure}"
            return condition()

        wait_until(description, checked)

    def check_progress(self) -> None:
        """Waits for lease renewals, Patroni's cycles and a write, then checks the primary."""
        rows = self.writer.rows
        cycles = {node: node.healthy_cycles() for node in self.nodes}
        self._wait_for_renewals()
        self.wait_until("each Patroni completes a cycle", lambda: all(node.healthy_cycles() > cycles[node] for node in self.nodes))
        self.wait_until("a write succeeds", lambda: self.writer.rows > rows)
        self.wait_until("all members serve the leader key", lambda: all(map(self._check_leader_key, self._running_voters())))
        assert self.primary.query(POSTMASTER_AND_TIMELINE) == self.identity, "the postmaster or its timeline changed"

    def check_replica(self) -> None:
        self.writer.stop()
        rows = self.writer.rows
        self.wait_until(f"the replica has all {rows} rows", lambda: self.replica.query("SELECT count(*) FROM writes") == str(rows))
        assert self.replica.query("SELECT pg_is_in_recovery()") == "t", "the replica was promoted"

    def _running_voters(self) -> list[Member]:
        """Includes a voter that exited by itself, so that its checks fail."""
        return [voter for voter in self.voters if voter.process]

    def _wait_for_renewals(self) -> None:
        member = self._running_voters()[0]
        pending = {LEADER_KEY, f"{PREFIX}members/{self.replica.name}"}
        previous_ttls: dict[tuple[str, str], int] = {}

        def are_renewed() -> bool:
            for key in sorted(pending):
                if found := member.get(key):
                    reply = member.call("lease/timetolive", ID=found["lease"])
                    ttl = int(reply.get("TTL", 0))
                    # An election also extends leases, so only a rise within one term is a renewal.
                    lease_and_term = found["lease"], member.call("maintenance/status")["raftTerm"]
                    if previous_ttls.get(lease_and_term, ttl) < ttl <= int(reply.get("grantedTTL", 0)):
                        pending.remove(key)
                    previous_ttls[lease_and_term] = ttl
            return not pending

        self.wait_until("each Patroni renews its lease", are_renewed)

    def _check_leader_key(self, member: Member) -> bool:
        """Checks every version of the key, so a change between two checks is found too."""
        revision = 0
        while True:
            key = member.get(LEADER_KEY, revision)
            assert key and key["create_revision"] == self.create_revision, f"the leader key was deleted at {member.name}"
            assert key["value"] == self.primary.name, f"the leader key changed its holder at {member.name}: {key}"
            if key["version"] == "1":
                return True
            revision = int(key["mod_revision"]) - 1
