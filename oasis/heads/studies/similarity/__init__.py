"""Redundancy in video transformers beyond attention patterns: heads, layers, the prompt and tokens."""
