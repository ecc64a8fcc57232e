"""The shell blocks of the manual."""

import re
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


@dataclass
class Block:
    heading: str
    commands: str
    is_used: bool = False

    def hosts(self) -> list[str]:
        """The hosts that the first line names, such as `# On m2 and m3`."""
        first = self.commands.splitlines()[0]
        names = ["m1", "m2", "m3"] if first.startswith("# On each ") else re.findall(r"\bm\d\b|workstation", first)
        assert first.startswith("# On ") and names, f"a block under '{self.heading}' does not say where it runs"
        return names


class Page:
    def __init__(self, path: str) -> None:
        self.path = path
        self.blocks: list[Block] = []
        heading = ""
        for match in re.finditer(r"^#+ ([^\n]*)|^```(\w*)\n(.*?)^```", (REPOSITORY / path).read_text(), re.MULTILINE | re.DOTALL):
            if match[1]:
                heading = match[1]
            elif match[2] == "sh":
                self.blocks.append(Block(heading, match[3]))

    def under(self, *headings: str) -> list[Block]:
        """The blocks under the headings that start with these texts. They count as used."""
        blocks = []
        for heading in headings:
            found = [block for block in self.blocks if block.heading.startswith(heading)]
            assert found, f"{self.path} has no commands under '{heading}'"
            blocks += found
        for block in blocks:
            block.is_used = True
        return blocks
