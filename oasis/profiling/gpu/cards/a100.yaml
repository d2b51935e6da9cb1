title: A100 SXM 80 GB
memory_gib: 80
bandwidth_gb: 2039
cache_mib: 40
multiprocessors: 108
clock_ghz: 1.41
half_tflops: 312
tf32_tflops: 156
float32_tflops: 19.5
product_share: 0.75
attention_share: 0.62
