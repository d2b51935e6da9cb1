"""The report on full-size methods: its `rows` from stored traces, its `page`, and the `accuracy` of GPU estimates."""
