title: RTX PRO 6000
memory_gib: 96
bandwidth_gb: 1792
cache_mib: 128
multiprocessors: 188
clock_ghz: 2.617
half_tflops: 503.8
tf32_tflops: 251.9
float32_tflops: 126
product_share: 0.75
attention_share: 0.62
