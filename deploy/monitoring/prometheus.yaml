# A Prometheus configuration for two clusters. Each cluster needs a job of its own.
global:
  scrape_interval: 15s
  evaluation_interval: 30s

rule_files:
  - alerts.yaml

scrape_configs:
  # Nodes with --health-addr :7481, which needs no token.
  - job_name: miwnode-a
    static_configs:
      - targets: [a1.internal:7481, a2.internal:7481, a3.internal:7481]

  # Nodes with --api :7480, --tls-cert and --api-read-token-file. The token file
  # here must hold exactly one token.
  - job_name: miwnode-b
    scheme: https
    authorization:
      credentials_file: /etc/prometheus/miwnode/read-token
    tls_config:
      ca_file: /etc/prometheus/miwnode/ca.crt
    static_configs:
      - targets: [b1.internal:7480, b2.internal:7480, b3.internal:7480]
