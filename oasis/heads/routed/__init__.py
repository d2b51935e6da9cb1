"""Apply a routing table to a model, by attention processors or through the hook. Start with `routed`."""
