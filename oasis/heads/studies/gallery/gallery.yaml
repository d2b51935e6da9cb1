title: Attention maps of all heads
question: The figure shows where every head attends from the same query token.
findings: |
  shown: Uniform attention would put {{ uniform | form(".0%") }} of its mass on the query's own frame. {{ inside }} of {{ heads }} heads put more than twice as much
  there, and {{ outside }} less than half as much.

  limit: This is one token of one clip. The head statistics cover all tokens of all clips.
pictures:
  gallery:
    alt: >-
      Grid of layers by heads. Each panel has an attention heat map of the query's frame, a strip with the attention mass per frame, and a border in the colour
      of the head's pattern.
    caption: >-
      Attention of one query token (cyan; {{ position }}) on the clip {{ clip }}. Each heat map shows the attention within the query's frame, on its own square-root colour
      scale. The strip below it shows the attention mass per latent frame, from first to last; brighter is more. The border colour gives the routed pattern.
tables:
  mass.csv: Attention mass of the query, per head and frame
