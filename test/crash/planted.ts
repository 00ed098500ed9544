/**
 * The bugs that are deliberately planted in a copy of the build, to check that the tests with real processes detect
 * them. Tests plant a bug by its name, so this list is complete.
 */
import { type Edit, plantedBuild } from '../support/planted-build.ts'
import { builtDist, temporaryFolder } from './world.ts'

/** How long before the commit a planted bug sends its premature acknowledgement, in milliseconds. */
const earlyMs = 30

export const crashFaults = {
  // Bugs for one node with SQLite files, used by test/crash/planted.long.test.ts.
  'an outcome is sent before home has committed': [
    [
      'owner/batch/batch.js',
      'const committed = await batch.commit(logRecord === null ? record : { ...record, ...logRecord.record });',
      `const committed = { version: 1, visible: null }; setTimeout(() => batch.commit(record), ${earlyMs});`,
    ],
  ],
  'a command is acknowledged before home persists it': [
    [
      'owner/batch-loop.js',
      'const known = await this.#append(chunk);',
      `for (const command of chunk) command.sendReply('kept'); await new Promise((resolve) => setTimeout(resolve, ${earlyMs})); const known = await this.#append(chunk);`,
    ],
  ],
  'a command that has an outcome is applied again': [
    [
      'owner/batch/batch.js',
      'if (outcome !== undefined)\n            found.outcomes.set(command, outcome);\n        else if (known !== undefined)',
      'if (known !== undefined)',
    ],
  ],
  'the other files are committed before home has decided': [
    [
      'home/sqlite/commit-runner.js',
      "crashPoint('commit.before-decision');",
      "secondaries.commit(); crashPoint('commit.before-decision');",
    ],
    ['home/sqlite/redo/secondary-files.js', 'secondary.file.commit();', 'if (secondary.file.inTransaction) secondary.file.commit();'],
  ],
  'the redo log is not applied at startup': [['home/sqlite/start.js', 'await secondary.redo(missing);', ';']],
  'outcomes are stored in a separate commit': [
    [
      'home/sqlite/commit-runner.js',
      'this.#records.commit(record, this.openMs);',
      'this.#records.commit({ ...record, outcomes: [] }, this.openMs);',
    ],
    [
      'home/sqlite/commit-runner.js',
      "crashPoint('commit.after-files');",
      "crashPoint('commit.after-files'); setTimeout(() => this.write(() => this.#records.outcomes.insert(record.outcomes, this.openMs)), 0);",
    ],
  ],
  'the owner lock is ignored': [['connections/sqlite/file-lock.js', "database.exec('begin exclusive');", "database.exec('begin');"]],
  'the epoch is not checked': [
    ['home/sqlite/last-batch-marker.js', 'where one = 1 and epoch = ? and batch = ?', 'where one = 1 and ? + ? > 0'],
  ],
  'home commits without fsync': [['home/sqlite/app-file.js', "synchronous: 'full'", "synchronous: 'off'"]],

  // Bugs for databases on servers, used by test/crash/servers-planted.long.test.ts and test/cluster/planted.long.test.ts.
  'a branch is prepared without its marker': [
    [
      'databases/postgres/branch.js',
      "'prepared', [\n            markerPart(this.gid, this.participant),",
      "'prepared', [cachedPart('savepoint unmarked'),",
    ],
  ],
  'home commits without the decision': [['home/servers/two-phase-batch.js', '[decision, ...this.#hooks', '[...this.#hooks']],
  'branches are committed before the decision': [
    [
      'components/transaction/coordinator/open-transaction.js',
      'const decided = await this.#decide(plan, deciding);',
      'const early = await this.#finish(plan); const decided = await this.#decide(plan, deciding);',
    ],
  ],
  'recovery treats undecided transactions as committed': [
    [
      'components/transaction/coordinator/recovery.js',
      'return this.#tryCall(log.name, pass, () => decideAbort(log, gid, names));',
      "return { gid, verdict: 'commit', participants: names, decidedAt: 0 };",
    ],
  ],
  'commit markers are never deleted': [
    [
      'components/transaction/coordinator/decision-cleaner.js',
      'this.#deleteFrom(decisionDeleted, othersOf, unavailable)',
      'this.#deleteFrom(decisionDeleted, () => [], unavailable)',
    ],
  ],
  'the epochs are not raised at startup': [['home/servers/takeover.js', 'await participant.raiseEpochs([epoch], true);', '']],

  // Bugs for commands that arrive through a queue, used by test/crash/queue.long.test.ts.
  'a message is acknowledged before its commit': [
    [
      'owner/command-queue/command-partition.js',
      'const admitting = this.#context.admit(message, delivery);',
      // Wait for the acknowledgement to complete. If it were only started, it could complete after the commit, and the bug would
      // have no effect.
      'const admitting = session.lease.acknowledge(message.position).then(() => this.#context.admit(message, delivery));',
    ],
  ],

  // Bugs for several nodes, used by test/cluster/planted.long.test.ts.
  'a node serves cached results without checking for invalidations': [
    ['cluster/cache-freshness.js', 'return this.isOwnershipCertain && isSameServer ?', 'return this !== null ?'],
  ],
  'a batch does not report its invalidated keys to other nodes': [
    ['home/postgres/unfinished-batches.js', 'keys.length > 0)', 'keys.length < 0)'],
  ],
  'a fenced owner rolls back its prepared branches': [
    ['home/servers/two-phase-batch.js', "new Set(['storage-failed', 'fenced'])", "new Set(['storage-failed'])"],
  ],
} satisfies Record<string, readonly Edit[]>

export type FaultName = keyof typeof crashFaults

/**
 * Creates a temporary copy of the build that contains the named bug, and returns the path of its `dist` folder. If
 * `fault` is null, the copy is unchanged.
 */
export function planted(fault: FaultName | null, atEnd: (clean: () => void) => void): string {
  return plantedBuild(temporaryFolder(atEnd), fault === null ? [] : crashFaults[fault], builtDist)
}
