/**
 * Deliberate bugs ("planted faults") that are inserted into a copy of the build, to check that the simulation detects
 * them. Each fault breaks the code that enforces one guarantee. A fault is named after the rule that it violates. If a
 * rule has several faults, a suffix after a slash says what is broken.
 *
 * Each fault has a pinned seed, whose history detects the fault. CI runs these histories on the real build.
 */
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { type Edit, plantedBuild } from '../support/planted-build.ts'
import { outputOf, root } from './simulate.ts'

/**
 * The planted faults, keyed by the rule that each violates. In a key, `@` is followed by the layout of the app's
 * databases, and `+` by an extra component that runs with the app. `#partitions` gives the app partitions. A fault with `@` or `+` may be detected by any of
 * several rules.
 */
export const simulationFaults: Readonly<Record<string, readonly Edit[]>> = {
  // Bug: a commit whose response was lost is assumed to have succeeded.
  'durable': [['home/postgres/fenced-writer.js', 'return committed;', 'return true;']],
  // Bug: the owner does not check for duplicate command ids before it applies a batch.
  'once': [['home/postgres/home.js', 'await this.#findOutcomes(ids, runQuery)', 'new Map()']],
  // Bug: the writes of a failed command are not rolled back.
  'all-or-none': [
    [
      'owner/batch/run-in-savepoints.js',
      'await batch.rollbackToSavepoint();\n            discardResult(attempt, command);',
      'await batch.releaseSavepoint();\n            discardResult(attempt, command);',
    ],
  ],
  // Bug: a table command keeps its result although an earlier command of the batch has changed a row that the table command read.
  'all-or-none/validation': [['owner/tables/speculative-run.js', '!isSameResult(this.#cache.peek(lookup), found)', 'false']],
  // Bug: a batch that begins behind the previous commit does not look up its ids.
  'once/head-start': [['home/postgres/home.js', 'this.begin([], ids, true, previous)', 'this.begin([], [], true, previous)']],
  // Bug: the result that is stored in home differs from the result that the caller receives.
  'same-answer': [
    [
      'home/postgres/outcome-statements.js',
      'listOf(outcomes, ({ body }) => body)',
      `listOf(outcomes, ({ body }) => body.replace('"result":', '"result":1'))`,
    ],
  ],
  // Bug: a command is applied although its key is blocked.
  'order': [['owner/batch/apply.js', 'context.backlog.isBlocked(entry.key)', 'false']],
  // Bug: a node assumes for a whole minute that its cached query results are up to date with home.
  'fresh': [['cluster/cache-freshness.js', 'const ownershipCertainMs = 500;', 'const ownershipCertainMs = 60_000;']],
  // Bug: a cache load that started before a write stores its stale value in the cache.
  'fresh/late-load': [['components/cache/local-state.js', 'return (!flight.cut &&\n            !flight.overtaken &&', 'return (true ||']],
  // Bug: only the cache keys derived from a command's input are invalidated. The keys returned with the command's decision are ignored.
  'fresh/decision': [
    [
      'owner/batch/attempt-state.js',
      'if (invalidates !== undefined)\n        addInvalidatedKeys(results.invalidated, command.entry.command, invalidates);',
      '',
    ],
  ],
  // Bug: an owner assumes that it still owns home for almost as long as the other nodes wait before they take over. This is safe
  // only if all clocks run at the same rate.
  'fresh/clocks': [
    ['cluster/cache-freshness.js', 'const ownershipCertainMs = 500;', 'const ownershipCertainMs = 1_950;'],
    ['cluster/election.js', 'const sessionEndedTimeoutMs = 1_500;', 'const sessionEndedTimeoutMs = 2_000;'],
    ['cluster/election.js', 'const sessionEndedAtStartTimeoutMs = 750;', 'const sessionEndedAtStartTimeoutMs = 2_000;'],
  ],
  // Bug: the client forgets that an earlier attempt got no response, and so may have been applied.
  'final': [['client/retry-loop.js', 'inDoubt ||= mayHaveApplied(reply);', 'inDoubt = mayHaveApplied(reply);']],
  // Bug: the client resends a command with a different id.
  'once/client': [
    [
      'client/retry-loop.js',
      '{ ...request.headers, prefer: preferOf(extendedMs) }',
      `{ ...request.headers, 'idempotency-key': String(Math.random()), prefer: preferOf(extendedMs) }`,
    ],
  ],
  // Bug: the fence, which must refuse the commits of a replaced owner, checks nothing.
  'one-owner': [
    [
      'home/postgres/statements.js',
      'where one and owner = $1 and epoch = $2 and batch = $3',
      'where owner = owner and epoch = epoch and batch = batch',
    ],
  ],
  // Bug: a node that becomes a standby does not resend its pending commands to the new owner.
  'ends': [['cluster/ownership-controller.js', 'this.#standby.open();\n        this.#pending.resend();', 'this.#standby.open();']],
  // Bug: the other nodes wait twice as long before they replace an owner that sends no heartbeats.
  'patience': [['cluster/election.js', 'const heartbeatTimeoutMs = 2_000;', 'const heartbeatTimeoutMs = 4_000;']],
  // Bug: the owner does not reconnect to the reader process after the reader has restarted.
  'ends/reader': [
    [
      'process/reader-link.js',
      'connect: () => connect(this.#path)',
      'connect: () => (this.old ? null : ((this.old = true), connect(this.#path)))',
    ],
  ],
  // Bug: a command from a queue is acknowledged when it is received, instead of after it has been applied.
  'taken+queue': [
    ['owner/command-queue/message-handler.js', 'this.#backlog.deliver(checked', 'delivery.end();\n        this.#backlog.deliver(checked'],
  ],
  // Bug: an event is deleted from home before it has been sent to the queue.
  'told+events': [
    [
      'components/queue/outbox/relay.js',
      'this.#sender.send(topic, items, validUntil)',
      '(setTimeout(() => void this.#sender.send(topic, items), 500), Promise.resolve({ published: items, refused: [], blockedBy: null }))',
    ],
  ],
  // Bug: a saga does not undo a step whose response was lost.
  'undo+sagas': [
    [
      'components/transaction/saga/saga.js',
      ".filter(({ name }) => state.maybe(name, 'do'))",
      ".filter(({ name }) => state.call(name, 'do').done)",
    ],
  ],
  // Bug: a service executes a retried call again instead of detecting the duplicate.
  'barrier+sagas': [
    [
      'components/transaction/http/idempotency-barrier.js',
      'if (!(await insertRow(database, call, operation))) {',
      'if (!(await insertRow(database, call, operation)) && call.attempt < 2) {',
    ],
  ],
  // Bug: no listener handles the error of an idle connection that breaks.
  'no-surprise': [
    ['connections/postgres/connection-pool.js', "pool.on('error', () => { });", ';'],
    ['connections/postgres/connection-pool.js', "client.on('error', ignored);", ''],
  ],
  // Bug: an owner does not notice a database failover. It checks neither that home still has the committed batches, nor that home
  // is still on the same server.
  'fresh/failover': [
    ['home/postgres/cluster.js', 'state.batch < known', 'false'],
    [
      'cluster/cache-freshness.js',
      'const isSameServer = this.#knownBatch?.server === this.#lastOwnedBatch?.server;',
      'const isSameServer = true;',
    ],
  ],
  // Bug: a commit to the home database does not wait for fsync.
  'sync@two-files': [['home/sqlite/app-file.js', "synchronous: 'full'", "synchronous: 'normal'"]],
  // Bug: home stores no redo records for the changes that a batch makes to the other SQLite file.
  'redo@two-files': [['home/sqlite/commit-runner.js', 'for (const each of redo)', 'for (const each of [])']],
  // Bug: the owner does not check for duplicate command ids before it applies a batch.
  'ids@two-files': [['home/sqlite/commit-runner.js', 'outcomes: outcomes.find(ids)', 'outcomes: new Map()']],
  // Bug: after a crash, recovery rolls back every prepared transaction, even if home has recorded the decision to commit.
  'decision@two-servers': [
    ['components/transaction/coordinator/recovery.js', 'const verdict = decision?.verdict ??', "const verdict = 'abort' ??"],
  ],
  // Bug: when one database fails to prepare, the other databases are not rolled back.
  'vote@two-servers': [['components/transaction/coordinator/open-transaction.js', 'if (rejection !== undefined)', 'if (false)']],
  // Bug: an outcome is returned before the changes are visible in every database.
  'shown@two-servers': [['home/servers/two-phase-batch.js', 'if (visible === null)', 'if (true)']],
  // Bug: recovery does not search for the prepared transactions that a crash left behind.
  'prepared@two-servers': [['components/transaction/coordinator/recovery.js', 'parts === null || live.has(gid)', 'true']],
  // Bug: an owner rolls back its prepared branches after a commit that ended as 'fenced', although home may have committed.
  'fenced@home-and-server': [['home/servers/two-phase-batch.js', "new Set(['storage-failed', 'fenced'])", "new Set(['storage-failed'])"]],
  // Bug: home commits a batch without its decision.
  'decision@home-and-server': [['home/postgres/home.js', 'decisions.map(decisionPart)', 'decisions.slice(1).map(decisionPart)']],
  // Bug: a batch begins on a server that has not been taken over. The batch also skips the epoch, which would make it wait for the
  // prepared branches of earlier owners.
  'caught-up@home-and-server': [
    ['home/servers/takeover.js', 'const waitMsMax = 2_000;', 'const waitMsMax = 1;'],
    ['home/servers/takeover.js', 'if (!reasons.has(name))', 'if (true)'],
    ['home/servers/with-servers.js', 'databases: remote, epochs,', 'databases: remote,'],
  ],
  // Bug: the nodes ignore the cache keys of unfinished batches.
  'fresh/unfinished@home-and-server': [['home/postgres/cluster-statements.js', 'lists.push(...unfinished);', '']],
  // Bug: the commit that removes a finished batch does not invalidate the batch's keys again.
  'fresh/finished@home-and-server': [['home/postgres/unfinished-batches.js', 'const keys = removed.length === 0 ?', 'const keys = true ?']],
  // Bug: a new owner does not hide the outcomes of the batches that it has inherited.
  'shown@home-and-server': [['owner/inherited-batches.js', 'callers.hide(outcome);', ';']],
  // Bug: a new owner does not report that home has lost batches that another server has.
  'loss-report@home-and-server': [['home/servers/server-loss-detector.js', 'await this.#reportHomeLoss();', '']],
  // Bug: a standby that reaches a database does not replace an owner that cannot reach it.
  'patience/route@home-and-server': [['cluster/database-reachability.js', 'return isDue;', 'return false;']],
  // Bug: the follow-ups of a command that was rolled back are sent nevertheless.
  'cause+follow-ups': [['owner/batch/attempt-state.js', 'results.sent.discard(command);', '']],
  // Bug: a named follow-up loses its row when it is parked, and so counts as cancelled.
  'sent+follow-ups': [['owner/follow-ups/commit-plan.js', 'origin.name === undefined && failure === undefined', 'failure === undefined']],
  // Bug: a follow-up that is stored before the place up to which its lane has been read is never read.
  'sent/behind+follow-ups': [['owner/follow-ups/due-queue.js', 'this.after = { due, number: number - 1 };', ';']],
  // Bug: a follow-up that has become a command ignores a cancel by a later commit.
  'cancelled+follow-ups': [['owner/batch/attempt-state.js', 'followUps.isCancelled(command)', 'false']],
  // Bug: a follow-up ignores a cancel by an earlier command of its own batch.
  'cancelled/same-batch+follow-ups': [['owner/batch/attempt-state.js', 'results.sent.cancels(name)', 'false']],
  // Bug: a read of due follow-ups includes those that are due soon.
  'due+follow-ups': [['owner/follow-ups/due-queue.js', 'until: this.#isTimed ? now : 0', 'until: this.#isTimed ? now + 20 : 0']],
  // Bug: a follow-up does not wait for the earlier commands of its key.
  'sent-order+follow-ups': [['owner/follow-ups/entry.js', 'key: keyOfFollowUp(item),', 'key: String(number),']],
  // Bug: a new owner fires the last time of a schedule again.
  'schedule@two-files+follow-ups': [['owner/follow-ups/app-schedules.js', 'if (appends)', 'if (true)']],
  // Bug: a retry of `perform` gets another id.
  'call-id+follow-ups': [
    ['owner/follow-ups/perform-call.js', 'input: value,\n            id,', 'input: value,\n            id: id.repeat(attempt),'],
  ],
  // Bug: `perform` is called while the commit that records its start is still in flight.
  'call-after-commit+follow-ups': [
    ['owner/follow-ups/follow-ups.js', 'this.performs.started(plan.started);', ''],
    ['owner/follow-ups/follow-ups.js', 'this.performs.plan(plan);', 'this.performs.plan(plan);\nthis.performs.started(plan.started);'],
  ],
  // Bug: `perform` is called before the commit of its cause is visible in every database.
  'call-after-commit/shown@two-servers+follow-ups': [['owner/follow-ups/performs.js', 'positions.has(cause.position)', 'false']],
  // Bug: a call starts with the commit that cancels its follow-up.
  'call-cancelled+follow-ups': [['owner/follow-ups/performs.js', 'if (!plan.removes(item.row))', 'if (true)']],
  // Bug: `run` gets the result of another follow-up's call.
  'call-result+follow-ups': [['owner/follow-ups/performs.js', 'performed: end.result', 'performed: (limiter.result ??= end.result)']],
  // Bug: a rejected follow-up is dropped, although its command asks for a dead letter.
  'sent/rejected+follow-ups': [['owner/batch/attempt-state.js', 'if (unwanted !== null)', 'if (false)']],
  // Bug: the rows that are skipped for a tenant are read again without the first one.
  'sent/skipped+follow-ups': [['owner/follow-ups/fair-due-queue.js', 'number: place.number - 1 }', 'number: place.number }']],
  // Bug: the later commands of a blocked key do not wait behind the placeholder of a redriven follow-up.
  'blocked-order+follow-ups': [['owner/follow-ups/placeholders.js', 'if (unreadyKeys.has(key))', 'if (false)']],
  // Bug: `onPerformFailed` runs one attempt early.
  'call-failed+follow-ups': [['owner/follow-ups/performs.js', 'attempts >= limits.attempts', 'attempts + 1 >= limits.attempts']],
  // Bug: a call that an operator gives up becomes a dead letter, although its command has `onPerformFailed`.
  'call-failed/operator+follow-ups': [['owner/follow-ups/inspect.js', 'loaded.endAttempts(', 'loaded.fail(']],
  // Bug: the delay of `retryLater` is limited to `retryMaxMs`.
  'call-retry+follow-ups': [['owner/follow-ups/performs.js', 'Math.min(ms, askedDelayMsMax)', 'Math.min(ms, 500)']],
  // Bug: a call is retried after `giveUp`.
  'call-retry/give-up+follow-ups': [['owner/follow-ups/performs.js', "isExhausted || next === 'never'", 'isExhausted']],
  // Bug: an owner that winds down does not wait for its running calls.
  'call-repeated+follow-ups': [['owner/follow-ups/performs.js', 'const windDownShare = 0.8;', 'const windDownShare = 0;']],
  // Bug: a call loses its slot when it times out.
  'call-concurrency+follow-ups': [['owner/follow-ups/performs.js', 'if (overrun === undefined)', 'if (true)']],
  // Bug: the calls that one commit starts do not count toward the limit of their tenant.
  'call-concurrency/tenant+follow-ups': [['owner/follow-ups/performs.js', '> (plannedByTenant.get(tenant) ?? 0)', '> 0']],
  // Bug: the interval between two calls does not make up for the tolerance of the rate limit.
  'call-rate+follow-ups': [['owner/follow-ups/call-limiter.js', '1_000 + toleranceMs', '1_000']],
  // Bug: calls that wait until their cause is visible do not count toward the rate, and then reach the service together.
  'call-rate/held@home-and-server+follow-ups': [
    ['owner/follow-ups/call-limiter.js', ' - this.#beforeTurn.size)', ')'],
    ['owner/follow-ups/call-limiter.js', 'if (waitMs > roundingErrorMs)', 'if (false)'],
  ],
  // Bug: a partition ignores the mark of the follow-ups that it has received, and so stores a repeated page again.
  'sent/mark#partitions+follow-ups': [['owner/follow-ups/cross-partition.js', '!isAfterMark(row, received[from])', 'false']],
  // Bug: a partition confirms a page of follow-ups before it has committed the page.
  'sent/confirmation#partitions+follow-ups': [
    ['owner/follow-ups/cross-partition.js', 'return confirmation.promise;', 'confirmation.resolve();'],
  ],
  // Bug: a cancel from another partition removes nothing.
  'cancelled/routed#partitions+follow-ups': [['app/cancel-command.js', '{ cancel: [input] }', '{ cancel: [] }']],
  // Bug: a live result counts as current from the end of its load, so a write during the load goes unnoticed.
  'fresh/late-load+live': [['owner/live/live-results.js', 'return { version, reads:', 'return { version: this.version, reads:']],
  // Bug: an edge keeps a result after its last watcher has left, and sends that result to the next watcher.
  'watch-order+live': [
    ['watch/watcher-group.js', 'this.#dependencies.onEmpty(this);', ''],
    ['watch/watcher-group.js', 'resultId !== undefined && resultId === this.#resultId', 'this.#newest !== null'],
  ],
  // Bug: an edge does not poll again after a poll that has waited for a change.
  'watch-end+live': [['watch/watcher-group.js', 'this.#queuePoll(!waits ||', 'if (!waits) this.#queuePoll(!waits ||']],
  // Bug: the cache asks only the first partition's home for invalidations.
  'fresh#partitions': [['partitions/server-membership.js', 'indexesOf(layout).map(', 'indexesOf(layout).slice(0, 1).map(']],
  // Bug: a partition moves although the loads differ by only one, so placement never settles.
  'placement/restless#partitions': [['partitions/placement.js', 'loadOf(to) + 1))', 'loadOf(to)))']],
  // Bug: a node keeps the process of a partition that has moved away.
  'placement/spare#partitions': [['partitions/node-partitions.js', 'if (isSpare && ', 'if (false && ']],
  // Bug: a partition counts its positions in steps of one.
  'position#partitions': [['owner/backlog/backlog.js', 'this.#positionStep = count;', 'this.#positionStep = 1;']],
  // Bug: an edge keeps its connection when the route to a partition changes.
  'patience#partitions': [['partitions/router.js', 'link.reconnect();', ';']],
}

/**
 * Extra simulation options that restrict the injected faults for some planted bugs. Other kinds of faults would only
 * make the search for these bugs longer.
 */
const extraOptions: Readonly<Record<string, readonly string[]>> = {
  'fresh/late-load': ['--faults', 'slowNetwork,stopReader'],
  'fresh/clocks': ['--faults', 'cutFromHome', '--drift'],
  'fresh/failover': ['--faults', 'failover'],
  'fresh/late-load+live': ['--faults', 'slowNetwork,stopReader'],
  'patience': ['--lasting'],
  'patience/route@home-and-server': ['--lasting'],
  'fenced@home-and-server': ['--faults', 'interruptBatch'],
  'decision@home-and-server': ['--faults', 'interruptBatch'],
  'caught-up@home-and-server': ['--faults', 'interruptBatch'],
  'shown@home-and-server': ['--faults', 'interruptBatch'],
  'fresh/unfinished@home-and-server': ['--faults', 'slowCommits'],
  'fresh/finished@home-and-server': ['--faults', 'slowCommits'],
  'loss-report@home-and-server': ['--faults', 'failover'],
  'call-after-commit/shown@two-servers+follow-ups': ['--faults', 'trap,slowCommits'],
  'call-rate/held@home-and-server+follow-ups': ['--faults', 'slowCommits,interruptBatch'],
  'call-repeated+follow-ups': ['--faults', 'restart,upgrade,drain'],
  'schedule@two-files+follow-ups': ['--faults', 'killOwner'],
  'sent/mark#partitions+follow-ups': ['--faults', 'slowCommits,killOwner,killAgent'],
  'sent/confirmation#partitions+follow-ups': ['--faults', 'slowCommits,killOwner,killAgent'],
  'placement/spare#partitions': ['--faults', 'drain'],
  'patience#partitions': ['--lasting'],
}

export const pinnedSeedsFile = path.join(root, 'test/simulation/pinned-seeds.json')
export const pinnedSeeds: Readonly<Record<string, number>> = JSON.parse(readFileSync(pinnedSeedsFile, 'utf8'))

/** Returns the options of `npm run simulate` for the histories in which a planted fault can show, without the seed. */
export function optionsFor(name: string): string[] {
  const [, databases = 'one-server'] = /@([\w-]+)/.exec(name) ?? []
  const [, component = 'none'] = /\+([\w-]+)/.exec(name) ?? []
  const partitions = name.includes('#partitions') ? ['--partitions', '3', '--nodes', '2'] : []
  const seconds = component === 'follow-ups' || component === 'live' || partitions.length > 0 ? '10' : '20'
  return ['--databases', databases, '--beside', component, ...partitions, '--seconds', seconds, ...(extraOptions[name] ?? [])]
}

export interface Violation {
  readonly seed: number
  readonly rule: string
}

/** Runs up to `seeds` histories on a copy of the build that contains the planted fault, and returns the first violation. */
export async function findPlanted(name: string, firstSeed: number, seeds: number): Promise<Violation | null> {
  const edits = simulationFaults[name]
  if (edits === undefined) throw new Error(`There is no planted fault '${name}'.`)
  const folder = mkdtempSync(path.join(tmpdir(), 'headrace-planted-'))
  try {
    plantedBuild(folder, edits)
    cpSync(path.join(root, '.cache/simulation'), path.join(folder, '.cache/simulation'), { recursive: true })
    const search = ['--seed', String(firstSeed), '--seeds', String(seeds), '--first', '--tries', '0']
    const output = await outputOf(path.join(folder, '.cache/simulation/run.js'), [...optionsFor(name), ...search])
    const [, seed, rule] = /^Seed (\d+) violates '(.+?)'/m.exec(output) ?? []
    if (rule !== undefined) return { seed: Number(seed), rule }
    if (!output.includes(`Histories: ${seeds}, with a violation: 0.`)) throw new Error(`The simulation did not finish:\n${output}`)
    return null
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}
