# Alerts for apps of Headrace: see production.md, "Alerts". Needs Prometheus 2.42 or
# newer, which scrapes every node at least each 15 seconds.
#
# An app is told from others by `job` and its name. Keep the rules in one group and in
# this order: a symptom stays silent while an alert above it, for its cause, is pending
# or firing. A lesser alert silences only what it explains, never a whole critical one.
# `for` outlasts one scrape, so that a restart or a change of the owner
# rings nothing; `keep_firing_for` keeps such a change from ending an alert.
groups:
  - name: headrace
    interval: 5s
    rules:
      # The app and the node of each target. A target keeps them while it cannot tell.
      - record: headrace:node
        expr: |
          topk by (job, instance) (1, max by (job, instance, app_name, node_name) (headrace_info))
          or on (job, instance)
          (headrace:node and on (job, instance) (up == 0 or headrace_has_owner))

      - record: headrace:owner
        expr: headrace:node and on (job, instance) headrace_owner == 1

      # 1 while some node of the app reaches an owner, else 0; also for an hour after its last target has gone.
      - record: headrace:app_has_owner
        expr: |
          max by (job, app_name) (headrace_has_owner * on (job, instance) group_left (app_name) headrace:node)
          or 0 * max by (job, app_name) (max_over_time(headrace:node[1h]))

      - record: headrace:storage_trouble
        expr: (headrace_storage_trouble == 1) * on (job, instance) group_left (app_name, node_name) headrace:node

      # Only the owner tells the next four. While there is none, they stay as they were.
      - record: headrace:dead_letters
        expr: |
          max by (job, app_name) (headrace_dead_letters * on (job, instance) group_left (app_name) headrace:owner)
          or (headrace:dead_letters and on (job, app_name) headrace:node)

      - record: headrace:dead_events
        expr: |
          max by (job, app_name) (headrace_dead_events * on (job, instance) group_left (app_name) headrace:owner)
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
          action: "Make room on the disk of the database that headrace doctor --url names; the app then goes on by itself."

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
          action: "End the idle sessions of the program that has most of them, or raise max_connections."

      - alert: HeadraceDatabaseLocked
        expr: max by (job, app_name) (headrace:storage_trouble{trouble="locked"})
        for: 20s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Another program has locked a database of {{ $labels.app_name }}."
          action: "End the program or the transaction that holds the lock (headrace doctor --url); the app then goes on by itself."

      # A node that alone hears nothing from home is cut off: HeadraceNodeDown tells that.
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
          summary: "A database of {{ $labels.app_name }} does not answer, or takes no writes."
          action: "Look at the server that headrace doctor --url names, its disk and the way to it; the app goes on when it is back."

      # The commit of a home in files holds the owner's thread: then only the edge answers.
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
          action: "Look at the disk of the database (iostat -x 1) and at its synchronous replicas, and stop what competes for it."

      - alert: HeadraceNoOwner
        expr: |
          headrace:app_has_owner == 0
          unless on (job, app_name) ALERTS{alertname=~"Headrace(DiskFull|DiskSlow|DatabaseAway|DatabaseConnections|DatabaseLocked)"}
        for: 25s
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.app_name }} applies commands."
          action: "Read in the log of a node why its owner does not start, mend that, and start the node again."

      # In turn: the others miss it; Prometheus reaches others, and not this one; it answers,
      # and does not reach the owner that others have; its target has never got through a start.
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
          action: "Read the end of its log, mend what that names and start it again; if it is gone for good, remove its target from Prometheus."

      - alert: HeadraceHttpConnections
        expr: |
          max by (job, app_name) (
            headrace:node and on (job, instance) headrace_http_connections_left <= headrace_http_connections_max / 50)
        for: 20s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.app_name }} has no HTTP connections left, and closes new ones."
          action: "Find the client that holds them (ss -tn), or raise --connections-max, or add a node."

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
            {{- range printf "topk(1, headrace_held_row_age_seconds{table!=''} and on (job, instance) headrace:node{job=%q, app_name=%q})" $labels.job $labels.app_name | query }}, which holds a row of {{ .Labels.table }}{{ end }}.
          action: "End the transaction that headrace doctor --url names; the commands then go on by themselves."

      - alert: HeadraceDeadLetters
        expr: headrace:dead_letters > 0
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app_name }} has dead letters: {{ $value }}."
          action: "Read their errors with headrace dlq ls, mend the cause, then redrive or drop them."

      - alert: HeadraceDeadEvents
        expr: headrace:dead_events > 0
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app_name }} has events or messages of a log that are set aside: {{ $value }}."
          action: "Read the reasons with headrace dlq ls --events, mend the cause, then redrive or drop them."

      - alert: HeadraceDeadMessages
        expr: headrace:dead_messages > 0
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "The group {{ $labels.group }} of the topic {{ $labels.topic }} has dead letters."
          action: "Read their errors with headrace queue peek --dead, mend the consumer, then redrive or purge them."

      # The consumer of the topic of commands is the owner, which has its own alerts.
      - alert: HeadraceTopicUnread
        expr: |
          headrace:unread_messages > 0
          unless on (job, app_name, topic) label_replace(headrace:node, "topic", "$1.commands", "app_name", "(.*)")
        for: 30s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Messages of the topic {{ $labels.topic }} wait, and the group {{ $labels.group }} has no consumer."
          action: "Start a consumer of that group, or pause the group with headrace queue pause if it may wait."

      - alert: HeadraceLogUnread
        expr: max by (job, app_name) (headrace_log_trouble_seconds * on (job, instance) group_left (app_name) headrace:owner) > 30
        keep_firing_for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Commands of {{ $labels.app_name }} wait in Kafka or RocketMQ, and are not read."
          action: "See the cause with headrace doctor --url, and remove it before the retention of the topic deletes commands."

      - alert: HeadraceEventsWait
        expr: max by (job, app_name) (headrace_waiting_events * on (job, instance) group_left (app_name) headrace:owner) > 10000
        for: 300s
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Events of {{ $labels.app_name }} pile up in home."
          action: "Look at the queue that they go to; none is lost, and they go out when it takes them."

      # The owner judges, by the share and by its forecast. A new owner needs half an hour for a forecast.
      - alert: HeadraceLimitNear
        expr: |
          max by (job, app_name, limit) ((headrace_limit_near == 1) * on (job, instance) group_left (app_name) headrace:owner)
          unless on (job, app_name, limit) label_replace(ALERTS{alertname="HeadraceDiskFull"}, "limit", "disk", "", "")
        for: 60s
        keep_firing_for: 35m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.app_name }} is running out of {{ $labels.limit }}."
          action: "See with headrace doctor --url how much is left and what to change, before commands are refused."

      - alert: HeadraceTransactionsInDoubt
        expr: |
          max by (job, app_name) (headrace_oldest_doubt_age_seconds * on (job, instance) group_left (app_name) headrace:node) > 60
          unless on (job, app_name) ALERTS{alertname="HeadraceDatabaseAway"}
        keep_firing_for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Transactions of {{ $labels.app_name }} are in doubt, and hold their rows."
          action: "See with headrace tx ls which database they wait for, and bring it back."

      # Apps for which an alert above tells why no command gets through.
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
          action: "Ask /readyz of a node for the reason, and remove it."

      # The tenant is no label: the alert would begin anew whenever another one sends more.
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
            More commands come to {{ $labels.app_name }} than it takes
            {{- range printf "topk(1, sum by (tenant) (headrace_tenant_commands_per_second and on (job, instance) headrace:node{job=%q, app_name=%q}))" $labels.job $labels.app_name | query }}, most of them from the tenant {{ .Labels.tenant }}{{ end }}.
          action: "Ask that tenant to slow down, or limit it with the option rates of the app."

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
          action: "Ask that tenant to slow down, or raise its limit in the option rates of the app."

      # In turn: a batch does not end; a node that has an owner goes on answering with errors;
      # commands wait, and not for a flood, nor only behind dead letters or held rows.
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
          action: "Run headrace doctor --url against a node, which names what they wait for."
