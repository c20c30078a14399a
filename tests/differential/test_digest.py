"""DEBUG DIGEST must equal Redis's, or a correct replica would look corrupt."""


def test_scores_whose_shortest_digits_are_ambiguous(oracle, shardis):
    scores = [factor * 2.0**53 for factor in range(-300, 300)] + [0.1, 1e-7, 1e23, "inf", "-inf"]
    pairs = [word for member, score in enumerate(scores) for word in (str(score), member)]
    commands = [("ZADD", "z", *pairs), ("DEBUG", "DIGEST-VALUE", "z")]
    with oracle.client() as theirs, shardis.client() as ours:
        assert ours.pipeline(commands) == theirs.pipeline(commands)
