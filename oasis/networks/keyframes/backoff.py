"""Stop searching for frames to transfer where the search does not pay.

Times are estimates, in units of the network's time for one frame. No clock is read, so a video always gives the same
output, whatever the load of the machine.
"""

from dataclasses import dataclass

MATCHING_SHARE = 0.4
"""Matching a frame takes this share of the settings' `overhead`, and transferring it takes the rest."""
KEY_SHARE = 0.5
"""Preparing a key frame for transfers takes this multiple of `overhead`."""
SETUP_SHARE = 0.1
"""A search takes this multiple of `overhead` for each of its frames, before it matches any."""
ALLOWANCE = 0.01
"""The share of the network's time that fruitless searches may take in the long run."""
CHEAP_OVERHEAD = 0.15
"""Up to this `overhead`, the first group is searched without a trial, which risks half a frame's time."""
NEGLIGIBLE = 0.05
"""A frame whose regions cost less than this suggests that more distant key frames would do, too."""


@dataclass
class Backoff:
    """The account of what the searches in one chunk of a video have saved and cost."""

    overhead: float
    balance: float = 0.0
    last_saving: float | None = None

    @property
    def may_search(self) -> bool:
        """Whether the last search paid, or earlier losses have been made up for."""
        return not self.needs_trial or self.balance >= 0

    @property
    def needs_trial(self) -> bool:
        """Whether one frame should be tried before a whole group is searched."""
        return self.overhead > CHEAP_OVERHEAD if self.last_saving is None else self.last_saving <= 0

    def passes_trial(self, region_cost: float) -> bool:
        """Book the trial of a frame between its two neighbours, and return whether its group is worth a search."""
        self.book(0.0, frames=3, matched=1)
        if region_cost < NEGLIGIBLE:
            return self.overhead < 1
        # To transfer every second frame, bisection matches two frames for each, and prepares one key frame.
        return region_cost + self.overhead * (1 + MATCHING_SHARE + KEY_SHARE) < 1

    def book(self, saving: float, frames: int, matched: int) -> None:
        """Book what the transfers among so many `frames` save, less the search for them."""
        self.last_saving = saving - self.overhead * (SETUP_SHARE * frames + MATCHING_SHARE * matched)
        self.balance += self.last_saving

    def advance(self, frames: int) -> None:
        """Add the allowance of some finished frames."""
        self.balance += ALLOWANCE * frames
