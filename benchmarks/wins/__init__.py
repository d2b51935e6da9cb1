"""The parts of `worth_of_wins.py`: spreads between clips, printed leads, simulated errors, and the page."""
