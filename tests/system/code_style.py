"""Measures how plain the product's Rust code is. Run it from the repository's root.

    python3 tests/system/code_style.py counts REVISION…    counts by pattern, a column for each
    python3 tests/system/code_style.py sample SEED DIR     random names and comments for a reader

A reader guesses from `names.txt` alone, and is graded with `answers.txt`. The same reader marks the
riddles in `comments.txt`.
"""

import io
import random
import re
import statistics
import subprocess
import sys
import tarfile
from collections import Counter
from pathlib import Path

PRIVATE_WORD = re.compile(r"(?<![a-z])(kept|told|tell|said|wish|look|errand|owed|tend)(?![a-z])")
COMMENT = re.compile(r"(?:^ *//[/!]?.*\n)+", re.M)
LITERAL_OR_COMMENT = re.compile(r'//.*|r(#+)"(?s:.*?)"\1|"(?:[^"\\]|\\(?s:.))*"|\'"\'')
TYPE = re.compile(r"^(?:pub\S* )?(?:struct|enum|trait) (\w+)", re.M)
FUNCTION = re.compile(r"^( {4})?(?:pub\S* )?(?:const |async )*fn (\w+)", re.M)


def product_sources(revision):
    """The text of each Rust file of the product, without its tests."""
    archive = subprocess.check_output(["git", "archive", revision, "*.rs", ":!tests"])
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        names = [name for name in tar.getnames() if name.endswith(".rs")]
        names = [name for name in names if not re.search(r"/tests/|/tests\.rs|fixture", name)]
        texts = {name: tar.extractfile(name).read().decode() for name in names}
    return {name: text.split("#[cfg(test)]\nmod tests {")[0] for name, text in texts.items()}


def parameter_counts(code):
    for match in re.finditer(r"\bfn \w+(?:<[^(]*>)?\(", code):
        depth, count, at = 1, 0, match.end()
        while depth:
            depth += (code[at] in "([<") - (code[at] in ")]>" and code[at - 1] != "-")
            count += depth == 1 and code[at : at + 2] == ": "
            at += 1
        yield count


def counts(revision):
    sources = product_sources(revision).values()
    codes = [LITERAL_OR_COMMENT.sub(lambda m: "" if m[0][0] == "/" else '""', t) for t in sources]
    sizes = [sum(bool(line.strip()) for line in code.splitlines()) for code in codes]
    code = "\n".join(codes)
    types = Counter(TYPE.findall(code))
    comments = [block for text in sources for block in COMMENT.findall(text)]
    questions = sum(bool(re.match(r"[ /!]*(What|Who|Why|How|Where|Which)\b", c)) for c in comments)
    words = PRIVATE_WORD.findall(re.sub(r"(?<=[a-z])(?=[A-Z])", " ", code).lower())
    return {
        "lines of code": sum(sizes),
        "file: median, largest": f"{statistics.median(sizes):.0f}, {max(sizes)}",
        "functions with six parameters": sum(count >= 6 for count in parameter_counts(code)),
        "types that share a name": f"{sum(n for n in types.values() if n > 1) / types.total():.0%}",
        "private words per 1,000 lines": f"{1000 * len(words) / sum(sizes):.1f}",
        "comments with a question word": f"{questions / len(comments):.1%}",
        "tuple let": len(re.findall(r"\blet \([^=]*\) =\s*\(", code)),
        'json! and value["key"]': len(re.findall(r'json!\(|\[""\]', code)),
    }


def excerpt(text, start, lines_before, lines):
    first = max(0, text.count("\n", 0, start) - lines_before)
    return "\n".join(text.splitlines()[first : first + lines_before + lines])


def owner_of(path, text, function):
    """The type or trait of a method, or else the module path within the crate."""
    module = path.partition("/src/")[2].removesuffix(".rs").removesuffix("/mod").replace("/", "::")
    if not function[1]:
        return module
    header = re.findall(r"^(?:impl|(?:pub\S* )?(?:trait|mod))\b.*", text[: function.start()], re.M)[
        -1
    ]
    return re.search(r"(?:.* for |trait |mod |impl(?:<[^>]*>)? )(\w+)", header)[1]


def sample(seed, folder):
    found = {"file": [], "type": [], "function": []}
    comments = []
    for path, text in sorted(product_sources("HEAD").items()):
        found["file"].append((path, excerpt(text, 0, 0, 12)))
        for match in TYPE.finditer(text):
            found["type"].append((match[1], f"{path}\n{excerpt(text, match.start(), 5, 10)}"))
        for match in FUNCTION.finditer(text):
            owner = owner_of(path, text, match)
            source = f"{path}\n{excerpt(text, match.start(), 5, 14)}"
            found["function"].append((f"{owner}::{match[2]}", source))
        for match in COMMENT.finditer(text):
            comments.append(
                f"{path}\n{excerpt(text, match.start(), 0, match[0].count(chr(10)) + 3)}"
            )
    dice = random.Random(seed)
    picks = [(kind, *pick) for kind, items in found.items() for pick in dice.sample(items, 30)]
    numbered = list(enumerate(picks, 1))
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "names.txt").write_text("".join(f"{n}. {p[0]} {p[1]}\n" for n, p in numbered))
    (folder / "answers.txt").write_text("".join(f"== {n}. {p[1]}\n{p[2]}\n" for n, p in numbered))
    chosen = enumerate(dice.sample(comments, 100), 1)
    (folder / "comments.txt").write_text("".join(f"== {n}. {text}\n" for n, text in chosen))


if __name__ == "__main__":
    if sys.argv[1] == "sample":
        sample(sys.argv[2], Path(sys.argv[3]))
    else:
        columns = [counts(revision) for revision in sys.argv[2:]]
        for row in columns[0]:
            print(f"{row:32}", *(f"{column[row]:>10}" for column in columns))
