/**
 * Lists the tests that prove each guarantee in docs/concepts/guarantees.md. CI runs all of them. `page.test.ts` compares
 * this list with the page.
 */

export interface Case {
  readonly file: string
  /** The names of the test's `describe` blocks and of the test itself, joined with ' > '. The name of a block selects all of its tests. */
  readonly name: string
}

/** The tests for each guarantee. The keys are the texts in the first column of the guarantees page, in the same order as on the page. */
export const guaranteeCases: Readonly<Record<string, readonly Case[]>> = {
  'The node is killed at any moment.': [
    {
      file: 'test/crash/points.long.test.ts',
      name: 'no command is lost, duplicated or partially applied when the process is killed at a crash point > commit.between-files, visit 2, direct',
    },
  ],
  'The power fails.': [
    {
      file: 'test/crash/power.long.test.ts',
      name: 'a power cut > loses no acknowledged command, and leaves no file ahead of another (story 1)',
    },
  ],
  'A client sends a command twice, at the same time or hours apart.': [
    { file: 'test/http/commands.test.ts', name: 'a repeated Idempotency-Key > sent at the same time shares one outcome' },
    { file: 'src/owner/ids.ci.test.ts', name: 'a repeated id > gets the stored outcome byte for byte after a restart (run)' },
  ],
  'A client reuses an id with a different input.': [
    {
      file: 'test/http/commands.test.ts',
      name: 'a repeated Idempotency-Key > with a different input is refused with 422, both while the first command is in flight and afterwards',
    },
  ],
  'A client claims to be someone else.': [
    {
      file: 'test/http/identify.ci.test.ts',
      name: 'an app in a separate process > receives the same identity for a command, a bulk line and a query, whatever the client claims',
    },
  ],
  'The authentication check hangs, or terminates its process.': [
    {
      file: 'test/process/identify.long.test.ts',
      name: 'an identify check that loops forever or exits its process returns 503, and other commands continue',
    },
  ],
  'A command is rejected or throws.': [
    {
      file: 'src/owner/tables/tables.test.ts',
      name: 'on SQLite > a handler (batch) > sees the writes of earlier commands, but not those of a command that rejects or throws',
    },
    {
      file: 'src/owner/command-forms.test.ts',
      name: 'a run command > that writes and then throws is rolled back, without a retry of its batch',
    },
  ],
  'A handler reads a row through `tables`, and an earlier command of the same batch changes that row.': [
    {
      file: 'test/tables/differential.ci.test.ts',
      name: 'on sqlite a batch has the same results as single statements > with checks and ranges',
    },
  ],
  'Another program locks, inserts or replaces a row that a handler uses through `tables`.': [
    {
      file: 'src/owner/tables/other-writers.long.test.ts',
      name: 'on postgres > a command > sees what another program committed under the lock that it has awaited',
    },
  ],
  'A command can never succeed.': [
    {
      file: 'src/owner/failures/failures.ci.test.ts',
      name: 'a command whose save throws > is found by bisecting the batch, and the other commands commit once',
    },
  ],
  'A dead letter is redriven days later, and its client has resent the command in the meantime.': [
    {
      file: 'src/home/sqlite/home.ci.test.ts',
      name: 'dead letters in home (one SQLite file) > are only dropped by a redrive if their id has since been applied, and are retried if it failed again',
    },
  ],
  'Another program keeps a row locked for a long time.': [
    {
      file: 'src/owner/failures/locked-rows.ci.test.ts',
      name: 'a row that another program has locked > delays only its own key until it is unlocked, and causes no dead letter (run, home is PostgreSQL)',
    },
  ],
  'Other programs constantly lock the same rows in a different order.': [
    {
      file: 'src/owner/failures/lock-contention.long.test.ts',
      name: 'concurrently with a legacy endpoint on postgres > commands acquire their rows and commit in order, and no transaction is a deadlock victim (plain)',
    },
  ],
  "A command terminates its session, makes its transaction read-only, or exhausts the server's locks or temporary files.": [
    {
      file: 'src/owner/failures/outage.long.test.ts',
      name: 'with home in PostgreSQL > only the command that causes a server error (session) becomes a dead letter',
    },
    {
      file: 'src/owner/failures/attribution.long.test.ts',
      name: 'PostgreSQL is home > a command that makes its transaction read-only fails alone',
    },
    {
      file: 'src/owner/failures/attribution.long.test.ts',
      name: 'PostgreSQL is home > a command that acquires more locks than the server allows fails alone',
    },
    {
      file: 'src/owner/failures/attribution.long.test.ts',
      name: 'PostgreSQL is home > a command that exceeds temp_file_limit fails alone',
    },
  ],
  'A database other than home is unavailable.': [
    {
      file: 'src/owner/failures/outage.long.test.ts',
      name: 'an unavailable database other than home > blocks only the commands that use it, and their keys (cut)',
    },
  ],
  'A command fails and is retried.': [
    {
      file: 'src/owner/failures/failures.ci.test.ts',
      name: 'a failing command in the run form > that recovers is applied once, before the later commands of its key, and delays no other key',
    },
  ],
  'A handler awaits a promise that never settles.': [
    {
      file: 'src/owner/batch/handlers.test.ts',
      name: 'a handler that never settles > is retried as configured, lets other commands run between attempts, and ends with a failed outcome',
    },
  ],
  'A handler loops forever, terminates its process, or exhausts the memory.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that crashes the owner process > because it blocks the event loop forever becomes a dead letter, and all other commands are committed',
    },
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that crashes the owner process > because it exits becomes a dead letter, and all other commands are committed',
    },
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that crashes the owner process > because it exhausts the memory becomes a dead letter, and all other commands are committed',
    },
  ],
  'The process that applies commands is repeatedly killed from outside.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'an owner that is repeatedly killed from outside loses no command and creates no dead letters',
    },
  ],
  'A schema or a `key` function loops forever.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that crashes the owner process > during its input validation, which loops forever, is refused with handler-failed, and all other commands are committed',
    },
  ],
  'A query hangs.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a query that blocks the reader > forever gets an error response, while commands continue and later queries succeed',
    },
    {
      file: 'test/process/identify.long.test.ts',
      name: 'a new caller is identified, and its command is committed, while a query blocks the reader',
    },
  ],
  'More commands arrive than can be written.': [
    {
      file: 'src/owner/admission/overload.ci.test.ts',
      name: 'a crowd > is served as far as it fits into five seconds, and the rest is refused before any batch',
    },
    { file: 'test/http/commands.test.ts', name: 'an overloaded node > responds with 429 and Retry-After before anything is written' },
  ],
  'One tenant sends as many commands as it can.': [
    {
      file: 'test/process/overload.long.test.ts',
      name: 'a greedy tenant is refused, other tenants are served, and the responses match the stored data',
    },
  ],
  'The disk is full.': [
    {
      file: 'test/process/disk.long.test.ts',
      name: 'a small disk > that is full makes the node refuse commands immediately and fail /readyz, until space is freed',
    },
  ],
  'The disk fails during a sync.': [
    {
      file: 'test/crash/fsync.long.test.ts',
      name: 'an fsync that fails > under load (call 3) stops the node immediately, and each acknowledged command is applied exactly once',
    },
  ],
  'A file is damaged, or is replaced with a copy from another day.': [
    {
      file: 'src/home/sqlite/start.ci.test.ts',
      name: 'a start fails, and changes nothing, > when the WAL of home is damaged in the middle, but not when only its end is torn',
    },
    { file: 'src/home/sqlite/start.ci.test.ts', name: 'a start fails, and changes nothing, > when files do not belong together' },
  ],
  'A running app is backed up, or a backup or restore is killed.': [
    {
      file: 'src/home/sqlite/backup/backup.ci.test.ts',
      name: 'a backup > of a home under load has the same commands in every file, and their outcomes',
    },
    {
      file: 'test/home/copy.ci.test.ts',
      name: 'a backup that is killed at backup.between-files leaves only a folder that is marked as unfinished',
    },
    {
      file: 'test/home/copy.ci.test.ts',
      name: 'a restore that is killed at restore.between-files:2 is fully applied or not applied after the next start',
    },
  ],
  'A new version of the app is killed while it migrates its tables.': [
    {
      file: 'test/process/migration.long.test.ts',
      name: 'a node that is killed in the middle of a migration step applies the step once and completely at the next start',
    },
  ],
  "A running node's files are deleted.": [
    {
      file: 'src/home/sqlite/running.ci.test.ts',
      name: 'deleting a file while home is open > stops all writes within a second: left.sqlite',
    },
  ],
  "The machine's clock jumps.": [
    {
      file: 'src/home/sqlite/running.ci.test.ts',
      name: 'outcomes expire > by the time for which home was open, across restarts and kills, regardless of the wall clock',
    },
  ],
  'The node dies during a batch that involves databases on servers.': [
    {
      file: 'test/crash/servers.long.test.ts',
      name: 'databases on servers > a process killed at a crash point leaves no command lost, duplicated, partially applied or in doubt > one in PostgreSQL, one a file, one in MariaDB: transaction.between-commits:1, transaction.between-commits:3 (poisoned)',
    },
  ],
  'A database server is killed, frozen or unreachable.': [
    {
      file: 'test/crash/outages.long.test.ts',
      name: 'a database on a server > that has a long outage: commands are refused without being stored, and are accepted again afterwards',
    },
    {
      file: 'test/crash/outages.long.test.ts',
      name: 'a database on a server > frozen temporarily: no command is lost, duplicated or partially applied, and nothing stays in doubt',
    },
    {
      file: 'src/home/servers/two-phase-batch.ci.test.ts',
      name: 'while a committed batch is not yet visible in one database > the promise stays pending while a server lacks the batch',
    },
  ],
  'The node or the broker dies while commands are in a queue on a server.': [
    {
      file: 'test/crash/queue.long.test.ts',
      name: 'no command from a queue is lost, duplicated or partially applied when the process is killed at a crash point > in rabbitmq > queue.before-acknowledge',
    },
    {
      file: 'test/demo/setups.long.test.ts',
      name: 'the flash sale passes its consistency checks > through a queue in PostgreSQL, while the node and PostgreSQL are killed',
    },
  ],
  'The node or a broker dies while commands are consumed from [Kafka or RocketMQ](../integrate/command-log.md).': [
    {
      file: 'test/kafka/kills.long.test.ts',
      name: 'a node that uses Kafka > applies and publishes each command of a large backlog exactly once, while the broker and the node are killed',
    },
    {
      file: 'src/components/log/rocketmq/faults.long.test.ts',
      name: 'an app on RocketMQ > applies thousands of commands once and in order on two nodes, despite owner and broker faults',
    },
  ],
  'One of several nodes dies, resumes after a long freeze, or is cut off from the database.': [
    {
      file: 'test/cluster/faults.long.test.ts',
      name: 'three nodes apply every command exactly once, and return no stale result, when > one owner is killed, the next is frozen, and the next is cut off from home',
    },
  ],
  'The owner of several nodes dies, freezes or is cut off during a batch over several databases.': [
    {
      file: 'test/cluster/two-phase.long.test.ts',
      name: 'three nodes apply every batch to PostgreSQL and MariaDB or to neither, when > the owner is frozen after the prepare',
    },
    {
      file: 'test/cluster/two-phase.long.test.ts',
      name: 'three nodes apply every batch to two PostgreSQL servers or to neither, when > the response to a decision is lost, and the owner is replaced before its branch is resolved',
    },
  ],
  "The app's only database is PostgreSQL, and it fails over to a replica that was lagging.": [
    {
      file: 'src/cluster/lost-batches.long.test.ts',
      name: 'the node that takes over reports the lost batches, and so does the old owner after their numbers are reused',
    },
    {
      file: 'src/cluster/nodes.long.test.ts',
      name: 'nodes that share a home > return no result that a database failover has undone, even if no write follows the failover',
    },
  ],
  'A client writes through one node and reads through another node.': [
    {
      file: 'src/cluster/nodes.long.test.ts',
      name: 'nodes that share a home > never return a query result that a write has invalidated, whichever nodes received the two requests',
    },
  ],
  'A new version of the app is deployed one node at a time.': [
    {
      file: 'src/cluster/nodes.long.test.ts',
      name: 'nodes that share a home > keep a stored command that only a newer app knows until a node with that app runs again',
    },
  ],
  "With [partitions](../operate/scaling.md), a partition's process or a whole node dies or freezes, or a partition moves.": [
    {
      file: 'test/partitions/faults.long.test.ts',
      name: 'partitions apply every command and every follow-up exactly once, and return no stale result, when > an agent is frozen, and a node is killed, on shared tables',
    },
    {
      file: 'test/partitions/faults.long.test.ts',
      name: "partitions apply every command and every follow-up exactly once, and return no stale result, when > a partition's process is killed, and a node is killed, on files",
    },
    {
      file: 'test/partitions/moves.long.test.ts',
      name: 'partitions > move one at a time when a node joins, drains and resumes, and together when it stops, with no error for callers, on shared tables',
    },
  ],
  'A process dies while a follow-up goes from one partition to another.': [
    {
      file: 'test/partitions/faults.long.test.ts',
      name: 'partitions apply every command and every follow-up exactly once, and return no stale result, when > their processes crash at each step of a delivery to another partition, on shards',
    },
  ],
  'A shard is unavailable.': [
    {
      file: 'test/partitions/shard-outage.long.test.ts',
      name: 'the other shards go on, and no partition moves needlessly, while one shard > does not respond',
    },
  ],
  'Commands of different partitions write the same row through `tables`.': [
    {
      file: 'test/partitions/commands.long.test.ts',
      name: 'with partitions on shared tables > table commands of different partitions lose no update of shared rows, which do not exist yet and are taken in opposite orders',
    },
  ],
  'The node is killed while timers are due, or before, during or after a call of `perform`.': [
    {
      file: 'test/follow-ups/crash-points.long.test.ts',
      name: 'run is applied once, and the service sees one id, when the process is killed > at perform.after-call, on one SQLite file',
    },
    {
      file: 'test/follow-ups/crash-points.long.test.ts',
      name: 'run is applied once, and the service sees one id, when the process is killed > at perform.after-last-failure, on one SQLite file',
    },
  ],
  'A node stops, drains or hands over during a call of `perform`.': [
    {
      file: 'test/follow-ups/stop.long.test.ts',
      name: 'commands go on, and a running call is not repeated > when the owner stops',
    },
  ],
  'A command cancels a follow-up just as it becomes due.': [
    {
      file: 'src/owner/follow-ups/follow-ups.ci.test.ts',
      name: 'home: sqlite > a cancel in the same batch as the due time wins if it runs first',
    },
  ],
  'A call of `perform` hangs, terminates its process, or exhausts the memory.': [
    {
      file: 'test/follow-ups/performer.long.test.ts',
      name: 'under headrace start > a faulty perform becomes a dead letter, and harms no command and no other call: loop',
    },
  ],
  'The owner dies or freezes while clients watch a [live query](live-queries.md).': [
    {
      file: 'test/watch/nodes.long.test.ts',
      name: 'on PostgreSQL > with one home, two nodes share each load, and watchers end at the truth after SIGSTOP of an owner',
    },
  ],
  'A backup is started on another machine.': [
    {
      file: 'test/home/restored-copies.long.test.ts',
      name: 'a home in a SQLite file > calls no perform after a backup is restored or started, until an operator allows it',
    },
  ],
  'A second node starts on the same files.': [
    {
      file: 'test/crash/takeover.long.test.ts',
      name: 'a data directory in use > is refused to a second process with an error that names the owner, and the owner keeps working',
    },
    {
      file: 'test/crash/takeover.long.test.ts',
      name: 'a data directory in use > is taken over immediately after its owner is killed, with a higher epoch each time',
    },
  ],
}
