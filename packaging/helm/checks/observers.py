"""Long-running clients that must not notice restarts of members: a lease holder and a watcher.

Each is one etcdctl process, which reconnects on its own and is never restarted.
"""

import base64
import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise

from control_plane import Object
from release import Release
from waiting import until
from writer import Writer

TTL_SECONDS = 10
LEASED_KEY = "app/leased"


class Stream:
    """The responses that an etcdctl command has printed so far."""

    def __init__(self, release: Release, writer: Writer, *arguments: str) -> None:
        self._output, self._errors = (release.work / f"{arguments[0]}.{suffix}" for suffix in ("json", "log"))
        with self._output.open("w") as output, self._errors.open("w") as errors:
            command = writer.command("--write-out=json", *arguments)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors)

    def responses(self) -> list[Object]:
        assert self.process.poll() is None, f"etcdctl {self._output.stem} exited with {self.process.returncode}: {self._errors.read_text()}"
        # The last line may be incomplete.
        return [json.loads(line) for line in self._output.read_text().split("\n")[:-1]]


@contextmanager
def lease(release: Release, writer: Writer) -> Iterator[None]:
    """Keeps a lease with a key alive during the block. Afterwards every member must have both."""
    lease_id = f"{writer.response('lease', 'grant', str(TTL_SECONDS))['ID']:016x}"
    stream = Stream(release, writer, "lease", "keep-alive", lease_id)
    try:
        writer.response("put", f"--lease={lease_id}", LEASED_KEY, "held")
        yield
        # A new leader extends all leases, so the lease must outlive one more TTL. The client renews
        # it three times per TTL.
        renewals = len(stream.responses()) + 5
        until("the lease is still renewed", lambda: len(stream.responses()) >= renewals)
        for pod in release.members().values():
            found = json.loads(release.etcdctl(pod, "get", LEASED_KEY, "--write-out=json")).get("kvs", [])
            assert [key["lease"] for key in found] == [int(lease_id, 16)], f"{pod.name} has {found} instead of the leased key"
            state = release.etcdctl(pod, "lease", "timetolive", "--keys", lease_id)
            assert LEASED_KEY in state, f"{pod.name} answers: {state}"
        release.passed(f"a lease with a TTL of {TTL_SECONDS} s and its key have survived, with {len(stream.responses())} renewals")
    finally:
        stream.process.kill()
        stream.process.wait()


@contextmanager
def watch(release: Release, writer: Writer) -> Iterator[None]:
    """Watches the writer's prefix. All writes must happen in the block."""
    revision = writer.response("get", "app/")["header"]["revision"]
    stream = Stream(release, writer, "watch", "--prefix", "app/", f"--rev={revision + 1}")

    def events() -> list[Object]:
        return [event["kv"] for response in stream.responses() for event in response.get("Events") or []]

    def writes() -> list[tuple[str, str]]:
        return [(base64.b64decode(event["key"]).decode(), base64.b64decode(event.get("value", "")).decode()) for event in events()]

    try:
        yield
        acknowledged = list(writer.acknowledged.items())
        until("the watch has the last write", lambda: acknowledged[-1] in writes())
        revisions = [event["mod_revision"] for event in events()]
        for earlier, later in pairwise(revisions):
            assert earlier < later, f"the watch has revision {later} after {earlier}"
        # A write that timed out may have been applied too.
        seen = [write for write in writes() if write[0] in writer.acknowledged]
        missing = set(acknowledged) - set(seen)
        assert seen == acknowledged, f"the watch has {len(seen)} events for {len(acknowledged)} writes, and lacks {sorted(missing)}"
        release.passed(f"a watch has seen all {len(seen)} acknowledged writes once and in order, among {len(revisions)} events")
    finally:
        stream.process.kill()
        stream.process.wait()
