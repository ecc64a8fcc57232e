"""Runs `console` blocks, and compares what each command prints with what the page shows."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from hosts import Host, wait_until
from pages import Block

INTERRUPT = "^C\n"
SECOND_TERMINAL = "# In a second terminal\n"
CONFIRMATION = re.compile(r"^.* Apply\? \[y/N\] y\n", re.MULTILINE)
TYPED_INPUT = ("watch ", "progress\n")


@dataclass
class Example:
    command: str
    output: str


def matches(shown: str, actual: str) -> bool:
    """`…` stands for any text within a line, or for any lines if it is alone in its line."""
    lines = (r"(?:.*\n)*?" if line == "…\n" else re.escape(line).replace("…", ".*") for line in shown.splitlines(keepends=True))
    return re.fullmatch("".join(lines) + "\n?", actual) is not None


def assert_resembles(sample: str, actual: str) -> None:
    """The output contains the sample, except for figures, their units, IDs and spacing."""

    def blur(text: str) -> str:
        text = re.sub(r"\b[0-9a-f]{12,16}\b|\d[\d.,]*(?: ?(?:[kM]?B|[mµ]?s|seconds?)\b)?", "0", text)
        return " ".join(text.split())

    pattern = ".*".join(re.escape(blur(part)) for part in sample.split("…"))
    assert re.search(pattern, blur(actual)), f"the page shows\n{sample}\nbut the output is\n{actual}"


def examples(block: Block) -> Iterator[Example]:
    """A command starts with `$ `, and continues for as long as Bash would ask for more."""
    for text in re.split(r"^\$ ", block.commands, flags=re.MULTILINE)[1:]:
        command, *lines = text.splitlines(keepends=True)
        while subprocess.run(["bash", "-n"], input=command, text=True, capture_output=True).stderr:
            command += lines.pop(0)
        # The host has no terminal on which a question could be answered.
        output, questions = CONFIRMATION.subn("", "".join(lines))
        yield Example(command.rstrip() + " --yes\n" if questions else command, output)


def follow(host: Host, blocks: list[Block]) -> None:
    """A watch in a second terminal runs until the end of the next block."""
    watching: Example | None = None
    for block in blocks:
        if block.commands.startswith(SECOND_TERMINAL):
            [watching] = examples(block)
            start(host, watching)
            wait_until("the watch exists", lambda: has_watcher(host))
            continue
        for example in examples(block):
            if example.output.endswith(INTERRUPT):
                start(host, example)
                interrupt(host, example)
            else:
                run(host, example)
        if watching:
            interrupt(host, watching)
            watching = None
    assert not watching, "no block follows the second terminal's"


def run(host: Host, example: Example) -> None:
    comparison = "!=" if "Error: " in example.output else "="
    compare(example, host.type(f"set +e\n{example.command}code=$?; set -e; [ $code {comparison} 0 ]"))


def has_watcher(host: Host) -> bool:
    return host.succeeds("curl --silent 127.0.0.1:2379/metrics | grep -x 'etcd_debugging_mvcc_watcher_total 1'")


def start(host: Host, example: Example) -> None:
    """Starts a command that ends only with Ctrl-C, in its own process group. Typed lines are echoed."""
    host.type(f"""
        rm -f /run/keyboard /run/screen; mkfifo /run/keyboard; touch /run/screen
        set -m; ({example.command}) <>/run/keyboard >>/run/screen 2>&1 & running=$!; disown; set +m""")
    for line in example.output.splitlines(keepends=True):
        if line.startswith(TYPED_INPUT):
            host.type(f"printf %s {shlex.quote(line)} | tee -a /run/screen /run/keyboard")
            wait_until("the watch exists", lambda: has_watcher(host))


def interrupt(host: Host, example: Example) -> None:
    def screen() -> str:
        return host.file("/run/screen").read_text() + INTERRUPT

    # The comparison below has the better message.
    with suppress(AssertionError):
        wait_until("the output is complete", lambda: screen().count("\n") >= example.output.count("\n"))
    compare(example, screen())
    host.type("kill -- -$running")


def compare(example: Example, actual: str) -> None:
    # Go's protobuf library puts a space after each comma of JSON in about half of all builds.
    actual = re.sub(r'^\{".*', lambda line: re.sub(r', (?=["{])', ",", line[0]), actual, flags=re.MULTILINE)
    assert matches(example.output, actual), f"$ {example.command}the page shows\n{example.output}\nbut the output is\n{actual}"
