# Scrape every replica of `shampoo serve` with a metrics token:
#   shampoo token issue prometheus --scope metrics > shampoo.token
# The token needs no grants and sees totals for its own profile. With --open-metrics, a Prometheus on the same
# machine needs no token. It sees every profile that has ever issued a token, or else the server's --profile.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - shampoo.rules.yml

scrape_configs:
  - job_name: shampoo
    scheme: http
    metrics_path: /metrics
    authorization:
      type: Bearer
      credentials_file: shampoo.token
    static_configs:
      - targets: ["127.0.0.1:8080"]
