/**
 * Lists the tests that prove each guarantee in docs/concepts/guarantees.md. These tests must run on every commit, so
 * they must not be part of a sample. `page.test.ts` compares this list with the page, and `cases.long.test.ts` checks
 * that each test exists and runs.
 */

/** A server or capability that a test needs besides Node.js. If the requirement is not met, the test is skipped. */
export type Requirement = 'postgres' | 'mariadb' | 'rabbitmq' | 'kafka' | 'rocketmq' | 'small disk' | 'power cut' | 'strace'

export interface FixedCase {
  readonly file: string
  /** The names of the test's `describe` blocks and of the test itself, joined with ' > '. */
  readonly name: string
  readonly needs?: readonly Requirement[]
}

/** The tests for each guarantee. The keys are the texts in the first column of the guarantees page, in the same order as on the page. */
export const fixedCases: Readonly<Record<string, readonly FixedCase[]>> = {
  'The node is killed at any moment.': [
    {
      file: 'test/crash/points.long.test.ts',
      name: "a process killed at a crash point loses, doubles and halves nothing > 'commit.between-files', visit 2, 'direct'",
    },
  ],
  'The power fails.': [
    {
      file: 'test/home/crash.long.test.ts',
      name: "a power cut > takes nothing that home has said is safe: [ 'left', 'middle', 'right' ]",
      needs: ['power cut'],
    },
  ],
  'A client sends a command twice, at the same time or hours apart.': [
    { file: 'test/http/commands.test.ts', name: 'a repeated Idempotency-Key > sent at the same time shares one outcome' },
    { file: 'src/owner/ids.test.ts', name: 'a repeated id > gets the stored outcome byte for byte after a restart (run)' },
  ],
  'A client reuses an id with a different input.': [
    {
      file: 'test/http/commands.test.ts',
      name: 'a repeated Idempotency-Key > with another input is refused with 422, in flight and afterwards',
    },
  ],
  'A client claims to be someone else.': [
    {
      file: 'test/http/identify.test.ts',
      name: 'an app in a process of its own > hears who is calling, the same for a command, a line and a query, whatever the client claims',
    },
  ],
  'The authentication check hangs, or terminates its process.': [
    {
      file: 'test/process/identify.long.test.ts',
      name: 'a check that loops for ever or ends its process is answered with 503, and commands go on meanwhile',
    },
  ],
  'A command is rejected or throws.': [
    {
      file: 'src/owner/tables/tables.test.ts',
      name: 'on SQLite > a handler (batch) > sees the writes of earlier commands, and none of a command that rejects or throws',
    },
    {
      file: 'src/owner/command-forms.test.ts',
      name: 'a run command > that writes and then throws is undone alone, without a second try of the batch',
    },
  ],
  'A handler reads a row through `tables`, and an earlier command of the same batch changes that row.': [
    {
      file: 'test/tables/differential.test.ts',
      name: 'on sqlite a batch gives the same results as single statements > with checks and ranges',
    },
  ],
  'A command can never succeed.': [
    {
      file: 'src/owner/failures/failures.test.ts',
      name: "a command whose save 'throws' > is found by halving the batch, though nobody names it, and the others commit once",
    },
  ],
  'A dead letter is redriven days later, and its client has resent the command in the meantime.': [
    {
      file: 'src/home/sqlite/home.test.ts',
      name: 'dead letters of home (one SQLite file) > whose id was applied since are only dropped by a redrive, and one that failed again is tried',
    },
  ],
  'Another program keeps a row locked for a long time.': [
    {
      file: 'src/owner/failures/locked-rows.test.ts',
      name: 'a row that another program holds > delays its key alone, for as long as it is held, and makes no dead letter (run, home is PostgreSQL)',
      needs: ['postgres'],
    },
  ],
  'Other programs constantly lock the same rows in a different order.': [
    {
      file: 'src/owner/failures/lock-contention.long.test.ts',
      name: 'beside an old endpoint on postgres > commands get their turn, in order, and nobody is a victim (plain)',
      needs: ['postgres'],
    },
  ],
  "A command terminates its session, makes its transaction read-only, or exhausts the server's locks or temporary files.": [
    {
      file: 'src/owner/failures/outage.long.test.ts',
      name: 'with home in PostgreSQL > a command that its server fails for (session) is a dead letter, alone',
      needs: ['postgres'],
    },
    {
      file: 'src/owner/failures/attribution.long.test.ts',
      name: 'PostgreSQL is home > a command that makes its transaction read-only fails alone',
      needs: ['postgres'],
    },
    {
      file: 'src/owner/failures/attribution.long.test.ts',
      name: 'PostgreSQL is home > a command that takes more locks than there are fails alone',
      needs: ['postgres'],
    },
    {
      file: 'src/owner/failures/attribution.long.test.ts',
      name: 'PostgreSQL is home > a command that exceeds temp_file_limit fails alone',
      needs: ['postgres'],
    },
  ],
  'A database other than home is unavailable.': [
    {
      file: 'src/owner/failures/outage.long.test.ts',
      name: 'a database beside home that is away > holds up its own commands and their keys alone (cut)',
      needs: ['postgres'],
    },
  ],
  'A command fails and is retried.': [
    {
      file: 'src/owner/failures/failures.test.ts',
      name: 'a poisoned command in the run form > that fails for a while takes effect once, before the followers of its key, and holds up no other key',
    },
  ],
  'A handler awaits a promise that never settles.': [
    {
      file: 'src/owner/batch/handlers.test.ts',
      name: 'a handler that never settles > is tried as often as its command says; others pass between its tries, and its caller gets an outcome',
    },
  ],
  'A handler loops forever, terminates its process, or exhausts the memory.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that ends the process of the owner > because it never gives the thread back becomes a dead letter, and everybody else is answered',
    },
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that ends the process of the owner > because it exits becomes a dead letter, and everybody else is answered',
    },
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that ends the process of the owner > because it exhausts the memory becomes a dead letter, and everybody else is answered',
    },
  ],
  'The process that applies commands is repeatedly killed from outside.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'an owner that is killed from outside, again and again, loses nobody, and makes no dead letters',
    },
  ],
  'A schema or a `key` function loops forever.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a command that ends the process of the owner > while its input is checked, which never ends, is refused by its name, and everybody else is answered',
    },
  ],
  'A query hangs.': [
    {
      file: 'test/process/faults.long.test.ts',
      name: 'a query that holds the reader > for ever, is answered with an error, while commands go on, and queries after it',
    },
    {
      file: 'test/process/identify.long.test.ts',
      name: 'a new caller is identified, and its command is committed, while a query blocks the reader',
    },
  ],
  'More commands arrive than can be written.': [
    {
      file: 'src/owner/admission/overload.test.ts',
      name: 'while others are refused > what was acknowledged is written, and so is what an owner before may have taken',
    },
    { file: 'test/http/commands.test.ts', name: 'a node that cannot take more > answers 429 with Retry-After, before anything is written' },
  ],
  'One tenant sends as many commands as it can.': [
    {
      file: 'test/process/overload.long.test.ts',
      name: 'a greedy tenant is refused, the others are served, and what is answered is true',
      needs: ['postgres'],
    },
  ],
  'The disk is full.': [
    {
      file: 'test/process/disk.long.test.ts',
      name: 'a small disk > that is full refuses at once, /readyz says so, and both end with it',
      needs: ['small disk'],
    },
  ],
  'The disk fails during a sync.': [
    {
      file: 'test/crash/fsync.long.test.ts',
      name: 'an fsync that fails > at work, the 3-th, stops the node at once; what was acknowledged is there afterwards, once',
      needs: ['strace'],
    },
  ],
  'A file is damaged, or is replaced with a copy from another day.': [
    {
      file: 'src/home/sqlite/start.test.ts',
      name: 'a start is refused, and changes nothing, > when the log of home is damaged in its middle, and not when its end is torn',
    },
    { file: 'src/home/sqlite/start.test.ts', name: 'a start is refused, and changes nothing, > when files do not belong together' },
  ],
  'A running app is backed up, or a backup or restore is killed.': [
    {
      file: 'src/home/sqlite/backup/backup.test.ts',
      name: 'a backup > of a home under load has the same commands in every file, and their outcomes',
    },
    { file: 'test/home/copy.test.ts', name: 'a backup that is killed at backup.between-files has made none' },
    { file: 'test/home/copy.test.ts', name: 'a restore that is killed at restore.between-files:2 is whole after the next start' },
  ],
  'A new version of the app is killed while it migrates its tables.': [
    {
      file: 'test/process/migration.long.test.ts',
      name: 'a node that is killed in the middle of a migration step applies the step once and completely at the next start',
    },
  ],
  "A running node's files are deleted.": [
    {
      file: 'src/home/sqlite/running.test.ts',
      name: 'files that are deleted under a running home > end its writing within a moment: left.sqlite',
    },
  ],
  "The machine's clock jumps.": [
    {
      file: 'src/home/sqlite/running.test.ts',
      name: 'outcomes expire > by the time that home was open, over restarts and kills, whatever the clock on the wall says',
    },
  ],
  'The node dies during a batch that involves databases on servers.': [
    {
      file: 'test/crash/servers.long.test.ts',
      name: 'databases on servers > a process killed at a crash point loses, doubles and halves nothing, and leaves nothing in doubt > one in PostgreSQL, one a file, one in MariaDB: transaction.between-commits:1, transaction.between-commits:3 (poisoned)',
      needs: ['postgres', 'mariadb'],
    },
  ],
  'A database server is killed, frozen or unreachable.': [
    {
      file: 'test/crash/outages.long.test.ts',
      name: 'a database on a server > that is away for long: callers are refused, with nothing kept, and served again when it is back',
      needs: ['postgres', 'mariadb'],
    },
    {
      file: 'test/crash/outages.long.test.ts',
      name: 'a database on a server > stopped in its tracks for a while: nothing is lost, doubled or half written, and nothing stays in doubt',
      needs: ['postgres', 'mariadb'],
    },
    {
      file: 'src/home/servers/two-phase-batch.test.ts',
      name: 'while a database does not show what is decided > nobody is told while a server lacks it',
    },
  ],
  'The node or the broker dies while commands are in a queue on a server.': [
    {
      file: 'test/crash/queue.long.test.ts',
      name: 'a process killed at a crash point loses, doubles and halves nothing of what came through a queue > in rabbitmq > queue.before-acknowledge',
      needs: ['rabbitmq'],
    },
    {
      file: 'test/demo/setups.long.test.ts',
      name: 'the flash sale adds up > through a queue in PostgreSQL, while the node and PostgreSQL are killed',
      needs: ['postgres'],
    },
  ],
  'The node or a broker dies while commands are consumed from [Kafka or RocketMQ](../integrate/command-log.md).': [
    {
      file: 'test/kafka/kills.long.test.ts',
      name: 'a node beside Kafka > applies and publishes each of very many commands once, while broker and node are killed',
      needs: ['kafka'],
    },
    {
      file: 'src/command-log/rocketmq/faults.long.test.ts',
      name: 'an app on RocketMQ > applies thousands of commands once and in order, on two nodes, through faults of owner and broker',
      needs: ['rocketmq', 'postgres'],
    },
  ],
  'One of several nodes dies, resumes after a long freeze, or is cut off from the database.': [
    {
      file: 'test/cluster/faults.long.test.ts',
      name: 'three nodes lose and double nothing, and show nothing old, when > one owner is killed, the next is frozen, and the next is cut off from home',
      needs: ['postgres'],
    },
  ],
  "The app's only database is PostgreSQL, and it fails over to a replica that was lagging.": [
    {
      file: 'src/cluster/lost-batches.long.test.ts',
      name: 'a standby that takes over names the lost batches, and so does the owner that comes when their numbers were given again',
      needs: ['postgres'],
    },
    {
      file: 'src/cluster/nodes.long.test.ts',
      name: 'nodes on one home > answer nothing of what a failover has undone, though nobody writes after it',
      needs: ['postgres'],
    },
  ],
  'A client writes through one node and reads through another node.': [
    {
      file: 'src/cluster/nodes.long.test.ts',
      name: 'nodes on one home > never answer a query with what a write made old, wherever both were sent',
      needs: ['postgres'],
    },
  ],
  'A new version of the app is deployed one node at a time.': [
    {
      file: 'src/cluster/nodes.long.test.ts',
      name: 'nodes on one home > keep a command that only a newer one knows until there is one again',
      needs: ['postgres'],
    },
  ],
  'A second node starts on the same files.': [
    {
      file: 'test/crash/takeover.long.test.ts',
      name: 'a data directory in use > is refused to a second process, by name, while the first goes on',
    },
    {
      file: 'test/crash/takeover.long.test.ts',
      name: 'a data directory in use > is taken over at once when its owner was killed, under a higher epoch each time',
    },
  ],
}
