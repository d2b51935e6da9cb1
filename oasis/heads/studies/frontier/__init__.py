"""The Pareto front of attention cost against output error, for different ways of choosing heads."""
