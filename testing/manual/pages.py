"""The tested pages of the manual, and their code blocks."""

import re
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


@dataclass
class Block:
    heading: str
    language: str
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
            else:
                self.blocks.append(Block(heading, match[2], match[3]))

    def under(self, *headings: str, language: str = "sh") -> list[Block]:
        """The blocks under the headings that start with these texts. They count as used."""
        blocks = []
        for heading in headings:
            found = [block for block in self.blocks if block.language == language and block.heading.startswith(heading)]
            assert found, f"{self.path} has no {language} block under '{heading}'"
            blocks += found
        for block in blocks:
            block.is_used = True
        return blocks

    def sample(self, heading: str, language: str = "text") -> str:
        """The content of the first such block: a file, or a command's output."""
        return self.under(heading, language=language)[0].commands


# Every shell block of these pages must run in some scenario.
PAGES = [
    README := Page("README.md"),
    FIRST_STEPS := Page("docs/start/first-steps.md"),
    PRODUCTION := Page("docs/deploy/production.md"),
    STANDBY := Page("docs/deploy/standby.md"),
    CHECKLIST := Page("docs/migrate/checklist.md"),
    STATIC_PODS := Page("docs/migrate/static-pods.md"),
    SHADOW := Page("docs/migrate/shadow.md"),
    BACKUP := Page("docs/operate/backup.md"),
    RECOVERY := Page("docs/operate/recovery.md"),
    UPGRADE := Page("docs/operate/upgrade.md"),
    TLS := Page("docs/secure/tls.md"),
    ENCRYPTION := Page("docs/secure/encryption.md"),
    GUIDE := Page("docs/develop/guide.md"),
    COORDINATION := Page("docs/develop/coordination.md"),
    TEST_MEMBER := Page("docs/develop/test-member.md"),
    CURL := Page("docs/develop/curl.md"),
    INSPECTING := Page("docs/operate/inspecting-keys.md"),
    PREFIXES := Page("docs/operate/prefixes.md"),
    CONTEXTS := Page("docs/operate/contexts.md"),
    LOCKS := Page("docs/operate/locks-and-services.md"),
    GATEWAY := Page("docs/deploy/gateway-clients.md"),
    BOOTSTRAP := Page("docs/deploy/bootstrap.md"),
    GROW := Page("docs/deploy/grow.md"),
    DATA_CENTERS := Page("docs/deploy/data-centers.md"),
    VERSIONS := Page("docs/migrate/versions.md"),
    MIXED := Page("docs/migrate/mixed-clusters.md"),
    DOCTOR := Page("docs/operate/doctor.md"),
    DISK_SPACE := Page("docs/operate/disk-space.md"),
    MONITORING := Page("docs/operate/monitoring.md"),
    VARIANTS := Page("docs/operate/recovery-variants.md"),
    AUTH := Page("docs/secure/auth.md"),
    LIMITS := Page("docs/secure/limits.md"),
    LOST_CREDENTIALS := Page("docs/secure/lost-credentials.md"),
]
# These also have blocks that only show a command's syntax.
CHECK = Page("docs/migrate/check.md")
CONFIGURATION = Page("docs/reference/configuration.md")
MEMBERSHIP = Page("docs/operate/membership.md")
