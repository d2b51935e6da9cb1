title: Similarity of heads and layers
question: >-
  Do different heads or layers compute the same features, and do the heads form clusters that match their routed attention patterns? Similarity is measured by
  linear centred kernel alignment (CKA).
findings: |
  {% if near | length and far | length %}
  shown: The mean CKA is {{ mean(near, "cka") | form(".2f") }} between heads of the same layer and {{ mean(far, "cka") | form(".2f") }} between heads of different
  layers. With shuffled tokens it is {{ mean(far, "null") | form(".2f") }}.

  {% set merged = (cka_within_layers > high).sum() %}
  {{ "against" if merged < 0.05 * cka_within_layers | length else "shown" }}: {{ merged }} of {{ cka_within_layers | length }} head pairs within a layer are near-duplicates (CKA above
  {{ high }}). The highest CKA is {{ cka_within_layers.max() | form(".2f") }}.

  {% else %}
  limit: The model has only one layer or one head per layer, so heads are not compared.

  {% endif %}
  {% for kind, rows in neighbours if kind != "head" %}
  shown: The {{ "outputs" if kind == "stream" else "residual updates" }} of adjacent layers have a mean CKA of {{ mean(rows, "cka") | form(".2f") }}.

  {% endfor %}
  {{ "shown" if best.silhouette >= 0.5 else "against" }}: k-means on the head statistics fits best with {{ best.k | int }} clusters. The silhouette score of
  {{ best.silhouette | form(".2f") }} indicates {{ "distinct types of head" if best.silhouette >= 0.5 else "a continuum rather than distinct types of head" }}.

  {{ "shown" if best.rand_low > best.rand_chance else "not shown" }}: The adjusted Rand index between these clusters and the routed patterns is
  {{ best.rand | form(".2f") }} ({{ best.rand_low | form(".2f") }} to {{ best.rand_high | form(".2f") }}); 95 % of random assignments score below
  {{ best.rand_chance | form(".2f") }}. Against the clusters found on resampled clips, the index is {{ best.steady | form(".2f") }}.
terms:
  linear CKA: >-
    The similarity of two sets of features of the same tokens, from 0 to 1, where 1 means equal up to rotation and scale (Kornblith et al., 2019). It is
    computed exactly, over all tokens of each clip.
  'null': The CKA after shuffling the tokens of one feature set, as a random baseline.
  silhouette score: How much closer heads are to their own cluster than to the nearest other one, from -1 to 1. Above 0.5 the clusters are well separated.
  adjusted Rand index: 'The agreement of two clusterings: 1 if they are identical, and 0 on average for random ones.'
  brackets: 95 % confidence intervals over clips.
pictures:
  heads-cka:
    alt: Matrix of the CKA between all pairs of heads, ordered by layer; lighter is more similar.
    caption: >-
      CKA between the outputs of all pairs of heads. Blocks on the diagonal contain the heads of one layer. All heads read the same residual stream, so some
      similarity is expected.
  layers-cka:
    alt: Two matrices of the CKA between layers, for their outputs and for their residual updates.
    caption: >-
      CKA between layer outputs and between residual updates. Outputs are similar whenever updates are small, so only similar updates indicate redundant
      computation.
  groups:
    alt: Silhouette score and adjusted Rand indices against the number of clusters.
    caption: Quality of the k-means clustering of head statistics against the number of clusters. ARI is the adjusted Rand index.
  kinds:
    alt: Heads as points on two principal components, by cluster and pattern.
    caption: The first two principal components of the head statistics, marked by cluster (for the best number of clusters) and routed pattern.
tables:
  similarity.csv: CKA of every pair, per clip
  clusters.csv: Clustering quality for each number of clusters
  groups.csv: Cluster and pattern of each head
