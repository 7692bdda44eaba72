"""Sums up an LCOV file without the code of tests. Usage: coverage_report.py FILE FLOOR"""

import re
import sys
from pathlib import Path

TEST_PATH = re.compile(r"/(tests?|test_\w+|\w+_tests|sim|scenarios|examples)(/|\.rs$)")
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n.*mod \w+ \{$", re.MULTILINE)


def count_lines(report: str) -> dict[Path, tuple[int, int]]:
    """Returns the numbers of missed lines and of all lines, by source file."""
    counts = {}
    for record in report.split("SF:")[1:]:
        path = Path(record.partition("\n")[0]).resolve().relative_to(Path.cwd())
        if TEST_PATH.search(str(path)):
            continue
        last_line = TEST_MODULE.split(path.read_text())[0].count("\n")
        hits = [int(count) for line, count in re.findall(r"DA:(\d+),(\d+)", record) if int(line) <= last_line]
        counts[path] = (hits.count(0), len(hits))
    return counts


def main() -> int:
    counts = count_lines(Path(sys.argv[1]).read_text())
    print("missed  lines  file")
    for path, (missed, total) in sorted(counts.items(), key=lambda item: item[1])[-20:]:
        print(f"{missed:6} {total:6}  {path}")
    missed, total = (sum(column) for column in zip(*counts.values(), strict=True))
    percent = 100 * (total - missed) / total
    print(f"{percent:.1f} % of {total} lines are covered; the floor is {sys.argv[2]} %")
    return int(percent < float(sys.argv[2]))


if __name__ == "__main__":
    sys.exit(main())
