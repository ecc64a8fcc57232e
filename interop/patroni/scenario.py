"""The steps of docs/migrate/checklist.md under a running Patroni cluster.

usage: scenario.py LOG-DIRECTORY [RETCD-FLAG...]
"""

import json
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from deployment import Deployment, cluster_versions, deploy
from member import ETCD, PASSWORD, RETCD, Member
from oracle import Oracle
from processes import run

ETCDUTL = RETCD.with_name("etcdutl")
HOLD = "--hold-cluster-version"


class Scenario:
    def __init__(self, title: str, deployment: Deployment, retcd_flags: list[str]) -> None:
        self.title = title
        self.voters, self.shadow = deployment.voters, deployment.shadow
        self.primary, self.replica = deployment.primary, deployment.replica
        self.oracle = Oracle(self.voters, self.primary, self.replica, deployment.writer)
        for voter in self.voters:
            voter.retcd_flags = [HOLD, *retcd_flags]

    def run(self) -> None:
        for name, phase in [
            ("etcd", self.oracle.check_progress),
            ("shadow", self.run_shadow),
            ("removal of the shadow", self.remove_shadow),
            ("pre-flight check", self.check),
            ("migration", self.migrate),
            ("rollback", self.roll_back),
            ("second migration", self.migrate),
            ("release of the hold", self.release_hold),
            ("hung member", self.hang_primary_endpoint),
            ("replication", self.oracle.check_replica),
        ]:
            try:
                phase()
            except Exception as error:
                print(f"FAILED {self.title}: {name}: {error}", flush=True)
                raise
            print(f"PASSED {self.title}: {name}", flush=True)

    # Phases.

    def run_shadow(self) -> None:
        shadow, voter = self.shadow, self.voters[0]
        # etcd refuses membership changes until all voters have been connected for five seconds.
        self.oracle.wait_until("the learner is added", lambda: voter.call("cluster/member/add", peerURLs=[shadow.peer_url], isLearner=True))
        shadow.program = RETCD
        shadow.retcd_flags = ["--shadow", "--shadow-user=shadow", f"--shadow-password={PASSWORD}", f"--join={voter.peer_url}"]
        shadow.start()
        self.check_verdict()

        known_lists = len(self.primary.member_lists())
        for _ in range(3):
            self.restart_primary_endpoint()
        self.restart_patroni()
        # Patroni picks an endpoint at random, so it may have avoided a listed shadow by chance.
        lists = self.primary.member_lists()[known_lists:]
        assert lists, "Patroni did not read the member list again"
        assert not any(shadow.url in urls for urls in lists), "Patroni found the shadow in the member list"
        self.check_verdict()

    def remove_shadow(self) -> None:
        voter = self.voters[0]
        (learner,) = (member for member in voter.call("cluster/member/list")["members"] if member.get("isLearner"))
        voter.call("cluster/member/remove", ID=learner["ID"])
        self.oracle.wait_until("the shadow exits", lambda: not self.shadow.is_running())
        self.oracle.check_progress()

    def check(self) -> None:
        for voter in self.voters:
            assert voter.process
            self.report(run(ETCDUTL, "check", "--pid", str(voter.process.pid), "--", *voter.retcd_flags))

    def migrate(self) -> None:
        for voter in self.voters:
            with self.stopped(voter):
                voter.program = RETCD
            self.exercise_cluster()
        assert cluster_versions(self.voters) == {"3.5.0"}, "the cluster version is not held"
        for voter in self.voters:
            assert status(voter).get("RollbackOpen"), f"{voter.name} reports no open rollback"

    def roll_back(self) -> None:
        for voter in self.voters:
            with self.stopped(voter):
                run(ETCDUTL, "export", "--data-dir", voter.data, "--in-place")
                voter.program = ETCD
            self.exercise_cluster()

    def release_hold(self) -> None:
        for voter in self.voters:
            with self.stopped(voter):
                voter.retcd_flags.remove(HOLD)
        self.oracle.wait_until("the cluster version is 3.7", lambda: cluster_versions(self.voters) == {"3.7.0"})
        self.restart_primary_endpoint(signal.SIGKILL)
        self.restart_patroni()

    def hang_primary_endpoint(self) -> None:
        """Makes Patroni renew its lease at a member that lost the simple token in a restart.

        A stopped member breaks the watch, and Patroni logs in again to resume it. A hung member
        does not, so the renewal comes first. Patroni 4.0.6 demotes if that renewal is refused.
        """
        hung = self.primary_endpoint()
        for voter in self.voters:
            if voter is not hung:
                with self.stopped(voter):
                    pass
        assert hung.process
        self.report(f"suspending {hung.name} at {hung.url}")
        hung.process.send_signal(signal.SIGSTOP)
        # The first cycle may have renewed the lease before the signal.
        cycles = self.primary.healthy_cycles() + 2
        self.oracle.wait_until("Patroni works without the hung member", lambda: self.primary.healthy_cycles() >= cycles)
        hung.process.send_signal(signal.SIGCONT)
        hung.wait_until_healthy()
        self.oracle.check_progress()

    # Steps.

    def exercise_cluster(self) -> None:
        """Restarts Patroni, or moves it from retcd to etcd if only one member runs retcd."""
        migrated = [voter for voter in self.voters if voter.program == RETCD]
        if len(migrated) != 1:
            self.restart_patroni()
            return
        # Each restart sends Patroni to one of the other two members, at random.
        for _ in range(20):
            if self.restart_primary_endpoint() in migrated:
                return
        raise AssertionError("Patroni never used the retcd member")

    def primary_endpoint(self) -> Member:
        url = self.primary.endpoint()
        assert url != self.shadow.url, "Patroni uses the shadow"
        (voter,) = (voter for voter in self.voters if voter.url == url)
        return voter

    def restart_primary_endpoint(self, how: signal.Signals = signal.SIGTERM) -> Member:
        """Stops the voter that the primary uses until Patroni has left it. Returns that voter."""
        voter = self.primary_endpoint()
        with self.stopped(voter, how):
            self.oracle.wait_until("Patroni changes its endpoint", lambda: self.primary.endpoint() != voter.url)
        return voter

    def restart_patroni(self) -> None:
        # On SIGTERM, Patroni stops PostgreSQL and releases the leader key. After SIGKILL, its
        # successor adopts both, provided that it connects before the old lease expires.
        for node, how in [(self.replica, signal.SIGTERM), (self.primary, signal.SIGKILL)]:
            self.report(f"restarting the {node.name}'s Patroni")
            node.stop(how)
            node.start()
            self.oracle.check_progress()

    @contextmanager
    def stopped(self, voter: Member, how: signal.Signals = signal.SIGTERM) -> Iterator[None]:
        self.report(f"stopping {voter.name} at {voter.url}")
        voter.stop(how)
        yield
        self.report(f"starting {voter.name} with {'retcd' if voter.program == RETCD else 'etcd'}")
        voter.start()
        voter.wait_until_healthy()
        self.oracle.check_progress()

    def check_verdict(self) -> None:
        revision = int(self.voters[0].call("maintenance/status")["header"]["revision"])

        def is_verified() -> bool:
            assert self.shadow.is_running(), "the shadow exited"
            verdict = status(self.shadow).get("Shadow")
            if not verdict:
                return False
            assert verdict["differences"] == 0, verdict["summary"]
            is_watching = not any("watch_error" in member for member in verdict["members"])
            return is_watching and verdict["compared_revisions"] > 0 and int(verdict["verified_revision"]) >= revision

        self.oracle.wait_until(f"the shadow watches all voters and has verified revision {revision}", is_verified)

    def report(self, message: str) -> None:
        print(f"{time.strftime('%T')} {self.title}: {message}", flush=True)


def status(member: Member) -> Any:
    return json.loads(member.etcdctl("endpoint", "status", "--write-out=json"))[0]


def main() -> None:
    # PostgreSQL runs in its own session, and would outlive a test that exits without cleaning up.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    logs = Path(sys.argv[1])
    logs.mkdir(parents=True)
    with deploy(logs) as deployment:
        Scenario(run("patroni", "--version"), deployment, sys.argv[2:]).run()


if __name__ == "__main__":
    main()
