"""Study of attention density: how many keys each head needs, and how stable that is."""
