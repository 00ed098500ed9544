/**
 * Faults that are planted into a copy of the build, so that the simulation is known
 * to find what it is for. Each breaks the line that keeps a promise. Its name is the
 * rule that it violates, and after a slash what is broken, where a rule has several.
 */
import { spawn } from 'node:child_process'
import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { type Edit, plantedBuild } from '../support/planted-build.ts'

/**
 * By the rule that it breaks. Behind an @ stands where the app has its databases,
 * and behind a + what is beside it: there, several rules may find it.
 */
export const simulationFaults: Readonly<Record<string, readonly Edit[]>> = {
  // A commit whose answer was lost counts as done.
  'durable': [['home/postgres/fenced-writer.js', 'return committed;', 'return true;']],
  // Ids are not looked up before a batch is applied.
  'once': [['home/postgres/home.js', 'await this.#outcomes.find(ids, runQuery)', 'new Map()']],
  // What a command wrote before it failed stays.
  'all-or-none': [
    [
      'owner/batch/run-in-savepoints.js',
      'await batch.rollbackToSavepoint();\n            results.outcomes.delete(command);',
      'await batch.releaseSavepoint();\n            results.outcomes.delete(command);',
    ],
  ],
  // A table command keeps its result although an earlier command of the batch has changed the row that it read.
  'all-or-none/validation': [['owner/tables/speculative-run.js', 'this.#cache.peek(lookup) !== found', 'false']],
  // Home keeps another result than the one that is told.
  'same-answer': [
    [
      'home/postgres/outcome-statements.js',
      'listOf(outcomes, ({ body }) => body)',
      `listOf(outcomes, ({ body }) => body.replace('"result":', '"result":1'))`,
    ],
  ],
  // A command whose key is blocked does not wait for it.
  'order': [['owner/batch/apply.js', 'context.backlog.isBlocked(entry.key)', 'false']],
  // A node believes for a minute that its cached answers are those of home.
  'fresh': [['cluster/cache-freshness.js', 'const ownershipCertainMs = 500;', 'const ownershipCertainMs = 60_000;']],
  // A load that began before a change puts what it has read into the cache.
  'fresh/late-load': [['cache/local-state.js', 'return (!flight.cut &&\n            !flight.overtaken &&', 'return (true ||']],
  // Only the input says what a command makes old, and not its decision.
  'fresh/decision': [
    ['owner/batch/attempt-state.js', 'if (invalidates !== undefined)\n        recordInvalidated(results, invalidates);', ''],
  ],
  // An owner believes for nearly as long as the others wait that nobody has taken its place: true where all clocks go alike.
  'fresh/clocks': [
    ['cluster/cache-freshness.js', 'const ownershipCertainMs = 500;', 'const ownershipCertainMs = 1_950;'],
    ['cluster/election.js', 'const sessionEndedTimeoutMs = 1_500;', 'const sessionEndedTimeoutMs = 2_000;'],
    ['cluster/election.js', 'const sessionEndedAtStartTimeoutMs = 750;', 'const sessionEndedAtStartTimeoutMs = 2_000;'],
  ],
  // A client forgets that one of its tries had no answer.
  'final': [['client/retry-loop.js', 'inDoubt ||= mayHaveApplied(reply);', 'inDoubt = mayHaveApplied(reply);']],
  // A client sends a command again under another id.
  'once/client': [
    [
      'client/retry-loop.js',
      '{ ...request.headers, prefer: preferOf(limitMs) }',
      `{ ...request.headers, 'idempotency-key': String(Math.random()), prefer: preferOf(limitMs) }`,
    ],
  ],
  // The fence asks for nothing.
  'one-owner': [
    [
      'home/postgres/statements.js',
      'where one and owner = $1 and epoch = $2 and batch = $3',
      'where owner = owner and epoch = epoch and batch = batch',
    ],
  ],
  // A node that stands by does not hear that there is somebody new to send commands to.
  'ends': [['cluster/ownership.js', 'this.#standby.open();\n        this.#pending.resend();', 'this.#standby.open();']],
  // The others wait longer for an owner that is silent.
  'patience': [['cluster/election.js', 'const heartbeatTimeoutMs = 2_000;', 'const heartbeatTimeoutMs = 4_000;']],
  // Nobody looks for the reader that was started anew.
  'ends/reader': [
    [
      'process/reader-link.js',
      'connect: () => connect(this.#path)',
      'connect: () => (this.old ? null : ((this.old = true), connect(this.#path)))',
    ],
  ],
  // A command is acknowledged to its queue when it is taken, not when it is applied.
  'taken+queue': [
    ['owner/command-queue/intake.js', 'this.#backlog.deliver(checked', 'delivery.end();\n        this.#backlog.deliver(checked'],
  ],
  // An event is forgotten before it is on its way to the queue.
  'told+events': [
    [
      'queue/outbox/relay.js',
      'this.#sender.send(topic, items, validUntil)',
      '(setTimeout(() => void this.#sender.send(topic, items), 500), Promise.resolve({ published: items, refused: [], blockedBy: null }))',
    ],
  ],
  // A step whose answer was lost is not undone.
  'undo+sagas': [
    ['transaction/saga/saga.js', ".filter(({ name }) => state.maybe(name, 'do'))", ".filter(({ name }) => state.call(name, 'do').done)"],
  ],
  // A service does again what it is asked for again.
  'barrier+sagas': [
    [
      'transaction/http/barrier.js',
      'if (!(await insertRow(database, call, operation))) {',
      'if (!(await insertRow(database, call, operation)) && call.attempt < 2) {',
    ],
  ],
  // Nobody hears the error of a connection that breaks while it idles.
  'no-surprise': [
    ['connections/postgres/pool.js', "pool.on('error', () => { });", ';'],
    ['connections/postgres/pool.js', "client.on('error', ignored);", ''],
  ],
  // An owner asks neither whether home has still what it has committed, nor whether it is on the same server.
  'fresh/failover': [
    ['home/postgres/cluster.js', 'state.batch < known', 'false'],
    [
      'cluster/cache-freshness.js',
      'const isSameServer = this.#knownBatch?.server === this.#lastOwnedBatch?.server;',
      'const isSameServer = true;',
    ],
  ],
  // Home does not wait for the disk.
  'sync@two-files': [['home/sqlite/file.js', "synchronous: 'full'", "synchronous: 'normal'"]],
  // Home keeps nothing of what a batch changes in the other file.
  'redo@two-files': [['home/sqlite/commits.js', 'for (const each of redo)', 'for (const each of [])']],
  // Ids are not looked up before a batch is applied.
  'ids@two-files': [['home/sqlite/commits.js', 'outcomes: outcomes.find(ids)', 'outcomes: new Map()']],
  // What is prepared is undone after a crash, whatever home has decided.
  'decision@two-servers': [['transaction/coordinator/recovery.js', 'const verdict = decision?.verdict ??', "const verdict = 'abort' ??"]],
  // A database that could not prepare is no reason to undo the others.
  'vote@two-servers': [['transaction/coordinator/global-transaction.js', 'if (rejection !== undefined)', 'if (false)']],
  // An outcome is told before every database shows it.
  'shown@two-servers': [['home/servers/two-phase-batch.js', 'if (receipt.finished)', 'if (true)']],
  // Nobody looks for what a crash has left prepared.
  'prepared@two-servers': [['transaction/coordinator/recovery.js', 'await this.#recoverBranches(pass, semaphore);', '']],
}

/** Where other trouble would only make the search long. */
const extraOptions: Readonly<Record<string, readonly string[]>> = {
  'fresh/clocks': ['--faults', 'cutFromHome'],
  'fresh/failover': ['--faults', 'failover'],
  'patience': ['--lasting'],
}

export interface SearchResult {
  /** What the simulation says of it, on one line; null: nothing was found. */
  readonly violation: string | null
  readonly output: string
}

/** Runs the simulation on a copy with the fault of this rule, until a violation. */
export async function findPlanted(root: string, name: string, options: readonly string[]): Promise<SearchResult> {
  const edits = simulationFaults[name]
  if (edits === undefined) throw new Error(`There is no planted fault '${name}'.`)
  const folder = mkdtempSync(path.join(tmpdir(), 'headrace-planted-'))
  try {
    plantedBuild(folder, edits)
    cpSync(path.join(root, '.cache/simulation'), path.join(folder, '.cache/simulation'), { recursive: true })
    const [, databases = 'one-server'] = /@([\w-]+)/.exec(name) ?? []
    const [, component = 'none'] = /\+(\w+)/.exec(name) ?? []
    const args = ['--first', '--tries', '0', '--databases', databases, '--beside', component, ...(extraOptions[name] ?? []), ...options]
    const output = await outputOf(path.join(folder, '.cache/simulation/run.js'), args)
    const [violation] = /^Seed \d+ violates [\s\S]*?(?=\n(?:Seed|Histories:) )/m.exec(output) ?? []
    return { violation: violation?.replaceAll(/\s+/g, ' ') ?? null, output }
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

function outputOf(file: string, options: readonly string[]): Promise<string> {
  return new Promise((resolve, reject) => {
    const child = spawn(process.execPath, [file, ...options], { stdio: ['ignore', 'pipe', 'pipe'] })
    let output = ''
    for (const stream of [child.stdout, child.stderr])
      stream.setEncoding('utf8').on('data', (text: string) => {
        output += text
      })
    child.on('error', reject)
    child.on('close', () => resolve(output))
  })
}
