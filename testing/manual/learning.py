"""Scenarios of the pages that a new user follows on one host."""

import os
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import transcript
from hosts import Host, wait_until
from lab import Lab
from pages import (
    AUTH,
    CONFIGURATION,
    CONTEXTS,
    COORDINATION,
    CURL,
    FIRST_STEPS,
    GUIDE,
    INSPECTING,
    LOCKS,
    PREFIXES,
    README,
    REPOSITORY,
    TEST_MEMBER,
)

PROGRAMS = Path(os.environ["PROGRAMS"])
FAKE_CARGO = """
mkdir -p checkout/target && cd checkout && ln -s /opt/tools/usr/bin target/release
cargo() { [ "${*:1:4} ${6:---}" = "run --release --locked --bin --" ] && "target/release/$5" "${@:7}"; }
"""


def readme(lab: Lab) -> None:
    host = lab.workstation
    if PROGRAMS == REPOSITORY / "target/release":
        variables = [shlex.quote(f"{name}={value}") for name, value in os.environ.items() if name.startswith(("PATH", "CARGO", "RUST"))]
        host.type(f"export {' '.join(variables)}; cd {shlex.quote(str(REPOSITORY))}; rm -rf default.etcd")
    else:
        print(f"  skipped: the release build; `cargo run` starts the binaries in {PROGRAMS}")
        host.type(FAKE_CARGO)
    host.type("export ETCDCTL_ENDPOINTS=127.0.0.1:2379")
    server, client, tests = README.under("Run")
    host.type(f"({server.commands}) &")
    wait_until("the console is served", lambda: host.succeeds("curl --fail http://localhost:2379/console/"))
    host.type("PATH=$PWD/target/release:$PATH")
    for example in transcript.examples(*README.under("retcd", language="console")):
        transcript.assert_resembles(example.output, host.type(example.command))
    assert host.type(client.commands).endswith("greeting\nhello\n")
    assert tests.commands.strip() in (REPOSITORY / ".ci/run").read_text(), "CI does not run the README's test command"


@contextmanager
def member(host: Host, command: str) -> Iterator[None]:
    host.type(f"exec {command.strip()} 2>member.log & server=$!")
    wait_until("the member serves", lambda: host.succeeds("curl --fail 127.0.0.1:2379/health"))
    yield
    host.type("kill -9 $server; wait $server || true")


def guide(lab: Lab) -> None:
    host = lab.workstation
    start, prepare = (block.commands for block in FIRST_STEPS.under("First steps"))
    host.type(prepare)
    for page in FIRST_STEPS, GUIDE, COORDINATION, CURL, INSPECTING, LOCKS, PREFIXES, CONTEXTS:
        print(f"  {page.path}", flush=True)
        with member(host, start):
            transcript.follow(host, page.under("", language="console"))

    host.file("with-etcd").write_text(TEST_MEMBER.sample("A disposable member", "bash"))
    transcript.follow(host, TEST_MEMBER.under("A disposable member", language="console"))
    assert not host.succeeds("pgrep -x etcd"), "the member has outlived the test"

    host.file("etcd.yaml").write_text(CONFIGURATION.sample("Configuration", "yaml"))
    with member(host, "etcd --config-file etcd.yaml"):
        assert ", 8.6 GB," in host.type("etcdctl endpoint status")

    lab.follow(AUTH.under("Tokens"), on=["workstation"])
    with member(host, "etcd --auth-token jwt,pub-key=jwt.pub,priv-key=jwt.key,sign-method=ES256"):
        assert lab.follow(AUTH.under("Authentication and"), on=["workstation"]).endswith("Authentication Enabled\nOK\n")

    # The guide teaches etcd's API, so etcd's own programs must print the same.
    shutil.copytree(os.environ["ETCD_REAL"], host.file("/opt/etcd"))
    host.type("PATH=/opt/etcd:$PATH")
    for page in GUIDE, COORDINATION, CURL:
        print(f"  {page.path}, with etcd", flush=True)
        with member(host, start):
            transcript.follow(host, page.under("", language="console"))
