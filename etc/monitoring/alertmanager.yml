# Lets the alert NodeDown reboot a machine that hangs, and also tells a person.
# See "Let an alert reboot a machine" in daemon/docs/alerts.md.
route:
  receiver: people
  routes:
    - matchers: ['alertname = NodeDown']
      receiver: tiebeam
      # Tiebeam can recognise a storm only if all machines are in one group.
      group_by: [alertname]
      # It must exceed Prometheus' scrape_interval plus its evaluation_interval, or a storm comes
      # in parts.
      group_wait: 3m
      group_interval: 5m
      repeat_interval: 15m
      continue: true
    - receiver: people

receivers:
  # Put your pager or mail here.
  - name: people
  # One URL for each voter. An alert gets one job, however many nodes receive it.
  # Remove `&dry_run=true` when the dry runs are those that you expect.
  - name: tiebeam
    webhook_configs:
      - &tiebeam
        url: https://10.0.0.11:20003/api/v1/alerts?rule=10-hung&dry_run=true
        send_resolved: false
        max_alerts: 100
        http_config:
          authorization: {credentials_file: /etc/prometheus/tiebeam.token}
          tls_config: {ca_file: /etc/prometheus/tiebeam-ca.crt}
      - <<: *tiebeam
        url: https://10.0.0.12:20003/api/v1/alerts?rule=10-hung&dry_run=true
      - <<: *tiebeam
        url: https://10.0.0.13:20003/api/v1/alerts?rule=10-hung&dry_run=true
