# Scrapes both servers in compose.yaml with a metrics token.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - shampoo.rules.yml

scrape_configs:
  - job_name: shampoo
    authorization:
      type: Bearer
      credentials_file: /run/secrets/metrics_token
    static_configs:
      - targets: ["serve-1:8080", "serve-2:8080"]
