title: H100 SXM 80 GB
memory_gib: 80
bandwidth_gb: 3350
cache_mib: 50
multiprocessors: 132
clock_ghz: 1.98
half_tflops: 989
tf32_tflops: 495
float32_tflops: 67
product_share: 0.7
attention_share: 0.35
