"""Random documents and search queries, with a brute-force model of the results.

The model computes which documents match a query, and their scores.
"""

import fnmatch
import functools
import itertools
import math
from dataclasses import dataclass, field

SCHEMA = """
    SCHEMA title TEXT WEIGHT 2 SORTABLE body TEXT tags TAG INDEXMISSING price NUMERIC
    v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2
"""
WEIGHTS = {"title": 2, "body": 1}
STEMS = {"runs": "run", "running": "run", "cats": "cat"}
WORDS = ["run", "runs", "running", "cat", "cats", "dog", "fox", "red", "blue"]
TAGS = ["x", "y", "new york", "a-b"]


def random_document(rng):
    """Return the fields of a random hash, without the vector field."""
    document = {
        "title": " ".join(rng.choices(WORDS, k=rng.randint(1, 3))),
        "body": " ".join(rng.choices([*WORDS, "the"], k=rng.randint(1, 9))),
        "tags": ",".join(rng.sample(TAGS, rng.randint(1, 2))),
        "price": str(rng.randrange(10)),
    }
    return {name: value for name, value in document.items() if rng.random() < 0.85} or document


def words_of(document, name):
    return [word for word in document.get(name, "").split() if word != "the"]


@dataclass
class Clause:
    """A clause of a search query, with a model of what it matches and how it scores."""

    text: str  # in DIALECT 2 syntax
    matches: object  # matches(document) returns a bool
    children: list = field(default_factory=list)
    # Set only on leaf clauses that affect the score. terms(document, weight) returns one pair
    # (weight, frequency) per scored term, where frequency(document) counts that term.
    terms: object = None
    weight: float = 1


@functools.cache
def frequency_of(words, is_inflection=False):
    """Return a function that counts `words` in a document's text fields.

    Each match counts with its field's weight. Set `is_inflection` for words that match only through
    stemming, which count as 1 in any field.
    """
    return lambda document: sum(
        (1 if is_inflection else weight) * sum(word in words for word in words_of(document, name))
        for name, weight in WEIGHTS.items()
    )


@functools.cache
def tag_frequency(tag):
    return lambda document: tag in document.get("tags", "").split(",")


def term(text, test, names, stemmed=None):
    """Return the Clause for a single search term, such as `run` or `ru*`.

    `text` is the term in query syntax. A document matches if `test(word)` is true for a word in one
    of the fields `names`. To model stemming, pass the query word as `stemmed`.
    """

    def terms(document, weight=1):
        found = {word for name in names for word in words_of(document, name) if test(word)}
        if stemmed is None:
            # Only the alphabetically first matching word is scored.
            return [(weight, frequency_of((word,))) for word in sorted(found)[:1]]
        # With stemming, all forms of the word are scored, such as "run" and "runs".
        forms = {STEMS.get(stemmed, stemmed): 1, stemmed: weight}
        scored = [(forms[word], frequency_of((word,))) for word in found & forms.keys()]
        if found & STEMS.keys():
            scored.append((1, frequency_of(tuple(filter(test, STEMS)), True)))
        return scored

    return Clause(text, lambda document: bool(terms(document)), terms=terms)


def random_text(rng):
    names = rng.choice((["title"], ["body"], ["title", "body"]))
    prefix = f"@{'|'.join(names)}:" if len(names) == 1 or rng.random() < 0.2 else ""
    word, other = rng.sample(WORDS, 2)
    kind = rng.randrange(6)
    if kind == 0:
        glob = rng.choice(("ru*", "*s", "*un*", "w'?o?'", "w'r*n*g'"))
        bare = glob.removeprefix("w'").rstrip("'")
        return term(prefix + glob, lambda found: fnmatch.fnmatch(found, bare), names)
    if kind > 2:
        root = STEMS.get(word, word)
        return term(prefix + word, lambda found: STEMS.get(found, found) == root, names, word)
    parts = [term(one, one.__eq__, names) for one in (word, other)]
    if kind == 1:

        def has_phrase(document):
            return any((word, other) in itertools.pairwise(words_of(document, n)) for n in names)

        return Clause(f'{prefix}"{word} the {other}"', has_phrase, parts)
    slop, in_order = rng.randrange(3), rng.random() < 0.5

    def is_close(document):
        words = [(name, found) for name in WEIGHTS for found in words_of(document, name)]
        places = [
            [at for at, (name, found) in enumerate(words) if found == one and name in names]
            for one in (word, other)
        ]
        gaps = (second - first for first, second in itertools.product(*places))
        return any(0 < (gap if in_order else abs(gap)) <= slop + 1 for gap in gaps)

    attributes = f"=>{{$slop: {slop}; $inorder: {in_order}}}"
    return Clause(f'({prefix}("{word}" "{other}")){attributes}', is_close, parts)


def random_filter(rng):
    kind = rng.randrange(4)
    if kind == 0:
        return Clause("ismissing(@tags)", lambda document: "tags" not in document)
    if kind == 1:
        tags = rng.sample(TAGS, 2)
        text = "@tags:{{{} | {}}}".format(tags[0].upper().replace("-", "\\-"), f'"{tags[1]}"')

        def terms(document, weight=1):
            return [(weight, has) for has in map(tag_frequency, tags) if has(document)]

        return Clause(text, lambda document: bool(terms(document)), terms=terms)
    low, high = sorted(rng.choices(range(10), k=2))
    if kind == 2:
        return Clause(f"@price>={low}", lambda document: int(document.get("price", -1)) >= low)
    text = f"@price:[({low} {high}]"
    return Clause(text, lambda document: low < int(document.get("price", -1)) <= high)


def random_query(rng, depth=2):
    kind = rng.randrange(8 if depth else 3)
    if kind < 3:
        clause = random_text(rng) if kind else random_filter(rng)
        if clause.terms and rng.random() < 0.2:
            clause.weight = rng.choice((0.5, 3))
            clause.text += f"=>{{$weight: {clause.weight}}}"
        return clause
    child = random_query(rng, depth - 1)
    if kind == 3:
        return Clause(f"-({child.text})", lambda document: not child.matches(document))
    if kind == 4:
        return Clause(f"~({child.text})", lambda _: True, [child])
    children = [child, *(random_query(rng, depth - 1) for _ in range(rng.randint(1, 2)))]
    separator, combine = (" ", all) if kind == 5 else (" | ", any)
    text = f"({separator.join(one.text for one in children)})"
    return Clause(text, lambda document: combine(c.matches(document) for c in children), children)


def bm25_scores(query, documents):
    """Return the BM25 score of each key in `documents` that matches the query."""

    def length(document):
        return sum(weight * len(words_of(document, name)) for name, weight in WEIGHTS.items())

    average = sum(map(length, documents.values())) / max(len(documents), 1)

    @functools.cache
    def idf(frequency):
        count = sum(frequency(document) > 0 for document in documents.values())
        return math.log(1 + (len(documents) - count + 0.5) / (count + 0.5))

    def score(clause, document):
        if not clause.matches(document):
            return 0
        if not clause.terms:
            return sum(score(child, document) for child in clause.children)
        damping = 1.2 * (0.25 + 0.75 * length(document) / average)
        return sum(
            weight * idf(frequency) * frequency(document) * 2.2 / (frequency(document) + damping)
            for weight, frequency in clause.terms(document, clause.weight)
        )

    return {key: score(query, one) for key, one in documents.items() if query.matches(one)}
