# Alerts for Headrace apps: see operate/monitoring.md, "Alerts". They need Prometheus 2.42 or
# newer, scraping every node at least every 15 seconds.
#
# An app is identified by `job` and its name. Keep the rules in one group and in this
# order: the alert for a symptom is suppressed while the alert for its cause, higher in
# the file, is pending or firing. A less severe alert suppresses only the conditions
# that it explains, never a whole critical alert.
#
# `for` is longer than one scrape interval, so a restart or a change of owner fires no
# alert. `keep_firing_for` prevents such a change from resolving an alert.
groups:
  - name: headrace
    interval: 5s
    rules:
      # The app and the node of each target. A target keeps these labels while it cannot report them.
      - record: headrace:node
        expr: |
          topk by (job, instance) (1, max by (job, instance, app_name, node_name) (headrace_info))
          or on (job, instance)
          (headrace:node and on (job, instance) (up == 0 or headrace_has_owner))

      - record: headrace:owner
        expr: headrace:node and on (job, instance) headrace_owner == 1

      # With partitions, several nodes are owners, and each reports the total of its own partitions.
      - record: headrace:partition_owner
        expr: headrace:node and on (job, instance) headrace_partition_owner == 1

      # 1 while some node of the app reaches an owner, else 0. Stays 0 for an hour after the app's last target is removed.
      - record: headrace:app_has_owner
        expr: |
          max by (job, app_name) (headrace_has_owner * on (job, instance) group_left (app_name) headrace:node)
          or 0 * max by (job, app_name) (max_over_time(headrace:node[1h]))

      - record: headrace:storage_trouble
        expr: (headrace_storage_trouble == 1) * on (job, instance) group_left (app_name, node_name) headrace:node

      # Only the owner reports the next four values. While there is no owner, they keep their last value.
      - record: headrace:dead_letters
        expr: |
          sum by (job, app_name) (headrace_dead_letters * on (job, instance) group_left (app_name) headrace:partition_owner)
          or max by (job, app_name) (headrace_dead_letters * on (job, instance) group_left (app_name) headrace:owner)
          or (headrace:dead_letters and on (job, app_name) headrace:node)

      - record: headrace:dead_events
        expr: |
          sum by (job, app_name) (headrace_dead_events * on (job, instance) group_left (app_name) headrace:partition_owner)
          or max by (job, app_name) (headrace_dead_events * on (job, instance) group_left (app_name) headrace:owner)
          or (headrace:dead_events and on (job, app_name) headrace:node)

      - record: headrace:dead_messages
        expr: |
          sum by (job, app_name, topic, group) (
            max by (job, app_name, engine, topic, group, partition) (
              headrace_queue_dead_letters * on (job, instance) group_left (app_name) headrace:node))
          or (headrace:dead_messages and on (job, app_name) headrace:node unless on (job, app_name) headrace:owner)

      - record: headrace:unread_messages
        expr: |
          max by (job, app_name, topic, group) (
            headrace_queue_unread_messages * on (job, instance) group_left (app_name) headrace:node)
          or (headrace:unread_messages and on (job, app_name) headrace:node unless on (job, app_name) headrace:owner)

      - alert: HeadraceDiskFull
        expr: max by (job, app_name) (headrace:storage_trouble{trouble="full"})
        for: 20s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A disk of {{ $labels.app_name }} is full, and its commands are refused."
          action: "Free disk space for the database that headrace doctor --url reports, and the app will resume automatically."

      - alert: HeadraceDatabaseConnections
        expr: |
          max by (job, app_name) (
            headrace:storage_trouble{trouble="crowded"}
            or (headrace:node and on (job, instance) headrace_home_connections_left < 1))
        for: 20s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A database of {{ $labels.app_name }} has no connections left."
          action: "Close the idle sessions of the program that has the most sessions, or raise max_connections."

      - alert: HeadraceDatabaseLocked
        expr: max by (job, app_name) (headrace:storage_trouble{trouble="locked"})
        for: 20s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Another program has locked a database of {{ $labels.app_name }}."
          action: "Terminate the program or transaction that holds the lock (see headrace doctor --url), and the app will resume automatically."

      # If only one node gets no response from home, that node is cut off. HeadraceNodeDown covers that case.
      - alert: HeadraceDatabaseAway
        expr: |
          (
            max by (job, app_name) (headrace:storage_trouble{trouble="away"})
            or min by (job, app_name) (
              headrace_home_silent_seconds * on (job, instance) group_left (app_name) headrace:node) > 3
          )
          unless on (job, app_name) ALERTS{alertname=~"Headrace(DiskFull|DatabaseConnections|DatabaseLocked)"}
        for: 20s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A database of {{ $labels.app_name }} does not respond, or does not accept writes."
          action: "Check the server that headrace doctor --url reports, including its disk and network; the app resumes when the server is back."

      # When home is in SQLite files, a commit blocks the owner's thread, and only the edge responds.
      - alert: HeadraceDiskSlow
        expr: |
          max by (job, app_name) (
            headrace:node and on (job, instance) (headrace_recent_commit_seconds > 0.5)
            or headrace:owner and on (job, instance) (headrace_commit_age_seconds > 1)
            or headrace:node{node_name=""} and on (job, instance) (
              headrace_commit_age_seconds > 0 unless on (job, instance) headrace_info))
          unless on (job, app_name) ALERTS{alertname=~"Headrace(DiskFull|DatabaseAway|DatabaseLocked)"}
        for: 20s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Commits of {{ $labels.app_name }} are slow, or hang."
          action: "Check the database's disk (iostat -x 1) and its synchronous replicas, and stop other work that competes for the disk."

      - alert: HeadraceNoOwner
        expr: |
          headrace:app_has_owner == 0
          unless on (job, app_name) ALERTS{alertname=~"Headrace(DiskFull|DiskSlow|DatabaseAway|DatabaseConnections|DatabaseLocked)"}
        for: 25s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.app_name }} applies commands."
          action: "Check a node's log to see why its owner does not start, fix the cause, and restart the node."

      # The other partitions go on, so the app has an owner and its nodes stay ready.
      - alert: HeadracePartitionDown
        expr: |
          max by (job, app_name, app_partition) (headrace_partition_ready * on (job, instance) group_left (app_name) headrace:node) == 0
          unless on (job, app_name) ALERTS{alertname=~"Headrace(DiskFull|DatabaseAway|DatabaseConnections|DatabaseLocked|NoOwner)"}
        for: 25s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The partition {{ $labels.app_partition }} of {{ $labels.app_name }} applies no commands."
          action: "Run headrace nodes to see whether the partition lacks an owner or its database, and remove the cause."

      # The four conditions, in order:
      # 1. The other nodes get no heartbeat from this node.
      # 2. Prometheus reaches other nodes, but not this node.
      # 3. This node responds, but cannot reach the owner that other nodes reach.
      # 4. The target has never completed a startup.
      - alert: HeadraceNodeDown
        expr: |
          max by (job, app_name, node_name) (
            (headrace_node_up == 0) * on (job, instance) group_left (app_name) headrace:node
            or headrace:node and on (job, instance) up == 0
              and on (job, app_name) (headrace:node and on (job, instance) up == 1)
            or headrace:node and on (job, instance) headrace_has_owner == 0
              and on (job, app_name) headrace:app_has_owner == 1
            or label_replace(
              (headrace_has_owner == 0 or up == 0 and on (job) headrace:app_has_owner == 1)
              unless on (job, instance) headrace:node, "node_name", "$1", "instance", "(.*)"))
          unless on (job, app_name, node_name) headrace:storage_trouble{trouble="crowded"}
        for: 30s
        keep_firing_for: 15s
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.node_name }} is dead, frozen or cut off, or cannot start its app."
          action: "Fix the problem shown at the end of the node's log and restart the node, or remove its target from Prometheus if the node is permanently gone."

      - alert: HeadraceHttpConnections
        expr: |
          max by (job, app_name) (
            headrace:node and on (job, instance) headrace_http_connections_left <= headrace_http_connections_max / 50)
        for: 20s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.app_name }} has no HTTP connections left, and refuses new ones."
          action: "Find the client that holds the connections (ss -tn), raise --connections-max, or add a node."

      - alert: HeadraceRowHeld
        expr: |
          max by (job, app_name) (headrace:node and on (job, instance) headrace_held_row_age_seconds > 5)
          unless on (job, app_name) ALERTS{alertname="HeadraceDatabaseLocked"}
        for: 20s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: >-
            Commands of {{ $labels.app_name }} wait for another transaction
            {{- range printf "topk(1, headrace_held_row_age_seconds{table!=''} and on (job, instance) headrace:node{job=%q, app_name=%q})" $labels.job $labels.app_name | query }}, which has locked a row of {{ .Labels.table }}{{ end }}.
          action: "Terminate the transaction that headrace doctor --url reports, and the commands will resume automatically."

      - alert: HeadraceDeadLetters
        expr: headrace:dead_letters > 0
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app_name }} has dead letters: {{ $value }}."
          action: "Read the errors with headrace dlq ls, fix the cause, then redrive or drop the dead letters."

      - alert: HeadraceDeadEvents
        expr: headrace:dead_events > 0
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app_name }} has dead events or dead log messages: {{ $value }}."
          action: "Read the reasons with headrace dlq ls --events, fix the cause, then redrive or drop them."

      - alert: HeadraceDeadMessages
        expr: headrace:dead_messages > 0
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "The group {{ $labels.group }} of the topic {{ $labels.topic }} has dead letters."
          action: "Read the errors with headrace queue peek --dead, fix the consumer, then redrive or purge the dead letters."

      # The consumer of the command topic is the owner, which has its own alerts.
      - alert: HeadraceTopicUnread
        expr: |
          headrace:unread_messages > 0
          unless on (job, app_name, topic) label_replace(headrace:node, "topic", "$1.commands", "app_name", "(.*)")
        for: 30s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Messages of the topic {{ $labels.topic }} are waiting, and the group {{ $labels.group }} has no consumer."
          action: "Start a consumer of that group, or pause the group with headrace queue pause if the messages can wait."

      - alert: HeadraceLogUnread
        expr: max by (job, app_name) (headrace_log_trouble_seconds * on (job, instance) group_left (app_name) headrace:owner) > 30
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Commands of {{ $labels.app_name }} are waiting in Kafka or RocketMQ and are not being read."
          action: "Find the cause with headrace doctor --url, and fix it before the topic's retention deletes commands."

      - alert: HeadraceEventsWait
        expr: max by (job, app_name) (headrace_waiting_events * on (job, instance) group_left (app_name) headrace:owner) > 10000
        for: 300s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Events of {{ $labels.app_name }} pile up in home."
          action: "Check the queue that the events are published to; no event is lost, and publishing resumes when the queue accepts events again."

      # The owner decides this from the current usage and its forecast. A new owner needs half an hour for a forecast.
      - alert: HeadraceLimitNear
        expr: |
          max by (job, app_name, limit) ((headrace_limit_near == 1) * on (job, instance) group_left (app_name) headrace:owner)
          unless on (job, app_name, limit) label_replace(ALERTS{alertname="HeadraceDiskFull"}, "limit", "disk", "", "")
        for: 60s
        keep_firing_for: 35m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app_name }} is running out of {{ $labels.limit }}."
          action: "Run headrace doctor --url to see how much is left and what to change, before commands are refused."

      - alert: HeadraceTransactionsInDoubt
        expr: |
          max by (job, app_name) (headrace_oldest_doubt_age_seconds * on (job, instance) group_left (app_name) headrace:node) > 60
          unless on (job, app_name) ALERTS{alertname="HeadraceDatabaseAway"}
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Transactions of {{ $labels.app_name }} are in doubt and keep their rows locked."
          action: "Run headrace tx ls to see which database the transactions are waiting for, and make that database available again."

      - alert: HeadracePerformPaused
        expr: max by (job, app_name) (headrace_perform_paused * on (job, instance) group_left (app_name) headrace:owner) == 1
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app_name }} runs on a restored or moved copy of its data, and does not call perform."
          action: "If this copy is the live app, run headrace scheduled allow-perform."

      # The range is longer than the default retryMaxMs of perform, so it includes a retry of every failing follow-up.
      - alert: HeadracePerformFails
        expr: |
          max by (job, app_name, command) (
            (increase(headrace_perform_calls_total{outcome!="ok"}[15m]) > 0) * on (job, instance) group_left (app_name) headrace:owner)
          unless on (job, app_name, command) (
            (increase(headrace_perform_calls_total{outcome="ok"}[15m]) > 0) * on (job, instance) group_left (app_name) headrace:owner)
        for: 300s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Every call of perform of {{ $labels.command }} in {{ $labels.app_name }} fails."
          action: "Read the error in the owner's log and check the service; the calls are retried until they become dead letters."

      # Apps for which an alert above explains why no command gets through.
      - record: headrace:explained
        expr: |
          max by (job, app_name) (ALERTS{alertname=~
            "Headrace(DiskFull|DiskSlow|DatabaseAway|DatabaseConnections|DatabaseLocked|NoOwner)"})

      - alert: HeadraceTakesNoCommands
        expr: |
          max by (job, app_name) (headrace_ready * on (job, instance) group_left (app_name) headrace:node) == 0
          unless on (job, app_name) headrace:explained
        for: 30s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.app_name }} is ready."
          action: "Request /readyz on a node to see the cause, and fix it."

      - alert: HeadraceFollowUpsLate
        expr: |
          max by (job, app_name) (headrace_follow_up_late_seconds * on (job, instance) group_left (app_name) headrace:owner) > 60
          unless on (job, app_name) (headrace:explained or ALERTS{alertname=~"Headrace(PerformPaused|TakesNoCommands)"})
        for: 25s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Follow-ups of {{ $labels.app_name }} are more than a minute late."
          action: "Run headrace doctor --url to see whether perform is at its concurrency limit, or what else delays the follow-ups."

      # The tenant is not a label, because the alert would reset whenever another tenant became the busiest.
      - alert: HeadraceFlood
        expr: |
          max by (job, app_name) (
            headrace_refused_commands_per_second * on (job, instance) group_left (app_name) headrace:node) > 1
          unless on (job, app_name) (
            headrace:explained or ALERTS{alertname=~"Headrace(TakesNoCommands|RowHeld|EventsWait)"}
            or headrace:node and on (job, instance) headrace_batch_age_seconds > 10)
        for: 25s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: >-
            The app {{ $labels.app_name }} receives more commands than it can accept
            {{- range printf "topk(1, sum by (tenant) (headrace_tenant_commands_per_second and on (job, instance) headrace:node{job=%q, app_name=%q}))" $labels.job $labels.app_name | query }}, most of them from the tenant {{ .Labels.tenant }}{{ end }}.
          action: "Ask that tenant to slow down, or limit it with the app's rates option."

      - alert: HeadraceRateLimited
        expr: |
          max by (job, app_name) (
            headrace_rate_limited_commands_per_second * on (job, instance) group_left (app_name) headrace:node) > 1
          unless on (job, app_name) ALERTS{alertname="HeadraceFlood"}
        for: 25s
        keep_firing_for: 30s
        labels: { severity: info }
        annotations:
          summary: >-
            A rate limit of {{ $labels.app_name }} refuses commands
            {{- range printf "topk(1, headrace_tenant_commands_per_second{answer='refused'} > 0 and on (job, instance) headrace:node{job=%q, app_name=%q})" $labels.job $labels.app_name | query }}, most of them from the tenant {{ .Labels.tenant }}{{ end }}.
          action: "Ask that tenant to slow down, or raise its limit in the app's rates option."

      # The three conditions, in order:
      # 1. A batch does not finish.
      # 2. A node that has an owner keeps responding with errors.
      # 3. Commands are waiting, and the cause is not a flood, nor only dead letters or locked rows.
      - alert: HeadraceNoOutcomes
        expr: |
          max by (job, app_name) (
            headrace:node and on (job, instance) headrace_batch_age_seconds > 10
            or headrace:node and on (job, instance) (headrace_http_failing_seconds > 10 and headrace_has_owner == 1)
            or (
              headrace:node and on (job, instance) headrace_oldest_unparked_age_seconds > 10
              or headrace:node and on (job, instance) (
                headrace_oldest_waiting_age_seconds > 10 unless (headrace_dead_letters > 0 and headrace_parked_commands > 0))
              unless on (job, app_name) ALERTS{alertname="HeadraceRowHeld"}
            ) unless on (job, app_name) ALERTS{alertname="HeadraceFlood"})
          unless on (job, app_name) (headrace:explained or ALERTS{alertname="HeadraceTakesNoCommands"})
        for: 25s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Commands of {{ $labels.app_name }} get no outcome."
          action: "Run headrace doctor --url against a node to see what the commands are waiting for."
