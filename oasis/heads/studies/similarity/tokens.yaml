title: Temporal and spatial redundancy of tokens
question: >-
  How well is a token predicted by the previous latent frame, with and without motion compensation, and by its spatial neighbour in the same frame?
findings: |
  {% if tokens | length %}
  {% set along = mean(tokens.assign(gain=tokens["moved"] - tokens["same"]), "gain") %}
  {{ along | verdict }}: The previous frame explains {{ mean(tokens, "same") | form(".0%") }} of the token variance without motion compensation and
  {{ mean(tokens, "moved") | form(".0%") }} with it. The mean motion is {{ motion | form(".2f") }} tokens per latent frame.

  {% set space = mean(tokens.assign(gain=tokens["moved"] - tokens["beside"]), "gain") %}
  {{ space | verdict }}: The adjacent token in the same frame explains {{ mean(tokens, "beside") | form(".0%") }}, and a random token of the previous frame
  {{ mean(tokens, "elsewhere") | form(".0%") }}.

  limit: Similar tokens do not prove redundant computation. The effect of skipping predictable tokens was not measured.
  {% else %}
  limit: The clips have only one latent frame, so temporal redundancy cannot be measured.
  {% endif %}
terms:
  explained variance (explained): >-
    1 - |token - prediction|^2 / |token|^2, with both norms summed over tokens. A copy scores 1, the mean token 0, and an unrelated token -1.
  motion compensation (moved): >-
    The previous frame is warped by optical flow (OpenCV's DIS on the ground truth, or on the low-quality input if there is none). The bilinear sampling also
    smooths the tokens.
  brackets and error bars: 95 % confidence intervals over clips.
pictures:
  tokens:
    alt: Explained variance and cosine similarity against the layer index, for four predictors of a token.
    caption: >-
      Similarity between each token and four predictors, after every layer. The clip's mean token is subtracted first, so a negative explained variance is
      worse than predicting the mean.
tables:
  tokens.csv: Similarity per clip, layer and latent frame
