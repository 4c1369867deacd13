"""Runs the tests and examples of released versions with today's libraries and today's node. See `cargo xtask released`.

Each `clients-COMMIT.tar.xz` has the clients of a release. `left-out.txt` names the tests that need not pass.
Arguments select suites by parts of their names, such as `5e99e38` or `python`. `ANNULUS_BIN` is the node.
`--changed` skips the files that today's own tests still have unchanged.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from suites import ROOT, BrokenError, Python, Result, Rust, Suite, TypeScript

HERE = Path(__file__).resolve().parent

TODAYS_LIBRARIES: dict[str, list[type[Suite]]] = {
    "4bfe135": [Python, TypeScript, Rust],
    "5e99e38": [Python, TypeScript, Rust],
    "8e68ab2": [Rust],
}
"""All tests and examples of these releases run with today's libraries."""

RELEASED_LIBRARIES: dict[tuple[str, type[Suite]], list[str]] = {
    ("4bfe135", Python): ["test_changes.py", "test_links.py"],
    ("4bfe135", TypeScript): ["links.test.ts"],
    ("5e99e38", Python): ["test_nodes.py", "test_released.py"],
    ("5e99e38", TypeScript): ["nodes.test.ts"],
}
"""These files also run with the library of their release. Together they use most of the node's routes."""

PORT_BASE = int(os.environ.get("RELEASED_PORT_BASE", "25000"))
"""Each suite uses 20 ports after this one."""

TOGETHER = 4
"""Suites that run at the same time. Their tests mostly wait for nodes."""


@dataclass(frozen=True)
class LeftOut:
    """An entry of `left-out.txt`."""

    commit: str
    file: str
    test: str
    """A name, in which `*` stands for any text. If it is only `*`, the file does not run."""

    def covers(self, result: Result) -> bool:
        pattern = ".*".join(map(re.escape, self.test.split("*")))
        return result.file == self.file and bool(re.fullmatch(pattern, result.test))


def read_left_out() -> list[LeftOut]:
    entries = []
    for block in (HERE / "left-out.txt").read_text().split("\n\n"):
        lines = block.strip().splitlines()
        names = [line for line in lines if not line.startswith("#")]
        if names and not lines[0].startswith("#"):
            raise BrokenError(f"left-out.txt gives no reason for {names[0]}")
        entries += [LeftOut(*line.split(maxsplit=2)) for line in names]
    return entries


def unpack(suite: Suite) -> None:
    suite.root.mkdir()
    subprocess.run(["tar", "-xJf", HERE / f"clients-{suite.commit}.tar.xz", "-C", suite.root], check=True)
    (suite.root / "scripts").symlink_to(ROOT / "scripts")


def is_unchanged(suite: Suite, file: str) -> bool:
    """Whether today's own tests have the same file. Those that run a README or an example differ with it."""
    released, todays = suite.folder / "tests" / file, ROOT / suite.place / "tests" / file
    if not (released.exists() and todays.exists()):
        return False
    text = released.read_text()
    return text == todays.read_text() and not re.search("README|examples", text)


def check(suite: Suite, left_out: list[LeftOut], *, only_changed: bool) -> list[Result]:
    """Runs a suite, and returns the tests that must pass and have failed."""
    start = time.monotonic()
    unpack(suite)
    files = sorted(suite.prepare())
    if suite.has_own_library:
        files, left_out = RELEASED_LIBRARIES[suite.commit, type(suite)], []
    elif only_changed:
        files = [file for file in files if not is_unchanged(suite, file)]
    left_out = [entry for entry in left_out if entry.commit == suite.commit and entry.file in files]
    unused = {entry.file for entry in left_out if entry.test == "*"}
    results = suite.test([file for file in files if file not in unused])
    if empty := set(files) - unused - {result.file for result in results}:
        raise BrokenError(f"no test of {', '.join(empty)} has run")
    for entry in left_out:
        covered = [result for result in results if entry.covers(result)]
        if entry.test != "*" and not (covered and all(result.failure for result in covered)):
            raise BrokenError(f"left-out.txt has {entry.test!r}, but that names no test, or one that passes")
    wanted = [result for result in results if not any(entry.covers(result) for entry in left_out)]
    failed = [result for result in wanted if result.failure]
    print(
        f"{suite.name} ({time.monotonic() - start:.0f} s): {len(wanted) - len(failed)} passed, {len(failed)} failed, "
        f"{len(results) - len(wanted)} tests and {len(unused)} files left out",
        flush=True,
    )
    return failed


def check_again(suite: Suite, failed: list[Result]) -> None:
    """Nobody can correct a released test that depends on timing. So it runs once more. A break fails again."""
    again = suite.test(sorted({result.file for result in failed}))
    passed = {(result.file, result.test) for result in again if not result.failure}
    if broken := [result for result in failed if (result.file, result.test) not in passed]:
        raise BrokenError("".join(f"\n--- {result.file}: {result.test}\n{result.failure}" for result in broken))
    for result in failed:
        print(f"{suite.name}: passed only the second time: {result.file}: {result.test}", flush=True)


def has_passed(suite: Suite, first_run: Callable[[], list[Result]]) -> bool:
    try:
        if failed := first_run():
            check_again(suite, failed)
    except (BrokenError, subprocess.SubprocessError) as error:
        print(f"{suite.name}: FAILED: {error}", flush=True)
        return False
    return True


def main(arguments: list[str]) -> str | None:
    """Returns what has failed."""
    if "ANNULUS_BIN" not in os.environ:
        return "ANNULUS_BIN is not set. Use `cargo xtask released`"
    only_changed = "--changed" in arguments
    words = [word for word in arguments if word != "--changed"]
    left_out = read_left_out()
    plans = [(commit, kind, False) for commit, kinds in TODAYS_LIBRARIES.items() for kind in kinds]
    plans += [(commit, kind, True) for commit, kind in RELEASED_LIBRARIES]
    with tempfile.TemporaryDirectory() as folder:
        suites = [
            kind(commit, has_own_library, Path(folder, str(number)), PORT_BASE + 20 * number)
            for number, (commit, kind, has_own_library) in enumerate(plans)
        ]
        suites = [suite for suite in suites if all(word in suite.name for word in words)]
        if not suites:
            return f"no suite has {' and '.join(words)} in its name"
        with ThreadPoolExecutor(TOGETHER) as threads:
            runs = [threads.submit(check, suite, left_out, only_changed=only_changed) for suite in suites]
        # Second runs come last and one after the other, so that they have the machine to themselves.
        if not all([has_passed(suite, run.result) for suite, run in zip(suites, runs, strict=True)]):
            return "programs that were written for a release may no longer work. See docs/testing.md#released-programs"
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
