"""An application that inserts rows continuously over one connection, and never retries."""

import subprocess
import threading

from node import Node


class Writer:
    def __init__(self, primary: Node) -> None:
        primary.query("CREATE TABLE writes (id integer PRIMARY KEY)")
        self.rows = 0
        self.failure: str | None = None
        self._stopping = threading.Event()
        self._psql = subprocess.Popen(primary.psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0)
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(30)
        self._psql.kill()
        self._psql.wait()
        self._thread.join()

    def _write(self) -> None:
        assert self._psql.stdin and self._psql.stdout
        while not self._stopping.wait(0.1):
            self._psql.stdin.write(f"INSERT INTO writes VALUES ({self.rows}) RETURNING id;\n".encode())
            reply = self._psql.stdout.readline().decode().strip()
            if reply != str(self.rows):
                self.failure = reply or "psql exited"
                return
            self.rows += 1
