"""The leaderboard: loading, validating, comparing and displaying stored results, without torch."""
