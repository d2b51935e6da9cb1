"""Order the channels of a group by what their removal costs once the others have taken over what they can."""

import torch
from jaxtyping import Float
from torch import Tensor

_RIDGE = 1e-6


def elimination_order(
    importance: Float[Tensor, "c"], activations: Float[Tensor, "c c"], gradients: Float[Tensor, "c c"]
) -> tuple[list[int], list[float]]:
    """Remove channels greedily, as in Optimal Brain Surgeon.

    A channel costs its sensitivity times the variance that a linear prediction from the remaining channels leaves, so a
    duplicate costs nothing. After a removal, the predicting channels inherit its sensitivity.

    Args:
        importance: Output error from replacing each channel by its mean.
        activations: Covariance of the channels.
        gradients: Second moments of their gradients; only the correlations are used.

    Returns:
        The channels in the order of removal, and the output error that each removal adds.
    """
    variance = activations.diagonal().clamp(min=0)
    spread = (variance + _RIDGE**2 * variance.mean() + 1e-30).sqrt()
    correlation = activations / spread / spread[:, None]
    precision = torch.linalg.inv(correlation.fill_diagonal_(1 + _RIDGE))
    gain = (importance / gradients.diagonal().clamp(min=1e-300)).sqrt()
    sensitivity = gradients * gain * gain[:, None]
    removed = torch.zeros(len(importance), dtype=torch.bool)
    order, costs = [], []
    for _ in range(len(importance)):
        cost = (sensitivity.diagonal() / precision.diagonal()).abs().masked_fill(removed, torch.inf)
        channel = int(cost.argmin())
        order.append(channel)
        costs.append(float(cost[channel]))
        removed[channel] = True
        prediction = (-precision[channel] / precision[channel, channel]).masked_fill(removed, 0)
        precision -= torch.outer(precision[channel], precision[channel]) / precision[channel, channel]
        inherited = torch.outer(prediction, sensitivity[channel] + 0.5 * sensitivity[channel, channel] * prediction)
        sensitivity += inherited + inherited.T
    return order, costs
